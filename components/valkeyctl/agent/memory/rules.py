"""The decision of the memory guard: whether writes wait, or the work that needs the memory ends (ADR 30). Pure.

Near the limit, writes wait for a fork or a full sync that will end within `MAX_WAIT_S`. Any other is ended and
reported. After a wait that did not help, writes do not wait again for `RETRY_S`. They never wait for an outside
replica, such as a standby, whose last sync failed.

A forkless sync copies no pages, but blocks each write to a key that it has queued. One that stalls is cancelled.
"""

from dataclasses import dataclass
from enum import StrEnum

from valkeyctl.agent.env import THROTTLE_PAUSE_MS
from valkeyctl.agent.memory.reading import Reading, Replica
from valkeyctl.agent.memory.state import MAX_WAIT_S, PROGRESS_S, RETRY_S, State
from valkeyctl.dataplane.memory_budget import OUTPUT_BUFFER_LIMIT, buffer_limits

RENEWED_S = THROTTLE_PAUSE_MS / 1000
"""The time after which a pause expires unless the agent renews it."""
BRIEF_S = 1.5
"""The same for a cause that usually passes at once. Valkey 8.0 cannot end a pause early."""
BUFFER_SHARE = 0.7
"""The share of its limit at which the buffer of a syncing replica is short. The replica needs the rest to catch up."""


class Cause(StrEnum):
    """The reasons to delay writes. The values are for display."""

    CHILD = "copy-on-write for a child process is using up the memory limit"
    AOF_BUFFER = "the AOF buffer is using up the memory limit, because the volume is slow"
    FULL_SYNC = "the output buffer of a replica in a full sync is filling up"
    FRAGMENTATION = "fragmentation is using up the memory limit"
    SOURCE = "the source has more data than `maxmemory`"


class EndReason(StrEnum):
    """The reasons to end a fork or a full sync. The values are for display."""

    TOO_SLOW = "memory ran short, and it was too slow for writes to wait"
    TIME_USED_UP = "memory ran short, and writes had waited for as long as they may"
    FAILED_BEFORE = "memory ran short, and writes do not wait for an outside replica whose last sync failed"
    LAST_RESORT = "the container was about to be OOM-killed"


@dataclass(frozen=True)
class Run:
    """Let writes run."""


@dataclass(frozen=True)
class Pause:
    """Delay the shard's writes for `seconds` from now."""

    cause: Cause
    seconds: float


@dataclass(frozen=True)
class End:
    """Disconnect `replicas` or, if there are none, end the server's child."""

    reason: EndReason
    replicas: tuple[Replica, ...] = ()


@dataclass(frozen=True)
class Rewrite:
    """Start an AOF rewrite, without waiting for the end of Valkey's backoff."""


@dataclass(frozen=True)
class Cancel:
    """Cancel a forkless sync, and interrupt its thread, which keeps keys locked even if its replica is closed."""


Action = Run | Pause | End | Rewrite | Cancel


@dataclass(frozen=True)
class Work:
    """A fork or a full sync that needs more memory for as long as writes run.

    Attributes:
        replicas: The replicas whose buffers are the cause.
    """

    cause: Cause
    replicas: tuple[Replica, ...] = ()


def decide(reading: Reading, state: State, *, is_fragmenting: bool = False) -> Action:
    """Return the action for a reading. `is_fragmenting` means that pages grow faster than `maxmemory` is lowered."""
    if _is_outgrown_by_source(reading):
        return Pause(Cause.SOURCE, RENEWED_S)  # A standby has no clients that write, so no bound applies.
    if reading.is_stalled and not state.is_cancelled and (reading["blocked_clients"] or _is_queue_large(reading)):
        return Cancel()
    work = _growing_child(reading, state) or _growing_buffer(reading)
    if work is not None:
        return _pause_or_end(work, reading, state)
    is_aof_buffering = reading.is_near_limit and reading["mem_aof_buffer"] > reading.budget.reserve // 4
    # Neither cause reports progress, so a healthy primary waits no longer for a replica than for a blocked fork.
    left_s = state.wait_left_s if reading.is_primary else state.wait_left_s - (MAX_WAIT_S - PROGRESS_S)
    if left_s > 0 and (is_aof_buffering or is_fragmenting):
        cause = Cause.AOF_BUFFER if is_aof_buffering else Cause.FRAGMENTATION
        return Pause(cause, min(left_s, BRIEF_S))
    needs_rewrite = _is_aof_filling_volume(reading) or _is_first_aof_postponed(reading)
    if needs_rewrite and reading.at - state.forked_at > RETRY_S:
        return Rewrite()
    return Run()


