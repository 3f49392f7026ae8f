"""The steps before an instance's Pods stop for a pause, and before they resume."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

from valkeyctl.dataplane.client import Dialer
from valkeyctl.dataplane.cluster.pause import (
    disk_troubles,
    hold_writes,
    in_sync_with_primary,
    log_troubles,
    plan_pause,
    release_writes,
    serving_primaries,
    silent_shards,
    tell_settings,
)
from valkeyctl.dataplane.cluster.plan import Plan
from valkeyctl.dataplane.cluster.reconcile import converge
from valkeyctl.dataplane.errors import Blocked, DeadlineExceeded, Interrupted, ValkeyctlError
from valkeyctl.dataplane.info import DiskProblem
from valkeyctl.dataplane.model import Endpoint, Member, Spec
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.view import View
from valkeyctl.kube.client import Api, path_of
from valkeyctl.kube.desired_cluster_state import DeclaredState, parse_declared, write_declared, write_declared_dataset
from valkeyctl.kube.desired_state import (
    DATASETS,
    DeclaredDataset,
    DeclaredUnreadable,
    declared_architecture,
    parse_declared_dataset,
)
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.labels import declared_name
from valkeyctl.kube.pods import pod_facts
from valkeyctl.kube.status import read_status, write_status
from valkeyctl.operations.drift import LiveCluster, present, sizes_of
from valkeyctl.operations.pod_wait import put_back_labels
from valkeyctl.operations.progress import Engine
from valkeyctl.operations.props import Place
from valkeyctl.operations.session import api_of, hold_for_up

# ----------------------------------------------------------------------------------------------------------------------
# What the agents of an instance have been told, of any architecture, as far as pausing goes by it.


@dataclass(frozen=True)
class Told:
    """`state` is the whole of it; the others are what every architecture has."""

    state: DeclaredState | DeclaredDataset
    members: int
    formed: bool
    paused: bool


def read_told(api: Api, place: Place) -> Told | None:
    """What they have been told; None where that is nothing, or isn't understood: then it is written anew.

    Errors: those of the API.
    """
    known = api.find(path_of("v1", "configmaps", place.namespace, declared_name(place.instance)))
    if known is None:
        return None
    try:
        if declared_architecture(known) in DATASETS:
            dataset = parse_declared_dataset(known, place.instance)
            return dataset and Told(dataset, len(dataset.members), dataset.formed, dataset.paused)
        state = parse_declared(known, place.instance)
        return state and Told(state, len(state.spec.members), state.spec.formed, state.paused)
    except DeclaredUnreadable:
        return None


def tell_paused(api: Api, place: Place, told: Told, *, paused: bool) -> None:
    """Says that the instance is paused, or isn't, and nothing else. Errors: those of the API."""
    state = told.state
    if isinstance(state, DeclaredState):
        write_declared(api, place.namespace, place.instance, replace(state, owner=place.owner, paused=paused))
    else:
        write_declared_dataset(api, place.namespace, replace(state, owner=place.owner, paused=paused))


# ----------------------------------------------------------------------------------------------------------------------
# What `Preflight` does before the Pods of an instance that is to be paused go, and before they come back.
#
# Pulumi scales all StatefulSets to zero at once, and their Pods stop in no order. So before that, writes are held and
# all copies made equal: then it doesn't matter who stops when, nobody has to take over from anybody, and each disk
# alone has everything.

WHOLE_S = 60.0
"""How long an instance may take to be whole, which its agents may still be at. Then it is paused as it is."""
WRITTEN_S = 120.0
"""The same for an append-only file that is being written."""
EQUAL_S = 30.0
"""How long copies may take for what is under way to them, once no more is written."""
LOOKS = 3
"""How often it is looked who takes writes, where somebody turns out to who didn't answer before."""
UNSTEADY = "it turned out to be a primary, again and again another one"
HOLD_S = 120.0
"""How long writes wait for the Pods to stop; should nobody come to stop them, they go on then."""
PATIENCE_S = 20.0
#: What servers are told so that no member takes over from one that stops; the ConfigMap, which follows, says the same.
AT_REST = ("cluster-replica-no-failover", "shutdown-on-sigterm")


