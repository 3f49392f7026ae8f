"""Parallel observation of all nodes of a cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Protocol, TypeVar

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.client import Dialer, Reply, Session
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.info import DiskProblem, pairs_of
from valkeyctl.dataplane.model import Endpoint, Member, Spec, member_of_host, where
from valkeyctl.dataplane.pool import ConnectionPool
from valkeyctl.dataplane.view import Absent, NodeView, Outcome, Unreachable, View, Why

TIMEOUT_S = 2.0
#: A longer timeout for results that are shown to the user, so that a briefly busy server is not reported as down.
PATIENT_TIMEOUT_S = 4.0
MAX_PARALLEL = 32
_STOPS_WRITES = "stop-writes-on-bgsave-error"

Seen = TypeVar("Seen")

_WHY: tuple[tuple[type[errors.ValkeyctlError], Why], ...] = (
    (errors.AuthFailed, Why.AUTH_FAILED),
    (errors.RightMissing, Why.RIGHT_MISSING),
    (errors.Loading, Why.LOADING),
    (errors.ErrorReply, Why.ERROR_REPLY),
    (errors.NotUnderstood, Why.NOT_UNDERSTOOD),
    (errors.NoAnswer, Why.NO_ANSWER),
    (errors.NotListening, Why.NOT_LISTENING),
    (errors.ConnectFailed, Why.CONNECT_FAILED),
)


_TRANSIENT_REASONS = (Why.NO_ANSWER, Why.CONNECT_FAILED, Why.NOT_LISTENING)
"""Failures that an immediate retry may resolve."""


def observe(
    spec: Spec,
    endpoints: Mapping[Member, Endpoint],
    dialer: Dialer,
    *,
    timeout_s: float = TIMEOUT_S,
    max_parallel: int = MAX_PARALLEL,
) -> View:
    """Query every desired and leaving member, at most `max_parallel` at a time. Read-only.

    Does not raise for a member's failure: a member without an endpoint is `Absent`, and one that returns an error or
    does not reply within `timeout_s` is `Unreachable`. After a timeout or connection failure, all members are observed
    once more, because the server or the network may have been briefly busy.
    """

    def once() -> View:
        with ConnectionPool(dialer, timeout_s=timeout_s, max_parallel=max_parallel) as links:
            return observe_over(links, spec, endpoints)

    return patiently(once)


class _Observer(Protocol):
    @property
    def outcomes(self) -> Mapping[Member, object]: ...


Looked = TypeVar("Looked", bound=_Observer)


def patiently(once: Callable[[], Looked]) -> Looked:
    """Call `once` to observe, and retry it once if any member timed out or could not be connected to."""
    view = once()
    transient = (
        outcome
        for outcome in view.outcomes.values()
        if isinstance(outcome, Unreachable) and outcome.why in _TRANSIENT_REASONS
    )
    return once() if any(transient) else view


def observe_over(links: ConnectionPool, spec: Spec, endpoints: Mapping[Member, Endpoint]) -> View:
    """Observe like `observe`, but over an existing connection pool and without the retry."""
    declared = {member: endpoints[member] for member in spec.everybody if member in endpoints}

    def talk(session: Session) -> Outcome:
        return _ask(session, with_timeout=spec.node_timeout_ms is not None)

    results = links.each(declared, talk)
    view = View({member: outcome_of(member, declared, results) for member in spec.everybody})
    return _with_open_slot_keys(links, view)


def _ask(session: Session, *, with_timeout: bool) -> Outcome:
    commands = [*parse.WHOLE_OBSERVATION, *((parse.NODE_TIMEOUT,) if with_timeout else ())]
    # Query the migrations before the slots, so that the slots reflect every migration reported as finished. In the
    # other order, a migration that finished in between would show its slots on the source with no job running.
    supports_jobs = session.moves_atomically
    jobs_reply, *replies = session.ask([parse.JOBS, *commands]) if supports_jobs else [None, *session.ask(commands)]
    for reply in (jobs_reply, *replies):
        if isinstance(reply, errors.ValkeyctlError):
            raise reply
    texts = [reply for reply in replies[: len(parse.OBSERVATION)] if isinstance(reply, bytes)]
    _refuse_another(session.endpoint, parse.own_host(texts[0]) if texts else "")
    try:
        node = parse.node_view(session.endpoint, texts, replies[len(parse.OBSERVATION)] if with_timeout else None)
        session.moves_atomically = node.moves_atomically
        if node.moves_atomically and not supports_jobs:
            # The server supports GETSLOTMIGRATIONS, so repeat the queries in the order above.
            return _ask(session, with_timeout=with_timeout)
        node = replace(node, disk_trouble=disk_trouble_of(session, node.disk_trouble))
        return replace(node, jobs=parse.jobs(jobs_reply)) if supports_jobs else node
    except parse.StillLoading as e:
        return replace(still_loading(session.endpoint), node_id=e.node_id)
    except (ValueError, LookupError) as e:
        raise errors.NotUnderstood(
            "what answers there doesn't speak like a server of a cluster", where=where(session.endpoint)
        ) from e


def _refuse_another(endpoint: Endpoint, host: str) -> None:
    """Raise `errors.ConnectFailed` if another member of the instance responds at this endpoint.

    Pods can swap IPs when their Kubernetes node restarts. Commands would then reach the wrong server.
    """
    other = member_of_host(endpoint.instance, host)
    if other not in (None, endpoint.member):
        raise errors.ConnectFailed(f"{other} answers there now", where=where(endpoint))


def disk_trouble_of(session: Session, told: str) -> str:
    """Return the disk problem `told` from INFO, or "" if it is a failed RDB save that does not block writes.

    INFO does not include `save` or `stop-writes-on-bgsave-error`, so they are queried after a failed RDB save.
    """
    if told != DiskProblem.RDB_SAVE_FAILED:
        return told
    reply = session.ask([("CONFIG", "GET", "save", _STOPS_WRITES)])[0]
    settings = pairs_of(reply) if isinstance(reply, list) else {}
    return "" if settings.get("save") == "" or settings.get(_STOPS_WRITES) == "no" else told


def outcome_of(
    member: Member, asked: Mapping[Member, Endpoint], told: Mapping[Member, Seen | errors.ValkeyctlError]
) -> Seen | Unreachable | Absent:
    """Return a member's outcome in any topology, given the queried endpoints (`asked`) and their results (`told`)."""
    outcome = told.get(member)
    if outcome is None:
        return Absent(member)
    if isinstance(outcome, errors.ValkeyctlError):
        return unreachable(asked[member], outcome)
    return outcome


