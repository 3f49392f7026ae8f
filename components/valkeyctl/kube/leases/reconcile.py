"""The reconcile Lease, which allows one reconcile per instance at a time.

The holder renews the Lease every few seconds. A waiter considers it expired when it has not changed for its duration,
measured on the waiter's monotonic clock, so expiry never compares the clocks of two machines. Acquisition is
conditional on the resourceVersion that was read, so only one of two contenders succeeds. If the holder was killed on
this machine, its lock file reveals that (see `holder`) and the Lease is acquired immediately.

`pulumi up` preempts an agent by writing a release request to an annotation. The agent finds the request at its next
renewal, stops before its next step and releases the Lease. Agents then leave the Lease to the requester for up to
`RELEASE_REQUEST_TTL_S`.
"""

import threading
import time
from collections.abc import Generator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from valkeyctl.dataplane.errors import ReconcileInterruptedError
from valkeyctl.dataplane.operation import SILENT, Operation
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError, ApiError, ApiNotFoundError, KubeError, LeaseHeldError
from valkeyctl.kube.api.objects import Object, age_s, annotation_of, path_of, timestamp
from valkeyctl.kube.labels import CLUSTER, OWNER_ANNOTATION, instance_labels
from valkeyctl.kube.leases.holder import Holder, locked_holder, parse_holder, this_process
from valkeyctl.kube.leases.primary import API_VERSION, new_lease

HOLDER_ANNOTATION = "valkeyctl/holder"
#: The identity of a process that requests the release of the Lease. Removed whenever the Lease is acquired.
RELEASE_REQUEST_ANNOTATION = "valkeyctl/release-request"
#: The holder identity, if the holder is an agent. An agent releases the Lease when another process requests it.
AGENT_ANNOTATION = "valkeyctl/agent-holder"
#: How long an agent honors a release request, on its own clock. Limited because the requester may have died.
RELEASE_REQUEST_TTL_S = 10.0
#: Stored instead of `leaseTransitions` if another process held or requested the Lease at the last attempt.
_HELD = -1
_MAX_TRUSTED_DURATION_S = 60.0
_RESUME_REMEDY = "Run `pulumi up` again; it resumes where it stopped."
#: The timeout of a renewal, as a fraction of the Lease duration. A connection that a NAT or VPN silently dropped never
#: responds, and a retry must fit in before the Lease expires.
_RENEWAL_TIMEOUT_FRACTION = 0.45
#: The clock skew between machines that `held_by` tolerates.
_MAX_CLOCK_SKEW_S = 60.0


@dataclass(frozen=True)
class LockTiming:
    """The timing of the reconcile Lease, in seconds.

    Attributes:
        duration_s: A holder that does not renew for this long is considered dead.
        heartbeat_s: The interval between renewals.
        wait_s: How long to wait for a live holder.
        agent_wait_s: How long to wait for an agent, which finishes its current step before it releases the Lease.
        poll_s: The interval between polls while waiting, and between retries of a failed renewal.
    """

    duration_s: int = 10
    heartbeat_s: float = 2.5
    wait_s: float = 6.0
    agent_wait_s: float = 40.0
    poll_s: float = 0.2


#: An agent renews often, to notice a release request quickly. Its Lease is short because its node may be lost, but
#: outlasts two slow writes and the heartbeat between them.
AGENT_TIMING = LockTiming(duration_s=8, heartbeat_s=0.8)


@dataclass(frozen=True)
class LeaseRequest:
    """A request for an instance's Lease. `by_agent` is true for an agent, which `pulumi up` can preempt."""

    namespace: str
    instance: str
    owner: str
    holder: Holder
    timing: LockTiming
    by_agent: bool = False

    @property
    def collection(self) -> str:
        """The API path of the namespace's Leases."""
        return path_of(API_VERSION, "leases", self.namespace)

    @property
    def path(self) -> str:
        """The API path of the instance's Lease."""
        return f"{self.collection}/{self.instance}"


