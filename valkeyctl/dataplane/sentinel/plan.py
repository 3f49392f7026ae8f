"""The Sentinel planner: `SENTINEL MONITOR`, `SET`, `RESET`, `REMOVE` and switchover. Pure."""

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
# The servers' `replica-priority`: what is declared, except for the moment in which one of them is to be chosen.
#
# The others are made worse then, never the one better: Sentinels don't learn the priority of a server that is primary
# already. None is made 0, so that whatever happens meanwhile, there is somebody to fail over to.
#
# Sentinels learn of it when they next ask the servers, every 10 s; so they ask more often for that moment.
#
# A replica starts with 0, and its agent ends that once it may be promoted: until it has copied the primary that is left
# alone.

USUAL_MS, HURRIED_MS = 10_000, 1000
"""How often a Sentinel asks a server what it is: by default, and while one of them is to be chosen."""


@dataclass(frozen=True)
class Favour:
    """Whom Sentinels are to choose, and with which priority they know it."""

    member: Member
    priority: int


def set_priorities(k: SentinelState, found: Gathered[Action], favour: Favour | None) -> None:
    """Set what differs. A run that died leaves priorities that only say whom to prefer; this mends them too."""
    for server in k.servers.values():
        wanted = k.spec.priority(server.member)
        is_rival = favour is not None and server.role is Role.REPLICA and server.member != favour.member
        if favour is not None and is_rival and 0 < wanted <= favour.priority:
            wanted = favour.priority + 1
        starts = server.priority == 0 and server.role is Role.REPLICA and not k.is_in_sync(server)
        if server.priority != wanted and not starts:
            found.do(SetPriority(server.member, wanted))


def set_pace(k: SentinelState, found: Gathered[Action], *, hurry: bool) -> None:
    """Have the Sentinels that watch ask their servers more often for as long as they have something to learn.

    Who is about to hand over, or to follow, has learned it. A pace that is none of these two is somebody's own.
    """
    if any(isinstance(step, Coordinate | Switchover | Follow) for step in found.actions):
        return
    before, after = (USUAL_MS, HURRIED_MS) if hurry else (HURRIED_MS, USUAL_MS)
    for member in k.agreeing:
        if k.declared[member].asks_every_ms == before:
            found.do(AskServers(member, after))


# ----------------------------------------------------------------------------------------------------------------------
# Who is there, who is who, and whether those who are there know each other.


def await_sentinels(k: SentinelState, found: Gathered[Action]) -> None:
    """Wait for declared Sentinels that don't answer."""
    for member in k.spec.declared:
        outcome = k.view.outcomes[member]
        if isinstance(outcome, Absent):
            found.wait(member, "its Pod runs")
        elif isinstance(outcome, Unreachable):
            found.wait(member, f"it answers ({outcome.why.value})")


def check_ids(k: SentinelState, found: Gathered[Action]) -> None:
    """Every Sentinel has the id that is declared for it, and none has another's: two with one id have one vote."""
    for member, told in k.declared.items():
        declared = k.spec.ids.get(member.ordinal)
        if declared is not None and told.sentinel_id != declared:
            found.refuse(
                f"{member} has the id {told.sentinel_id} where {declared} is declared",
                "Restart it with the declared `sentinel myid` in its file.",
                member,
            )
    counted = Counter(told.sentinel_id for told in k.declared.values())
    for member, told in k.declared.items():
        if counted[told.sentinel_id] > 1:
            found.refuse(
                f"{member} shares the id {told.sentinel_id} with another Sentinel",
                "Give each its own `sentinel myid`.",
                member,
            )


def refuse_unknown(k: SentinelState, found: Gathered[Action]) -> None:
    """It isn't sure who is the primary: a failover comes, or servers are yet to answer, or nobody can tell."""
    primaries = [server.member for server in k.servers.values() if server.role is Role.PRIMARY]
    missing = [member for member in k.spec.servers if member not in k.servers]
    for member, told in k.watching.items():
        if not told.is_calm:
            found.wait(member, f"it has a primary again ({told.address} is down for it)")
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
    """What is left when nothing is to be done any more: a Sentinel that has just started has yet to reach the replicas.

    On a busy machine they may call one down at any time, so this is nothing that differs from what is declared.
    """
    missed = ((member, k.misses(member)) for member in k.agreeing)
    return [Wait(member, f"it reaches {', '.join(map(str, those))}") for member, those in missed if those]


