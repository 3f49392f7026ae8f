"""Ordinary events on full, busy caches with the default memory settings. The memory guard must not act in any.

The event `overload` then doubles the write rate for one drain after another, until the guard does act.
`TEST_VALKEY_VERSIONS` selects another version of Valkey, whose results have a folder of their own.
With `--keep`, each sample is saved at once, and this release's saved samples of other cases are kept.
"""

import os
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from dev.bench.cache_load import CacheLoad
from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import RESULTS, argument_parser, core_ms, print_sample, save, saved_samples
from dev.bench.table import Row, report
from tests.e2e.harness import direct
from tests.e2e.harness.environment import VERSION
from tests.e2e.harness.full_cache import CLUSTER, deploy_cache
from tests.e2e.harness.kube import Kube, KubeError, eventually
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.harness.scraping import Scraper
from tests.e2e.journeys import backups
from valkey_components.config.versions import DEFAULT_VERSION
from valkeyctl.kube.labels import MemoryEvent

WRITES_PER_S = 3000
OVERLOAD_RATES = (6000, 12_000, 24_000, 48_000)
OVERLOAD_S = 60
FILL_RATE = 30_000
TIMEOUT_S = 420
RESULT = "headroom" if VERSION == DEFAULT_VERSION else f"{VERSION}/headroom"


class Event(StrEnum):
    """The things that happen to an instance."""

    DRAIN_REPLICA = "drain-replica"
    DRAIN_PRIMARY = "drain-primary"
    ROLLOUT = "rollout"
    BACKUP = "backup"
    REWRITES = "rewrites"
    SCALE_OUT = "scale-out"
    OVERLOAD = "overload"


@dataclass(frozen=True)
class Case:
    """One deployment with one shard, and its events. It has volumes if they include AOF rewrites."""

    architecture: str
    limit_mib: int
    replicas: int
    events: tuple[Event, ...]

    @property
    def spec(self) -> dict[str, Any]:
        """Return the keys that differ from the defaults."""
        memory = f"{self.limit_mib}Mi"
        resources = {"requests": {"cpu": "100m", "memory": memory}, "limits": {"memory": memory}}
        spec: dict[str, Any] = {"replicas": self.replicas, "resources": resources}
        if Event.REWRITES in self.events:
            spec["persistence"] = {"size": f"{2 * self.limit_mib}Mi"}
        if Event.BACKUP in self.events:
            spec["backup"] = backups.SPEC
        return spec


_COMMON = (Event.DRAIN_REPLICA, Event.DRAIN_PRIMARY, Event.ROLLOUT, Event.BACKUP)
CASES = {
    "replica-256Mi": Case("replica", 256, 2, (Event.REWRITES, *_COMMON, Event.OVERLOAD)),
    "cluster-256Mi": Case(CLUSTER, 256, 1, (Event.DRAIN_REPLICA, Event.SCALE_OUT)),
    "failover-1Gi": Case("failover", 1024, 1, (*_COMMON, Event.OVERLOAD)),
    "cluster-1Gi": Case(CLUSTER, 1024, 1, (Event.REWRITES, Event.SCALE_OUT)),
    "replica-4Gi": Case("replica", 4096, 2, (Event.DRAIN_REPLICA,)),
}


@dataclass(frozen=True)
class Sample:
    """One event. `pausing` and `ending` count the Pods whose agents paused writes, and ended a fork."""

    case: str
    event: str
    rate: int
    achieved_rate: int
    seconds: float
    gap_s: float
    pausing: int
    ending: int
    restarts: int
    load_average: float = field(default_factory=lambda: round(os.getloadavg()[0], 1))
    core_ms: float = field(default_factory=core_ms)


