"""Guards against deleting objects that the program still declares under another URN or Kubernetes provider."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from valkeyctl.dataplane.errors import ChangeRefusedError, ValkeyctlError
from valkeyctl.kube.api.errors import ApiError
from valkeyctl.operations.props import CONNECTION_KEYS, InstanceRef, Props, instance_ref_of, is_unknown

UNAUTHORIZED = 401

ConnectionKey = tuple[Any, ...]


class KnownConnections:
    """The connections that the program has declared in this run, in order.

    A delete receives the outputs of the previous run, whose credentials may have expired. One provider process serves
    the whole run, so it can substitute a current connection.
    """

    def __init__(self) -> None:
        self._declared: dict[ConnectionKey, None] = {}
        self._successors: dict[ConnectionKey, ConnectionKey] = {}

    def record_declared(self, olds: Props, news: Props) -> None:
        """Record the connection in `news`, and that it supersedes the one in `olds`. Ignores unknown values."""
        connection = connection_key(news)
        if not is_unknown(connection):
            self._declared[connection] = None
            if olds:
                self._successors[connection_key(olds)] = connection

    def with_working_connection(self, props: dict[str, Any]) -> dict[str, Any]:
        """Return the props of a resource to delete, with a current connection if its own no longer works.

        That happens when a token expires or a context is renamed. The substitute is the connection that superseded it,
        or else the latest one to the same API server. A working connection is kept, because the credentials of other
        resources may not be authorized for this delete.
        """
        own, known = connection_key(props), list(self._declared)
        if not known or own in known or not _credentials_rejected(own):
            return props
        replacement = self._successors.get(own)
        if replacement is None and (server := server_of(own)):
            replacement = next((candidate for candidate in reversed(known) if server_of(candidate) == server), None)
        return props if replacement is None else {**props, **dict(zip(CONNECTION_KEYS, replacement, strict=True))}


def connection_key(props: Props) -> ConnectionKey:
    """Return the connection in `props` as a hashable tuple of the values of `CONNECTION_KEYS`."""
    return tuple(props.get(key) or None for key in CONNECTION_KEYS)


def server_of(connection: ConnectionKey) -> str:
    """Return the address of the connection's API server, or "" if the connection cannot be resolved."""
    from valkeyctl.operations.session import kube_client  # noqa: PLC0415

    with suppress(ValkeyctlError):
        return kube_client(_location(connection)).target.server
    return ""


def _credentials_rejected(connection: ConnectionKey) -> bool:
    """Return whether the connection is unusable: the API server returns 401, or a non-API error occurs."""
    from valkeyctl.operations.session import kube_client  # noqa: PLC0415

    try:
        kube_client(_location(connection)).get("/version")
    except ApiError as error:
        return error.status == UNAUTHORIZED
    except ValkeyctlError:  # For example, a credential plugin has failed.
        return True
    return False


def _location(connection: ConnectionKey) -> InstanceRef:
    return instance_ref_of(dict(zip(CONNECTION_KEYS, connection, strict=True)))


#: Provider class, API server address and object names: what a resource manages, whatever its URN.
_Identity = tuple[str, ...]
#: The first of these properties names a resource in its namespace. The order matters: an instance also has a Secret.
_NAME_KEYS = ("instance", "set_name", "family", "secret_name")


class KnownUrns:
    """The URNs under which this provider process has seen each resource read and declared.

    Our resources have fixed object names, and a create adopts existing objects. Pulumi can therefore create a resource
    and then delete its predecessor, which names the same objects: under two URNs when a component moves to another
    parent, and under one URN with `pulumi up --replace` or `pulumi state taint`. A delete request does not include what
    the program declares, so the provider process records the `read` and `check` requests that it has served.
    """

    def __init__(self) -> None:
        self._read: dict[_Identity, str] = {}
        self._declared: dict[_Identity, str] = {}
        self._declared_names: dict[tuple[str, str], tuple[str, ...]] = {}
        self._in_state: set[str] = set()

    def record_read(self, kind: str, urn: str, props: Props) -> None:
        """Record that Pulumi's state has the resource under `urn`."""
        if urn:
            self._in_state.add(urn)
        if identity := _identity(kind, urn, props):
            self._read[identity] = urn

    def record_declared(self, kind: str, urn: str, olds: Props, news: Props) -> None:
        """Record that the program declares the resource.

        Raises ChangeRefusedError if the state has it under another URN.
        """
        self._declared_names[kind, urn] = _names(news)
        if urn and olds:
            self._in_state.add(urn)
        identity = _identity(kind, urn, news)
        if not identity:
            return
        self._declared[identity] = urn
        previous = self._read.get(identity, urn)
        if not olds and previous != urn:
            raise ChangeRefusedError(
                f"the instance is in Pulumi's state under another URN, {previous}",
                cause=f"Pulumi would create {urn} and then delete the old URN, which would delete the same objects "
                "and their data",
                where=identity[-1],
                remedy="Add the old parent to the component's options: `aliases=[pulumi.Alias(parent=…)]`, with "
                "`pulumi.ROOT_STACK_RESOURCE` if it had no parent.",
            )

    def is_in_state(self, urn: str) -> bool:
        """Return whether Pulumi's state had `urn`, in which case a create is a replacement.

        With `--replace`, `check` receives no old inputs, so only a refresh reveals this.
        """
        return urn in self._in_state

    def is_replaced_by_itself(self, kind: str, urn: str, props: Props) -> bool:
        """Return whether the program declares the same objects under the same URN, so that they must be kept."""
        identity = _identity(kind, urn, props)
        return bool(identity) and self._declared.get(identity) == urn

    def refuse_ambiguous_replacement(self, kind: str, urn: str, props: Props) -> None:
        """Raise ChangeRefusedError if the program declares the same URN and object names.

        Call it after `is_replaced_by_itself` has returned False: the API server's address then differs or is unknown,
        but two addresses can lead to the same cluster.
        """
        names = _names(props)
        if self._declared_names.get((kind, urn)) == names:
            raise ChangeRefusedError(
                "refusing to delete the replaced resource",
                cause="its replacement has the same object names, and the API server's address has changed or is "
                "unknown, so they may be the same objects",
                where=names[-1],
                remedy="Remove the entry marked `delete: true` for this URN from Pulumi's state "
                "(`pulumi stack export`, then `pulumi stack import`), which deletes no objects.",
            )

    def refuse_deletion(self, kind: str, urn: str, props: Props) -> None:
        """Raise ChangeRefusedError if the program declares the same objects under another URN."""
        identity = _identity(kind, urn, props)
        declared = self._declared.get(identity, urn) if identity else urn
        if declared != urn:
            raise ChangeRefusedError(
                "refusing to delete the objects and their data",
                cause=f"the program still declares them as {declared}",
                where=identity[-1],
                remedy="Remove the old component from Pulumi's state, which deletes no objects: find its URN with "
                "`pulumi stack --show-urns`, then run `pulumi state delete --target-dependents <URN>`.",
            )


