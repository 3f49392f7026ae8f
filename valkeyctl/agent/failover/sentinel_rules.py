"""Startup rules of a member in the Sentinel failover mode. Pure."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from valkeyctl.agent.failover.base import StartAs, Told, Wait
from valkeyctl.agent.failover.candidates import CandidateRanking
from valkeyctl.agent.failover.cluster_startup import Rules
from valkeyctl.agent.failover.sentinel_client import SentinelQuorum
from valkeyctl.agent.member_status import Kind
from valkeyctl.agent.replication.member_status import ReplicationMemberStatus
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.model import majority

# How a server may start where Sentinels decide: asked are they, then the other agents, then the own disk. Pure.
#
# Never as the primary while a member is ahead, for which empty and old count alike: while its server stays down, the
# Sentinels find that out and fail over, and it joins as a replica.
#
# Where all died at once it is the other way round. The primary has what its replicas hadn't heard yet, and a replica
# that runs before it would be promoted. So replicas wait for it, as long as none of them runs.
#
# And no replica may be promoted from its start on, but once it has copied its primary, or nobody else can have more:
# the first that is back may have been away for long.

COUNCIL_S = 2.0
"""How long Sentinels that don't answer are waited for; then it starts as a replica, and they are asked on."""
START_S = 2.0
"""How long a server takes at most, on a busy machine, from the permission to start until the Sentinels hear of it."""
LOCATED_S = 8.0
"""How long an agent that has just started needs at most, on a busy machine, to learn where the others are now."""
FAILED_OVER_S = 8.0
"""In this time after they have called it down they have failed over, where they can."""


@dataclass(frozen=True)
class StartupState:
    """What is known when a server that is down asks to start, or one that follows nobody could be the primary.

    `named` is the member that the Sentinels' newest configuration names (None: nobody, or a stranger). `declared` are
    the members, `formed` whether the dataset was Ready before, `waited_s` how long it has waited. `down_after_s` is how
    long a server is silent until the Sentinels fail over. `persistent`: the members' volumes outlive their Pods.
    """

    me: ReplicationMemberStatus
    told: Told
    council: SentinelQuorum
    named: Member | None
    declared: Collection[Member] = ()
    formed: bool = True
    persistent: bool = False
    waited_s: float = 0.0
    down_after_s: float = 5.0

    @property
    def rules(self) -> Rules:
        """How long is waited. A member whose agent is silent may be promoted by the Sentinels, who take their time."""
        return Rules.for_node_timeout(self.down_after_s)


def start_as(s: StartupState) -> StartAs | Wait:
    """How the server may start."""
    if not s.formed:
        return StartAs("who is the first primary is to be decided")
    if s.council.is_sure and s.named == s.me.member:
        return _named(s)
    if s.council.is_sure and s.named is not None:
        return _another_named(s, s.named)
    return _without_word(s)


def is_hopeless(s: StartupState) -> bool:
    """Whether the Sentinels fail over from this one, and nobody runs who could take the role: they chose one that died
    just then, and would wait for it until `failoverTimeout`.
    """
    others = set(s.declared) - {s.me.member}
    nobody_runs = not s.me.running and others <= set(s.told) and not any(tale.running for tale in s.told.values())
    return s.council.is_sure and s.named == s.me.member and s.council.failing_over and nobody_runs


def may_replace(s: StartupState) -> bool:
    """Whether a replica may be promoted, and ask for it. `waited_s`: since nobody tells of a primary any more.

    Never beside one that lives: it may only be out of the Sentinels' reach.
    """
    if s.named in (None, s.me.member) or any(tale.is_primary for tale in s.told.values()):
        return False
    return s.waited_s >= _humble_s(s)


def _humble_s(s: StartupState) -> float:
    """How long a replica gives way to whoever may have more: the primary, and where it has copied nothing since it
    started, so that its data is of unknown age, all others. Most members are enough to judge by, if it has anything.
    """
    scale = CandidateRanking((s.me, *s.told.values()))
    # Known to be old, where its primary had begun to send it everything anew.
    unfinished = s.me.data.kind is Kind.NOTHING or s.me.synced is False
    has_copied = s.me.data.kind is Kind.LIVE and not unfinished
    if ahead := [tale for member, tale in s.told.items() if _comes_first(s, scale, member, has_copied=has_copied)]:
        return s.rules.alive_s if unfinished or any(tale.running for tale in ahead) else s.rules.stuck_s
    heard, declared = 1 + len(s.told), len(s.declared)
    if has_copied or heard >= declared:
        return 0.0
    if unfinished:
        return s.rules.alive_s if s.persistent else s.rules.absent_s
    return 0.0 if heard >= majority(declared) else s.rules.stuck_s


def _comes_first(s: StartupState, scale: CandidateRanking, member: Member, *, has_copied: bool) -> bool:
    """Whether a member is to be promoted rather, or to be the primary again."""
    tale = s.told[member]
    if tale.wants_to_stop and has_copied:
        return False
    if member == s.named:
        return tale.running or (tale.data.kind is not Kind.NOTHING and not scale.is_ahead(s.me, tale))
    return not has_copied and scale.replica(tale) > scale.replica(s.me)