class Lease:
    """An acquired Lease, which a background thread renews. Call `check` to verify that it is still held."""

    def __init__(self, api: Api, claim: LeaseRequest, body: Object, valid_from: float) -> None:
        self.holder = claim.holder
        self._path = claim.path
        self._body = body
        self._timing = claim.timing
        self._api = api.with_timeout(_RENEWAL_TIMEOUT_FRACTION * claim.timing.duration_s)
        self._valid_until = valid_from + claim.timing.duration_s
        self._lost_reason = ""
        self._preemptible = claim.by_agent
        self._requested_by = _requester_of(body)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._renew_loop, name="lease", daemon=True)
        self._thread.start()

    def check(self) -> None:
        """Raise ReconcileInterruptedError if the holder must stop working. Sends no request.

        The holder must stop if the Lease was lost or was not renewed within its duration. An agent must also stop if
        another process has requested the Lease.
        """
        if self._lost_reason:
            raise ReconcileInterruptedError(self._lost_reason, remedy=_RESUME_REMEDY)
        if self._preemptible and self._requested_by:
            raise ReconcileInterruptedError(f"preempted by {self._requested_by}, which requested the Lease")
        if time.monotonic() >= self._valid_until:
            raise ReconcileInterruptedError(
                f"the Lease could not be renewed for {self._timing.duration_s} s",
                cause="the API server did not respond",
                remedy=_RESUME_REMEDY,
            )

    def release(self) -> None:
        """Stop renewing and release the Lease. Idempotent. If the release fails, the Lease is left to expire."""
        if self._stop.is_set():
            return
        self._stop.set()
        self._thread.join(timeout=15)
        if self._lost_reason:
            return
        for _ in range(2):  # Retry once, because a concurrent release request causes a conflict.
            spec = {**self._body["spec"], "holderIdentity": "", "renewTime": timestamp(microseconds=True)}
            try:
                self._api.replace(self._path, {**self._body, "spec": spec})
            except ApiConflictError:
                if self._is_still_held():
                    continue
            except KubeError:
                pass
            return

    def _renew_loop(self) -> None:
        pause_s = self._timing.heartbeat_s
        while not self._stop.wait(pause_s):
            sent_at = time.monotonic()
            pause_s = self._timing.heartbeat_s
            try:
                self._body = self._api.replace(self._path, _renewed(self._body))
            except ApiConflictError, ApiNotFoundError:
                # Another process annotated, acquired or deleted the Lease. If it is still ours, renew it immediately.
                if not self._is_still_held():
                    return
                with suppress(KubeError):
                    self._body = self._api.replace(self._path, _renewed(self._body))
                    self._valid_until = sent_at + self._timing.duration_s
                continue
            except KubeError:
                pause_s = self._timing.poll_s
                continue
            self._valid_until = sent_at + self._timing.duration_s

    def _is_still_held(self) -> bool:
        try:
            current = self._api.find(self._path)
        except KubeError:
            return True
        if current is None:
            self._lost_reason = "the Lease was deleted while it was held"
            return False
        identity = (current.get("spec") or {}).get("holderIdentity")
        if identity != self.holder.identity:
            self._lost_reason = f"the Lease was taken over by {identity or 'a process that has since released it'}"
            return False
        self._body = current
        self._requested_by = _requester_of(current)
        return True


@contextmanager
def hold(
    api: Api,
    namespace: str,
    instance: str,
    *,
    owner: str,
    purpose: str,
    timing: LockTiming | None = None,
    operation: Operation = SILENT,
) -> Generator[Lease]:
    """Hold and renew the instance's Lease for the duration of the block, then release it.

    The Lease is acquired immediately if it is absent or released, or if its holder died on this machine. An agent that
    holds it is asked to release it. Any other live holder is awaited for `timing.wait_s`, and a holder that has
    stopped renewing until the Lease expires. `operation` may interrupt before each attempt.

    Raises:
        LeaseHeldError: A live holder did not release the Lease in time. The message names the holder.
    """
    with locked_holder(purpose) as holder:
        claim = LeaseRequest(namespace, instance, owner, holder, timing or LockTiming())
        lease = acquire(api, claim, operation=operation)
        try:
            yield lease
        finally:
            lease.release()


def acquire(
    api: Api,
    claim: LeaseRequest,
    *,
    operation: Operation = SILENT,
) -> Lease:
    """Acquire the Lease as `hold` does. The caller must release it."""
    observer = _LeaseObserver(claim.timing)
    while True:
        operation.check_interrupted()
        sent_at = time.monotonic()
        current = api.find(claim.path)
        try:
            if current is None:
                new = _new_lease(claim.namespace, claim.instance, claim.owner)
                body = api.create(claim.collection, _acquired(new, claim, is_new=True))
                return Lease(api, claim, body, sent_at)
            if observer.is_free(current):
                body = api.replace(claim.path, _acquired(current, claim))
                return Lease(api, claim, body, sent_at)
            if is_held_by_agent(current) and _requester_of(current) != claim.holder.identity:
                request_patch = {"metadata": {"annotations": {RELEASE_REQUEST_ANNOTATION: claim.holder.identity}}}
                requested = api.merge_lease(claim.path, request_patch)
                observer.record_own_write(current, requested)
        except ApiConflictError:
            continue  # Another process wrote first. Read the Lease again.
        except ApiNotFoundError as error:
            if current is None:
                raise ApiError(
                    f"cannot create Lease {claim.instance}", cause=f"namespace {claim.namespace} does not exist"
                ) from error
            continue
        observer.wait(current, claim.instance, operation)


