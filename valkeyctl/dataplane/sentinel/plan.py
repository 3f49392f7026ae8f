"""The Sentinel planner: `SENTINEL MONITOR`, `SET`, `RESET`, `REMOVE` and switchover. Pure.

The entry point is `plan`. Each rule reads the `SentinelState` `k` and adds steps, waits or problems to `found`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.plan import Gathered, Plan
from valkeyctl.dataplane.sentinel.model import (
    KnownReplica,
    KnownSentinel,
    Sentinel,
    SentinelSpec,
    SentinelsView,
    SentinelView,
    ServerView,
    majority,
)
from valkeyctl.dataplane.sentinel.state import SentinelState, eligible
from valkeyctl.dataplane.sentinel.steps import (
    Action,
    AskServers,
    Coordinate,
    Drop,
    Follow,
    Monitor,
    Reconnect,
    Remonitor,
    Remove,
    Reset,
    SetAuth,
    SetParameters,
    SetPriority,
    SetQuorum,
    StandDown,
    Switchover,
)
from valkeyctl.dataplane.steps import Wait
from valkeyctl.dataplane.view import Absent, Role, Unreachable

# ----------------------------------------------------------------------------------------------------------------------
# `replica-priority`: the desired value, except while the Sentinels must select a particular replica.
#
# The other replicas are deprioritized rather than the target preferred, because Sentinels cannot read the priority of a
# target that is already a primary. No priority is set to 0, so that a real failover remains possible meanwhile.
#
# Sentinels read priorities with `INFO` every 10 s, so that interval is shortened for the duration.
#
# A replica starts with priority 0, and its agent raises it when it may be promoted. The planner leaves that 0 alone
# until the replica is in sync.

USUAL_MS, HURRIED_MS = 10_000, 1000
"""Milliseconds between a Sentinel's `INFO` requests: by default, and while a particular replica must be selected."""


@dataclass(frozen=True)
class Favour:
    """The member that the Sentinels should select, and the priority that they have recorded for it."""

    member: Member
    priority: int


def set_priorities(k: SentinelState, found: Gathered[Action], favour: Favour | None) -> None:
    """Set each priority that differs from the required value. This also repairs what an interrupted run left."""
    for server in k.servers.values():
        wanted = k.spec.priority(server.member)
        is_rival = favour is not None and server.role is Role.REPLICA and server.member != favour.member
        if favour is not None and is_rival and 0 < wanted <= favour.priority:
            wanted = favour.priority + 1
        is_starting = server.priority == 0 and server.role is Role.REPLICA and not k.is_in_sync(server)
        if server.priority != wanted and not is_starting:
            found.do(SetPriority(server.member, wanted))


def set_pace(k: SentinelState, found: Gathered[Action], *, hurry: bool) -> None:
    """Shorten the Sentinels' `INFO` interval if `hurry` is set, and restore it otherwise.

    Nothing changes in a pass that runs a switchover or a `Follow`: the Sentinel already has the priorities. An interval
    other than `USUAL_MS` or `HURRIED_MS` was set by the user and is left alone.
    """
    if any(isinstance(step, Coordinate | Switchover | Follow) for step in found.actions):
        return
    before, after = (USUAL_MS, HURRIED_MS) if hurry else (HURRIED_MS, USUAL_MS)
    for member in k.agreeing:
        if k.declared[member].asks_every_ms == before:
            found.do(AskServers(member, after))


# ----------------------------------------------------------------------------------------------------------------------
# Availability, identity and mutual discovery.


def await_sentinels(k: SentinelState, found: Gathered[Action]) -> None:
    """Wait for the desired Sentinels that have no Pod or do not answer."""
    for member in k.spec.declared:
        outcome = k.view.outcomes[member]
        if isinstance(outcome, Absent):
            found.wait(member, "its Pod runs")
        elif isinstance(outcome, Unreachable):
            found.wait(member, f"it answers ({outcome.why.value})")


