"""Reads and writes of the primary Lease, on threads that may block on the API server.

No other part of Lease failover waits for the API server, so deadlines are enforced even when it does not respond.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass

from valkeyctl.agent import counters
from valkeyctl.agent.failover.lease.fencing import Timing
from valkeyctl.agent.failover.lease.state import ObservedLease
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import ChangeLog
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.wait import Clock
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError, ApiInvalidError, KubeError
from valkeyctl.kube.api.objects import Object, with_added
from valkeyctl.kube.api.watch import ObjectWatch
from valkeyctl.kube.labels import primary_lease_name
from valkeyctl.kube.leases.primary import (
    HolderIdentity,
    PrimaryLease,
    new_primary_lease,
    parse_primary_lease,
    primary_lease_path,
)
from valkeyctl.kube.records.desired_state import read_desired_state

READ_TIMEOUT_S = 2.0
"""Timeout of a read, in seconds. It is short, because a queued write waits for it."""
POLL_S = 0.5
"""Seconds between reads of a Lease whose renewal is overdue."""
IDLE_INTERVAL_S = 5.0
"""Seconds between reads of a Lease that has no holder or expired long ago."""
SOURCE = "lease"


@dataclass(frozen=True)
class LeaseWrite:
    """A conditional write of the Lease.

    Attributes:
        body: The object to write. It has the resourceVersion that the decision was based on, so the write fails if the
            Lease has changed since.
        done: Called on success with the time just before the request was sent, and the written Lease.
        is_renewal: Whether this Pod holds the Lease already, and keeps it.
        starts_switchover: Whether this Pod passes the Lease on, while its server remains the primary.
    """

    body: Object
    done: Callable[[float, PrimaryLease], None] = lambda _sent_at, _written: None
    is_renewal: bool = False
    starts_switchover: bool = False


class LeaseClient:
    """The cached Lease and the threads that read and write it.

    `run` and `follow` each need a thread. `submit` and the attributes, which `state.LeaseState` documents, are
    thread-safe and do not block.
    """

    def __init__(self, local: LocalMember, me: HolderIdentity, timing: Timing, clock: Clock) -> None:
        self.me = me
        self.timing = timing
        self.changed = threading.Event()
        """Set after each change of the attributes. The HA loop waits for it, and clears it."""
        self._local = local
        self._env = local.environment
        self._log = local.log
        self._now = clock.now
        self._api: Api | None = None
        self._path = primary_lease_path(self._env.namespace, self._env.instance)
        self._lock = threading.RLock()
        self._work = threading.Event()
        self._pending: LeaseWrite | None = None
        self._changes = ChangeLog(local.log, SOURCE)
        self.busy = False
        self.observed: ObservedLease | None = None
        self.replacement: PrimaryLease | None = None
        self.switchover_since: float | None = None
        self.last_response_at = float("-inf")
        self.api_reachable_since = float("-inf")
        self.renewed_at = float("-inf")
        self.tried_at = float("-inf")
        self.write_s = 0.0
        self.rolled_back_until = float("-inf")
        self._polled_at = float("-inf")
        self._other_renewed_at: float | None = None

    @property
    def renewal_overdue_s(self) -> float:
        """Return the seconds since another member last renewed the Lease, or 0 within half of the Lease duration.

        The value keeps growing after this Pod has acquired the Lease, so it is still valid at the promotion.
        """
        age_s = 0.0 if self._other_renewed_at is None else self._now() - self._other_renewed_at
        return age_s if age_s > self.timing.duration_s / 2 else 0.0

    @property
    def api_reachable(self) -> bool:
        """Return whether the API server responded recently."""
        return self._now() - self.last_response_at < self._max_gap_s

    @property
    def is_starting_switchover(self) -> bool:
        """Return whether the write that starts a switchover is in flight."""
        write = self._pending
        return write is not None and write.starts_switchover

    @property
    def _max_gap_s(self) -> float:
        """Return the longest normal gap between responses, in seconds. Even an idle Lease is polled."""
        return max(IDLE_INTERVAL_S, 1.5 * self.timing.renew_s) + READ_TIMEOUT_S + POLL_S

    def _record_response(self) -> None:
        now = self._now()
        if now - self.last_response_at >= self._max_gap_s:
            self.api_reachable_since = now
        self.last_response_at = now

    def submit(self, write: LeaseWrite) -> bool:
        """Queue a write of the Lease; return False if another write is in flight."""
        with self._lock:
            if self.busy:
                return False
            self.busy, self._pending, self.tried_at = True, write, self._now()
        self._work.set()
        return True

    def run(self, worker: Worker) -> None:
        """Send queued writes, and poll the Lease when the watch is quiet, until the agent stops."""
        while worker.keep_running():
            self.step()
            self._work.wait(max(0.01, min(POLL_S, self._next_poll_at() - self._now())))
            self._work.clear()

    def step(self) -> None:
        """Send the queued write, or read the Lease if a poll is due. Blocks on the API server."""
        with self._lock:
            write = self._pending
        if write is not None:
            try:
                self._write(write)
            finally:
                with self._lock:
                    self._pending = None
                    self.busy = False
                self.changed.set()
        elif self._now() >= self._next_poll_at():
            self._poll()

    def follow(self, worker: Worker) -> None:
        """Watch the Lease until the agent stops. Raises RuntimeError if the watch thread dies."""
        while (api := self._connected()) is None:
            if not worker.keep_running(POLL_S):
                return
        env = self._env
        watch = ObjectWatch(
            api,
            primary_lease_path(env.namespace),
            primary_lease_name(env.instance),
            on_change=lambda obj: None if obj is None else self.update_cache(obj),
            on_error=self._failed,
            backoff_s=(POLL_S, IDLE_INTERVAL_S),
        )
        thread = threading.Thread(target=watch.run, name="lease-watch", daemon=True)
        thread.start()
        while worker.keep_running(1.0):
            if not thread.is_alive():
                raise RuntimeError("the Lease watch thread exited")
        watch.stop()

    def _next_poll_at(self) -> float:
        """Return the time of the next poll. The watch delivers every renewal, so poll only when one is overdue."""
        pause_s = POLL_S
        cached = self.observed
        if cached is not None and (cached.lease.holder is None or self._now() - cached.since > 4 * cached.expiry_s):
            pause_s = IDLE_INTERVAL_S
        quiet_until = float("-inf") if cached is None else cached.since + 1.5 * self.timing.renew_s
        return max(self._polled_at + pause_s, quiet_until)

    def _poll(self) -> None:
        api = self._connected()
        before = self.observed
        self._polled_at = self._now()
        if api is None:
            return
        try:
            obj = api.find(self._path)
            if obj is None:
                self._handle_missing(api)
                return
            self.update_cache(obj, before=before)
        except KubeError as error:
            self._failed(error)
        else:
            self._changes.last = ""

    def _handle_missing(self, api: Api) -> None:
        """Handle a missing Lease: prepare a replacement, unless automatic failover is no longer configured."""
        self._record_response()
        env = self._env
        state = read_desired_state(api, env.namespace, env.instance)
        if state is None or (duration_s := state.automatic_failover_s) is None:
            self.replacement = None
            return
        replacement = new_primary_lease(env.namespace, env.instance, state.owner, duration_s=duration_s)
        replacement["metadata"] = with_added(replacement["metadata"], state.added_metadata)
        self.replacement = parse_primary_lease(replacement, env.instance)
        self._changes.write(
            "the Lease was deleted: the primary recreates it; if there is no primary, run `pulumi up`", warning=True
        )
        self.changed.set()

    def _write(self, write: LeaseWrite) -> None:
        api = self._connected()
        if api is None:
            return
        sent_at = self._now()
        self.tried_at = sent_at
        if write.is_renewal:
            counters.LEASE_RENEWALS.inc()
        try:
            obj = api.with_timeout(self.timing.write_timeout_s).replace(self._path, write.body)
        except ApiConflictError, ApiInvalidError:
            # The Lease was modified, deleted or recreated since it was read.
            if write.is_renewal:
                counters.LEASE_RENEWAL_ERRORS.inc()
            self._poll()
        except KubeError as error:
            if write.is_renewal:
                counters.LEASE_RENEWAL_ERRORS.inc()
            self._failed(error)
        else:
            self.write_s = min(self._now() - sent_at, self.timing.write_timeout_s)
            self.update_cache(obj)
            write.done(sent_at, parse_primary_lease(obj, self._env.instance))

    def update_cache(self, obj: Object, *, before: ObservedLease | None = None) -> None:
        """Cache a Lease object from the API server, unless it is not newer than the cached one.

        Watch events can arrive late, so an older resourceVersion is normally ignored. A direct read is different:
        `before` is the cached Lease from when the read began. If the cache has not changed since, an older version
        means that the API server's store was restored from a backup. That version is accepted, and `rolled_back_until`
        blocks promotion until the deadline of any later holder has passed.
        """
        now = self._now()
        lease = parse_primary_lease(obj, self._env.instance)
        with self._lock:
            self._record_response()
            self.replacement = None
            last = self.observed
            current = ObservedLease(lease, now)
            if last is not None and not _is_newer(lease.version, last.lease.version):
                if last is not before or lease.version == last.lease.version:
                    return
                self.rolled_back_until = now + max(last.expiry_s, current.expiry_s)
                self._log.warning(SOURCE, "accepting an older Lease resourceVersion: the API server was rolled back")
            is_target = lease.holder == self.me and lease.previous_holder is not None
            # The same holder may have taken the Lease back, and transferred it again, between two reads.
            same = (
                last is not None
                and last.lease.previous_holder == lease.previous_holder
                and last.lease.transitions == lease.transitions
            )
            if not is_target:
                self.switchover_since = None
            elif not same or not self.switchover_since:
                self.switchover_since = now
            if lease.holder not in (None, self.me):
                self._other_renewed_at = now
            self.observed = current
        self.changed.set()

    def _connected(self) -> Api | None:
        if self._api is None:
            try:
                self._api = self._local.api().with_timeout(READ_TIMEOUT_S)
            except KubeError as error:
                self._failed(error)
        return self._api

    def _failed(self, error: KubeError) -> None:
        self._changes.write(f"cannot read or write the Lease: {error.cause or error.what}", warning=True)


def _is_newer(version: str, than: str) -> bool:
    """Return whether one resourceVersion is later than another. A watch event can be older than a direct read.

    Source: https://kubernetes.io/docs/reference/using-api/api-concepts/#resource-versions (they grow as numbers).
    """
    if version.isdigit() and than.isdigit():
        return int(version) > int(than)
    return version != than
