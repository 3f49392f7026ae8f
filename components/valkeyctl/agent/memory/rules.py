"""The decision of the memory guard: whether writes wait, or the work that needs the memory ends (ADR 0030). Pure.

Writes wait for less than 2 s at a time, and for less than 10% of any minute. Only essential work gets longer pauses,
of less than 20 s each, and only while it advances fast enough to end within `MemoryBudget.essential_pauses_s`.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from valkeyctl.agent.env import THROTTLE_PAUSE_MS
from valkeyctl.agent.memory.reading import Reading, Replica
from valkeyctl.agent.memory.state import PROGRESS_S, TRIAL_S, WINDOW_S, State
from valkeyctl.dataplane.memory_budget import OUTPUT_BUFFER_LIMIT, buffer_limits

BRIEF_S = 1.5
"""The length of a brief pause. The rest of 2 s is for the latency of the agent, the server and the client."""
LONG_S = 18.0
"""The length of a long pause, with a margin to the 20 s within which writes resume after any single fault."""
ALLOWANCE_S = 5.0
"""The total of a shard's brief pauses in `WINDOW_S`, with a similar margin."""
SHORTEST_S = 0.01
RENEWED_S = THROTTLE_PAUSE_MS / 1000
"""The time after which a long pause expires unless the agent renews it."""
BUFFER_PAUSE_SHARE, BUFFER_END_SHARE = 0.5, 0.8
"""The shares of its limit at which the buffer of a syncing replica delays writes, and at which it is urgent."""
ESTIMATE_TOLERANCE = 1.25
"""The factor by which an estimate may exceed the time left in a long pause, so that noise does not waste it."""
HOPELESS_S = 3 * ALLOWANCE_S
"""The estimate above which other work gets no further pause. The estimate is too high for data that compresses."""
OVERDUE_S = 600.0
"""Seconds by which a snapshot that `save` schedules may be late before it is essential."""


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


Action = Run | Pause | End | Rewrite


@dataclass(frozen=True)
class Work:
    """A fork or a full sync that needs more memory for as long as writes run.

    Attributes:
        is_essential: The shard's data depends on it.
        is_urgent: It must end unless writes wait.
        replicas: The replicas whose buffers are the cause.
    """

    cause: Cause
    is_essential: bool
    is_urgent: bool
    replicas: tuple[Replica, ...] = ()


def decide(reading: Reading, state: State, *, is_fragmenting: bool = False) -> Action:
    """Return the action for a reading. `is_fragmenting` means that pages grow faster than `maxmemory` is lowered."""
    work = _growing_child(reading, state) or _growing_buffer(reading)
    if work is not None:
        return _pause_or_end(work, reading, state)
    if _is_outgrown_by_source(reading):
        return Pause(Cause.SOURCE, RENEWED_S)
    if reading.is_near_limit and reading["mem_aof_buffer"] > reading.budget.reserve // 4:
        return _brief_pause(Cause.AOF_BUFFER, reading, state)
    if is_fragmenting:
        return _brief_pause(Cause.FRAGMENTATION, reading, state)
    needs_rewrite = _is_aof_filling_volume(reading) or _is_first_aof_postponed(reading)
    if needs_rewrite and reading.at - state.forked_at > WINDOW_S:
        return Rewrite()
    return Run()


def _pause_or_end(work: Work, reading: Reading, state: State) -> Action:
    is_standby = _is_standby(reading)
    if work.is_essential or is_standby:
        time_left_s = reading.budget.essential_pauses_s - state.paused_s
    elif state.may_lack_pauses(reading.at):
        time_left_s = 0.0
    else:
        time_left_s = ALLOWANCE_S - state.paused_s
    if time_left_s < SHORTEST_S:
        return _give_up(work, EndReason.TIME_USED_UP)
    if is_standby:
        return Pause(work.cause, min(time_left_s, RENEWED_S))
    ends_in_time = _ends_within(time_left_s if work.is_essential else HOPELESS_S, work, reading, state)
    if ends_in_time is False:
        return _give_up(work, EndReason.TOO_SLOW)
    # Writes that have outrun the guard would do so again between two brief pauses, before any progress shows.
    if work.is_essential and (ends_in_time or state.was_outrun):
        return _pause_for(work.cause, min(LONG_S - state.current_pause_s(reading.at), time_left_s, RENEWED_S))
    return _brief_pause(work.cause, reading, state)


def _give_up(work: Work, reason: EndReason) -> Action:
    return End(reason, work.replicas) if work.is_urgent else Run()


def _brief_pause(cause: Cause, reading: Reading, state: State) -> Action:
    """Return a pause that expires in the server within both bounds, even if the agent fails."""
    if _is_standby(reading):
        return Pause(cause, BRIEF_S)
    return _pause_for(cause, min(BRIEF_S - state.current_pause_s(reading.at), ALLOWANCE_S - state.paused_s))


def _pause_for(cause: Cause, seconds: float) -> Action:
    return Pause(cause, seconds) if seconds >= SHORTEST_S else Run()


