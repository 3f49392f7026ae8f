"""The end of an update during which the agents found a loss of data (ADR 8). Failed requests raise KubeError."""

from valkeyctl.dataplane.connection.client import Client, raise_errors
from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.info import parse_info
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.labels import CLUSTER
from valkeyctl.kube.records.data_loss import ShardContents
from valkeyctl.kube.records.status import InstanceStatus, read_status, write_contents
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.inputs.session import AnySession
from valkeyctl.operations.steps.progress import UpdateFailedError

REPORT_TIMEOUT_S = 15.0
"""Seconds for the agent of a new primary to check its data. That takes one poll, or two seconds more after a loss."""


def await_loss_reports(session: AnySession, operation: Operation) -> None:
    """Wait until the agents have checked the new primaries of the shards that had keys. Read-only.

    A timeout is only a warning, because a later report still reaches the status. Raises the errors of `operation`.
    """
    unchecked: list[str] = []
    with ConnectionPool(session.dialer, timeout_s=STATUS_TIMEOUT_S) as pool:
        for _ in Poll("the agents to check the data of the new primaries", REPORT_TIMEOUT_S, POLL_S, operation):
            if not (unchecked := _unchecked_primaries(session, pool)):
                return
    operation.warn(
        f"no agent has confirmed that the primary {', '.join(unchecked)} has its shard's earlier data; "
        "check `valkeyctl status`"
    )


def _unchecked_primaries(session: AnySession, pool: ConnectionPool) -> list[str]:
    """Return the primaries whose shard is recorded as having its keys on another server."""
    if not (holders := _key_holders(session)):
        return []
    members = {member for member in session.members if member.shard in holders}
    endpoints = {member: endpoint for member, endpoint in session.discovery().items() if member in members}
    return [
        str(member)
        for member, server in sorted(pool.each(endpoints, _query).items())
        if isinstance(server, ServerInfo) and server.is_primary and server.run_id != holders[member.shard]
    ]


def _key_holders(session: AnySession) -> dict[int, str]:
    """Return the run ID of the last known primary of each shard that had keys."""
    status = read_status(session.api, session.ref.namespace, session.ref.instance) or InstanceStatus("")
    return {shard: contents.run_id for shard, contents in status.contents.items() if contents.has_keys}


def _query(client: Client) -> ServerInfo:
    (reply,) = raise_errors(client.execute([("INFO", "server", "replication")]))
    return ServerInfo(parse_info(reply))


def forget_removed_shards(session: AnySession) -> None:
    """Record that the drained shards have no keys, so that they may return empty. Idempotent.

    Their agents do the same, unless their Pods stop first.
    """
    if session.desired.architecture != CLUSTER:
        return
    if removed := {shard: ShardContents() for shard in _key_holders(session) if shard >= session.desired.shards}:
        write_contents(session.api, session.ref.namespace, session.ref.instance, removed)


def report_new_losses(before: InstanceStatus | None, desired: AssignmentInputs, api: Api, engine: Engine) -> None:
    """Warn of the losses since the status `before`. Read-only. Call it last, so that a failure leaves nothing undone.

    Raises UpdateFailedError if a shard came back empty, and that has no consent.
    """
    before = before or InstanceStatus("")
    after = read_status(api, desired.namespace, desired.instance) or before
    if after.lost_writes != before.lost_writes and after.lost_writes_warning:
        engine.warn(after.lost_writes_warning)
    if after.empty_restart is None or after.empty_restart == before.empty_restart:
        return
    # The usual warning has ended if a backup has run since.
    warning = after.empty_restart_warning or f"DATA LOSS: a primary restarted empty at {after.empty_restart.time}."
    if not desired.consent_to(Loss.LOST_DATA).is_given:
        raise UpdateFailedError(
            "a shard lost its data during the update",
            where=desired.instance,
            cause=warning,
            remedy="Restore the data if you need it, and run `pulumi up` again. It will not fail for this loss again.",
        )
    engine.warn(warning)
