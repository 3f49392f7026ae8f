"""The decision whether a primary whose Pod is terminating may switch over and stop. Pure."""

from dataclasses import dataclass
from enum import Enum, auto

from valkeyctl.agent.server.state import MAX_ACK_AGE_S, ServerState
from valkeyctl.dataplane.copies import MAX_SILENCE_S, Copy, Flaw, flaw_of, is_good
from valkeyctl.dataplane.info import ListedReplica
from valkeyctl.dataplane.model import Address

RESERVE_S = 20.0
"""Seconds of the Pod's grace period that are left for a switchover and the shutdown if no replica connects."""
EXIT_S = 5.0
"""Seconds of the grace period that are left to report the loss if a replica does not catch up."""
SAVE_S = 30.0
"""Seconds that a server with a volume gets in addition, to save its data."""
MIN_CATCH_UP_S = 2 * MAX_ACK_AGE_S
"""Seconds that a connected replica gets in any grace period. Until its next acknowledgment, its lag is unknown."""


@dataclass(frozen=True)
class ShardPods:
    """The expected state of a shard in which one Pod is terminating.

    Attributes:
        wait_s: Seconds for which that Pod may wait for a replica to connect and sync.
        catch_up_s: Seconds for which it may wait in all, while a replica is catching up.
        replica_expected: Whether another member exists or will be created.
        surviving: The addresses and host names of the members that exist and are not terminating, or None if unknown.
        lacks_volume: Whether that Pod is known to have no volume.
        switchover_possible: Whether a terminating peer may be switching over to that Pod, which has no volume.
        grace_s: The grace period of that Pod in seconds, or 0 if unknown.
        avoided: The hosts of the other members that run on a node in an override.
    """

    wait_s: float
    catch_up_s: float
    replica_expected: bool
    surviving: frozenset[str] | None
    lacks_volume: bool = False
    switchover_possible: bool = False
    grace_s: float = 0.0
    avoided: frozenset[str] = frozenset()

    def limit_s(self, step: Step) -> float:
        """Return the seconds since the start of the hook after which it no longer takes `step`."""
        if step is Step.AWAIT_REPLICA:
            return self.wait_s
        return max(self.catch_up_s, MIN_CATCH_UP_S)

    def copies(self, state: ServerState, offset: int) -> list[Copy]:
        """Return the copies of the replicas that the primary in `state` lists, with their lag behind `offset`."""
        return [_copy_of(replica, state, offset, self.surviving) for replica in state.online_replicas]


def _copy_of(replica: ListedReplica, state: ServerState, offset: int, surviving: frozenset[str] | None = None) -> Copy:
    return Copy(
        # A replica is listed as online once the RDB is sent, but reports an offset only after loading it.
        has_data=replica.offset > 0 or state.offset == 0,
        lag_bytes=max(0, offset - replica.offset),
        silent_s=replica.lag_s or 0,
        pod_terminating=surviving is not None and replica.at.host not in surviving,
    )


def _can_catch_up(copy: Copy) -> bool:
    """Return whether `copy` is a good copy, or becomes one while writes are paused."""
    return flaw_of(copy) in (None, Flaw.BEHIND)


def unfit_targets(state: ServerState, shard: ShardPods) -> frozenset[Address]:
    """Return the replicas that cannot become good copies, or none if no other is left: any may outlive the primary.

    Replicas on avoided nodes are included if a fit one is elsewhere. The primary stops anyway, so they are the last
    resort, unlike in other planned changes.
    """
    copies = dict(zip(state.online_replicas, shard.copies(state, state.offset), strict=True))
    unfit = frozenset(replica.at for replica, copy in copies.items() if not _can_catch_up(copy))
    avoided = frozenset(replica.at for replica in copies if replica.at.host in shard.avoided)
    return next((excluded for excluded in (unfit | avoided, unfit) if len(excluded) < len(copies)), frozenset())


def is_dispensable(state: ServerState, offset: int) -> bool:
    """Return whether the server in `state` follows a primary, or has a replica that is a good copy as of `offset`."""
    if state.is_replica:
        return state.linked and state.link_idle_s < MAX_SILENCE_S
    return any(is_good(_copy_of(replica, state, offset)) for replica in state.online_replicas)


class Step(Enum):
    """The next step of a primary that is about to stop."""

    PROCEED = auto()
    AWAIT_REPLICA = auto()
    """Keep serving, because a pause helps no replica that is absent, silent or in a full sync."""
    AWAIT_ACKNOWLEDGMENT = auto()
    """Keep serving. A replica acknowledges once a second, so under load it may only seem to be behind."""
    PAUSE_WRITES = auto()


@dataclass(frozen=True)
class Progress:
    """The state of the wait.

    Attributes:
        checkpoint: The first poll since a replica is connected.
        writes_paused: Whether writes were paused before the latest poll.
        switchover_follows: Whether a switchover will transfer the writes that a good copy may still lack.
    """

    checkpoint: ServerState
    writes_paused: bool
    switchover_follows: bool


def decide(state: ServerState, shard: ShardPods, progress: Progress) -> Step:
    """Return the next step for the primary whose latest poll is `state`."""
    connected = [copy for copy in shard.copies(state, state.offset) if _can_catch_up(copy)]
    if not connected:
        return Step.AWAIT_REPLICA
    if progress.writes_paused:
        has_every_write = any(copy.lag_bytes == 0 for copy in connected)
        return Step.PROCEED if has_every_write else Step.PAUSE_WRITES
    if not progress.switchover_follows:
        return Step.PAUSE_WRITES
    if any(is_good(copy) for copy in shard.copies(state, progress.checkpoint.offset)):
        return Step.PROCEED
    is_acknowledgment_overdue = state.at - progress.checkpoint.at > MAX_ACK_AGE_S
    return Step.PAUSE_WRITES if is_acknowledgment_overdue else Step.AWAIT_ACKNOWLEDGMENT


def known_loss(state: ServerState, shard: ShardPods, step: Step) -> str:
    """Return why acknowledged writes are lost if the primary stops instead of taking `step`, or "" if they may not."""
    is_lag_unknown = step is Step.AWAIT_ACKNOWLEDGMENT
    may_resume_from_volume = step is Step.AWAIT_REPLICA and not shard.lacks_volume
    if is_lag_unknown or may_resume_from_volume:
        return ""
    lags = [copy.lag_bytes for copy in shard.copies(state, state.offset) if copy.has_data and not copy.pod_terminating]
    if not lags:
        return "its grace period ended before a replica had its data"
    if min(lags) == 0:
        return ""
    return f"its grace period ended while its best replica had not acknowledged {min(lags):,} bytes"