def _another_named(s: StartupState, named: Member) -> StartAs | Wait:
    """The Sentinels say that another one is the primary: it starts first, where nobody runs."""
    follow = StartAs("the Sentinels name it", named)
    if any(tale.running for member, tale in s.told.items() if member != named):
        return follow
    primary = s.told.get(named)
    if primary is None:
        why, until_s = f"{named} is not heard yet, and may have newer data", LOCATED_S
    elif primary.wants_to_stop or primary.data.kind is Kind.NOTHING or _scale(s).is_ahead(s.me, primary):
        return follow
    elif primary.held:
        why, until_s = f"{named} is about to start, and has newer data", s.rules.stuck_s
    elif primary.running and (s.council.calls_it_down or s.council.failing_over):
        why, until_s = f"the Sentinels don't know yet that {named} is back", s.rules.absent_s
    else:
        return follow
    return Wait(why, until_s) if s.waited_s < until_s else follow


def _named(s: StartupState) -> StartAs | Wait:
    """The Sentinels say that this one is the primary."""
    if failover := _failover(s):
        return _wait(s, *failover)
    others = [str(member) for member, tale in sorted(s.told.items()) if tale.is_primary]
    if others:
        return _wait(s, s.rules.stuck_s, f"{' and '.join(others)} is a primary, and the Sentinels name this one")
    ahead = _ahead(s)
    if ahead:
        names = " and ".join(str(tale.member) for tale in ahead)
        why = f"{names} has newer data than its own ({s.me.data.kind}), and isn't promoted yet"
        return _wait(s, s.rules.alive_s if any(tale.running for tale in ahead) else s.rules.stuck_s, why)
    silent = sorted(str(member) for member in s.declared if member != s.me.member and member not in s.told)
    patience_s = _patience_s(s)
    if silent and s.waited_s < patience_s:
        return Wait(f"not heard yet: {', '.join(silent)}", patience_s)
    why = "the Sentinels name it, and nobody else is ahead"
    if silent:
        return StartAs(f"{why}; not heard: {', '.join(silent)}", writable=True, warning=True)
    return StartAs(why, writable=True)


def _patience_s(s: StartupState) -> float:
    """How long the named primary waits for those that are silent."""
    if s.me.data.kind in (Kind.LOG, Kind.FULL_LOG):
        return s.rules.log_s
    # Its volume is lost, and theirs may have everything: whoever comes late would copy the emptiness.
    lost = s.persistent and s.me.data.kind is Kind.NOTHING
    return s.rules.alive_s if lost else s.rules.absent_s


def _failover(s: StartupState) -> tuple[float, str] | None:
    """How long to wait for a failover, and what to say of it; None where there is none, nor will be one in a moment.

    Sentinels don't give one up because the primary is back: it would take writes beside its successor.
    """
    if s.council.failing_over:
        return s.rules.stuck_s, "the Sentinels fail over"
    heard_in_s = 0.0 if s.me.running else START_S
    if s.council.silent_s + heard_in_s <= s.down_after_s or not any(tale.candidate for tale in s.told.values()):
        return None
    until_s = s.down_after_s + FAILED_OVER_S
    if s.council.silent_s > until_s and not _ahead(s) and not any(tale.is_primary for tale in s.told.values()):
        # They found nobody to promote, and try again at a time that they don't tell; but not once they hear of a server
        # that runs. Until then it takes no writes.
        return 0.0, "the Sentinels haven't failed over, and may still do so"
    return until_s, "the Sentinels are about to fail over"


def _wait(s: StartupState, until_s: float, why: str) -> StartAs | Wait:
    """Wait, and then go on without taking writes: that is never wrong."""
    return Wait(why, until_s) if s.waited_s < until_s else StartAs(why, warning=True)


def _ahead(s: StartupState) -> list[ReplicationMemberStatus]:
    """The members that have newer data than this one has, or would have if it started now."""
    scale = _scale(s)
    return [s.told[m] for m in sorted(s.told) if not s.told[m].wants_to_stop and scale.is_ahead(s.told[m], s.me)]


def _scale(s: StartupState) -> CandidateRanking:
    return CandidateRanking(s.told.values())


def _without_word(s: StartupState) -> StartAs | Wait:
    """Not enough Sentinels answer, or they name nobody of this dataset."""
    primaries = [member for member, tale in sorted(s.told.items()) if tale.is_primary]
    if len(primaries) == 1:
        return StartAs("it is a primary, and not enough Sentinels answer", primaries[0])
    above = {tale.upstream for tale in s.told.values() if tale.linked and tale.upstream is not None} - {s.me.member}
    if len(above) == 1 and not primaries:
        return StartAs("others follow it, and not enough Sentinels answer", above.pop())
    if s.waited_s < COUNCIL_S:
        return Wait("not enough Sentinels answer", COUNCIL_S)
    return StartAs("not enough Sentinels answer")