def check_ids(k: SentinelState, found: Gathered[Action]) -> None:
    """Report a problem for each Sentinel with a wrong or duplicate ID. Two Sentinels with one ID have one vote."""
    for member, view in k.declared.items():
        declared = k.spec.ids.get(member.ordinal)
        if declared is not None and view.sentinel_id != declared:
            found.refuse(
                f"{member} has the id {view.sentinel_id} where {declared} is declared",
                "Restart it with the declared `sentinel myid` in its file.",
                member,
            )
    counted = Counter(view.sentinel_id for view in k.declared.values())
    for member, view in k.declared.items():
        if counted[view.sentinel_id] > 1:
            found.refuse(
                f"{member} shares the id {view.sentinel_id} with another Sentinel",
                "Give each its own `sentinel myid`.",
                member,
            )


def refuse_unknown(k: SentinelState, found: Gathered[Action]) -> None:
    """Handle an uncertain primary: wait for a failover or for missing servers, or report why it is ambiguous."""
    primaries = [server.member for server in k.servers.values() if server.role is Role.PRIMARY]
    missing = [member for member in k.spec.servers if member not in k.servers]
    for member, monitored in k.watching.items():
        if not monitored.is_calm:
            found.wait(member, f"it has a primary again ({monitored.address} is down for it)")
    for member in missing:
        found.wait(member, "it answers, as it may be the primary")
    if not primaries and not missing:
        found.refuse(
            "every server is a replica, so there is nothing to monitor",
            "Make the one with the newest data the primary.",
        )
    elif len(primaries) > 1:
        found.refuse(
            f"{', '.join(map(str, primaries))} all call themselves primary, and the Sentinels don't settle which of "
            "them it is",
            "Make all but the one with the right data replicas of it.",
        )
    elif primaries and not missing:
        found.refuse(
            f"{primaries[0]} calls itself primary, and most servers follow another",
            "Make it a replica, or have the others follow it.",
        )


def await_reach(k: SentinelState) -> Sequence[Wait]:
    """Return a wait for each Sentinel that cannot reach all replicas yet, as just after it has started.

    This is separate from `plan` because it is not drift: on a busy machine, a replica can be flagged down at any time.
    """
    missed = ((member, k.misses(member)) for member in k.agreeing)
    return [Wait(member, f"it reaches {', '.join(map(str, replicas))}") for member, replicas in missed if replicas]


def await_acquaintance(k: SentinelState, found: Gathered[Action]) -> None:
    """Wait until the Sentinels know each other and all replicas, and are able to fail over."""
    for member in k.agreeing:
        view, monitored = k.declared[member], k.watching[member]
        lacking = k.lacks(member)
        if lacking:
            found.symptom(member, f"it knows {', '.join(lacking)}")
        if monitored.config_epoch != k.newest_epoch:
            found.symptom(member, "it hears the newest configuration from the others")
        if not monitored.is_calm:
            found.symptom(member, "it reaches the primary")
        if view.in_tilt:
            found.symptom(member, "it acts again after its clock or its process stood still (TILT)")
        if not view.reaches_quorum:
            found.symptom(member, f"a quorum can be reached ({view.quorum_told or 'CKQUORUM refuses'})")


# ----------------------------------------------------------------------------------------------------------------------
# Make every Sentinel monitor the current primary, without disturbing those that already do.
#
# Sentinels correct most disagreements within seconds, because they broadcast their configuration every 2 s and the
# newest wins. Most steps here therefore run only after they have been planned continuously for a while (`sure_in_s`).


def monitor_primary(k: SentinelState, found: Gathered[Action]) -> None:
    """Start monitoring where the name is missing, and repoint Sentinels that monitor the wrong server one by one."""
    live = k.live
    if live is None:
        return
    if k.astray and not k.agreeing:
        if not can_follow(k):
            _drop(k, found, k.astray)
        return
    for member in k.unaware:
        found.do(_monitor(k, Monitor, member, live.member))
    if not k.astray:
        return
    propagating = tuple(m for m in k.astray if 0 < k.watching[m].config_epoch >= k.newest_epoch)
    if propagating:
        # Their epoch is high enough to spread the wrong primary, at least to a Sentinel that was just repointed.
        _drop(k, found, propagating)
        return
    for member in k.astray:
        found.symptom(member, f"it monitors the primary instead of {k.watching[member].address}")
    if k.most_answer and all(k.watching[m].is_calm and not k.lacks(m, k.agreeing) for m in k.agreeing):
        found.do(_monitor(k, Remonitor, k.astray[0], live.member))


