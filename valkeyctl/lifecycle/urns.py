"""Guard against deleting Kubernetes objects that the current Pulumi run still declares (ADR 28).

Our resources have fixed object names, and a create adopts existing objects. Pulumi can therefore create a resource and
then delete its predecessor, which names the same objects: under two URNs when a component moves to another parent, and
under one URN with `pulumi up --replace` or `pulumi state taint`. A delete request does not include what the program
declares, so the provider process records the `read` and `check` requests that it has served.
"""

from __future__ import annotations

from valkeyctl.lifecycle.changes import ChangeRefused
from valkeyctl.lifecycle.props import Props, is_unknown
from valkeyctl.lifecycle.ways import server_of, way_of

#: Provider class, API server address and object names: what a resource manages, whatever its URN.
_Identity = tuple[str, ...]
#: The first of these properties names a resource in its namespace. The order matters: an instance also has a Secret.
_NAME_KEYS = ("instance", "set_name", "config_map", "secret_name")


class Urns:
    """The URNs under which this provider process has seen each resource read and declared."""

    def __init__(self) -> None:
        self._read: dict[_Identity, str] = {}
        self._declared: dict[_Identity, str] = {}
        self._declared_names: dict[tuple[str, str], tuple[str, ...]] = {}
        self._in_state: set[str] = set()

    def reads(self, kind: str, urn: str, props: Props) -> None:
        """Record that Pulumi's state has the resource under `urn`."""
        if urn:
            self._in_state.add(urn)
        if identity := _identity(kind, urn, props):
            self._read[identity] = urn

    def declares(self, kind: str, urn: str, olds: Props, news: Props) -> None:
        """Record that the program declares the resource. Raises ChangeRefused if the state has it under another URN."""
        self._declared_names[kind, urn] = _names(news)
        if urn and olds:
            self._in_state.add(urn)
        identity = _identity(kind, urn, news)
        if not identity:
            return
        self._declared[identity] = urn
        former = self._read.get(identity, urn)
        if not olds and former != urn:
            raise ChangeRefused(
                f"Pulumi's state has this instance as {former}. Pulumi would create it as {urn} and then delete the "
                "old URN, which would delete the same objects and their data",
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
        """Raise ChangeRefused if the program declares the same URN and object names.

        Call it after `is_replaced_by_itself` has returned False: the API server's address then differs or is unknown,
        but two addresses can lead to the same cluster.
        """
        names = _names(props)
        if self._declared_names.get((kind, urn)) == names:
            raise ChangeRefused(
                "refusing to delete the replaced resource: its replacement has the same object names, and the API "
                "server's address has changed or is unknown, so they may be the same objects",
                where=names[-1],
                remedy="Remove the entry marked `delete: true` for this URN from Pulumi's state "
                "(`pulumi stack export`, then `pulumi stack import`), which deletes no objects.",
            )

    def refuse_deletion(self, kind: str, urn: str, props: Props) -> None:
        """Raise ChangeRefused if the program declares the same objects under another URN."""
        identity = _identity(kind, urn, props)
        declared = self._declared.get(identity, urn) if identity else urn
        if declared != urn:
            raise ChangeRefused(
                f"refusing to delete the objects and their data: the program still declares them as {declared}",
                where=identity[-1],
                remedy="Remove the old component from Pulumi's state, which deletes no objects: find its URN with "
                "`pulumi stack --show-urns`, then run `pulumi state delete --target-dependents <URN>`.",
            )


def _names(props: Props) -> tuple[str, ...]:
    """Return the names that identify the resource's objects within one Kubernetes cluster."""
    name = next((props[key] for key in _NAME_KEYS if props.get(key)), None)
    # One Secret can hold two passwords under different keys.
    return tuple(str(part) for part in (props.get("namespace"), props.get("shard"), props.get("key"), name))


def _identity(kind: str, urn: str, props: Props) -> _Identity:
    """Return the resource's identity, or an empty tuple if any part of it is unknown."""
    connection, names = way_of(props), _names(props)
    if not urn or is_unknown([*connection, *names]) or not (server := server_of(connection)):
        return ()
    return (kind, server, *names)
