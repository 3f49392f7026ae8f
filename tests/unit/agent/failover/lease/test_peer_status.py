"""The `LeaseSection` that agents exchange, and the choice of a candidate from it."""

from __future__ import annotations

import pytest

from tests.unit.agent.failover.lease.servers import Server
from tests.unit.agent.failover.lease.world import endpoint_of, over_the_wire
from valkeyctl.agent.failover.lease.state import elect_primary, shared_info, view_of
from valkeyctl.agent.member_status import LeaseSection, MemberStatus
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.model import ReplicationSpec

ZERO, ONE, TWO = (Member(0, ordinal) for ordinal in range(3))
SPEC = ReplicationSpec("t", 2, formed=True, last_primary=0)


def section_of(server: Server, *, current: bool = True) -> LeaseSection:
    pairs = (line.partition(":") for line in server.info.decode().splitlines())
    return LeaseSection(
        server.member,
        "a",
        "serving",
        has_current_data=current,
        info=shared_info({k: v for k, _, v in pairs}),
        api_reachable=True,
    )


def test_lease_section_round_trips() -> None:
    section = LeaseSection(
        ONE,
        "token",
        "down",
        held=True,
        writable_s=1.5,
        failsafe_request_s=10.0,
        failsafe_granted_s=3.0,
        holder="t-s0-1/x",
    )
    assert over_the_wire(section) == section
    full = section_of(Server(TWO, "run", log=[1, 2], has_offset=True, replica=False))
    assert over_the_wire(full) == full
    assert full.is_primary


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"[]",
        b"{}",
        b'{"member":"x","token":""}',
        b'{"member":"s0-1","token":"","info":3}',
        b'{"member":"s0-2","token":""}',
    ],
)
def test_malformed_lease_section_is_rejected(text: bytes) -> None:
    with pytest.raises(ValueError, match=r"\$\.lease|Expecting|s0-2"):
        MemberStatus.decode(b'{"member":"s0-1","lease":%b}' % text)


@pytest.mark.parametrize(
    ("info_fields", "cut_off"),
    [
        ({"master_link_status": "up", "master_last_io_seconds_ago": "10"}, False),
        ({"master_link_status": "up", "master_last_io_seconds_ago": "11"}, True),
        ({"master_link_status": "down", "master_last_io_seconds_ago": "-1"}, True),
        ({"master_link_status": "down", "master_sync_in_progress": "1"}, False),
        ({"role": "master"}, False),
    ],
)
def test_idle_or_down_link_counts_as_disconnected(info_fields: dict[str, str], cut_off: bool) -> None:  # noqa: FBT001
    assert (
        LeaseSection(ONE, "a", info={"role": "slave", "master_sync_in_progress": "0", **info_fields}).is_disconnected
        is cut_off
    )


def test_shared_info_contains_replication_history() -> None:
    server = Server(ONE, "run", log=[1, 2, 3], stream="a" * 40, second=("b" * 40, 2), has_offset=True)
    view = view_of(section_of(server), endpoint_of(ONE))
    assert view is not None
    assert (view.history.replication_id, view.history.second_id, view.keys) == ("a" * 40, "b" * 40, 3)


def replica(member: Member, writes: int, *, was_linked: bool = True) -> Server:
    return Server(member, f"r{member}", list(range(writes)), "a" * 40, has_offset=writes > 0, was_linked=was_linked)


def chosen(*servers: Server, current: bool = True, persistent: bool = False) -> Member | None:
    spec = ReplicationSpec("t", 2, formed=True, last_primary=0, persistent=persistent)
    return elect_primary(spec, {one.member: section_of(one, current=current) for one in servers}, endpoint_of).winner


def test_highest_offset_wins() -> None:
    assert chosen(replica(ZERO, 3), replica(ONE, 5), replica(TWO, 4)) == ONE


def test_tie_goes_to_last_holder_then_lowest_ordinal() -> None:
    assert chosen(replica(ZERO, 5), replica(ONE, 5)) == ZERO
    assert chosen(replica(TWO, 5), replica(ONE, 5)) == ONE


def test_empty_replica_loses_to_replica_with_data() -> None:
    assert chosen(replica(ZERO, 0, was_linked=False), replica(TWO, 1)) == TWO


def test_replica_with_current_data_wins_without_other_peers() -> None:
    assert chosen(replica(ONE, 5)) == ONE


def test_data_of_unknown_age_waits_for_all_peers() -> None:
    assert chosen(replica(ONE, 5, was_linked=False), current=False, persistent=True) is None
    everybody = [replica(member, 5, was_linked=False) for member in (ZERO, ONE, TWO)]
    assert chosen(*everybody, current=False, persistent=True) == ZERO


def test_existing_primary_wins_over_higher_offset() -> None:
    assert chosen(replica(ZERO, 9), Server(ONE, "r", [1], "b" * 40, has_offset=True, replica=False)) == ONE


def test_link_to_unresponsive_primary_is_ignored() -> None:
    """A primary whose write deadline has passed may still have open connections."""
    one = replica(ONE, 5)
    one.upstream, one.linked = ZERO, True
    assert chosen(one, replica(TWO, 5)) == ONE