def follow_moved_role(k: SentinelState, found: Gathered[Action]) -> Favour | None:
    """Update the Sentinels after the primary role moved without them; return the member that they should select.

    All Sentinels then monitor a server that has become a replica. They would fail over only after
    `down-after-milliseconds` plus 20 s, and possibly to a third server. One of them is therefore sent
    `SENTINEL FAILOVER` as soon as it is certain to select the server that is already the primary.
    """
    if k.live is None or not can_follow(k):
        return None
    to = k.live.member
    known = {member: k.replica_of(k.declared[member], to) for member in k.astray}
    for member in known:
        if k.watching[member].is_calm and k.surely_chooses(member, to):
            found.do(Follow(member, k.spec.name, to))
            break
    else:
        found.wait(k.astray[0], f"it would choose {to}, which is the primary")
    return Favour(to, max(replica.priority for replica in known.values() if replica is not None))


def can_follow(k: SentinelState) -> bool:
    """Return whether `SENTINEL FAILOVER` can move the Sentinels from the former primary to the current one."""
    if k.live is None or k.agreeing or not k.most_answer or not k.astray:
        return False
    former = {k.member_at(k.watching[member].address) for member in k.astray}
    if len(former) > 1 or None in former:
        return False
    known = [k.replica_of(k.declared[member], k.live.member) for member in k.astray]
    return any(replica is not None and replica.priority != 0 for replica in known)


def _monitor(k: SentinelState, kind: type[Monitor], member: Sentinel, live: Member) -> Monitor:
    return kind(member, k.spec.name, k.spec.servers[live], k.spec.quorum, k.spec.parameters)


def _drop(k: SentinelState, found: Gathered[Action], members: tuple[Sentinel, ...]) -> None:
    if not k.most_answer:
        found.symptom(members[0], "most Sentinels answer")
        return
    for member in members:
        found.do(Drop(member, k.spec.name))


# ----------------------------------------------------------------------------------------------------------------------
# Parameters, quorum and credentials.


def tune(k: SentinelState, found: Gathered[Action]) -> None:
    """Set the credentials, parameters and quorum that need it, on all Sentinels at once. Monitoring continues."""
    for member, monitored in k.watching.items():
        is_running = any(k.is_at(monitored.address, server) for server in k.servers.values())
        if is_running and k.spec.authenticated and (not monitored.is_reached or k.refused_by(member)):
            found.do(SetAuth(member, k.spec.name, k.spec.user))
        elif k.spec.authenticated and k.mistaken_by(member):
            found.do(Reconnect(member, k.spec.name, k.spec.user))
    for member in k.agreeing:
        monitored = k.watching[member]
        if monitored.parameters != k.spec.parameters:
            found.do(SetParameters(member, k.spec.name, k.spec.parameters))
        if monitored.quorum != k.spec.quorum:
            if may_set_quorum(k, member):
                found.do(SetQuorum(member, k.spec.name, k.spec.quorum))
            else:
                found.symptom(member, f"its quorum can be {k.spec.quorum} instead of {monitored.quorum}")


def may_set_quorum(k: SentinelState, member: Sentinel) -> bool:
    """Return whether the desired quorum is safe for the number of Sentinels that `member` knows during scaling.

    A higher quorum waits until it is at most a majority of the known Sentinels, or all desired ones are known. A lower
    quorum that is below their majority waits until the surplus Sentinels are forgotten, unless the old quorum can no
    longer be reached.
    """
    voters, old, new = len(k.declared[member].others) + 1, k.watching[member].quorum, k.spec.quorum
    if new > old:
        return new <= majority(voters) or voters >= k.spec.sentinels
    return new >= majority(voters) or voters <= k.spec.sentinels or old > k.voters


# ----------------------------------------------------------------------------------------------------------------------
# Removal of stale entries: Sentinels that are leaving or were replaced, and replicas that no longer exist.
#
# An entry for a Sentinel that answers only with errors is also removed, so that it is rediscovered.
#
# Only `SENTINEL RESET` removes entries. It removes all of them and aborts a failover that the Sentinel leads. It
# therefore runs on one Sentinel at a time and only while everything is healthy. The next reset waits until that
# Sentinel has rediscovered all its peers.

