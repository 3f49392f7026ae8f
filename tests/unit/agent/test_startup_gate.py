"""The gate: who may start and when; what is told meanwhile."""

from __future__ import annotations

import io
import time
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.timeouts import LONG_WAIT_S
from tests.unit.agent.fakes import (
    ONE,
    ONE_ID,
    OTHER,
    OTHER_ID,
    SLOTS,
    FakeMonitor,
    FakePeers,
    FakeReporter,
    Running,
    eventually,
    make_environment,
    primary_status,
    promoted_status,
    replica_status,
)
from valkeyctl.agent.config.render import PID_FILE
from valkeyctl.agent.datadir import NODE_TABLE, NodeTableError
from valkeyctl.agent.env import Log
from valkeyctl.agent.failover.cluster_startup import Timeouts
from valkeyctl.agent.member_status import MemberStatus, ProcessState, SlotOwner
from valkeyctl.agent.monitor import ServerPhase
from valkeyctl.agent.startup_gate import (
    GUARANTEE_S,
    MAX_FAILED_STARTS,
    SET_ASIDE,
    STATUS_MAX_AGE_S,
    ClusterStartPolicy,
    StartupGate,
)
from valkeyctl.dataplane.candidates import DataKind, DataState
from valkeyctl.dataplane.model import Member


class Held:
    """A gate, and the server's container at its door."""

    def __init__(
        self, folder: Path, tale: MemberStatus | Exception, tales: Mapping[Member, MemberStatus] | None = None
    ) -> None:
        self.environment = make_environment(folder)
        self.watch = FakeMonitor()
        self.telling = FakeReporter(tale)
        self.tales = dict(tales or {})
        self.peers = FakePeers(lambda: self.tales)
        self.log = io.StringIO()
        self.rules = Timeouts(absent_s=0.5)
        self.tables: list[str] = []
        self.gate = self.another()

    def another(self) -> StartupGate:
        """A gate as a new agent makes it."""
        log = Log(to=self.log)
        self.policy = ClusterStartPolicy(self.environment, self.telling, self.peers, lambda: self.rules, self, log=log)  # type: ignore[arg-type]
        self.gate = StartupGate(self.environment, self.watch, self.policy, log)  # type: ignore[arg-type]
        return self.gate

    def check_before_start(self, table: str) -> None:
        """In the place of Upstream."""
        self.tables.append(table)

    def running(self) -> Running:
        return Running(lambda stopping: self.gate.run(stopping, lambda: None))

    def status_for(self, me: MemberStatus, peer: MemberStatus) -> MemberStatus:
        return self.policy.status_for(me, peer, self.gate.failsafe)

    def request(self, token: str) -> None:
        (self.environment.run / "start" / "request").write_text(f"{token}\n")
        with (self.environment.run / "start" / "wake").open("w") as wake:
            wake.write("\n")

    @property
    def permit(self) -> str:
        file = self.environment.run / "start" / "permit"
        return file.read_text().strip() if file.exists() else ""


def test_a_new_member_starts_at_once_and_asks_nobody(tmp_path: Path) -> None:
    held = Held(tmp_path, MemberStatus(ONE))
    with held.running():
        assert held.gate.held
        held.request("t1")
        eventually(lambda: held.permit == "t1")
        assert not held.gate.held
    assert held.peers.queries == []
    assert 'cluster-announce-ip "127.9.0.1"' in (held.environment.run / "valkey.conf").read_text()
    assert held.watch.poll_requests > 0


def test_a_primary_with_nothing_waits_for_its_copy_to_be_promoted(tmp_path: Path) -> None:
    """Reports C15, F4."""
    held = Held(tmp_path, primary_status(), {OTHER: replica_status()})
    with held.running():
        held.request("t1")
        eventually(lambda: len(held.peers.queries) > 5)
        assert held.permit == ""
        assert held.gate.held
        assert "s0-1 (server up)" in held.gate.hold_reason
        held.tales[OTHER] = promoted_status()
        eventually(lambda: held.permit == "t1")
        eventually(lambda: held.gate.hold_reason == "")
    assert held.log.getvalue().count("delaying server start") == 1, "what is waited for is told once"


def test_an_absent_member_is_waited_for_no_longer_than_the_rules_say(tmp_path: Path) -> None:
    held = Held(tmp_path, primary_status())
    with held.running():
        began = time.monotonic()
        held.request("t1")
        eventually(lambda: held.permit == "t1")
        assert time.monotonic() - began >= held.rules.absent_s
    assert "WARNING gate: starting the server" in held.log.getvalue()


