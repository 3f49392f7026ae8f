"""Tests of the startup gate in a cluster: when a server may start, and what peers are sent meanwhile."""

import io
import shutil
import time
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from tests.support.timeouts import LONG_WAIT_S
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
from tests.unit.clock import Clock
from valkeyctl.agent.env import SOCKET
from valkeyctl.agent.files import replace_file
from valkeyctl.agent.local_member import GUARANTEE_FILE, GUARANTEE_S, LocalMember
from valkeyctl.agent.log import Log
from valkeyctl.agent.member_status import MemberStatus, ProcessState, SlotOwner
from valkeyctl.agent.recovery import failed_starts
from valkeyctl.agent.recovery.failed_starts import RETRY, SET_ASIDE, SET_ASIDE_AFTER
from valkeyctl.agent.server.datadir import AOF_DIRECTORY, NODE_TABLE, NodeTableError
from valkeyctl.agent.server.monitor import CLUSTER_POLL
from valkeyctl.agent.server.state import ServerPhase
from valkeyctl.agent.startup.cluster import STATUS_MAX_AGE_S, ClusterStartPolicy
from valkeyctl.agent.startup.gate import StartupGate
from valkeyctl.agent.timeouts import Timeouts
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import DataKind, DataState
from valkeyctl.kube.labels import MAX_FAILED_STARTS


class Harness:
    """A `StartupGate` with fake dependencies. `request` and `permit` act as the server container."""

    def __init__(
        self, folder: Path, status: MemberStatus | Exception, statuses: Mapping[Member, MemberStatus] | None = None
    ) -> None:
        self.environment = make_environment(folder)
        self.monitor = FakeMonitor()
        self.reporter = FakeReporter(status)
        self.statuses = dict(statuses or {})
        self.peers = FakePeers(lambda: self.statuses)
        self.log = io.StringIO()
        self.timeouts = Timeouts(absent_s=0.5)
        self.tables: list[str] = []
        self.gate = self.new_gate()

    def new_gate(self) -> StartupGate:
        """Replace the gate, as an agent restart does."""
        local = LocalMember(self.environment, Log(to=self.log), CLUSTER_POLL)
        local.monitor, local.files = self.monitor, Mock(startup_rules=lambda: self.timeouts)
        self.failsafe = local.failsafe
        self.policy = ClusterStartPolicy(local, self.reporter, self.peers, self)  # type: ignore[arg-type]
        self.gate = StartupGate(local, self.policy)
        return self.gate

    def check_before_start(self, table: str) -> None:
        """Record the node table, in place of `UpstreamVerifier`."""
        self.tables.append(table)

    def running(self) -> Running:
        return Running(self.gate.run)

    def status_for(self, me: MemberStatus, peer: MemberStatus) -> MemberStatus:
        return self.policy.status_for(me, peer)

    def request(self, token: str) -> None:
        (self.environment.run / "start" / "request").write_text(f"{token}\n")
        with (self.environment.run / "start" / "wake").open("w") as wake:
            wake.write("\n")

    def start(self, token: str) -> None:
        """Request a start, and wait until it is permitted."""
        self.request(token)
        eventually(lambda: self.permit == token)

    @property
    def permit(self) -> str:
        file = self.environment.run / "start" / "permit"
        return file.read_text().strip() if file.exists() else ""


@pytest.fixture(autouse=True)
def stop_promptly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("valkeyctl.agent.startup.gate.IDLE_WAIT_S", 0.05)


def test_new_member_starts_without_querying_peers(tmp_path: Path) -> None:
    harness = Harness(tmp_path, MemberStatus(ONE))
    with harness.running():
        assert harness.failsafe.held
        harness.start("t1")
        assert not harness.failsafe.held
    assert harness.peers.queries == []
    assert 'cluster-announce-ip "127.9.0.1"' in (harness.environment.run / "valkey.conf").read_text()
    assert harness.monitor.poll_requests > 0


