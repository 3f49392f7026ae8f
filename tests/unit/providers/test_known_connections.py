"""What a deletion reaches Kubernetes by: the newest way of its run, where its own is of no use any more."""

import json

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.test_objects import owned
from tests.unit.providers.test_providers import OWNER, SECRET, props
from valkeyctl.providers import base
from valkeyctl.providers.assignment import ShardGuardProvider
from valkeyctl.providers.password import PasswordProvider
from valkeyctl.providers.replace_guard import KnownConnections


def test_what_goes_is_reached_as_what_stays(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its own context was renamed since the last `up`."""
    monkeypatch.setattr(base, "connections", KnownConnections())
    fake.put(SECRET, owned(OWNER))
    stays, goes = props(fake), props(fake, secret_name="sessions-auth", key="password", context="renamed")  # noqa: S106
    ShardGuardProvider().check({**stays, "context": "renamed"}, stays)
    PasswordProvider().delete("id", goes)
    assert SECRET not in fake.objects


def test_of_several_ways_to_a_server_the_last_declared_is_taken(fake: FakeApi) -> None:
    """What was to go in an `up` before, and didn't, has a token that none of the others had last."""
    elsewhere = props(fake, kubeconfig=json.dumps({**json.loads(fake.kubeconfig), "clusters": []}))
    oldest, newest = (fake.kubeconfig.replace("not-so-secret", name) for name in ("oldest", "newest"))
    run = KnownConnections()
    run.record_declared({}, props(fake, kubeconfig=newest))
    run.record_declared({}, elsewhere)
    # It still serves: whoever deploys the others may have no right to what goes.
    assert run.with_working_connection(props(fake, kubeconfig=oldest))["kubeconfig"] == oldest
    fake.fault = lambda _method, _path: 401
    assert run.with_working_connection(props(fake, kubeconfig=oldest))["kubeconfig"] == newest
    assert run.with_working_connection(elsewhere) == elsewhere


def test_no_other_cluster_is_ever_taken_for_it(fake: FakeApi) -> None:
    other = FakeApi()
    try:
        run = KnownConnections()
        run.record_declared({}, props(other))
        goes = props(fake)
        assert run.with_working_connection(goes) == goes
    finally:
        other.close()
