"""Tests of how an agent proves and reports a loss of data."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.agent.fakes import eventually, fake_local, make_environment
from tests.unit.dataplane.info_counters import counters
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.agent import data_loss, history
from valkeyctl.agent.recovery import empty_restart
from valkeyctl.agent.recovery.empty_restart import EMPTIED_INTERVAL_S, EmptyRestartReporter
from valkeyctl.agent.recovery.lost_writes import ObservedWrite, write_between
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.dataplane.ranking import DataState
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.records.status import InstanceStatus, ensure_status, read_status


@pytest.fixture
def fake() -> Iterator[FakeApi]:
    with closing(FakeApi()) as server:
        yield server


@pytest.fixture
def local(fake: FakeApi, tmp_path: Path) -> Any:
    """Return a member without data on its disk."""
    api = connect(fake.kubeconfig, None)
    env = make_environment(tmp_path)
    ensure_status(api, env.namespace, env.instance, "owner")
    member = fake_local(environment=env, api=lambda: api, files=Mock(data=DataState))
    member.with_own_api = lambda: member
    return member


def status_of(local: Any) -> InstanceStatus:
    status = read_status(local.api(), local.environment.namespace, local.environment.instance)
    assert status is not None
    return status


def serving(run_id: str, *, has_keys: bool = False, role: str = "master", at: float = 0.0) -> ServerState:
    keyspace = "db0:keys=1" if has_keys else ""
    return ServerState(1, ServerPhase.SERVING, at, 0.0, info=f"run_id:{run_id}\r\nrole:{role}\r\n{keyspace}".encode())


@pytest.mark.parametrize(
    ("role", "previous_id", "first_new_byte", "missing"),
    [
        pytest.param("master", "old", 101, 50, id="promoted just before the write"),
        pytest.param("master", "old", 102, 0, id="the rest may be pings"),
        pytest.param("master", "old", 151, 0, id="switchover"),
        pytest.param("master", "other", 1, 0, id="unrelated stream"),
        pytest.param("slave", "old", 1, 0, id="replica that caught up later"),
    ],
)
def test_only_a_proven_loss_counts(role: str, previous_id: str, first_new_byte: int, missing: int) -> None:
    successor = ServerInfo({"role": role, "master_replid2": previous_id, "second_repl_offset": str(first_new_byte)})
    assert ObservedWrite("old", 100, 150).missing_bytes(successor) == missing


def test_write_to_a_second_primary_is_lost_if_the_first_one_stays() -> None:
    fields = {"role": "master", "master_replid": "fork", "master_replid2": "old"}
    polls = ({"master_repl_offset": offset, "rdb_changes_since_last_save": offset} for offset in ("100", "150"))
    write = write_between(*(ServerInfo(fields | poll) for poll in polls))
    assert write is not None
    assert write.missing_bytes(ServerInfo({"role": "master", "master_replid": "old"})) == 50


@pytest.mark.parametrize("sets", [0, 1])
def test_expiry_is_no_write_and_hides_none(sets: int) -> None:
    fields = {"role": "master", "master_replid": "one"}
    before = fields | counters(polls=1) | {"master_repl_offset": "100"}
    after = fields | counters(changes=5, fields=5, set=sets) | {"master_repl_offset": "200"}
    assert (write_between(ServerInfo(before), ServerInfo(after)) is not None) == bool(sets)


def test_report_returns_during_an_outage_and_arrives_after_it(
    local: Any, fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history, "RETRY_S", 0.05)
    fake.fault = lambda method, _path: 403 if method == "PATCH" else None
    data_loss.report_lost_writes(local, "its replica was behind", timeout_s=0.2)
    assert status_of(local).lost_writes is None
    fake.fault = lambda _method, _path: None
    eventually(lambda: "its replica was behind" in status_of(local).lost_writes_warning)


@pytest.mark.parametrize("role", ["master", "slave"])
def test_crash_before_the_first_record_is_reported_unless_the_role_was_stale(
    local: Any, monkeypatch: pytest.MonkeyPatch, role: str
) -> None:
    monkeypatch.setattr(empty_restart, "CONFIRM_S", 0.0)
    reporter = EmptyRestartReporter(local)
    for state in (serving("first", has_keys=True), local.monitor.set_phase(ServerPhase.DOWN), serving("second")):
        reporter.on_poll(state)
    local.monitor.state = serving("second", role=role)
    reporter.update(serving("second"))
    status = status_of(local)
    assert bool(status.empty_restart) == bool(status.contents) == (role == "master")


@pytest.mark.parametrize("down_s", [-1, 4], ids=["never linked", "linked between two polls"])
def test_promoted_replica_is_reported_only_if_it_never_synced(
    local: Any, monkeypatch: pytest.MonkeyPatch, down_s: int
) -> None:
    monkeypatch.setattr(empty_restart, "CONFIRM_S", 0.0)
    reporter = EmptyRestartReporter(local)
    reporter.on_poll(serving("first", has_keys=True))
    reporter.on_poll(local.monitor.set_phase(ServerPhase.DOWN))
    link = f"role:slave\nmaster_link_status:down\nmaster_link_down_since_seconds:{down_s}"
    reporter.on_poll(local.monitor.set_phase(ServerPhase.SERVING, info=link.encode()))
    local.monitor.state = serving("second")
    reporter.update(serving("second"))
    assert bool(status_of(local).empty_restart) == (down_s < 0)


def test_queue_that_keeps_emptying_is_recorded_as_having_keys(local: Any) -> None:
    reporter = EmptyRestartReporter(local)

    def recorded(at: float, *, has_keys: bool) -> bool:
        reporter.update(serving("first", has_keys=has_keys, at=at))
        return status_of(local).contents[local.environment.member.shard].has_keys

    assert [recorded(at, has_keys=at % 2 == 0) for at in range(6)] == [True, False, True, True, True, True]
    assert not recorded(1 + EMPTIED_INTERVAL_S, has_keys=False)