class AgentLock:
    """An agent's non-blocking attempts to acquire the Lease. Tracks the Lease's state between attempts."""

    def __init__(self, api: Api, namespace: str, instance: str, *, pod: str, timing: LockTiming = AGENT_TIMING) -> None:
        self._api = api
        self._claim = LeaseRequest(namespace, instance, "", this_process(f"agent {pod}"), timing, by_agent=True)
        self._observer = _LeaseObserver(timing)
        self._requester = ""
        self._requested_at = 0.0
        self._last_transitions: int | None = None

    def try_acquire(self, *, after_others: bool) -> Lease | None:
        """Acquire the Lease if it is free and no other process has requested it. Returns None otherwise.

        If `after_others` is false, also return None if another process has held the Lease since this agent's previous
        attempt. That process has already observed and reported the problem.

        Raises:
            ApiNotFoundError: The Lease does not exist (see `ensure_lease`).
            KubeError: Another API request failed.
        """
        sent_at = time.monotonic()
        current = self._api.get(self._claim.path)
        free = self._observer.is_free(current) and not self._is_requested(current, sent_at)
        previous = self._last_transitions
        self._last_transitions = _transitions(current) if free else _HELD
        if not free or not (after_others or previous in (None, self._last_transitions)):
            return None
        try:
            body = self._api.replace(self._claim.path, _acquired(current, self._claim))
        except ApiConflictError:
            return None
        self._last_transitions = _transitions(body)
        return Lease(self._api, self._claim, body, sent_at)

    @property
    def held_by_others(self) -> bool:
        """Whether another process held or had requested the Lease at the last attempt."""
        return self._last_transitions == _HELD

    def is_still_held(self) -> bool:
        """Return whether the Lease was `held_by_others`, and is neither released nor expired. Raises KubeError."""
        if not self.held_by_others:
            return False
        current = self._api.find(self._claim.path)
        return current is not None and not self._observer.is_free(current)

    def _is_requested(self, current: Object, now: float) -> bool:
        requester = _requester_of(current)
        if requester != self._requester:
            self._requester = requester
            self._requested_at = now
        return bool(requester) and now - self._requested_at < RELEASE_REQUEST_TTL_S


def ensure_lease(api: Api, namespace: str, instance: str, owner: str, *, architecture: str = CLUSTER) -> None:
    """Create the Lease without a holder if it does not exist. Idempotent. Agents also call this."""
    path = path_of(API_VERSION, "leases", namespace, instance)
    if api.find(path) is None:
        with suppress(ApiConflictError):
            api.apply(path, _new_lease(namespace, instance, owner, architecture))


def is_held_by_agent(lease: Object) -> bool:
    """Return whether the current holder is an agent, which releases the Lease on request."""
    agent = annotation_of(lease, AGENT_ANNOTATION)
    return bool(agent) and agent == (lease.get("spec") or {}).get("holderIdentity")


def held_by(lease: Object) -> str:
    """Return a description of the holder, or "" if there is no holder or it appears to be dead. For display only.

    A killed holder stays in the Lease until another process acquires it, which may take days. This function therefore
    estimates expiry from `renewTime` and the local wall clock.
    """
    spec: dict[str, Any] = lease.get("spec") or {}
    if not spec.get("holderIdentity") or _holder_is_dead(lease):
        return ""
    expired = age_s(spec.get("renewTime")) > float(spec.get("leaseDurationSeconds") or 0) + _MAX_CLOCK_SKEW_S
    return "" if expired else _describe_holder(lease)


def _describe_holder(lease: Object) -> str:
    """Return "agent cache-s0-0", "`pulumi up` of … (ann@laptop, pid 7)", or a foreign `holderIdentity`."""
    if (holder := _holder_of(lease)) is None:
        return str(lease["spec"]["holderIdentity"])
    process = "" if is_held_by_agent(lease) else f" ({holder.user}@{holder.host}, pid {holder.pid})"
    return f"{holder.purpose}{process}"