def unreachable(endpoint: Endpoint, error: errors.ValkeyctlError) -> Unreachable:
    """Return the outcome for a member whose query failed with `error`."""
    why = next((why for kind, why in _WHY if isinstance(error, kind)), Why.ERROR_REPLY)
    return Unreachable(endpoint, why, str(error), cause=error.message if error.where == where(endpoint) else "")


def still_loading(endpoint: Endpoint) -> Unreachable:
    """Return the outcome for a server whose INFO reports that it is still loading its AOF or RDB."""
    return unreachable(endpoint, errors.Loading("the server still reads its dataset", where=where(endpoint)))


def _with_open_slot_keys(links: ConnectionPool, view: View) -> View:
    """Add each node's key counts for the slots that are open on any node. Costs a round trip if there are any."""
    slots = sorted({slot for node in view.nodes.values() for slot in (*node.migrating, *node.importing)})
    if not slots:
        return view
    commands = [parse.count_keys(slot) for slot in slots]

    def talk(session: Session) -> list[Reply]:
        return session.ask(commands)

    results = links.each({member: node.endpoint for member, node in view.nodes.items()}, talk)
    outcomes: dict[Member, Outcome] = dict(view.outcomes)
    for member, node in view.nodes.items():
        counts = results[member]
        if isinstance(counts, errors.ValkeyctlError):
            outcomes[member] = unreachable(node.endpoint, counts)
            continue
        failed = next((reply for reply in counts if not isinstance(reply, int)), None)
        if isinstance(failed, errors.ValkeyctlError):
            outcomes[member] = unreachable(node.endpoint, failed)
        else:
            keys = {slot: count for slot, count in zip(slots, counts, strict=True) if isinstance(count, int) and count}
            outcomes[member] = _with_key_counts(node, keys)
    return View(outcomes)


def _with_key_counts(node: NodeView, keys: Mapping[int, int]) -> NodeView:
    return replace(node, open_slot_keys=keys)
