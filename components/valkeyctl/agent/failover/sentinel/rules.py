"""Startup rules of a member in the Sentinel failover mode. Pure.

The rules consult the Sentinels first, then the other agents, then the local disk:

- A server never starts as the primary while another member has newer data, whether its own is old or empty. While it
  stays down, the Sentinels fail over, and it then joins as a replica.
- If all servers died at once, the primary may have writes that its replicas lack, and a replica that started first
  would be promoted. Replicas therefore wait for the primary as long as none of them is running.
- A restarted replica may not be promoted until it has synced with its primary or no other member can have newer data,
  because the first replica to return may have been down for a long time.
- With volumes, a member without data never becomes the primary in place of a copy that may exist. Only `pulumi up`
  promotes it, with `allowDataLoss`.
"""

from collections.abc import Collection
from dataclasses import dataclass

from valkeyctl.agent.failover.base import StartAs
from valkeyctl.agent.failover.sentinel.client import SentinelQuorum
from valkeyctl.agent.member_status import MemberStatus, PeerStatuses, ProcessState
from valkeyctl.agent.timeouts import DelayStart, Timeouts
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import AOF_KINDS, CandidateRanking, DataKind
from valkeyctl.dataplane.sentinel.model import majority

QUORUM_TIMEOUT_S = 2.0
"""Seconds to wait for a majority of the Sentinels. The server then starts as a replica, and the queries continue."""
START_S = 2.0
"""Maximum seconds, on a busy machine, from the permission to start until the Sentinels notice the server."""
DISCOVERY_S = 8.0
"""Maximum seconds, on a busy machine, for a newly started agent to discover the addresses of its peers."""
FAILED_OVER_S = 8.0
"""Seconds in which the Sentinels complete a failover, if they can, after flagging the primary as down."""


@dataclass(frozen=True)
class StartupState:
    """The input for deciding the role of a stopped server, or of a running replica without a primary.

    Attributes:
        me: The local status.
        peers: The peers' statuses.
        quorum: The Sentinels' replies.
        reported_primary: The primary in the Sentinels' newest configuration; None if there is none or it is not a
            member.
        members: The members in the spec; empty until the agent has read it.
        formed: Whether the replication group has been Ready before.
        persistent: Whether the members' volumes outlive their Pods.
        was_empty: Whether the status records that the dataset had no keys.
        waited_s: Seconds waited so far.
        down_after_s: The Sentinels' `down-after-milliseconds`, in seconds.
        selected: The replica that a Sentinel is about to promote, if any.
    """

    me: MemberStatus
    peers: PeerStatuses
    quorum: SentinelQuorum
    reported_primary: Member | None
    members: Collection[Member] = ()
    formed: bool = True
    persistent: bool = False
    waited_s: float = 0.0
    down_after_s: float = 5.0
    selected: Member | None = None
    was_empty: bool = False

    @property
    def silent(self) -> list[Member]:
        """Return the other members whose agents did not answer."""
        return sorted(set(self.members) - {self.me.member, *self.peers})

    @property
    def timeouts(self) -> Timeouts:
        """Return the timeouts, long enough for the Sentinels to promote a member whose agent does not answer."""
        return Timeouts.for_node_timeout(self.down_after_s)


def start_as(state: StartupState) -> StartAs | DelayStart:
    """Decide whether the server may start, and in which role."""
    if not state.formed:
        return StartAs("the first primary has not been chosen yet")
    if state.quorum.has_majority and state.reported_primary == state.me.member:
        return _start_as_primary(state)
    if _died_after_selection(state):
        return DelayStart("a Sentinel would promote this member without its data", state.timeouts.stuck_s)
    if state.quorum.has_majority and state.reported_primary is not None:
        return _start_as_replica(state, state.reported_primary)
    return _start_without_quorum(state)


def _died_after_selection(state: StartupState) -> bool:
    """Return whether this server stopped after a Sentinel had selected it for promotion.

    That Sentinel would promote it as soon as it restarts, even if it is empty and has `replica-priority 0`.
    """
    return state.selected == state.me.member != state.reported_primary and not state.me.running


def is_failover_stuck(state: StartupState) -> bool:
    """Return whether a failover waits for a replica that has died. The Sentinels would wait until `failoverTimeout`.

    An agent can be sure of that in two cases. Either its own server is that replica, or its server is the old primary
    and no other server is running.
    """
    others = set(state.members) - {state.me.member}
    none_running = (
        not state.me.running
        and others <= set(state.peers)
        and not any(status.running for status in state.peers.values())
    )
    if _died_after_selection(state):
        return True
    is_reported_primary = state.quorum.has_majority and state.reported_primary == state.me.member
    return is_reported_primary and state.quorum.failing_over and none_running


