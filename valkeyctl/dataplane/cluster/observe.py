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
#: Where a person is told what is found, who would take a server that was busy for a moment for one that is gone.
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


_PASSING = (Why.NO_ANSWER, Why.CONNECT_FAILED, Why.NOT_LISTENING)
"""What may be over a moment later."""


def observe(
    spec: Spec,
    endpoints: Mapping[Member, Endpoint],
    dialer: Dialer,
    *,
    timeout_s: float = TIMEOUT_S,
    max_parallel: int = MAX_PARALLEL,
) -> View:
    """What every declared member, and every one that is leaving, says of itself now. Only reads.

    A member without an endpoint is Absent, one that doesn't answer within `timeout_s`, or answers with an error, is
    Unreachable with the reason; neither raises. At most `max_parallel` members are asked at a time, one round trip
    each. Where one can't be reached or gives no answer in time all are asked once more: it, or the way to it, may have
    been busy for a moment.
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
    """One look, or a second one where a member gave no answer in time, or the way to it couldn't be opened."""
    found = once()
    silent = (one for one in found.outcomes.values() if isinstance(one, Unreachable) and one.why in _PASSING)
    return once() if any(silent) else found


def observe_over(links: ConnectionPool, spec: Spec, endpoints: Mapping[Member, Endpoint]) -> View:
    """As `observe`, over connections that stay open."""
    declared = {member: endpoints[member] for member in spec.everybody if member in endpoints}

    def talk(session: Session) -> Outcome:
        return _ask(session, with_timeout=spec.node_timeout_ms is not None)

    told = links.each(declared, talk)
    view = View({member: outcome_of(member, declared, told) for member in spec.everybody})
    return _with_open_slot_keys(links, view)


def _ask(session: Session, *, with_timeout: bool) -> Outcome:
    questions = [*parse.WHOLE_OBSERVATION, *((parse.NODE_TIMEOUT,) if with_timeout else ())]
    # Moves are asked for first: the slots of one that is told as ended are told as they are after it. The other way
    # round, a move that ends in between would leave its slots where they were, with nobody moving them.
    tells_moves = session.moves_atomically
    told, *replies = session.ask([parse.JOBS, *questions]) if tells_moves else [None, *session.ask(questions)]
    for reply in (told, *replies):
        if isinstance(reply, errors.ValkeyctlError):
            raise reply
    texts = [reply for reply in replies[: len(parse.OBSERVATION)] if isinstance(reply, bytes)]
    _refuse_another(session.endpoint, parse.own_host(texts[0]) if texts else "")
    try:
        node = parse.node_view(session.endpoint, texts, replies[len(parse.OBSERVATION)] if with_timeout else None)
        session.moves_atomically = node.moves_atomically
        if node.moves_atomically and not tells_moves:
            # Now that it is known to understand the question, all is asked in that order.
            return _ask(session, with_timeout=with_timeout)
        node = replace(node, disk_trouble=disk_trouble_of(session, node.disk_trouble))
        return replace(node, jobs=parse.jobs(told)) if tells_moves else node
    except parse.StillLoading as e:
        return replace(still_loading(session.endpoint), node_id=e.node_id)
    except (ValueError, LookupError) as e:
        raise errors.NotUnderstood(
            "what answers there doesn't speak like a server of a cluster", where=where(session.endpoint)
        ) from e


def _refuse_another(endpoint: Endpoint, host: str) -> None:
    """Raises ConnectFailed where another member of the instance answers: Pods get each other's addresses when their
    node restarts. What this one is told would be done to that one.
    """
    other = member_of_host(endpoint.instance, host)
    if other not in (None, endpoint.member):
        raise errors.ConnectFailed(f"{other} answers there now", where=where(endpoint))


def disk_trouble_of(session: Session, told: str) -> str:
    """What is wrong with a server's disk, by what its INFO `told`: that doesn't say whether it is to take snapshots.

    One that isn't, or is to go on without, refuses nothing because of one that failed. It is asked only then.
    """
    if told != DiskProblem.RDB_SAVE_FAILED:
        return told
    reply = session.ask([("CONFIG", "GET", "save", _STOPS_WRITES)])[0]
    settings = pairs_of(reply) if isinstance(reply, list) else {}
    return "" if settings.get("save") == "" or settings.get(_STOPS_WRITES) == "no" else told


def outcome_of(
    member: Member, asked: Mapping[Member, Endpoint], told: Mapping[Member, Seen | errors.ValkeyctlError]
) -> Seen | Unreachable | Absent:
    """What one round of questions, put to `asked`, says of a member of any kind."""
    outcome = told.get(member)
    if outcome is None:
        return Absent(member)
    if isinstance(outcome, errors.ValkeyctlError):
        return unreachable(asked[member], outcome)
    return outcome


def unreachable(endpoint: Endpoint, error: errors.ValkeyctlError) -> Unreachable:
    """The outcome for a member with which a talk failed."""
    why = next((why for kind, why in _WHY if isinstance(error, kind)), Why.ERROR_REPLY)
    return Unreachable(endpoint, why, str(error), cause=error.message if error.where == where(endpoint) else "")


def still_loading(endpoint: Endpoint) -> Unreachable:
    """Return the outcome for a server whose INFO reports that it is still loading its AOF or RDB."""
    return unreachable(endpoint, errors.Loading("the server still reads its dataset", where=where(endpoint)))


def _with_open_slot_keys(links: ConnectionPool, view: View) -> View:
    """Add how many keys each node holds in slots that are open anywhere: a second round trip, where there are any."""
    slots = sorted({slot for node in view.nodes.values() for slot in (*node.migrating, *node.importing)})
    if not slots:
        return view
    commands = [parse.count_keys(slot) for slot in slots]

    def talk(session: Session) -> list[Reply]:
        return session.ask(commands)

    told = links.each({member: node.endpoint for member, node in view.nodes.items()}, talk)
    outcomes: dict[Member, Outcome] = dict(view.outcomes)
    for member, node in view.nodes.items():
        counts = told[member]
        if isinstance(counts, errors.ValkeyctlError):
            outcomes[member] = unreachable(node.endpoint, counts)
            continue
        failed = next((reply for reply in counts if not isinstance(reply, int)), None)
        if isinstance(failed, errors.ValkeyctlError):
            outcomes[member] = unreachable(node.endpoint, failed)
        else:
            keys = {slot: count for slot, count in zip(slots, counts, strict=True) if isinstance(count, int) and count}
            outcomes[member] = _counted(node, keys)
    return View(outcomes)


def _counted(node: NodeView, keys: Mapping[int, int]) -> NodeView:
    return replace(node, open_slot_keys=keys)
