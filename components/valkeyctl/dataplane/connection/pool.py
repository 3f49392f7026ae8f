"""Reusable connections to members, parallel requests, and tracking of how long a member has been missing."""

import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Generator, Iterable, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any, Self

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.connection.client import Client, Command, Credentials, Dialer, raise_errors
from valkeyctl.dataplane.connection.reuse import ReusingDialer
from valkeyctl.dataplane.info import DiskProblem, StillLoadingError
from valkeyctl.dataplane.model import Endpoint, EndpointSource, Member, describe_endpoint
from valkeyctl.dataplane.settings import parse_config_get
from valkeyctl.dataplane.view import Absent, ObservedServers, Unreachable, UnreachableReason

TIMEOUT_S = 2.0
#: A longer timeout for results that are shown to the user, so that a briefly busy server is not reported as down.
STATUS_TIMEOUT_S = 4.0
#: The limit for opening a connection. A port-forward with TLS and AUTH takes five round trips or more. The pool's
#: timeout applies to each of them, so a server that does not respond is detected sooner.
CONNECT_TIMEOUT_S = 8.0
MAX_PARALLEL = 32


def fan_out[Key, Result](
    keys: Iterable[Key],
    work: Callable[[Key], Result],
    *,
    max_parallel: int,
    timeout_s: float,
    on_timeout: Callable[[Key], Result],
    connect: Callable[[Key], Result | None] | None = None,
) -> Mapping[Key, Result]:
    """Call `work(key)` for every key, at most `max_parallel` at a time, and return the results in key order.

    `work` must not raise. Each call has `timeout_s` from its own start. After that, its result is `on_timeout(key)`
    and its daemon thread is abandoned, so one unresponsive server delays neither the other calls nor process exit.
    `on_timeout` should unblock that thread, e.g. by closing its connection.

    `connect(key)` runs first, with its own limit of at least `CONNECT_TIMEOUT_S`. If it times out or returns a result
    other than None, `work(key)` is not called.
    """
    return _FanOut(list(keys), work, timeout_s, on_timeout, connect).run(max_parallel)


