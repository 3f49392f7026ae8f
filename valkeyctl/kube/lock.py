"""The reconcile Lease, which allows one reconcile per instance at a time, and the identity of its holder."""

from __future__ import annotations

import contextlib
import datetime
import getpass
import json
import os
import socket
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, BinaryIO

from valkeyctl.dataplane.errors import Interrupted
from valkeyctl.kube.client import Api, Object, path_of
from valkeyctl.kube.errors import ApiConflict, ApiError, ApiNotFound, KubeError, LeaseHeld
from valkeyctl.kube.labels import CLUSTER, OWNER_ANNOTATION, instance_labels

# ----------------------------------------------------------------------------------------------------------------------
# The identity of a Lease holder, and detection of a holder that was killed on this machine.
#
# While `pulumi up` holds a Lease, it keeps an exclusive lock on an empty file in the temporary directory, named after
# its token. The operating system releases the lock when the process dies. A waiter that finds the file unlocked
# therefore knows that the holder ran here and is dead, and takes the Lease without waiting for it to expire (ADR 0004).
# This works on Linux, macOS and Windows, and is not misled by reused PIDs or equal host names.

if sys.platform == "win32":
    import msvcrt
else:
    import fcntl


@dataclass(frozen=True)
class Holder:
    """A process that holds or requests a Lease.

    `purpose` is for people, such as "up of acme/valkey/prod". `token` is unique and names the lock file.
    """

    user: str
    host: str
    pid: int
    purpose: str
    token: str

    @property
    def identity(self) -> str:
        """The Lease's `holderIdentity`."""
        return f"{self.user}@{self.host} pid {self.pid}, {self.purpose} [{self.token}]"

    def as_json(self) -> str:
        """Serialize the holder for the Lease's annotation."""
        return json.dumps(asdict(self), sort_keys=True)

    def is_gone(self) -> bool:
        """Return True only if the holder is certainly dead: its lock file exists here and is not locked."""
        # The token comes from an annotation, so it must not be able to name an arbitrary path.
        if not str(self.token).isalnum():
            return False
        try:
            with _lock_path(self.token).open("r+b") as file:
                _lock(file)
        except OSError:
            return False
        return True


def this_process(purpose: str) -> Holder:
    """Return this process as a holder with a new token. It has no lock file, so its Lease can only expire."""
    return Holder(_user(), socket.gethostname(), os.getpid(), purpose, uuid.uuid4().hex[:12])


@contextlib.contextmanager
def locked_holder(purpose: str) -> Generator[Holder, None, None]:
    """Yield this process as a holder whose death during the block is detectable on this machine.

    If the lock file cannot be created or locked, the holder works without one. A killed process leaves its file behind.
    """
    holder = this_process(purpose)
    with contextlib.ExitStack() as cleanup:
        try:
            path = _lock_path(holder.token)
            file = path.open("xb")
            # Callbacks run in reverse order. Windows cannot delete a file that is still open.
            cleanup.callback(_remove, path)
            cleanup.enter_context(file)
            _lock(file)
        except OSError:
            cleanup.close()  # An unlocked file would make a live holder appear dead.
        yield holder


def parse_holder(annotation: str | None) -> Holder | None:
    """Parse the Lease's holder annotation. Returns None if it is absent or malformed."""
    if not annotation:
        return None
    with contextlib.suppress(ValueError, TypeError):
        return Holder(**json.loads(annotation))
    return None


def _user() -> str:
    try:
        return getpass.getuser()
    except (ImportError, KeyError, OSError):  # A container's UID often has no entry in /etc/passwd.
        return "unknown" if sys.platform == "win32" else str(os.getuid())


def _lock_path(token: str) -> Path:
    return Path(tempfile.gettempdir()) / f"valkeyctl-lease-{token}.lock"


def _lock(file: BinaryIO) -> None:
    """Lock the file exclusively until it is closed. Raises OSError immediately if it is already locked."""
    if sys.platform == "win32":
        msvcrt.locking(file.fileno(), msvcrt.LK_NBLCK, 1)
    else:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)


