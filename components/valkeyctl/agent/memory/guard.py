"""The loop of the memory guard: it takes readings, and applies what `rules` and `backoff` decide (ADR 30)."""

import math
import time
from dataclasses import replace

from valkeyctl.agent import counters
from valkeyctl.agent.config.live import ConfigSetError
from valkeyctl.agent.files import AppliedConfig
from valkeyctl.agent.local_member import PodEvents
from valkeyctl.agent.memory import clients
from valkeyctl.agent.memory.backoff import Backoff, plan_backoff
from valkeyctl.agent.memory.fragmentation import FragmentationCap
from valkeyctl.agent.memory.reading import Reading, Replica, Usage, interrupt_sync, read_usage
from valkeyctl.agent.memory.rules import Action, Cancel, Cause, End, EndReason, Pause, Rewrite, decide
from valkeyctl.agent.memory.sockets import has_silent_peer
from valkeyctl.agent.memory.state import State, observe
from valkeyctl.agent.server.client import KeptConnection
from valkeyctl.agent.threads import Worker
from valkeyctl.agent.topology.base import AgentTopology
from valkeyctl.agent.write_pause import WritePause
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.dataplane.info import FORKLESS_FIELD
from valkeyctl.dataplane.memory_budget import MIB, SYNC_BACKOFF_S, SYNC_DELAY, MemoryBudget, limit_for_fork
from valkeyctl.dataplane.wait import FAST_POLL_S, Poll
from valkeyctl.kube.labels import MemoryEvent

SOURCE = "memory"
GROWTH_BYTES_PER_S = 2000 * MIB
"""Twice the rate at which one server thread can copy pages. It sets the interval between checks."""
MIN_INTERVAL_S = 0.01
BUSY_INTERVAL_S = 0.03
IDLE_INTERVAL_S = 0.5
QUERY_INTERVAL_S = 1.0
"""Seconds between two queries to a server whose usage is steady."""
MIN_PROGRESS = 0.05
"""The smallest share of a full sync from which the size of its buffer is extrapolated."""
SILENCE_S = 1.0
"""Seconds for which to look for a silent peer, which does not show just before each probe of its connection."""


