"""The Pods of a set of Sentinels: waits until all of them answer, and replaces those of a former template."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from valkeyctl.dataplane import Member
from valkeyctl.dataplane.errors import DeadlineExceeded, ValkeyctlError
from valkeyctl.dataplane.sentinel.model import SENTINEL_PORT, Sentinel, sentinel
from valkeyctl.dataplane.sentinel.names import Names
from valkeyctl.kube.eviction import delete_now, evict
from valkeyctl.kube.pods import PodFacts, sentinel_facts
from valkeyctl.kube.sentinel_directory import SentinelDirectory
from valkeyctl.kube.trouble import advice, trouble, with_pods
from valkeyctl.lifecycle.account import MORE_TIME
from valkeyctl.lifecycle.patience import Patience
from valkeyctl.lifecycle.pod_labels import put_back_labels
from valkeyctl.lifecycle.props import Place, Props, place_of
from valkeyctl.lifecycle.pulumi_compat import Engine
from valkeyctl.lifecycle.refusals import Refusals
from valkeyctl.lifecycle.replacing import is_observed
from valkeyctl.lifecycle.roll_steps import Finished, PodState, Replace, states
from valkeyctl.lifecycle.sentinel_doors import Doors
from valkeyctl.lifecycle.sentinel_rolling import names_amiss, plan_roll
from valkeyctl.lifecycle.session import api_of

PATIENCE_S = 15.0
#: For how many seconds something must be amiss with a name until a roll no longer waits for it. Sentinels have failed
#: over by then, if they can, and agents have told those that forgot it. An instance that is paused, or whose servers
#: crash, or whose agents don't heal, comes later.
AMISS_S = 60.0
_LOOK_S = 0.3


@dataclass(frozen=True)
class SentinelSet:
    """What `Sentinels` declares. `credentials`: how this program signs in at them."""

    place: Place
    directory: SentinelDirectory
    credentials: Mapping[str, str | None] | None
    replicas: int
    timeout_s: float

    @property
    def declared(self) -> tuple[Sentinel, ...]:
        """Every declared Sentinel, by ordinal."""
        return tuple(sentinel(ordinal) for ordinal in range(self.replicas))

    def doors(self) -> Doors:
        """Connections to them. Errors: those of the API; SecretMissing."""
        return Doors(self.directory, self.place.transport, self.credentials)

    def facts(self) -> list[PodFacts]:
        """What Kubernetes says of the declared Sentinels' Pods. Errors: those of the API."""
        return sentinel_facts(self.directory, self.declared)


def set_of(props: Props) -> SentinelSet:
    """The set that the properties declare."""
    place = place_of(props)
    api = api_of(place, patience_s=PATIENCE_S)
    port = int(props.get("port") or SENTINEL_PORT)
    return SentinelSet(
        place=place,
        directory=SentinelDirectory(api, place.namespace, str(props["set_name"]), port),
        credentials=props.get("credentials"),
        replicas=int(props["replicas"]),
        timeout_s=float(props.get("timeout_s") or 600),
    )


def to_do(props: Props) -> list[str]:
    """Lines for a preview: which Sentinels are replaced; nothing where that can't be told now."""
    if props.get("paused"):
        return []
    lines: list[str] = []
    with suppress(ValkeyctlError):  # an API server that doesn't answer is told of elsewhere
        one = set_of(props)
        facts = one.facts()
        lines += [f"{fact.pod}: put back {' '.join(fact.lacks)}" for fact in facts if fact.lacks]
        pods = states(facts, revision=str(props.get("workload_revision") or ""))
        if outdated := sorted((member for member, pod in pods.items() if pod.outdated), reverse=True):
            return [*lines, f"replace Sentinels: {', then '.join(map(str, outdated))}"]
        with one.doors() as doors:
            if refusing := sorted(doors.ask()[1], reverse=True):
                names = ", then ".join(map(str, refusing))
                lines.append(f"start Sentinels anew, whose password has changed in their Secret: {names}")
    return lines


