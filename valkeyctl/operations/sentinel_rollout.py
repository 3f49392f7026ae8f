"""Rollout of Sentinel Pods that preserves the quorum, and the password checks that precede it."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Self

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.client import Credentials, Dialer, Session
from valkeyctl.dataplane.errors import AuthFailed, DeadlineExceeded, ValkeyctlError
from valkeyctl.dataplane.model import CLIENT_PORT, Endpoint, Member, where
from valkeyctl.dataplane.pool import MAX_PARALLEL, TIMEOUT_S, ConnectionPool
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
# The primaries that a Sentinel set monitors, across all instances. Checked before a Sentinel is stopped.

DOWN = "its primary is down"


@dataclass(frozen=True)
class Names:
    """The primary names that one Sentinel monitors.

    Attributes:
        troubles: For each name, `DOWN`, the error of `SENTINEL CKQUORUM`, or "" if a failover is possible.
        voters: For each name, the number of voting Sentinels that this Sentinel knows.
    """

    troubles: Mapping[str, str] = field(default_factory=dict[str, str])
    voters: Mapping[str, int] = field(default_factory=dict[str, int])


def names_of(
    links: ConnectionPool, endpoints: Mapping[Member, Endpoint]
) -> Mapping[Member, Names | errors.ValkeyctlError]:
    """Return the names that each Sentinel monitors, or the error of its query. Read-only."""
    return links.each(endpoints, _ask)


def _ask(session: Session) -> Names:
    names_reply = session.ask([observe.NAMES])[0]
    if isinstance(names_reply, errors.ValkeyctlError):
        raise names_reply
    try:
        monitored = observe.names(names_reply)
    except (ValueError, LookupError) as e:
        raise errors.NotUnderstood("what answers there isn't a Sentinel", where=where(session.endpoint)) from e
    replies = session.ask([observe.quorum_question(name) for name in monitored]) if monitored else []
    return Names(
        {
            name: DOWN if not is_up else reply.problem if isinstance(reply, errors.ErrorReply) else ""
            for (name, (is_up, _)), reply in zip(monitored.items(), replies, strict=True)
        },
        {name: voters for name, (_, voters) in monitored.items()},
    )


# ----------------------------------------------------------------------------------------------------------------------
# Checks of the passwords in a Sentinel set's Secret, against both the Sentinels and the servers.
#
# A Sentinel reads its passwords only at startup. After a change, it must not restart until the servers accept the new
# password. Otherwise it would consider them down and fail over a healthy primary.

PING = ("PING",)
Reference = Mapping[str, str | None]


class SentinelAuthCheck:
    """A context manager with connections to a Sentinel set, authenticated both as the operator and as a client."""

    def __init__(self, directory: SentinelDirectory, transport: str, reference: Reference | None) -> None:
        """Read the credentials. Raises SecretMissing or another KubeError.

        `reference` locates the operator's credentials, as `{"user": ..., "secretName": ..., "key": ...}`.
        """
        self._directory, self._transport, self._reference = directory, transport, reference
        self._exit_stack = ExitStack()
        self._operator_pool, self._client_pool = (
            self._new_pool(reference),
            self._new_pool(self._reference_for("default", CLIENTS_KEY)),
        )

    def ask(self) -> tuple[Mapping[Member, Names], frozenset[Member]]:
        """Return the names that each reachable Sentinel monitors, and the Sentinels that reject a current password.

        Raises KubeError.
        """
        endpoints = self._directory()
        replies = names_of(self._operator_pool, endpoints)
        pings = self._client_pool.each(endpoints, lambda session: session.ask([PING])[0])
        refusing = frozenset(
            pod_member
            for results in (replies, pings)
            for pod_member, result in results.items()
            if isinstance(result, AuthFailed)
        )
        return {member: names for member, names in replies.items() if isinstance(names, Names)}, refusing

    def shut_servers(self) -> list[str]:
        """Return the Pods whose servers reject the password that a newly started Sentinel would use.

        A set serves instances in its own namespace, whose Pods mount its Secret. Raises SecretMissing or another
        KubeError.
        """
        api, namespace = self._directory.api, self._directory.namespace
        pods = api.items(path_of("v1", "pods", namespace), {"labelSelector": f"{NAME_LABEL}=valkey"})
        endpoints = watched_by(self._directory.set_name, pods)
        with self._new_pool(self._reference_for(SENTINEL, OPERATOR_KEY), keep=False) as pool:
            pings = pool.each(endpoints, lambda session: session.ask([PING])[0])
        return sorted(endpoints[member].pod for member, result in pings.items() if isinstance(result, AuthFailed))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._exit_stack.close()

    def _reference_for(self, user: str, key: str) -> Reference | None:
        return None if self._reference is None else {**self._reference, "user": user, "key": key}

    def _new_pool(self, reference: Reference | None, *, keep: bool = True) -> ConnectionPool:
        api, namespace = self._directory.api, self._directory.namespace
        credentials: Credentials = read_credentials(api, namespace, reference, "sentinel")
        dialer: Dialer = dialer_for(self._transport, api, namespace, credentials)
        pool = ConnectionPool(dialer, timeout_s=TIMEOUT_S, max_parallel=MAX_PARALLEL)
        return self._exit_stack.enter_context(pool) if keep else pool


def watched_by(set_name: str, pods: Iterable[Object]) -> Mapping[Member, Endpoint]:
    """Return the endpoints of the running servers among `pods` that mount the Sentinel set's Secret. Pure.

    The servers may belong to several instances, so the keys are placeholder members, which the connection pool needs.
    """
    running = [
        pod for pod in pods if _mounts_secret(pod, set_name) and server_runs(pod["status"]) and not terminating(pod)
    ]
    endpoints = [endpoint for pod in running if (endpoint := _endpoint(pod)) is not None]
    return {Member(0, number): replace(endpoint, member=Member(0, number)) for number, endpoint in enumerate(endpoints)}


def _mounts_secret(pod: Object, secret: str) -> bool:
    volumes: list[Any] = (pod.get("spec") or {}).get("volumes") or []
    return any((volume.get("secret") or {}).get("secretName") == secret for volume in volumes)


def _endpoint(pod: Object) -> Endpoint | None:
    ports = [port for item in pod["spec"].get("containers") or [] for port in item.get("ports") or []]
    port = next((int(item["containerPort"]) for item in ports if item.get("name") == "valkey"), CLIENT_PORT)
    metadata = pod["metadata"]
    return endpoint_of(pod, str(metadata["namespace"]), str(metadata["labels"][INSTANCE_LABEL]), port)


# ----------------------------------------------------------------------------------------------------------------------
# The Sentinel rollout planner.
#
# It replaces one Sentinel at a time, and only while all others are reachable, see every monitored primary as up, and
# could fail it over without that Sentinel. The next replacement therefore waits until a restarted Sentinel is back.

Next = Finished | Replace | Await


def plan_roll(
    declared: tuple[Sentinel, ...],
    pods: Mapping[Member, PodState],
    told: Mapping[Member, Names],
    refusing: Collection[Member] = (),
    given_up: Collection[str] = (),
) -> Next:
    """Return the next rollout step, or Finished if all Sentinels are reachable and up to date. Pure.

    Args:
        declared: The desired Sentinels.
        pods: The existing Pods of the desired Sentinels.
        told: The names that each reachable Sentinel monitors.
        refusing: The Sentinels that reject the Secret's current password, and need a restart to read it.
        given_up: The names whose problems no longer delay the rollout.
    """
    if idle := idle_ones(pods):
        return Replace(idle, idle=True)
    if changed := [member for member in refusing if member in pods and not pods[member].terminating]:
        # These cannot be queried for the quorum. Replace them one by one, as their PodDisruptionBudget allows.
        return Replace((max(changed),))
    unreachable = [member for member in declared if member not in told]
    outdated = sorted((member for member, pod in pods.items() if pod.outdated and not pod.terminating), reverse=True)
    if not outdated:
        return Await(f"{', '.join(map(str, unreachable))} must answer") if unreachable else Finished()
    # Replace an unreachable Sentinel first: only a new Pod fixes it.
    candidate = next((member for member in outdated if member in unreachable), outdated[0])
    blocker = _stop_blocker(declared, candidate, told, given_up)
    return Await(blocker) if blocker else Replace((candidate,))


def names_amiss(told: Mapping[Member, Names]) -> Mapping[str, str]:
    """Return the problem of each name that the rollout cannot fix and can only wait for.

    Either a majority of the Sentinels that monitor the name see its primary as down, or some of its voters no longer
    monitor it. A majority is enough because a Sentinel that has just started considers the primary up.
    """
    problems: dict[str, str] = {}
    for name in {name for names in told.values() for name in names.troubles}:
        reports = [names.troubles[name] for names in told.values() if name in names.troubles]
        if reports.count(DOWN) * 2 > len(reports):
            problems[name] = DOWN
        elif len(reports) < min(len(told), _voters(told, name)):
            problems[name] = "not all Sentinels monitor it"
    return problems


def _voters(told: Mapping[Member, Names], name: str) -> int:
    """Return the number of voters for a name. Removed or reset Sentinels count until the others forget them."""
    return max((names.voters.get(name, 0) for names in told.values()), default=0)


def _stop_blocker(
    declared: tuple[Sentinel, ...], leaves: Member, told: Mapping[Member, Names], given_up: Collection[str]
) -> str:
    """Return the reason why the Sentinel `leaves` must not be stopped now, or "" if it may be."""
    others = [member for member in declared if member != leaves]
    if unreachable := [member for member in others if member not in told]:
        return f"{', '.join(map(str, unreachable))} must answer before"
    monitored_names = sorted({name for member in others for name in told[member].troubles} - set(given_up))
    if monitored_names and len(others) < majority(len(declared)):
        return ""  # With one or two Sentinels, no failover is possible during a replacement, so waiting is pointless.
    for name in monitored_names:
        monitoring = {member: told[member].troubles[name] for member in others if name in told[member].troubles}
        for member, problem in monitoring.items():
            if problem:
                return f"{name} isn't well for {member} ({problem})"
        missing = [member for member in others if member not in monitoring]
        # New Sentinels get the name from its `PrimaryAssignment`, which runs later. A majority without them suffices.
        if missing and len(monitoring) < majority(_voters(told, name)):
            return f"{missing[0]} must monitor {name} again before"
    return ""


# ----------------------------------------------------------------------------------------------------------------------
# The Sentinel rollout loop: waits until all Sentinels respond, and replaces outdated Pods.

PATIENCE_S = 15.0
#: Seconds for which a name's problem may delay the rollout. By then the Sentinels have failed over if they can, and the
#: agents have registered the name again where it was lost. An instance that is paused, crash-looping or has healing
#: disabled is repaired later in the update, so waiting longer would not help.
AMISS_S = 60.0
_POLL_S = 0.3


@dataclass(frozen=True)
class SentinelSet:
    """The desired state of a `SentinelMonitor`. `credentials` locates the operator's password for the Sentinels."""

    place: Place
    directory: SentinelDirectory
    credentials: Mapping[str, str | None] | None
    replicas: int
    timeout_s: float

    @property
    def declared(self) -> tuple[Sentinel, ...]:
        """Return the desired Sentinels, ordered by ordinal."""
        return tuple(sentinel(ordinal) for ordinal in range(self.replicas))

    def doors(self) -> SentinelAuthCheck:
        """Return connections to the Sentinels. Raises SecretMissing or another KubeError."""
        return SentinelAuthCheck(self.directory, self.place.transport, self.credentials)

    def facts(self) -> list[PodFacts]:
        """Return the state of the desired Sentinels' Pods. Raises KubeError."""
        return sentinel_facts(self.directory, self.declared)


