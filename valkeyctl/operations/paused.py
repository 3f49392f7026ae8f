"""Refresh and update of a paused instance, which has no running Pod."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, TypeVar

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import so_many
from valkeyctl.dataplane.slots import describe_layout
from valkeyctl.dataplane.view import Condition, Phase
from valkeyctl.kube.client import Api, Object
from valkeyctl.kube.desired_state import DesiredState, write_desired_state
from valkeyctl.kube.discovery import Directory, running_pods
from valkeyctl.kube.errors import KubeError
from valkeyctl.kube.pod_diagnosis import paused_condition, trouble, with_pods
from valkeyctl.kube.pods import TERMINATING, pod_facts
from valkeyctl.kube.status import FailureDetails, InstanceStatus, Recorder, read_status, write_status
from valkeyctl.operations.drift import Observation, Seen, is_told, short, unreachable
from valkeyctl.operations.progress import ConvergeFailed, Engine
from valkeyctl.operations.props import Declaration, Place, place_outputs
from valkeyctl.operations.session import api_of, hold_for_up
from valkeyctl.operations.update import PATIENCE_S

SightT = TypeVar("SightT", bound=Observation)

_PAUSE_S = 0.3
_MAX_LISTED = 4


@dataclass(frozen=True)
class PausedState:
    """The result of updating a paused cluster: its outputs, and whether it has ever been Ready."""

    outputs: dict[str, Any]
    formed: bool


@dataclass(frozen=True)
class Rest:
    """The desired state of a paused instance, for any topology.

    Attributes:
        tell_agents: Publishes the desired state to the agents. Its flag is whether the instance has ever been Ready.
        layout: The layout to record if the status has none. An existing layout is kept, because slots cannot move while
            no Pod runs.
        part: A hook that runs after the last Pod is gone. It takes the status and returns the updated status.
    """

    place: Place
    port: int
    timeout_s: float
    declared: DesiredState
    tell_agents: Callable[[Api, bool], None]
    layout: Mapping[str, str] = field(default_factory=dict[str, str])
    part: Callable[[Api, InstanceStatus], InstanceStatus] = lambda _api, status: status


def run_paused(declaration: Declaration, engine: Engine, tell: Callable[[str], None], *, formed: bool) -> PausedState:
    """Update a paused cluster, and return its outputs. See `rest` for the arguments and errors."""
    place = declaration.place

    def tell_agents(api: Api, formed: bool) -> None:  # noqa: FBT001
        write_desired_state(api, place.namespace, declaration.published(formed=formed))

    planned = describe_layout(declaration.layout)
    spec = Rest(
        place, declaration.port, declaration.timeout_s, declaration.published(formed=False), tell_agents, planned
    )
    status = rest(spec, engine, tell, formed=formed)
    observed: dict[str, Any] = {"layout": dict(status.layout), "primaries": dict(status.primaries)}
    if status.server_version:
        observed["server_version"] = status.server_version
    return PausedState({**_outputs(declaration, Phase.PAUSED, paused_condition(())), **observed}, status.formed)


def rest(resting: Rest, engine: Engine, tell: Callable[[str], None], *, formed: bool) -> InstanceStatus:
    """Publish the paused spec, wait until all Pods are gone, and return the status. Idempotent and resumable.

    `formed` is whether Pulumi's state records that the instance has been Ready. Raises LeaseHeld, KubeError, or
    ConvergeFailed with the Pods that did not stop in time.
    """
    deadline, place = time.monotonic() + resting.timeout_s, resting.place
    engine.require()
    api = api_of(place, patience_s=PATIENCE_S)
    previous = read_status(api_of(place), place.namespace, place.instance)
    formed = formed or bool(previous and previous.formed)
    directory = Directory(api, place.namespace, place.instance, resting.port)
    with hold_for_up(api, place, engine, tell) as lease:

        def may_go_on() -> None:
            engine.require()
            lease.check()

        desired = resting.declared
        if previous is not None and previous.declared is not None and desired.replication is not None:
            # Keep the previous Sentinel settings: on resume, those Sentinels must be updated if others take over.
            desired = replace(desired, replication=replace(desired.replication, sentinel=previous.declared.watch))
        status = replace(
            previous or InstanceStatus(str(Phase.INITIALIZING)),
            formed=formed,
            finished=bool(previous and previous.finished and not previous.destroying),
            destroying=False,
            declared=desired,
            done=(),
            failure="",
            failure_details=FailureDetails(),
            observer=f"up of {place.owner}",
        )
        write_status(api, place.namespace, place.instance, place.owner, status)
        resting.tell_agents(api, formed)
        recorder = Recorder(api, place.namespace, place.instance, directory.workloads())
        try:
            _await_pods_gone(resting, directory, deadline, tell, may_go_on)
        except ConvergeFailed as error:
            phase = str(Phase.DEGRADED)
            failed = replace(status, phase=phase, failure=error.problem, failure_of=status.observer)
            with suppress(KubeError):  # A failed status write must not hide the original error.
                write_status(api, place.namespace, place.instance, place.owner, failed)
            recorder.phase(phase, error.problem, bad=True)
            raise
        status, condition = resting.part(api, status), paused_condition(())
        status = replace(
            status,
            phase=str(Phase.PAUSED),
            conditions=(condition,),
            layout=status.layout or resting.layout,
            finished=True,
            observed_at="",
        )
        write_status(api, place.namespace, place.instance, place.owner, status)
        recorder.phase(str(Phase.PAUSED), condition.message, bad=False)
    return status


def look_paused(declaration: Declaration, *, formed: bool) -> Seen:
    """Observe a paused cluster without connecting to any server. A running Pod counts as drift."""
    return look_at_rest(
        Seen,
        declaration.place,
        declaration.port,
        formed=formed,
        told=lambda api, formed: is_told(api, declaration, formed=formed),
        outputs=partial(_outputs, declaration),
    )


def look_at_rest(
    kind: type[SightT],
    place: Place,
    port: int,
    *,
    formed: bool,
    told: Callable[[Api, bool], bool],
    outputs: Callable[[Phase, Condition], dict[str, Any]],
) -> SightT:
    """Observe a paused instance of any topology, and return an observation of type `kind`.

    `told` returns whether the agents have the current spec; its flag is whether the instance has ever been Ready.
    `outputs` builds the resource's outputs. A failed request yields an Unreachable observation instead of an error.
    """
    try:
        api = api_of(place)
        status = read_status(api, place.namespace, place.instance)
        told_to_agents = told(api, formed or bool(status and status.formed))
        running = running_pods(Directory(api, place.namespace, place.instance, port))
    except ValkeyctlError as error:
        return kind(right=False, problem=str(error), outputs=unreachable(str(error)))
    phase = Phase.DEGRADED if running else Phase.PAUSED
    # The Kubernetes provider scales a drifted StatefulSet back to zero, and `Preflight` previews that.
    return kind(right=not running, told_to_agents=told_to_agents, outputs=outputs(phase, paused_condition(running)))


def _await_pods_gone(
    resting: Rest,
    directory: Directory,
    deadline: float,
    tell: Callable[[str], None],
    may_go_on: Callable[[], None],
) -> None:
    last_line = ""
    while pods := _declared_pods(directory, resting.declared.shards):
        may_go_on()
        if time.monotonic() >= deadline:
            raise _not_gone(resting.place, directory, pods)
        # No total is shown, because some Pods may have stopped before the first poll.
        line = f"{so_many(len(pods), 'Pod')} still stopping"
        if line != last_line:
            last_line = line
            tell(line)
        time.sleep(_PAUSE_S)
    if last_line:
        tell("all Pods have stopped")


def _declared_pods(directory: Directory, shards: int) -> list[Object]:
    """Return the Pods of the desired shards. Pulumi deletes leftover Pods of removed shards only after this step."""
    return [pod for pod in directory.pods() if (member := directory.member_of(pod)) and member.shard < shards]


def _not_gone(place: Place, directory: Directory, pods: Sequence[Object]) -> ConvergeFailed:
    names = sorted(str(pod["metadata"]["name"]) for pod in pods)
    members = [member for pod in pods if (member := directory.member_of(pod)) is not None]
    lines = trouble([fact for fact in pod_facts(directory, sorted(members)) if fact.reason != TERMINATING])
    more = f" and {len(names) - _MAX_LISTED} more" if len(names) > _MAX_LISTED else ""
    return ConvergeFailed(
        with_pods(f"{place.instance} is not paused: {', '.join(names[:_MAX_LISTED])}{more} haven't stopped", lines),
        where=place.instance,
        remedy="See why they don't stop (kubectl describe pod), and run it again; what was done is kept.",
    )


def _outputs(declaration: Declaration, phase: Phase, condition: Condition) -> dict[str, Any]:
    return {
        "phase": str(phase),
        "conditions": [short(condition)],
        **place_outputs(declaration),
    }
