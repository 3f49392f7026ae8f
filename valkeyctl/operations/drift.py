"""Time-bounded observation of a cluster for `diff`, refresh and the preflight checks."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Protocol, TypeVar

from valkeyctl.dataplane.client import Dialer
from valkeyctl.dataplane.cluster.capacity import Crowded, crowded
from valkeyctl.dataplane.cluster.conditions import Report, report
from valkeyctl.dataplane.cluster.migrate import giving, weigh
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.rollout import upgraded_first
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import line_of, numbers_of
from valkeyctl.dataplane.model import MAX_REPLICAS, MAX_SHARDS, Endpoint, Member, Spec
from valkeyctl.dataplane.plan import Blocked, Done, PlanLine, Round
from valkeyctl.dataplane.pool import PATIENT_TIMEOUT_S, ConnectionPool, fan_out
from valkeyctl.dataplane.progress import Weight
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.dataplane.replication.observe import observe as observe_dataset
from valkeyctl.dataplane.slots import EMPTY, SlotSet, describe_layout, planned_layout, union
from valkeyctl.dataplane.steps import Switchover
from valkeyctl.dataplane.view import Condition, Phase, Status, View
from valkeyctl.kube.client import Api, Object
from valkeyctl.kube.desired_state import read_desired_state
from valkeyctl.kube.discovery import Directory, shard_of
from valkeyctl.kube.errors import DesiredStateError, SecretMissing
from valkeyctl.kube.labels import secret_name
from valkeyctl.kube.pod_diagnosis import pod_conditions
from valkeyctl.kube.pods import PodFacts, pod_facts
from valkeyctl.kube.portforward import dialer_for
from valkeyctl.kube.secrets import copying, password_in_use, read_credentials, signs_in_by
from valkeyctl.kube.status import InstanceStatus, read_status
from valkeyctl.operations.pod_wait import idle_shards
from valkeyctl.operations.preflight.immutable import ChangeRefused
from valkeyctl.operations.primary_placement import with_roles
from valkeyctl.operations.props import Declaration, Place, place_outputs
from valkeyctl.operations.rollout_plan import ObservedCluster, Versioned, downgrades, forecast, slots_come_last, states
from valkeyctl.operations.session import Session, api_of, open_session

# ----------------------------------------------------------------------------------------------------------------------
# Observations, for all topologies.


@dataclass(frozen=True)
class Observation:
    """The result of comparing an instance with its desired state.

    Attributes:
        right: Whether the servers, their Pods and any Sentinels match the desired state.
        todo: Descriptions of the first steps that an update would take.
        told_to_agents: Whether the agents have the current desired state.
        problem: Why the instance could not be observed, or "".
        rolling: Descriptions of the Pod replacements and switchovers that an update would perform, in order.
        at_stake: The data loss that blocks an update unless `allowDataLoss` is set. This excludes members that an
            update would wait for without that option and abandon with it.
        outputs: The resource's outputs.
    """

    right: bool
    todo: tuple[PlanLine, ...] = ()
    told_to_agents: bool = False
    problem: str = ""
    rolling: tuple[str, ...] = ()
    at_stake: Blocked | None = None
    outputs: Mapping[str, Any] = field(default_factory=dict[str, Any])

    def loss(self, *, consent: bool) -> str:
        """Return the preview line about lost data, or "" if none is lost. `consent` is the value of `allowDataLoss`."""
        if self.at_stake is None:
            return ""
        if consent:
            return f"go on without what is lost, since `allowDataLoss` is set: {self.at_stake.reason}"
        return f"stop before all is done: {self.at_stake.reason}. {self.at_stake.remedy}"

    @property
    def steps(self) -> tuple[str, ...]:
        """Return the lines of `todo`, except the one that `loss` reports."""
        return tuple(line.text for line in self.todo if self.at_stake is None or line.blocked != self.at_stake)

    def needs_nothing(self, outputs: Mapping[str, Any]) -> bool:
        """Return whether an update would change neither the instance nor the resource's stored `outputs`.

        The outputs can be stale: an agent may have repaired a problem that the last refresh recorded.
        """
        return self.right and self.told_to_agents and outputs.get("phase") == self.outputs.get("phase")


class Partial(Protocol):
    """A plan with steps to execute, from any planner."""

    @property
    def blocked(self) -> Blocked | None:
        """Return the problem that needs the user after these steps, if there is one."""
        ...


def what_is_at_stake(plan: Callable[[bool], Done | Blocked | Partial]) -> Blocked | None:
    """Return the blocker that `allowDataLoss` would lift, or None. See `Observation.at_stake`.

    `plan` returns the plan for a given value of `allowDataLoss`.
    """
    without_consent, with_consent = (_blocker(plan(consent)) for consent in (False, True))
    return None if without_consent == with_consent else without_consent


def _blocker(what: Done | Blocked | Partial) -> Blocked | None:
    return None if isinstance(what, Done) else what if isinstance(what, Blocked) else what.blocked


AnySight = TypeVar("AnySight", bound=Observation)

#: Seconds to wait for a server's reply. The retry in `settled` waits longer.
ANSWER_TIMEOUT_S = 2.0
#: Seconds between the two attempts of `settled`.
PAUSE_S = 1.0


def settled(look: Callable[[float], AnySight], outputs: Mapping[str, Any]) -> AnySight:
    """Call `look(timeout_s)`, and retry once with a longer timeout if it finds drift while `outputs` say Ready.

    The retry keeps a briefly overloaded machine from failing a drift check.
    """
    observation = look(ANSWER_TIMEOUT_S)
    if observation.right or outputs.get("phase") != Phase.READY:
        return observation
    time.sleep(PAUSE_S)
    return look(PATIENT_TIMEOUT_S)


def unreachable(problem: str) -> dict[str, Any]:
    """Return the outputs to overwrite when the instance is unreachable. All others keep their last known values."""
    condition = Condition("Reachable", Status.FALSE, "Unreachable", problem)
    return {"phase": str(Phase.UNREACHABLE), "conditions": [short(condition)]}


def short(condition: Condition) -> dict[str, str]:
    """Return a condition without its message, whose times and offsets would show up as drift."""
    return {"type": condition.type, "status": str(condition.status), "reason": condition.reason}


# ----------------------------------------------------------------------------------------------------------------------
# The instance as it currently exists, regardless of the desired state. Used by checks that precede any write.

MEMBER_TIMEOUT_S = 2.0
Credentials = Mapping[str, str | None] | None


@dataclass(frozen=True)
class LiveCluster:
    """A spec derived from an instance's existing StatefulSets, with the clients that reach their Pods."""

    api: Api
    directory: Directory
    dialer: Dialer
    spec: Spec

    def look(self) -> View:
        """Observe all existing members as cluster nodes."""
        return observe(self.spec, self.directory(), self.dialer, timeout_s=MEMBER_TIMEOUT_S)

    def servers(self, shards: int | None) -> Collection[Versioned]:
        """Return the reachable servers. `shards` is the desired shard count, or None for a replication group.

        Shards that are being removed and have no slots or keys are omitted, because they hold no data.
        """
        if shards is not None:
            nodes = self.look().nodes
            kept = {*range(shards), *(member.shard for member, node in nodes.items() if node.slots or node.keys)}
            return [node for member, node in nodes.items() if member.shard in kept]
        spec = ReplicationSpec(self.spec.instance, self.spec.replicas)
        return observe_dataset(spec, self.directory(), self.dialer, timeout_s=MEMBER_TIMEOUT_S).nodes.values()


