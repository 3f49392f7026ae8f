"""Rollout of Sentinel Pods that preserves the quorum, and the password checks that precede it."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Self

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.client import Credentials, Dialer, Session
from valkeyctl.dataplane.cluster.observe import MAX_PARALLEL, TIMEOUT_S
from valkeyctl.dataplane.errors import AuthFailed, DeadlineExceeded, ValkeyctlError
from valkeyctl.dataplane.model import CLIENT_PORT, Endpoint, Member, where
from valkeyctl.dataplane.pool import ConnectionPool
from valkeyctl.dataplane.sentinel import observe
from valkeyctl.dataplane.sentinel.model import (
    CLIENTS_KEY,
    OPERATOR_KEY,
    SENTINEL,
    SENTINEL_PORT,
    Sentinel,
    majority,
    sentinel,
)
from valkeyctl.kube.client import Object, path_of, terminating
from valkeyctl.kube.discovery import SentinelDirectory, endpoint_of, server_runs
from valkeyctl.kube.labels import INSTANCE_LABEL, NAME_LABEL
from valkeyctl.kube.pod_diagnosis import advice, trouble, with_pods
from valkeyctl.kube.pods import PodFacts, sentinel_facts
from valkeyctl.kube.portforward import dialer_for
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.kube.workloads import delete_now, evict
from valkeyctl.operations.pod_wait import PodStartDeadline, put_back_labels
from valkeyctl.operations.progress import MORE_TIME, Engine
from valkeyctl.operations.props import Place, Props, place_of
from valkeyctl.operations.rollout import EvictionRefusals, is_observed
from valkeyctl.operations.rollout_plan import Await, Finished, PodState, Replace, idle_ones, states
from valkeyctl.operations.session import api_of

# ----------------------------------------------------------------------------------------------------------------------
# What a set of Sentinels monitors altogether, whoever's names these are: for those who are about to stop one of it.

DOWN = "its primary is down"


@dataclass(frozen=True)
class Names:
    """The names that one Sentinel monitors: what is wrong with each, "" where it could be failed over; and how many
    Sentinels have a vote about it, as far as this one knows.
    """

    troubles: Mapping[str, str] = field(default_factory=dict[str, str])
    voters: Mapping[str, int] = field(default_factory=dict[str, int])


def names_of(
    links: ConnectionPool, endpoints: Mapping[Member, Endpoint]
) -> Mapping[Member, Names | errors.ValkeyctlError]:
    """What each of these Sentinels monitors; who doesn't answer, with the reason. Only reads."""
    return links.each(endpoints, _ask)


def _ask(session: Session) -> Names:
    told = session.ask([observe.NAMES])[0]
    if isinstance(told, errors.ValkeyctlError):
        raise told
    try:
        known = observe.names(told)
    except (ValueError, LookupError) as e:
        raise errors.NotUnderstood("what answers there isn't a Sentinel", where=where(session.endpoint)) from e
    replies = session.ask([observe.quorum_question(name) for name in known]) if known else []
    return Names(
        {
            name: DOWN if not is_up else reply.what if isinstance(reply, errors.ErrorReply) else ""
            for (name, (is_up, _)), reply in zip(known.items(), replies, strict=True)
        },
        {name: voters for name, (_, voters) in known.items()},
    )


# ----------------------------------------------------------------------------------------------------------------------
# Who lets whom in with the passwords that a set of Sentinels has in its Secret: the Sentinels, and the servers too.
#
# A Sentinel reads them when it starts. So one that is started anew after they have changed must find servers that take
# the new one already: it would call those down that don't, and fail over past a primary that serves.

PING = ("PING",)
Reference = Mapping[str, str | None]