def _holder_of(lease: Object) -> Holder | None:
    """Return the holder in the annotation, unless that is left over from an earlier holder."""
    holder = parse_holder(annotation_of(lease, HOLDER_ANNOTATION))
    return holder if holder is not None and holder.identity == lease["spec"].get("holderIdentity") else None


def _holder_is_dead(lease: Object) -> bool:
    """Return whether the current holder is a process on this machine that has died."""
    return (holder := _holder_of(lease)) is not None and holder.is_dead()


def _requester_of(lease: Object) -> str:
    return annotation_of(lease, RELEASE_REQUEST_ANNOTATION)


def _transitions(lease: Object) -> int:
    return int((lease.get("spec") or {}).get("leaseTransitions") or 0)


class _LeaseObserver:
    """A waiter's record of the changes to a Lease that another process holds."""

    def __init__(self, timing: LockTiming) -> None:
        self._timing = timing
        self._started_at = time.monotonic()
        self._version: object = None
        self._changed_at = self._started_at
        self._renewals = -1
        self._reported_at = float("-inf")

    def is_free(self, lease: Object) -> bool:
        """Return whether the Lease is released, held by a dead local process, or unchanged for its duration."""
        spec: dict[str, Any] = lease.get("spec") or {}
        if not spec.get("holderIdentity") or _holder_is_dead(lease):
            return True
        now = time.monotonic()
        if lease["metadata"].get("resourceVersion") != self._version:
            self._version = lease["metadata"].get("resourceVersion")
            self._changed_at = now
            self._renewals += 1
        duration_s = float(spec.get("leaseDurationSeconds") or self._timing.duration_s)
        return now - self._changed_at >= min(duration_s, _MAX_TRUSTED_DURATION_S)

    def record_own_write(self, before: Object, after: Object) -> None:
        """Record the waiter's own write, so that it is not mistaken for a renewal by the holder."""
        if before["metadata"].get("resourceVersion") == self._version:
            self._version = after["metadata"].get("resourceVersion")

    def wait(self, lease: Object, instance: str, operation: Operation) -> None:
        """Sleep for one poll interval. Raises LeaseHeldError after the timeout if the holder was seen to renew."""
        spec: dict[str, Any] = lease.get("spec") or {}
        holder = _describe_holder(lease)
        since = spec.get("acquireTime")
        now = time.monotonic()
        timeout_s = self._timing.agent_wait_s if is_held_by_agent(lease) else self._timing.wait_s
        if self._renewals > 0 and now - self._started_at >= timeout_s:
            duration_s = spec.get("leaseDurationSeconds")
            raise LeaseHeldError(
                f"instance {instance} is locked by {holder}",
                cause=f"the Lease was acquired at {since}, was last renewed at {spec.get('renewTime')}, and expires "
                f"{duration_s} s after each renewal",
                remedy="Wait for that operation to finish, then run the command again.",
            )
        if now - self._reported_at >= 1:
            self._reported_at = now
            suffix = "; requested its release" if is_held_by_agent(lease) else ""
            operation.progress(f"waiting for Lease {instance}, held by {holder} since {since}{suffix}")
        time.sleep(self._timing.poll_s)


def _new_lease(namespace: str, instance: str, owner: str, architecture: str = CLUSTER) -> Object:
    return new_lease(namespace, instance, owner, instance_labels(instance, architecture), LockTiming.duration_s)


def _acquired(current: Object, claim: LeaseRequest, *, is_new: bool = False) -> Object:
    """Return the Lease with the claim's holder. An agent leaves the owner annotation unchanged."""
    stale = (RELEASE_REQUEST_ANNOTATION, AGENT_ANNOTATION)
    now = timestamp(microseconds=True)
    kept: dict[str, str] = {k: v for k, v in (current["metadata"].get("annotations") or {}).items() if k not in stale}
    owner = {OWNER_ANNOTATION: claim.owner} if claim.owner else {}
    agent = {AGENT_ANNOTATION: claim.holder.identity} if claim.by_agent else {}
    annotations = {**kept, **owner, **agent, HOLDER_ANNOTATION: claim.holder.as_json()}
    spec = {
        "holderIdentity": claim.holder.identity,
        "leaseDurationSeconds": claim.timing.duration_s,
        "acquireTime": now,
        "renewTime": now,
        "leaseTransitions": 0 if is_new else _transitions(current) + 1,
    }
    return {**current, "metadata": {**current["metadata"], "annotations": annotations}, "spec": spec}


def _renewed(body: Object) -> Object:
    return {**body, "spec": {**body["spec"], "renewTime": timestamp(microseconds=True)}}