def _remove(path: Path) -> None:
    # On Windows this fails while a waiter has the file open. A leftover empty file is harmless.
    with contextlib.suppress(OSError):
        path.unlink()


# ----------------------------------------------------------------------------------------------------------------------
# The Lease of an instance: one converge at a time, whoever runs it.
#
# A holder renews it every few seconds. It counts as stale when it has not changed for its duration as seen by the
# waiter's own monotonic clock: clocks of two machines are never compared. Every write names the resourceVersion that
# was read, so of two that take a Lease one gets it. A holder that was killed on this very machine is detected by its
# lock file (see `holder`), and its Lease is taken at once.
#
# An agent gives way to an `up`: that writes its wish into an annotation, the agent finds it at its next heartbeat,
# stops before its next step and releases. No agent takes a Lease that somebody wishes for, for as long as a wisher may
# need.

HOLDER_ANNOTATION = "valkeyctl/holder"
#: Who asks the present holder to give way. Gone as soon as somebody takes the Lease.
WISH_ANNOTATION = "valkeyctl/wish"
#: The holder identity, if the holder is an agent. An agent releases the Lease when another process requests it.
AGENT_ANNOTATION = "valkeyctl/agent-holder"
#: So long an agent leaves a Lease to its wisher, by the agent's own clock: the wisher may have died meanwhile.
WISH_KEPT_S = 10.0
#: In the place of a count of transitions: somebody held it at the last look, and will have looked after all.
_HELD = -1
_MAX_TRUSTED_DURATION_S = 60.0
#: So much of its duration a renewal waits for its answer: a connection that a NAT or VPN has silently dropped never
#: answers, and another try has to fit in before the Lease runs out.
_ANSWER_PART = 0.4
#: So much the clocks of two machines may differ where a person is told who works on an instance.
_CLOCKS_DIFFER_S = 60.0


@dataclass(frozen=True)
class Timing:
    """`duration_s`: silent for so long, a holder is taken for dead. `patience_s`: how long a live one is waited for.

    `agent_patience_s`: the same for an agent, which was asked to give way and ends the step that it is at first.
    """

    duration_s: int = 10
    heartbeat_s: float = 2.5
    patience_s: float = 6.0
    agent_patience_s: float = 20.0
    poll_s: float = 0.2


#: An agent renews often, so that it soon hears of a wish, and counts as dead soon: its Pod may be gone with its node.
AGENT_TIMING = Timing(duration_s=6, heartbeat_s=0.8)


@dataclass(frozen=True)
class Claim:
    """Whose Lease is wanted, and by whom. `by_agent` is true for an agent, which `pulumi up` can preempt."""

    namespace: str
    instance: str
    owner: str
    holder: Holder
    timing: Timing
    by_agent: bool = False

    @property
    def collection(self) -> str:
        """Where Leases of the namespace are created."""
        return path_of("coordination.k8s.io/v1", "leases", self.namespace)

    @property
    def path(self) -> str:
        """Where the instance's Lease is."""
        return f"{self.collection}/{self.instance}"


def _nobody(_line: str) -> None:
    pass