@dataclass(frozen=True)
class Pausing:
    """How to speak to the servers, and the live settings that a paused instance declares.

    `shards`: how many are declared. Others have no slots any more, and Pulumi deletes them when it is done; of a
    dataset None.
    """

    settings: Mapping[str, str]
    port: int = 6379
    credentials: Mapping[str, str | None] | None = None
    shards: int | None = None

    @property
    def at_rest(self) -> dict[str, str]:
        """Those of the settings that are told before the Pods stop."""
        return {name: self.settings[name] for name in AT_REST if name in self.settings}


def to_do(place: Place, *, paused: bool, shards: int | None = None, beside: str = "") -> str:
    """What is to be done about running or stopped Pods, for a preview; "" where nothing is, or nobody can be asked.

    `shards` as for `Pausing`. `beside`: what else stops and starts, in words that follow those Pods.
    """
    with suppress(ValkeyctlError):  # an API server that doesn't answer is told of elsewhere
        api = api_of(place)
        if paused:
            pods = sum(sizes_of(place, Directory(api, place.namespace, place.instance), shards))
            return f"stop {all_pods(pods)}{beside}; the data stays on {_disks(pods)}" if pods else ""
        told = read_told(api, place)
        if told is not None and told.paused:
            if sum(sizes_of(place, Directory(api, place.namespace, place.instance), shards)) == told.members:
                return "end a pause that no Pod was stopped for yet; writes that wait go on"
            return f"start {all_pods(told.members)}{beside}, with the data that is on {_disks(told.members)}"
    return ""


def pause(place: Place, declared: Pausing, engine: Engine, tell: Callable[[str], None]) -> None:
    """Returns when all members that run may stop, at once and in any order, without losing a write. Idempotent.

    Writes then wait, for `HOLD_S` at most. An instance that never was Ready has nothing to be careful of. Errors:
    LeaseHeld; Blocked, after which all is as before; Interrupted; those of the API.
    """
    found = present(place, port=declared.port, credentials=declared.credentials, patience_s=PATIENCE_S)
    if found is None:
        return
    members = _asked_for(place, found, declared.shards)
    if not members or not holds_data(found.api, place):
        return
    # A Pod that its StatefulSet doesn't select would run on, and take writes.
    for step in put_back_labels(found.api, pod_facts(found.directory, sorted(members))):
        engine.info(step.message)
    in_sync = _await_whole(found, members, engine, tell)
    with hold_for_up(found.api, place, engine, tell) as lease:

        def may_go_on() -> None:
            engine.require()
            lease.check()

        tell_all(found.api, place, paused=True)
        try:
            _bring_to_rest(found, in_sync, declared, tell, may_go_on)
        except ValkeyctlError as error:
            # Settings are set back by the agents, which find them otherwise in the ConfigMap.
            with suppress(ValkeyctlError):  # why it failed is what a person has to know
                release_writes(found.dialer, found.directory())
                if not isinstance(error, Interrupted):  # else somebody else may have the Lease by now
                    tell_all(found.api, place, paused=False)
            raise
    engine.info(f"no more writes are taken, and all copies are equal: {all_pods(len(members))} may stop")


def wake(place: Place, declared: Pausing, engine: Engine, tell: Callable[[str], None]) -> None:
    """Takes back that the instance is paused, before its Pods come back: their agents may heal from then on.

    What still runs, since pausing was interrupted, takes writes again. Idempotent. Errors: LeaseHeld; Interrupted;
    those of the API.
    """
    told = read_told(api_of(place), place)
    if told is None or not told.paused:
        return
    found = present(place, port=declared.port, credentials=declared.credentials, patience_s=PATIENCE_S)
    with hold_for_up(api_of(place, patience_s=PATIENCE_S), place, engine, tell):
        tell_all(api_of(place, patience_s=PATIENCE_S), place, paused=False)
        if found is not None:
            release_writes(found.dialer, found.directory())


