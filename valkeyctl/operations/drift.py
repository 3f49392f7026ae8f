"""Time-bounded observation of a cluster for `diff`, refresh and the preflight checks."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Protocol, TypeVar

from valkeyctl.dataplane.client import Dialer
from valkeyctl.dataplane.cluster.capacity import Crowded, crowded
from valkeyctl.dataplane.cluster.conditions import Condition, Phase, Report, Status, report
from valkeyctl.dataplane.cluster.migrate import giving, weigh
from valkeyctl.dataplane.cluster.observe import PATIENT_TIMEOUT_S, observe
from valkeyctl.dataplane.cluster.plan import Steps, plan
from valkeyctl.dataplane.cluster.rollout import upgraded_first
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import line_of, numbers_of
from valkeyctl.dataplane.model import MAX_REPLICAS, MAX_SHARDS, Endpoint, Member, Spec
from valkeyctl.dataplane.plan import Blocked, Done, PlanLine
from valkeyctl.dataplane.pool import ConnectionPool, fan_out
from valkeyctl.dataplane.progress import Weight
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.dataplane.replication.observe import observe as observe_dataset
from valkeyctl.dataplane.slots import EMPTY, SlotSet, describe_layout, planned_layout, union
from valkeyctl.dataplane.steps import Switchover
from valkeyctl.dataplane.view import View
from valkeyctl.kube.client import Api, Object
from valkeyctl.kube.desired_cluster_state import read_declared
from valkeyctl.kube.desired_state import DeclaredUnreadable
from valkeyctl.kube.discovery import Directory, shard_of
from valkeyctl.kube.errors import SecretMissing
from valkeyctl.kube.labels import secret_name
from valkeyctl.kube.pod_diagnosis import pod_conditions
from valkeyctl.kube.pods import PodFacts, pod_facts
from valkeyctl.kube.portforward import dialer_for
from valkeyctl.kube.secrets import copying, password_in_use, read_credentials, signs_in_by
from valkeyctl.kube.status import InstanceStatus, read_status
from valkeyctl.operations.pod_wait import idle_shards
from valkeyctl.operations.preflight.immutable import ChangeRefused
from valkeyctl.operations.primary_placement import with_roles
from valkeyctl.operations.props import Declaration, Place, uri_of
from valkeyctl.operations.rollout_plan import Versioned, downgrades, forecast, slots_come_last, states
from valkeyctl.operations.session import Session, api_of, for_agents, open_session

# ----------------------------------------------------------------------------------------------------------------------
# What a look at an instance finds, whatever its architecture.


@dataclass(frozen=True)
class Observation:
    """`right`: the servers, their Pods and whoever watches them are as declared. `todo`: what an `up` would do first,
    for people; `rolling`: which roles it would move, and which Pods replace, in its order.

    `at_stake`: what data is lost, where `up` goes on only by a person's consent to that. Members that `up` would wait
    for without it, and gives up with it, aren't in it.

    `told_to_agents`: the agents in the Pods have been told the same declaration. `problem` says why nothing could be
    seen, where that is so. `outputs`: what a resource says of it.
    """

    right: bool
    todo: tuple[PlanLine, ...] = ()
    told_to_agents: bool = False
    problem: str = ""
    rolling: tuple[str, ...] = ()
    at_stake: Blocked | None = None
    outputs: Mapping[str, Any] = field(default_factory=dict[str, Any])

    def loss(self, *, consent: bool) -> str:
        """What a person has to know of lost data before `up` goes on without it, or stops; "" where none is."""
        if self.at_stake is None:
            return ""
        if consent:
            return f"go on without what is lost, since `allowDataLoss` is set: {self.at_stake.reason}"
        return f"stop before all is done: {self.at_stake.reason}. {self.at_stake.remedy}"

    @property
    def steps(self) -> tuple[str, ...]:
        """`todo` without what `loss` tells."""
        return tuple(line.text for line in self.todo if self.at_stake is None or line.blocked != self.at_stake)

    def needs_nothing(self, outputs: Mapping[str, Any]) -> bool:
        """Whether an `up` has nothing to bring about, nor to correct in these outputs of a resource: what a refresh
        found wrong a moment ago, an agent may have healed since.
        """
        return self.right and self.told_to_agents and outputs.get("phase") == self.outputs.get("phase")


class Partial(Protocol):
    """A plan with something to do, of whichever planner."""

    @property
    def blocked(self) -> Blocked | None:
        """What is left for a person when all else is done."""
        ...


def what_is_at_stake(plan: Callable[[bool], Done | Blocked | Partial]) -> Blocked | None:
    """See `Sight.at_stake`. `plan(consent)` is what the planner says with a person's consent, or without it."""
    refused, consented = (_refusal(plan(consent)) for consent in (False, True))
    return None if refused == consented else refused


