"""Reusable connections to members, parallel requests, and tracking of how long a member has been missing."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Generic, Self, TypeVar

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.client import Credentials, Dialer, Session
from valkeyctl.dataplane.model import Directory, Endpoint, Member, where
from valkeyctl.dataplane.view import Absent, Unreachable, Why

# ----------------------------------------------------------------------------------------------------------------------
# Do the same for many members at once, bounded in number and in time.

Key = TypeVar("Key")
Result = TypeVar("Result")


def fan_out(
    keys: Iterable[Key],
    work: Callable[[Key], Result],
    *,
    max_parallel: int,
    timeout_s: float,
    late: Callable[[Key], Result],
) -> Mapping[Key, Result]:
    """`work(key)` for every key, at most `max_parallel` at a time; the results by key, in the order of the keys.

    `work` must not raise. Each key has `timeout_s` from its own start; whoever takes longer is given up and gets the
    result `late(key)`, and its thread is left behind (a daemon, which `late` should help to its end, by closing what it
    waits for), so that one silent server holds up neither the others nor the end of the process.
    """
    wanted = list(keys)
    waiting, started, done = deque(wanted), dict[Key, float](), dict[Key, Result]()
    lock = threading.Condition()

    def worker() -> None:
        while True:
            with lock:
                if not waiting:
                    return
                key = waiting.popleft()
                started[key] = time.monotonic()
            result = work(key)
            with lock:
                if key in done:  # given up meanwhile, and another thread took this one's place
                    return
                done[key] = result
                lock.notify()

    def start() -> None:
        threading.Thread(target=worker, daemon=True).start()

    for _ in range(min(max_parallel, len(wanted))):
        start()
    with lock:
        while len(done) < len(wanted):
            now = time.monotonic()
            running = {key: began for key, began in started.items() if key not in done}
            for key in [key for key, began in running.items() if now - began >= timeout_s]:
                done[key] = late(key)
                del running[key]
                if waiting:
                    start()
            if len(done) < len(wanted):
                lock.wait(max(0.001, min(running.values(), default=now) + timeout_s - now))
    return {key: done[key] for key in wanted}


# ----------------------------------------------------------------------------------------------------------------------
# Connections that outlive one observation, so that a converge connects to each member once.


class ConnectionPool:
    """At most one open connection per member, opened when first needed and after every failure. A context manager."""

    def __init__(self, dialer: Dialer, *, timeout_s: float, max_parallel: int) -> None:
        """`timeout_s` bounds connecting, each answer, and all that is done with one member in one call of `each`."""
        self._dialer = dialer
        self._timeout_s = timeout_s
        self._max_parallel = max_parallel
        self._idle: dict[Member, Session] = {}
        self._busy: dict[Member, Session] = {}
        self._lock = threading.Lock()
        self._patient: dict[int, ConnectionPool] = {}

    @property
    def credentials(self) -> Credentials:
        """Who we are to the servers: a server that sends keys to another has to say so too."""
        return self._dialer.credentials

    def patient(self, timeout_s: float, lane: int = 0) -> ConnectionPool:
        """Links to the same members for what takes its time; opened at the first call, closed with these.

        Each `lane` has connections of its own, for what a server does one by one for a connection.
        """
        with self._lock:
            if lane not in self._patient:
                self._patient[lane] = ConnectionPool(self._dialer, timeout_s=timeout_s, max_parallel=self._max_parallel)
            return self._patient[lane]

    def each(
        self,
        endpoints: Mapping[Member, Endpoint],
        talk: Callable[[Session], Result],
    ) -> Mapping[Member, Result | errors.ValkeyctlError]:
        """Talk with all the members at once: what `talk` returns for each, or the error that it raised.

        A connection that failed in any way is closed and opened again at the next call.
        """

        def one(member: Member) -> Result | errors.ValkeyctlError:
            try:
                session = self._take(endpoints[member])
            except errors.ValkeyctlError as e:
                return e
            try:
                result = talk(session)
            except errors.ValkeyctlError as e:
                self._end(session)
                return e
            self._put_back(session)
            return result

        def late(member: Member) -> errors.ValkeyctlError:
            self._give_up(member)
            return errors.NoAnswer(f"no answer within {self._timeout_s:g} s", where=where(endpoints[member]))

        return fan_out(endpoints, one, max_parallel=self._max_parallel, timeout_s=self._timeout_s, late=late)

    def close(self) -> None:
        """Hang up everywhere."""
        with self._lock:
            sessions = [*self._idle.values(), *self._busy.values()]
            self._idle.clear()
            self._busy.clear()
            patient, self._patient = self._patient, {}
        for links in patient.values():
            links.close()
        for session in sessions:
            session.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _take(self, endpoint: Endpoint) -> Session:
        with self._lock:
            session = self._idle.pop(endpoint.member, None)
        if session is not None and session.endpoint != endpoint:
            session.close()
            session = None
        if session is None:
            session = Session(endpoint, self._dialer, self._timeout_s)
        with self._lock:
            self._busy[endpoint.member] = session
        return session

    def _put_back(self, session: Session) -> None:
        """Keep a session for the next call, unless its talk was given up: another may then be in its place."""
        with self._lock:
            mine = self._is_current(session)
            if mine:
                self._idle[session.endpoint.member] = self._busy.pop(session.endpoint.member)
        if not mine:
            session.close()

    def _end(self, session: Session) -> None:
        """Close a session whose talk failed, and no other: of one that was given up before, another is in its place."""
        with self._lock:
            if self._is_current(session):
                del self._busy[session.endpoint.member]
        session.close()

    def _is_current(self, session: Session) -> bool:
        return self._busy.get(session.endpoint.member) is session

    def _give_up(self, member: Member) -> None:
        """Close the session of a member that gives no answer; whoever talks on it hears of that."""
        with self._lock:
            session = self._busy.pop(member, None)
        if session is not None:
            session.close()


# ----------------------------------------------------------------------------------------------------------------------
# Keeps an eye on members over many looks: their addresses, who rests, and since when each has been missing.

DIRECTORY_S, DIRECTORY_WHEN_MISSING_S = 0.5, 0.2
"""How long the list of Pods may be used again, so that fast rounds don't ask the API server fifty times a second."""
SILENCE_S = 2.0
"""How long a member that didn't answer in time isn't asked again, so that the rounds of all others stay short."""