def present(place: Place, *, port: int, credentials: Credentials, patience_s: float = 0.0) -> LiveCluster | None:
    """Return the existing instance, or None if it has no StatefulSet. Raises SecretMissing or another KubeError."""
    api = api_of(place, patience_s=patience_s)
    directory = Directory(api, place.namespace, place.instance, port)
    sizes = sizes_of(place, directory)
    if not sizes:
        return None
    resolved = read_credentials(api, place.namespace, credentials, instance=place.instance)
    dialer = dialer_for(place.transport, api, place.namespace, resolved)
    shards = len(sizes)
    # A StatefulSet may have been scaled by hand beyond the supported number of replicas.
    replicas = min(MAX_REPLICAS, max(0, max(sizes) - 1))
    spec = Spec(place.instance, shards, replicas, planned_layout(shards), formed=True)
    return LiveCluster(api, directory, dialer, spec)


def sizes_of(place: Place, directory: Directory, shards: int | None = None) -> Sequence[int]:
    """Return `spec.replicas` of each shard's StatefulSet, indexed by shard, with 0 for a missing StatefulSet.

    `shards` limits the result to the first shards, which excludes those that only await deletion.
    """
    replicas = {
        shard: int((workload.get("spec") or {}).get("replicas") or 0)
        for workload in directory.workloads()
        if (shard := shard_of(str(workload["metadata"]["name"]), place.instance)) is not None
    }
    return [replicas.get(shard, 0) for shard in range(1 + max(replicas, default=-1))][:shards]


