"""Kubernetes Events on an instance's workloads, which record the applied steps even if `pulumi up` fails."""

import threading
from collections.abc import Collection, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field

from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.events import NORMAL, WARNING, record_event
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.pods.workloads import name_of, shard_of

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