def _refusal(what: Done | Blocked | Partial) -> Blocked | None:
    return None if isinstance(what, Done) else what if isinstance(what, Blocked) else what.blocked


AnySight = TypeVar("AnySight", bound=Observation)

#: How long a look waits for answers; the second one of `settled` waits longer.
ANSWER_TIMEOUT_S = 2.0
#: From the first look to the second.
PAUSE_S = 1.0


def settled(look: Callable[[float], AnySight], outputs: Mapping[str, Any]) -> AnySight:
    """What `look(timeout_s)` finds; a second one, where these outputs of a resource call Ready what the first finds
    otherwise. A person is to be told of what has changed, and not of a machine that was busy for a moment: a drift
    check would be red over nothing.
    """
    seen = look(ANSWER_TIMEOUT_S)
    if seen.right or outputs.get("phase") != Phase.READY:
        return seen
    time.sleep(PAUSE_S)
    return look(PATIENT_TIMEOUT_S)


def unreachable(problem: str) -> dict[str, Any]:
    """The outputs that change when nothing could be asked; all others keep what was last known."""
    condition = Condition("Reachable", Status.FALSE, "Unreachable", problem)
    return {"phase": str(Phase.UNREACHABLE), "conditions": [short(condition)]}


def short(condition: Condition) -> dict[str, str]:
    """A condition without its message, which may hold times and offsets."""
    return {"type": condition.type, "status": str(condition.status), "reason": condition.reason}


# ----------------------------------------------------------------------------------------------------------------------
# The members that there are now, whatever is declared: for what has to be known before anything is written.

MEMBER_TIMEOUT_S = 2.0
Credentials = Mapping[str, str | None] | None


@dataclass(frozen=True)
class LiveCluster:
    """An instance's StatefulSets as they stand, and the ways to their Pods."""

    api: Api
    directory: Directory
    dialer: Dialer
    spec: Spec

    def look(self) -> View:
        """What every member that there is says of itself."""
        return observe(self.spec, self.directory(), self.dialer, timeout_s=MEMBER_TIMEOUT_S)

    def servers(self, shards: int | None) -> Collection[Versioned]:
        """The members that answer, of a cluster that is to have so many shards, or of one dataset (None).

        Not those of shards that are to leave and have nothing: they take no data along.
        """
        if shards is not None:
            nodes = self.look().nodes
            kept = {*range(shards), *(member.shard for member, node in nodes.items() if node.slots or node.keys)}
            return [node for member, node in nodes.items() if member.shard in kept]
        spec = ReplicationSpec(self.spec.instance, self.spec.replicas)
        return observe_dataset(spec, self.directory(), self.dialer, timeout_s=MEMBER_TIMEOUT_S).nodes.values()


def present(place: Place, *, port: int, credentials: Credentials, patience_s: float = 0.0) -> LiveCluster | None:
    """The instance as it stands; None where it has no StatefulSet. Errors: those of the API, SecretMissing."""
    api = api_of(place, patience_s=patience_s)
    directory = Directory(api, place.namespace, place.instance, port)
    sizes = sizes_of(place, directory)
    if not sizes:
        return None
    known = read_credentials(api, place.namespace, credentials, instance=place.instance)
    dialer = dialer_for(place.transport, api, place.namespace, known)
    shards = len(sizes)
    # Somebody may have scaled one to more Pods than an instance can have.
    replicas = min(MAX_REPLICAS, max(0, max(sizes) - 1))
    spec = Spec(place.instance, shards, replicas, planned_layout(shards), formed=True)
    return LiveCluster(api, directory, dialer, spec)


def sizes_of(place: Place, directory: Directory, shards: int | None = None) -> Sequence[int]:
    """How many members the StatefulSet of each shard asks for, by shard; 0 for one that is missing among them.

    `shards`: of the first so many alone, where others have left and are only still to be deleted.
    """
    asked = {
        shard: int((one.get("spec") or {}).get("replicas") or 0)
        for one in directory.workloads()
        if (shard := shard_of(str(one["metadata"]["name"]), place.instance)) is not None
    }
    return [asked.get(shard, 0) for shard in range(1 + max(asked, default=-1))][:shards]


