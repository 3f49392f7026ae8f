"""The state of the memory guard between two readings: the shard's recent pauses and the fork's progress. Pure."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from valkeyctl.agent.memory.reading import Reading
from valkeyctl.dataplane.memory_budget import MIB

WINDOW_S = 60.0
"""Seconds for which a pause counts against the bounds after it has ended."""
GAP_S = 0.2
"""Seconds for which writes must run to separate two pauses. The server may end a pause 0.1 s late."""
GAP_WRITES = 500
"""The writes that separate two pauses sooner. Clients that catch up would use up the reserve within `GAP_S`."""
MISSED_CALLS = 10
"""The unobserved `CLIENT PAUSE` commands that indicate a guard's pause. A switchover sends fewer."""
POLL_S = 1.5
"""The longest time between two readings of a responsive server, in seconds."""
PROGRESS_S = 3.0
"""Seconds within which a working child shows progress. It reports once a second, and the server reads that as often."""
REPORT_AGE_S = 1.5
"""The assumed age of that report, in seconds. It errs toward letting a child finish."""
TRIAL_S = 1.0
"""Seconds of pauses that show how fast a child is without writes, which compete with it for the server's thread."""
SOCKET_BYTES = 4 * MIB
"""The part of an RDB that socket buffers accept at once, however slow the receiver is."""


@dataclass(frozen=True)
class Span:
    """A pause of the shard's writes, in monotonic time.

    Attributes:
        earlier_s: The length of the pauses that it closely follows. They count for as long as it does.
        writes: The primary's count of writes at `end`, if it is known.
        is_over: `GAP_WRITES` writes have run since then.
    """

    start: float
    end: float
    earlier_s: float = 0.0
    writes: int | None = None
    is_over: bool = False

    @property
    def total_s(self) -> float:
        """Return the length of this pause and the earlier ones."""
        return self.earlier_s + self.end - self.start

    def is_prolonged_at(self, now: float) -> bool:
        """Return whether a pause that starts at `now` would be a part of this one."""
        return not self.is_over and now - self.end < GAP_S


@dataclass(frozen=True)
class Fork:
    """The server's child process.

    Attributes:
        used_before: The container's usage before the fork, in bytes.
        written: The bytes of its output.
        keys_share: The share of the keys that it has reported as written.
        advanced_at: The time at which one of those two last grew.
        paused_s: The seconds for which this agent has paused writes for it.
        written_in_pauses: The part of `written` from that time.
    """

    pid: int
    started_at: float
    advanced_at: float
    used_before: int
    written: int = 0
    keys_share: float = 0.0
    paused_s: float = 0.0
    written_in_pauses: int = 0

    def remaining_s(self, reading: Reading) -> float:
        """Estimate the seconds until the child ends, or return infinity if it shows no progress.

        The output is current, but understates the progress if it is compressed. The share of keys is exact, but late.
        """
        age_s = reading.at - self.started_at
        if reading.at - self.advanced_at > PROGRESS_S:
            return math.inf
        by_bytes = _extrapolate((self.written - SOCKET_BYTES) / max(1, reading.memory.data), age_s)
        by_keys = _extrapolate(self.keys_share, max(1.0, age_s - REPORT_AGE_S))
        remaining_s = min(by_bytes, by_keys) - age_s
        if self.paused_s >= TRIAL_S and self.written_in_pauses > 0:
            bytes_per_s = self.written_in_pauses / self.paused_s
            remaining_s = min(remaining_s, (reading.memory.data - self.written) / bytes_per_s)
        return max(0.0, remaining_s)


def _extrapolate(share: float, elapsed_s: float) -> float:
    if share <= 0:
        return math.inf
    return elapsed_s / share


@dataclass(frozen=True)
class State:
    """The history that the rules need. A restarted agent begins with the defaults.

    Attributes:
        pauses: The pauses of the last `WINDOW_S` by any member of the shard, oldest first.
        pause_calls: The last known value of `Primary.pause_calls`.
        missed_at: The time at which this agent last found that it had missed pauses, as during its own full sync.
        fork: The running child, if there is one.
        forked_at: The last time at which the server had a child, or was sent the command to start one.
        is_pausing: The last action was a pause.
        was_outrun: The previous child used up the reserve, so the last resort ended it.
    """

    pauses: tuple[Span, ...] = ()
    pause_calls: int | None = None
    missed_at: float = -math.inf
    fork: Fork | None = None
    forked_at: float = -math.inf
    is_pausing: bool = False
    was_outrun: bool = False

    @property
    def paused_s(self) -> float:
        """Return the total length of `pauses`."""
        return sum(span.total_s for span in self.pauses)

    def may_lack_pauses(self, now: float) -> bool:
        """Return whether the last `WINDOW_S` may have had pauses that are not in `pauses`."""
        return now - self.missed_at < WINDOW_S

    def current_pause_s(self, now: float) -> float:
        """Return the seconds since the start of the pause that another one would prolong, or 0 if there is none."""
        if self.pauses and self.pauses[-1].is_prolonged_at(now):
            return now - self.pauses[-1].start
        return 0.0


