"""Tests of the connection that a delete uses: its stored one, or the newest working one of the same run."""

import json
import re

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.test_objects import owned
from tests.unit.providers.test_providers import OWNER, SECRET, props
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.providers import base
from valkeyctl.providers.assignment import ShardGuardProvider
from valkeyctl.providers.password import PasswordProvider
from valkeyctl.providers.replace_guard import KnownConnections, KnownUrns


def test_delete_uses_connection_of_remaining_resources(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kubeconfig context in the deleted resource's state was renamed after the last update."""
    monkeypatch.setattr(base, "connections", KnownConnections())
    fake.put(SECRET, owned(OWNER))
    kept, deleted = props(fake), props(fake, secret_name="sessions-auth", keys=["password"], context="renamed")  # noqa: S106
    ShardGuardProvider().check({**kept, "context": "renamed"}, kept)
    PasswordProvider().delete("id", deleted)
    assert SECRET not in fake.objects


def test_only_a_destroy_with_the_variable_gives_up_on_a_cluster(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(base, "connections", KnownConnections())
    monkeypatch.setattr(base, "urns", KnownUrns())
    reachable = props(fake, secret_name="sessions-auth", keys=["password"])  # noqa: S106
    gone = reachable | {"kubeconfig": re.sub(r"127.0.0.1:\d+", "127.0.0.1:9", fake.kubeconfig)}
    with pytest.raises(KubeError, match=f"{base.DELETE_UNREACHABLE}=true pulumi destroy"):
        PasswordProvider().delete("id", gone)

    monkeypatch.setenv(base.DELETE_UNREACHABLE, "true")
    PasswordProvider().delete("id", gone)
    fake.put(SECRET, owned(OWNER))
    PasswordProvider().delete("id", reachable)
    assert SECRET not in fake.objects

    ShardGuardProvider().check({}, props(fake))  # The run is an update.
    with pytest.raises(KubeError, match="cannot be reached"):
        PasswordProvider().delete("id", gone)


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
