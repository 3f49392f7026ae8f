"""Whether a disk that comes back is a former member's: each rule by itself."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.agent.failover.startup_cases import node_id
from tests.unit.agent.member_statuses import P0, P1, P2, R0, by_member, live, primary, rdb, replica
from valkeyctl.agent.member_status import MemberStatus, ProcessState, SlotOwner
from valkeyctl.agent.startup_gate import MembershipState, classify_membership
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.slots import EMPTY, SlotSet, equal_layout

LEFT, ITS_REPLICA = Member(3, 0), Member(3, 1)
SERVING = tuple(
    replace(primary(live(), member, server=ProcessState.UP), knows_requester=False) for member in (P0, P1, P2)
)


def left(member: Member = LEFT, **changed: object) -> MemberStatus:
    """A member of a fourth shard as its disk tells it: the other three then had other slots."""
    layout = equal_layout(4)
    owners = tuple(SlotOwner(node_id(one), one, 9, layout[one.shard]) for one in (P0, P1, P2))
    tale = MemberStatus(member, held=True, node_id=node_id(member), slots=layout[3], config_epoch=4, owners=owners)
    return replace(tale, data=rdb(), **changed)


def as_replica() -> MemberStatus:
    return replica(rdb(), ITS_REPLICA, server=ProcessState.DOWN, replicas=())


@pytest.mark.parametrize("me", [left(), left(slots=EMPTY), as_replica()], ids=["primary", "no slots", "replica"])
def test_who_is_known_to_nobody_while_others_serve_everything_is_a_former_member(me: MemberStatus) -> None:
    assert classify_membership(me, by_member(*SERVING)) is MembershipState.FORMER
    mate = replace(left(ITS_REPLICA) if me.member == LEFT else left(), shard_replicas=())
    assert classify_membership(me, by_member(*SERVING, mate)) is MembershipState.FORMER, "its shard comes back with it"


def test_one_who_knows_it_is_enough() -> None:
    one = replace(SERVING[1], knows_requester=True)
    assert classify_membership(left(), by_member(SERVING[0], one, SERVING[2])) is MembershipState.MEMBER
    assert classify_membership(left(), by_member(one)) is MembershipState.MEMBER
    assert (
        classify_membership(left(), by_member(one, replace(SERVING[2], knows_requester=None))) is MembershipState.MEMBER
    )


def test_one_who_could_not_be_asked_has_not_said_that_it_does_not_know_it() -> None:
    one = replace(SERVING[1], knows_requester=None)
    assert classify_membership(left(), by_member(SERVING[0], one, SERVING[2])) is MembershipState.UNKNOWN
    assert classify_membership(left(), by_member(one)) is MembershipState.UNKNOWN
    assert classify_membership(left(), by_member(*SERVING, replica(live(), R0))) is MembershipState.UNKNOWN


def test_a_shard_that_serves_has_a_use_for_its_members() -> None:
    assert classify_membership(replace(as_replica(), member=R0), by_member(*SERVING)) is MembershipState.MEMBER


def test_a_new_node_and_one_that_never_knew_other_shards_are_no_former_members() -> None:
    assert classify_membership(MemberStatus(LEFT), by_member(*SERVING)) is MembershipState.MEMBER
    assert classify_membership(left(owners=()), by_member(*SERVING)) is MembershipState.MEMBER
    mate = SlotOwner(node_id(ITS_REPLICA), ITS_REPLICA, 2, SlotSet.all())
    assert classify_membership(left(owners=(mate,)), by_member(*SERVING)) is MembershipState.MEMBER


def test_an_instance_that_comes_back_as_a_whole_is_believed() -> None:
    down = tuple(replace(tale, server=ProcessState.DOWN, knows_requester=None) for tale in SERVING)
    assert classify_membership(left(), by_member(*down)) is MembershipState.MEMBER
    assert classify_membership(left(), by_member(down[0])) is MembershipState.MEMBER


@pytest.mark.parametrize(
    "heard",
    [(), SERVING[:2], (replace(left(ITS_REPLICA)),), (*SERVING[:2], replace(SERVING[2], server=ProcessState.LOADING))],
    ids=["nobody", "some", "its own shard alone", "one loads"],
)
def test_is_not_judged_by_some(heard: tuple[MemberStatus, ...]) -> None:
    tales = tuple(
        replace(tale, knows_requester=None) if tale.server is ProcessState.LOADING else tale for tale in heard
    )
    assert classify_membership(left(), by_member(*tales)) is MembershipState.UNKNOWN