def refuse_downgrade(
    place: Place, *, version: str, was: str, port: int, credentials: Credentials, persistent: bool, shards: int | None
) -> None:
    """Raise ChangeRefused if `version` is an older minor version than the one that holds the data.

    If the status or `was` indicates a newer version, the servers are queried, because an upgrade that has reached only
    replicas may still be reversible (see `downgrades`). If no server is reachable, the status decides.

    Args:
        was: The target version of the previous update, which may have been killed after upgrading some servers.
        shards: The desired shard count, or None for a replication group.
    """
    declared = numbers_of(version)
    status = read_status(api_of(place), place.namespace, place.instance)
    if declared is None or status is None or not status.formed or status.destroying:
        return
    known = [v for v in status.server_version.split(", ") if (numbers_of(v) or declared) > declared]
    if not known and (numbers_of(was) or declared) <= declared:
        return
    servers: Collection[Versioned] = ()
    with suppress(ValkeyctlError):
        cluster = present(place, port=port, credentials=credentials)
        servers = cluster.servers(shards) if cluster else ()
    if servers:
        newer = downgrades(persistent, servers, declared)
        if not newer:
            return
        known = sorted({node.version for node in newer})
    if not known:
        return
    raise ChangeRefused(
        f"Valkey {version} is declared where servers run {', '.join(known)}: a server of an older line can't read the "
        "data of a newer one",
        where="version",
        remedy=f'Declare `version: "{line_of(known[-1])}"`, or make a new instance and copy the data.',
    )


def refuse_other_password(
    place: Place, credentials: Credentials, status: InstanceStatus | None, servers: Sequence[Object]
) -> None:
    """Refuse to switch a running instance to a Secret that holds a different password, or none.

    Rotation within one Secret is safe: servers reload the mounted password and accept the old one as well for a while.
    A different Secret causes a rollout, in which old and new Pods could not authenticate to each other.

    The current Secret is taken from `servers`, the running Pods. The status is not reliable for this, because an update
    that failed on this very change may have written the new spec there. Raises ChangeRefused or KubeError.
    """
    if credentials is None or status is None or not status.formed or status.destroying:
        return
    api = api_of(place)
    old = password_in_use(servers)
    # Certificates are checked separately.
    credentials = {"user": None, **credentials, "tls": None}
    if old is None or {**old, "tls": None} == credentials:
        return
    try:
        desired = read_credentials(api, place.namespace, credentials, instance=place.instance)
    except SecretMissing as error:
        matching_pods = [pod for pod in servers if signs_in_by(pod, old["secretName"])]
        name, key = str(credentials["secretName"]), str(credentials.get("key") or "password")
        owner = place.owner if name == secret_name(place.instance) else ""
        raise ChangeRefused(
            f"the servers run with the password in Secret '{old['secretName']}', and {error.problem}",
            where="auth.passwordSecret",
            remedy="Put `auth` back as it was, or copy their password first:\n"
            + copying(place.namespace, matching_pods, name, key, owner=owner),
        ) from error
    with suppress(SecretMissing):  # Without the old Secret, the passwords cannot be compared.
        if read_credentials(api, place.namespace, {**old, "tls": None}).password != desired.password:
            raise ChangeRefused(
                "the Secret that is declared holds another password than the one that the servers have",
                where="auth.passwordSecret",
                remedy=f"Put `auth` back as it was. Or put the present password, that in Secret '{old['secretName']}', "
                "into the declared one and run `pulumi up`; then change it there.",
            )