def await_acquaintance(k: SentinelState, found: Gathered[Action]) -> None:
    """The last conditions: the Sentinels know each other and all replicas, and could fail over."""
    for member in k.agreeing:
        told, monitored = k.declared[member], k.watching[member]
        lacking = k.lacks(member)
        if lacking:
            found.symptom(member, f"it knows {', '.join(lacking)}")
        if monitored.config_epoch != k.newest_epoch:
            found.symptom(member, "it hears the newest configuration from the others")
        if not monitored.is_calm:
            found.symptom(member, "it reaches the primary")
        if told.in_tilt:
            found.symptom(member, "it acts again after its clock or its process stood still (TILT)")
        if not told.reaches_quorum:
            found.symptom(member, f"a quorum can be reached ({told.quorum_told or 'CKQUORUM refuses'})")


# ----------------------------------------------------------------------------------------------------------------------
# Have every Sentinel monitor the one living primary, without disturbing those that do.
#
# Sentinels mend most of this themselves within seconds: whoever has the newest configuration tells it to the others
# every 2 s. What is told here is what doesn't come right by that, so most steps have to be called for a while.


def monitor_primary(k: SentinelState, found: Gathered[Action]) -> None:
    """Monitor where the name is unknown; and anew, one Sentinel at a time, where another server is monitored."""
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
    infectious = tuple(m for m in k.astray if 0 < k.watching[m].config_epoch >= k.newest_epoch)
    if infectious:
        # They would turn others round, at the latest those that are told anew; what they monitor is no primary.
        _drop(k, found, infectious)
        return
    for member in k.astray:
        found.symptom(member, f"it monitors the primary instead of {k.watching[member].address}")
    if k.most_answer and all(k.watching[m].is_calm and not k.lacks(m, k.agreeing) for m in k.agreeing):
        found.do(_monitor(k, Remonitor, k.astray[0], live.member))