def _pause_or_end(work: Work, reading: Reading, state: State) -> Action:
    receivers = work.replicas or _receivers_of_child(reading)
    failing = tuple(replica for replica in receivers if replica.user in state.failing_users)
    if failing:
        is_child_only_for_them = work.cause is Cause.CHILD and failing == receivers
        return End(EndReason.FAILED_BEFORE, () if is_child_only_for_them else failing)
    if not _may_end_in_time(work, reading, state):
        return End(EndReason.TOO_SLOW, work.replicas)
    if not state.may_wait:
        return End(EndReason.TIME_USED_UP, work.replicas)
    return Pause(work.cause, min(state.wait_left_s, RENEWED_S))


def _receivers_of_child(reading: Reading) -> tuple[Replica, ...]:
    """Return the replicas whose RDB the child writes. The server buffers nothing for one that awaits a later fork."""
    if not reading["rdb_bgsave_in_progress"]:
        return ()
    return tuple(replica for replica in reading.syncing if replica.buffered)


def _may_end_in_time(work: Work, reading: Reading, state: State) -> bool:
    """Return whether the work advances fast enough to end within `MAX_WAIT_S`, or its speed is not known."""
    fork = state.fork
    is_saving = reading["rdb_bgsave_in_progress"]
    if work.replicas and not is_saving:
        # The RDB has been sent. The only sign of a replica that loads it is a newline every second.
        is_loading = any(replica.idle_s <= PROGRESS_S for replica in work.replicas)
        has_just_received = reading.at - state.forked_at < PROGRESS_S
        return has_just_received or (is_loading and reading.at - state.forked_at < MAX_WAIT_S)
    if reading.is_forkless_saving:
        return reading["forkless_estimated_seconds_remaining"] <= MAX_WAIT_S  # It is -1 if it is not known.
    reports_progress = is_saving or reading["aof_rewrite_in_progress"]
    if fork is None or not reports_progress:
        return True
    is_new = reading.at - fork.started_at < PROGRESS_S
    return is_new or fork.remaining_s(reading) <= MAX_WAIT_S


def _growing_child(reading: Reading, state: State) -> Work | None:
    if state.fork is None:
        return None
    budget = reading.budget
    has_grown = reading.usage.used - state.fork.used_before > budget.reserve // 8
    # The usage dips in a pause, as buffers drain. Writes would take that memory back at once.
    has_only_dipped = state.is_pausing and reading.usage.used >= budget.throttle_at - budget.reserve // 2
    if has_grown and (reading.is_near_limit or has_only_dipped):
        return Work(Cause.CHILD)
    return None


def _growing_buffer(reading: Reading) -> Work | None:
    """Return the full syncs whose buffer is filling up. Writes never wait for a replica that has finished its sync."""
    exceeds_backlog = reading["mem_clients_slaves"] > 0
    buffering = [replica for replica in reading.syncing if replica.buffered]
    if not (exceeds_backlog or _is_queue_large(reading)) or not buffering:
        return None
    largest = max(replica.buffered for replica in buffering)
    replicas = [replica for replica in buffering if replica.buffered == largest]
    limit = int(buffer_limits(reading.config[OUTPUT_BUFFER_LIMIT])["replica"][0])
    is_buffer_short = 0 < BUFFER_SHARE * limit <= largest
    if reading.is_near_limit or is_buffer_short:
        return Work(Cause.FULL_SYNC, tuple(replicas))
    return None


def _is_queue_large(reading: Reading) -> bool:
    """Return whether the writes that a forkless sync has yet to send between its keys take noticeable memory."""
    queued = reading["mem_not_counted_for_evict"] - reading["mem_aof_buffer"] - reading["mem_clients_slaves"]
    return reading.is_forkless_saving and queued > reading.budget.reserve // 8


def _is_aof_filling_volume(reading: Reading) -> bool:
    """Return whether rewrites fail, and the AOF has taken half of the space that the next rewrite does not need."""
    if reading.volume.free is None or reading.info.get("aof_last_bgrewrite_status") != "err":
        return False
    spare = reading.volume.free + reading.volume.written - reading.memory.data
    return bool(reading["aof_enabled"]) and reading["aof_current_size"] > spare


def _is_first_aof_postponed(reading: Reading) -> bool:
    """Return whether Valkey's backoff from earlier failures, of up to an hour, keeps the server without an AOF."""
    return bool(reading["aof_rewrite_scheduled"]) and reading.info.get("aof_last_bgrewrite_status") == "err"


def _is_outgrown_by_source(reading: Reading) -> bool:
    is_overfull = 0 < reading.memory.limit < reading.memory.used - reading.budget.reserve // 4
    return reading.follows_source and is_overfull and reading.is_near_limit
