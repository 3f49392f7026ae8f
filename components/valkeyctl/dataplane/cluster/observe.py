"""Parallel observation of all nodes of a cluster."""

from collections.abc import Mapping
from dataclasses import replace

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.cluster import parse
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
from valkeyctl.dataplane.info import (
    StillLoadingError,
    is_loading,
    parse_info,
    server_version,
    supports_atomic_migration,
)
from valkeyctl.dataplane.model import ClusterSpec, Endpoint, Member, describe_endpoint, member_of_host
from valkeyctl.dataplane.view import Absent, ClusterView, NodeView, Outcome, Role

_NOT_A_NODE = "the reply is not that of a Valkey cluster node"


def observe(
    spec: ClusterSpec, endpoints: Mapping[Member, Endpoint], dialer: Dialer, *, timeout_s: float = TIMEOUT_S
) -> ClusterView:
    """Query every desired and leaving member in parallel. Read-only.

    Does not raise for a member's failure: a member without an endpoint is `Absent`, and one that returns an error or
    does not reply within `timeout_s` is `Unreachable`. After a timeout or connection failure, all members are observed
    once more, because the server or the network may have been briefly busy.
    """
    return observe_with_retry(dialer, timeout_s, lambda pool: observe_over(pool, spec, endpoints))


def observe_over(pool: ConnectionPool, spec: ClusterSpec, endpoints: Mapping[Member, Endpoint]) -> ClusterView:
    """Observe like `observe`, but over an existing connection pool and without the retry."""

    def query(session: Client) -> Outcome:
        return _query_node(session, with_settings=spec.node_timeout_ms is not None or bool(spec.external))

    outcomes = observe_members(pool, spec.all_members, endpoints, query)
    view = ClusterView({member: _unless_stopping_replica(outcome) for member, outcome in outcomes.items()})
    return _with_open_slot_keys(pool, view)


def _unless_stopping_replica(outcome: Outcome) -> Outcome:
    """Return `Absent` for a replica in a terminating Pod, which must neither be promoted nor count as a copy."""
    is_stopping = isinstance(outcome, NodeView) and outcome.endpoint.terminating and outcome.role is Role.REPLICA
    return Absent(outcome.member) if is_stopping else outcome


def _query_node(session: Client, *, with_settings: bool) -> Outcome:
    commands = [*parse.FULL_OBSERVATION, *((parse.SETTINGS,) if with_settings else ())]
    # Query the migrations before the slots, so that the slots reflect every migration reported as finished. In the
    # other order, a migration that finished in between would show its slots on the source with no job running.
    supports_jobs = _supports_jobs(session)
    jobs_reply, *replies = (
        session.execute([parse.JOBS, *commands]) if supports_jobs else [None, *session.execute(commands)]
    )
    raise_errors([jobs_reply, *replies])
    texts = [reply for reply in replies[: len(parse.OBSERVATION)] if isinstance(reply, bytes)]
    _check_identity(session.endpoint, parse.own_host(texts[0]) if texts else "")
    settings = replies[len(parse.OBSERVATION)] if with_settings else None
    with parsing_replies(session, _NOT_A_NODE):
        try:
            node = parse.node_view(session.endpoint, texts, settings)
        except StillLoadingError as loading:
            return still_loading(session.endpoint, loading)
        node = replace(node, disk_problem=confirm_disk_problem(session, node.disk_problem))
        return replace(node, jobs=parse.jobs(jobs_reply)) if supports_jobs else node


def _supports_jobs(session: Client) -> bool:
    """Return whether the server accepts `parse.JOBS`. Queries its version once per connection."""
    if session.supports_atomic_migration is None:
        (reply,) = raise_errors(session.execute([parse.SERVER_STATE]))
        with parsing_replies(session, _NOT_A_NODE):
            info = parse_info(reply)
            if is_loading(info):
                return False  # The server has no migrations yet. It would reject the command, which hides its node ID.
            session.supports_atomic_migration = supports_atomic_migration(server_version(info))
    return session.supports_atomic_migration


def _check_identity(endpoint: Endpoint, host: str) -> None:
    """Raise `errors.ConnectFailedError` if another member of the instance responds at this endpoint.

    Pods can swap IPs when their Kubernetes node restarts. Commands would then reach the wrong server.
    """
    other = member_of_host(endpoint.instance, host)
    if other not in (None, endpoint.member):
        raise errors.ConnectFailedError(f"this address now belongs to {other}", where=describe_endpoint(endpoint))


def _with_open_slot_keys(pool: ConnectionPool, view: ClusterView) -> ClusterView:
    """Add each node's key counts for the slots that are open on any node. Costs a round trip if there are any."""
    slots = sorted({slot for node in view.nodes.values() for slot in (*node.migrating, *node.importing)})
    if not slots:
        return view
    commands = [parse.count_keys(slot) for slot in slots]

    def count_keys(session: Client) -> Outcome:
        counts = zip(slots, raise_errors(session.execute(commands)), strict=True)
        keys = {slot: count for slot, count in counts if isinstance(count, int) and count}
        return replace(view.nodes[session.endpoint.member], open_slot_keys=keys)

    return ClusterView({**view.outcomes, **observe_members(pool, view.nodes, view.endpoints, count_keys)})
