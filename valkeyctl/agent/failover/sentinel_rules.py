"""Startup rules of a member in the Sentinel failover mode. Pure.

The rules consult the Sentinels first, then the other agents, then the local disk:

- A server never starts as the primary while another member has newer data, whether its own is old or empty. While it
  stays down, the Sentinels fail over, and it then joins as a replica.
- If all servers died at once, the primary may have writes that its replicas lack, and a replica that started first
  would be promoted. Replicas therefore wait for the primary as long as none of them is running.
- A restarted replica may not be promoted until it has synced with its primary or no other member can have newer data,
  because the first replica to return may have been down for a long time.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from valkeyctl.agent.failover.base import StartAs, Told, Wait
from valkeyctl.agent.failover.cluster_startup import Rules
from valkeyctl.agent.failover.sentinel_client import SentinelQuorum
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.dataplane.candidates import CandidateRanking, Kind
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.model import majority

COUNCIL_S = 2.0
"""Seconds to wait for a majority of the Sentinels. The server then starts as a replica, and the queries continue."""
START_S = 2.0
"""Maximum seconds, on a busy machine, from the permission to start until the Sentinels notice the server."""
LOCATED_S = 8.0
"""Maximum seconds, on a busy machine, for a newly started agent to discover the addresses of its peers."""
FAILED_OVER_S = 8.0
"""Seconds in which the Sentinels complete a failover, if they can, after flagging the primary as down."""


@dataclass(frozen=True)
class StartupState:
    """The input for deciding the role of a stopped server, or of a running replica without a primary.

    Attributes:
        me: The local status.
        told: The peers' statuses.
        council: The Sentinels' replies.
        named: The primary in the Sentinels' newest configuration; None if there is none or it is not a member.
        declared: The members in the spec.
        formed: Whether the replication group has been Ready before.
        persistent: Whether the members' volumes outlive their Pods.
        waited_s: Seconds waited so far.
        down_after_s: The Sentinels' `down-after-milliseconds`, in seconds.
    """

    me: MemberStatus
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
        """Return the timeouts, long enough for the Sentinels to promote a member whose agent does not answer."""
        return Rules.for_node_timeout(self.down_after_s)


def start_as(s: StartupState) -> StartAs | Wait:
    """Decide whether the server may start, and in which role."""
    if not s.formed:
        return StartAs("who is the first primary is to be decided")
    if s.council.is_sure and s.named == s.me.member:
        return _start_as_primary(s)
    if s.council.is_sure and s.named is not None:
        return _start_as_replica(s, s.named)
    return _start_without_quorum(s)


def is_hopeless(s: StartupState) -> bool:
    """Return whether the Sentinels are failing over from this member while no server is running.

    They selected a replica that died at that moment, and would wait for it until `failoverTimeout`.
    """
    others = set(s.declared) - {s.me.member}
    nobody_runs = not s.me.running and others <= set(s.told) and not any(status.running for status in s.told.values())
    return s.council.is_sure and s.named == s.me.member and s.council.failing_over and nobody_runs


def may_replace(s: StartupState) -> bool:
    """Return whether this replica may be promoted and may request a failover.

    `s.waited_s` is the time since any peer last reported being a primary. The result is False while one does, because
    that primary may only be unreachable for the Sentinels.
    """
    if s.named in (None, s.me.member) or any(status.is_primary for status in s.told.values()):
        return False
    return s.waited_s >= _promotion_delay_s(s)


def _promotion_delay_s(s: StartupState) -> float:
    """Return the seconds to wait before promoting this replica, so that a peer with newer data can go first.

    A synced replica defers only to the primary. One that has not synced since it started has data of unknown age and
    defers to all members; if its data is usable, the statuses of a majority are enough.
    """
    ranking = CandidateRanking((s.me, *s.told.values()))
    # `synced is False` means that the data is known to be stale, as when a full sync had begun.
    unfinished = s.me.data.kind is Kind.NOTHING or s.me.synced is False
    has_synced = s.me.data.kind is Kind.LIVE and not unfinished
    if ahead := [
        status for member, status in s.told.items() if _comes_first(s, ranking, member, has_copied=has_synced)
    ]:
        return s.rules.alive_s if unfinished or any(status.running for status in ahead) else s.rules.stuck_s
    answered, declared = 1 + len(s.told), len(s.declared)
    if has_synced or answered >= declared:
        return 0.0
    if unfinished:
        return s.rules.alive_s if s.persistent else s.rules.absent_s
    return 0.0 if answered >= majority(declared) else s.rules.stuck_s


def _comes_first(s: StartupState, scale: CandidateRanking, member: Member, *, has_copied: bool) -> bool:
    """Return whether `member` should be promoted, or resume as the primary, in preference to this replica."""
    status = s.told[member]
    if status.wants_to_stop and has_copied:
        return False
    if member == s.named:
        return status.running or (status.data.kind is not Kind.NOTHING and not scale.is_ahead(s.me, status))
    return not has_copied and scale.replica(status) > scale.replica(s.me)


def _start_as_replica(s: StartupState, named: Member) -> StartAs | Wait:
    """Start as a replica of `named`. If no other replica is running, wait for `named` to start first."""
    follow = StartAs("the Sentinels name it", named)
    if any(status.running for member, status in s.told.items() if member != named):
        return follow
    primary = s.told.get(named)
    if primary is None:
        why, until_s = f"{named} is not heard yet, and may have newer data", LOCATED_S
    elif primary.wants_to_stop or primary.data.kind is Kind.NOTHING or _ranking(s).is_ahead(s.me, primary):
        return follow
    elif primary.held:
        why, until_s = f"{named} is about to start, and has newer data", s.rules.stuck_s
    elif primary.running and (s.council.calls_it_down or s.council.failing_over):
        why, until_s = f"the Sentinels don't know yet that {named} is back", s.rules.absent_s
    else:
        return follow
    return Wait(why, until_s) if s.waited_s < until_s else follow


def _start_as_primary(s: StartupState) -> StartAs | Wait:
    """Decide for the member that the Sentinels report as the primary."""
    if failover := _pending_failover(s):
        return _wait(s, *failover)
    others = [str(member) for member, status in sorted(s.told.items()) if status.is_primary]
    if others:
        return _wait(s, s.rules.stuck_s, f"{' and '.join(others)} is a primary, and the Sentinels name this one")
    ahead = _ahead(s)
    if ahead:
        names = " and ".join(str(status.member) for status in ahead)
        why = f"{names} has newer data than its own ({s.me.data.kind}), and isn't promoted yet"
        return _wait(s, s.rules.alive_s if any(status.running for status in ahead) else s.rules.stuck_s, why)
    silent = sorted(str(member) for member in s.declared if member != s.me.member and member not in s.told)
    timeout_s = _peer_timeout_s(s)
    if silent and s.waited_s < timeout_s:
        return Wait(f"not heard yet: {', '.join(silent)}", timeout_s)
    why = "the Sentinels name it, and nobody else is ahead"
    if silent:
        return StartAs(f"{why}; not heard: {', '.join(silent)}", writable=True, warning=True)
    return StartAs(why, writable=True)


def _peer_timeout_s(s: StartupState) -> float:
    """Return the seconds that the reported primary waits for peers that do not answer."""
    if s.me.data.kind in (Kind.LOG, Kind.FULL_LOG):
        return s.rules.log_s
    # If this volume was lost, a peer may have all the data, and a sync from this empty primary would erase it.
    lost = s.persistent and s.me.data.kind is Kind.NOTHING
    return s.rules.alive_s if lost else s.rules.absent_s


def _pending_failover(s: StartupState) -> tuple[float, str] | None:
    """Return the timeout and the reason to wait for a current or imminent failover; None if there is none.

    Sentinels do not abort a failover when the old primary returns, so it would accept writes alongside the new one.
    """
    if s.council.failing_over:
        return s.rules.stuck_s, "the Sentinels fail over"
    noticed_in_s = 0.0 if s.me.running else START_S
    if s.council.silent_s + noticed_in_s <= s.down_after_s or not any(status.candidate for status in s.told.values()):
        return None
    until_s = s.down_after_s + FAILED_OVER_S
    if s.council.silent_s > until_s and not _ahead(s) and not any(status.is_primary for status in s.told.values()):
        # The Sentinels found no replica to promote and will retry at an unknown time, unless they reach this server
        # first. Start without accepting writes until they do.
        return 0.0, "the Sentinels haven't failed over, and may still do so"
    return until_s, "the Sentinels are about to fail over"


def _wait(s: StartupState, until_s: float, why: str) -> StartAs | Wait:
    """Wait until `until_s`, then start as a replica without a primary, which is always safe."""
    return Wait(why, until_s) if s.waited_s < until_s else StartAs(why, warning=True)


def _ahead(s: StartupState) -> list[MemberStatus]:
    """Return the members with newer data than this one has or would load, except those that are stopping."""
    ranking = _ranking(s)
    return [s.told[m] for m in sorted(s.told) if not s.told[m].wants_to_stop and ranking.is_ahead(s.told[m], s.me)]


def _ranking(s: StartupState) -> CandidateRanking:
    return CandidateRanking(s.told.values())


def _start_without_quorum(s: StartupState) -> StartAs | Wait:
    """Decide from the peers alone, because too few Sentinels answer or they report no member as the primary."""
    primaries = [member for member, status in sorted(s.told.items()) if status.is_primary]
    if len(primaries) == 1:
        return StartAs("it is a primary, and not enough Sentinels answer", primaries[0])
    upstreams = {status.upstream for status in s.told.values() if status.linked and status.upstream is not None} - {
        s.me.member
    }
    if len(upstreams) == 1 and not primaries:
        return StartAs("others follow it, and not enough Sentinels answer", upstreams.pop())
    if s.waited_s < COUNCIL_S:
        return Wait("not enough Sentinels answer", COUNCIL_S)
    return StartAs("not enough Sentinels answer")