SILENT_MS = 7_000
"""Milliseconds without a hello message, sent every 2 s, after which a Sentinel no longer monitors the name."""


def release_leaving(k: SentinelState, found: Gathered[Action]) -> None:
    """Remove the name from leaving Sentinels once the others are healthy, or if they monitor the wrong server."""
    for member in k.spec.leaving:
        view = k.view.sentinels.get(member)
        if view is None or view.monitored is None:
            continue
        blocker = _why_unsafe(k)
        if member in k.misleading:
            found.do(Drop(member, k.spec.name))
        elif blocker or found.actions:
            found.symptom(member, f"it isn't needed any more{f' ({blocker})' if blocker else ''}")
        else:
            found.do(Remove(member, k.spec.name))


def prune(k: SentinelState, found: Gathered[Action]) -> None:
    """Reset at most one Sentinel that has entries for peers that are permanently gone."""
    stale = {member: names for member in k.agreeing if (names := stale_at(k, k.declared[member]))}
    for member, names in stale.items():
        found.symptom(member, f"it forgets {', '.join(names)}")
    ready = {member: names for member, names in stale.items() if is_gone(k, k.declared[member])}
    if not ready or found.actions:
        return
    for member, names in ready.items():
        if not _why_unsafe(k, but=member):
            found.do(Reset(member, k.spec.name, names))
            return


def stale_at(k: SentinelState, told: SentinelView) -> tuple[str, ...]:
    """Return descriptions of a Sentinel's stale entries.

    These are Sentinels that are not in the spec or that reject it, and replicas that are neither in the spec nor
    connected to the primary.
    """
    sentinels = [f"Sentinel {other.address}" for other in _foreign_sentinels(k, told)]
    sentinels += [f"Sentinel {other.address}, which refuses it" for other in _rejecting_sentinels(k, told)]
    return (*sentinels, *(f"replica {replica.address}" for replica in _foreign_replicas(k, told)))


def is_gone(k: SentinelState, told: SentinelView) -> bool:
    """Return whether a reset would remove at least one stale entry rather than rediscover it.

    That holds for a peer that is silent or no longer monitors the name, and for a Sentinel that rejects this one.
    """
    if _rejecting_sentinels(k, told):
        return True
    released = {
        other.sentinel_id
        for member, other in k.view.sentinels.items()
        if member in k.spec.leaving and other.monitored is None
    }
    return any(
        other.heard_ms > SILENT_MS or other.sentinel_id in released for other in _foreign_sentinels(k, told)
    ) or any(replica.down for replica in _foreign_replicas(k, told))


def _foreign_sentinels(k: SentinelState, told: SentinelView) -> list[KnownSentinel]:
    if any(member not in k.declared and member.ordinal not in k.spec.ids for member in k.spec.declared):
        return []  # any unknown ID may belong to the desired Sentinel that did not answer
    own_ids = {other.sentinel_id for other in k.declared.values()} | set(k.spec.ids.values())
    return [other for other in told.others if other.sentinel_id not in own_ids]


def _rejecting_sentinels(k: SentinelState, told: SentinelView) -> list[KnownSentinel]:
    own_ids = {other.sentinel_id for other in k.declared.values()}
    return [other for other in told.others if other.refuses and other.sentinel_id in own_ids]


def _foreign_replicas(k: SentinelState, told: SentinelView) -> list[KnownReplica]:
    followers = k.live.followers if k.live else ()
    return [
        replica
        for replica in told.replicas
        if k.member_at(replica.address) is None and not any(f.is_same(replica.address) for f in followers)
    ]


def _why_unsafe(k: SentinelState, *, but: Sentinel | None = None) -> str:
    """Return why a reset or removal is unsafe now, or "". `but` is the Sentinel that is about to be reset."""
    silent = [*(m for m in k.spec.declared if m not in k.declared), *(m for m in k.spec.servers if m not in k.servers)]
    if silent:
        return f"{', '.join(map(str, silent))} must answer before"
    if len(k.agreeing) < k.spec.sentinels:
        return "all Sentinels must monitor the primary before"
    if any(not k.watching[m].is_calm or k.declared[m].in_tilt for m in k.agreeing):
        return "the primary must be up for all Sentinels before"
    # If stale Sentinel entries are what prevents a quorum, the reset is what restores it.
    if not all(view.reaches_quorum or _foreign_sentinels(k, view) for view in k.declared.values()):
        return "a quorum must be reachable before"
    if not all(k.is_in_sync(server) for server in k.servers.values() if server is not k.live):
        return "all replicas must be in sync before"
    learning = [m for m in k.agreeing if m != but and k.lacks(m)]
    return f"{', '.join(map(str, learning))} must know all others again before" if learning else ""