def may_replace(state: StartupState) -> bool:
    """Return whether this replica may be promoted and may request a failover.

    `state.waited_s` is the time since any peer last reported being a primary. The result is False while one does,
    because that primary may only be unreachable for the Sentinels.
    """
    if state.reported_primary in (None, state.me.member) or any(status.is_primary for status in state.peers.values()):
        return False
    return not _why_consent_is_needed(state) and state.waited_s >= _promotion_delay_s(state)


def _why_consent_is_needed(state: StartupState) -> str:
    """Return why this member may become the primary only with `allowDataLoss`, or "" if the agents may decide."""
    if not state.persistent or state.me.data.kind is not DataKind.NONE:
        return ""
    with_data = (member for member, status in state.peers.items() if status.data.kind is not DataKind.NONE)
    if names := " and ".join(map(str, sorted({*with_data, *state.silent}))):
        return f"its volume is empty, and {names} may have the data"
    return "" if state.was_empty else "every volume is empty, but the instance was Ready before"


def _promotion_delay_s(state: StartupState) -> float:
    """Return the seconds to wait before promoting this replica, so that a peer with newer data can go first.

    A replica that has synced waits only for the primary. A replica that has not synced since its start has data of
    unknown age, so it waits for any member that may have newer data. If it has loaded a complete dataset, the statuses
    of a majority of the members end that wait.
    """
    ranking = CandidateRanking((state.me, *state.peers.values()))
    # `synced is False` means that the data is known to be stale, as when a full sync had begun.
    unfinished = state.me.data.kind is DataKind.NONE or state.me.synced is False
    has_synced = state.me.data.kind is DataKind.IN_MEMORY and not unfinished
    ahead = [
        status for member, status in state.peers.items() if _comes_first(state, ranking, member, has_synced=has_synced)
    ]
    if ahead:
        waits_longer = unfinished or any(status.running for status in ahead)
        return state.timeouts.alive_s if waits_longer else state.timeouts.stuck_s
    answered = 1 + len(state.peers)
    expected = len(state.members)
    if has_synced or (state.members and answered >= expected):
        return 0.0
    if unfinished:
        return state.timeouts.alive_s if state.persistent else state.timeouts.absent_s
    # A majority is enough only if the startup gate has waited for the last primary. The gate skips that wait in an
    # instance that has never been Ready, although such an instance can have data on retained volumes.
    return 0.0 if state.formed and answered >= majority(expected) else state.timeouts.stuck_s


def _comes_first(state: StartupState, ranking: CandidateRanking, member: Member, *, has_synced: bool) -> bool:
    """Return whether `member` should be promoted, or resume as the primary, in preference to this replica."""
    status = state.peers[member]
    if status.stopping and has_synced:
        return False
    if member == state.reported_primary:
        # The reported primary may run as a replica because this member has newer data. They must not both wait.
        has_claim = status.running or status.data.kind is not DataKind.NONE
        return status.server is ProcessState.LOADING or (has_claim and not ranking.is_ahead(state.me, status))
    return not has_synced and ranking.replica(status) > ranking.replica(state.me)


def _start_as_replica(state: StartupState, reported: Member) -> StartAs | DelayStart:
    """Start as a replica of `reported`. If no other replica is running, wait for `reported` to start first."""
    as_replica = StartAs("the Sentinels report it as the primary", reported)
    if any(status.running for member, status in state.peers.items() if member != reported):
        return as_replica
    primary = state.peers.get(reported)
    if primary is None:
        why = f"no status yet from {reported}, which may have newer data"
        until_s = DISCOVERY_S
    elif primary.stopping or primary.data.kind is DataKind.NONE or _ranking(state).is_ahead(state.me, primary):
        return as_replica
    elif primary.held:
        why = f"{reported} is about to start and has newer data"
        until_s = state.timeouts.stuck_s
    elif primary.running and (state.quorum.primary_down or state.quorum.failing_over):
        why = f"the Sentinels have not detected yet that {reported} is back"
        until_s = state.timeouts.absent_s
    else:
        return as_replica
    return DelayStart(why, until_s) if state.waited_s < until_s else as_replica