def refuse_downgrade(
    place: Place, *, version: str, was: str, port: int, credentials: Credentials, persistent: bool, shards: int | None
) -> None:
    """Refuses a server of an older release line than the one that has the data. Errors: ChangeRefused.

    `shards`: how many are declared; None for one dataset. `was`: the version that the last `up` was to bring, which may
    have been killed after some servers had it.

    The status tells, and where it tells of a newer line, the servers themselves: an upgrade that got no further than
    a replica may be taken back. What can't be asked now is refused by what the status says.
    """
    declared = numbers_of(version)
    status = read_status(api_of(place), place.namespace, place.instance)
    if declared is None or status is None or not status.formed or status.destroying:
        return
    known = [word for word in status.server_version.split(", ") if (numbers_of(word) or declared) > declared]
    if not known and (numbers_of(was) or declared) <= declared:
        return
    seen: Collection[Versioned] = ()
    with suppress(ValkeyctlError):
        found = present(place, port=port, credentials=credentials)
        seen = found.servers(shards) if found else ()
    if seen:
        newer = downgrades(persistent, seen, declared)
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
    """Refuses to have a running instance's password from another Secret that holds another one, or none. Errors:
    ChangeRefused; those of the API. `servers`: the Pods that run.

    Servers take a changed password from the Secret that their Pods mount, the former one beside it for a while. By
    another Secret they would be replaced one after the other, and those of either kind would let the others in no more.
    What the status says is declared isn't asked: an `up` that failed over this has written it all the same.
    """
    if credentials is None or status is None or not status.formed or status.destroying:
        return
    api = api_of(place)
    had = password_in_use(servers)
    # Whether the certificates are there, and fit, is another question.
    credentials = {"user": None, **credentials, "tls": None}
    if had is None or {**had, "tls": None} == credentials:
        return
    try:
        given = read_credentials(api, place.namespace, credentials, instance=place.instance)
    except SecretMissing as error:
        alike = [pod for pod in servers if signs_in_by(pod, had["secretName"])]
        name, key = str(credentials["secretName"]), str(credentials.get("key") or "password")
        owner = place.owner if name == secret_name(place.instance) else ""
        raise ChangeRefused(
            f"the servers run with the password in Secret '{had['secretName']}', and {error.what}",
            where="auth.passwordSecret",
            remedy="Put `auth` back as it was, or copy their password first:\n"
            + copying(place.namespace, alike, name, key, owner=owner),
        ) from error
    with suppress(SecretMissing):  # of the former one: nobody can tell then
        if read_credentials(api, place.namespace, {**had, "tls": None}).password != given.password:
            raise ChangeRefused(
                "the Secret that is declared holds another password than the one that the servers have",
                where="auth.passwordSecret",
                remedy=f"Put `auth` back as it was. Or put the present password, that in Secret '{had['secretName']}', "
                "into the declared one and run `pulumi up`; then change it there.",
            )


# ----------------------------------------------------------------------------------------------------------------------
# A short look at Valkey itself, for `diff` and `read`: bounded, and never an exception for what cannot be reached.

BRIEFLY_S = 5.0
LATELY_S = 60.0
"""How long an `up` may go by what the `diff` before it has counted: before slots move it is looked at once more."""
_fitting: dict[tuple[Place, tuple[SlotSet, ...]], tuple[float, Mapping[int, int]]] = {}


@dataclass(frozen=True)
class Seen(Observation):
    """`weight`: what the slots hold that are with another shard than declared; None where that wasn't asked, or can't
    be. `moved`: slots that have moved already. `crowded`: the shards that they don't fit into. `slots_last`: they move
    when all Pods are new. `report` is None where not even the API server could be asked.
    """

    report: Report | None = None
    weight: Weight | None = None
    moved: SlotSet = EMPTY
    crowded: tuple[Crowded, ...] = ()
    slots_last: bool = False


def look_briefly(declaration: Declaration, *, formed: bool, moving: SlotSet) -> Seen:
    """As `look`, where what is seen is only for telling: it is given up after `BRIEFLY_S`, however many are silent."""

    def late(_: None) -> Seen:
        return Seen(right=False, problem=f"not all members were heard within {BRIEFLY_S:g} s")

    seen = fan_out(
        (None,),
        lambda _: look(declaration, formed=formed, moving=moving),
        max_parallel=1,
        timeout_s=BRIEFLY_S,
        late=late,
    )
    return seen[None]