def holds_data(api: Api, place: Place) -> bool:
    """Whether the instance was Ready once, by either that is told of it, and isn't being destroyed."""
    status, told = read_status(api, place.namespace, place.instance), read_told(api, place)
    formed = bool(status and status.formed) or bool(told and told.formed)
    return formed and not (status and status.destroying)


# --- before the Pods go ----------------------------------------------------------------------------------------------


def _await_whole(
    found: LiveCluster, members: frozenset[Member], engine: Engine, tell: Callable[[str], None]
) -> frozenset[Member]:
    """Wait for all to be in sync, without the Lease: agents may have to heal for that. Who is in the end.

    Errors: Blocked where a shard has servers that run and no primary that answers: what they hold may be on no disk.
    """

    def decide(spec: Spec, view: View) -> Plan:
        return plan_pause(spec, view, members=members)

    try:
        _converge(found, decide, WHOLE_S, tell, engine.require)
    except DeadlineExceeded as error:
        seen = error.view if isinstance(error.view, View) else found.look()
        silent = silent_shards(found.spec, seen)
        _refuse_silent(found, [member for member in sorted(members) if member.shard in silent])
        engine.warn(f"it is paused as it is: {error.pending}")
        return members & in_sync_with_primary(found.spec, seen)
    return members


def _refuse_silent(found: LiveCluster, members: list[Member]) -> None:
    running = [fact.pod for fact in pod_facts(found.directory, members) if fact.server_runs or fact.lacks]
    if running:
        raise Blocked(
            f"it can't be paused now: {', '.join(running)} run, and no primary of their shard answers, so that nobody "
            "knows whether what they hold is on their disks",
            where=found.spec.instance,
            remedy="See `valkeyctl status`. Bring the instance into order first, without `paused`.",
        )


def _bring_to_rest(
    found: LiveCluster,
    members: frozenset[Member],
    declared: Pausing,
    tell: Callable[[str], None],
    may_go_on: Callable[[], None],
) -> None:
    """Have no role move any more, hold writes, wait until the copies are equal, and see that disks take what comes."""
    may_go_on()
    tell_at_rest(found.dialer, among(found.directory(), members), declared)
    # From here on roles stay where they are, and so it is known who takes writes.

    def decide(spec: Spec, view: View) -> Plan:
        return plan_pause(spec, view, members=members, exactly=True)

    def primaries(view: View) -> dict[Member, Endpoint]:
        return {member: view.nodes[member].endpoint for member in serving_primaries(found.spec, view)}

    hold_until_equal(
        found.dialer,
        found.spec.instance,
        primaries(found.look()),
        lambda: primaries(_converge(found, decide, EQUAL_S, tell, may_go_on)),
        may_go_on,
    )


def tell_at_rest(dialer: Dialer, endpoints: Mapping[Member, Endpoint], declared: Pausing) -> None:
    """Have servers stop as is declared for a pause.

    Errors: Blocked where that is by their log alone, and somebody's hasn't all that it holds: after `appendonly` was
    switched on, in this `up` or in one that was killed. It would end without having saved anything. One that is being
    written is waited for, `WRITTEN_S` at most.
    """
    if declared.settings.get("appendonly") == "yes":
        refuse(
            _without_log(dialer, endpoints),
            remedy="If `appendonly` was switched on just now, leave it as it was, or run `pulumi up` without `paused` "
            "first, and pause when that file is written. If not, run it again.",
        )
    refuse_any(tell_settings(dialer, endpoints, declared.at_rest))


def _without_log(dialer: Dialer, endpoints: Mapping[Member, Endpoint]) -> Mapping[Member, str]:
    """Who wasn't seen with a whole append-only file; once it has one, it keeps that until the next is written."""
    until = time.monotonic() + WRITTEN_S
    while True:
        troubles = log_troubles(dialer, endpoints)
        endpoints = {member: endpoints[member] for member in troubles}
        if DiskProblem.AOF_REWRITING not in troubles.values() or time.monotonic() >= until:
            return troubles
        time.sleep(0.5)


