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
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_state import (
    DesiredState,
    read_desired_state,
    write_desired_state,
)
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.errors import DesiredStateError
from valkeyctl.kube.pods import pod_facts
from valkeyctl.kube.status import read_status, write_status
from valkeyctl.operations.drift import LiveCluster, present, sizes_of
from valkeyctl.operations.pod_wait import put_back_labels
from valkeyctl.operations.progress import Engine
from valkeyctl.operations.props import Place
from valkeyctl.operations.session import api_of, hold_for_up

# ----------------------------------------------------------------------------------------------------------------------
# The pause flag in the desired state that is published to the agents, for all topologies.


def read_told(api: Api, place: Place) -> DesiredState | None:
    """Return the desired state published to the agents. Raises KubeError.

    Returns None if it is missing or unreadable, in which case the update rewrites it.
    """
    try:
        return read_desired_state(api, place.namespace, place.instance)
    except DesiredStateError:
        return None


# ----------------------------------------------------------------------------------------------------------------------
# Pause and resume, as run by `Preflight` before Pulumi scales the StatefulSets.
#
# Pulumi scales all StatefulSets to zero at once, and their Pods stop in any order. Writes are therefore paused first,
# and all replicas catch up. After that the order does not matter, no failover is needed, and every volume has all the
# data of its shard.

WHOLE_S = 60.0
"""Seconds to wait for all members to be in sync, which agents may still be working on. The pause then proceeds."""
WRITTEN_S = 120.0
"""Seconds to wait for an AOF rewrite to finish."""
EQUAL_S = 30.0
"""Seconds to wait for replicas to catch up after writes are paused."""
LOOKS = 3
"""Maximum attempts to pause writes on all primaries. A retry is needed when a previously unseen primary appears."""
UNSTEADY = "it turned out to be a primary, again and again another one"
HOLD_S = 120.0
"""Seconds for which writes stay paused. If the Pods have not been stopped by then, writes resume."""
PATIENCE_S = 20.0
#: Directives applied before the Pods stop, so that no shutdown causes a failover. The ConfigMap is updated to match.
AT_REST = ("cluster-replica-no-failover", "shutdown-on-sigterm")


@dataclass(frozen=True)
class Pausing:
    """The live directives of a paused instance, and the settings to connect to its servers.

    `shards` is the desired shard count, or None for a replication group. Shards beyond it own no slots, and Pulumi
    deletes them at the end of the update.
    """

    settings: Mapping[str, str]
    port: int = 6379
    credentials: Mapping[str, str | None] | None = None
    shards: int | None = None

    @property
    def at_rest(self) -> dict[str, str]:
        """Return the directives to apply before the Pods stop."""
        return {name: self.settings[name] for name in AT_REST if name in self.settings}


def to_do(place: Place, *, paused: bool, shards: int | None = None, beside: str = "") -> str:
    """Return a preview line for a pause or resume, or "" if there is nothing to do or the API server is unreachable.

    `shards` is as for `Pausing`. `beside` is text to insert after the Pod count, naming what else stops or starts.
    """
    with suppress(ValkeyctlError):  # An unreachable API server is reported elsewhere.
        api = api_of(place)
        if paused:
            pods = sum(sizes_of(place, Directory(api, place.namespace, place.instance), shards))
            return f"stop {all_pods(pods)}{beside}; the data stays on {_describe_volumes(pods)}" if pods else ""
        state = read_told(api, place)
        if state is not None and state.paused:
            if sum(sizes_of(place, Directory(api, place.namespace, place.instance), shards)) == len(state.members):
                return "end a pause that no Pod was stopped for yet; writes that wait go on"
            pods = len(state.members)
            return f"start {all_pods(pods)}{beside}, with the data that is on {_describe_volumes(pods)}"
    return ""