@pytest.mark.parametrize(
    ("persistent", "data", "statuses", "is_new_node"),
    [
        pytest.param(True, DataState(), {}, True, id="the replica is away"),
        pytest.param(True, DataState(), {OTHER: replica_status(server=ProcessState.DOWN)}, True, id="it cannot start"),
        pytest.param(True, DataState(), {OTHER: replica_status(data=DataState())}, False, id="it is empty too"),
        pytest.param(True, DataState(DataKind.AOF), {}, False, id="the volume has data"),
        pytest.param(False, DataState(), {}, False, id="a cache"),
    ],
)
def test_primary_with_empty_volume_leaves_its_slots_to_a_replica_that_may_have_the_data(
    tmp_path: Path, data: DataState, statuses: dict[Member, MemberStatus], *, persistent: bool, is_new_node: bool
) -> None:
    harness = Harness(tmp_path, primary_status(data=data), statuses)
    with patch("valkeyctl.agent.startup.cluster.read_mounted_state") as read:
        read.return_value = Mock(persistent=persistent, external_members={})
        decision = harness.policy.decide(waited_s=1e6)
        assert decision.prepare is not None
        decision.prepare()
    assert (harness.environment.run / SET_ASIDE).exists() is is_new_node


def test_empty_primary_waits_for_replica_promotion(tmp_path: Path) -> None:
    harness = Harness(tmp_path, primary_status(), {OTHER: replica_status()})
    with harness.running():
        harness.request("t1")
        eventually(lambda: len(harness.peers.queries) > 5)
        assert harness.permit == ""
        assert harness.failsafe.held
        assert "s0-1 (server up)" in harness.gate.hold_reason
        harness.statuses[OTHER] = promoted_status()
        eventually(lambda: harness.permit == "t1")
        eventually(lambda: harness.gate.hold_reason == "")
    assert harness.log.getvalue().count("delaying server start") == 1, "logged once"


@pytest.mark.parametrize("server", ProcessState)
def test_replica_with_newer_data_is_awaited_after_its_agent_stops_replying(
    tmp_path: Path, server: ProcessState
) -> None:
    """An agent may restart or be short of CPU after the wait for unreachable members has already run out."""
    harness = Harness(
        tmp_path, replace(primary_status(), data=DataState(DataKind.AOF)), {OTHER: replica_status(server=server)}
    )
    with harness.running():
        harness.request("t1")
        eventually(lambda: len(harness.peers.queries) > 1)
        time.sleep(1.5 * harness.timeouts.absent_s)
        harness.statuses.clear()
        time.sleep(1.5 * STATUS_MAX_AGE_S)
        assert harness.permit == ""
        harness.statuses[OTHER] = promoted_status()
        eventually(lambda: harness.permit == "t1")
    assert "WARNING" not in harness.log.getvalue()


@pytest.mark.parametrize(
    "peer", [replica_status(), MemberStatus(OTHER, ProcessState.LOADING)], ids=["replica", "no ID"]
)
@pytest.mark.parametrize("is_restarted", [False, True])
def test_start_waits_until_guarantee_expires(tmp_path: Path, peer: MemberStatus, *, is_restarted: bool) -> None:
    """A peer without a node ID may turn out to be a replica. The gate then decides again, and finds it promoted."""
    harness = Harness(tmp_path, primary_status(), {OTHER: replica_status(primary_id=OTHER_ID)})
    clock = Clock()
    clock.now = time.monotonic()
    assert harness.status_for(primary_status(), peer).held
    if is_restarted:
        harness.new_gate()
    harness.failsafe._now = clock.monotonic
    with harness.running():
        harness.request("t1")
        eventually(lambda: not harness.failsafe.held)
        harness.statuses[OTHER] = promoted_status()
        clock.sleep(0.9 * GUARANTEE_S)
        queries = len(harness.peers.queries)
        eventually(lambda: len(harness.peers.queries) > queries)
        assert harness.permit == "", "the start is intended but not permitted yet"
        clock.now = time.monotonic() + GUARANTEE_S
        eventually(lambda: harness.permit == "t1")
    assert "s0-1 now owns its slots" in harness.log.getvalue()


