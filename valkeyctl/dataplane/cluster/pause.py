"""Pausing writes with `CLIENT PAUSE`, and the planners that wait until all nodes may stop."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import TypeVar

from valkeyctl.dataplane.client import Command, Dialer, Session
from valkeyctl.dataplane.cluster.observe import MAX_PARALLEL, TIMEOUT_S
from valkeyctl.dataplane.cluster.plan import Plan, Steps
from valkeyctl.dataplane.cluster.replicas import in_sync, lag_bytes, owner_of
from valkeyctl.dataplane.cluster.shards import decide_shards, owns_nothing
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.errors import NoAnswer, ValkeyctlError
from valkeyctl.dataplane.info import kept_trouble, log_trouble
from valkeyctl.dataplane.model import Endpoint, Member, Spec
from valkeyctl.dataplane.plan import Done, PlanBuilder
from valkeyctl.dataplane.pool import ConnectionPool
from valkeyctl.dataplane.view import NodeView, View

# ----------------------------------------------------------------------------------------------------------------------
# Holding the writes of running servers for a while, so that nothing changes between a look at them and their end.

Endpoints = Mapping[Member, Endpoint]
Answer = TypeVar("Answer")

TRIES = 4
"""How often a server that gives no answer is asked, for `TIMEOUT_S` each, until it counts as one that can't be told."""

COMMANDS_NEEDED_TO_HOLD: tuple[str, ...] = ("client|pause", "client|unpause", "config|set", "info")
"""The rights that the user needs for what is here."""


def tell_settings(dialer: Dialer, endpoints: Endpoints, settings: Mapping[str, str]) -> Mapping[Member, ValkeyctlError]:
    """Tell all these servers live settings. Returns who couldn't be told, or refuses. Idempotent."""
    if not settings:
        return {}
    return _tell(dialer, endpoints, [("CONFIG", "SET", *(word for pair in settings.items() for word in pair))])


def hold_writes(dialer: Dialer, primaries: Endpoints, *, for_s: float) -> Mapping[Member, ValkeyctlError]:
    """Have all these primaries let clients' writes wait. Returns who couldn't be told.

    Writes that wait are neither acknowledged nor lost to the client, which hears of the server's end if that comes
    first; after `for_s` seconds they go on by themselves. Told again, the time counts anew. Not for replicas that
    haven't all yet: one would let the writes wait that are on their way from its primary (seen on 8.1 and 9.1).
    """
    return _tell(dialer, primaries, [("CLIENT", "PAUSE", round(for_s * 1000), "WRITE")])


def release_writes(dialer: Dialer, endpoints: Endpoints) -> Mapping[Member, ValkeyctlError]:
    """Let writes that wait go on. Returns who couldn't be told. Idempotent."""
    return _tell(dialer, endpoints, [("CLIENT", "UNPAUSE")])


def disk_troubles(dialer: Dialer, endpoints: Endpoints) -> Mapping[Member, str]:
    """The servers whose last write to their disk failed, each with what failed, or that don't tell."""
    return _troubles(dialer, endpoints, kept_trouble)


def log_troubles(dialer: Dialer, endpoints: Endpoints) -> Mapping[Member, str]:
    """The servers whose append-only file hasn't all that they hold yet, each with why, or that don't tell."""
    return _troubles(dialer, endpoints, log_trouble)


def _troubles(
    dialer: Dialer, endpoints: Endpoints, trouble_of: Callable[[Mapping[str, str]], str]
) -> Mapping[Member, str]:
    def ask(talk: Session) -> str:
        reply = talk.ask([("INFO", "persistence")])[0]
        if isinstance(reply, ValkeyctlError):
            raise reply
        lines = reply.decode(errors="replace").splitlines() if isinstance(reply, bytes) else []
        return trouble_of({name: value for name, colon, value in (line.partition(":") for line in lines) if colon})

    found = _each(dialer, endpoints, ask)
    told = {member: str(answer) for member, answer in found.items()}
    return {member: trouble for member, trouble in told.items() if trouble}


def _tell(dialer: Dialer, endpoints: Endpoints, commands: list[Command]) -> Mapping[Member, ValkeyctlError]:
    def tell(talk: Session) -> None:
        for reply in talk.ask(commands):
            if isinstance(reply, ValkeyctlError):
                raise reply

    found = _each(dialer, endpoints, tell)
    return {member: error for member, error in found.items() if isinstance(error, ValkeyctlError)}


def _each(
    dialer: Dialer, endpoints: Endpoints, talk: Callable[[Session], Answer]
) -> Mapping[Member, Answer | ValkeyctlError]:
    """All that is asked here may be asked twice, and a busy machine may keep a server from answering for a moment."""
    with ConnectionPool(dialer, timeout_s=TIMEOUT_S, max_parallel=MAX_PARALLEL) as links:
        found = dict(links.each(endpoints, talk))
        for _ in range(TRIES - 1):
            silent = {member: endpoints[member] for member, told in found.items() if isinstance(told, NoAnswer)}
            found |= links.each(silent, talk)
        return found


# ----------------------------------------------------------------------------------------------------------------------
# Planners for what is waited for before members stop all at once: nothing is done by them, and nothing healed.
#
# Every member that stops may be the one whose disk is needed later, so all of a shard are to have the same data.


def plan_pause(spec: Spec, view: View, *, members: Collection[Member], exactly: bool = False) -> Plan:
    """What is still to be waited for before `members` may stop: that each shard's primary answers, and that all others
    are in sync with it. Pure.

    `exactly`: to the last byte, which comes about only while no writes do. Of shards that have no member among them
    nothing is asked: they have stopped before. Nor of those without slots.
    """
    owners, silent, found = _owners(spec, view), silent_shards(spec, view), PlanBuilder()
    for member in sorted(members):
        owner = owners.get(member.shard)
        if member.shard in silent:
            found.wait(Member(member.shard, 0), f"shard {member.shard} has one primary that answers")
        elif owner and member != owner.member and not _has_all(view.nodes.get(member), owner, exactly=exactly):
            found.wait(member, f"it has all that {owner.member}, its primary, has")
    waits = tuple(dict.fromkeys(found.waits))
    return Steps(waits) if waits else Done()


def serving_primaries(spec: Spec, view: View) -> tuple[Member, ...]:
    """The primaries that answer, one a shard; shards in which that isn't settled have none."""
    return tuple(sorted(owner.member for owner in _owners(spec, view).values()))


def silent_shards(spec: Spec, view: View) -> frozenset[int]:
    """The shards that have slots, or may have some, and no settled primary that answers."""
    k = ClusterState(spec, view)
    return frozenset(s.index for s in decide_shards(k) if owner_of(k, s) is None and not owns_nothing(k, s))


def in_sync_with_primary(spec: Spec, view: View) -> frozenset[Member]:
    """All members that have what their shard's primary has, or are it, as far as a look can tell under load."""
    owners = _owners(spec, view)
    return frozenset(
        member
        for member, node in view.nodes.items()
        if (owner := owners.get(member.shard)) is not None and (node is owner or in_sync(node, owner))
    )


def _owners(spec: Spec, view: View) -> dict[int, NodeView]:
    k = ClusterState(spec, view)
    found = {shard.index: owner_of(k, shard) for shard in decide_shards(k)}
    return {index: owner for index, owner in found.items() if owner is not None}


def _has_all(node: NodeView | None, owner: NodeView, *, exactly: bool) -> bool:
    if node is None or not in_sync(node, owner):
        return False
    return not exactly or lag_bytes(node, owner) == 0