def pause(place: Place, declared: Pausing, engine: Engine, tell: Callable[[str], None]) -> None:
    """Prepare all running members to stop in any order without losing a write. Idempotent.

    On return, writes are paused for at most `HOLD_S` seconds. Does nothing if the instance has never been Ready. Raises
    Blocked, after undoing the preparation, and LeaseHeld, Interrupted or KubeError.
    """
    cluster = present(place, port=declared.port, credentials=declared.credentials, patience_s=PATIENCE_S)
    if cluster is None:
        return
    members = _requested_members(place, cluster, declared.shards)
    if not members or not holds_data(cluster.api, place):
        return
    # A Pod that its StatefulSet does not select would keep running and accepting writes.
    for step in put_back_labels(cluster.api, pod_facts(cluster.directory, sorted(members))):
        engine.info(step.message)
    in_sync = _await_in_sync(cluster, members, engine, tell)
    with hold_for_up(cluster.api, place, engine, tell) as lease:

        def may_go_on() -> None:
            engine.require()
            lease.check()

        tell_all(cluster.api, place, paused=True)
        try:
            _quiesce(cluster, in_sync, declared, tell, may_go_on)
        except ValkeyctlError as error:
            # The agents revert the directives, because they differ from the ConfigMap.
            with suppress(ValkeyctlError):  # A failed cleanup must not hide the original error.
                release_writes(cluster.dialer, cluster.directory())
                if not isinstance(error, Interrupted):  # After an interruption, the Lease may have a new holder.
                    tell_all(cluster.api, place, paused=False)
            raise
    engine.info(f"no more writes are taken, and all copies are equal: {all_pods(len(members))} may stop")


def wake(place: Place, declared: Pausing, engine: Engine, tell: Callable[[str], None]) -> None:
    """Clear the pause flag before the Pods start, so that their agents may reconcile again. Idempotent.

    Servers that are still running after an interrupted pause resume accepting writes. Raises LeaseHeld, Interrupted or
    KubeError.
    """
    published = read_told(api_of(place), place)
    if published is None or not published.paused:
        return
    cluster = present(place, port=declared.port, credentials=declared.credentials, patience_s=PATIENCE_S)
    with hold_for_up(api_of(place, patience_s=PATIENCE_S), place, engine, tell):
        tell_all(api_of(place, patience_s=PATIENCE_S), place, paused=False)
        if cluster is not None:
            release_writes(cluster.dialer, cluster.directory())


def holds_data(api: Api, place: Place) -> bool:
    """Return whether the instance has been Ready, per its status or published state, and is not being destroyed."""
    status, published = read_status(api, place.namespace, place.instance), read_told(api, place)
    formed = bool(status and status.formed) or bool(published and published.formed)
    return formed and not (status and status.destroying)


# --- Preparation for stopping the Pods -------------------------------------------------------------------------------


def _await_in_sync(
    found: LiveCluster, members: frozenset[Member], engine: Engine, tell: Callable[[str], None]
) -> frozenset[Member]:
    """Wait up to `WHOLE_S` seconds for all members to be in sync, and return those that are.

    This runs without the Lease, because the agents may need it for repairs. Raises Blocked if a shard has running
    servers but no reachable primary, because their data may not be on any volume.
    """

    def decide(spec: Spec, view: View) -> Plan:
        return plan_pause(spec, view, members=members)

    try:
        _converge(found, decide, WHOLE_S, tell, engine.require)
    except DeadlineExceeded as error:
        last_view = error.view if isinstance(error.view, View) else found.look()
        silent = silent_shards(found.spec, last_view)
        _refuse_unreachable_shards(found, [member for member in sorted(members) if member.shard in silent])
        engine.warn(f"it is paused as it is: {error.pending}")
        return members & in_sync_with_primary(found.spec, last_view)
    return members


def _refuse_unreachable_shards(found: LiveCluster, members: list[Member]) -> None:
    running = [fact.pod for fact in pod_facts(found.directory, members) if fact.server_runs or fact.lacks]
    if running:
        raise Blocked(
            f"it can't be paused now: {', '.join(running)} run, and no primary of their shard answers, so that nobody "
            "knows whether what they hold is on their disks",
            where=found.spec.instance,
            remedy="See `valkeyctl status`. Bring the instance into order first, without `paused`.",
        )


