"""Guards against deleting objects that the program still declares under another URN or Kubernetes provider."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.errors import ApiError
from valkeyctl.operations.preflight.immutable import ChangeRefused
from valkeyctl.operations.props import CONNECTION_KEYS, Place, Props, is_unknown, place_of

# ----------------------------------------------------------------------------------------------------------------------
# The ways to Kubernetes that one run of Pulumi knows: context, kubeconfig and transport of what the program declares.
#
# One process serves a run from the refresh to the last deletion, and a deletion gets the outputs of the run before: its
# credentials may have run out since.

UNAUTHORIZED = 401

Way = tuple[Any, ...]


class KnownConnections:
    """Those of one run, in the order in which they were declared."""

    def __init__(self) -> None:
        self._declared: dict[Way, None] = {}
        self._followed_by: dict[Way, Way] = {}

    def declares(self, olds: Props, news: Props) -> None:
        """The program declares a resource with this way to Kubernetes."""
        way = way_of(news)
        if not is_unknown(way):
            self._declared[way] = None
            if olds:
                self._followed_by[way_of(olds)] = way

    def with_newest(self, props: dict[str, Any]) -> dict[str, Any]:
        """The props of what is to be deleted, with the way that this run has to the same API server.

        Only where their own is of no use any more: a token that has run out, a context that was renamed. Who deploys
        the others may have no right to delete this.
        """
        own, known = way_of(props), list(self._declared)
        if not known or own in known or not _is_shut_out(own):
            return props
        way = self._followed_by.get(own)
        if way is None and (server := server_of(own)):
            way = next((one for one in reversed(known) if server_of(one) == server), None)
        return props if way is None else {**props, **dict(zip(CONNECTION_KEYS, way, strict=True))}


def way_of(props: Props) -> Way:
    """The way that the props of a resource name."""
    return tuple(props.get(key) or None for key in CONNECTION_KEYS)


def server_of(way: Way) -> str:
    """The address of the API server; "" where the way leads nowhere any more."""
    from valkeyctl.operations.session import api_of  # noqa: PLC0415

    with suppress(ValkeyctlError):
        return api_of(_place(way)).target.server
    return ""


def _is_shut_out(way: Way) -> bool:
    """Whether the API server doesn't take the credentials any more, whatever they were good for."""
    from valkeyctl.operations.session import api_of  # noqa: PLC0415

    try:
        api_of(_place(way)).get("/version")
    except ApiError as error:
        return error.status == UNAUTHORIZED
    except ValkeyctlError:  # such as a plugin that gives none any more
        return True
    return False


def _place(way: Way) -> Place:
    return place_of(dict(zip(CONNECTION_KEYS, way, strict=True)))


# ----------------------------------------------------------------------------------------------------------------------
# Guard against deleting Kubernetes objects that the current Pulumi run still declares (ADR 0007).
#
# Our resources have fixed object names, and a create adopts existing objects. Pulumi can therefore create a resource
# and then delete its predecessor, which names the same objects: under two URNs when a component moves to another
# parent, and under one URN with `pulumi up --replace` or `pulumi state taint`. A delete request does not include what
# the program declares, so the provider process records the `read` and `check` requests that it has served.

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


# ----------------------------------------------------------------------------------------------------------------------
# What becomes of objects whose Kubernetes provider is the program's own, when that reaches the cluster otherwise.


def refuse_replaced_provider(olds: Props, news: Props) -> None:
    """Refuses another provider that Pulumi takes for another cluster, and in a preview another address or CA for which
    it would replace the provider.

    With the provider it replaces all that was made through it: a creation takes up each object as it is, and then the
    former one is deleted by the same name. Errors: ChangeRefused.
    """
    had, has = olds.get("cluster_identifier"), news.get("cluster_identifier")
    if had and has and not is_unknown(has) and had != has:
        raise ChangeRefused(
            f"the Kubernetes provider has another `cluster_identifier` than what made this instance ({has!r}, {had!r} "
            "before). Pulumi takes that for another cluster: it would delete all Pods, and make everything anew",
            where=str(news.get("instance") or ""),
            remedy=f"Give the provider `cluster_identifier={had!r}`.",
        )
    # Only what a preview doesn't know is still to be made. Later nobody can tell whether this run replaced it.
    if not is_unknown(news.get("provider_id")) or is_unknown([news.get("kubeconfig"), news.get("context")]):
        return
    before, after = _cluster(olds), _cluster(news)
    if before and after and before != after:
        raise ChangeRefused(
            "the program's Kubernetes provider leads to another address than before, or trusts another CA. Pulumi "
            "takes that for another cluster: it would replace the provider, and delete all that was made through it",
            where=str(news.get("instance") or ""),
            remedy="Put the former kubeconfig back, give the provider a `cluster_identifier` (any text that stays) "
            "and run `pulumi up`; where the former address is gone, with `--refresh=false --target "
            "'**pulumi:providers:kubernetes**'`. After that, another kubeconfig replaces nothing.",
        )


def _cluster(props: Props) -> Mapping[str, Any] | None:
    """The entry of the cluster in the given kubeconfig; None with the ambient one, which a provider doesn't compare."""
    from valkeyctl.kube.errors import KubeconfigError  # noqa: PLC0415
    from valkeyctl.kube.kubeconfig import resolve  # noqa: PLC0415

    if props.get("kubeconfig"):
        with suppress(KubeconfigError):
            return resolve(props["kubeconfig"], props.get("context") or None).cluster
    return None