def roll(props: Props, engine: Engine, tell: Callable[[str], None]) -> None:
    """Returns when every Sentinel runs, answers, and is of the newest template. Idempotent and resumable.

    Errors: Blocked, DeadlineExceeded, Interrupted, those of the API; SecretMissing.
    """
    if props.get("paused"):
        return
    one = set_of(props)
    for step in put_back_labels(one.directory.api, one.facts()):
        engine.info(step.message)
    with one.doors() as doors:
        _Roll(one, engine, tell, doors, time.monotonic() + one.timeout_s).run()


@dataclass
class _Roll:
    set: SentinelSet
    engine: Engine
    tell: Callable[[str], None]
    doors: Doors
    deadline: float
    patience: Patience = field(default_factory=Patience)
    refusals: Refusals = field(init=False)
    _told: str = ""
    _amiss_since: dict[str, float] = field(default_factory=dict[str, float])
    _given_up: frozenset[str] = frozenset()

    def __post_init__(self) -> None:
        self.refusals = Refusals(self.set.directory.set_name)

    def run(self) -> None:
        while True:
            self.engine.require()
            facts = self.set.facts()
            told, refusing = self.doors.ask()
            self.patience.answered(told)
            self.patience.judge([fact for fact in facts if fact.member not in told])
            step = plan_roll(self.set.declared, self._states(facts), told, refusing, self._give_up(told))
            workload = self.set.directory.workload()
            if workload is None or not is_observed(workload):
                self._wait("the StatefulSet controller must take notice", facts)
            elif isinstance(step, Finished):
                return
            elif isinstance(step, Replace):
                if shut := self.doors.shut_servers():
                    self._wait(f"{', '.join(shut)} must take the Sentinels' changed password before", facts)
                else:
                    self._replace(step, facts)
            else:
                self._wait(step.why, facts)

    def _give_up(self, told: Mapping[Member, Names]) -> frozenset[str]:
        """The names with which something has been amiss for so long that waiting won't help."""
        now, amiss = time.monotonic(), names_amiss(told)
        self._amiss_since = {name: self._amiss_since.get(name, now) for name in amiss}
        given_up = frozenset(name for name, since in self._amiss_since.items() if now - since >= AMISS_S)
        for name in sorted(given_up - self._given_up):
            self.engine.warn(f"{name}: {amiss[name]} for {AMISS_S:.0f} s; Sentinels are replaced all the same")
        self._given_up = given_up
        return given_up

    def _states(self, facts: list[PodFacts]) -> Mapping[Member, PodState]:
        return {
            fact.member: PodState(fact.member, outdated=fact.outdated, runs=fact.started, terminating=fact.terminating)
            for fact in facts
            if fact.phase != "Absent"
        }

    def _replace(self, step: Replace, facts: list[PodFacts]) -> None:
        api, namespace = self.set.directory.api, self.set.directory.namespace
        by_member = {fact.member: fact for fact in facts}
        for member in step.members:
            fact = by_member[member]
            if step.idle:
                delete_now(api, namespace, fact.pod, uid=fact.uid)
            elif refusal := evict(api, namespace, fact.pod, uid=fact.uid):
                # Asked again when the others have been looked at again: one may be lost meanwhile.
                self.refusals.note(fact, refusal, deadline=self.deadline)
                self._wait(f"{fact.pod} may not be evicted yet: {refusal}", facts)
                return
            self.engine.info(f"{member}: replace its Pod")
        self.patience.forget(step.members)

    def _wait(self, why: str, facts: list[PodFacts]) -> None:
        line = with_pods(why, trouble(facts))
        if time.monotonic() >= self.deadline:
            raise DeadlineExceeded(
                f"the Sentinels weren't ready in time: {line}",
                where=self.set.directory.set_name,
                remedy=f"{todo[0].upper()}{todo[1:]}. {MORE_TIME}" if (todo := "; ".join(advice(facts))) else MORE_TIME,
            )
        if line != self._told:
            self._told = line
            self.tell(line)
        time.sleep(_LOOK_S)