# ----------------------------------------------------------------------------------------------------------------------
# Deadlock: Sentinels that can no longer fail over leave the choice of the primary to the replication planner.


def stand_down(k: SentinelState, found: Gathered[Action]) -> None:
    """Remove the name from all Sentinels if there is no primary and none of them can promote one.

    The replication planner promotes no server while the Sentinels monitor the name, so both would wait forever. A
    Sentinel without the name neither fails over nor votes, so an interruption at any point cannot cause two promotions.
    """
    watching = [view for view in k.view.sentinels.values() if view.monitored is not None]
    if _lacks_a_primary(k) and not any(_could_fail_over(k, view) for view in watching):
        for view in watching:
            found.do(StandDown(view.member, k.spec.name))


def _lacks_a_primary(k: SentinelState) -> bool:
    """Return whether it is certain that there is no primary and that no promotion is in progress."""
    silent = k.view.servers.keys() - k.servers.keys()
    if (
        len(k.view.sentinels) < len(k.view.outcomes)
        or k.failing_over
        or not all(_is_lost(k, member) for member in silent)
    ):
        return False
    # A server outside the spec that the Sentinels can reach may be the primary.
    foreign = [
        monitored
        for monitored in k.watching.values()
        if k.member_at(monitored.address) is None and monitored.is_reached
    ]
    return not foreign and all(server.role is Role.REPLICA for server in k.servers.values())


def _is_lost(k: SentinelState, member: Member) -> bool:
    """Return whether an unresponsive server is the former primary and no Sentinel can replace it.

    Every monitoring Sentinel must flag it as down, and no replica may still be linked to it.
    """
    flagged_down = all(entry.down and k.member_at(entry.address) == member for entry in k.watching.values())
    # After `SENTINEL RESET`, a Sentinel knows no replicas and can learn them only from the primary. Eligibility is not
    # checked here: a Sentinel that knows replicas and can win the vote waits until one is eligible.
    may_fail_over = any(entry.replicas and _gets_votes(k, entry) for entry in k.view.sentinels.values())
    return bool(k.watching and k.servers) and flagged_down and not may_fail_over and not _is_followed(k, member)


def _is_followed(k: SentinelState, member: Member) -> bool:
    """Return whether any replica's link to `member` is up, which proves that it is running but partitioned."""
    linked = [server.primary for server in k.servers.values() if server.link is not None and server.link.up]
    return any(primary is not None and k.member_at(primary) == member for primary in linked)


def _could_fail_over(k: SentinelState, told: SentinelView) -> bool:
    """Return whether a Sentinel has an eligible replica and would win the vote."""
    return bool(eligible(told)) and _gets_votes(k, told)


def _gets_votes(k: SentinelState, told: SentinelView) -> bool:
    """Return whether a Sentinel reaches enough others that monitor the same server. Only those can vote for it."""
    monitored = told.monitored
    if monitored is None:
        return False
    primary = k.member_at(monitored.address)
    known = {entry.sentinel_id: entry.monitored for entry in k.view.sentinels.values()}
    # A Sentinel that was not observed, such as one outside the spec, is assumed to vote for it.
    peer_entries = [known.get(other.sentinel_id, monitored) for other in told.others if not other.down]
    votes = 1 + sum(1 for entry in peer_entries if entry is not None and k.member_at(entry.address) == primary)
    return votes >= max(monitored.quorum, majority(1 + len(told.others)))


# ----------------------------------------------------------------------------------------------------------------------
# Switchover to the member that the spec requests, always with the Sentinels' involvement.

MOST_BEHIND = 16 * 1024 * 1024
"""Maximum lag of a switchover target, in bytes. Any network transfers this in a fraction of a second."""