def _start_as_primary(state: StartupState) -> StartAs | DelayStart:
    """Decide for the member that the Sentinels report as the primary."""
    if failover := _pending_failover(state):
        return _wait(state, *failover)
    others = [str(member) for member, status in sorted(state.peers.items()) if status.is_primary]
    if others:
        return _wait(
            state, state.timeouts.stuck_s, f"{' and '.join(others)} is a primary, but the Sentinels report this member"
        )
    ahead = members_ahead(state)
    if ahead:
        names = " and ".join(str(status.member) for status in ahead)
        why = f"{names} has newer data than this member ({state.me.data.kind}) and has not been promoted yet"
        return _wait(
            state, state.timeouts.alive_s if any(status.running for status in ahead) else state.timeouts.stuck_s, why
        )
    return _start_with_newest_known_data(state)


def _start_with_newest_known_data(state: StartupState) -> StartAs | DelayStart:
    """Decide for the reported primary if no peer that has answered is ahead of it."""
    if why := _why_consent_is_needed(state):
        # The Sentinels replace a stopped primary sooner, so stay down while a replica may be about to answer.
        return _wait(state, state.timeouts.absent_s if state.silent else 0.0, why)
    silent = [str(member) for member in state.silent]
    timeout_s = _peer_timeout_s(state)
    if silent and state.waited_s < timeout_s:
        return DelayStart(f"no status yet from {', '.join(silent)}", timeout_s)
    why = "the Sentinels report this member as the primary, and no peer reports newer data"
    if silent:
        return StartAs(f"{why}; no status from {', '.join(silent)}", writable=True, warning=True)
    return StartAs(why, writable=True)


def _peer_timeout_s(state: StartupState) -> float:
    """Return the seconds that the reported primary waits for peers that do not answer."""
    if state.me.data.kind in AOF_KINDS:
        return state.timeouts.with_aof_s
    # A peer may have all the data, and a sync from an empty or stale primary would erase it.
    return state.timeouts.absent_s if state.me.data.kind is DataKind.IN_MEMORY else state.timeouts.without_aof_s


def _pending_failover(state: StartupState) -> tuple[float, str] | None:
    """Return the timeout and the reason to wait for a current or imminent failover; None if there is none.

    Sentinels do not abort a failover when the old primary returns, so it would accept writes alongside the new one.
    """
    if state.quorum.failing_over:
        return state.timeouts.stuck_s, "a Sentinel failover is in progress"
    noticed_in_s = 0.0 if state.me.running else START_S
    if state.quorum.silent_s + noticed_in_s <= state.down_after_s or not any(
        status.candidate for status in state.peers.values()
    ):
        return None
    until_s = state.down_after_s + FAILED_OVER_S
    if (
        state.quorum.silent_s > until_s
        and not members_ahead(state)
        and not any(status.is_primary for status in state.peers.values())
    ):
        # The Sentinels found no replica to promote and will retry at an unknown time, unless they reach this server
        # first. Start without accepting writes until they do.
        return 0.0, "the Sentinels have not failed over but may still do so"
    if members_ahead(state):
        # Stay down long enough for a second election after a split vote. If this server responded again, the
        # Sentinels would stop trying to promote the replica with the newer data.
        until_s = max(until_s, state.timeouts.stuck_s)
    return until_s, "the Sentinels are about to fail over"


def _wait(state: StartupState, until_s: float, why: str) -> StartAs | DelayStart:
    """Wait until `until_s`, then start as a replica without a primary, which is always safe."""
    return DelayStart(why, until_s) if state.waited_s < until_s else StartAs(why, warning=True)


def members_ahead(state: StartupState) -> list[MemberStatus]:
    """Return the members with newer data than this one has or would load, except those that are stopping."""
    ranking = _ranking(state)
    return [
        state.peers[m]
        for m in sorted(state.peers)
        if not state.peers[m].stopping and ranking.is_ahead(state.peers[m], state.me)
    ]


def _ranking(state: StartupState) -> CandidateRanking:
    return CandidateRanking(state.peers.values())


def _start_without_quorum(state: StartupState) -> StartAs | DelayStart:
    """Decide from the peers alone, because too few Sentinels answer or they report no member as the primary."""
    primaries = [member for member, status in sorted(state.peers.items()) if status.is_primary]
    if len(primaries) == 1:
        return StartAs("it is a primary, and there is no Sentinel quorum", primaries[0])
    upstreams = {
        status.upstream for status in state.peers.values() if status.linked and status.upstream is not None
    } - {state.me.member}
    if len(upstreams) == 1 and not primaries:
        return StartAs("other replicas are connected to it, and there is no Sentinel quorum", upstreams.pop())
    if state.waited_s < QUORUM_TIMEOUT_S:
        return DelayStart("there is no Sentinel quorum", QUORUM_TIMEOUT_S)
    return StartAs("there is no Sentinel quorum")
