"""The cluster planner: applies the rules in order to the spec and an observation. Pure."""

from valkeyctl.dataplane.cluster.foreign_nodes import separate_from_foreign
from valkeyctl.dataplane.cluster.membership import announce_slots, forget_gone_nodes, meet_members
from valkeyctl.dataplane.cluster.replicas import attach_replicas, plan_switchovers
from valkeyctl.dataplane.cluster.scale_in import remove_drained_members
from valkeyctl.dataplane.cluster.shards import decide_shards
from valkeyctl.dataplane.cluster.slots.assign import assign_slots, reset_banned_nodes, resolve_slot_conflicts
from valkeyctl.dataplane.cluster.slots.migration_order import migrate_slots
from valkeyctl.dataplane.cluster.slots.open_slots import close_open_slots
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.cluster.steps import Action, RestorePingInterval, SetClientAddress, SetNodeTimeout
from valkeyctl.dataplane.model import (
    CLIENT_PORT_DIRECTIVE,
    HOSTNAME_DIRECTIVE,
    ClusterSpec,
    Member,
    client_announcement,
    is_external_host,
)
from valkeyctl.dataplane.reconcile.plan import WAIT_FOR_REPLACEMENT, Blocked, Done, PlanBuilder, Steps, merge_blocked
from valkeyctl.dataplane.view import ClusterView, NodeView, Role

WAIT_FOR_BAN_EXPIRY = "all nodes keep it in CLUSTER NODES, which takes up to a minute after a CLUSTER FORGET"


def await_members(state: ClusterState, builder: PlanBuilder[Action]) -> None:
    """Wait for missing members and Pods that are being replaced. AUTH and ACL failures block the plan instead."""
    for outcome in state.awaited.values():
        builder.await_member(outcome)
    for node in state.nodes.values():
        if node.endpoint.terminating:
            builder.wait(node.member, WAIT_FOR_REPLACEMENT)


def await_service(state: ClusterState, builder: PlanBuilder[Action]) -> None:
    """Wait until every shard owns its slots, and every node reports `cluster_state:ok` and stays known to its peers."""
    for shard, wanted in enumerate(state.target):
        if missing := wanted - state.owned_by(shard):
            builder.symptom(Member(shard, 0), f"shard {shard} owns slots {missing}")
    for node in state.nodes.values():
        if not node.state_ok:
            builder.symptom(node.member, "it reports cluster_state:ok")
        if node.recently_unknown:
            builder.symptom(node.member, WAIT_FOR_BAN_EXPIRY)


SHORT_TIMEOUT_MS = 500
"""The server's minimum wait, regardless of the node timeout."""


def adjust_node_timeout(state: ClusterState, builder: PlanBuilder[Action], *, settled: bool) -> None:
    """Shorten the node timeout of primaries that are only waiting to serve, and restore it on all other nodes.

    `settled` means that every shard has a primary and all nodes agree on the slots. The timeout is shortened only then,
    and only if nothing else is pending: during handshakes, a short timeout makes nodes mark each other as failed.

    A primary that was in a minority waits for the node timeout (at most 5 s) before it reports cluster_state:ok, so
    that it can learn whether it was replaced. A primary without slots counts as being in a minority, so a new cluster
    stays down for 5 s after it is complete. The wait is unnecessary once every node has been observed and all agree on
    the slot owners. Only a shorter timeout ends it, so one is set for a fraction of a second and reverted by the next
    pass or run.
    """
    desired_ms = state.spec.node_timeout_ms
    if desired_ms is None or desired_ms <= SHORT_TIMEOUT_MS:
        return
    quiet = settled and not builder.actions and not builder.waits and not builder.problems
    for node in state.nodes.values():
        wanted = SHORT_TIMEOUT_MS if quiet and node.role is Role.PRIMARY and not node.state_ok else desired_ms
        if node.node_timeout_ms != wanted:
            builder.add(SetNodeTimeout(node.member, wanted))


def restore_ping_intervals(state: ClusterState, builder: PlanBuilder[Action]) -> None:
    """Plan the default ping interval for each node on which an interrupted announcement has left the short one."""
    for node in state.nodes.values():
        if node.pings_constantly:
            builder.add(RestorePingInterval(node.member))


def announce_to_clients(state: ClusterState, builder: PlanBuilder[Action]) -> None:
    """Plan for each desired member to announce its external address, or else its Pod's, and wait for the gossip."""
    desired = frozenset(state.spec.members)
    for node in state.nodes.values():
        if not node.announcement or node.member not in desired:
            continue
        external = state.spec.external.get(node.member)
        if external is not None and external.node_port and CLIENT_PORT_DIRECTIVE not in node.announcement:
            external = None  # The server predates Valkey 9.0, and this update replaces its Pod.
        wanted = client_announcement(node.endpoint, external)
        own_name = node.announcement.get(HOSTNAME_DIRECTIVE, "")
        if not (external and external.hostname) and not is_external_host(own_name):
            wanted[HOSTNAME_DIRECTIVE] = own_name  # A Pod's DNS name changes only when a rollout replaces the Pod.
        changes = tuple((name, value) for name, value in wanted.items() if node.announcement.get(name, value) != value)
        if changes:
            builder.add(SetClientAddress(node.member, changes))
        elif _has_outdated_entry(state, node, external=external is not None):
            builder.symptom(node.member, "all nodes know the address that it announces to clients")


def _has_outdated_entry(state: ClusterState, node: NodeView, *, external: bool) -> bool:
    """Return whether any node gives clients a former address of `node`. `meet_members` repairs a former Pod IP."""
    return any(
        entry.host not in ("", node.announcement.get(HOSTNAME_DIRECTIVE))
        or (external and (entry.address, entry.port) != node.client_address)
        for entry in state.view.entries.get(node.node_id, ())
    )


type ClusterPlan = Done | Blocked | Steps[Action]


def plan(spec: ClusterSpec, view: ClusterView) -> ClusterPlan:
    """Return the next steps from the observed to the desired state, or `Done`. Pure and deterministic.

    The plan has only the steps that are safe given this observation; the caller applies them, observes and plans again.
    A problem in one shard does not stop work on the others. The result is `Blocked` only if no action or wait is left.
    """
    state = ClusterState(spec, view)
    builder = PlanBuilder[Action]()
    if not separate_from_foreign(state, builder):
        return _early_plan(builder)
    shards = decide_shards(state)
    await_members(state, builder)
    announce_to_clients(state, builder)
    resolve_slot_conflicts(state, shards, builder)
    being_reset = reset_banned_nodes(state, shards, builder)
    assign_slots(state, shards, builder, excluded=being_reset)
    meet_members(state, shards, builder, excluded=being_reset)
    attach_replicas(state, shards, builder)
    forget_gone_nodes(state, shards, builder)
    close_open_slots(state, shards, builder)
    migrate_slots(state, shards, builder)
    remove_drained_members(state, shards, builder)
    agreed = announce_slots(state, shards, builder)
    await_service(state, builder)
    restore_ping_intervals(state, builder)
    adjust_node_timeout(state, builder, settled=agreed and all(shard.primary is not None for shard in shards))
    plan_switchovers(state, shards, builder)
    return builder.plan()


def _early_plan(builder: PlanBuilder[Action]) -> ClusterPlan:
    """Return the plan when the remaining rules may not run. Here, waits do not delay `Blocked`."""
    blocked = merge_blocked(builder.problems) if builder.problems else None
    if blocked and not builder.actions:
        return blocked
    return Steps(tuple(builder.actions), tuple(builder.waits), blocked)