# ----------------------------------------------------------------------------------------------------------------------
# Observation of a cluster for `diff` and `read`. An unreachable cluster is a result, not an exception.

BRIEFLY_S = 5.0
LATELY_S = 60.0
"""Seconds for which an update may reuse the key counts from `diff`. Capacity is rechecked before slots move."""
_fitting: dict[tuple[Place, tuple[SlotSet, ...]], tuple[float, Mapping[int, int]]] = {}


@dataclass(frozen=True)
class Seen(Observation):
    """An observation of a cluster.

    Attributes:
        report: The cluster's health, or None if the observation failed.
        weight: The size of the slots that must migrate, or None if it was not measured.
        moved: The planned slots that have already migrated.
        crowded: The shards that lack memory for their incoming slots.
        slots_last: Whether slot migration waits until all Pods are replaced.
    """

    report: Report | None = None
    weight: Weight | None = None
    moved: SlotSet = EMPTY
    crowded: tuple[Crowded, ...] = ()
    slots_last: bool = False


def look_briefly(declaration: Declaration, *, formed: bool, moving: SlotSet) -> Seen:
    """Call `look`, but give up after `BRIEFLY_S` seconds in total. For results that are only informational."""

    def late(_: None) -> Seen:
        return Seen(right=False, problem=f"not all members were heard within {BRIEFLY_S:g} s")

    results = fan_out(
        (None,),
        lambda _: look(declaration, formed=formed, moving=moving),
        max_parallel=1,
        timeout_s=BRIEFLY_S,
        late=late,
    )
    return results[None]


