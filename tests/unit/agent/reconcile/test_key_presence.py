"""Tests of the `empty` flag in the status ConfigMap, which an agent changes only when it observes keys."""

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from tests.unit.agent.fakes import fake_local
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.agent.reconcile.routing import KEYS_REPORT_RETRY_S, KeyPresenceReporter
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.kube.api.client import connect

STATUS = "/api/v1/namespaces/valkey/configmaps/sessions-status"


def serving(*, keys: bool, run: str = "one") -> ServerState:
    info = f"run_id:{run}\r\nrole:master\r\n" + ("db0:keys=3,expires=0,avg_ttl=0\r\n" if keys else "")
    return ServerState(1, ServerPhase.SERVING, 0.0, 0.0, info=info.encode())


@pytest.fixture
def fake() -> Iterator[FakeApi]:
    server = FakeApi()
    server.put(STATUS, {"data": {"empty": "true"}})
    yield server
    server.close()


def status_data(fake: FakeApi) -> dict[str, str]:
    return fake.objects[STATUS].get("data", {})


def make_reporter(fake: FakeApi, *, persistent: bool = True) -> KeyPresenceReporter:
    env = SimpleNamespace(namespace="valkey", instance="sessions")
    desired = SimpleNamespace(current=SimpleNamespace(persistent=persistent))
    api = connect(fake.kubeconfig, None)
    return KeyPresenceReporter(fake_local(environment=env, api=lambda: api), cast(Any, desired))


def test_empty_flag_follows_first_key_and_flush(fake: FakeApi) -> None:
    reporter = make_reporter(fake)
    reporter.update(serving(keys=False), 0.0)
    assert status_data(fake) == {"empty": "true"}
    reporter.update(serving(keys=True), 1.0)
    assert status_data(fake) == {}
    reporter.update(serving(keys=False), 2.0)
    assert status_data(fake) == {}, "updates are rate-limited"
    reporter.update(serving(keys=False), 1.0 + KEYS_REPORT_RETRY_S)
    assert status_data(fake) == {"empty": "true"}


def test_restart_without_keys_does_not_set_empty_flag(fake: FakeApi) -> None:
    reporter = make_reporter(fake)
    reporter.update(serving(keys=True), 0.0)
    reporter.update(serving(keys=False, run="two"), 2 * KEYS_REPORT_RETRY_S)
    assert status_data(fake) == {}


def test_flag_is_not_updated_without_persistence(fake: FakeApi) -> None:
    make_reporter(fake, persistent=False).update(serving(keys=True), 0.0)
    assert status_data(fake) == {"empty": "true"}


def test_flag_set_by_concurrent_up_is_cleared(fake: FakeApi) -> None:
    reporter = make_reporter(fake)
    reporter.update(serving(keys=True), 0.0)
    reporter.update(serving(keys=False), 1.0)
    status_data(fake)["empty"] = "true"  # written by a concurrent `pulumi up`
    reporter.update(serving(keys=True), 2.0)
    reporter.update(serving(keys=True), KEYS_REPORT_RETRY_S)
    assert status_data(fake) == {}
