"""Tests of the connection that a delete uses: its stored one, or the newest working one of the same run."""

import json

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.test_objects import owned
from tests.unit.providers.test_providers import OWNER, SECRET, props
from valkeyctl.providers import base
from valkeyctl.providers.assignment import ShardGuardProvider
from valkeyctl.providers.password import PasswordProvider
from valkeyctl.providers.replace_guard import KnownConnections


def test_delete_uses_connection_of_remaining_resources(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kubeconfig context in the deleted resource's state was renamed after the last update."""
    monkeypatch.setattr(base, "connections", KnownConnections())
    fake.put(SECRET, owned(OWNER))
    kept, deleted = props(fake), props(fake, secret_name="sessions-auth", keys=["password"], context="renamed")  # noqa: S106
    ShardGuardProvider().check({**kept, "context": "renamed"}, kept)
    PasswordProvider().delete("id", deleted)
    assert SECRET not in fake.objects


def test_newest_connection_is_used_if_stored_one_is_rejected(fake: FakeApi) -> None:
    """A resource whose earlier delete failed has an older token than any other resource."""
    elsewhere = props(fake, kubeconfig=json.dumps({**json.loads(fake.kubeconfig), "clusters": []}))
    oldest, newest = (fake.kubeconfig.replace("not-so-secret", name) for name in ("oldest", "newest"))
    connections = KnownConnections()
    connections.record_declared({}, props(fake, kubeconfig=newest))
    connections.record_declared({}, elsewhere)
    # The stored connection is preferred while it works, because the newer one may lack permissions.
    assert connections.with_working_connection(props(fake, kubeconfig=oldest))["kubeconfig"] == oldest
    fake.fault = lambda _method, _path: 401
    assert connections.with_working_connection(props(fake, kubeconfig=oldest))["kubeconfig"] == newest
    assert connections.with_working_connection(elsewhere) == elsewhere


def test_connection_to_another_cluster_is_never_substituted(fake: FakeApi) -> None:
    other = FakeApi()
    try:
        connections = KnownConnections()
        connections.record_declared({}, props(other))
        deleted = props(fake)
        assert connections.with_working_connection(deleted) == deleted
    finally:
        other.close()