def look(
    declaration: Declaration,
    *,
    formed: bool = False,
    revision: str = "",
    moving: SlotSet | None = None,
    timeout_s: float = ANSWER_TIMEOUT_S,
) -> Seen:
    """Query every member once, and compare the cluster with the desired state. Read-only.

    A failed request yields an Unreachable observation instead of an error.

    Args:
        formed: Whether Pulumi's state records that the cluster has been Ready.
        revision: The revision of the desired Pod template.
        moving: The slots that change shard between the old and new layouts. Unless it is None, the data that remains to
            migrate is measured too.
        timeout_s: Seconds to wait for a member's reply, in each of at most two attempts.
    """
    place = declaration.place
    try:
        status = read_status(api_of(place), place.namespace, place.instance)
        formed = formed or bool(status and status.formed)
        published = is_told(api_of(place), declaration, formed=formed)
        session = open_session(declaration, formed=formed)
        endpoints = session.directory()
        view = observe(session.spec, endpoints, session.dialer, timeout_s=timeout_s)
        facts = pod_facts(session.directory, session.spec.members)
        spec = with_roles(session, view, facts)
        weight, moved = (None, EMPTY) if moving is None else _measure_migration(session, view, endpoints, moving)
    except ValkeyctlError as error:
        return Seen(right=False, problem=str(error), outputs=unreachable(str(error)))
    pods = states(facts, revision=revision)
    outdated = any(pod.outdated for pod in pods.values())
    # A misplaced primary is pending work, but does not make the cluster unhealthy.
    health = report(replace(spec, primaries={}), view)
    planned = plan(upgraded_first(spec, view, outdated=outdated), view)
    steps = planned.steps if isinstance(planned, Round) else ()
    todo = tuple(PlanLine(step.describe()) for step in steps if not isinstance(step, Switchover))
    if not isinstance(planned, Round | Done):
        todo = (PlanLine(f"{planned.reason}. {planned.remedy}", blocked=planned),)
    drained: list[str] = []
    if isinstance(planned, Done) and spec.leaving:
        with suppress(ValkeyctlError):  # A failure here would also fail the refresh and `pulumi destroy`.
            drained = idle_shards(session.directory, ClusterState(spec, view), sure_after_s=0.0)
    todo = (*todo, *(PlanLine(f"{name}: stop its Pods; the shard isn't declared, and has left") for name in drained))
    rolling = forecast(ObservedCluster(spec, view), pods)
    up_to_date = isinstance(planned, Done) and not outdated and not drained
    state, keys = ClusterState(session.spec, view), weight.keys if weight else {}
    crowded_now = crowded(state, keys, {})
    # The desired settings are applied before slots migrate, so check the capacity with them too.
    crowded_then = crowded(state, keys, declaration.live_settings) if weight else ()
    if weight and not weight.unknown and not crowded_now and not crowded_then:
        _fitting[place, session.spec.layout] = time.monotonic(), keys
    # As in the update itself: memory that the running servers lack arrives with their new Pods.
    awaits_memory = outdated and declaration.more_memory and bool(crowded_now)
    return Seen(
        up_to_date,
        todo,
        published,
        rolling=rolling,
        at_stake=what_is_at_stake(lambda consent: plan(replace(spec, accept_data_loss=consent), view)),
        outputs=outputs_of(session, health, facts),
        report=health,
        weight=weight,
        moved=moved,
        crowded=crowded_then,
        slots_last=awaits_memory or slots_come_last(spec, view, pods, declaration.version),
    )


def keys_that_fit(session: Session) -> Mapping[int, int] | None:
    """Return the key count of each slot to migrate, if this process recently found that all fit; otherwise None."""
    seen_at, keys = _fitting.get((session.place, session.spec.layout), (float("-inf"), None))
    return keys if time.monotonic() - seen_at < LATELY_S else None


def _measure_migration(
    session: Session, view: View, endpoints: Mapping[Member, Endpoint], moving: SlotSet
) -> tuple[Weight, SlotSet]:
    """Return the size of the slots that remain to migrate, and the part of `moving` that has already migrated."""
    state = ClusterState(session.spec, view)
    outgoing, owned = giving(state), union(state.owned.values())
    with ConnectionPool(session.dialer, timeout_s=ANSWER_TIMEOUT_S, max_parallel=MAX_SHARDS) as pool:
        weight = weigh(pool, outgoing, endpoints)
    remaining = union(outgoing.values())
    # After drift, the slots that migrate differ from the planned ones, so only their count measures progress.
    done = ((moving & owned) - remaining).lowest(max(0, len(moving & owned) - len(remaining)))
    return replace(weight, unknown=weight.unknown | (moving - owned)), done


def is_told(api: Api, declaration: Declaration, *, formed: bool) -> bool:
    """Return whether the state published to the agents matches `declaration`. Raises KubeError."""
    place = declaration.place
    try:
        published = read_desired_state(api, place.namespace, place.instance)
    except DesiredStateError:
        return False
    return published == declaration.published(formed=formed)


def outputs_of(session: Session, found: Report, facts: Sequence[PodFacts]) -> dict[str, Any]:
    """Return the resource's outputs for a health report.

    Only stable values are included. Key counts, offsets or times would make every drift check fail.
    """
    layout = {"layout": describe_layout(found.layout)} if any(found.layout) else {}
    versions = {"server_version": found.server_version} if found.server_version else {}
    return {
        "phase": str(found.phase),
        "conditions": [short(condition) for condition in (*found.conditions, *pod_conditions(facts))],
        "primaries": dict(found.primaries),
        **place_outputs(session.declaration),
        **layout,
        **versions,
    }
