"""Parallel observation of a replication group's servers."""

from collections.abc import Collection, Mapping
from dataclasses import replace

from valkeyctl.dataplane.connection.client import Client, Dialer, raise_errors
from valkeyctl.dataplane.connection.pool import (
    TIMEOUT_S,
    ConnectionPool,
    confirm_disk_problem,
    observe_members,
    observe_with_retry,
    parsing_replies,
    still_loading,
)
from valkeyctl.dataplane.info import StillLoadingError, parse_info
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.replication.model import (
    FULL_OBSERVATION,
    Outcome,
    ReplicationSpec,
    ReplicationView,
    server_view,
)
from valkeyctl.dataplane.settings import parse_config_get


def observe(
    spec: ReplicationSpec,
    endpoints: Mapping[Member, Endpoint],
    dialer: Dialer,
    *,
    timeout_s: float = TIMEOUT_S,
) -> ReplicationView:
    """Query every desired or leaving member in parallel. Read-only, and does not raise for a member's failure.

    A member without an endpoint is Absent. One that returns an error or does not respond within `timeout_s` seconds is
    Unreachable, with the reason. If a member times out or cannot be connected to, all members are queried once more.
    """

    def once(pool: ConnectionPool) -> ReplicationView:
        return ReplicationView(spec.instance, query_members(pool, spec.all_members, endpoints), external=spec.external)

    return observe_with_retry(dialer, timeout_s, once)


def query_members(
    pool: ConnectionPool, members: Collection[Member], endpoints: Mapping[Member, Endpoint]
) -> Mapping[Member, Outcome]:
    """Query the members once over existing connections, and return each one's outcome."""
    return observe_members(pool, members, endpoints, _query)


def _query(session: Client) -> Outcome:
    info, settings = raise_errors(session.execute(FULL_OBSERVATION))
    try:
        with parsing_replies(session, "the reply to INFO or CONFIG GET is not from a Valkey server"):
            node = server_view(session.endpoint, parse_info(info), parse_config_get(settings))
    except StillLoadingError as loading:
        return still_loading(session.endpoint, loading)
    return replace(node, disk_problem=confirm_disk_problem(session, node.disk_problem))
