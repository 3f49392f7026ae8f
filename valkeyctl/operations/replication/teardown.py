"""Removal of a replication group from the Sentinels that monitor it."""

from __future__ import annotations

from valkeyctl.dataplane.client import Credentials, Session
from valkeyctl.dataplane.errors import ErrorReply, ValkeyctlError
from valkeyctl.dataplane.pool import MAX_PARALLEL, TIMEOUT_S, ConnectionPool
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_state import SentinelConfig
from valkeyctl.kube.replication import former_side_of, watch_in_status
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.kube.status import InstanceStatus
from valkeyctl.operations.progress import Engine
from valkeyctl.operations.props import Declaration, Props, declaration_of
from valkeyctl.operations.session import api_of
from valkeyctl.operations.teardown import say_it_goes

_UNKNOWN_NAME_ERROR = "No such master"


class NotForgotten(ValkeyctlError):  # noqa: N818 - named after the event
    """`SENTINEL REMOVE` did not reach a Sentinel, which could therefore still fail the replication group over."""


def forget(
    watch: SentinelConfig, declaration: Declaration, api: Api, servers: Credentials, *, by_all: bool = False
) -> list[str]:
    """Send `SENTINEL REMOVE` to each Sentinel of the set, and return a line for each removal. Idempotent.

    Args:
        servers: The operator's credentials for the servers.
        by_all: Whether every desired Sentinel must run and succeed. Otherwise only the running Sentinels of a shared
            set must, because the instance's own Sentinels are deleted anyway.

    Raises:
        NotForgotten: A required Sentinel failed.
        KubeError: A Kubernetes request failed.
    """
    side = former_side_of(watch, declaration.group, api, declaration.place.transport, servers)
    if side is None:
        return []

    def tell(session: Session) -> bool:
        reply = session.ask([("SENTINEL", "REMOVE", watch.name)])[0]
        if isinstance(reply, ErrorReply) and _UNKNOWN_NAME_ERROR in reply.problem:
            return False
        if isinstance(reply, ValkeyctlError):
            raise reply
        return True

    with ConnectionPool(side.dialer, timeout_s=TIMEOUT_S, max_parallel=MAX_PARALLEL) as pool:
        outcomes = pool.each(side.directory(), tell)
    failed = {member: outcome.problem for member, outcome in outcomes.items() if isinstance(outcome, ValkeyctlError)}
    if by_all:
        failed |= {member: "it doesn't run" for member in side.spec.declared if member not in outcomes}
    if failed and (by_all or not watch.own):
        member, reason = min(failed.items())
        raise NotForgotten(
            f"{member} couldn't be told to monitor {watch.name} no more: {reason}",
            where=declaration.place.instance,
            remedy="See that all Sentinels answer, and run it again.",
        )
    return [f"{member}: monitor {watch.name} no more" for member, outcome in outcomes.items() if outcome is True]


def dismiss_former(
    declaration: Declaration, before: InstanceStatus | None, api: Api, servers: Credentials
) -> list[str]:
    """Remove the group from its previous Sentinels if the set changes, and return a line for each removal.

    The previous set is taken from the status as well as from Pulumi's state, which misses a killed update. The new set
    is cleared too, because it may have stale state, as when a change is reverted. With that state it could fail over a
    healthy primary that accepts its credentials later than the replicas do. Raises StatusNotBelieved or the errors of
    `forget`.
    """
    previous_spec = before.declared if before else None
    place = declaration.place
    recorded_watch = watch_in_status(previous_spec.watch if previous_spec else None, place.namespace, place.instance)
    previous_watches, new = (declaration.former_watch, recorded_watch), declaration.watch
    former = [watch for watch in previous_watches if watch is not None and not watch.is_same_set(new)]
    if len(former) > 1 and former[0].is_same_set(former[1]):
        former.pop()
    lines: list[str] = []
    # Clear the new set first. If that fails, the previous set still monitors the group.
    if previous_spec is not None and new is not None and not new.is_same_set(recorded_watch):
        lines += forget(new, declaration, api, servers, by_all=True)
    return [*lines, *(line for watch in former for line in forget(watch, declaration, api, servers))]


def leave_at_rest(declaration: Declaration, status: InstanceStatus, api: Api, engine: Engine) -> None:
    """Remove a paused group from its shared Sentinels, after its last Pod is gone. A failure is only a warning.

    The Sentinels would keep polling the old addresses, which a server of another monitored instance may reuse. That
    server would accept their credentials, and they would fail it over. Resuming registers the group again.
    """
    place, recorded_spec = declaration.place, status.declared
    try:
        watch = watch_in_status(recorded_spec.watch if recorded_spec else None, place.namespace, place.instance)
        if watch is not None and not watch.own:
            servers = read_credentials(api, place.namespace, declaration.credentials, instance=place.instance)
            forget(watch, declaration, api, servers)
    except ValkeyctlError as error:
        engine.warn(f"Sentinels go on monitoring {place.instance}, which is paused: {error}")


def take_leave(props: Props, engine: Engine, urn: str) -> None:
    """Mark the instance as being deleted, and remove it from its shared Sentinels.

    Raises the errors of `say_it_goes`. A failure to reach the Sentinels is only a warning.
    """
    declaration = declaration_of(props)
    place, watch = declaration.place, declaration.watch
    say_it_goes(place, urn)
    if watch is None or watch.own:
        return
    api = api_of(place)
    try:
        servers = read_credentials(api, place.namespace, declaration.credentials, instance=place.instance)
        forget(watch, declaration, api, servers)
    except ValkeyctlError as error:
        engine.warn(f"Sentinels go on monitoring {watch.name}, which is being destroyed: {error}")