def set_of(props: Props) -> SentinelSet:
    """Return the Sentinel set that a resource's properties describe."""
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
    """Return preview lines for the Sentinel Pods to relabel or replace, as far as they can be observed."""
    if props.get("paused"):
        return []
    lines: list[str] = []
    with suppress(ValkeyctlError):  # An unreachable API server is reported elsewhere.
        sentinels = set_of(props)
        facts = sentinels.facts()
        lines += [f"{fact.pod}: put back {' '.join(fact.lacks)}" for fact in facts if fact.lacks]
        pods = states(facts, revision=str(props.get("workload_revision") or ""))
        if outdated := sorted((member for member, pod in pods.items() if pod.outdated), reverse=True):
            return [*lines, f"replace Sentinels: {', then '.join(map(str, outdated))}"]
        with sentinels.doors() as auth_check:
            if refusing := sorted(auth_check.ask()[1], reverse=True):
                names = ", then ".join(map(str, refusing))
                lines.append(f"start Sentinels anew, whose password has changed in their Secret: {names}")
    return lines


def roll(props: Props, engine: Engine, tell: Callable[[str], None]) -> None:
    """Replace Sentinel Pods until all are reachable and up to date. Idempotent and resumable.

    Does nothing if the set is paused. Raises Blocked, DeadlineExceeded, Interrupted, SecretMissing or another
    KubeError.
    """
    if props.get("paused"):
        return
    sentinels = set_of(props)
    for step in put_back_labels(sentinels.directory.api, sentinels.facts()):
        engine.info(step.message)
    with sentinels.doors() as auth_check:
        _Roll(sentinels, engine, tell, auth_check, time.monotonic() + sentinels.timeout_s).run()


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
            monitored, refusing = self.doors.ask()
            self.patience.answered(monitored)
            self.patience.judge([fact for fact in facts if fact.member not in monitored])
            step = plan_roll(
                self.set.declared, self._states(facts), monitored, refusing, self._update_given_up(monitored)
            )
            workload = self.set.directory.workload()
            if workload is None or not is_observed(workload):
                self._wait("the StatefulSet controller must take notice", facts)
            elif isinstance(step, Finished):
                return
            elif isinstance(step, Replace):
                if rejecting := self.doors.shut_servers():
                    self._wait(f"{', '.join(rejecting)} must take the Sentinels' changed password before", facts)
                else:
                    self._replace(step, facts)
            else:
                self._wait(step.why, facts)

    def _update_given_up(self, told: Mapping[Member, Names]) -> frozenset[str]:
        """Return the names that have had a problem for `AMISS_S` seconds, and warn when a name first reaches that."""
        now, problems = time.monotonic(), names_amiss(told)
        self._amiss_since = {name: self._amiss_since.get(name, now) for name in problems}
        given_up = frozenset(name for name, since in self._amiss_since.items() if now - since >= AMISS_S)
        for name in sorted(given_up - self._given_up):
            self.engine.warn(f"{name}: {problems[name]} for {AMISS_S:.0f} s; Sentinels are replaced all the same")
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
                # Retry only after observing the other Sentinels again, because one may fail in the meantime.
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
                remedy=f"{fix[0].upper()}{fix[1:]}. {MORE_TIME}" if (fix := "; ".join(advice(facts))) else MORE_TIME,
            )
        if line != self._told:
            self._told = line
            self.tell(line)
        time.sleep(_POLL_S)