def observe(state: State, previous: Reading, reading: Reading) -> State:
    """Return the state after `reading`, which follows `previous`."""
    has_finished = state.fork is not None and state.fork.pid not in (reading.usage.child, reading.usage.ended_child)
    return replace(
        _track_missed_pauses(state, previous, reading),
        pauses=_track_pauses(state, previous, reading),
        fork=_track_fork(state, previous, reading),
        forked_at=reading.at if reading.usage.child else state.forked_at,
        was_outrun=state.was_outrun and not has_finished,
    )


def _track_missed_pauses(state: State, previous: Reading, reading: Reading) -> State:
    calls = reading.primary.pause_calls
    if calls is None:
        return state
    was_observing = state.pause_calls is not None and previous.primary.pause_calls is not None
    if was_observing or calls - (state.pause_calls or 0) < MISSED_CALLS:
        return replace(state, pause_calls=calls)
    return replace(state, pause_calls=calls, missed_at=reading.at)


def _track_pauses(state: State, previous: Reading, reading: Reading) -> tuple[Span, ...]:
    """Add the time since `previous` if writes waited. Every agent renews its pause, which the primary counts."""
    pauses = [span for span in state.pauses if reading.at - span.end < WINDOW_S]
    calls = (previous.primary.pause_calls, reading.primary.pause_calls)
    was_renewed = None not in calls and calls[0] != calls[1]
    writes = reading.primary.writes
    if not state.is_pausing and not was_renewed:
        return tuple(_after_writes(span, writes) for span in pauses)

    current = Span(max(previous.at, reading.at - POLL_S), reading.at, writes=writes)
    if not pauses:
        return (current,)
    *older, last = pauses
    if last.end == previous.at or last.is_prolonged_at(current.start):
        return (*older, replace(last, end=current.end, writes=writes))
    if current.start - last.end < POLL_S:
        return (*older, replace(current, earlier_s=last.total_s))
    return (*pauses, current)


def _after_writes(span: Span, writes: int | None) -> Span:
    """Mark a pause as over if enough writes have followed it. A server resumes all waiting clients at once."""
    if writes is None or span.writes is None or writes - span.writes < GAP_WRITES:
        return span
    return replace(span, is_over=True)


def _track_fork(state: State, previous: Reading, reading: Reading) -> Fork | None:
    fork = state.fork
    usage = reading.usage
    if usage.child in (0, usage.ended_child):
        return None
    if fork is None or fork.pid != usage.child:
        used_before = min(usage.used, fork.used_before if fork else previous.usage.used)
        return Fork(usage.child, reading.at, reading.at, used_before)
    written = reading.volume.written or fork.written + _rdb_bytes_sent(previous, reading)
    keys_share = reading["current_save_keys_processed"] / max(1, reading["current_save_keys_total"])
    has_advanced = written > fork.written or keys_share > fork.keys_share
    advanced_at = reading.at if has_advanced else fork.advanced_at
    if state.is_pausing:
        paused_s = fork.paused_s + reading.at - previous.at
        fork = replace(fork, paused_s=paused_s, written_in_pauses=fork.written_in_pauses + written - fork.written)
    return replace(fork, written=written, keys_share=keys_share, advanced_at=advanced_at)


def _rdb_bytes_sent(previous: Reading, reading: Reading) -> int:
    """Return the bytes of the RDB that each syncing replica was sent between the readings."""
    if not reading.syncing:
        return 0
    total = reading["total_net_repl_output_bytes"] - previous["total_net_repl_output_bytes"]
    stream = reading["master_repl_offset"] - previous["master_repl_offset"]
    followers = sum(not replica.is_syncing for replica in reading.replicas)
    return (total - followers * stream) // len(reading.syncing)
