"""`valkeyctl switchover`: plans the switchovers, asks, and lets the agent of each primary run one (ADR 14)."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

import click

from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.cli.roles.session import Session
from valkeyctl.dataplane.connection.pool import PooledServer
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import BlockedError, ChangeRefusedError
from valkeyctl.dataplane.model import DNS_CACHE_S, Endpoint, Member, join_names
from valkeyctl.dataplane.placement.primaries import majority_switchovers
from valkeyctl.dataplane.placement.spread import ShardRoles
from valkeyctl.dataplane.wait import FAST_POLL_S, Poll
from valkeyctl.kube.avoided_nodes import read_cordoned_nodes, read_recorded_nodes
from valkeyctl.kube.labels import REPLICA
from valkeyctl.kube.leases.reconcile import Lease
from valkeyctl.kube.records.compatibility import IncompatibleReleaseError, is_newer, refuse_newer
from valkeyctl.kube.records.history import EntryKind
from valkeyctl.kube.records.overrides import OverrideKind, add_overrides, new_override
from valkeyctl.kube.records.status import write_primaries
from valkeyctl.operations.plan.switchover import Move, SwitchoverPlan, TargetPlanner
from valkeyctl.operations.steps.pods.dns import DnsExpiry
from valkeyctl.operations.steps.primary.delegation import agent_log_remedy, request_promotion

SETTLE_TIMEOUT_S = 10.0
"""Seconds for a target to be eligible, as after the previous switchover, and then to report the primary role."""
_FIRST_RELEASE = "0.10"


@dataclass(frozen=True)
class SwitchoverOptions:
    """The options of the command. At most one of `to`, `off_node` and `shard` is set.

    Attributes:
        duration: How long no planned change may bring a primary back to `off_node`, or to a cordoned node.
    """

    to: str | None
    off_node: str | None
    shard: int | None
    duration: timedelta
    reason: str
    yes: bool


def switch_over(session: Session, options: SwitchoverOptions) -> None:
    """Run the command, and print each result. Raises ValkeyctlError, also if only some of the primaries could move."""
    require_current_agents(session)
    nodes = _nodes_to_record(session, options)
    planner = session.planner(session.observe())
    planner = replace(planner, placement=replace(planner.placement, avoided=planner.placement.avoided.union(nodes)))
    plan = _plan(session, planner, options)
    if not plan.moves:
        require_no_obstacle(session, plan)
    if not plan.moves and not options.off_node:
        click.echo(f"{options.to} is already the primary.")
        return
    session.confirm("\n".join(_describe(session, planner, plan, nodes, options)), yes=options.yes)
    with session.lease("switchover") as lease:
        # The override goes first, so that it also holds if this process is killed after a switchover.
        _record_nodes(session, nodes, options)
        for move in plan.moves:
            run_move(session, move, lease, options.reason)
    require_no_obstacle(session, plan)


def require_current_agents(session: Session) -> None:
    """Raise IncompatibleReleaseError unless the instance's agents accept this release's request for a switchover."""
    found = session.found
    refuse_newer(f"instance {found.instance}", found.release)
    if is_newer(_FIRST_RELEASE, found.release):
        raise IncompatibleReleaseError(
            "cannot switch over",
            where=found.instance,
            cause=f"the agents are of release {found.release or 'unknown'}, and this command needs {_FIRST_RELEASE}",
            remedy="Upgrade the instance with `pulumi up`, or switch over as in docs/how-to/switch-over.md.",
        )


def _nodes_to_record(session: Session, options: SwitchoverOptions) -> list[str]:
    """Return the named node, and the cordoned nodes of members of which the agents do not know yet."""
    found = session.snapshot
    in_use = {pod.node for pod in session.pods().values() if pod.node}
    if options.off_node is not None and options.off_node not in in_use:
        raise ChangeRefusedError(
            f"no server Pod runs on node {options.off_node}",
            where=found.instance,
            remedy=f"Name one of {join_names(sorted(in_use))}.",
        )
    cordoned = in_use & read_cordoned_nodes(found.api)
    nodes = cordoned - read_recorded_nodes(found.api, found.namespace, found.instance)
    return sorted(nodes | {options.off_node} if options.off_node else nodes)


def _plan(session: Session, planner: TargetPlanner, options: SwitchoverOptions) -> SwitchoverPlan:
    if options.to is not None:
        return planner.to_member(session.member_of(options.to))
    if options.off_node is not None:
        return planner.off_node(options.off_node)
    shards = session.found.desired.shards
    shard = 0 if options.shard is None and shards == 1 else options.shard
    if shard is None or shard >= shards:
        raise ChangeRefusedError(
            "it is unclear which primary should move" if shard is None else f"there is no shard {shard}",
            where=session.found.instance,
            remedy=f"Pass `--to`, `--off-node`, or a `--shard` from 0 to {shards - 1}.",
        )
    return planner.from_primaries([shard])


def require_no_obstacle(session: Session, plan: SwitchoverPlan) -> None:
    """Raise ChangeRefusedError if the plan leaves out a requested switchover."""
    if plan.obstacles:
        shards = join_names([str(shard) for shard in plan.obstacles])
        raise ChangeRefusedError(
            f"cannot switch over in shard {shards}" if session.is_cluster else "cannot switch over",
            where=session.found.instance,
            cause="\n".join(plan.obstacles.values()),
            remedy=_remedy(session.found, plan),
        )


def _remedy(found: FoundInstance, plan: SwitchoverPlan) -> str:
    if not plan.avoided_nodes:
        return f"Run `{found.command('status')}`, and try again once a replica can take over."
    node = min(plan.avoided_nodes)
    return f"If node {node} is healthy, uncordon it, or run `{found.command('override end', f'node/{node}')}`."


def _describe(
    session: Session, planner: TargetPlanner, plan: SwitchoverPlan, nodes: Sequence[str], options: SwitchoverOptions
) -> list[str]:
    """Return the lines of the confirmation."""
    lines = [f"{session.name}: {describe_move(planner, move)}." for move in plan.moves]
    lines += [f"Shard {shard} cannot switch over: {obstacle}." for shard, obstacle in plan.obstacles.items()]
    if not lines:
        lines.append(f"{session.name} has no primary on node {options.off_node}.")
    if nodes:
        hours = options.duration / timedelta(hours=1)
        lines.append(
            f"For {hours:.3g} h, an override keeps planned changes from moving a primary to {join_names(nodes)}."
        )
    return [*lines, *_later_switchovers(session, planner, plan.moves)]


def describe_move(planner: TargetPlanner, move: Move) -> str:
    """Describe a switchover with the names of its Pods and nodes."""
    old = planner.pods[move.primary]
    new = planner.pods[move.target]
    return f"switch over from {old.pod} on node {old.node} to {new.pod} on node {new.node}"


def _later_switchovers(session: Session, planner: TargetPlanner, moves: Sequence[Move]) -> list[str]:
    """Return a line for each rule of the spec that will move one of the new primaries again."""
    desired = session.found.desired
    pins = dict(desired.cluster.primary_ordinals) if desired.cluster else {}
    if desired.replication and desired.replication.primary_ordinal is not None:
        pins = {0: desired.replication.primary_ordinal}
    lines: list[str] = []
    for move in moves:
        pinned = Member(move.target.shard, pins.get(move.target.shard, move.target.ordinal))
        if pinned != move.target:
            is_postponed = planner.placement.avoids(pinned, move.target)
            when = "once its node is back in use, `pulumi up`" if is_postponed else "the next `pulumi up`"
            lines.append(f"The spec pins {pinned} as the primary, so {when} previews and makes a switchover to it.")
    if desired.cluster is None or not moves:
        return lines
    if desired.cluster.spread_primaries:
        lines.append("The spec has `spread.primaries`, so the next `pulumi up` may move primaries again.")
    after = {member.shard: member.ordinal for member in (*planner.primaries.values(), *(one.target for one in moves))}
    roles = ShardRoles(after, dict.fromkeys(after, range(1 + desired.replicas)), pins)
    if desired.as_cluster.protects_majority and majority_switchovers(roles, planner.placement):
        lines.append(
            "One node or zone then has too many primaries for a failover, so the agents will move one within about a "
            "minute. Use `--off-node` to keep them off a node."
        )
    return lines


def _record_nodes(session: Session, nodes: Sequence[str], options: SwitchoverOptions) -> None:
    if not nodes:
        return
    found = session.found
    first = new_override(found.api, OverrideKind.AVOID_NODE, reason=options.reason, duration=options.duration)
    overrides = [replace(first, subject=node) for node in nodes]
    add_overrides(found.api, found.namespace, found.instance, *overrides)
    for override in overrides:
        session.record(EntryKind.OVERRIDE, f"{override.effect} until {override.expires}: {override.reason}")
        click.echo(f"Recorded: {override.effect} until {override.expires}.")


def run_move(session: Session, move: Move, lease: Lease, reason: str) -> None:
    """Switch over, and return once the target reports the primary role. Raises ValkeyctlError."""
    found = session.found
    session.refresh()
    if found.architecture != REPLICA:  # Clients of the other topologies find the primary by its host name.
        DnsExpiry(Deadline.after(DNS_CACHE_S)).wait(session.snapshot.discovery, [move.target], session.output)
    primary = _await_eligible(session, move)
    lease.check()
    session.record(EntryKind.SWITCHOVER_REQUESTED, f"from {move.primary} to {move.target}: {reason}")
    _request(session, move, primary)
    for _ in Poll("the new primary", SETTLE_TIMEOUT_S, FAST_POLL_S):
        planner = session.planner(session.observe())
        if planner.primaries.get(move.target.shard) == move.target:
            break
    else:
        raise BlockedError(
            f"{move.primary} gave up the primary role, but {move.target} does not report it",
            where=found.instance,
            remedy=f"Run `{found.command('status')}` and `{found.command('history')}`.",
        )
    # Without automatic failover, the status decides if both members claim the role later. If this write fails,
    # the next reconcile makes it.
    primaries = dict(found.status.primaries if found.status else {})
    for shard, member in planner.primaries.items():
        if member in planner.pods:
            primaries[f"s{shard}"] = planner.pods[member].pod
    session.background.submit(write_primaries, found.api, found.namespace, found.instance, primaries)
    click.echo(f"{planner.pods[move.target].pod} is the primary. No write was lost.")


def _await_eligible(session: Session, move: Move) -> Endpoint:
    """Return the endpoint of the primary once `move` can run. Raises ChangeRefusedError."""
    plan = SwitchoverPlan()
    for _ in Poll("the target to be eligible", SETTLE_TIMEOUT_S, FAST_POLL_S):
        instance = session.observe()
        plan = session.planner(instance).to_member(move.target)
        if plan.moves == (move,):
            return instance.shards[move.primary.shard].servers[move.primary].endpoint
        if not plan.obstacles:
            break
    require_no_obstacle(session, plan)
    raise ChangeRefusedError(
        f"{move.primary} is no longer the primary",
        where=session.found.instance,
        remedy=f"See `{session.found.command('history')}`, and run the command again if necessary.",
    )


def _request(session: Session, move: Move, primary: Endpoint) -> None:
    """Let the agent of `primary` switch over. Raises ValkeyctlError."""
    found = session.found
    server = PooledServer(session.pool, primary)
    if problem := request_promotion(found.api, found.namespace, session.transport, server, move.target):
        raise BlockedError(
            f"the switchover from {move.primary} to {move.target} failed",
            where=found.instance,
            cause=problem,
            remedy=agent_log_remedy(found.namespace, primary),
        )