def _quiesce(
    found: LiveCluster,
    members: frozenset[Member],
    declared: Pausing,
    tell: Callable[[str], None],
    may_go_on: Callable[[], None],
) -> None:
    """Disable failover, pause writes, wait for the replicas to catch up, and check that the disks are writable."""
    may_go_on()
    tell_at_rest(found.dialer, among(found.directory(), members), declared)
    # Roles no longer change from here on, so the set of primaries is stable.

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
    """Apply the shutdown directives for a pause.

    Raises Blocked if a server rejects them, or if persistence relies on the AOF and a server has no complete one. That
    happens after `appendonly` was enabled in this update or in an interrupted one, and the server would exit without
    saving. A running AOF rewrite gets `WRITTEN_S` seconds to finish.
    """
    if declared.settings.get("appendonly") == "yes":
        refuse(
            _await_complete_aof(dialer, endpoints),
            remedy="If `appendonly` was switched on just now, leave it as it was, or run `pulumi up` without `paused` "
            "first, and pause when that file is written. If not, run it again.",
        )
    refuse_any(tell_settings(dialer, endpoints, declared.at_rest))


def _await_complete_aof(dialer: Dialer, endpoints: Mapping[Member, Endpoint]) -> Mapping[Member, str]:
    """Wait for running AOF rewrites, and return the problem of each member that has no complete AOF.

    A member that has passed is not checked again: a complete AOF stays valid until a rewrite replaces it.
    """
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
    """Pause writes on the primaries, wait for the replicas to catch up, and check the primaries' disks.

    `await_equal` waits at most `EQUAL_S` seconds for the replicas, and returns the primaries that it last observed. A
    primary that was briefly unreachable has kept accepting writes, so the procedure repeats if a new one appears.
    Raises Blocked.
    """
    write_paused: dict[Member, Endpoint] = {}
    for _ in range(LOOKS):
        write_paused |= primaries
        may_go_on()
        refuse_any(hold_writes(dialer, write_paused, for_s=HOLD_S))
        try:
            primaries = await_equal()
        except DeadlineExceeded as error:
            raise Blocked(
                f"it can't be paused now: the copies aren't equal {EQUAL_S:.0f} s after the last write: "
                f"{error.pending}",
                where=instance,
                remedy="See `valkeyctl status`, and run it again.",
            ) from error
        if write_paused.keys() >= primaries.keys():
            refuse(disk_troubles(dialer, write_paused))
            return
    refuse(dict.fromkeys(primaries.keys() - write_paused.keys(), UNSTEADY))


def refuse_any(errors: Mapping[Member, ValkeyctlError]) -> None:
    """Raise Blocked if a command that prepares the pause failed on any member."""
    refuse({member: str(error) for member, error in errors.items()})


def refuse(
    troubles: Mapping[Member, str], remedy: str = "See the log of these Pods, container server, and run it again."
) -> None:
    """Raise Blocked if any member has a problem that could lose data."""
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
        if not now.ready:  # Ready would mislead here: this loop does not reconcile the desired state.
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


def _requested_members(place: Place, found: LiveCluster, shards: int | None) -> frozenset[Member]:
    """Return the members that the StatefulSets request. A shard that is already scaled to zero has none."""
    sizes = sizes_of(place, found.directory, shards)
    return frozenset(Member(shard, ordinal) for shard, size in enumerate(sizes) for ordinal in range(size))


def among(endpoints: Mapping[Member, Endpoint], members: Collection[Member]) -> dict[Member, Endpoint]:
    """Return the endpoints of the given members."""
    return {member: endpoint for member, endpoint in endpoints.items() if member in members}


# --- Publishing and messages -----------------------------------------------------------------------------------------


def tell_all(api: Api, place: Place, *, paused: bool) -> None:
    """Set the pause flag in the agents' desired state and in the status, in each case only if it exists."""
    published = read_told(api, place)
    if published is not None and published.paused is not paused:
        write_desired_state(api, place.namespace, replace(published, owner=place.owner, paused=paused))
    status = read_status(api, place.namespace, place.instance)
    if status is not None and status.declared is not None and status.declared.paused is not paused:
        declared = replace(status.declared, paused=paused)
        write_status(api, place.namespace, place.instance, place.owner, replace(status, declared=declared))


def all_pods(pods: int) -> str:
    """Return "the Pod" or "all N Pods"."""
    return "the Pod" if pods == 1 else f"all {pods} Pods"


def _describe_volumes(pods: int) -> str:
    return "its volume" if pods == 1 else f"their {pods} volumes"
