"""Whether a shard's StatefulSet may go. The decision is pure; what it rests on is gathered around it."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace

from valkeyctl.dataplane import Member, NodeView, Role, SlotSet, Spec, View, member_of_host, planned_layout
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.observe import observe
from valkeyctl.dataplane.slots import EMPTY, union
from valkeyctl.dataplane.steps import counted
from valkeyctl.dataplane.view import JobState
from valkeyctl.dataplane.wording import one_line
from valkeyctl.kube.access import Api
from valkeyctl.kube.directory import Directory
from valkeyctl.kube.forward import dialer_for
from valkeyctl.kube.labels import status_name, workload_name
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.kube.status import InstanceStatus, read_status
from valkeyctl.lifecycle.props import Place
from valkeyctl.lifecycle.provider import WRITE_PATIENCE_S
from valkeyctl.lifecycle.session import api_of

PATIENCE_S = 30.0
"""How long a shard is looked at again while nothing but silence keeps it: a server may be busy, or being replaced."""
_AGAIN_AFTER_S = 0.5


class ShardStillNeeded(ValkeyctlError):  # noqa: N818 - reads as what happened
    """A shard that has data or is being given some, or of which that cannot be told, must not go."""


@dataclass(frozen=True)
class ShardFacts:
    """What is known of a shard: its members that answered, and those that exist and did not.

    `replaced`: members of other shards own every slot, as they say themselves, know of none that is this shard's, and
    are moving none to or from anybody else. `moving`: what is on its way to those that answered, or from them, as
    either end says. `paused`: none is to run. `said_to_own`: others know one of the silent ones as an owner of slots.
    `awaited`: the owners in other shards that didn't answer.
    """

    answered: Mapping[Member, NodeView]
    silent: tuple[Member, ...] = ()
    exists: bool = True
    replaced: bool = False
    moving: SlotSet = EMPTY
    paused: bool = False
    awaited: tuple[Member, ...] = ()
    said_to_own: bool = False

    @property
    def in_doubt(self) -> bool:
        """Whether nothing is known to be there, and an answer that is missing now may yet tell that nothing is."""
        return (
            self.exists and bool(self.silent) and not (self.replaced or self.paused or self.said_to_own or _held(self))
        )

    @property
    def has_left(self) -> bool:
        """Whether all members are as `up` leaves them when their shard has given all it had: empty, knowing nobody."""
        return not self.silent and all(node.is_empty and not node.peers for node in self.answered.values())


def decides_status(status: InstanceStatus | None) -> bool:
    """Whether the status alone lets the shard go: the instance is being destroyed, or no `up` of it ever ended. Pure.

    Then Pulumi doesn't know the topology, whose deletion would say that the instance goes.
    """
    return status is None or status.destroying or not status.finished


def objection(shard: int, facts: ShardFacts) -> str:
    """Why the shard must stay; "" where it may go. Pure.

    A shard holds data as long as it owns slots, and before that while it is given some: where keys are sent one by one,
    the giver deletes them and still owns their slot. Its replicas hold copies of nothing else. Whoever is silent may
    have some, unless others own all slots and move none: then a Pod that never started, or doesn't any more, keeps
    nobody from going.
    """
    if not facts.exists:
        return ""
    if held := _held(facts):
        return f"shard s{shard} still holds data: {held}"
    if facts.silent and not facts.replaced:
        if facts.paused:
            return (
                f"shard s{shard} may still hold data: the instance is paused, and what is on its volumes can't be asked"
            )
        awaited = facts.awaited if facts.in_doubt else ()
        nor = f", nor did {_named(awaited)}, to say whose the slots are" if awaited else ""
        return f"shard s{shard} may still hold data: {_named(facts.silent)} did not answer{nor}"
    return ""


def _named(members: Collection[Member]) -> str:
    return one_line(", ".join(map(str, members)), 80)


def _held(facts: ShardFacts) -> str:
    """What would go with those that answered, for a person; "" for nothing."""
    nodes = facts.answered.items()
    if owned := ", ".join(f"{member} owns {len(node.slots)} slots" for member, node in nodes if node.slots):
        return owned
    if facts.moving:
        return f"it is being given {counted(facts.moving)}"
    primaries = [(member, node) for member, node in nodes if node.role is Role.PRIMARY]
    return ", ".join(f"{member} holds {node.keys} keys" for member, node in primaries if node.keys)


def _moving(node: NodeView) -> Mapping[str, SlotSet]:
    """The slots that are on their way between a node and others, by the others' ids."""
    ways = [(job.other_id, job.slots) for job in node.jobs if job.state is JobState.RUNNING]
    ways += [(other, SlotSet.of([slot])) for slot, other in (*node.migrating.items(), *node.importing.items())]
    return {end: union(slots for other, slots in ways if other == end) for end, _ in ways}


