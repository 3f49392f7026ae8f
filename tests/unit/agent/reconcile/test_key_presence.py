"""What is said in the status of whether there are keys: only by who saw them come or go."""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from tests.unit.kube.fake_api import FakeApi
from valkeyctl.agent.monitor import ReplicationServerState, ServerPhase
from valkeyctl.agent.reconcile.routing import KEYS_REPORT_RETRY_S, KeyPresenceReporter
from valkeyctl.kube.client import connect

STATUS = "/api/v1/namespaces/valkey/configmaps/sessions-status"


def live(*, keys: bool, run: str = "one") -> ReplicationServerState:
    told = f"run_id:{run}\r\nrole:master\r\n" + ("db0:keys=3,expires=0,avg_ttl=0\r\n" if keys else "")
    return ReplicationServerState(1, ServerPhase.SERVING, 0.0, 0.0, info=told.encode())


@pytest.fixture
def fake() -> Iterator[FakeApi]:
    server = FakeApi()
    server.put(STATUS, {"data": {"empty": "true"}})
    yield server
    server.close()


def told(fake: FakeApi) -> dict[str, str]:
    return fake.objects[STATUS]["data"]


def holding(fake: FakeApi, *, persistent: bool = True) -> KeyPresenceReporter:
    place = SimpleNamespace(namespace="valkey", instance="sessions")
    known = SimpleNamespace(current=SimpleNamespace(persistent=persistent))
    api = connect(fake.kubeconfig, None)
    return KeyPresenceReporter(cast(Any, place), cast(Any, known), lambda: api)


def test_the_first_key_is_told_and_so_is_that_all_were_deleted(fake: FakeApi) -> None:
    here = holding(fake)
    here.update(live(keys=False), 0.0)
    assert told(fake) == {"empty": "true"}
    here.update(live(keys=True), 1.0)
    assert told(fake) == {}
    here.update(live(keys=False), 2.0)
    assert told(fake) == {}, "a cache that is emptied and filled all the time is told now and then"
    here.update(live(keys=False), 1.0 + KEYS_REPORT_RETRY_S)
    assert told(fake) == {"empty": "true"}


def test_a_server_that_starts_without_keys_may_have_lost_them(fake: FakeApi) -> None:
    here = holding(fake)
    here.update(live(keys=True), 0.0)
    here.update(live(keys=False, run="two"), 2 * KEYS_REPORT_RETRY_S)
    assert told(fake) == {}


def test_without_volumes_it_tells_nobody_anything(fake: FakeApi) -> None:
    holding(fake, persistent=False).update(live(keys=True), 0.0)
    assert told(fake) == {"empty": "true"}


def test_a_key_that_comes_right_after_an_up_has_seen_none_is_told(fake: FakeApi) -> None:
    here = holding(fake)
    here.update(live(keys=True), 0.0)
    here.update(live(keys=False), 1.0)
    told(fake)["empty"] = "true"  # by an `up` that looked just then
    here.update(live(keys=True), 2.0)
    here.update(live(keys=True), KEYS_REPORT_RETRY_S)
    assert told(fake) == {}
