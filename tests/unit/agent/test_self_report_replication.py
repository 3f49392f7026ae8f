"""What a dataset's member tells of itself while its server comes and goes."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from tests.unit.agent.fakes import FakeMonitor, make_environment
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.monitor import ReplicationServerState, ServerPhase, ServerState
from valkeyctl.agent.self_report import ReplicationStatusReporter
from valkeyctl.dataplane.candidates import DataKind, DataState

INFO = (
    "loading:0\r\nrun_id:r\r\nvalkey_version:9.1.0\r\nmaster_replid:abc\r\nmaster_replid2:0\r\nsecond_repl_offset:-1\r\n"
    "master_repl_offset:70\r\nslave_repl_offset:70\r\n"
)
REPLICA = f"{INFO}role:slave\r\nmaster_host:second\r\nmaster_port:6379\r\n"
LINKED = f"{REPLICA}master_link_status:up\r\nmaster_sync_in_progress:0\r\n"
COPYING = f"{REPLICA}master_link_status:down\r\nmaster_link_down_since_seconds:-1\r\nmaster_sync_in_progress:"


class Member0:
    """A telling whose server a test plays, and whose disk is empty."""

    def __init__(self, folder: Path) -> None:
        self.watch = FakeMonitor()
        self.held = False
        self.disk: DataState | OSError = DataState()
        self.telling = ReplicationStatusReporter(
            make_environment(folder),
            self.watch,  # type: ignore[arg-type]
            self._read,
            held=lambda: self.held,
            primary=lambda: None,
            member_at=lambda _host: None,
        )

    def _read(self) -> DataState:
        if isinstance(self.disk, OSError):
            raise self.disk
        return self.disk

    def turns(self, phase: ServerPhase) -> MemberStatus:
        """The server is in a phase in which it tells nothing; what is told then."""
        now = time.monotonic()
        return self._take(ServerState(self.watch.state.number + 1, phase, now, now))

    def serves(self, info: str) -> MemberStatus:
        """The server tells this of itself; what is told then."""
        now = time.monotonic()
        return self._take(
            ReplicationServerState(self.watch.state.number + 1, ServerPhase.SERVING, now, now, info=info.encode())
        )

    def _take(self, state: ServerState) -> MemberStatus:
        self.watch.state = state
        self.telling.record_poll(state)
        return self.telling.current()


@pytest.fixture
def member(tmp_path: Path) -> Member0:
    return Member0(tmp_path)


def test_the_server_that_starts_after_one_that_was_about_to_stop_stays(member: Member0) -> None:
    """As when a server that hangs is ended: others would pass it over for ever."""
    assert not member.turns(ServerPhase.LOADING).stopping
    member.telling.stopping = True
    assert member.turns(ServerPhase.LOADING).stopping
    assert member.turns(ServerPhase.DOWN).stopping
    assert not member.turns(ServerPhase.LOADING).stopping


def test_a_server_that_is_busy_has_what_it_told_last_and_not_what_is_on_its_disk(member: Member0) -> None:
    """Its primary came back empty in that moment, and took over."""
    live = member.serves(LINKED).data
    assert live == DataState(DataKind.IN_MEMORY, "abc", 70)
    assert member.turns(ServerPhase.UNRESPONSIVE).data == live
    assert member.turns(ServerPhase.DOWN).data == DataState()


def test_what_a_server_has_that_never_answered_is_not_known(member: Member0) -> None:
    """As for an agent that comes back beside a server that runs."""
    assert member.telling.current().data.kind is DataKind.UNKNOWN
    assert member.turns(ServerPhase.UNRESPONSIVE).data.kind is DataKind.UNKNOWN
    member.held = True
    assert member.turns(ServerPhase.DOWN).data == DataState()


def test_loaded_data_is_read_again_after_a_disk_error(member: Member0) -> None:
    member.disk = OSError("input/output error")
    assert member.serves(f"{COPYING}0\r\n").data == DataState()
    member.telling.stopping = True
    member.disk = DataState(DataKind.AOF, written_at=5.0)
    status = member.serves(f"{COPYING}0\r\n")
    assert status.data == member.disk
    assert status.stopping, "the retry is not a new server process"


def test_a_former_primary_has_more_than_it_loaded_and_less_than_its_successor(member: Member0) -> None:
    """Until it has copied that one; who was the primary once more starts anew."""
    member.serves(f"{INFO}role:master\r\n")
    for syncing in (0, 1, 0):
        tale = member.serves(f"{COPYING}{syncing}\r\n")
        assert (tale.data.kind, tale.synced) == (DataKind.IN_MEMORY, False)
    assert member.serves(LINKED).synced
    member.serves(f"{INFO}role:master\r\n")
    assert member.turns(ServerPhase.DOWN).synced is None


@pytest.mark.parametrize("kind", [DataKind.AOF, DataKind.COMPLETE_AOF])
def test_a_log_has_at_least_what_copies_that_kept_up_had(member: Member0, kind: DataKind) -> None:
    """Also while its next server waits to be the primary again."""
    left = member.disk = DataState(kind, written_at=5.0)
    assert member.turns(ServerPhase.DOWN).data == left, "its server wasn't seen"
    member.serves(f"{INFO}role:master\r\n")
    assert member.turns(ServerPhase.DOWN).data == DataState(kind, "abc", 70, 5.0)
    assert member.serves(f"{COPYING}0\r\n").data == DataState(kind, "abc", 70, 5.0)
    member.serves(LINKED)
    assert member.turns(ServerPhase.DOWN).data == left, "what a replica's log has goes by its time"