def test_a_copy_that_loads_is_waited_for_also_while_its_agent_starts_again(tmp_path: Path) -> None:
    """For as long as a large dataset is read, its agent would have had to answer every second."""
    held = Held(tmp_path, primary_status(), {OTHER: replica_status(server=ProcessState.LOADING)})
    with held.running():
        held.request("t1")
        time.sleep(1.5 * held.rules.absent_s)
        held.tales.clear()
        time.sleep(1.5 * STATUS_MAX_AGE_S)
        assert held.permit == ""
        held.tales[OTHER] = promoted_status()
        eventually(lambda: held.permit == "t1")
    assert "WARNING" not in held.log.getvalue()


def test_another_request_takes_the_place_of_the_first(tmp_path: Path) -> None:
    held = Held(tmp_path, primary_status(), {OTHER: replica_status()})
    with held.running():
        held.request("t1")
        eventually(lambda: held.peers.queries)
        held.request("t2")
        held.tales[OTHER] = promoted_status()
        eventually(lambda: held.permit == "t2")


def test_a_promise_is_kept_until_nobody_can_act_on_it(tmp_path: Path) -> None:
    held = Held(tmp_path, primary_status(), {OTHER: replica_status(primary_id=OTHER_ID)})
    with held.running():
        promised_at = time.monotonic()
        held.status_for(primary_status(), replica_status())
        held.request("t1")
        eventually(lambda: not held.gate.held)
        assert held.permit == "", "it is told that it may start, and it doesn't yet"
        eventually(lambda: held.permit == "t1")
        assert time.monotonic() - promised_at >= GUARANTEE_S


def test_who_was_promoted_because_of_a_promise_is_found(tmp_path: Path) -> None:
    held = Held(tmp_path, primary_status(), {OTHER: replica_status(primary_id=OTHER_ID)})
    with held.running():
        held.status_for(primary_status(), replica_status())
        held.request("t1")
        eventually(lambda: not held.gate.held)
        held.tales[OTHER] = promoted_status()
        eventually(lambda: held.permit == "t1")
    assert "s0-1 now owns its slots" in held.log.getvalue()


def test_nothing_is_promised_to_who_could_not_act_on_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("valkeyctl.agent.startup_gate.GUARANTEE_S", LONG_WAIT_S)
    held = Held(tmp_path, primary_status(), {OTHER: replica_status(primary_id=OTHER_ID)})
    with held.running():
        held.status_for(primary_status(held=False), replica_status())
        held.status_for(primary_status(), replica_status(primary_id=OTHER_ID))
        held.request("t1")
        eventually(lambda: held.permit == "t1")


def test_the_end_of_the_server_is_told_to_its_copies_and_no_start_is_permitted_for_it(tmp_path: Path) -> None:
    held = Held(tmp_path, MemberStatus(ONE))
    with held.running():
        held.request("t1")
        eventually(lambda: held.permit == "t1")
        held.gate.on_poll(held.watch.set_phase(ServerPhase.SERVING))
        held.telling.status = primary_status()
        held.gate.on_poll(held.watch.set_phase(ServerPhase.DOWN))
        assert held.gate.held
        eventually(lambda: held.peers.queries == [{OTHER}])
        time.sleep(0.2)
        assert held.gate.held, "the request was for the server that has ended"


def test_a_start_is_not_judged_by_what_the_server_before_had_in_memory(tmp_path: Path) -> None:
    """Its container may be back before its end was noticed."""
    held = Held(tmp_path, promoted_status())
    held.gate.on_poll(held.watch.set_phase(ServerPhase.SERVING))
    with held.running():
        held.request("t2")
        eventually(lambda: held.watch.poll_requests > 3)
        assert (held.permit, held.peers.queries) == ("", [])
        held.telling.status, held.tales = primary_status(), {OTHER: replica_status()}
        held.gate.on_poll(held.watch.set_phase(ServerPhase.DOWN))
        eventually(lambda: len(held.peers.queries) > 3)
        assert held.permit == ""
        held.tales = {OTHER: promoted_status()}
        eventually(lambda: held.permit == "t2")
        assert not held.gate.held


