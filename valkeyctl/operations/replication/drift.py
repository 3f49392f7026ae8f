"""Time-bounded observation of a replication group for `diff`, refresh and the preflight steps."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Any

from valkeyctl.dataplane.client import Credentials, Dialer
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import MAX_REPLICAS, Endpoint, Member
from valkeyctl.dataplane.plan import PlanLine, lines_of
from valkeyctl.dataplane.replication.conditions import DatasetReport
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.dataplane.view import Condition
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_state import Members, read_desired_state
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.errors import DesiredStateError, SecretMissing
from valkeyctl.kube.pod_diagnosis import pod_conditions
from valkeyctl.kube.pods import pod_facts
from valkeyctl.kube.portforward import dialer_for
from valkeyctl.kube.replication import ReplicationObservation, SentinelSide, former_side_of, look_at, watch_in_status
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.kube.status import InstanceStatus, read_status, recorded_primary
from valkeyctl.operations.drift import ANSWER_TIMEOUT_S, Observation, short, sizes_of, unreachable, what_is_at_stake
from valkeyctl.operations.drift import Credentials as Reference
from valkeyctl.operations.props import Declaration, Place, place_outputs
from valkeyctl.operations.replication.session import DatasetSession, open_session
from valkeyctl.operations.rollout_plan import ObservedGroup, forecast, heir_of, states
from valkeyctl.operations.session import api_of
from valkeyctl.operations.switchover import FailoverMode, authority_of

# ----------------------------------------------------------------------------------------------------------------------
# Observation for `diff` and `read`. An unreachable replication group is a result, not an exception.


def look(
    declaration: Declaration,
    *,
    formed: bool = False,
    revision: str = "",
    timeout_s: float = ANSWER_TIMEOUT_S,
) -> Observation:
    """Query every member and Sentinel once, and compare them with the desired state. Read-only.

    A failed request yields an Unreachable observation instead of an error.

    Args:
        formed: Whether Pulumi's state records that the instance has been Ready.
        revision: The revision of the desired Pod template.
        timeout_s: Seconds to wait for a reply.
    """
    place = declaration.place
    try:
        status = read_status(api_of(place), place.namespace, place.instance)
        formed = formed or bool(status and status.formed)
        published = is_told(api_of(place), declaration, formed=formed)
        session = _open_session_for_diff(declaration, formed=formed, empty=bool(status and status.empty))
        observed = look_at(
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
    final_primary = _final_primary(declaration, observed, status)
    rolling = forecast(ObservedGroup(replace(observed.spec, primary=final_primary), observed.view), pods)
    todo = (*lines_of(observed.plan), *lines_of(observed.plan_of_sentinels))
    wrong_endpoints = any(
        condition.type == "EndpointsRight" and condition.reason == "NotAsSeen"
        for condition in observed.report.conditions
    )
    return Observation(
        right=not (todo or rolling or wrong_endpoints) and not any(pod.outdated for pod in pods.values()),
        todo=(*todo, *((PlanLine("lead the Services to the right members"),) if wrong_endpoints else ())),
        told_to_agents=published,
        rolling=rolling,
        at_stake=what_is_at_stake(
            lambda consent: plan(replace(observed.spec, accept_data_loss=consent), observed.view)
        ),
        outputs=outputs_of(declaration, observed.report, (*observed.report.conditions, *pod_conditions(facts))),
    )


def _open_session_for_diff(declaration: Declaration, *, formed: bool, empty: bool) -> DatasetSession:
    """Open a session. Omit the Sentinels if their Secret is missing, because this update may be creating them."""
    try:
        return open_session(declaration, formed=formed, empty=empty)
    except SecretMissing:
        if declaration.watch is None:
            raise
        return open_session(replace(declaration, watch=None), formed=formed, empty=empty)


def is_told(api: Api, declaration: Declaration, *, formed: bool) -> bool:
    """Return whether the state published to the agents matches `declaration`. Raises KubeError."""
    place = declaration.place
    try:
        published = read_desired_state(api, place.namespace, place.instance)
    except DesiredStateError:
        return False
    return published == declaration.published(formed=formed)


def _final_primary(declaration: Declaration, seen: ReplicationObservation, status: InstanceStatus | None) -> int | None:
    """Return the ordinal that the next update will make primary, or None if it leaves the primary where it is."""
    switchover = declaration.handover
    if declaration.primary is not None or switchover is None:
        return declaration.primary
    if status is None or not status.finished or status.handed_over == switchover.token:
        return None
    if switchover.to is not None:
        return switchover.to
    state = ReplicationState(seen.spec, seen.view)
    primary = decide_primary(state).primary
    candidate: Member | None = heir_of(state, primary) if primary is not None else None
    return None if candidate is None else candidate.ordinal


# ----------------------------------------------------------------------------------------------------------------------
# The replication group as it currently exists, regardless of the desired state. Used by steps that precede any write.

MEMBER_TIMEOUT_S = 2.0


@dataclass(frozen=True)
class LiveGroup:
    """An existing replication group, with the clients that reach it. `spec` has the StatefulSet's current size."""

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
        """Return the members' current endpoints. Raises KubeError."""
        return self.directory()

    @property
    def recorded(self) -> int | None:
        """Return the ordinal of the last primary according to the status, if it has one."""
        return recorded_primary(self.status)

    def look(self) -> ReplicationObservation:
        """Observe the servers and any Sentinels. Raises KubeError."""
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
        """Return the group's current failover mode. Its connections close with `stack`."""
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
    """Return the existing replication group, or None if its StatefulSet is missing or scaled to zero.

    Raises SecretMissing, StatusNotBelieved or another KubeError.
    """
    api = api_of(place, patience_s=patience_s)
    directory = Directory(api, place.namespace, place.instance, port)
    # The StatefulSet may have been scaled by hand beyond the supported number of replicas.
    size = min(1 + MAX_REPLICAS, next(iter(sizes_of(place, directory)), 0))
    if size == 0:
        return None
    resolved = read_credentials(api, place.namespace, credentials, instance=place.instance)
    status = read_status(api, place.namespace, place.instance)
    recorded_spec = status.declared if status else None
    members = Members(place.namespace, place.instance, size - 1, port)
    watch = watch_in_status(recorded_spec.watch if recorded_spec else None, place.namespace, place.instance)
    return LiveGroup(
        api=api,
        place=place,
        status=status,
        credentials=resolved,
        directory=directory,
        dialer=dialer_for(place.transport, api, place.namespace, resolved),
        spec=ReplicationSpec(
            place.instance,
            size - 1,
            formed=bool(status and status.formed),
            empty=bool(status and status.empty),
        ),
        side=former_side_of(watch, members, api, place.transport, resolved),
        by_lease=bool(recorded_spec and recorded_spec.automatic_failover_s),
    )


def outputs_of(declaration: Declaration, found: DatasetReport, conditions: Sequence[Condition]) -> dict[str, Any]:
    """Return the resource's outputs for a health report.

    Only stable values are included. Key counts, offsets or times would make every drift check fail.
    """
    return {
        "phase": str(found.phase),
        "conditions": [short(condition) for condition in conditions],
        **({"primary": found.primary} if found.primary else {}),
        **({"server_version": found.server_version} if found.server_version else {}),
        **place_outputs(declaration),
    }