class SentinelAuthCheck:
    """Connections to a set of Sentinels, as this program and as clients sign in there. A context manager."""

    def __init__(self, directory: SentinelDirectory, transport: str, reference: Reference | None) -> None:
        """`reference`: how this program signs in, `{"user", "secretName", "key"}`. Errors: those of the API;
        SecretMissing.
        """
        self._directory, self._transport, self._reference = directory, transport, reference
        self._open = ExitStack()
        self._ours, self._clients = self._links(reference), self._links(self._as("default", CLIENTS_KEY))

    def ask(self) -> tuple[Mapping[Member, Names], frozenset[Member]]:
        """What those monitor that answer, and who refuses one of the passwords. Errors: those of the API."""
        at = self._directory()
        told = names_of(self._ours, at)
        let_in = self._clients.each(at, lambda session: session.ask([PING])[0])
        refusing = frozenset(
            one for found in (told, let_in) for one, how in found.items() if isinstance(how, AuthFailed)
        )
        return {member: names for member, names in told.items() if isinstance(names, Names)}, refusing

    def shut_servers(self) -> list[str]:
        """The Pods whose servers don't let Sentinels in yet that start now. Errors: those of the API; SecretMissing.

        A set is for instances of its own namespace: their Pods are those that mount its Secret.
        """
        api, namespace = self._directory.api, self._directory.namespace
        pods = api.items(path_of("v1", "pods", namespace), {"labelSelector": f"{NAME_LABEL}=valkey"})
        at = watched_by(self._directory.set_name, pods)
        with self._links(self._as(SENTINEL, OPERATOR_KEY), keep=False) as links:
            let_in = links.each(at, lambda session: session.ask([PING])[0])
        return sorted(at[member].pod for member, how in let_in.items() if isinstance(how, AuthFailed))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._open.close()

    def _as(self, user: str, key: str) -> Reference | None:
        return None if self._reference is None else {**self._reference, "user": user, "key": key}

    def _links(self, reference: Reference | None, *, keep: bool = True) -> ConnectionPool:
        api, namespace = self._directory.api, self._directory.namespace
        known: Credentials = read_credentials(api, namespace, reference, "sentinel")
        dialer: Dialer = dialer_for(self._transport, api, namespace, known)
        links = ConnectionPool(dialer, timeout_s=TIMEOUT_S, max_parallel=MAX_PARALLEL)
        return self._open.enter_context(links) if keep else links


def watched_by(set_name: str, pods: Iterable[Object]) -> Mapping[Member, Endpoint]:
    """Where the servers are, of these Pods, that run and mount the Secret of a set of Sentinels. Pure.

    They may be of several instances. Links know members, and here these are but numbers.
    """
    running = [pod for pod in pods if _mounts(pod, set_name) and server_runs(pod["status"]) and not terminating(pod)]
    found = [one for pod in running if (one := _endpoint(pod)) is not None]
    return {Member(0, number): replace(one, member=Member(0, number)) for number, one in enumerate(found)}


def _mounts(pod: Object, secret: str) -> bool:
    volumes: list[Any] = (pod.get("spec") or {}).get("volumes") or []
    return any((one.get("secret") or {}).get("secretName") == secret for one in volumes)


def _endpoint(pod: Object) -> Endpoint | None:
    ports = [port for one in pod["spec"].get("containers") or [] for port in one.get("ports") or []]
    port = next((int(one["containerPort"]) for one in ports if one.get("name") == "valkey"), CLIENT_PORT)
    metadata = pod["metadata"]
    return endpoint_of(pod, str(metadata["namespace"]), str(metadata["labels"][INSTANCE_LABEL]), port)


# ----------------------------------------------------------------------------------------------------------------------
# What the roll of a set of Sentinels does next. Pure.
#
# One Sentinel is replaced at a time, and only while all the others answer, and those that monitor a name see its
# primary up and could fail over without it. So the next has its turn when that one monitors again what it did.

Next = Finished | Replace | Await


def plan_roll(
    declared: tuple[Sentinel, ...],
    pods: Mapping[Member, PodState],
    told: Mapping[Member, Names],
    refusing: Collection[Member] = (),
    given_up: Collection[str] = (),
) -> Next:
    """`pods` are those that there are, of the declared Sentinels; `told` has the Sentinels that answer. Finished when
    all of them run, answer, and are of the newest template.

    `refusing` take another password than the Secret has by now. They only read it when they start. Names that are
    `given_up` are waited for no longer.
    """
    if idle := idle_ones(pods):
        return Replace(idle, idle=True)
    if changed := [member for member in refusing if member in pods and not pods[member].terminating]:
        # Nobody can ask them whether the others can do without; one after the other, as their disruption budget has it.
        return Replace((max(changed),))
    silent = [member for member in declared if member not in told]
    outdated = sorted((member for member, pod in pods.items() if pod.outdated and not pod.terminating), reverse=True)
    if not outdated:
        return Await(f"{', '.join(map(str, silent))} must answer") if silent else Finished()
    # One that runs and doesn't answer is mended by nothing but another Pod.
    first = next((member for member in outdated if member in silent), outdated[0])
    hindrance = _hindrance(declared, first, told, given_up)
    return Await(hindrance) if hindrance else Replace((first,))