def require_release(
    place: Place,
    shard: int,
    credentials: Mapping[str, str | None] | None,
    *,
    waiting: Callable[[str], None],
    patience_s: float = PATIENCE_S,
) -> None:
    """Returns where the shard may go. Only reads. What is in doubt is looked at again for `patience_s`, and `waiting`
    is told why each time. A silent API server is put up with as before any write. Errors: ShardStillNeeded; those of
    the API, and of `waiting`.
    """
    api, until = api_of(place, patience_s=min(patience_s, WRITE_PATIENCE_S)), time.monotonic() + patience_s
    while not decides_status(status := read_status(api, place.namespace, place.instance)):
        facts = _gather(api, place, shard, credentials, status)
        told = objection(shard, facts)
        if not told:
            return
        if not facts.in_doubt or time.monotonic() >= until:
            raise _refusal(place, shard, told)
        waiting(f"{told}; asking again for up to {patience_s:g} s")
        time.sleep(_AGAIN_AFTER_S)


def _gather(
    api: Api, place: Place, shard: int, credentials: Mapping[str, str | None] | None, status: InstanceStatus | None
) -> ShardFacts:
    directory = Directory(api, place.namespace, place.instance, _port(status))
    asked_for = {str(one["metadata"]["name"]): int(one["spec"].get("replicas") or 0) for one in directory.workloads()}
    name = workload_name(place.instance, shard)
    if name not in asked_for:
        return ShardFacts({}, exists=False)
    pods = [member for member in map(directory.member_of, directory.pods()) if member is not None]
    mine = {member for member in pods if member.shard == shard}
    # Also where nobody's Pod is there: what its volumes hold isn't known then.
    mine |= {Member(shard, ordinal) for ordinal in range(max(asked_for[name], 0 if mine else 1))}
    known = read_credentials(api, place.namespace, credentials, instance=place.instance)
    dialer = dialer_for(place.transport, api, place.namespace, known)
    endpoints = directory()
    spec = _spec(place.instance, [*pods, *mine])
    found = {member: endpoint for member, endpoint in endpoints.items() if member.shard == shard}
    facts = facts_of(shard, mine, observe(spec, found, dialer))
    if not facts.has_left:
        # Then the others are asked, too: what they own, and what they are moving.
        facts = facts_of(shard, mine, observe(spec, endpoints, dialer))
    return replace(facts, paused=bool(status and status.declared and status.declared.paused))


def _refusal(place: Place, shard: int, told: str) -> ShardStillNeeded:
    return ShardStillNeeded(
        told,
        where=f"{place.namespace}/{workload_name(place.instance, shard)}",
        remedy="Run `pulumi up` until the cluster is Ready and this shard is empty. To give the whole instance up "
        f"with its data: kubectl -n {place.namespace} patch configmap {status_name(place.instance)} --type merge "
        """-p '{"data":{"destroying":"true"}}' and run it again.""",
    )


def facts_of(shard: int, mine: Collection[Member], view: View) -> ShardFacts:
    """What an observation tells of a shard with these members. Pure."""
    answered = {member: node for member, node in view.nodes.items() if member.shard == shard}
    silent = tuple(member for member in sorted(mine) if member not in answered)
    ids = {node.node_id for node in answered.values()}
    moving = union(
        slots
        for member, node in view.nodes.items()
        for other, slots in _moving(node).items()
        if member.shard == shard or other in ids
    )
    owners = _silent_owners(view)
    return ShardFacts(
        answered,
        silent,
        replaced=_own_all(shard, view),
        moving=moving,
        said_to_own=any(member.shard == shard for member in owners),
        awaited=tuple(sorted(member for member in owners if member.shard != shard)),
    )


def _silent_owners(view: View) -> set[Member]:
    """The members that didn't answer, and own slots as those say who did."""
    named = (
        member_of_host(node.endpoint.instance, peer.host)
        for node in view.nodes.values()
        for peer in node.peers.values()
        if peer.slots
    )
    return {member for member in named if member is not None and member not in view.nodes}


def _own_all(shard: int, view: View) -> bool:
    """Whether the other shards' members own every slot, and none believes one to be a member's of this shard, nor of
    somebody whose name it hasn't heard, nor moves one to or from such a node.
    """
    others = [node for member, node in view.nodes.items() if member.shard != shard]
    ids = {node.node_id for node in others}
    owned = union(node.slots for node in others if node.role is Role.PRIMARY)
    elsewhere = {peer.node_id for node in others for peer in node.peers.values() if peer.slots}
    elsewhere |= {other for node in others for other in _moving(node)}
    return owned == SlotSet.all() and elsewhere <= ids


def _spec(instance: str, members: Collection[Member]) -> Spec:
    """Just these members, whoever they are: nothing is planned with it."""
    return Spec(instance, 1, 0, planned_layout(1), leaving=tuple(sorted({*members} - {Member(0, 0)})))


def _port(status: InstanceStatus | None) -> int:
    return status.declared.port if status and status.declared else 6379