class Lease:
    """A Lease that is held. `check` says whether it still is."""

    def __init__(self, api: Api, claim: Claim, body: Object, valid_from: float) -> None:
        self.holder = claim.holder
        self._path, self._body, self._timing = claim.path, body, claim.timing
        self._api = api.hasty(_ANSWER_PART * claim.timing.duration_s)
        self._valid_until = valid_from + claim.timing.duration_s
        self._lost = ""
        self._gives_way = claim.by_agent
        self._wished_by = _wish_of(body)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._beat, name="lease", daemon=True)
        self._thread.start()

    def check(self) -> None:
        """Raises Interrupted once the Lease is lost, could not be renewed for its duration, or, for an agent, once
        somebody else wishes for it. Asks nobody.
        """
        if self._lost:
            raise Interrupted(self._lost, remedy="What was done is kept; run it again.")
        if self._gives_way and self._wished_by:
            raise Interrupted(f"it gives way to {self._wished_by}", remedy="What was done is kept.")
        if time.monotonic() >= self._valid_until:
            told = f"the Lease could not be renewed for {self._timing.duration_s} s: the API server does not answer"
            raise Interrupted(told, remedy="What was done is kept; run it again.")

    def release(self) -> None:
        """Ends the heartbeat and gives the Lease back. Idempotent; a Lease that cannot be given back runs out."""
        if self._stop.is_set():
            return
        self._stop.set()
        self._thread.join(timeout=15)
        if self._lost:
            return
        for _ in range(2):  # Somebody may write a wish just now: then once more, over what is read.
            spec = {**self._body["spec"], "holderIdentity": "", "renewTime": _now()}
            try:
                self._api.replace(self._path, {**self._body, "spec": spec})
            except ApiConflict:
                if self._still_ours():
                    continue
            except KubeError:
                pass
            return

    def _beat(self) -> None:
        pause_s = self._timing.heartbeat_s
        while not self._stop.wait(pause_s):
            asked, pause_s = time.monotonic(), self._timing.heartbeat_s
            try:
                self._body = self._api.replace(self._path, _renewed(self._body))
            except (ApiConflict, ApiNotFound):
                # Somebody else wrote: a note, a wish, or that it is theirs. What is still ours is renewed at once.
                if not self._still_ours():
                    return
                with suppress(KubeError):
                    self._body = self._api.replace(self._path, _renewed(self._body))
                    self._valid_until = asked + self._timing.duration_s
                continue
            except KubeError:
                pause_s = self._timing.poll_s
                continue
            self._valid_until = asked + self._timing.duration_s

    def _still_ours(self) -> bool:
        try:
            current = self._api.find(self._path)
        except KubeError:
            return True
        if current is None:
            self._lost = "the Lease was deleted while it was held"
            return False
        identity = (current.get("spec") or {}).get("holderIdentity")
        if identity != self.holder.identity:
            self._lost = f"the Lease was taken over by {identity or 'somebody who has released it'}"
            return False
        self._body = current
        self._wished_by = _wish_of(current)
        return True


@contextmanager
def hold(
    api: Api,
    namespace: str,
    instance: str,
    *,
    owner: str,
    purpose: str,
    timing: Timing | None = None,
    progress: Callable[[str], None] = _nobody,
    may_go_on: Callable[[], None] = lambda: None,
) -> Generator[Lease, None, None]:
    """Holds the instance's Lease for the block, with a heartbeat, and gives it back at its end.

    An absent or released Lease is taken at once, so is one whose holder died on this machine. An agent that holds it is
    asked to give way. For any other live holder it waits `timing.patience_s`, for a silent one until that is stale.
    Errors: LeaseHeld, saying who holds it since when.
    """
    with locked_holder(purpose) as holder:
        claim = Claim(namespace, instance, owner, holder, timing or Timing())
        lease = acquire(api, claim, progress=progress, may_go_on=may_go_on)
        try:
            yield lease
        finally:
            lease.release()


def acquire(
    api: Api,
    claim: Claim,
    *,
    progress: Callable[[str], None] = _nobody,
    may_go_on: Callable[[], None] = lambda: None,
) -> Lease:
    """See `hold`; the caller releases."""
    watch = _Watch(claim.timing)
    while True:
        may_go_on()
        asked = time.monotonic()
        current = api.find(claim.path)
        try:
            if current is None:
                body = api.create(claim.collection, _new(claim))
                return Lease(api, claim, body, asked)
            if watch.free(current):
                body = api.replace(claim.path, _taken(current, claim))
                return Lease(api, claim, body, asked)
            if holds_as_agent(current) and _wish_of(current) != claim.holder.identity:
                wish = {"metadata": {"annotations": {WISH_ANNOTATION: claim.holder.identity}}}
                watch.wrote(current, api.merge(claim.path, wish))
        except ApiConflict:
            continue  # Another one was faster: look who it is.
        except ApiNotFound as error:
            if current is None:
                raise ApiError(f"namespace {claim.namespace} does not exist, so there is no Lease to take") from error
            continue
        watch.wait(current, claim.instance, progress)