def _ends_within(seconds: float, work: Work, reading: Reading, state: State) -> bool | None:
    """Return whether the work advances fast enough to end in time, or None if that is not known."""
    fork = state.fork
    is_saving = reading["rdb_bgsave_in_progress"]
    if work.replicas and not is_saving:
        # The RDB has been sent. The only sign of a replica that loads it is a newline every second.
        return any(replica.idle_s <= PROGRESS_S for replica in work.replicas)
    reports_progress = is_saving or reading["aof_rewrite_in_progress"]
    if fork is None or not reports_progress:
        return None
    has_waited_long = work.is_essential and fork.paused_s > PROGRESS_S
    tolerance = ESTIMATE_TOLERANCE if has_waited_long else 1.0
    if fork.remaining_s(reading) <= seconds * tolerance:
        return True
    is_new = reading.at - fork.started_at < PROGRESS_S
    awaits_trial = fork.paused_s < TRIAL_S and state.paused_s < ALLOWANCE_S - SHORTEST_S
    return None if is_new or awaits_trial else False


def _growing_child(reading: Reading, state: State) -> Work | None:
    if state.fork is None:
        return None
    is_essential = _is_child_essential(reading)
    has_grown = reading.usage.used - state.fork.used_before > reading.budget.reserve // 8
    if reading.is_near_limit and has_grown:
        return Work(Cause.CHILD, is_essential, is_urgent=True)
    could_fill_limit = reading.usage.used > reading.usage.limit // 3
    is_protected_from_start = is_essential and state.was_outrun and could_fill_limit
    # The usage dips in a pause, as buffers drain. Writes would take that memory back at once.
    has_only_dipped = reading.usage.used >= reading.budget.throttle_at - reading.budget.reserve // 2
    if is_protected_from_start or (state.is_pausing and has_grown and has_only_dipped):
        return Work(Cause.CHILD, is_essential, is_urgent=False)
    return None


def _growing_buffer(reading: Reading) -> Work | None:
    """Return the full syncs whose buffer is filling up. Writes never wait for a replica that has finished its sync."""
    exceeds_backlog = reading["mem_clients_slaves"] > 0
    buffering = [replica for replica in reading.syncing if replica.buffered]
    if not exceeds_backlog or not buffering:
        return None
    largest = max(replica.buffered for replica in buffering)
    replicas = [replica for replica in buffering if replica.buffered == largest]
    limit = int(buffer_limits(reading.config[OUTPUT_BUFFER_LIMIT])["replica"][0])
    share = largest / limit if limit else 0.0
    is_urgent = reading.is_near_limit or share >= BUFFER_END_SHARE
    # A member needs the rest of the buffer to catch up afterward.
    is_early = share >= BUFFER_PAUSE_SHARE and any(replica.is_member for replica in replicas)
    if not is_urgent and not is_early:
        return None
    return Work(Cause.FULL_SYNC, _restores_redundancy(replicas, reading), is_urgent, tuple(replicas))


def _is_child_essential(reading: Reading) -> bool:
    """Return whether the child creates the shard's only other copy, or a file without which persistence fails."""
    are_files_needed = reading.is_primary or not reading.has_other_good_copy
    if reading["aof_rewrite_in_progress"]:
        return _is_aof_filling_volume(reading) or (reading.volume.lacks_aof and are_files_needed)
    if not reading["rdb_bgsave_in_progress"]:
        return False
    if reading.syncing:
        return _restores_redundancy(reading.syncing, reading)
    return reading.is_primary and _is_snapshot_overdue(reading)


def _restores_redundancy(syncing: list[Replica], reading: Reading) -> bool:
    return any(replica.is_member for replica in syncing) and not reading.has_other_good_copy


def _is_aof_filling_volume(reading: Reading) -> bool:
    """Return whether rewrites fail, and the AOF has taken half of the space that the next rewrite does not need."""
    if reading.volume.free is None or reading.info.get("aof_last_bgrewrite_status") != "err":
        return False
    spare = reading.volume.free + reading.volume.written - reading.memory.data
    return bool(reading["aof_enabled"]) and reading["aof_current_size"] > spare


def _is_first_aof_postponed(reading: Reading) -> bool:
    """Return whether Valkey's backoff from earlier failures, of up to an hour, keeps the server without an AOF."""
    return bool(reading["aof_rewrite_scheduled"]) and reading.info.get("aof_last_bgrewrite_status") == "err"


def _is_snapshot_overdue(reading: Reading) -> bool:
    """Return whether snapshots are the server's only persistence, and none has finished for too long."""
    if reading["aof_enabled"]:
        return False
    numbers = [int(word) for word in reading.config["save"].split()]
    return any(
        reading.unsaved_s >= seconds + OVERDUE_S and reading["rdb_changes_since_last_save"] >= changes
        for seconds, changes in zip(numbers[::2], numbers[1::2], strict=True)
    )


def _is_standby(reading: Reading) -> bool:
    return reading.follows_source or reading.primary.is_standby


def _is_outgrown_by_source(reading: Reading) -> bool:
    is_overfull = 0 < reading.memory.limit < reading.memory.used - reading.budget.reserve // 4
    return reading.follows_source and is_overfull and reading.is_near_limit