class MemoryGuard:
    """The loop that keeps the local server below its container's memory limit, which it reads with every check."""

    def __init__(self, topology: AgentTopology) -> None:
        self._local = topology.local
        self._environment = topology.local.environment
        self._pause = WritePause(self._local, topology)
        self._connection = KeptConnection(self._local.open)
        self._events = PodEvents(self._local, SOURCE)
        self._cap = FragmentationCap(AppliedConfig(self._environment.run, self._environment.spec_memory_limit))
        self._paused_since = 0.0
        self._last: Reading | None = None
        self._state = State()
        self._backoff = Backoff()
        self._reported_child = 0

    def run(self, worker: Worker) -> None:
        """Check the container until the agent stops."""
        interval_s = 0.0
        while worker.keep_running(interval_s):
            usage = read_usage(self._environment.run)
            if usage is None:
                self._local.stream_credit.remaining = math.inf
                interval_s = IDLE_INTERVAL_S
                continue
            try:
                self._check(usage)
                interval_s = self._interval_s(usage)
            except (OSError, MalformedReplyError, ConfigSetError) as error:
                # The monitor reports a server that is down or busy. The next query connects again.
                self._connection.close()
                if isinstance(error, TimeoutError):
                    self._unblock()
                interval_s = BUSY_INTERVAL_S if usage.child else IDLE_INTERVAL_S
            credit = MemoryBudget(usage.limit).stream_credit(usage.used)
            self._local.stream_credit.remaining = 0 if self._is_holding() else credit

    def _check(self, usage: Usage) -> None:
        counters.MEMORY_USAGE.set(usage.used)
        counters.MEMORY_LIMIT.set(usage.limit)
        if usage.child and usage.used >= MemoryBudget(usage.limit).critical_at:
            # `memory.sh` does the same, but may not have noticed a new child yet.
            usage = read_usage(self._environment.run, end_child=True) or usage
        if usage.ended_child not in (0, self._reported_child) and self._last is not None:
            self._report_end(self._last, EndReason.LAST_RESORT)
            self._state = replace(self._state, was_ended=True)
        self._reported_child = usage.ended_child
        if self._is_query_due(usage):
            if not self._is_small(usage):
                self._pause.connect()
            self._act(Reading.query(self._connection.open(), usage, self._environment.data))

    def _act(self, reading: Reading) -> None:
        previous = self._last or reading
        self._last = reading
        if self._state.is_pausing:
            counters.WRITE_THROTTLE.inc(reading.at - previous.at)
        self._backoff = plan_backoff(reading, self._backoff)
        self._state = observe(self._state, previous, reading)
        self._state = replace(self._state, failing_users=frozenset(self._backoff.failing_users))
        action = decide(reading, self._state)
        # The buffer of a full sync or of the AOF explains the usage better than fragmentation.
        if not reading.usage.child and not isinstance(action, Pause | End) and self._limit_fragmentation(reading):
            action = decide(reading, self._state, is_fragmenting=True)
        self._apply(action, reading)
        if self._state.is_cancelled:
            interrupt_sync(self._environment.run)
        self._back_off(reading)
        for cause in clients.bound_buffers(self._connection.open(), reading, previous):
            self._events.warn(MemoryEvent.DISCONNECTED, f"disconnected clients: {cause}")

    def _apply(self, action: Action, reading: Reading) -> None:
        if isinstance(action, Pause):
            self._pause.renew(int(action.seconds * 1000), max_queued=reading.budget.reserve // 4)
            if not self._state.is_pausing:
                self._paused_since = reading.at
                self._events.warn(MemoryEvent.THROTTLED, f"delaying writes: {action.cause}")
            self._state = replace(self._state, is_pausing=True)
            return
        if isinstance(action, End):
            self._end(action, reading)
        elif isinstance(action, Cancel):
            self._cancel()
        elif isinstance(action, Rewrite):
            self._local.log.warning(
                SOURCE, "starting an AOF rewrite: the last one failed, and persistence depends on it"
            )
            self._state = replace(self._state, forked_at=reading.at)
            self._connection.open().execute(("BGREWRITEAOF",))
        if self._state.is_pausing:
            self._pause.end()
            self._local.log.info(SOURCE, f"resuming writes after {reading.at - self._paused_since:.1f} s")
            self._state = replace(self._state, is_pausing=False)

    def _end(self, action: End, reading: Reading) -> None:
        if action.replicas:
            self._disconnect(action.replicas)
        else:
            read_usage(self._environment.run, end_child=True)
            self._reported_child = reading.usage.child
        self._report_end(reading, action.reason)
        self._state = self._state.after_giving_up()

    def _cancel(self) -> None:
        self._connection.open().execute(("BGSAVE", "CANCEL"))
        self._report_stalled_sync()

    def _unblock(self) -> None:
        """Interrupt a stalled forkless sync. The server's main thread waits for it if a script has not declared a key.

        The sync may have begun after the last reading. If there is none, nothing happens.
        """
        if self._last is None or FORKLESS_FIELD not in self._last.info:
            return
        for _ in Poll("a silent peer", SILENCE_S, FAST_POLL_S):
            if has_silent_peer():
                interrupt_sync(self._environment.run)
                if self._last.is_forkless_saving and not self._state.is_cancelled:
                    self._report_stalled_sync()

    def _report_stalled_sync(self) -> None:
        self._state = replace(self._state.after_giving_up(), is_cancelled=True)
        counters.CHILDREN_ENDED.inc()
        self._events.warn(
            MemoryEvent.CHILD_ENDED,
            "ended a forkless full sync: its replica had stopped receiving, which blocks writes and uses up memory",
        )

    def _disconnect(self, replicas: tuple[Replica, ...]) -> None:
        for replica in replicas:
            self._connection.open().execute(("CLIENT", "KILL", "ID", replica.client_id))

    def _back_off(self, reading: Reading) -> None:
        self._disconnect(self._backoff.deferred)
        delay_s = int(reading.config[SYNC_DELAY])
        # Any other value is a manual change, which the config sync reports.
        if delay_s != self._backoff.delay_s and delay_s in (0, *SYNC_BACKOFF_S):
            self._connection.open().execute(("CONFIG", "SET", SYNC_DELAY, self._backoff.delay_s))
        for user, host in self._backoff.failed:
            failures = self._backoff.attempts[user, host].failures
            self._events.warn(
                MemoryEvent.SYNC_DELAYED,
                f"delaying the next full sync of the replica at {host} (user {user}): {failures} in a row have failed",
            )

    def _limit_fragmentation(self, reading: Reading) -> bool:
        """Adjust `maxmemory`, and return whether writes should wait for that."""
        was_capped = bool(self._cap.cap)
        is_fragmenting = self._cap.adjust(self._connection.open(), reading)
        if self._cap.cap and not was_capped:
            self._events.warn(MemoryEvent.LOWERED, f"lowering `maxmemory`: {Cause.FRAGMENTATION}")
        return is_fragmenting

    def _report_end(self, reading: Reading, reason: EndReason) -> None:
        """Report that a fork or a full sync was ended, with the limit that the whole of it would have needed."""
        counters.CHILDREN_ENDED.inc()
        fork = self._state.fork
        if fork is not None:
            done = f"{fork.written // MIB} MiB and {fork.keys_share:.0%} of the keys"
            self._local.log.info(SOURCE, f"the child had written {done} in {reading.at - fork.started_at:.1f} s")
        progress = max(fork.keys_share, MIN_PROGRESS) if fork else 1.0
        buffered = max((replica.buffered for replica in reading.syncing), default=0)
        resident = reading.memory.resident - buffered
        maxmemory = reading.memory.limit
        copied = 0 if reading.is_forkless_saving else resident
        needed = limit_for_fork(resident, maxmemory, copied=copied, buffered=buffered / progress)
        needed = max(needed, reading.usage.limit + 64 * MIB)
        self._events.warn(
            MemoryEvent.CHILD_ENDED,
            f"ended a fork or full sync: {reason}. To finish, it needs a memory limit of about {needed // MIB}Mi, "
            f"with `config.maxmemory: {maxmemory // MIB}mb`",
        )

    def _is_holding(self) -> bool:
        """Return whether this agent or another one has paused the writes that reach the server."""
        return self._state.is_pausing or (self._last is not None and self._last.is_held)

    def _is_busy(self, usage: Usage) -> bool:
        is_syncing = self._last is not None and (bool(self._last.syncing) or self._last.is_forkless_saving)
        return bool(usage.child or self._cap.cap) or is_syncing or self._is_holding()

    def _is_small(self, usage: Usage) -> bool:
        """Return whether the limit is out of reach. `maxmemory` bounds neither sockets nor the data of a source."""
        follows_source = self._last is not None and self._last.follows_source
        return usage.used < usage.limit // 4 and usage.sockets < MIB and not follows_source

    def _is_query_due(self, usage: Usage) -> bool:
        budget = MemoryBudget(usage.limit)
        if self._last is None or self._is_busy(usage) or usage.used >= budget.throttle_at:
            return True
        has_moved = abs(usage.used - self._last.usage.used) > budget.reserve // 4
        return has_moved or time.monotonic() - self._last.at >= QUERY_INTERVAL_S

    def _interval_s(self, usage: Usage) -> float:
        """Return the seconds until the next check."""
        longest_s = IDLE_INTERVAL_S
        if self._cap.cap or self._is_holding() or self._state.is_cancelled:
            longest_s = BUSY_INTERVAL_S
        elif self._is_busy(usage):
            until_pause_s = (MemoryBudget(usage.limit).throttle_at - usage.used) / GROWTH_BYTES_PER_S
            longest_s = min(max(until_pause_s, BUSY_INTERVAL_S), IDLE_INTERVAL_S)
        if self._state.is_pausing or self._is_small(usage):
            return longest_s
        until_limit_s = (usage.limit - usage.used) / GROWTH_BYTES_PER_S
        return min(max(until_limit_s, MIN_INTERVAL_S), longest_s)