def follow_moved_role(k: SentinelState, found: Gathered[Action]) -> Favour | None:
    """All Sentinels monitor a server that follows the primary now: its role moved without them.

    They would fail over by themselves only after `down-after` and 20 s more, and perhaps to a third server; so one of
    them is asked to, as soon as it is sure that it promotes, in its own books, the one that is the primary already.
    Returns whom they are to prefer.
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
    """Whether the Sentinels that are astray can come to the primary by a failover of their own."""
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
# Parameters, quorum and what to sign in with, at the Sentinels that monitor the primary.


def tune(k: SentinelState, found: Gathered[Action]) -> None:
    """Set what differs, at all of them at once: none of it disturbs a Sentinel that watches."""
    for member, monitored in k.watching.items():
        lives = any(k.is_at(monitored.address, server) for server in k.servers.values())
        if lives and k.spec.authenticated and (not monitored.is_reached or k.refused_by(member)):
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
    """Whether the declared quorum suits the Sentinels that this one knows, whose number may be changing.

    It isn't raised before they are enough to reach it as surely as the old one, and not lowered below their majority
    until those that are too many are forgotten; unless the old one can't be reached at all any more.
    """
    voters, old, new = len(k.declared[member].others) + 1, k.watching[member].quorum, k.spec.quorum
    if new > old:
        return new <= majority(voters) or voters >= k.spec.sentinels
    return new >= majority(voters) or voters <= k.spec.sentinels or old > k.voters


# ----------------------------------------------------------------------------------------------------------------------
# Forget who is gone: Sentinels that are leaving or were replaced, and replicas that no longer exist.
#
# Or whom it looks for in the wrong place: it has to forget another Sentinel that refuses it, to find it again.
#
# A Sentinel forgets by RESET alone, which makes it forget everybody, and undoes a failover that it leads. So it is done
# at one Sentinel at a time, only while nothing is wrong anywhere; the next has its turn when that one knows all again.

SILENT_MS = 7_000
"""A Sentinel says what it monitors every 2 s; who hasn't for so long doesn't monitor the name any more."""


def release_leaving(k: SentinelState, found: Gathered[Action]) -> None:
    """Have the Sentinels that are leaving stop monitoring, once the others can do without them."""
    for member in k.spec.leaving:
        told = k.view.sentinels.get(member)
        if told is None or told.monitored is None:
            continue
        hindrance = _hindrance(k)
        if member in k.misleading:
            found.do(Drop(member, k.spec.name))
        elif hindrance or found.actions:
            found.symptom(member, f"it isn't needed any more{f' ({hindrance})' if hindrance else ''}")
        else:
            found.do(Remove(member, k.spec.name))


def prune(k: SentinelState, found: Gathered[Action]) -> None:
    """Have one Sentinel forget those that are gone for good."""
    stale = {member: names for member in k.agreeing if (names := stale_at(k, k.declared[member]))}
    for member, names in stale.items():
        found.symptom(member, f"it forgets {', '.join(names)}")
    ready = {member: names for member, names in stale.items() if is_gone(k, k.declared[member])}
    if not ready or found.actions:
        return
    for member, names in ready.items():
        if not _hindrance(k, but=member):
            found.do(Reset(member, k.spec.name, names))
            return


def stale_at(k: SentinelState, told: SentinelView) -> tuple[str, ...]:
    """Whom a Sentinel remembers that isn't declared, and doesn't follow the primary; and Sentinels that refuse it."""
    sentinels = [f"Sentinel {other.address}" for other in _strange_sentinels(k, told)]
    sentinels += [f"Sentinel {other.address}, which refuses it" for other in _refusing(k, told)]
    return (*sentinels, *(f"replica {replica.address}" for replica in _strange_replicas(k, told)))


def is_gone(k: SentinelState, told: SentinelView) -> bool:
    """Whether somebody whom it remembers is surely not there: silent, told to stop, or another who refuses it. Others
    would only be found again.
    """
    if _refusing(k, told):
        return True
    released = {
        other.sentinel_id
        for member, other in k.view.sentinels.items()
        if member in k.spec.leaving and other.monitored is None
    }
    return any(
        other.heard_ms > SILENT_MS or other.sentinel_id in released for other in _strange_sentinels(k, told)
    ) or any(replica.down for replica in _strange_replicas(k, told))


def _strange_sentinels(k: SentinelState, told: SentinelView) -> list[KnownSentinel]:
    if any(member not in k.declared and member.ordinal not in k.spec.ids for member in k.spec.declared):
        return []  # the one that doesn't answer may be any of those whose id isn't known
    ours = {other.sentinel_id for other in k.declared.values()} | set(k.spec.ids.values())
    return [other for other in told.others if other.sentinel_id not in ours]


def _refusing(k: SentinelState, told: SentinelView) -> list[KnownSentinel]:
    ours = {other.sentinel_id for other in k.declared.values()}
    return [other for other in told.others if other.refuses and other.sentinel_id in ours]


def _strange_replicas(k: SentinelState, told: SentinelView) -> list[KnownReplica]:
    followers = k.live.followers if k.live else ()
    return [
        replica
        for replica in told.replicas
        if k.member_at(replica.address) is None and not any(f.is_same(replica.address) for f in followers)
    ]


def _hindrance(k: SentinelState, *, but: Sentinel | None = None) -> str:
    """Why this is no moment to make a Sentinel forget; "" when all is well. `but` is the one that is to forget."""
    silent = [*(m for m in k.spec.declared if m not in k.declared), *(m for m in k.spec.servers if m not in k.servers)]
    if silent:
        return f"{', '.join(map(str, silent))} must answer before"
    if len(k.agreeing) < k.spec.sentinels:
        return "all Sentinels must monitor the primary before"
    if any(not k.watching[m].is_calm or k.declared[m].in_tilt for m in k.agreeing):
        return "the primary must be up for all Sentinels before"
    # Where those who are gone are too many for a quorum, forgetting them is what brings it back.
    if not all(told.reaches_quorum or _strange_sentinels(k, told) for told in k.declared.values()):
        return "a quorum must be reachable before"
    if not all(k.is_in_sync(server) for server in k.servers.values() if server is not k.live):
        return "all replicas must be in sync before"
    learning = [m for m in k.agreeing if m != but and k.lacks(m)]
    return f"{', '.join(map(str, learning))} must know all others again before" if learning else ""


# ----------------------------------------------------------------------------------------------------------------------
# Sentinels that can't decide any more who the primary is leave it to whoever plans for the servers.


def stand_down(k: SentinelState, found: Gathered[Action]) -> None:
    """Have all Sentinels forget the name, where no server is the primary and none of them could make one that.

    While they know the name nobody promotes past them, and all would wait for ever. One that has forgotten it neither
    fails over nor votes: wherever this is interrupted, nobody is promoted twice.
    """
    watching = [told for told in k.view.sentinels.values() if told.monitored is not None]
    if _lacks_a_primary(k) and not any(_could_fail_over(k, told) for told in watching):
        for told in watching:
            found.do(StandDown(told.member, k.spec.name))


def _lacks_a_primary(k: SentinelState) -> bool:
    """Whether it is sure that nobody is the primary, and nobody about to become it."""
    silent = k.view.servers.keys() - k.servers.keys()
    if len(k.view.sentinels) < len(k.view.outcomes) or k.failing_over or not all(_is_lost(k, one) for one in silent):
        return False
    # A server that isn't declared, and that Sentinels reach, may be the primary.
    strangers = [told for told in k.watching.values() if k.member_at(told.address) is None and told.is_reached]
    return not strangers and all(server.role is Role.REPLICA for server in k.servers.values())


def _is_lost(k: SentinelState, member: Member) -> bool:
    """Whether a silent server is the former primary, down for all Sentinels that monitor it and for its replicas, and
    none of those Sentinels can replace it.
    """
    given_up = all(told.down and k.member_at(told.address) == member for told in k.watching.values())
    # By SENTINEL RESET they forget the replicas, and only the primary could name them again. Whether one may be
    # promoted by now isn't asked: a Sentinel with the votes waits for that.
    awaited = any(told.replicas and _gets_votes(k, told) for told in k.view.sentinels.values())
    return bool(k.watching and k.servers) and given_up and not awaited and not _is_followed(k, member)


def _is_followed(k: SentinelState, member: Member) -> bool:
    """Whether a server has its link to this one: then it lives, and only we and some Sentinels don't reach it."""
    linked = [server.primary for server in k.servers.values() if server.link is not None and server.link.up]
    return any(primary is not None and k.member_at(primary) == member for primary in linked)