def test_down_is_no_end_before_the_server_was_seen(tmp_path: Path) -> None:
    """It was permitted, and hasn't come up yet."""
    held = Held(tmp_path, MemberStatus(ONE))
    with held.running():
        held.request("t1")
        eventually(lambda: held.permit == "t1")
        held.gate.on_poll(held.watch.set_phase(ServerPhase.DOWN))
        assert not held.gate.held
        assert held.permit == "t1"


def test_an_agent_that_comes_back_knows_what_was_permitted(tmp_path: Path) -> None:
    held = Held(tmp_path, MemberStatus(ONE))
    with held.running():
        held.request("t1")
        eventually(lambda: held.permit == "t1")
    assert not held.another().held
    held.gate.on_poll(held.watch.set_phase(ServerPhase.SERVING))
    held.gate.on_poll(held.watch.set_phase(ServerPhase.DOWN))
    assert held.another().held


def test_without_a_password_the_container_is_told_why(tmp_path: Path) -> None:
    held = Held(tmp_path, MemberStatus(ONE))
    held.environment.secret.write_bytes(b"")
    with held.running():
        held.request("t1")
        eventually(lambda: held.permit)
        assert held.permit == f"t1 the password is empty: {held.environment.secret}"
        eventually(lambda: held.gate.held)
        held.environment.secret.write_bytes(b"secret")
        held.request("t2")
        eventually(lambda: held.permit == "t2")


AFAR, NEAR = Member(3, 0), Member(1, 0)
NEAR_ID = "4" * 40


def left_tale() -> MemberStatus:
    """What a member of a shard of old finds on its disk."""
    return MemberStatus(AFAR, held=True, node_id=ONE_ID, config_epoch=1, owners=(SlotOwner(NEAR_ID, NEAR, 2, SLOTS),))


def serving_tale(*, knows_asker: bool) -> MemberStatus:
    """NEAR, which has all slots by now."""
    return MemberStatus(
        NEAR,
        server=ProcessState.UP,
        node_id=NEAR_ID,
        slots=SLOTS,
        config_epoch=2,
        current_epoch=2,
        knows_requester=knows_asker,
    )


def test_what_a_former_member_left_is_set_aside(tmp_path: Path) -> None:
    held = Held(tmp_path, left_tale(), {NEAR: serving_tale(knows_asker=False)})
    with held.running():
        held.request("t1")
        eventually(lambda: held.permit == "t1")
        folder = (held.environment.run / SET_ASIDE).read_text().strip()
        assert folder.startswith("set-aside-")
        assert f"WARNING gate: moving nodes.conf and the data files to {folder}" in held.log.getvalue()
        held.gate.on_poll(held.watch.set_phase(ServerPhase.SERVING))
        held.telling.status = MemberStatus(AFAR, node_id=OTHER_ID)
        held.gate.on_poll(held.watch.set_phase(ServerPhase.DOWN))
        held.request("t2")
        eventually(lambda: held.permit == "t2")
        assert not (held.environment.run / SET_ASIDE).exists(), "the next start has its own disk"


def test_a_member_of_which_nobody_tells_waits_for_a_while_and_keeps_its_disk(tmp_path: Path) -> None:
    held = Held(tmp_path, left_tale())
    held.rules = Timeouts(membership_s=0.5)
    with held.running():
        held.request("t1")
        eventually(lambda: held.gate.hold_reason)
        assert "no peer has confirmed yet" in held.gate.hold_reason
        eventually(lambda: held.permit == "t1")
    assert not (held.environment.run / SET_ASIDE).exists()


def test_a_member_that_is_known_starts_at_once(tmp_path: Path) -> None:
    held = Held(tmp_path, left_tale(), {NEAR: serving_tale(knows_asker=True)})
    with held.running():
        held.request("t1")
        eventually(lambda: held.permit == "t1")
    assert "delaying server start" not in held.log.getvalue()
    assert not (held.environment.run / SET_ASIDE).exists()


def test_a_primary_promises_nothing_to_a_replica_that_does_not_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("valkeyctl.agent.startup_gate.GUARANTEE_S", LONG_WAIT_S)
    held = Held(tmp_path, primary_status(), {OTHER: replica_status(primary_id=OTHER_ID)})
    with held.running():
        held.status_for(primary_status(), replica_status(server=ProcessState.DOWN, held=True))
        held.request("t1")
        eventually(lambda: held.permit == "t1")


