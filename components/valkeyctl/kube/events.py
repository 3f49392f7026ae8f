"""Kubernetes Events on an instance's workloads, which record the applied steps even if `pulumi up` fails.

An Event's name is derived from its content, so a repetition increments `count` instead of adding an object. Agents
may only create Events, because RBAC cannot limit them to their own by name. The names of their Events therefore
include a timestamp.
"""

import hashlib
import threading
import time
from collections.abc import Collection, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field

from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError, KubeError
from valkeyctl.kube.api.objects import Object, path_of, timestamp
from valkeyctl.kube.labels import MANAGER
from valkeyctl.kube.pods.workloads import name_of, shard_of

NORMAL = "Normal"
WARNING = "Warning"
#: The limit on step Events per `EventRecorder`. Without it, a cluster of 128 shards would flood the namespace.
MAX_EVENTS = 64
#: Up to this many shards, a phase is recorded for every shard. Above it, only for the first.
MAX_SHARDS_WITH_PHASE_EVENTS = 12
_MAX_PARALLEL = 8


@dataclass
class EventRecorder:
    """A writer of one instance's Events. API errors are not raised, because they must not abort the operation.

    Attributes:
        create_only: The caller may not read or update existing Events.
        written: The number of attempted writes.
    """

    api: Api
    namespace: str
    instance: str
    workloads: Sequence[Object]
    create_only: bool = False
    written: int = 0
    _by_shard: dict[int | None, Object] = field(default_factory=dict[int | None, "Object"])
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def __post_init__(self) -> None:
        # Of a shard's Deployments, that of the lowest ordinal gets the Events.
        for workload in sorted(self.workloads, key=name_of):
            self._by_shard.setdefault(shard_of(name_of(workload), self.instance), workload)

    def step(self, message: str, shards: Collection[int] = ()) -> None:
        """Record an applied step on the workloads of the two lowest `shards`, or of shard 0 if there are none."""
        self._record(sorted(shards)[:2] or [0], NORMAL, "TopologyChanged", message)

    def steps(self, steps: Sequence[CompletedStep]) -> None:
        """Record the steps of one pass. Their requests are sent together, because each can cost a long round trip."""
        with ThreadPoolExecutor(max_workers=_MAX_PARALLEL) as pool:
            writes = [pool.submit(self.step, step.message, step.shards) for step in steps]
        for write in writes:
            write.result()

    def phase(self, phase: str, message: str, *, warning: bool) -> None:
        """Record that a phase was reached, as a Warning if `warning` is true."""
        shards = range(len(self._by_shard)) if len(self._by_shard) <= MAX_SHARDS_WITH_PHASE_EVENTS else range(1)
        # The final outcome is exempt from `MAX_EVENTS`.
        self._record(shards, WARNING if warning else NORMAL, phase, message, always=True)

    def warning(self, reason: str, message: str) -> None:
        """Record a Warning about the whole instance, on the workload of shard 0."""
        self._record([0], WARNING, reason, message, always=True)

    def _record(self, shards: Iterable[int], kind: str, reason: str, message: str, *, always: bool = False) -> None:
        for shard in shards:
            workload = self._by_shard.get(shard)
            with self._lock:
                if workload is None or (self.written >= MAX_EVENTS and not always):
                    continue
                self.written += 1
            with suppress(KubeError):
                record_event(
                    self.api, workload, kind=kind, reason=reason, message=message, create_only=self.create_only
                )


def record_event(
    api: Api, involved: Object, *, kind: str, reason: str, message: str, create_only: bool = False
) -> None:
    """Create an Event on the object `involved`, or increment the count of an identical one. Raises KubeError."""
    metadata = involved["metadata"]
    namespace = str(metadata["namespace"])
    text = message[:1000]
    digest = hashlib.sha256(f"{metadata['uid']} {kind} {reason} {text}".encode()).hexdigest()[:16]
    name = f"{metadata['name']}.{digest}" + (f".{time.time_ns() // 1_000_000:x}" if create_only else "")
    collection = path_of("v1", "events", namespace)
    now = timestamp()
    body: Object = {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": name, "namespace": namespace},
        "involvedObject": {
            "apiVersion": involved.get("apiVersion") or "apps/v1",
            "kind": involved.get("kind") or "StatefulSet",
            "name": metadata["name"],
            "namespace": namespace,
            "uid": metadata["uid"],
        },
        "type": kind,
        "reason": reason,
        "message": text,
        "source": {"component": MANAGER},
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
        "reportingComponent": MANAGER,
        "reportingInstance": MANAGER,
    }
    try:
        api.create(collection, body)
    except ApiConflictError:
        if create_only:
            return  # An identical Event was created in the same millisecond.
        path = f"{collection}/{name}"
        existing = api.find(path)
        if existing is not None:
            api.merge(path, {"count": int(existing.get("count") or 1) + 1, "lastTimestamp": now})