def _could_fail_over(k: SentinelState, told: SentinelView) -> bool:
    """Whether a Sentinel has a replica to promote, and would get the votes."""
    return bool(eligible(told)) and _gets_votes(k, told)


def _gets_votes(k: SentinelState, told: SentinelView) -> bool:
    """Whether a Sentinel reaches enough others that monitor the same server: those that forgot the name don't vote."""
    monitored = told.monitored
    if monitored is None:
        return False
    at = k.member_at(monitored.address)
    known = {one.sentinel_id: one.monitored for one in k.view.sentinels.values()}
    # One that isn't declared may vote, too.
    theirs = [known.get(other.sentinel_id, monitored) for other in told.others if not other.down]
    votes = 1 + sum(1 for one in theirs if one is not None and k.member_at(one.address) == at)
    return votes >= max(monitored.quorum, majority(1 + len(told.others)))


# ----------------------------------------------------------------------------------------------------------------------
# Move the primary's role to the member that is declared to have it: with the Sentinels, never past them.

MOST_BEHIND = 16 * 1024 * 1024
"""Bytes of writes that an heir may still have to get: a fraction of a second's worth, on any network."""


def hand_over(k: SentinelState, found: Gathered[Action]) -> Favour | None:
    """Hand the role over, when the heir nearly has all and a Sentinel surely chooses it. Returns whom to prefer."""
    live, wanted = k.live, k.spec.wanted
    if live is None or wanted is None or live.member == wanted:
        return None
    favour = Favour(wanted, k.spec.priority(wanted))
    if favour.priority == 0:
        found.refuse(f"{wanted} is never to be primary (its priority is 0)", "Name another member, or raise it.")
        return None
    heir = k.servers.get(wanted)
    target = _named_by(k, live, heir) if heir is not None else None
    calm = [member for member in k.agreeing if k.watching[member].is_calm]
    ready = len(calm) >= majority(k.spec.sentinels) and not k.astray
    if heir is None or target is None or not _is_close(k, live, heir) or not ready or found.actions:
        found.symptom(wanted, f"it can take the primary's role over from {live.member}")
        # Priorities that are set already stay so while something small is put right first.
        return favour if ready and found.actions else None
    for member in sorted(calm, key=lambda m: not k.declared[m].coordinates):
        if can_lead(k, member, heir):
            found.do(_step(k, member, live, heir, target))
            return favour
    found.symptom(wanted, "the Sentinels know that it is to be chosen")
    return favour