NodeT = TypeVar("NodeT")


class MemberTracker(Generic[NodeT]):
    """Looks at members of any kind again and again. Not for several threads."""

    def __init__(
        self,
        directory: Directory,
        ask: Callable[[Mapping[Member, Endpoint]], Mapping[Member, NodeT | Unreachable | Absent]],
        *,
        missing_since: Mapping[Member, float] | None = None,
    ) -> None:
        """`ask` observes once, over the endpoints that it is given; it has an outcome for every member that counts.

        `missing_since`: since when (by the monotonic clock) the caller knows members to be silent, without a break,
        that are still so at the first look.
        """
        self._directory = directory
        self._ask = ask
        self._missing_since = dict(missing_since or {})
        self._silent: dict[Member, tuple[Unreachable, float]] = {}
        self._loading: dict[Member, float] = {}
        self._asked_at = float("-inf")
        self.endpoints: Mapping[Member, Endpoint] = {}

    def look(self) -> Mapping[Member, NodeT | Unreachable | Absent]:
        """One look at all members, those that are missing with the seconds since when. Raises what `directory` does."""
        now = time.monotonic()
        if now - self._asked_at >= (DIRECTORY_WHEN_MISSING_S if self._missing_since else DIRECTORY_S):
            self.endpoints, self._asked_at = self._directory(), now
        resting = {
            member: outcome
            for member, (outcome, until) in self._silent.items()
            if now < until and self.endpoints.get(member) == outcome.endpoint
        }
        seen = self._ask({member: at for member, at in self.endpoints.items() if member not in resting})
        self._silent = {member: rest for member, rest in self._silent.items() if member in resting}
        for member, outcome in seen.items():
            if isinstance(outcome, Unreachable) and outcome.why is Why.NO_ANSWER:
                self._silent[member] = (outcome, time.monotonic() + SILENCE_S)
        return {member: self._with_time(member, outcome) for member, outcome in {**seen, **resting}.items()}

    def _with_time(self, member: Member, outcome: NodeT | Unreachable | Absent) -> NodeT | Unreachable | Absent:
        if not isinstance(outcome, Absent | Unreachable):
            self._missing_since.pop(member, None)
            return outcome
        now = time.monotonic()
        since = self._missing_since.setdefault(member, now)
        if isinstance(outcome, Unreachable) and outcome.why is Why.LOADING:
            self._loading[member] = now
        else:
            # Who loaded was about to come back: whoever counted that as silence would go on without its data.
            since = max(since, self._loading.get(member, since))
        return replace(outcome, for_s=now - since)
