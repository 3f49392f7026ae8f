"""The failover that a primary's agent requests as soon as its server has exited (ADR 16).

The Sentinels would first wait for `down-after-milliseconds`.

`SENTINEL FAILOVER` skips both the failure detection and the election. It selects a replica by offsets that can be 10 s
old, so it is sent only once the Sentinel has read the final offsets.
"""

from collections.abc import Callable
from contextlib import suppress

from valkeyctl.agent.failover.sentinel.client import SentinelQuorum
from valkeyctl.agent.failover.sentinel.rules import StartupState, members_ahead
from valkeyctl.agent.failover.sentinel.sentinels import SentinelSet
from valkeyctl.agent.log import Log
from valkeyctl.dataplane.connection.wire import MalformedReplyError, RawErrorReply, ServerConnection
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.ranking import DataKind
from valkeyctl.dataplane.sentinel.model import DEFAULT_INFO_PERIOD_MS, FAST_INFO_PERIOD_MS
from valkeyctl.dataplane.wait import Poll

HEAD_START_S = 2.5
"""Minimum seconds between a forced failover and the earliest election that the Sentinels could start themselves.

Such an election could promote a second replica. The Sentinels need about a second to learn of the forced failover.
"""
OFFSETS_TIMEOUT_S = 4.0
"""Seconds to wait for a Sentinel to read the final offsets."""
POLL_S = 0.04
SET_INFO_PERIOD = ("SENTINEL", "DEBUG", "INFO-PERIOD")


def needs_replacement(state: StartupState) -> bool:
    """Return whether a failover may keep more data than a restart of the exited server. Pure.

    That requires that the server may be the primary, and that a replica may have newer data than the server's disk.
    """
    me = state.me
    may_be_primary = state.reported_primary == me.member or not state.quorum.has_majority
    may_be_behind = bool(members_ahead(state)) or not _all_responded(state)
    return me.held and me.data.kind is not DataKind.COMPLETE_AOF and may_be_primary and may_be_behind


def obstacle(state: StartupState) -> str:
    """Return why the failover must be left to the Sentinels, or "". Pure.

    A peer that has not replied is not a reason, because it may reply to the caller's next query.
    """
    quorum = state.quorum
    if quorum.failing_over:
        return "a Sentinel has started one"
    # A Sentinel counts from its first unanswered `PING`, which it sends up to a second after the last reply.
    missed_s = max((view.unanswered_ms or view.ping_age_ms for view in quorum.monitoring.values()), default=0) / 1000
    if missed_s + HEAD_START_S > state.down_after_s:
        return f"the Sentinels have missed the primary for {missed_s:.1f}s, and may start an election first"
    for peer in state.peers.values():
        if not peer.candidate or peer.upstream != state.me.member or peer.stopping:
            return f"{peer.member} is not an eligible replica of this member"
    return ""


def selects_newest(state: StartupState, leader: Address, member_at: Callable[[str], Member | None]) -> bool:
    """Return whether the Sentinel `leader` would promote a replica that has every replicated write. Pure.

    An offset is final once the link is down, because the replica has then read all that the primary sent.
    """
    if not state.quorum.has_majority or leader not in state.quorum.monitoring:
        return False
    peers = state.peers.values()
    actual = {peer.member: peer.history.offset for peer in peers}
    # The Sentinel selects by offset among the connected replicas that have the best priority.
    eligible = [one for one in state.quorum.replies[leader].replicas if one.priority and not one.flagged]
    best = min((one.priority for one in eligible), default=0)
    listed = {member_at(one.address.host): one.offset for one in eligible if one.priority == best}
    return (
        state.quorum.monitoring[leader].config_epoch == state.quorum.epoch
        and _all_responded(state)
        and all(peer.synced and not peer.linked for peer in peers)
        and listed.items() <= actual.items()
        and max(actual.values(), default=0) in listed.values()
    )


def _all_responded(state: StartupState) -> bool:
    return set(state.members) == {state.me.member, *state.peers}


def force_failover(sentinels: SentinelSet, member_at: Callable[[str], Member | None], log: Log) -> None:
    """Request a failover of the exited local primary if that is safe, or else leave it to the Sentinels. Never raises.

    The server must not start meanwhile. An interrupted attempt leaves at most a shorter `INFO` interval, which the
    next reconcile restores.
    """
    # Shorten the Sentinel's `INFO` interval before querying the peers. On a saturated node, those queries take half
    # a second, and the Sentinel can read the offsets meanwhile.
    connected = _connect_to_leader(sentinels, sentinels.quorum) or _connect_to_leader(sentinels, sentinels.query())
    if connected is None:
        log.info("sentinels", "not requesting a failover: no Sentinel that monitors this instance responds")
        return
    leader, link = connected
    try:
        with link:
            link.execute((*SET_INFO_PERIOD, FAST_INFO_PERIOD_MS))
            if why := _await_final_offsets(sentinels, leader, member_at):
                log.info("sentinels", f"not requesting a failover: {why}")
            else:
                reply = link.execute(("SENTINEL", "FAILOVER", sentinels.name))[0]
                result = f"rejected: {reply.text}" if isinstance(reply, RawErrorReply) else "accepted"
                log.info("sentinels", f"the primary exited: SENTINEL FAILOVER on {leader} was {result}")
            link.execute((*SET_INFO_PERIOD, DEFAULT_INFO_PERIOD_MS))
    except (OSError, MalformedReplyError) as error:
        log.warning("sentinels", f"cannot request a failover from Sentinel {leader}: {error}")


def _connect_to_leader(sentinels: SentinelSet, quorum: SentinelQuorum) -> tuple[Address, ServerConnection] | None:
    """Connect to a Sentinel with the newest configuration in `quorum`, or return None if none responds."""
    for at, view in quorum.monitoring.items():
        if view.config_epoch == quorum.epoch:
            with suppress(OSError, MalformedReplyError):
                return at, sentinels.connect(at)
    return None


def _await_final_offsets(sentinels: SentinelSet, leader: Address, member_at: Callable[[str], Member | None]) -> str:
    """Return "" as soon as `leader` would select the newest replica, or else why no failover may be forced."""
    for _ in Poll("the Sentinel to read the final offsets", OFFSETS_TIMEOUT_S, POLL_S):
        state = sentinels.observe()
        if not needs_replacement(state):
            return "the server needs no replacement"
        if why := obstacle(state):
            return why
        if selects_newest(state, leader, member_at):
            return ""
    return f"Sentinel {leader} may not select the newest replica"
