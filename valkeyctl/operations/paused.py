"""Refresh and update of a paused instance, which has no running Pod."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, TypeVar

from valkeyctl.dataplane.cluster.conditions import Condition, Phase
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import so_many
from valkeyctl.dataplane.slots import describe_layout
from valkeyctl.kube.client import Api, Object
from valkeyctl.kube.desired_cluster_state import write_declared
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.errors import KubeError
from valkeyctl.kube.pod_diagnosis import trouble, with_pods
from valkeyctl.kube.pods import TERMINATING, pod_facts
from valkeyctl.kube.status import Declared, FailureDetails, InstanceStatus, Recorder, read_status, write_status
from valkeyctl.kube.workloads import paused_condition, running_pods
from valkeyctl.operations.drift import Observation, Seen, is_told, place_outputs, short, unreachable
from valkeyctl.operations.progress import ConvergeFailed, Engine
from valkeyctl.operations.props import Declaration, Place
from valkeyctl.operations.session import api_of, declared, for_agents, hold_for_up
from valkeyctl.operations.update import PATIENCE_S

SightT = TypeVar("SightT", bound=Observation)

_PAUSE_S = 0.3
_SHOWN = 4


@dataclass(frozen=True)
class PausedState:
    """A paused instance: its outputs, and whether it was Ready before."""

    outputs: dict[str, Any]
    formed: bool


@dataclass(frozen=True)
class Rest:
    """What is declared of an instance that is to rest, of any architecture.

    `tell_agents` says to its agents what is declared, given whether it was Ready once. `layout` as in its status, for
    one that has none there: who has slots doesn't change while no Pod runs, whatever was planned. `part` does what is
    left to do when the last Pod has gone; it is given the status, and returns it with what it has noted there.
    """

    place: Place
    port: int
    timeout_s: float
    declared: Declared
    tell_agents: Callable[[Api, bool], None]
    layout: Mapping[str, str] = field(default_factory=dict[str, str])
    part: Callable[[Api, InstanceStatus], InstanceStatus] = lambda _api, status: status


def run_paused(declaration: Declaration, engine: Engine, tell: Callable[[str], None], *, formed: bool) -> PausedState:
    """As `rest`, of a cluster."""
    place = declaration.place

    def tell_agents(api: Api, formed: bool) -> None:  # noqa: FBT001
        write_declared(api, place.namespace, place.instance, for_agents(declaration, formed=formed))

    planned = describe_layout(declaration.layout)
    resting = Rest(place, declaration.port, declaration.timeout_s, declared(declaration), tell_agents, planned)
    status = rest(resting, engine, tell, formed=formed)
    known: dict[str, Any] = {"layout": dict(status.layout), "primaries": dict(status.primaries)}
    if status.server_version:
        known["server_version"] = status.server_version
    return PausedState({**_outputs(declaration, Phase.PAUSED, paused_condition(())), **known}, status.formed)


def rest(resting: Rest, engine: Engine, tell: Callable[[str], None], *, formed: bool) -> InstanceStatus:
    """Returns the status when the last Pod has gone. Idempotent and resumable.

    `formed` as for `run`. Errors: LeaseHeld; ConvergeFailed, which names the Pods that stay; those of the API.
    """
    deadline, place = time.monotonic() + resting.timeout_s, resting.place
    engine.require()
    api = api_of(place, patience_s=PATIENCE_S)
    before = read_status(api_of(place), place.namespace, place.instance)
    formed = formed or bool(before and before.formed)
    directory = Directory(api, place.namespace, place.instance, resting.port)
    with hold_for_up(api, place, engine, tell) as lease:

        def may_go_on() -> None:
            engine.require()
            lease.check()

        told = resting.declared
        if before is not None and before.declared is not None:
            # Whoever watched it until now has to be told when its Pods come back, and others do.
            told = replace(told, sentinel=before.declared.sentinel)
        status = replace(
            before or InstanceStatus(str(Phase.INITIALIZING)),
            formed=formed,
            finished=bool(before and before.finished and not before.destroying),
            destroying=False,
            declared=told,
            done=(),
            failure="",
            failure_details=FailureDetails(),
            observer=f"up of {place.owner}",
        )
        write_status(api, place.namespace, place.instance, place.owner, status)
        resting.tell_agents(api, formed)
        recorder = Recorder(api, place.namespace, place.instance, directory.workloads())
        try:
            _await_the_last(resting, directory, deadline, tell, may_go_on)
        except ConvergeFailed as error:
            phase = str(Phase.DEGRADED)
            failed = replace(status, phase=phase, failure=error.what, failure_of=status.observer)
            with suppress(KubeError):  # What can't be told must not hide why it failed.
                write_status(api, place.namespace, place.instance, place.owner, failed)
            recorder.phase(phase, error.what, bad=True)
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
    """As `look`, where no Pod is to run. One that does is something to do, and nobody asks it."""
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
    """As `look_paused`, for any architecture: `told` says whether the agents know what is declared, given whether the
    instance was Ready once.
    """
    try:
        api = api_of(place)
        status = read_status(api, place.namespace, place.instance)
        told_to_agents = told(api, formed or bool(status and status.formed))
        running = running_pods(Directory(api, place.namespace, place.instance, port))
    except ValkeyctlError as error:
        return kind(right=False, problem=str(error), outputs=unreachable(str(error)))
    phase = Phase.DEGRADED if running else Phase.PAUSED
    # Whose StatefulSet asks for them is put back by Kubernetes' provider; that is said by `Preflight`.
    return kind(right=not running, told_to_agents=told_to_agents, outputs=outputs(phase, paused_condition(running)))


def _await_the_last(
    resting: Rest,
    directory: Directory,
    deadline: float,
    tell: Callable[[str], None],
    may_go_on: Callable[[], None],
) -> None:
    told = ""
    while pods := _declared_pods(directory, resting.declared.shards):
        may_go_on()
        if time.monotonic() >= deadline:
            raise _not_gone(resting.place, directory, pods)
        # Others may have gone before this was first asked, so how many there were isn't known here.
        line = f"{so_many(len(pods), 'Pod')} still stopping"
        if line != told:
            told = line
            tell(line)
        time.sleep(_PAUSE_S)
    if told:
        tell("all Pods have stopped")


def _declared_pods(directory: Directory, shards: int) -> list[Object]:
    """The Pods of declared shards. One that left, and whose deletion was cut off, Pulumi deletes only after this."""
    return [pod for pod in directory.pods() if (member := directory.member_of(pod)) and member.shard < shards]


def _not_gone(place: Place, directory: Directory, pods: Sequence[Object]) -> ConvergeFailed:
    names = sorted(str(pod["metadata"]["name"]) for pod in pods)
    members = [member for pod in pods if (member := directory.member_of(pod)) is not None]
    lines = trouble([fact for fact in pod_facts(directory, sorted(members)) if fact.reason != TERMINATING])
    more = f" and {len(names) - _SHOWN} more" if len(names) > _SHOWN else ""
    return ConvergeFailed(
        with_pods(f"{place.instance} is not paused: {', '.join(names[:_SHOWN])}{more} haven't stopped", lines),
        where=place.instance,
        remedy="See why they don't stop (kubectl describe pod), and run it again; what was done is kept.",
    )


def _outputs(declaration: Declaration, phase: Phase, condition: Condition) -> dict[str, Any]:
    return {
        "phase": str(phase),
        "conditions": [short(condition)],
        **place_outputs(declaration),
    }
