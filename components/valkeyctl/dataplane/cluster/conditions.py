"""The phase and conditions of a cluster, derived from an observation."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain

from valkeyctl.dataplane.cluster.membership import agrees, missing_links
from valkeyctl.dataplane.cluster.plan import ClusterPlan, plan
from valkeyctl.dataplane.cluster.replicas import in_sync
from valkeyctl.dataplane.cluster.shards import Shard, decide_shards
from valkeyctl.dataplane.cluster.slots.layout import Layout, union
from valkeyctl.dataplane.cluster.stale_nodes import StaleKind
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.model import ClusterSpec
from valkeyctl.dataplane.reconcile.plan import Blocked, Done, Steps, ready_condition
from valkeyctl.dataplane.view import (
    ClusterView,
    Condition,
    HasConditions,
    Phase,
    Status,
    disks_written,
    join_truncated,
    members_present,
    not_ready,
)


@dataclass(frozen=True)
class Report(HasConditions):
    """The status of an instance, derived from one observation.

    Attributes:
        primaries: The Pod name of each shard's primary, by shard name ("s0"). Omits shards without a live primary.
        layout: The slots that each shard currently owns.
        server_version: The versions of the servers that responded, e.g. "8.1.8, 9.1.2", or "" if none did.
    """

    phase: Phase
    conditions: tuple[Condition, ...]
    primaries: Mapping[str, str]
    layout: Layout
    server_version: str


def report(spec: ClusterSpec, view: ClusterView) -> Report:
    """Derive the phase and conditions from an observation. Pure.

    The phase is Ready exactly when `plan` returns `Done` and no member fails to write to its PVC. Disks are checked
    separately because no plan step can free disk space.
    """
    state = ClusterState(spec, view)
    shards = decide_shards(state)
    current_plan = plan(spec, view)
    owners = {shard.index: shard.primary for shard in shards if shard.primary and shard.primary.member in state.owned}
    disks = disks_written(state.nodes.values())
    conditions = (
        ready_condition(current_plan),
        members_present(state.awaited),
        _members_known(state),
        _slots_covered(state, shards),
        _no_open_slots(state),
        _replicas_in_sync(state, shards),
        _serving(state),
        *((disks,) if spec.persistent else ()),
    )
    phase = _phase(state, current_plan)
    if phase is Phase.READY and spec.persistent and not disks.is_healthy:
        phase = Phase.DEGRADED
        conditions = (not_ready([disks]), *conditions[1:])
    return Report(
        phase=phase,
        conditions=conditions,
        primaries={f"s{index}": primary.endpoint.pod for index, primary in owners.items()},
        layout=_layout(state),
        server_version=", ".join(sorted({node.version for node in view.nodes.values()})),
    )


def _layout(state: ClusterState) -> Layout:
    """Return the slots that each shard owns, including leaving shards that still own some."""
    shards = max((state.spec.shards, *(member.shard + 1 for member in state.owned)))
    return tuple(map(state.owned_by, range(shards)))


def _phase(state: ClusterState, next_plan: ClusterPlan) -> Phase:
    if not state.nodes:
        return Phase.UNREACHABLE
    if isinstance(next_plan, Done):
        return Phase.READY
    covered = len(union(state.owned.values())) == len(union(state.spec.layout))
    serving = covered and all(node.state_ok for node in state.nodes.values())
    if serving and isinstance(next_plan, Steps) and next_plan.slots_to_migrate:
        return Phase.REBALANCING
    if serving and (state.spec.formed or isinstance(next_plan, Blocked)):
        return Phase.DEGRADED
    if isinstance(next_plan, Blocked) or (state.spec.formed and not covered):
        return Phase.FAILED
    return Phase.DEGRADED if state.spec.formed else Phase.INITIALIZING


def _members_known(state: ClusterState) -> Condition:
    missing = list(missing_links(state.view, list(state.nodes.values())))
    unknown = (f"{node.member} is not connected to {other.member}" for node, others in missing for other in others)
    stale = [
        f"{', '.join(map(str, sorted(g.entries)))} still {'lists' if len(g.entries) == 1 else 'list'} {g}"
        for g in state.stale_nodes
        # A node that may return is not a stale entry.
        if g.kind is not StaleKind.AWAY
    ]
    reason = "DiscoveryPending" if missing else "StaleEntries"
    return _condition(state, "MembersKnown", chain(unknown, stale), reason, "AllKnown")


def _slots_covered(state: ClusterState, shards: Sequence[Shard]) -> Condition:
    target = enumerate(state.target[: state.spec.shards])
    lacking = {shard: slots for shard, wanted in target if (slots := wanted - state.owned_by(shard))}
    if lacking:
        unowned = union(lacking.values()) - union(state.owned.values())
        reason = "SlotsUnassigned" if unowned else "SlotsMisplaced"
        messages = [f"shard {shard} lacks slots {slots}" for shard, slots in lacking.items()]
        status = Status.UNKNOWN if unowned and state.awaited else Status.FALSE
        return Condition("SlotsCovered", status, reason, join_truncated(messages))
    primaries = [shard.primary for shard in shards if shard.primary is not None]
    disagreements = join_truncated(
        f"{node.member} disagrees about the slots of {primary.member}"
        for node in state.nodes.values()
        for primary in primaries
        if not agrees(state, node, primary)
    )
    if disagreements:
        return Condition("SlotsCovered", Status.FALSE, "ViewsDiffer", disagreements)
    return Condition("SlotsCovered", Status.TRUE, "AllAssigned")


def _no_open_slots(state: ClusterState) -> Condition:
    open_slots = [
        f"{node.member} has slot {slot} open"
        for node in state.nodes.values()
        for slot in sorted({*node.migrating, *node.importing})
    ]
    return _condition(state, "NoOpenSlots", open_slots, "OpenSlots", "AllStable")


def _replicas_in_sync(state: ClusterState, shards: Sequence[Shard]) -> Condition:
    behind: list[str] = []
    for shard in shards:
        primary = shard.primary
        for node in shard.nodes:
            if primary is None:
                behind.append(f"{node.member} is not in sync with a primary")
            elif node is not primary and not in_sync(node, primary):
                behind.append(f"{node.member} is not in sync with {primary.member}")
    return _condition(state, "ReplicasInSync", behind, "NotInSync", "AllInSync")


def _serving(state: ClusterState) -> Condition:
    failing = [f"{node.member} reports cluster_state:fail" for node in state.nodes.values() if not node.state_ok]
    return _condition(state, "Serving", failing, "ClusterDown", "ClusterOk")


def _condition(state: ClusterState, kind: str, problems: Iterable[str], if_false: str, if_true: str) -> Condition:
    """Return a False condition for any problem, or else a True one, or Unknown if a required member did not respond."""
    if message := join_truncated(problems):
        return Condition(kind, Status.FALSE, if_false, message)
    if not state.awaited:
        return Condition(kind, Status.TRUE, if_true)
    names = ", ".join(str(member) for member in state.awaited)
    return Condition(kind, Status.UNKNOWN, "MembersMissing", f"unknown for {names}")