def look(
    declaration: Declaration,
    *,
    formed: bool = False,
    revision: str = "",
    moving: SlotSet | None = None,
    timeout_s: float = ANSWER_TIMEOUT_S,
) -> Seen:
    """Asks every member once, and those that have slots to give, what these hold, where `moving` isn't None.

    `formed` as for `run`. `revision`: the Pods' template that is declared. `moving`: the slots that the declared
    layout moves as against the former one. `timeout_s`: how long a member's answer is waited for, twice at most.
    """
    place = declaration.place
    try:
        status = read_status(api_of(place), place.namespace, place.instance)
        formed = formed or bool(status and status.formed)
        told = is_told(api_of(place), declaration, formed=formed)
        session = open_session(declaration, formed=formed)
        endpoints = session.directory()
        view = observe(session.spec, endpoints, session.dialer, timeout_s=timeout_s)
        facts = pod_facts(session.directory, session.spec.members)
        spec = with_roles(session, view, facts)
        weight, moved = (None, EMPTY) if moving is None else _weigh(session, view, endpoints, moving)
    except ValkeyctlError as error:
        return Seen(right=False, problem=str(error), outputs=unreachable(str(error)))
    pods = states(facts, revision=revision)
    outdated = any(pod.outdated for pod in pods.values())
    # A role that is elsewhere than declared is something to do, and nothing that an instance would lack.
    found = report(replace(spec, primaries={}), view)
    planned = plan(upgraded_first(spec, view, outdated=outdated), view)
    steps = planned.steps if isinstance(planned, Steps) else ()
    todo = tuple(PlanLine(step.describe()) for step in steps if not isinstance(step, Switchover))
    if not isinstance(planned, Steps | Done):
        todo = (PlanLine(f"{planned.reason}. {planned.remedy}", blocked=planned),)
    left: list[str] = []
    if isinstance(planned, Done) and spec.leaving:
        with suppress(ValkeyctlError):  # whoever reads must not fail for want of it: `destroy` would, too
            left = idle_shards(session.directory, ClusterState(spec, view), sure_after_s=0.0)
    todo = (*todo, *(PlanLine(f"{name}: stop its Pods; the shard isn't declared, and has left") for name in left))
    rolling = forecast(spec, view, pods)
    right = isinstance(planned, Done) and not outdated and not left
    k, keys = ClusterState(session.spec, view), weight.keys if weight else {}
    crowded_now = crowded(k, keys, {})
    # Servers are told the declared settings before slots move.
    crowded_then = crowded(k, keys, declaration.live_settings) if weight else ()
    if weight and not weight.unknown and not crowded_now and not crowded_then:
        _fitting[place, session.spec.layout] = time.monotonic(), keys
    # As `up` has it: memory that running servers don't have comes with their next Pods.
    awaits_memory = outdated and declaration.more_memory and bool(crowded_now)
    return Seen(
        right,
        todo,
        told,
        rolling=rolling,
        at_stake=what_is_at_stake(lambda consent: plan(replace(spec, accept_data_loss=consent), view)),
        outputs=outputs_of(session, found, facts),
        report=found,
        weight=weight,
        moved=moved,
        crowded=crowded_then,
        slots_last=awaits_memory or slots_come_last(spec, view, pods, declaration.version),
    )


def keys_that_fit(session: Session) -> Mapping[int, int] | None:
    """How many keys each slot has that is to move, where this process has just seen that all of them fit; else None."""
    seen_at, keys = _fitting.get((session.place, session.spec.layout), (float("-inf"), None))
    return keys if time.monotonic() - seen_at < LATELY_S else None


def _weigh(
    session: Session, view: View, endpoints: Mapping[Member, Endpoint], moving: SlotSet
) -> tuple[Weight, SlotSet]:
    """What the slots hold that have yet to move, and which of those that were to move have moved already."""
    k = ClusterState(session.spec, view)
    given, owned = giving(k), union(k.owned.values())
    with ConnectionPool(session.dialer, timeout_s=ANSWER_TIMEOUT_S, max_parallel=MAX_SHARDS) as links:
        weight = weigh(links, given, endpoints)
    left = union(given.values())
    # Where slots are elsewhere than planned, others move than those: only their number tells how many have.
    done = ((moving & owned) - left).lowest(max(0, len(moving & owned) - len(left)))
    return replace(weight, unknown=weight.unknown | (moving - owned)), done


def is_told(api: Api, declaration: Declaration, *, formed: bool) -> bool:
    """Whether the agents have been told this declaration. Errors: those of the API."""
    place = declaration.place
    try:
        told = read_declared(api, place.namespace, place.instance)
    except DeclaredUnreadable:
        return False
    return told == for_agents(declaration, formed=formed)


def outputs_of(session: Session, found: Report, facts: Sequence[PodFacts]) -> dict[str, Any]:
    """What a report becomes in Pulumi's state: only what stays the same while nothing changes.

    No key, offset, time, or count: a drift check would be red for ever.
    """
    named = {"layout": describe_layout(found.layout)} if any(found.layout) else {}
    versions = {"server_version": found.server_version} if found.server_version else {}
    return {
        "phase": str(found.phase),
        "conditions": [short(one) for one in (*found.conditions, *pod_conditions(facts))],
        "primaries": dict(found.primaries),
        **place_outputs(session.declaration),
        **named,
        **versions,
    }


def place_outputs(declaration: Declaration) -> dict[str, Any]:
    """The outputs that say where the instance is, whatever runs of it."""
    host = f"{declaration.place.instance}.{declaration.place.namespace}.svc"
    return {
        "endpoints": {
            "host": host,
            "port": declaration.port,
            "uri": uri_of(host, declaration.port, declaration.credentials),
        },
        "secret_name": str((declaration.credentials or {}).get("secretName") or ""),
    }
