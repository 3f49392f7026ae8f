"""What a delete needs to know of the same run: the current connections, and the objects that are still declared."""

from __future__ import annotations

from typing import Any

from valkeyctl.dataplane.errors import ChangeRefusedError, ValkeyctlError
from valkeyctl.kube.api.errors import ApiError
from valkeyctl.operations.props import CONNECTION_KEYS, InstanceRef, Props, instance_ref_of, is_unknown
from valkeyctl.operations.session import api_server_of, kube_client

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
        if replacement is None and (server := _server_of(own)):
            replacement = next((candidate for candidate in reversed(known) if _server_of(candidate) == server), None)
        return props if replacement is None else {**props, **dict(zip(CONNECTION_KEYS, replacement, strict=True))}


def connection_key(props: Props) -> ConnectionKey:
    """Return the connection in `props` as a hashable tuple of the values of `CONNECTION_KEYS`."""
    return tuple(props.get(key) or None for key in CONNECTION_KEYS)


def _server_of(connection: ConnectionKey) -> str:
    return api_server_of(_location(connection))


def _credentials_rejected(connection: ConnectionKey) -> bool:
    """Return whether the connection is unusable: the API server returns 401, or a non-API error occurs."""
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

    @property
    def has_declarations(self) -> bool:
        """Whether the program has declared any resource in this run. A destroy declares none."""
        return bool(self._declared_names)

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
    if not urn or is_unknown([*connection, *names]) or not (server := _server_of(connection)):
        return ()
    return (kind, server, *names)
