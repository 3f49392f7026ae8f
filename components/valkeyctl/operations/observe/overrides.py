"""The overrides that are in force: the active ones, and the expired settings that a server still has (ADR 35)."""

from collections.abc import Callable, Sequence
from functools import partial

from valkeyctl.dataplane.connection.client import Client, Dialer, raise_errors
from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.directives.eviction import tightens
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.settings import parse_config_get
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.workloads import name_of, shard_of
from valkeyctl.kube.records.overrides import Override, Overrides


def in_force(record: Overrides, discovery: MemberDiscovery, dial: Callable[[], Dialer]) -> tuple[Override, ...]:
    """Return the overrides of `record` that are in force. Read-only.

    Only an expired setting that `may_wait` needs a query, and so a call of `dial`. It counts as in force unless a
    server of every shard responds, and none has it.
    """
    now = discovery.api.now()
    expired = [one for one in record.settings if one.may_wait and not one.is_active(now)]
    try:
        waiting = _waiting(expired, discovery, dial()) if expired else ()
    except ValkeyctlError:
        waiting = expired
    return tuple(one for one in record.entries if one.is_active(now) or one in waiting)


def config_of(names: Sequence[str], client: Client) -> dict[str, str]:
    """Return a server's values of these directives. Raises as `Client.execute`."""
    (reply,) = raise_errors(client.execute([("CONFIG", "GET", *names)]))
    return parse_config_get(reply)


def _waiting(expired: Sequence[Override], discovery: MemberDiscovery, dialer: Dialer) -> Sequence[Override]:
    with ConnectionPool(dialer, timeout_s=STATUS_TIMEOUT_S) as pool:
        replies = pool.each(discovery(), partial(config_of, [one.subject for one in expired]))
    configs = {member: reply for member, reply in replies.items() if not isinstance(reply, ValkeyctlError)}
    shards = {shard_of(name_of(workload), discovery.instance) for workload in discovery.workloads()}
    if not configs or shards - {member.shard for member in configs}:
        return expired
    return [
        one
        for one in expired
        if any(tightens(one.subject, config.get(one.subject), one.spec_value) for config in configs.values())
    ]
