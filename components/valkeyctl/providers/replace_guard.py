"""The records that make a deletion safe: the current connections, and the objects that the program still declares.

Pulumi passes only a resource's stored outputs to `delete`. The providers therefore record these facts during `read`
and `check`, which come earlier in the same run.
"""

from dataclasses import dataclass, replace
from typing import Any

from valkeyctl.dataplane.errors import ChangeRefusedError, ValkeyctlError
from valkeyctl.kube.api.errors import ApiError
from valkeyctl.operations.inputs.props import CONNECTION_KEYS, InstanceRef, Props, instance_ref_of, is_unknown
from valkeyctl.operations.inputs.session import api_server_of, kube_client
from valkeyctl.providers.pulumi_compat import PulumiCompatError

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
        own = connection_key(props)
        known = list(self._declared)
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


#: The properties that can hold a resource's name. If a resource has several of them, the first one counts.
_NAME_KEYS = ("instance", "set_name", "family", "secret_name")


@dataclass(frozen=True)
class ResourceKey:
    """The identity of a resource: the objects that its inputs name, whatever its URN.

    Attributes:
        kind: The name of the provider class, or the kind of a shared object, such as "instance".
        server: The address of the API server, or "" if it cannot be determined.
        shard: The number of a `ShardGuard`'s shard. None for other resources.
    """

    kind: str
    server: str
    namespace: str
    name: str
    shard: float | None

    @classmethod
    def of(cls, kind: str, props: Props) -> ResourceKey:
        """Return the key of a resource with these inputs or outputs. Works with the state of every release."""
        connection = connection_key(props)
        server = "" if is_unknown(connection) else _server_of(connection)
        name = next((str(props[key]) for key in _NAME_KEYS if props.get(key)), "")
        return cls(kind, server, str(props.get("namespace") or ""), name, props.get("shard"))

    def is_same(self, other: ResourceKey) -> bool:
        """Return whether both keys are known to name the same objects."""
        return bool(self.server) and self == other

    def has_same_names(self, other: ResourceKey) -> bool:
        """Return whether the keys differ at most in the API server. Two addresses can lead to the same cluster."""
        return replace(self, server=other.server) == other


class KnownResources:
    """The resources that this run has refreshed, and those that the program has declared in it.

    Our resources have fixed object names, and a create adopts existing objects. If Pulumi creates a resource and then
    deletes its predecessor, it would therefore delete the objects that are in use. That can happen in two ways:

    - A component moves to another parent, so the two resources have different URNs. The move is refused.
    - With `pulumi up --replace` or `pulumi state taint`, both have the same URN. The deletion is skipped.

    A `ResourceKey` identifies the objects. The URN only distinguishes the two cases, and is "" if it is unavailable.
    """

    def __init__(self) -> None:
        self._read_as: dict[ResourceKey, str] = {}
        self._declared_as: dict[ResourceKey, set[str]] = {}
        self._in_state: set[ResourceKey] = set()
        self._reserved_by: dict[ResourceKey, str] = {}

    def record_read(self, key: ResourceKey, urn: str) -> None:
        """Record that a refresh has found the resource in Pulumi's state."""
        self._read_as[key] = urn
        self._in_state.add(key)

    def record_declared(self, key: ResourceKey, urn: str, *, has_old_inputs: bool) -> None:
        """Record that the program declares the resource, which ends its refresh."""
        self._declared_as.setdefault(key, set()).add(urn)
        if has_old_inputs:
            self._in_state.add(key)

    @property
    def has_declarations(self) -> bool:
        """Whether the program has declared any resource in this run. A destroy declares none."""
        return bool(self._declared_as)

    def is_refreshed(self, key: ResourceKey) -> bool:
        """Return whether this run has called the resource's `read`."""
        return key in self._read_as

    def is_in_refresh(self, key: ResourceKey) -> bool:
        """Return whether the resource is between its `read` and its `check`."""
        return key in self._read_as and key not in self._declared_as

    def is_in_state(self, key: ResourceKey) -> bool:
        """Return whether Pulumi's state had the resource, in which case a create is a replacement.

        With `--replace`, `check` receives no old inputs, so only a refresh reveals this.
        """
        return key in self._in_state

    def reserve(self, key: ResourceKey, urn: str) -> None:
        """Record that the resource `urn` writes `key`. Idempotent. Raises ChangeRefusedError if another one does."""
        first = self._reserved_by.setdefault(key, urn)
        if first != urn:
            raise ChangeRefusedError(
                f"two components declare the {key.kind} {key.namespace}/{key.name}",
                cause=f"{first} and {urn} would overwrite each other's objects",
                remedy="Give one of them another `name`, or use separate namespaces.",
            )

    def refuse_move(self, key: ResourceKey, urn: str) -> None:
        """Raise ChangeRefusedError if the state has the objects of a new resource under another URN."""
        previous = self._read_as.get(key, urn)
        if key.server and previous != urn:
            raise ChangeRefusedError(
                f"the instance is in Pulumi's state under another URN, {previous}",
                cause=f"Pulumi would create {urn} and then delete the old URN, which would delete the same objects "
                "and their data",
                where=key.name,
                remedy="If the component has moved, add `aliases=[pulumi.Alias(name=…, parent=…)]` with its old name "
                "and parent to its options, or with `pulumi.ROOT_STACK_RESOURCE` if it had no parent. If two "
                "components declare the instance, give the new one another `name` or `namespace`.",
            )

    def is_replaced_by_itself(self, key: ResourceKey, urn: str) -> bool:
        """Return whether the program declares the same objects under the same URN, so that they must be kept.

        Raises PulumiCompatError or ChangeRefusedError if that cannot be determined, because the URN is unavailable
        or the API server's address has changed.
        """
        # A copy, because other threads may be serving `check` requests.
        for declared, urns in self._declared_as.copy().items():
            if not key.has_same_names(declared):
                continue
            if not urn:
                raise PulumiCompatError(
                    f"refusing to delete {key.name or key.namespace}: the program declares objects of the same names",
                    "the URN of the resource cannot be determined from Pulumi's request",
                )
            if urn not in urns:
                continue
            if key.is_same(declared):
                return True
            raise ChangeRefusedError(
                "refusing to delete the replaced resource",
                cause="its replacement has the same object names, and the API server's address has changed or is "
                "unknown, so they may be the same objects",
                where=key.name,
                remedy="Remove the entry marked `delete: true` for this URN from Pulumi's state "
                "(`pulumi stack export`, then `pulumi stack import`), which deletes no objects.",
            )
        return False

    def refuse_deletion(self, key: ResourceKey) -> None:
        """Raise ChangeRefusedError if the program still declares the same objects."""
        if key.server and key in self._declared_as:
            raise ChangeRefusedError(
                "refusing to delete the objects and their data",
                cause=f"the program still declares them as {min(self._declared_as[key])}",
                where=key.name,
                remedy="Remove the old component from Pulumi's state, which deletes no objects: find its URN with "
                "`pulumi stack --show-urns`, then run `pulumi state delete --target-dependents <URN>`.",
            )