class BusyCache:
    """The instance of a case, deployed and full."""

    def __init__(self, sandbox: Sandbox, name: str) -> None:
        case = CASES[name]
        self._name = name
        self._kube = sandbox.kube
        self._namespace = sandbox.namespace
        backups.create_volume(self._kube, self._namespace, size="2Gi")
        self._cache = deploy_cache(sandbox, case.architecture, **case.spec)
        self._instance = self._cache.instance
        suffix = "" if case.architecture == CLUSTER else "-rw"
        service = self._kube.get("services", self._namespace, self._instance.name + suffix) or {}
        client_pid = Scraper(self._kube, self._namespace, self._instance.client.name).pid
        self._load = CacheLoad(client_pid, service["spec"]["clusterIP"])
        self._load.fill(int(self._cache.info(self._cache.roles()[0])["maxmemory"]), FILL_RATE)
        self._settle()
        if not int(self._cache.info(self._cache.roles()[0])["evicted_keys"]):
            raise RuntimeError("the cache is not full")

    def samples(self, event: Event) -> Iterator[Sample]:
        """Yield one sample, or for `overload` one per rate."""
        for rate in OVERLOAD_RATES if event is Event.OVERLOAD else (WRITES_PER_S,):
            sample = self._measure(event, rate)
            yield sample
            if sample.pausing or sample.ending:
                return

    def _measure(self, event: Event, rate: int) -> Sample:
        before = self._guard_actions()
        with self._load.writing(rate) as flood:
            self._cause(event)
            self._settle(under_overload=event is Event.OVERLOAD)
        self._settle()
        actions = Counter(reason for reason, _ in self._guard_actions() - before)
        return Sample(
            case=self._name,
            event=event.value,
            rate=rate,
            achieved_rate=round(flood.written / flood.seconds),
            seconds=round(flood.seconds, 1),
            gap_s=round(flood.gap_s, 2),
            pausing=actions[MemoryEvent.THROTTLED],
            ending=actions[MemoryEvent.CHILD_ENDED],
            restarts=self._cache.restarts(),
        )

    def _guard_actions(self) -> Counter[tuple[str, str]]:
        """Return a growing number by reason and Pod UID. Events outlive their Pod, and metrics count repetitions."""
        events = self._kube.items("events", self._namespace)
        actions = Counter((str(one.get("reason")), str(one["involvedObject"].get("uid"))) for one in events)
        for name, pod in self._instance.pods().items():
            uid = pod["metadata"]["uid"]
            actions[MemoryEvent.THROTTLED, uid] += int(1000 * self._cache.metric(name, "write_throttle_seconds_total"))
            actions[MemoryEvent.CHILD_ENDED, uid] += int(self._cache.metric(name, "children_ended_total"))
        return actions

    def _cause(self, event: Event) -> None:
        stack = self._instance.stack
        name = self._instance.name
        primary, replica = self._cache.roles()
        match event:
            case Event.DRAIN_REPLICA | Event.OVERLOAD:
                self._evict(replica)
            case Event.DRAIN_PRIMARY:
                self._evict(primary)
            case Event.ROLLOUT:
                stack.merge(name, restart="again")
                stack.up(timeout_s=TIMEOUT_S)
            case Event.SCALE_OUT:
                stack.merge(name, shards=2)
                stack.up(timeout_s=TIMEOUT_S)
            case Event.BACKUP:
                stack.valkeyctl("backup", "create", name, "-n", self._namespace)
            case Event.REWRITES:
                # All members get the same writes, so their automatic rewrites also coincide.
                for pod in self._instance.pods():
                    with suppress(direct.CommandRejectedError):  # One may be running already.
                        self._cache.command(pod, "BGREWRITEAOF")

    def _evict(self, name: str) -> None:
        uid = self._instance.pods()[name]["metadata"]["uid"]

        def is_replaced() -> bool:
            with suppress(KubeError):  # A drain also retries while the PodDisruptionBudget refuses.
                self._kube.evict(self._namespace, name, uid=uid)
            pod = self._instance.pods().get(name)
            return pod is not None and pod["metadata"]["uid"] != uid

        eventually(f"{name} is replaced", is_replaced, timeout_s=TIMEOUT_S, pause_s=1)

    def _settle(self, *, under_overload: bool = False) -> None:
        """Wait until every Pod is Ready, and has been seen without an AOF rewrite. An overload may prevent that."""
        pending = set(self._instance.pods())
        give_up_at = time.monotonic() + OVERLOAD_S

        def is_settled() -> bool:
            for name, pod in self._instance.pods().items():
                conditions = {one["type"]: one["status"] for one in pod["status"].get("conditions", ())}
                if name in pending and conditions.get("Ready") == "True":
                    info = self._cache.info(name)
                    if info["aof_rewrite_in_progress"] == info["aof_rewrite_scheduled"] == "0":
                        pending.remove(name)
            return not pending or (under_overload and time.monotonic() > give_up_at)

        eventually("the instance has settled", is_settled, timeout_s=TIMEOUT_S, pause_s=1)


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples of the ordinary events."""
    ordinary = [sample for sample in samples if sample.event != Event.OVERLOAD] or samples
    return [
        Row("agents that paused writes", "", [one.pausing for one in ordinary], at_most=0, every_run=True),
        Row("agents that ended a fork", "", [one.ending for one in ordinary], at_most=0, every_run=True),
        Row("restarted containers", "", [one.restarts for one in samples], at_most=0, every_run=True),
        Row("write gap", "s", [one.gap_s for one in ordinary]),
    ]


def save_with_other_cases(samples: Sequence[Sample]) -> None:
    """Save the samples, and keep those that this release has saved for other cases and events."""
    (RESULTS / RESULT).parent.mkdir(exist_ok=True)
    saved = saved_samples(RESULT, Sample)
    measured = {(one.case, one.event) for one in samples}
    save(RESULT, [*(one for one in saved if (one.case, one.event) not in measured), *samples])


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("headroom", __doc__)
    parser.set_defaults(runs=1)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES))
    parser.add_argument("--events", nargs="+", type=Event, choices=list(Event), default=list(Event))
    arguments = parser.parse_args()
    samples = list[Sample]()
    for name in arguments.cases * arguments.runs:
        with temporary_sandbox(Kube(), name) as sandbox:
            cache = BusyCache(sandbox, name)
            for event in (one for one in CASES[name].events if one in arguments.events):
                for sample in cache.samples(event):
                    print_sample(sample)
                    samples.append(sample)
                    if arguments.keep:
                        save_with_other_cases(samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
