"""Time-bounded observation of a replication group for `diff`, refresh and the preflight steps."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass, replace

from valkeyctl.cli.replication import lines_of
from valkeyctl.dataplane.client import Credentials, Dialer
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import MAX_REPLICAS, Endpoint, Member
from valkeyctl.dataplane.plan import PlanLine
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_state import DeclaredUnreadable, read_declared_dataset
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.errors import SecretMissing
from valkeyctl.kube.pod_diagnosis import pod_conditions
from valkeyctl.kube.pods import pod_facts
from valkeyctl.kube.portforward import dialer_for
from valkeyctl.kube.replication import (
    Members,
    ReplicationObservation,
    SentinelSide,
    former_side_of,
    look_at,
    watch_in_status,
)
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.kube.status import InstanceStatus, read_status, recorded_primary
from valkeyctl.operations.drift import ANSWER_TIMEOUT_S, Observation, sizes_of, unreachable, what_is_at_stake
from valkeyctl.operations.drift import Credentials as Reference
from valkeyctl.operations.props import Place
from valkeyctl.operations.replication.props import DatasetDeclaration, outputs_of
from valkeyctl.operations.replication.rollout import forecast, heir_of
from valkeyctl.operations.replication.session import DatasetSession, for_agents, open_session
from valkeyctl.operations.replication.switchover import FailoverMode, authority_of
from valkeyctl.operations.rollout_plan import states
from valkeyctl.operations.session import api_of

# ----------------------------------------------------------------------------------------------------------------------
# A short look at a dataset, for `diff` and `read`: bounded, and never an exception for what cannot be reached.


def look(
    declaration: DatasetDeclaration,
    *,
    formed: bool = False,
    revision: str = "",
    timeout_s: float = ANSWER_TIMEOUT_S,
) -> Observation:
    """Asks every member and every Sentinel once. `formed` as for `run`; `revision`: the Pods' template that is
    declared; `timeout_s`: how long an answer is waited for.
    """
    place = declaration.place
    try:
        status = read_status(api_of(place), place.namespace, place.instance)
        formed = formed or bool(status and status.formed)
        told = is_told(api_of(place), declaration, formed=formed)
        session = _open(declaration, formed=formed, empty=bool(status and status.empty))
        seen = look_at(
            session.spec,
            session.directory,
            session.dialer,
            timeout_s=timeout_s,
            side=session.sentinels,
            by_lease=declaration.automatic_failover_s is not None,
            recorded=recorded_primary(status),
        )
        facts = pod_facts(session.directory, session.spec.members)
    except ValkeyctlError as error:
        return Observation(right=False, problem=str(error), outputs=unreachable(str(error)))
    pods = states(facts, revision=revision)
    wish = _wish(declaration, seen, status)
    rolling = forecast(replace(seen.spec, primary=wish), seen.view, pods)
    todo = (*lines_of(seen.plan), *lines_of(seen.plan_of_sentinels))
    misled = any(one.type == "EndpointsRight" and one.reason == "NotAsSeen" for one in seen.report.conditions)
    return Observation(
        right=not (todo or rolling or misled) and not any(pod.outdated for pod in pods.values()),
        todo=(*todo, *((PlanLine("lead the Services to the right members"),) if misled else ())),
        told_to_agents=told,
        rolling=rolling,
        at_stake=what_is_at_stake(lambda consent: plan(replace(seen.spec, accept_data_loss=consent), seen.view)),
        outputs=outputs_of(declaration, seen.report, (*seen.report.conditions, *pod_conditions(facts))),
    )


def _open(declaration: DatasetDeclaration, *, formed: bool, empty: bool) -> DatasetSession:
    """The ways to the Pods; without Sentinels where the same `up` makes the first ones, with their Secret."""
    try:
        return open_session(declaration, formed=formed, empty=empty)
    except SecretMissing:
        if declaration.watch is None:
            raise
        return open_session(replace(declaration, watch=None), formed=formed, empty=empty)


def is_told(api: Api, declaration: DatasetDeclaration, *, formed: bool) -> bool:
    """Whether the agents have been told this declaration. Errors: those of the API."""
    place = declaration.place
    try:
        told = read_declared_dataset(api, place.namespace, place.instance)
    except DeclaredUnreadable:
        return False
    return told == for_agents(declaration, formed=formed)


def _wish(declaration: DatasetDeclaration, seen: ReplicationObservation, status: InstanceStatus | None) -> int | None:
    """The ordinal that is to have the role when the next `up` has ended; None where it stays wherever it is."""
    asked = declaration.handover
    if declaration.primary is not None or asked is None:
        return declaration.primary
    if status is None or not status.finished or status.handed_over == asked.token:
        return None
    if asked.to is not None:
        return asked.to
    k = ReplicationState(seen.spec, seen.view)
    primary = decide_primary(k).primary
    heir: Member | None = heir_of(k, primary) if primary is not None else None
    return None if heir is None else heir.ordinal


# ----------------------------------------------------------------------------------------------------------------------
# A dataset as it stands, whatever is declared now: for what has to be known, or done, before anything is written.

MEMBER_TIMEOUT_S = 2.0


@dataclass(frozen=True)
class LiveGroup:
    """What there is, and the ways to it. `spec`: as many members as the StatefulSet asks for."""

    api: Api
    place: Place
    status: InstanceStatus | None
    credentials: Credentials
    directory: Directory
    dialer: Dialer
    spec: ReplicationSpec
    side: SentinelSide | None
    by_lease: bool

    @property
    def endpoints(self) -> Mapping[Member, Endpoint]:
        """Where the members are now. Errors: those of the API."""
        return self.directory()

    @property
    def recorded(self) -> int | None:
        """Who was the primary last, as the status tells."""
        return recorded_primary(self.status)

    def look(self) -> ReplicationObservation:
        """What everybody says of itself. Errors: those of the API."""
        return look_at(
            self.spec,
            self.directory,
            self.dialer,
            timeout_s=MEMBER_TIMEOUT_S,
            side=self.side,
            by_lease=self.by_lease,
            recorded=self.recorded,
        )

    def authority(self, stack: ExitStack) -> FailoverMode:
        """Who decides which member is the primary. Its connections are closed with the stack."""
        return authority_of(
            self.directory,
            self.place,
            self.dialer,
            self.spec.members,
            stack,
            side=self.side,
            by_lease=self.by_lease,
            recorded=self.recorded,
        )


def standing(place: Place, *, port: int, credentials: Reference, patience_s: float = 0.0) -> LiveGroup | None:
    """The dataset as it stands; None where it has no StatefulSet, or none that asks for Pods.

    Errors: those of the API, SecretMissing, StatusNotBelieved.
    """
    api = api_of(place, patience_s=patience_s)
    directory = Directory(api, place.namespace, place.instance, port)
    # Somebody may have scaled it to more Pods than an instance can have.
    size = min(1 + MAX_REPLICAS, next(iter(sizes_of(place, directory)), 0))
    if size == 0:
        return None
    known = read_credentials(api, place.namespace, credentials, instance=place.instance)
    status = read_status(api, place.namespace, place.instance)
    told = status.declared if status else None
    members = Members(place.namespace, place.instance, size - 1, port)
    watch = watch_in_status(told.sentinel if told else None, place.namespace, place.instance)
    return LiveGroup(
        api=api,
        place=place,
        status=status,
        credentials=known,
        directory=directory,
        dialer=dialer_for(place.transport, api, place.namespace, known),
        spec=ReplicationSpec(
            place.instance,
            size - 1,
            formed=bool(status and status.formed),
            empty=bool(status and status.empty),
        ),
        side=former_side_of(watch, members, api, place.transport, known),
        by_lease=bool(told and told.automatic_failover_s),
    )
