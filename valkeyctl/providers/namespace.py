"""The dynamic resource that creates a missing Namespace, and deletes it only if that is safe."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import pulumi
from pulumi import dynamic

from valkeyctl.operations.props import CONNECTION_KEYS, WRITE_PATIENCE_S, changed, is_unknown, place_of
from valkeyctl.providers.base import Connection, Props, Provider, options
from valkeyctl.providers.pulumi_compat import engine

if TYPE_CHECKING:
    from valkeyctl.operations.namespaces import Undeclared


class NamespaceProvider(Provider):
    """Pickled by reference into Pulumi's state: the path of this class may never change."""

    def check_it(self, olds: Props, news: Props) -> Props:  # noqa: ARG002
        """Refuses to delete Sentinels that another instance has still, since without them nobody fails it over; and to
        refer to some that there aren't.
        """
        from valkeyctl.dataplane.errors import Blocked  # noqa: PLC0415

        watched = {} if is_unknown(news.get("watched")) else news.get("watched") or {}
        gone = {one.instance for one in _undeclared(news)} if watched else set[str]()
        for name, owner in sorted(watched.items()):
            if owner in gone:
                raise Blocked(
                    f"{name} is watched by the Sentinels of {owner}, which isn't declared any more and would be "
                    "deleted with them",
                    where=f"valkey:instances.{name}.sentinel.reference.name",
                    remedy=f"Keep {owner}, or take the reference out first: then {name} gets Sentinels of its own.",
                )
            if owner not in (news.get("instances") or ()) and _lacks_sentinels(news, owner):
                raise Blocked(
                    f"the namespace {news['namespace']} has no Sentinels that belong to {owner}",
                    where=f"valkey:instances.{name}.sentinel.reference.name",
                    remedy=f"Correct the name, or deploy {owner} first.",
                )
        return news

    def diff_it(self, olds: Props, news: Props) -> dynamic.DiffResult:
        """Another name is another namespace, which is made before the former goes."""
        replaces = changed(olds, news, ("namespace",))
        differs = changed(olds, news, ("owner", *CONNECTION_KEYS))
        if not replaces:
            _say_who_is_deleted(news)
        return dynamic.DiffResult(changes=bool(replaces or differs), replaces=replaces)

    def create_it(self, props: Props) -> dynamic.CreateResult:
        """Creates it, or uses the one that is there."""
        return dynamic.CreateResult(str(props["namespace"]), self.update_it({}, props))

    def read_it(self, id_: str, props: Props) -> dynamic.ReadResult:
        """Gone is only what the API server says is gone."""
        from valkeyctl.dataplane.errors import ValkeyctlError  # noqa: PLC0415
        from valkeyctl.kube.client import path_of  # noqa: PLC0415
        from valkeyctl.operations.session import api_of  # noqa: PLC0415

        place = place_of(props)
        try:
            known = api_of(place).find(path_of("v1", "namespaces", None, place.namespace))
        except ValkeyctlError as error:
            engine().warn(str(error))
            return dynamic.ReadResult(id_, props)
        return dynamic.ReadResult(id_ if known is not None else None, props)

    def update_it(self, olds: Props, news: Props) -> Props:
        """As create; a namespace of the stack's former name is taken along."""
        from valkeyctl.operations.namespaces import ensure_namespace  # noqa: PLC0415
        from valkeyctl.operations.session import api_of  # noqa: PLC0415

        place = place_of(news)
        former = [str(olds["owner"])] if olds.get("owner") else []
        ensure_namespace(
            api_of(place, patience_s=WRITE_PATIENCE_S), place.namespace, place.owner, engine().progress, former=former
        )
        return dict(news)

    def delete_it(self, props: Props) -> None:
        """Deletes what is ours, unless something in it has to stay; says what."""
        from valkeyctl.operations.namespaces import delete_namespace  # noqa: PLC0415
        from valkeyctl.operations.session import api_of  # noqa: PLC0415

        place = place_of(props)
        told = delete_namespace(api_of(place), place.namespace, place.owner, engine().progress)
        if told:
            engine().info(told)


def _say_who_is_deleted(props: Props) -> None:
    """Pulumi asks nobody about what is only to be deleted, and its own lines don't speak of data."""
    for one in _undeclared(props):
        engine().to_do(one.describe(), warn=True)


def _lacks_sentinels(props: Props, owner: str) -> bool:
    """Whether there is no such set; False where that can't be told."""
    from valkeyctl.dataplane.errors import ValkeyctlError  # noqa: PLC0415
    from valkeyctl.kube.discovery import SentinelDirectory  # noqa: PLC0415
    from valkeyctl.kube.labels import sentinel_set_name  # noqa: PLC0415
    from valkeyctl.operations.session import api_of  # noqa: PLC0415

    place = place_of(props)
    if is_unknown([place.namespace, place.context, place.kubeconfig]):
        return False
    try:
        return SentinelDirectory(api_of(place), place.namespace, sentinel_set_name(owner)).workload() is None
    except ValkeyctlError:  # as below
        return False


def _undeclared(props: Props) -> list[Undeclared]:
    """The stack's instances that it doesn't declare any more; none where that can't be told."""
    from valkeyctl.dataplane.errors import ValkeyctlError  # noqa: PLC0415
    from valkeyctl.operations.namespaces import undeclared  # noqa: PLC0415
    from valkeyctl.operations.session import api_of  # noqa: PLC0415

    declared, place = props.get("instances"), place_of(props)
    if declared is None or is_unknown([declared, place.namespace, place.context, place.kubeconfig]):
        return []
    try:
        return undeclared(api_of(place), place.namespace, place.owner, declared)
    except ValkeyctlError:  # who can't be asked is told of by what has to speak to it
        return []


class Namespace(dynamic.Resource, module="valkey", name="Namespace"):
    """The namespace of one or more instances.

    An absent one is created, marked with its owner, and held to the `restricted` Pod Security Standard. One that exists
    already is used as it is. Deleted is only what this stack created, and only once nothing else is in it: a retained
    volume claim, or anything of somebody else, keeps it.
    """

    namespace: pulumi.Output[str]

    def __init__(
        self,
        name: str,
        *,
        connection: Connection,
        namespace: pulumi.Input[str],
        owner: pulumi.Input[str],
        instances: Sequence[str] | None = None,
        watched: Mapping[str, str] | None = None,
        opts: pulumi.ResourceOptions | None = None,
    ) -> None:
        """`owner`: the stack. `instances`: all that it declares; of others that it has, a preview says what becomes of
        their data. Without it, nothing is said. `watched`: whose Sentinels belong to a name that isn't among those.
        """
        props: dict[str, Any] = {**connection.props(), "namespace": namespace, "owner": owner}
        if instances is not None:
            props["instances"] = list(instances)
        if watched:
            props["watched"] = dict(watched)
        super().__init__(NamespaceProvider(), name, props, options(opts))