def names_amiss(told: Mapping[Member, Names]) -> Mapping[str, str]:
    """The names that only time may mend, and what is wrong with them: the primary is down for most Sentinels that know
    it (one that has just started thinks it up), or Sentinels that had a vote don't monitor it any more.
    """
    found: dict[str, str] = {}
    for name in {name for names in told.values() for name in names.troubles}:
        said = [names.troubles[name] for names in told.values() if name in names.troubles]
        if said.count(DOWN) * 2 > len(said):
            found[name] = DOWN
        elif len(said) < min(len(told), _voters(told, name)):
            found[name] = "not all Sentinels monitor it"
    return found


def _voters(told: Mapping[Member, Names], name: str) -> int:
    """How many Sentinels have a vote about a name: those that are gone, or have forgotten it, count until others forget
    them.
    """
    return max((names.voters.get(name, 0) for names in told.values()), default=0)


def _hindrance(
    declared: tuple[Sentinel, ...], leaves: Member, told: Mapping[Member, Names], given_up: Collection[str]
) -> str:
    """Why a Sentinel may not be stopped now; "" where it may."""
    others = [member for member in declared if member != leaves]
    if silent := [member for member in others if member not in told]:
        return f"{', '.join(map(str, silent))} must answer before"
    every = sorted({name for member in others for name in told[member].troubles} - set(given_up))
    if every and len(others) < majority(len(declared)):
        return ""  # A single one, or two: nothing is failed over while one is replaced, whenever that is.
    for name in every:
        monitoring = {member: told[member].troubles[name] for member in others if name in told[member].troubles}
        for member, problem in monitoring.items():
            if problem:
                return f"{name} isn't well for {member} ({problem})"
        missing = [member for member in others if member not in monitoring]
        # Those that are new learn it from its `PrimaryAssignment`, which comes after them: the others do without.
        if missing and len(monitoring) < majority(_voters(told, name)):
            return f"{missing[0]} must monitor {name} again before"
    return ""


# ----------------------------------------------------------------------------------------------------------------------
# The Pods of a set of Sentinels: waits until all of them answer, and replaces those of a former template.

PATIENCE_S = 15.0
#: For how many seconds something must be amiss with a name until a roll no longer waits for it. Sentinels have failed
#: over by then, if they can, and agents have told those that forgot it. An instance that is paused, or whose servers
#: crash, or whose agents don't heal, comes later.
AMISS_S = 60.0
_LOOK_S = 0.3


@dataclass(frozen=True)
class SentinelSet:
    """What `SentinelMonitor` declares. `credentials`: how this program signs in at them."""

    place: Place
    directory: SentinelDirectory
    credentials: Mapping[str, str | None] | None
    replicas: int
    timeout_s: float

    @property
    def declared(self) -> tuple[Sentinel, ...]:
        """Every declared Sentinel, by ordinal."""
        return tuple(sentinel(ordinal) for ordinal in range(self.replicas))

    def doors(self) -> SentinelAuthCheck:
        """Connections to them. Errors: those of the API; SecretMissing."""
        return SentinelAuthCheck(self.directory, self.place.transport, self.credentials)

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
    doors: SentinelAuthCheck
    deadline: float
    patience: PodStartDeadline = field(default_factory=PodStartDeadline)
    refusals: EvictionRefusals = field(init=False)
    _told: str = ""
    _amiss_since: dict[str, float] = field(default_factory=dict[str, float])
    _given_up: frozenset[str] = frozenset()

    def __post_init__(self) -> None:
        self.refusals = EvictionRefusals(self.set.directory.set_name)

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