def hand_over(k: SentinelState, found: Gathered[Action]) -> Favour | None:
    """Plan a switchover once the target has nearly caught up and a Sentinel is certain to select it.

    Return the member that the priorities should favor, or None.
    """
    live, wanted = k.live, k.spec.wanted
    if live is None or wanted is None or live.member == wanted:
        return None
    favour = Favour(wanted, k.spec.priority(wanted))
    if favour.priority == 0:
        found.refuse(f"{wanted} is never to be primary (its priority is 0)", "Name another member, or raise it.")
        return None
    replica = k.servers.get(wanted)
    target = _announced_address(k, live, replica) if replica is not None else None
    healthy = [member for member in k.agreeing if k.watching[member].is_calm]
    ready = len(healthy) >= majority(k.spec.sentinels) and not k.astray
    if replica is None or target is None or not _is_caught_up(k, live, replica) or not ready or found.actions:
        found.symptom(wanted, f"it can take the primary's role over from {live.member}")
        # Keep the adjusted priorities while other steps run first.
        return favour if ready and found.actions else None
    for member in sorted(healthy, key=lambda m: not k.declared[m].coordinates):
        if can_lead(k, member, replica):
            found.do(_switchover_step(k, member, live, replica, target))
            return favour
    found.symptom(wanted, "the Sentinels know that it is to be chosen")
    return favour


def can_lead(k: SentinelState, member: Sentinel, heir: ServerView) -> bool:
    """Return whether a switchover led by this Sentinel would succeed and promote `heir`."""
    view = k.declared[member]
    return (
        k.watching[member].config_epoch == k.newest_epoch
        and view.reaches_quorum
        and _can_be_elected(k, member)
        and not view.in_tilt
        and k.surely_chooses(member, heir.member)
    )


def _can_be_elected(k: SentinelState, member: Sentinel) -> bool:
    """Return whether a Sentinel is connected to enough voters. It requests votes once, over open connections only."""
    others = k.declared[member].others
    reached = 1 + sum(1 for other in others if other.linked and not other.down)
    return reached >= max(k.watching[member].quorum, majority(len(others) + 1))


def _is_caught_up(k: SentinelState, live: ServerView, heir: ServerView) -> bool:
    """Return whether the target's lag is small enough for the write pause to be short."""
    return k.is_in_sync(heir) and live.offset - heir.offset <= MOST_BEHIND


def _switchover_step(k: SentinelState, member: Sentinel, live: ServerView, heir: ServerView, target: Address) -> Action:
    if k.declared[member].coordinates:
        return Coordinate(member, k.spec.name, live.member, heir.member)
    return Switchover(live.member, k.spec.name, heir.member, target, member, k.spec.handover_timeout_ms)


def _announced_address(k: SentinelState, live: ServerView, heir: ServerView) -> Address | None:
    """Return the address that the target announces, under which the primary lists it."""
    return next((address for address in live.followers if k.is_at(address, heir)), None)


# ----------------------------------------------------------------------------------------------------------------------
# Entry point.


def plan(spec: SentinelSpec, view: SentinelsView) -> Plan[Action]:
    """Plan the next pass toward all Sentinels monitoring the current primary as `spec` describes.

    Returns `Done` when the state matches the spec, and `Blocked` only if there is nothing else to do or to wait for.
    While a failover is running or imminent, the plan only waits, because the Sentinels choose the primary.

    Pure and deterministic. The caller may run any subset of the steps, and then observes and plans again. Other names
    that these Sentinels monitor are never changed.
    """
    state = SentinelState(spec, view)
    gathered = Gathered[Action]()
    await_sentinels(state, gathered)
    check_ids(state, gathered)
    if state.failing_over:
        for member in state.failing_over:
            gathered.wait(member, f"the failover of {spec.name} is over")
        return gathered.plan()
    if state.live is None:
        stand_down(state, gathered)
        refuse_unknown(state, gathered)
        return gathered.plan()
    preferred = follow_moved_role(state, gathered)
    monitor_primary(state, gathered)
    tune(state, gathered)
    release_leaving(state, gathered)
    prune(state, gathered)
    preferred = hand_over(state, gathered) or preferred
    set_priorities(state, gathered, preferred)
    set_pace(state, gathered, hurry=preferred is not None)
    await_acquaintance(state, gathered)
    return gathered.plan()
