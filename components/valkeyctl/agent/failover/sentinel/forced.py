"""The forced failover after the primary's server has exited, which saves `down-after-milliseconds` (ADR 0016).

`SENTINEL FAILOVER` skips both the failure detection and the election. It selects a replica by offsets that can be 10 s
old, so it is sent only once the Sentinel has read the final offsets.
"""

from __future__ import annotations

from collections.abc import Callable

from valkeyctl.agent.failover.sentinel.rules import StartupState, members_ahead
from valkeyctl.agent.failover.sentinel.sentinels import SentinelSet
from valkeyctl.agent.log import Log
from valkeyctl.agent.server.client import MalformedReplyError, RawErrorReply
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.ranking import DataKind
from valkeyctl.dataplane.sentinel.model import DEFAULT_INFO_PERIOD_MS, FAST_INFO_PERIOD_MS
from valkeyctl.dataplane.wait import Poll

HEAD_START_S = 2.5
"""Seconds that must remain until a Sentinel can start an election, which could promote a second replica.

The Sentinels learn the result of a forced failover after about a second.
"""
OFFSETS_TIMEOUT_S = 4.0
"""Seconds to wait for a Sentinel to read the final offsets."""
POLL_S = 0.04
SET_INFO_PERIOD = ("SENTINEL", "DEBUG", "INFO-PERIOD")


def may_force(state: StartupState) -> bool:
    """Return whether the exited primary may need to be replaced, and no peer reports an obstacle. Pure."""
    me = state.me
    quorum = state.quorum
    needs_replacement = me.held and me.data.kind is not DataKind.COMPLETE_AOF and state.reported_primary == me.member
    sentinels_are_idle = quorum.has_majority and not quorum.failing_over
    has_head_start = quorum.silent_s + HEAD_START_S <= state.down_after_s
    if not (needs_replacement and sentinels_are_idle and has_head_start):
        return False
    if not all(peer.candidate and peer.upstream == me.member and not peer.stopping for peer in state.peers.values()):
        return False
    return bool(members_ahead(state)) or not _all_responded(state)


def selects_newest(state: StartupState, leader: Address, member_at: Callable[[str], Member | None]) -> bool:
    """Return whether the Sentinel `leader` would promote a replica that has every replicated write. Pure.

    An offset is final once the link is down, because the replica has then read all that the primary sent.
    """
    peers = state.peers.values()
    actual = {peer.member: peer.history.offset for peer in peers}
    # It selects by offset among the connected replicas that have the best priority.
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
    state = sentinels.observe()
    if not may_force(state):
        return
    leader = next(at for at, view in state.quorum.monitoring.items() if view.config_epoch == state.quorum.epoch)
    try:
        with sentinels.connect(leader) as link:
            link.execute((*SET_INFO_PERIOD, FAST_INFO_PERIOD_MS))
            if _await_final_offsets(sentinels, leader, member_at):
                reply = link.execute(("SENTINEL", "FAILOVER", sentinels.name))[0]
                result = f"rejected: {reply.text}" if isinstance(reply, RawErrorReply) else "accepted"
                log.info("sentinels", f"the primary exited: SENTINEL FAILOVER on {leader} was {result}")
            else:
                log.info("sentinels", f"not requesting a failover: Sentinel {leader} may not select the newest replica")
            link.execute((*SET_INFO_PERIOD, DEFAULT_INFO_PERIOD_MS))
    except (OSError, MalformedReplyError) as error:
        log.warning("sentinels", f"cannot request a failover from Sentinel {leader}: {error}")


def _await_final_offsets(sentinels: SentinelSet, leader: Address, member_at: Callable[[str], Member | None]) -> bool:
    for _ in Poll("the Sentinel to read the final offsets", OFFSETS_TIMEOUT_S, POLL_S):
        state = sentinels.observe()
        if not may_force(state):
            break
        if leader in state.quorum.monitoring and selects_newest(state, leader, member_at):
            return True
    return False