def can_lead(k: SentinelState, member: Sentinel, heir: ServerView) -> bool:
    """Whether a handover that this Sentinel leads goes through, and to nobody else."""
    told = k.declared[member]
    return (
        k.watching[member].config_epoch == k.newest_epoch
        and told.reaches_quorum
        and _can_be_elected(k, member)
        and not told.in_tilt
        and k.surely_chooses(member, heir.member)
    )


def _can_be_elected(k: SentinelState, member: Sentinel) -> bool:
    """Whether enough can be asked for their votes: a Sentinel asks once, and only those that it is connected to."""
    others = k.declared[member].others
    reached = 1 + sum(1 for other in others if other.linked and not other.down)
    return reached >= max(k.watching[member].quorum, majority(len(others) + 1))


def _is_close(k: SentinelState, live: ServerView, heir: ServerView) -> bool:
    """Whether the heir follows so closely that writes needn't be held back for long until it has all."""
    return k.is_in_sync(heir) and live.offset - heir.offset <= MOST_BEHIND


def _step(k: SentinelState, member: Sentinel, live: ServerView, heir: ServerView, target: Address) -> Action:
    if k.declared[member].coordinates:
        return Coordinate(member, k.spec.name, live.member, heir.member)
    return Switchover(live.member, k.spec.name, heir.member, target, member, k.spec.handover_timeout_ms)


def _named_by(k: SentinelState, live: ServerView, heir: ServerView) -> Address | None:
    """How the primary names a replica of it: by what that one announces."""
    return next((address for address in live.followers if k.is_at(address, heir)), None)


# ----------------------------------------------------------------------------------------------------------------------
# What Sentinels are to be told next: a pure function of what is declared and what was seen.


def plan(spec: SentinelSpec, view: SentinelsView) -> Plan[Action]:
    """What to do next to have all Sentinels monitor the one living primary as declared. Pure and deterministic.

    Done at the goal. While somebody fails over, or is about to, there is nothing to do but wait: who is the primary is
    decided by the Sentinels then. Any part of a round may be carried out and the rest left; the caller looks and plans
    again after it. Blocked only when nothing else is left to do or to wait for. Names that others have these Sentinels
    monitor are never touched.
    """
    k = SentinelState(spec, view)
    found = Gathered[Action]()
    await_sentinels(k, found)
    check_ids(k, found)
    if k.failing_over:
        for member in k.failing_over:
            found.wait(member, f"the failover of {spec.name} is over")
        return found.plan()
    if k.live is None:
        stand_down(k, found)
        refuse_unknown(k, found)
        return found.plan()
    favour = follow_moved_role(k, found)
    monitor_primary(k, found)
    tune(k, found)
    release_leaving(k, found)
    prune(k, found)
    favour = hand_over(k, found) or favour
    set_priorities(k, found, favour)
    set_pace(k, found, hurry=favour is not None)
    await_acquaintance(k, found)
    return found.plan()
