"""Removal of a replication group from the Sentinels that monitor it."""

from __future__ import annotations

from valkeyctl.dataplane.client import Credentials, Session
from valkeyctl.dataplane.cluster.observe import MAX_PARALLEL, TIMEOUT_S
from valkeyctl.dataplane.errors import ErrorReply, ValkeyctlError
from valkeyctl.dataplane.pool import ConnectionPool
from valkeyctl.kube.client import Api
from valkeyctl.kube.replication import Watch, former_side_of, watch_in_status
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.kube.status import InstanceStatus
from valkeyctl.operations.progress import Engine
from valkeyctl.operations.props import Props
from valkeyctl.operations.replication.props import DatasetDeclaration, declaration_of
from valkeyctl.operations.session import api_of
from valkeyctl.operations.teardown import say_it_goes

_UNKNOWN = "No such master"


class NotForgotten(ValkeyctlError):  # noqa: N818 - reads as what happened
    """Sentinels that are to forget a dataset couldn't be told: they would fail it over still."""


def forget(
    watch: Watch, declaration: DatasetDeclaration, api: Api, servers: Credentials, *, by_all: bool = False
) -> list[str]:
    """Tells each Sentinel of the set to monitor the name no more; a line for each that did. Idempotent.

    `servers`: how this program signs in at the servers. Errors: NotForgotten, where Sentinels stay and couldn't be told
    (of those that go with the instance that is no matter) or, `by_all`, where any that is declared couldn't; those of
    the API.
    """
    side = former_side_of(watch, declaration.members, api, declaration.place.transport, servers)
    if side is None:
        return []

    def tell(session: Session) -> bool:
        reply = session.ask([("SENTINEL", "REMOVE", watch.name)])[0]
        if isinstance(reply, ErrorReply) and _UNKNOWN in reply.what:
            return False
        if isinstance(reply, ValkeyctlError):
            raise reply
        return True

    with ConnectionPool(side.dialer, timeout_s=TIMEOUT_S, max_parallel=MAX_PARALLEL) as links:
        told = links.each(side.directory(), tell)
    failed = {member: outcome.what for member, outcome in told.items() if isinstance(outcome, ValkeyctlError)}
    if by_all:
        failed |= {member: "it doesn't run" for member in side.spec.declared if member not in told}
    if failed and (by_all or not watch.own):
        member, why = min(failed.items())
        raise NotForgotten(
            f"{member} couldn't be told to monitor {watch.name} no more: {why}",
            where=declaration.place.instance,
            remedy="See that all Sentinels answer, and run it again.",
        )
    return [f"{member}: monitor {watch.name} no more" for member, outcome in told.items() if outcome is True]


def dismiss_former(
    declaration: DatasetDeclaration, before: InstanceStatus | None, api: Api, servers: Credentials
) -> list[str]:
    """Has the Sentinels forget the dataset that watched it until now, where others or none are to; a line for each.

    The status knows them as well as Pulumi's state, which learns nothing from an `up` that was killed. And those that
    it comes to forget what they know of an earlier time, as where a change is taken back: they would fail over from a
    primary that lives, and lets them in later than its replicas do. Errors: see `forget`; StatusNotBelieved.
    """
    told = before.declared if before else None
    place = declaration.place
    watching = watch_in_status(told.sentinel if told else None, place.namespace, place.instance)
    known, new = (declaration.former_watch, watching), declaration.watch
    former = [one for one in known if one is not None and not one.is_same_set(new)]
    if len(former) > 1 and former[0].is_same_set(former[1]):
        former.pop()
    done: list[str] = []
    # First: should one of them not answer, it is watched as before.
    if told is not None and new is not None and not new.is_same_set(watching):
        done += forget(new, declaration, api, servers, by_all=True)
    return [*done, *(line for one in former for line in forget(one, declaration, api, servers))]


def leave_at_rest(declaration: DatasetDeclaration, status: InstanceStatus, api: Api, engine: Engine) -> None:
    """Has Sentinels that stay forget a dataset whose last Pod has gone. Never fails: what can't be told is warned of.

    They would ask on at its former addresses, where a server of another instance that they watch may be by now: that
    lets them in, and they would fail it over. `up` has them monitor again when the Pods are back.
    """
    place, told = declaration.place, status.declared
    try:
        watch = watch_in_status(told.sentinel if told else None, place.namespace, place.instance)
        if watch is not None and not watch.own:
            servers = read_credentials(api, place.namespace, declaration.credentials, instance=place.instance)
            forget(watch, declaration, api, servers)
    except ValkeyctlError as error:
        engine.warn(f"Sentinels go on monitoring {place.instance}, which is paused: {error}")


def take_leave(props: Props, engine: Engine, urn: str) -> None:
    """Says that the whole instance goes; Sentinels that stay forget it. Errors: see `say_it_goes`."""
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