def _names(props: Props) -> tuple[str, ...]:
    """Return the names that identify the resource's objects within one Kubernetes cluster."""
    name = next((props[key] for key in _NAME_KEYS if props.get(key)), None)
    return tuple(str(part) for part in (props.get("namespace"), props.get("shard"), name))


def _identity(kind: str, urn: str, props: Props) -> _Identity:
    """Return the resource's identity, or an empty tuple if any part of it is unknown."""
    connection, names = connection_key(props), _names(props)
    if not urn or is_unknown([*connection, *names]) or not (server := server_of(connection)):
        return ()
    return (kind, server, *names)


def refuse_replaced_provider(olds: Props, news: Props) -> None:
    """Raise ChangeRefusedError if a new API server address or CA would make Pulumi replace the program's provider.

    Pulumi would then replace all of that provider's resources, which often include the instance's namespace. If the
    create adopts the existing namespace, the following delete removes it by name, with the instance and its PVCs.
    """
    # A provider ID that is unknown in a preview reveals the replacement. After the preview it cannot be detected.
    if not is_unknown(news.get("provider_id")) or is_unknown([news.get("kubeconfig"), news.get("context")]):
        return
    before, after = _cluster(olds), _cluster(news)
    if before and after and before != after:
        raise ChangeRefusedError(
            "cannot change the API server address or CA of the program's Kubernetes provider",
            cause="Pulumi would treat it as another cluster, and replace the provider and all of its resources, which "
            "may include the instance's namespace",
            where=str(news.get("instance") or ""),
            remedy="Restore the previous kubeconfig, set a constant `cluster_identifier` on the provider, and run "
            "`pulumi up`. If the previous address is unreachable, add `--refresh=false --target "
            "'**pulumi:providers:kubernetes**'`. After that, a kubeconfig change replaces nothing.",
        )


def refuse_kubernetes_cluster_change(olds: Props, news: Props) -> None:
    """Reject a move to another Kubernetes cluster while objects of the instance remain in the previous one.

    Call it if the new connection finds no objects. If both connections reach the same API server, the objects were
    deleted manually, and the check passes.
    """
    from valkeyctl.kube.ownership import find_objects  # noqa: PLC0415
    from valkeyctl.operations.preflight.desired import objects_of  # noqa: PLC0415
    from valkeyctl.operations.session import kube_client  # noqa: PLC0415

    before, after = connection_key(olds), connection_key(news)
    if before == after or (previous := server_of(before)) == server_of(after):
        return
    ref, objects_remain = instance_ref_of(olds), True
    if previous:
        # If the previous cluster does not respond, assume that the objects still exist.
        with suppress(ValkeyctlError):
            objects_remain = bool(find_objects(kube_client(ref), ref.namespace, objects_of(olds)))
    if not objects_remain:
        return
    keys = [key for key in ("context", "kubeconfig") if olds.get(key) != news.get(key)]
    raise ChangeRefusedError(
        "cannot move the instance to another Kubernetes cluster",
        cause="the new connection finds none of its objects, so Pulumi would create an empty instance there and leave "
        "the existing one running unmanaged",
        where=" and ".join(f"kubernetes.{key}" for key in keys),
        remedy="Revert the change. To move the instance, create a new stack for the other Kubernetes cluster and copy "
        "the data. If the previous cluster no longer exists, see "
        "docs/how-to/restore.md#recover-a-lost-kubernetes-cluster.",
    )


def _cluster(props: Props) -> Mapping[str, Any] | None:
    """Return the cluster entry of an explicit kubeconfig, or None if it is invalid.

    Also return None for the default kubeconfig, which the Kubernetes provider does not compare.
    """
    from valkeyctl.kube.api.errors import KubeconfigError  # noqa: PLC0415
    from valkeyctl.kube.api.kubeconfig import resolve  # noqa: PLC0415

    if props.get("kubeconfig"):
        with suppress(KubeconfigError):
            return resolve(props["kubeconfig"], props.get("context") or None).cluster
    return None