def hold_until_equal(
    dialer: Dialer,
    instance: str,
    primaries: Mapping[Member, Endpoint],
    await_equal: Callable[[], Mapping[Member, Endpoint]],
    may_go_on: Callable[[], None],
) -> None:
    """Hold the primaries' writes, wait until all copies are equal, and see that the disks take what comes.

    `await_equal` waits for the copies, `EQUAL_S` at most, and returns the primaries of its last look. One that gave no
    answer for a moment wasn't known to be one, and took writes until then. Errors: Blocked.
    """
    held: dict[Member, Endpoint] = {}
    for _ in range(LOOKS):
        held |= primaries
        may_go_on()
        refuse_any(hold_writes(dialer, held, for_s=HOLD_S))
        try:
            primaries = await_equal()
        except DeadlineExceeded as error:
            raise Blocked(
                f"it can't be paused now: the copies aren't equal {EQUAL_S:.0f} s after the last write: "
                f"{error.pending}",
                where=instance,
                remedy="See `valkeyctl status`, and run it again.",
            ) from error
        if held.keys() >= primaries.keys():
            refuse(disk_troubles(dialer, held))
            return
    refuse(dict.fromkeys(primaries.keys() - held.keys(), UNSTEADY))


def refuse_any(errors: Mapping[Member, ValkeyctlError]) -> None:
    """Raises Blocked where somebody couldn't be told what has to be before all stop."""
    refuse({member: str(error) for member, error in errors.items()})


def refuse(
    troubles: Mapping[Member, str], remedy: str = "See the log of these Pods, container server, and run it again."
) -> None:
    """Raises Blocked where members have troubles by which data might be lost."""
    if troubles:
        lines = "; ".join(f"{member}: {what}" for member, what in sorted(troubles.items())[:4])
        raise Blocked(
            f"it can't be paused now, since data might be lost: {lines}",
            remedy=remedy,
        )


def _converge(
    found: LiveCluster,
    decide: Callable[[Spec, View], Plan],
    within_s: float,
    tell: Callable[[str], None],
    may_go_on: Callable[[], None],
) -> View:
    def progress(now: Progress) -> None:
        if not now.ready:  # It isn't about what is declared.
            tell(f"before all Pods stop: {now.text}")

    return converge(
        found.spec,
        found.directory,
        found.dialer,
        deadline_s=within_s,
        progress=progress,
        may_go_on=may_go_on,
        decide=decide,
    )


def _asked_for(place: Place, found: LiveCluster, shards: int | None) -> frozenset[Member]:
    """The members that the StatefulSets ask for: none of a shard whose StatefulSet was scaled to zero before."""
    sizes = sizes_of(place, found.directory, shards)
    return frozenset(Member(shard, ordinal) for shard, size in enumerate(sizes) for ordinal in range(size))


def among(endpoints: Mapping[Member, Endpoint], members: Collection[Member]) -> dict[Member, Endpoint]:
    """Where these members are."""
    return {member: endpoint for member, endpoint in endpoints.items() if member in members}


# --- what agents and people are told ---------------------------------------------------------------------------------


def tell_all(api: Api, place: Place, *, paused: bool) -> None:
    """Say it to the agents, and in the status, where either has been told anything before."""
    told = read_told(api, place)
    if told is not None and told.paused is not paused:
        tell_paused(api, place, told, paused=paused)
    status = read_status(api, place.namespace, place.instance)
    if status is not None and status.declared is not None and status.declared.paused is not paused:
        declared = replace(status.declared, paused=paused)
        write_status(api, place.namespace, place.instance, place.owner, replace(status, declared=declared))


def all_pods(pods: int) -> str:
    """So many Pods, in words."""
    return "the Pod" if pods == 1 else f"all {pods} Pods"


def _disks(pods: int) -> str:
    return "its volume" if pods == 1 else f"their {pods} volumes"
