"""The state of the memory guard between two readings: the fork's progress and how long writes have waited. Pure."""

import math
from dataclasses import dataclass, replace

from valkeyctl.agent.memory.reading import Reading
from valkeyctl.dataplane.memory_budget import MIB

MAX_WAIT_S = 10.0
"""Seconds for which writes may wait for one fork or full sync."""
RETRY_S = 60.0
"""Seconds after a wait that did not help, before writes may wait again. Valkey retries some forks at once."""
PROGRESS_S = 3.0
"""Seconds within which a working child shows progress. It reports once a second, and the server reads that as often."""
REPORT_AGE_S = 1.5
"""The assumed age of that report, in seconds. It errs toward letting a child finish."""
SOCKET_BYTES = 4 * MIB
"""The part of an RDB that socket buffers accept at once, however slow the receiver is."""


@dataclass(frozen=True)
class Fork:
    """The server's child process.

    Attributes:
        used_before: The container's usage before the fork, in bytes.
        written: The bytes of its output.
        keys_share: The share of the keys that it has reported as written.
        advanced_at: The time at which one of those two last grew.
    """

    pid: int
    started_at: float
    advanced_at: float
    used_before: int
    written: int = 0
    keys_share: float = 0.0

    def remaining_s(self, reading: Reading) -> float:
        """Estimate the seconds until the child ends, or return infinity if it shows no progress.

        The output is current, but understates the progress if it is compressed. The share of keys is exact, but late.
        """
        age_s = reading.at - self.started_at
        if reading.at - self.advanced_at > PROGRESS_S:
            return math.inf
        by_bytes = _extrapolate((self.written - SOCKET_BYTES) / max(1, reading.memory.data), age_s)
        by_keys = _extrapolate(self.keys_share, max(1.0, age_s - REPORT_AGE_S))
        return max(0.0, min(by_bytes, by_keys) - age_s)


def _extrapolate(share: float, elapsed_s: float) -> float:
    if share <= 0:
        return math.inf
    return elapsed_s / share


@dataclass(frozen=True)
class State:
    """The history that the rules need. A restarted agent begins with the defaults.

    Attributes:
        fork: The running child, if there is one.
        forked_at: The last time at which the server had a child or a forkless save, or was told to start one.
        was_ended: The guard or `memory.sh` ended the latest fork or full sync.
        is_cancelled: The guard has cancelled the running forkless sync.
        is_pausing: The last action was a pause.
        paused_at: The last time at which writes waited.
        wait_left_s: The part of `MAX_WAIT_S` that remains.
        failing_users: The users of the outside replicas for which writes no longer wait, because a sync has failed.
    """

    fork: Fork | None = None
    forked_at: float = -math.inf
    was_ended: bool = False
    is_cancelled: bool = False
    is_pausing: bool = False
    paused_at: float = -math.inf
    wait_left_s: float = MAX_WAIT_S
    failing_users: frozenset[str] = frozenset()

    @property
    def may_wait(self) -> bool:
        """Return whether writes may wait now."""
        return self.wait_left_s > 0

    def after_giving_up(self) -> State:
        """Return the state after the guard has ended a fork or a full sync. If writes waited, `RETRY_S` applies."""
        return replace(self, was_ended=True, wait_left_s=0.0 if self.is_pausing else self.wait_left_s)


def observe(state: State, previous: Reading, reading: Reading) -> State:
    """Return the state after `reading`, which follows `previous`."""
    fork = _track_fork(state, previous, reading)
    is_new_fork = fork is not None and reading.usage.child != previous.usage.child
    last_status = "aof_last_bgrewrite_status" if reading["aof_rewrite_in_progress"] else "rdb_last_bgsave_status"
    is_retry = state.was_ended or reading.info.get(last_status) == "err"
    is_first_attempt = is_new_fork and not is_retry
    if state.is_pausing:
        state = replace(state, paused_at=reading.at, wait_left_s=state.wait_left_s - (reading.at - previous.at))
    elif is_first_attempt or reading.at - state.paused_at >= RETRY_S:
        state = replace(state, wait_left_s=MAX_WAIT_S)
    return replace(
        state,
        fork=fork,
        forked_at=reading.at if reading.usage.child or reading.is_forkless_saving else state.forked_at,
        was_ended=state.was_ended and not is_new_fork,
        is_cancelled=state.is_cancelled and _continues_forkless_save(previous, reading),
    )


def _continues_forkless_save(previous: Reading, reading: Reading) -> bool:
    age = "rdb_current_bgsave_time_sec"
    return reading.is_forkless_saving and reading[age] >= previous[age]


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
    return replace(fork, written=written, keys_share=keys_share, advanced_at=advanced_at)


def _rdb_bytes_sent(previous: Reading, reading: Reading) -> int:
    """Return the bytes of the RDB that each syncing replica was sent between the readings."""
    if not reading.syncing:
        return 0
    total = reading["total_net_repl_output_bytes"] - previous["total_net_repl_output_bytes"]
    stream = reading["master_repl_offset"] - previous["master_repl_offset"]
    followers = sum(not replica.is_syncing for replica in reading.replicas)
    return (total - followers * stream) // len(reading.syncing)