class AgentTurn:
    """One agent's tries to take the Lease: it never waits, and knows from one try to the next what it has seen."""

    def __init__(self, api: Api, namespace: str, instance: str, *, pod: str, timing: Timing = AGENT_TIMING) -> None:
        self._api = api
        self._claim = Claim(namespace, instance, "", this_process(f"agent {pod}"), timing, by_agent=True)
        self._watch = _Watch(timing)
        self._wish, self._wished_at = "", 0.0
        self._seen: int | None = None

    def take(self, *, after_others: bool) -> Lease | None:
        """The Lease, where it is free and nobody wishes for it; None where it is not ours to take now.

        `after_others` False: nor where anybody else has held it since this agent last did, or looked: who did has seen
        what is wrong, and told it. Errors: those of the API; ApiNotFound where there is no Lease (see `ensure_lease`).
        """
        asked = time.monotonic()
        current = self._api.get(self._claim.path)
        free = self._watch.free(current) and not self._is_wished_for(current, asked)
        seen, self._seen = self._seen, _transitions(current) if free else _HELD
        if not free or not (after_others or seen in (None, self._seen)):
            return None
        try:
            body = self._api.replace(self._claim.path, _taken(current, self._claim))
        except ApiConflict:
            return None
        self._seen = _transitions(body)
        return Lease(self._api, self._claim, body, asked)

    @property
    def held_by_others(self) -> bool:
        """Whether somebody else held it, or wished for it, at the last try."""
        return self._seen == _HELD

    def _is_wished_for(self, current: Object, now: float) -> bool:
        wish = _wish_of(current)
        if wish != self._wish:
            self._wish, self._wished_at = wish, now
        return bool(wish) and now - self._wished_at < WISH_KEPT_S


def ensure_lease(api: Api, namespace: str, instance: str, owner: str, *, architecture: str = CLUSTER) -> None:
    """Makes the Lease, held by nobody, where there is none; agents do so too. Idempotent."""
    claim = Claim(namespace, instance, owner, this_process("none"), Timing())
    if api.find(claim.path) is None:
        body = _new(claim)
        body["metadata"]["annotations"].pop(HOLDER_ANNOTATION)
        body["metadata"]["labels"] = instance_labels(instance, architecture)
        body["spec"] = {"holderIdentity": "", "leaseDurationSeconds": claim.timing.duration_s, "leaseTransitions": 0}
        with suppress(ApiConflict):
            api.apply(claim.path, body)


def holds_as_agent(lease: Object) -> bool:
    """Whether the present holder is an agent, which gives way when it is asked."""
    agent = (lease["metadata"].get("annotations") or {}).get(AGENT_ANNOTATION)
    return bool(agent) and agent == (lease.get("spec") or {}).get("holderIdentity")


def held_by(lease: Object) -> str:
    """Who holds a Lease, as far as one look can tell; "" where nobody does, or who did has ended. For people alone.

    A holder that was killed stands in it until somebody else wants it, which may be days.
    """
    spec: dict[str, Any] = lease.get("spec") or {}
    identity = str(spec.get("holderIdentity") or "")
    if not identity or _is_gone(lease):
        return ""
    with suppress(ValueError):
        renewed = datetime.datetime.fromisoformat(str(spec.get("renewTime")))
        silent_s = (datetime.datetime.now(tz=datetime.UTC) - renewed).total_seconds()
        if silent_s > float(spec.get("leaseDurationSeconds") or 0) + _CLOCKS_DIFFER_S:
            return ""
    return identity


def _is_gone(lease: Object) -> bool:
    """Whether the present holder is a process that has ended on this very machine."""
    known = parse_holder((lease["metadata"].get("annotations") or {}).get(HOLDER_ANNOTATION))
    return known is not None and known.identity == lease["spec"].get("holderIdentity") and known.is_gone()


def _wish_of(lease: Object) -> str:
    return str((lease["metadata"].get("annotations") or {}).get(WISH_ANNOTATION) or "")


def _transitions(lease: Object) -> int:
    return int((lease.get("spec") or {}).get("leaseTransitions") or 0)