@pytest.mark.parametrize("fault", [NodeTableError("nodes.conf isn't understood"), OSError("input/output error")])
def test_a_disk_that_tells_nothing_is_read_again_and_then_left_to_the_server(tmp_path: Path, fault: Exception) -> None:
    held = Held(tmp_path, fault)
    held.rules = Timeouts(disk_s=0.5)
    with held.running():
        began = time.monotonic()
        held.request("t1")
        eventually(lambda: str(fault) in held.gate.hold_reason)
        eventually(lambda: held.permit == "t1")
        assert time.monotonic() - began >= held.rules.disk_s
    assert str(fault) in held.log.getvalue()


def test_a_disk_that_fails_for_a_moment_is_not_taken_for_one_that_tells_nothing(tmp_path: Path) -> None:
    held = Held(tmp_path, OSError("input/output error"), {OTHER: replica_status()})
    with held.running():
        held.request("t1")
        eventually(lambda: held.gate.hold_reason)
        held.telling.status = primary_status()
        eventually(lambda: "s0-1 (server up) has data" in held.gate.hold_reason)
        assert held.permit == ""


def test_a_promise_is_kept_by_the_agent_that_comes_back(tmp_path: Path) -> None:
    """It is noted before it is told: whoever heard it may be acting on it."""
    held = Held(tmp_path, primary_status(), {OTHER: replica_status(primary_id=OTHER_ID)})
    promised_at = time.monotonic()
    assert held.status_for(primary_status(), replica_status()).held
    held.another()
    with held.running():
        held.request("t1")
        eventually(lambda: held.permit == "t1")
        assert time.monotonic() - promised_at >= GUARANTEE_S


def test_a_promise_to_one_who_does_not_say_which_node_it_is_counts(tmp_path: Path) -> None:
    """Its agent may find out at the next moment that it is a replica, and act."""
    held = Held(tmp_path, primary_status(), {OTHER: replica_status(primary_id=OTHER_ID)})
    with held.running():
        promised_at = time.monotonic()
        assert held.status_for(primary_status(), MemberStatus(OTHER, server=ProcessState.LOADING)).held
        held.request("t1")
        eventually(lambda: held.permit == "t1")
        assert time.monotonic() - promised_at >= GUARANTEE_S


def test_a_promise_that_is_over_before_it_is_told_is_not_told(tmp_path: Path) -> None:
    """The tale was made when the server was held, and by now its start is permitted."""
    held = Held(tmp_path, MemberStatus(ONE))
    with held.running():
        held.request("t1")
        eventually(lambda: held.permit == "t1")
        told = held.status_for(primary_status(), replica_status())
    assert (told.held, told.server) == (False, ProcessState.LOADING)


def test_what_can_not_be_noted_is_not_promised(tmp_path: Path) -> None:
    held = Held(tmp_path, primary_status())
    (held.environment.run / ".promised.new").mkdir()
    assert not held.status_for(primary_status(), replica_status()).held
    assert "cannot record the failsafe guarantee" in held.log.getvalue()


def test_a_verdict_that_took_too_long_is_not_acted_on(tmp_path: Path) -> None:
    """As of an agent that was frozen with it: what it was told is over."""
    held = Held(tmp_path, primary_status(), {OTHER: replica_status(primary_id=OTHER_ID)})
    write = held.log.write

    def frozen(text: str) -> int:
        if "starting the server" in text and held.tales[OTHER].primary_id == OTHER_ID:
            held.tales[OTHER] = replica_status()
            time.sleep(STATUS_MAX_AGE_S + 0.1)
        return write(text)

    held.log.write = frozen  # type: ignore[method-assign]
    with held.running():
        held.request("t1")
        eventually(lambda: "has data" in held.gate.hold_reason)
        assert held.permit == ""


def test_a_newer_owner_that_the_own_disk_does_not_know_is_asked_too(tmp_path: Path) -> None:
    heir = Member(0, 2)
    knows = replica_status(server=ProcessState.DOWN, primary_id="3" * 40, owners=(SlotOwner("3" * 40, heir, 5, SLOTS),))
    held = Held(tmp_path, primary_status(), {OTHER: knows})
    with held.running():
        held.request("t1")
        eventually(lambda: "s0-2 owns some of its slots with a newer epoch" in held.gate.hold_reason)
        assert held.permit == ""
        held.tales[heir] = MemberStatus(heir, server=ProcessState.UP, node_id="3" * 40, slots=SLOTS, config_epoch=5)
        eventually(lambda: held.permit == "t1")
    assert "s0-2 now owns its slots" in held.log.getvalue()


