"""Reads and writes of the primary Lease, on threads that may block on the API server.

No other part of Lease failover waits for the API server, so deadlines are enforced even when it does not respond.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from valkeyctl.agent.env import Log
from valkeyctl.agent.failover.lease.fencing import Clock
from valkeyctl.agent.failover.lease.state import Seen, Timing
from valkeyctl.kube.labels import primary_lease_name
from valkeyctl.kube.primary_lease import HolderIdentity, PrimaryLease, new_primacy, parse_primacy, path_of_primacy

if TYPE_CHECKING:
    from valkeyctl.kube.client import Api, Object
    from valkeyctl.kube.errors import KubeError


ANSWER_S = 2.0
"""Timeout of one request to the API server, in seconds."""
POLL_S = 0.5
"""Seconds between reads of a Lease whose renewal is overdue."""
REST_S = 5.0
"""Seconds between reads of a Lease that has no holder or expired long ago."""
SOURCE = "primacy"


@dataclass(frozen=True)
class Place:
    """The instance that the Lease belongs to, and the local holder identity."""

    namespace: str
    instance: str
    me: HolderIdentity

    @property
    def lease(self) -> str:
        """Return the API path of the Lease."""
        return path_of_primacy(self.namespace, self.instance)


@dataclass(frozen=True)
class Job:
    """A conditional write of the Lease.

    Attributes:
        body: The object to write. It has the resourceVersion that the decision was based on, so the write fails if the
            Lease has changed since.
        done: Called on success with the time just before the request was sent, and the written Lease.
    """

    body: Object
    done: Callable[[float, PrimaryLease], None]


class LeaseClient:
    """The cached Lease and the threads that read and write it.

    `run` and `follow` each need a thread. `submit` and the attributes, which `state.LeaseState` documents, are
    thread-safe and do not block.
    """

    def __init__(
        self,
        place: Place,
        timing: Timing,
        *,
        api: Callable[[], Api],
        clock: Clock,
        log: Log,
        news: Callable[[], None],
    ) -> None:
        """Store the dependencies.

        `api` creates the API client on one of the threads and may raise KubeError. `news` is called after each change.
        """
        self._place = place
        self._now = clock
        self._timing = timing
        self._make_api = api
        self._api: Api | None = None
        self._log = log
        self._on_change = news
        self._lock = threading.RLock()
        self._work = threading.Event()
        self._job: Job | None = None
        self._last_warning = ""
        self.busy = False
        self.seen: Seen | None = None
        self.anew: PrimaryLease | None = None
        self.handed_since: float | None = None
        self.heard_at = self.in_touch_since = self.renewed_at = self.tried_at = self.doubtful_until = float("-inf")
        self._polled_at = float("-inf")

    @property
    def in_touch(self) -> bool:
        """Return whether the API server responded recently."""
        return self._now() - self.heard_at < self._max_gap_s

    @property
    def _max_gap_s(self) -> float:
        """Return the longest normal gap between responses, in seconds. Even an idle Lease is polled every `REST_S`."""
        return max(REST_S, 1.5 * self._timing.renew_s) + ANSWER_S + POLL_S

    def _record_response(self) -> None:
        now = self._now()
        if now - self.heard_at >= self._max_gap_s:
            self.in_touch_since = now
        self.heard_at = now

    def submit(self, job: Job) -> bool:
        """Queue a write of the Lease; return False if another write is in flight."""
        with self._lock:
            if self.busy:
                return False
            self.busy, self._job, self.tried_at = True, job, self._now()
        self._work.set()
        return True

    def run(self, stopping: threading.Event) -> None:
        """Send queued writes, and poll the Lease when the watch is quiet, until `stopping` is set."""
        while not stopping.is_set():
            self.step()
            self._work.wait(max(0.01, min(POLL_S, self._next_poll_at() - self._now())))
            self._work.clear()

    def step(self) -> None:
        """Send the queued write, or read the Lease if a poll is due. Blocks on the API server."""
        with self._lock:
            job = self._job
        if job is not None:
            try:
                self._write(job)
            finally:
                with self._lock:
                    self._job, self.busy = None, False
                self._on_change()
        elif self._now() >= self._next_poll_at():
            self._poll()

    def follow(self, stopping: threading.Event) -> None:
        """Watch the Lease until `stopping` is set. Raises RuntimeError if the watch thread dies."""
        from valkeyctl.kube.client import Follow  # noqa: PLC0415 - deferred so that the server starts first

        while (api := self._connected()) is None:
            if stopping.wait(POLL_S):
                return
        place = self._place
        watch = Follow(
            api,
            path_of_primacy(place.namespace),
            primary_lease_name(place.instance),
            seen=lambda obj: None if obj is None else self.note(obj),
            failed=self._failed,
            pause_s=(POLL_S, REST_S),
        )
        thread = threading.Thread(target=watch.run, name="primacy-watch", daemon=True)
        thread.start()
        while not stopping.wait(1.0):
            if not thread.is_alive():
                raise RuntimeError("the watch of the Lease ended")
        watch.stop()

    # --- Internals ---------------------------------------------------------------------------------------------------

    def _next_poll_at(self) -> float:
        """Return the time of the next poll. The watch delivers every renewal, so poll only when one is overdue."""
        pause_s = POLL_S
        cached = self.seen
        if cached is not None and (cached.lease.holder is None or self._now() - cached.since > 4 * cached.take_s):
            pause_s = REST_S
        quiet_until = float("-inf") if cached is None else cached.since + 1.5 * self._timing.renew_s
        return max(self._polled_at + pause_s, quiet_until)

    def _poll(self) -> None:
        from valkeyctl.kube.errors import KubeError  # noqa: PLC0415

        api, before = self._connected(), self.seen
        self._polled_at = self._now()
        if api is None:
            return
        try:
            obj = api.find(self._place.lease)
            if obj is None:
                self._handle_missing(api)
                return
            self.note(obj, before=before)
        except KubeError as error:
            self._failed(error)
        else:
            self._last_warning = ""

    def _handle_missing(self, api: Api) -> None:
        """Handle a missing Lease: prepare a replacement, unless automatic failover is no longer configured."""
        from valkeyctl.kube.desired_state import read_desired_state  # noqa: PLC0415

        self._record_response()
        place = self._place
        state = read_desired_state(api, place.namespace, place.instance)
        if state is None or state.automatic_failover_s is None:
            self.anew = None
            return
        replacement = new_primacy(place.namespace, place.instance, state.owner, duration_s=state.automatic_failover_s)
        self.anew = parse_primacy(replacement, place.instance)
        self._warn_once("the Lease was deleted: the primary makes it anew, and where there is none, `pulumi up` does")
        self._on_change()

    def _write(self, job: Job) -> None:
        from valkeyctl.kube.errors import ApiConflict, ApiInvalid, KubeError  # noqa: PLC0415

        api = self._connected()
        if api is None:
            return
        sent_at = self.tried_at = self._now()
        try:
            obj = api.replace(self._place.lease, job.body)
        except (ApiConflict, ApiInvalid):
            # The Lease was modified, deleted or recreated since it was read.
            self._poll()
        except KubeError as error:
            self._failed(error)
        else:
            self.note(obj)
            job.done(sent_at, parse_primacy(obj, self._place.instance))

    def note(self, known: Object, *, before: Seen | None = None) -> None:
        """Cache a Lease object from the API server, unless it is not newer than the cached one.

        Watch events can arrive late, so an older resourceVersion is normally ignored. A direct read is different:
        `before` is the cached Lease from when the read began. If the cache has not changed since, an older version
        means that the API server's store was restored from a backup. That version is accepted, and `doubtful_until`
        blocks promotion until the deadline of any later holder has passed.
        """
        now, lease = self._now(), parse_primacy(known, self._place.instance)
        with self._lock:
            self._record_response()
            self.anew, last = None, self.seen
            current = Seen(lease, now)
            if last is not None and not _is_newer(lease.version, last.lease.version):
                if last is not before or lease.version == last.lease.version:
                    return
                self.doubtful_until = now + max(last.take_s, current.take_s)
                self._log.warning(SOURCE, "the API server has an older Lease than before, and that counts from now on")
            is_target = lease.holder == self._place.me and lease.yielding is not None
            same = last is not None and last.lease.yielding == lease.yielding
            self.handed_since = (self.handed_since if same and self.handed_since else now) if is_target else None
            self.seen = current
        self._on_change()

    def _connected(self) -> Api | None:
        from valkeyctl.kube.errors import KubeError  # noqa: PLC0415

        if self._api is None:
            try:
                self._api = self._make_api().hasty(ANSWER_S)
            except KubeError as error:
                self._failed(error)
        return self._api

    def _failed(self, error: KubeError) -> None:
        self._warn_once(f"the Lease can't be read or written: {error}")

    def _warn_once(self, text: str) -> None:
        if text != self._last_warning:
            self._last_warning = text
            self._log.warning(SOURCE, text)


def _is_newer(version: str, than: str) -> bool:
    """Return whether one resourceVersion is later than another. A watch event can be older than a direct read.

    Source: https://kubernetes.io/docs/reference/using-api/api-concepts/#resource-versions (they grow as numbers).
    """
    if version.isdigit() and than.isdigit():
        return int(version) > int(than)
    return version != than
