"""Execution of plan steps as Valkey commands."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.cluster import parse, pings, steps
from valkeyctl.dataplane.cluster.slots.migrate import Move, apply_migrations
from valkeyctl.dataplane.cluster.steps import Action
from valkeyctl.dataplane.cluster.switchover import start_election, switch_over
from valkeyctl.dataplane.connection.client import Client, Command
from valkeyctl.dataplane.connection.pool import MAX_PARALLEL, ConnectionPool, PooledServer
from valkeyctl.dataplane.model import Endpoint, Member, describe_endpoint
from valkeyctl.dataplane.replication.clients import close_clients


def apply_all(
    pool: ConnectionPool, actions: Sequence[Action], endpoints: Mapping[Member, Endpoint]
) -> Mapping[Action, errors.ValkeyctlError]:
    """Apply steps to all members in parallel; the steps of one member are pipelined in order.

    Returns the failed steps with their errors. A failure does not stop the other steps.
    """
    by_member: dict[Member, list[Action]] = defaultdict(list)
    moves: list[Move] = []
    failed: dict[Action, errors.ValkeyctlError] = {}
    for step in actions:
        missing = next((m for m in _involved_members(step) if m not in endpoints), None)
        if missing is not None:
            failed[step] = errors.ConnectFailedError(f"{missing} has no Pod with an IP address", where=step.describe())
        elif isinstance(step, steps.MigrateSlots | steps.MigrateKeys):
            moves.append(step)
        else:
            by_member[step.member].append(step)
            if isinstance(step, steps.Leave):
                # Connections through the Service outlive its endpoint. The reset reports an unreachable server.
                with suppress(errors.ValkeyctlError):
                    close_clients(PooledServer(pool, endpoints[step.member]))

    def query(session: Client) -> Mapping[Action, errors.ValkeyctlError]:
        return _apply_on_member(session, by_member[session.endpoint.member], endpoints)

    for member, result in pool.each({member: endpoints[member] for member in by_member}, query).items():
        failed.update(dict.fromkeys(by_member[member], result) if isinstance(result, errors.ValkeyctlError) else result)
    announcements = [step for step in actions if isinstance(step, steps.Announce) and step not in failed]
    failed.update(_announce(pool, announcements, endpoints))
    for step in actions:
        if isinstance(step, steps.ForceFailover | steps.ClusterSwitchover) and step not in failed:
            try:
                _elect(step, pool, endpoints)
            except errors.ValkeyctlError as error:
                failed[step] = error
    # Slot migrations are slow, so they run last.
    return {**failed, **apply_migrations(pool, moves, endpoints)} if moves else failed


def ping_from_all(pool: ConnectionPool, endpoints: Mapping[Member, Endpoint]) -> Mapping[Member, errors.ValkeyctlError]:
    """Make each node ping all of its peers, in parallel, and return the errors of those that fail. Idempotent."""
    # `pool.each` would allow one timeout for all round trips together, which is too little for a distant deployer.
    with ThreadPoolExecutor(MAX_PARALLEL) as threads:
        calls = {member: threads.submit(pings.ping_peers, PooledServer(pool, at)) for member, at in endpoints.items()}
    failed: dict[Member, errors.ValkeyctlError] = {}
    for member, call in calls.items():
        try:
            call.result()
        except errors.ValkeyctlError as error:
            failed[member] = error
    return failed


def _announce(
    pool: ConnectionPool, announcements: Sequence[steps.Announce], endpoints: Mapping[Member, Endpoint]
) -> Mapping[Action, errors.ValkeyctlError]:
    """Apply the announcements with one round of pings per member, and return those that failed."""
    failed = ping_from_all(pool, {step.member: endpoints[step.member] for step in announcements})
    return {step: failed[step.member] for step in announcements if step.member in failed}


def _elect(
    step: steps.ForceFailover | steps.ClusterSwitchover, pool: ConnectionPool, endpoints: Mapping[Member, Endpoint]
) -> None:
    replica = PooledServer(pool, endpoints[step.member])
    if isinstance(step, steps.ForceFailover):
        # FORCE skips coordination with the lost primary. Unlike TAKEOVER, it still needs a majority vote.
        start_election(replica, "FORCE")
    else:
        switch_over(PooledServer(pool, endpoints[step.primary]), step.version, replica)


def _apply_on_member(
    session: Client, actions: Sequence[Action], endpoints: Mapping[Member, Endpoint]
) -> Mapping[Action, errors.ValkeyctlError]:
    if any(isinstance(step, steps.ClusterSwitchover) for step in actions):
        # After a full sync, the primary holds back the replication stream until the replica sends REPLCONF ACK, which
        # it does once a second. Requesting the ACK cuts the switchover's write pause from 0.7 s to 0.05 s (measured).
        session.send(parse.REQUEST_ACK)
    commands = [(step, command) for step in actions for command in _commands(step, endpoints)]
    replies = session.execute([command for _, command in commands])
    failed: dict[Action, errors.ValkeyctlError] = {}
    for (step, _), reply in zip(commands, replies, strict=True):
        if isinstance(reply, errors.ValkeyctlError) and not any(text in reply.problem for text in step.took_effect):
            failed.setdefault(step, reply)
    for step in list(failed):
        if isinstance(step, steps.Detach) and _subcommand_unknown(failed[step]):
            del failed[step]
            failed.update(_detach_by_reset(session, step))
    emptied = next((s for s in actions if isinstance(s, steps.Detach | steps.Leave) and s not in failed), None)
    if emptied is not None:
        failed.update(_flush_persisted_keys(session, emptied))
    return failed


def _commands(step: Action, endpoints: Mapping[Member, Endpoint]) -> list[Command]:  # noqa: C901, PLR0911, PLR0912
    match step:
        case steps.SetEpoch(epoch=epoch):
            return [("CLUSTER", "SET-CONFIG-EPOCH", epoch)]
        case steps.AssignSlots(slots=slots, raise_epoch=raise_epoch):
            assign: Command = ("CLUSTER", "ADDSLOTSRANGE", *slots.bounds)
            return [assign, ("CLUSTER", "BUMPEPOCH")] if raise_epoch else [assign]
        case steps.DropSlots(slots=slots):
            return [("CLUSTER", "DELSLOTSRANGE", *slots.bounds)]
        case steps.Meet(to=to):
            return [("CLUSTER", "MEET", endpoints[to].address, endpoints[to].port, endpoints[to].bus_port)]
        case steps.Announce():
            return []  # The pings take several round trips, which `_announce` makes.
        case steps.RestorePingInterval():
            return [pings.RESTORE_INTERVAL]
        case steps.ClusterReplicate(primary_id=primary_id):
            return [("CLUSTER", "REPLICATE", primary_id)]
        case steps.Detach():
            return [("CLUSTER", "REPLICATE", "NO", "ONE")]
        case steps.TakeOver():
            return [("CLUSTER", "FAILOVER", "TAKEOVER")]
        case steps.ForceFailover() | steps.ClusterSwitchover():
            return []  # An election takes several round trips, which `_elect` makes.
        case steps.Forget(node_id=node_id):
            return [("CLUSTER", "FORGET", node_id)]
        case steps.CloseSlot(slot=slot):
            return [("CLUSTER", "SETSLOT", slot, "STABLE")]
        case steps.Leave() | steps.ResetNode() | steps.LeaveForeignCluster():
            return [("CLUSTER", "RESET", "HARD")]
        case steps.MigrateSlots() | steps.MigrateKeys():
            raise AssertionError("a slot migration involves two members; see `migrate`")
        case steps.SetNodeTimeout(timeout_ms=timeout_ms):
            return [("CONFIG", "SET", "cluster-node-timeout", timeout_ms)]
        case steps.SetClientAddress(directives=directives):
            return [("CONFIG", "SET", *(word for directive in directives for word in directive))]


def _involved_members(step: Action) -> tuple[Member, ...]:
    if isinstance(step, steps.Meet | steps.MigrateSlots | steps.MigrateKeys):
        return (step.member, step.to)
    return (step.member, step.primary) if isinstance(step, steps.ClusterSwitchover) else (step.member,)


def _subcommand_unknown(error: errors.ValkeyctlError) -> bool:
    return isinstance(error, errors.ReplyError) and "wrong number of arguments" in error.problem


def _flush_persisted_keys(session: Client, step: Action) -> Mapping[Action, errors.ValkeyctlError]:
    """Run FLUSHALL on a node that is now an empty primary, to clear its AOF and RDB.

    A detached or reset replica drops its keys from memory but not from disk. After a restart it would load them and
    claim their slots.
    """
    replies = session.execute([parse.CLUSTER_NODES, parse.DATABASES])
    if parse.is_empty_primary(*replies):
        replies = session.execute([("FLUSHALL", "SYNC")])
    error = next((reply for reply in replies if isinstance(reply, errors.ValkeyctlError)), None)
    return {} if error is None else {step: error}


def _detach_by_reset(session: Client, step: steps.Detach) -> Mapping[Action, errors.ValkeyctlError]:
    """Detach a replica with `CLUSTER RESET SOFT`, the only way before Valkey 9.0. Fails if it is not a replica."""
    nodes_reply = session.execute([parse.CLUSTER_NODES])[0]
    if not (isinstance(nodes_reply, bytes) and parse.is_replica(nodes_reply)):
        return {step: errors.ReplyError("the node is no longer a replica", where=describe_endpoint(session.endpoint))}
    reply = session.execute([("CLUSTER", "RESET", "SOFT")])[0]
    return {step: reply} if isinstance(reply, errors.ValkeyctlError) else {}