def fail(held: Held, times: int, *, understood: bool = True) -> None:
    """Have the server end so often before it serves, with settings that it has `understood`."""
    for number in range(times):
        token = f"{len(held.tables)}-{number}"
        held.request(token)
        eventually(lambda token=token: held.permit == token)  # type: ignore[misc]
        if understood:
            (held.environment.run / PID_FILE).write_text("1\n")


def test_a_replica_that_can_not_load_its_data_starts_once_without(tmp_path: Path) -> None:
    left = replica_status(server=ProcessState.DOWN, held=True, data=DataState(DataKind.AOF, written_at=1.0))
    held = Held(tmp_path, left, {ONE: primary_status(server=ProcessState.UP, held=False)})
    (held.environment.data / NODE_TABLE).write_text("its table")
    aside, table = held.environment.run / SET_ASIDE, held.environment.run / NODE_TABLE
    with held.running():
        fail(held, MAX_FAILED_STARTS)
        assert not aside.exists()
        fail(held, 1)
        assert aside.read_text().startswith("set-aside-")
        assert table.read_text() == "its table", "it is the same node"
        assert f"exited {MAX_FAILED_STARTS} times before serving" in held.log.getvalue()
        fail(held, MAX_FAILED_STARTS + 1)
        assert not aside.exists(), "what it copied since isn't the reason"
        assert not table.exists()


def test_a_primary_is_not_told_of_a_copy_that_can_not_be_loaded(tmp_path: Path) -> None:
    """It would hold its own start for it."""
    left = replica_status(server=ProcessState.DOWN, data=DataState(DataKind.RDB, offset=9))
    held = Held(tmp_path, left, {})
    with held.running():
        fail(held, MAX_FAILED_STARTS)
        assert held.status_for(left, primary_status()).data == left.data
        held.request("again")
        eventually(lambda: held.status_for(left, primary_status()).data == DataState())


def test_a_server_that_served_could_load_its_data(tmp_path: Path) -> None:
    left = replica_status(server=ProcessState.DOWN, held=True, data=DataState(DataKind.AOF, written_at=1.0))
    held = Held(tmp_path, left, {ONE: primary_status(server=ProcessState.UP, held=False)})
    with held.running():
        fail(held, MAX_FAILED_STARTS)
        held.gate.on_poll(held.watch.set_phase(ServerPhase.SERVING))
        held.gate.on_poll(held.watch.set_phase(ServerPhase.DOWN))
        fail(held, 1)
    assert not (held.environment.run / SET_ASIDE).exists()


def test_refused_settings_say_nothing_of_the_data(tmp_path: Path) -> None:
    left = replica_status(server=ProcessState.DOWN, held=True, data=DataState(DataKind.AOF, written_at=1.0))
    held = Held(tmp_path, left, {ONE: primary_status(server=ProcessState.UP, held=False)})
    with held.running():
        fail(held, 2 * MAX_FAILED_STARTS, understood=False)
    assert not (held.environment.run / SET_ASIDE).exists()


def test_a_primary_that_can_not_load_its_data_waits_for_any_copy(tmp_path: Path) -> None:
    left = primary_status(data=DataState(DataKind.COMPLETE_AOF, written_at=2.0))
    held = Held(tmp_path, left, {OTHER: replica_status(data=DataState(DataKind.AOF, written_at=1.0), synced=None)})
    (held.environment.data / NODE_TABLE).write_text(f"{ONE_ID} a:1@2 myself,master - 0 0 1 connected 0-16383\n")
    with held.running():
        fail(held, MAX_FAILED_STARTS)
        held.request("again")
        eventually(lambda: "s0-1 (server up) has data" in held.gate.hold_reason)
        eventually(lambda: held.status_for(left, replica_status()).data == DataState())
        held.tales[OTHER] = promoted_status()
        eventually(lambda: held.permit == "again")
        assert (held.environment.run / SET_ASIDE).exists()
        assert "0-16383" not in (held.environment.run / NODE_TABLE).read_text()


def test_the_only_data_is_tried_again_and_again(tmp_path: Path) -> None:
    held = Held(tmp_path, primary_status(data=DataState(DataKind.COMPLETE_AOF, written_at=2.0), shard_replicas=()))
    with held.running():
        fail(held, 2 * MAX_FAILED_STARTS)
    assert not (held.environment.run / SET_ASIDE).exists()