@dataclass
class _FanOut[Key, Result]:
    """The state that the threads of one `fan_out` share."""

    keys: list[Key]
    work: Callable[[Key], Result]
    timeout_s: float
    on_timeout: Callable[[Key], Result]
    connect: Callable[[Key], Result | None] | None

    def __post_init__(self) -> None:
        self._waiting = deque(self.keys)
        self._deadlines: dict[Key, float] = {}
        self._done: dict[Key, Result] = {}
        self._lock = threading.Condition()

    def run(self, max_parallel: int) -> Mapping[Key, Result]:
        for _ in range(min(max_parallel, len(self.keys))):
            self._start_worker()
        with self._lock:
            while len(self._done) < len(self.keys):
                # A call that starts during the wait has its deadline no earlier than `timeout_s` from now.
                remaining_s = (deadline - time.monotonic() for deadline in self._deadlines.values())
                self._lock.wait(max(0.001, min([self.timeout_s, *remaining_s])))
                self._abandon_overdue()
        return {key: self._done[key] for key in self.keys}

    def _abandon_overdue(self) -> None:
        now = time.monotonic()
        for key in [key for key, deadline in self._deadlines.items() if now >= deadline]:
            self._done[key] = self.on_timeout(key)
            del self._deadlines[key]
            if self._waiting:
                self._start_worker()

    def _start_worker(self) -> None:
        threading.Thread(target=self._run_worker, daemon=True).start()

    def _run_worker(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    return
                key = self._waiting.popleft()
                self._deadlines[key] = time.monotonic() + max(self.timeout_s, CONNECT_TIMEOUT_S)
            result = self._call(key)
            with self._lock:
                if key in self._done:  # timed out, and another worker has replaced this one
                    return
                self._done[key] = result
                del self._deadlines[key]
                self._lock.notify()

    def _call(self, key: Key) -> Result:
        if self.connect is not None and (failure := self.connect(key)) is not None:
            return failure
        with self._lock:
            if key in self._done:
                return self._done[key]
            self._deadlines[key] = time.monotonic() + self.timeout_s
        return self.work(key)


class ConnectionPool:
    """A context manager with at most one connection per member, opened on first use and reopened after a failure."""

    def __init__(self, dialer: Dialer, *, timeout_s: float, max_parallel: int = MAX_PARALLEL) -> None:
        """Create an empty pool. `timeout_s` limits each network operation, and one member's whole query in `each`."""
        self._dialer = dialer
        self._timeout_s = timeout_s
        self._max_parallel = max_parallel
        self._idle: dict[Member, Client] = {}
        self._busy: dict[Member, Client] = {}
        self._lock = threading.Lock()
        self._slow_pools: dict[int, ConnectionPool] = {}

    @property
    def credentials(self) -> Credentials:
        """Return the dialer's credentials, which `MIGRATE` needs to authenticate to its target."""
        return self._dialer.credentials

    def slow_pool(self, timeout_s: float, lane: int = 0) -> ConnectionPool:
        """Return a child pool for slow commands. It is created on first use and closed with this pool.

        Each `lane` has its own connections, for commands that a server runs serially per connection. Only the first
        call for a lane sets `timeout_s`.
        """
        with self._lock:
            if lane not in self._slow_pools:
                self._slow_pools[lane] = ConnectionPool(
                    self._dialer, timeout_s=timeout_s, max_parallel=self._max_parallel
                )
            return self._slow_pools[lane]

    def each[Result](
        self,
        endpoints: Mapping[Member, Endpoint],
        query: Callable[[Client], Result],
    ) -> Mapping[Member, Result | errors.ValkeyctlError]:
        """Call `query` for all members in parallel and return each member's result or the error that it raised.

        A connection that failed is closed, and reopened by the next call.
        """

        def connect(member: Member) -> errors.ValkeyctlError | None:
            try:
                self._connect(endpoints[member])
            except errors.ValkeyctlError as e:
                return e
            return None

        def one(member: Member) -> Result | errors.ValkeyctlError:
            try:
                session = self._acquire(endpoints[member])
            except errors.ValkeyctlError as e:
                return e
            try:
                result = query(session)
            except errors.ValkeyctlError as e:
                self._release(session, reuse=False)
                return e
            self._release(session, reuse=not session.is_closed)
            return result

        def late(member: Member) -> errors.ValkeyctlError:
            self._abort(member)
            return errors.ReplyTimeoutError(
                f"no reply within {self._timeout_s:g} s", where=describe_endpoint(endpoints[member])
            )

        return fan_out(
            endpoints, one, max_parallel=self._max_parallel, timeout_s=self._timeout_s, on_timeout=late, connect=connect
        )

    def disconnect(self, members: Iterable[Member]) -> None:
        """Close the idle connections to `members`, so that the next call to each opens a new one."""
        with self._lock:
            sessions = [self._idle.pop(member) for member in members if member in self._idle]
        for session in sessions:
            session.close()

    def close(self) -> None:
        """Close all connections, including those of the child pools. A `ReusingDialer` gets the idle ones instead."""
        with self._lock:
            idle = list(self._idle.values())
            busy = list(self._busy.values())
            self._idle.clear()
            self._busy.clear()
            slow_pools, self._slow_pools = self._slow_pools, {}
        for pool in slow_pools.values():
            pool.close()
        for session in busy:
            session.close()
        for session in idle:
            if isinstance(self._dialer, ReusingDialer):
                self._dialer.keep(session, self._timeout_s)
            else:
                session.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _connect(self, endpoint: Endpoint) -> None:
        """Leave an idle connection to `endpoint`, unless another call has done so meanwhile."""
        session = self._idle_or_new(endpoint)
        with self._lock:
            kept = self._idle.setdefault(endpoint.member, session)
        if kept is not session:
            session.close()

    def _acquire(self, endpoint: Endpoint) -> Client:
        session = self._idle_or_new(endpoint)
        with self._lock:
            self._busy[endpoint.member] = session
        return session

    def _idle_or_new(self, endpoint: Endpoint) -> Client:
        with self._lock:
            session = self._idle.pop(endpoint.member, None)
        if session is not None and session.endpoint != endpoint:
            session.close()
            session = None
        return session or Client(endpoint, self._dialer, self._timeout_s)

    def _release(self, session: Client, *, reuse: bool) -> None:
        """Keep a session for `reuse`, or close it. One that timed out is closed, and its replacement is left alone."""
        member = session.endpoint.member
        with self._lock:
            if self._busy.get(member) is session:
                del self._busy[member]
                if reuse:
                    self._idle[member] = session
                    return
        session.close()

    def _abort(self, member: Member) -> None:
        """Close the session of a member that timed out, which makes the thread that uses it fail."""
        with self._lock:
            session = self._busy.pop(member, None)
        if session is not None:
            session.close()


@dataclass(frozen=True)
class PooledServer:
    """The `Server` at `endpoint`, over its connection in `pool`."""

    pool: ConnectionPool
    endpoint: Endpoint

    def call(self, *commands: Command) -> list[object]:
        """Send the commands, as `Server.call` describes. The next call after a failure reconnects."""
        (result,) = self.pool.each({self.endpoint.member: self.endpoint}, lambda one: one.execute(commands)).values()
        if isinstance(result, errors.ValkeyctlError):
            raise result
        return [*raise_errors(result)]


_STOPS_WRITES = "stop-writes-on-bgsave-error"


_REASONS: tuple[tuple[type[errors.ValkeyctlError], UnreachableReason], ...] = (
    (errors.AuthFailedError, UnreachableReason.AUTH_FAILED),
    (errors.NoPermissionError, UnreachableReason.NO_PERMISSION),
    (errors.LoadingError, UnreachableReason.LOADING),
    (errors.BusyError, UnreachableReason.BUSY),
    (errors.TooManyClientsError, UnreachableReason.TOO_MANY_CLIENTS),
    (errors.ReplyError, UnreachableReason.ERROR_REPLY),
    (errors.InvalidReplyError, UnreachableReason.INVALID_REPLY),
    (errors.ReplyTimeoutError, UnreachableReason.TIMEOUT),
    (errors.NotListeningError, UnreachableReason.NOT_LISTENING),
    (errors.ConnectFailedError, UnreachableReason.CONNECT_FAILED),
)


_TRANSIENT_REASONS = (UnreachableReason.TIMEOUT, UnreachableReason.CONNECT_FAILED, UnreachableReason.NOT_LISTENING)
"""Failures that an immediate retry may resolve."""


def observe_with_retry[ViewT: ObservedServers[Any]](
    dialer: Dialer, timeout_s: float, observe: Callable[[ConnectionPool], ViewT]
) -> ViewT:
    """Call `observe` with new connections, and once more if any member timed out or could not be connected to."""
    with ConnectionPool(dialer, timeout_s=timeout_s) as pool:
        view = observe(pool)
        if not any(isinstance(one, Unreachable) and one.reason in _TRANSIENT_REASONS for one in view.missing.values()):
            return view
    with ConnectionPool(dialer, timeout_s=timeout_s) as pool:
        return observe(pool)


@contextmanager
def parsing_replies(session: Client, problem: str) -> Generator[None]:
    """Re-raise a parser's ValueError or LookupError as an `errors.InvalidReplyError` with the text `problem`."""
    try:
        yield
    except (ValueError, LookupError) as e:
        raise errors.InvalidReplyError(problem, where=describe_endpoint(session.endpoint)) from e


def confirm_disk_problem(session: Client, problem: str) -> str:
    """Return the disk `problem` from INFO, or "" if it is a failed RDB save that does not block writes.

    INFO does not include `save` or `stop-writes-on-bgsave-error`, so they are queried after a failed RDB save.
    """
    if problem != DiskProblem.RDB_SAVE_FAILED:
        return problem
    reply = session.execute([("CONFIG", "GET", "save", _STOPS_WRITES)])[0]
    settings = parse_config_get(reply) if isinstance(reply, list) else {}
    return "" if settings.get("save") == "" or settings.get(_STOPS_WRITES) == "no" else problem


def observe_members[ObservedT](
    pool: ConnectionPool,
    members: Collection[Member],
    endpoints: Mapping[Member, Endpoint],
    query: Callable[[Client], ObservedT],
) -> Mapping[Member, ObservedT | Unreachable | Absent]:
    """Query the members in parallel. One without an endpoint is `Absent`, and one that fails is `Unreachable`."""
    outcomes: dict[Member, ObservedT | Unreachable | Absent] = {member: Absent(member) for member in members}
    for member, result in pool.each({m: endpoints[m] for m in members if m in endpoints}, query).items():
        outcomes[member] = (
            unreachable(endpoints[member], result) if isinstance(result, errors.ValkeyctlError) else result
        )
    return outcomes


def unreachable(endpoint: Endpoint, error: errors.ValkeyctlError) -> Unreachable:
    """Return the outcome for a member whose query failed with `error`."""
    why = next((why for kind, why in _REASONS if isinstance(error, kind)), UnreachableReason.ERROR_REPLY)
    return Unreachable(
        endpoint, why, str(error), cause=error.message if error.where == describe_endpoint(endpoint) else ""
    )


def still_loading(endpoint: Endpoint, loading: StillLoadingError) -> Unreachable:
    """Return the outcome for a server whose INFO reports that it is still loading its AOF or RDB."""
    error = errors.LoadingError("the server is still loading its dataset", where=describe_endpoint(endpoint))
    return replace(unreachable(endpoint, error), node_id=loading.node_id, loaded_bytes=loading.loaded_bytes)


DISCOVERY_TTL_S, DISCOVERY_TTL_WHEN_MISSING_S = 0.5, 0.2
"""How long discovery results are cached, so that fast passes do not query the API server 50 times a second."""
TIMEOUT_BACKOFF_S = 2.0
"""How long a member is skipped after a timeout, so that it does not slow down every pass."""


@dataclass
class MemberTracker[NodeT]:
    """An observer that tracks the members of any topology across passes. Not thread-safe.

    Attributes:
        discovery: Discovers the endpoints.
        query: Observes the given endpoints once and returns an outcome for every relevant member.
        missing_since: The monotonic time since which the caller knows members to be continuously missing. Applies to
            those that are still missing in the first observation.
    """

    discovery: EndpointSource
    query: Callable[[Mapping[Member, Endpoint]], Mapping[Member, NodeT | Unreachable | Absent]]
    missing_since: Mapping[Member, float] | None = None

    def __post_init__(self) -> None:
        self._missing_since = dict(self.missing_since or {})
        self._timed_out: dict[Member, tuple[Unreachable, float]] = {}
        self._loading: dict[Member, float] = {}
        self._discovered_at = float("-inf")
        self.endpoints: Mapping[Member, Endpoint] = {}

    def observe(self) -> Mapping[Member, NodeT | Unreachable | Absent]:
        """Observe all members once and set `for_s` on the missing ones. Raises what `discovery` raises."""
        now = time.monotonic()
        ttl_s = DISCOVERY_TTL_WHEN_MISSING_S if self._missing_since else DISCOVERY_TTL_S
        if now - self._discovered_at >= ttl_s:
            self.endpoints = self.discovery()
            self._discovered_at = now
        skipped = {
            member: outcome
            for member, (outcome, until) in self._timed_out.items()
            if now < until and self.endpoints.get(member) == outcome.endpoint
        }
        observed = self.query(
            {member: endpoint for member, endpoint in self.endpoints.items() if member not in skipped}
        )
        self._timed_out = {member: entry for member, entry in self._timed_out.items() if member in skipped}
        for member, outcome in observed.items():
            if isinstance(outcome, Unreachable) and outcome.reason is UnreachableReason.TIMEOUT:
                self._timed_out[member] = (outcome, time.monotonic() + TIMEOUT_BACKOFF_S)
        return {member: self._with_duration(member, outcome) for member, outcome in {**observed, **skipped}.items()}

    def _with_duration(self, member: Member, outcome: NodeT | Unreachable | Absent) -> NodeT | Unreachable | Absent:
        if not isinstance(outcome, Absent | Unreachable):
            self._missing_since.pop(member, None)
            return outcome
        now = time.monotonic()
        since = self._missing_since.setdefault(member, now)
        if isinstance(outcome, Unreachable) and outcome.reason is UnreachableReason.LOADING:
            self._loading[member] = now
        else:
            # A loading server is about to return. Counting that time as an outage could trigger a failover without its
            # data.
            since = max(since, self._loading.get(member, since))
        return replace(outcome, for_s=now - since)