def test_no_guarantee_unless_held_and_queried_by_own_replica(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("valkeyctl.agent.local_member.GUARANTEE_S", LONG_WAIT_S)
    harness = Harness(tmp_path, primary_status(), {OTHER: replica_status(primary_id=OTHER_ID)})
    with harness.running():
        harness.status_for(primary_status(held=False), replica_status())
        harness.status_for(primary_status(), replica_status(primary_id=OTHER_ID))
        harness.status_for(primary_status(), replica_status(server=ProcessState.DOWN, held=True))
        harness.start("t1")


def test_server_exit_notifies_replicas_and_revokes_permit(tmp_path: Path) -> None:
    harness = Harness(tmp_path, MemberStatus(ONE))
    with harness.running():
        harness.start("t1")
        harness.gate.on_poll(harness.monitor.set_phase(ServerPhase.DOWN))
        assert not harness.failsafe.held, "a permitted server is down until it listens"
    harness.new_gate()
    with harness.running():
        assert not harness.failsafe.held, "a restarted agent recovers the permit"
        harness.gate.on_poll(harness.monitor.set_phase(ServerPhase.SERVING))
        harness.reporter.status = primary_status()
        harness.gate.on_poll(harness.monitor.set_phase(ServerPhase.DOWN))
        assert harness.failsafe.held
        eventually(lambda: harness.peers.queries == [{OTHER}])
        time.sleep(0.2)
        assert harness.failsafe.held, "the old request must not permit a new start"
    harness.new_gate()
    assert harness.failsafe.held


def test_request_is_not_evaluated_until_previous_exit_is_detected(tmp_path: Path) -> None:
    """The container may restart before the agent detects the exit."""
    harness = Harness(tmp_path, promoted_status())
    harness.gate.on_poll(harness.monitor.set_phase(ServerPhase.SERVING))
    with harness.running():
        harness.request("t2")
        eventually(lambda: harness.monitor.poll_requests > 3)
        assert (harness.permit, harness.peers.queries) == ("", [])
        harness.reporter.status, harness.statuses = primary_status(), {OTHER: replica_status()}
        harness.gate.on_poll(harness.monitor.set_phase(ServerPhase.DOWN))
        eventually(lambda: len(harness.peers.queries) > 3)
        assert harness.permit == ""
        harness.statuses = {OTHER: promoted_status()}
        eventually(lambda: harness.permit == "t2")
        assert not harness.failsafe.held


def test_empty_password_refuses_start_with_reason(tmp_path: Path) -> None:
    harness = Harness(tmp_path, MemberStatus(ONE))
    harness.environment.secret.write_bytes(b"")
    with harness.running():
        harness.request("t1")
        eventually(lambda: harness.permit)
        assert harness.permit == f"t1 the password is empty: {harness.environment.secret}"
        eventually(lambda: harness.failsafe.held)
        harness.environment.secret.write_bytes(b"secret")
        harness.start("t2")


REMOVED, OWNER = Member(3, 0), Member(1, 0)
OWNER_ID = "4" * 40


def removed_status() -> MemberStatus:
    """Return the on-disk status of a member of a removed shard."""
    return MemberStatus(
        REMOVED, held=True, node_id=ONE_ID, config_epoch=1, owners=(SlotOwner(OWNER_ID, OWNER, 2, SLOTS),)
    )


def owner_status(*, knows_requester: bool) -> MemberStatus:
    """Return the status of `OWNER`, which now owns all slots."""
    return MemberStatus(
        OWNER,
        server=ProcessState.UP,
        node_id=OWNER_ID,
        slots=SLOTS,
        config_epoch=2,
        current_epoch=2,
        knows_requester=knows_requester,
    )


def test_former_member_files_are_set_aside(tmp_path: Path) -> None:
    harness = Harness(tmp_path, removed_status(), {OWNER: owner_status(knows_requester=False)})
    with harness.running():
        harness.start("t1")
        folder = (harness.environment.run / SET_ASIDE).read_text().strip()
        assert folder.startswith("set-aside-")
        assert f"WARNING gate: moving the data files to {folder}" in harness.log.getvalue()
        harness.gate.on_poll(harness.monitor.set_phase(ServerPhase.SERVING))
        harness.reporter.status = MemberStatus(REMOVED, node_id=OTHER_ID)
        harness.gate.on_poll(harness.monitor.set_phase(ServerPhase.DOWN))
        harness.start("t2")
        assert not (harness.environment.run / SET_ASIDE).exists(), "the next start keeps its files"


def test_unconfirmed_member_starts_after_timeout_and_keeps_files(tmp_path: Path) -> None:
    harness = Harness(tmp_path, removed_status())
    harness.timeouts = Timeouts(membership_s=LONG_WAIT_S)
    with harness.running():
        harness.request("t1")
        eventually(lambda: "no peer has confirmed yet" in harness.gate.hold_reason)
        harness.timeouts = Timeouts(membership_s=0.5)
        eventually(lambda: harness.permit == "t1")
    assert not (harness.environment.run / SET_ASIDE).exists()


def test_stale_held_status_is_not_sent_after_permit(tmp_path: Path) -> None:
    """The status was built while the server was held, but the start has since been permitted."""
    harness = Harness(tmp_path, MemberStatus(ONE))
    with harness.running():
        harness.start("t1")
        sent = harness.status_for(primary_status(), replica_status())
    assert (sent.held, sent.server) == (False, ProcessState.LOADING)


def test_no_guarantee_if_it_cannot_be_recorded(tmp_path: Path) -> None:
    harness = Harness(tmp_path, primary_status())
    (harness.environment.run / f".{GUARANTEE_FILE}.new").mkdir()
    assert not harness.status_for(primary_status(), replica_status()).held
    assert "cannot record the failsafe guarantee" in harness.log.getvalue()


def test_stale_verdict_is_discarded(tmp_path: Path) -> None:
    """The agent freezes after its decision, so the peer statuses expire."""
    harness = Harness(tmp_path, primary_status(), {OTHER: replica_status(primary_id=OTHER_ID)})
    write = harness.log.write

    def frozen(text: str) -> int:
        if "starting the server" in text and harness.statuses[OTHER].primary_id == OTHER_ID:
            harness.statuses[OTHER] = replica_status()
            time.sleep(STATUS_MAX_AGE_S + 0.1)
        return write(text)

    harness.log.write = frozen  # type: ignore[method-assign]
    with harness.running():
        harness.request("t1")
        eventually(lambda: "has data" in harness.gate.hold_reason)
        assert harness.permit == ""


def test_newer_slot_owner_reported_by_peer_is_queried(tmp_path: Path) -> None:
    successor = Member(0, 2)
    informed = replica_status(
        server=ProcessState.DOWN, primary_id="3" * 40, owners=(SlotOwner("3" * 40, successor, 5, SLOTS),)
    )
    harness = Harness(tmp_path, primary_status(), {OTHER: informed})
    with harness.running():
        harness.request("t1")
        eventually(lambda: "s0-2 owns some of its slots with a newer epoch" in harness.gate.hold_reason)
        assert harness.permit == ""
        harness.statuses[successor] = MemberStatus(
            successor, server=ProcessState.UP, node_id="3" * 40, slots=SLOTS, config_epoch=5
        )
        eventually(lambda: harness.permit == "t1")
    assert "s0-2 now owns its slots" in harness.log.getvalue()


def fail_starts(harness: Harness, times: int, *, config_accepted: bool = True) -> None:
    """Simulate `times` exits before serving. The server creates its socket only if `config_accepted`."""
    (harness.environment.data / AOF_DIRECTORY).mkdir(exist_ok=True)
    for number in range(times):
        harness.start(f"{len(harness.tables)}-{number}")
        if config_accepted:
            replace_file(harness.environment.run / SOCKET, b"")


def test_replica_with_unloadable_data_starts_empty_once(tmp_path: Path) -> None:
    on_disk = replica_status(server=ProcessState.DOWN, held=True, data=DataState(DataKind.AOF, written_at=1.0))
    harness = Harness(tmp_path, on_disk, {ONE: primary_status(server=ProcessState.UP, held=False)})
    (harness.environment.data / NODE_TABLE).write_text("its table")
    aside, table = harness.environment.run / SET_ASIDE, harness.environment.run / NODE_TABLE
    with harness.running():
        fail_starts(harness, 2 * MAX_FAILED_STARTS, config_accepted=False)
        fail_starts(harness, SET_ASIDE_AFTER)
        assert not aside.exists(), "an invalid configuration is not a failure to load"
        harness.gate.on_poll(harness.monitor.set_phase(ServerPhase.SERVING))
        harness.gate.on_poll(harness.monitor.set_phase(ServerPhase.DOWN))
        fail_starts(harness, SET_ASIDE_AFTER)
        assert not aside.exists(), "a successful start resets the count"
        fail_starts(harness, 1)
        assert aside.read_text().startswith("set-aside-")
        assert table.read_text() == "its table", "it keeps its node ID"
        assert f"exited {SET_ASIDE_AFTER} times while loading" in harness.log.getvalue()
        harness.gate.on_poll(harness.monitor.set_phase(ServerPhase.SERVING))
        harness.gate.on_poll(harness.monitor.set_phase(ServerPhase.DOWN))
        fail_starts(harness, SET_ASIDE_AFTER + 1)
        assert not aside.exists(), "files are set aside only once"
        assert not table.exists()


def test_unloadable_data_is_not_reported_to_primary(tmp_path: Path) -> None:
    """Otherwise the primary would delay its own start for that data."""
    on_disk = replica_status(server=ProcessState.DOWN, data=DataState(DataKind.RDB, offset=9))
    harness = Harness(tmp_path, on_disk, {})
    with harness.running():
        fail_starts(harness, MAX_FAILED_STARTS)
        assert harness.status_for(on_disk, primary_status()).data == on_disk.data
        harness.request("again")
        eventually(lambda: harness.status_for(on_disk, primary_status()).data == DataState())


def test_primary_with_unloadable_data_waits_for_any_replica(tmp_path: Path) -> None:
    on_disk = primary_status(data=DataState(DataKind.COMPLETE_AOF, written_at=2.0))
    harness = Harness(
        tmp_path, on_disk, {OTHER: replica_status(data=DataState(DataKind.AOF, written_at=1.0), synced=None)}
    )
    (harness.environment.data / NODE_TABLE).write_text(f"{ONE_ID} a:1@2 myself,master - 0 0 1 connected 0-16383\n")
    with harness.running():
        fail_starts(harness, MAX_FAILED_STARTS)
        harness.request("again")
        eventually(lambda: "s0-1 (server up) has data" in harness.gate.hold_reason)
        eventually(lambda: harness.status_for(on_disk, replica_status()).data == DataState())
        harness.statuses[OTHER] = promoted_status()
        eventually(lambda: harness.permit == "again")
        assert (harness.environment.run / SET_ASIDE).exists()
        assert "0-16383" not in (harness.environment.run / NODE_TABLE).read_text()


@pytest.mark.parametrize("ended_by", ["repair", "timeout"])
def test_only_copy_of_data_is_held_for_a_repair_and_never_set_aside(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ended_by: str
) -> None:
    harness = Harness(
        tmp_path, primary_status(data=DataState(DataKind.COMPLETE_AOF, written_at=2.0), shard_replicas=())
    )
    retry = harness.environment.run / RETRY
    with harness.running():
        fail_starts(harness, MAX_FAILED_STARTS)
        harness.request("held")
        eventually(lambda: "repair.sh" in harness.gate.hold_reason)
        assert harness.failsafe.held
        if ended_by == "repair":
            retry.touch()
        else:
            monkeypatch.setattr(failed_starts, "REPAIR_HOLD_S", 0.0)
        eventually(lambda: harness.permit == "held")
    assert not retry.exists(), "a repair permits one start"
    assert not (harness.environment.run / SET_ASIDE).exists()


@pytest.mark.parametrize("moment", ["between decisions", "during a decision"])
def test_start_after_a_repair_is_decided_on_the_repaired_files(tmp_path: Path, moment: str) -> None:
    """The local status is cached, and the files may be discarded while the peers are queried."""
    harness = Harness(tmp_path, primary_status(data=DataState(DataKind.COMPLETE_AOF, written_at=2.0)))
    aof, damaged = harness.environment.data / AOF_DIRECTORY, harness.reporter.status

    def read_disk() -> None:
        harness.reporter.status = damaged if aof.exists() else primary_status(data=DataState())

    def discard() -> dict[Member, MemberStatus]:
        shutil.rmtree(aof, ignore_errors=True)
        return {}

    with harness.running():
        fail_starts(harness, MAX_FAILED_STARTS)
    harness.policy.on_request()
    harness.reporter.clear_disk_cache = read_disk
    if moment == "between decisions":
        discard()
    else:
        harness.peers.statuses = discard
        assert harness.policy.decide(waited_s=300.0).prepare is None
    decision = harness.policy.decide(waited_s=300.0)
    assert decision.prepare is None
    assert "no status yet from s0-1" in decision.message, "an empty member waits longer for its replica"


def test_unreadable_disk_holds_the_start_only_until_a_timeout(tmp_path: Path) -> None:
    harness = Harness(tmp_path, NodeTableError("cannot parse nodes.conf"))
    decisions = [harness.policy.decide(waited_s) for waited_s in (0.0, harness.timeouts.disk_s)]
    assert [(one.prepare is None, "cannot parse" in one.message) for one in decisions] == [(True, True), (False, True)]