class _Watch:
    """What one waiter has seen of a Lease that somebody else holds."""

    def __init__(self, timing: Timing) -> None:
        self._timing = timing
        self._began = time.monotonic()
        self._version: object = None
        self._changed_at = self._began
        self._renewals = -1
        self._told_at = float("-inf")

    def free(self, lease: Object) -> bool:
        """Whether it may be taken now: released, its holder gone from this machine, or silent for its duration."""
        spec: dict[str, Any] = lease.get("spec") or {}
        if not spec.get("holderIdentity"):
            return True
        if _is_gone(lease):
            return True
        now = time.monotonic()
        if lease["metadata"].get("resourceVersion") != self._version:
            self._version = lease["metadata"].get("resourceVersion")
            self._changed_at, self._renewals = now, self._renewals + 1
        stated = float(spec.get("leaseDurationSeconds") or self._timing.duration_s)
        return now - self._changed_at >= min(stated, _MAX_TRUSTED_DURATION_S)

    def wrote(self, before: Object, after: Object) -> None:
        """Takes note of what the waiter itself wrote: that is no sign of life of the holder."""
        if before["metadata"].get("resourceVersion") == self._version:
            self._version = after["metadata"].get("resourceVersion")

    def wait(self, lease: Object, instance: str, progress: Callable[[str], None]) -> None:
        """Waits a moment; raises LeaseHeld once patience is over and the holder has shown that it lives."""
        spec: dict[str, Any] = lease.get("spec") or {}
        holder, since = spec.get("holderIdentity"), spec.get("acquireTime")
        now = time.monotonic()
        patience_s = self._timing.agent_patience_s if holds_as_agent(lease) else self._timing.patience_s
        if self._renewals > 0 and now - self._began >= patience_s:
            stated = spec.get("leaseDurationSeconds")
            raise LeaseHeld(
                f"instance {instance} is being worked on by {holder}, since {since}; its Lease was renewed just now "
                f"({spec.get('renewTime')}) and runs {stated} s from each renewal",
                remedy="Wait until that has ended, then run this again.",
            )
        if now - self._told_at >= 1:
            self._told_at = now
            asked = " and was asked to give way" if holds_as_agent(lease) else ""
            progress(f"waiting for {holder}, which holds {instance} since {since}{asked}")
        time.sleep(self._timing.poll_s)


def _now() -> str:
    return datetime.datetime.now(tz=datetime.UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def _new(claim: Claim) -> Object:
    return {
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {
            "name": claim.instance,
            "namespace": claim.namespace,
            "labels": instance_labels(claim.instance),
            "annotations": _annotations(claim),
        },
        "spec": _spec(claim, transitions=0),
    }


def _annotations(claim: Claim) -> dict[str, str]:
    """Of a Lease that is taken. An agent leaves the owner as it is."""
    owner = {OWNER_ANNOTATION: claim.owner} if claim.owner else {}
    agent = {AGENT_ANNOTATION: claim.holder.identity} if claim.by_agent else {}
    return {**owner, **agent, HOLDER_ANNOTATION: claim.holder.as_json()}


def _taken(current: Object, claim: Claim) -> Object:
    metadata = dict(current["metadata"])
    stale = (WISH_ANNOTATION, AGENT_ANNOTATION)
    kept: dict[str, str] = {k: v for k, v in (metadata.get("annotations") or {}).items() if k not in stale}
    metadata["annotations"] = {**kept, **_annotations(claim)}
    transitions = int((current.get("spec") or {}).get("leaseTransitions") or 0) + 1
    return {**current, "metadata": metadata, "spec": _spec(claim, transitions)}


def _spec(claim: Claim, transitions: int) -> Object:
    now = _now()
    return {
        "holderIdentity": claim.holder.identity,
        "leaseDurationSeconds": claim.timing.duration_s,
        "acquireTime": now,
        "renewTime": now,
        "leaseTransitions": transitions,
    }


def _renewed(body: Object) -> Object:
    return {**body, "spec": {**body["spec"], "renewTime": _now()}}
