"""The preparation of the data for servers with other databases or modules (ADR 19)."""

from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import DeadlineExceededError
from valkeyctl.dataplane.model import Member, join_names
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.records.status import write_load_requirements
from valkeyctl.operations.check.loadable import find_reduction, refuse_unloadable_data, requirements_of
from valkeyctl.operations.inputs.change import Change, last_status
from valkeyctl.operations.inputs.session import dialer_of
from valkeyctl.operations.observe.servers import read_servers
from valkeyctl.operations.steps.aof_rewrite import AofRewriter


def prepare_data(change: Change) -> None:
    """Rewrite the AOFs if databases or modules are removed, and record what the data may use from now on. Idempotent.

    An AOF keeps the commands for a database that is empty by now. Replayed without that database, its `FLUSHDB` would
    empty another one. Raises BlockedError, DeadlineExceededError, or like `refuse_unloadable_data`.
    """
    new = change.new
    status = last_status(new)
    requirements = requirements_of(new)
    if reduction := find_reduction(change):
        _rewrite_aofs(change, f"cannot {reduction}")
        refuse_unloadable_data(change)  # Again, because the new AOFs have whatever was written since the check.
        requirements = requirements.union(reduction.before)
    # Old and new servers both write until the rollout is complete. The update then records only the new ones.
    if status.formed and requirements != status.load_requirements:
        write_load_requirements(new.retrying_api, new.namespace, new.instance, requirements)


def _rewrite_aofs(change: Change, failure: str) -> None:
    """Rewrite the AOF of each server with a current copy. A full sync replaces the files of the others."""
    new = change.as_pause
    deadline = Deadline.after(new.timeout_s)
    pending = list[Member]()
    with ConnectionPool(dialer_of(new, new.api), timeout_s=STATUS_TIMEOUT_S) as pool:
        rewriter = AofRewriter(pool, deadline, failure)
        for _ in Poll("the servers to rewrite their AOFs", deadline, POLL_S, change.engine):
            endpoints = new.discovery()
            servers = read_servers(pool, endpoints)
            if any(member not in servers for member in pending):
                continue  # One missed reply must not end the wait for a member.
            pending = rewriter.advance(servers, endpoints)
            if not pending:
                return
    raise DeadlineExceededError(
        failure,
        cause=f"{deadline.timeout_message}, waiting for {join_names(list(map(str, pending)))} to rewrite the AOF",
        remedy="Check the logs with `valkeyctl logs`, and run `pulumi up` again.",
    )
