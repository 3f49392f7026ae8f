"""The desired-state ConfigMap, `<instance>-declared`: its envelope, and its schema for a replication group."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar, cast

from valkeyctl.dataplane.model import CLIENT_PORT, MAX_REPLICAS, Address, Member
from valkeyctl.kube.errors import KubeError
from valkeyctl.kube.labels import CLUSTER, FAILOVER, OWNER_ANNOTATION, REPLICA, declared_name

if TYPE_CHECKING:
    from valkeyctl.kube.client import Api, Object

# ----------------------------------------------------------------------------------------------------------------------
# The JSON document, for any architecture. Agents read it before their server starts, so imports are kept light.

KEY = "declared.json"
#: The format version. Increment it if an older reader would misinterpret the document.
FORMAT = 1

Read = TypeVar("Read")


class DeclaredUnreadable(KubeError):  # noqa: N818 - named like the other KubeErrors
    """The ConfigMap's content is invalid or has an unknown format. Callers must not act on a guess."""


def read_text(
    known: Mapping[str, Any], instance: str, read: Callable[[Mapping[str, Any], str, str], Read]
) -> Read | None:
    """Parse the document in the ConfigMap `known` with `read(document, instance, owner)`.

    Returns None if the ConfigMap is still empty. Raises DeclaredUnreadable if the document is invalid or has another
    format version.
    """
    text = (known.get("data") or {}).get(KEY)
    if not text:
        return None
    owner = str(((known.get("metadata") or {}).get("annotations") or {}).get(OWNER_ANNOTATION) or "")
    try:
        document = json.loads(text)
        if document["format"] != FORMAT:
            raise ValueError(f"it is of format {document['format']}, this version knows {FORMAT}")  # noqa: TRY301
        return read(document, instance, owner)
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise DeclaredUnreadable(
            f"ConfigMap {declared_name(instance)} is not understood: {type(error).__name__} {error}",
            remedy="The next `pulumi up` writes it anew.",
        ) from error


def declared_architecture(known: Mapping[str, Any] | None) -> str:
    """Return the architecture in a desired-state ConfigMap, or "" if the ConfigMap is missing or unreadable."""
    document = _document(known)
    return "" if document is None else str(document.get("architecture", CLUSTER))


def declared_formed(known: Mapping[str, Any] | None) -> bool:
    """Return whether a desired-state ConfigMap is readable and records that the instance has been Ready."""
    return bool((_document(known) or {}).get("formed"))


def _document(known: Mapping[str, Any] | None) -> Mapping[str, Any] | None:
    try:
        document = json.loads(((known or {}).get("data") or {})[KEY])
    except (KeyError, ValueError, AttributeError):
        return None
    return cast("Mapping[str, Any]", document) if isinstance(document, dict) else None


# ----------------------------------------------------------------------------------------------------------------------
# The desired state of a replication group (`replica` or `failover`).
#
# As for a cluster (see `desired_cluster_state`), only `pulumi up` writes it, while holding the reconcile Lease and
# before changing Valkey. Agents read it before they heal.

DATASETS = (REPLICA, FAILOVER)


@dataclass(frozen=True)
class DeclaredSentinels:
    """The settings of the Sentinels that monitor a replication group under the master name `name`.

    `sentinels` has their addresses, ordered by ordinal.
    """

    name: str
    sentinels: tuple[Address, ...]
    quorum: int
    down_after_ms: int
    failover_timeout_ms: int
    parallel_syncs: int = 1


@dataclass(frozen=True)
class DeclaredDataset:
    """The desired state of a replication group. It never includes `allowDataLoss`.

    Attributes:
        formed: The group has been Ready before.
        persistent: The members have volumes.
        heal: Agents may restore the desired state by themselves.
        paused: No member should run.
        primary: The ordinal of the preferred primary, or None to keep the current one.
        automatic_failover_s: The duration of the primary Lease, or None without Lease failover.
        sentinels: The Sentinel settings, or None without Sentinel failover.
    """

    owner: str
    instance: str
    architecture: str
    replicas: int
    formed: bool = False
    persistent: bool = False
    port: int = CLIENT_PORT
    heal: bool = True
    paused: bool = False
    primary: int | None = None
    automatic_failover_s: int | None = None
    sentinels: DeclaredSentinels | None = None

    def __post_init__(self) -> None:
        if self.architecture not in DATASETS:
            raise ValueError(f"a dataset is {' or '.join(DATASETS)}, not {self.architecture!r}")
        if not 0 <= self.replicas <= MAX_REPLICAS:
            raise ValueError(f"replicas must be 0 to {MAX_REPLICAS}, got {self.replicas}")
        if self.primary is not None and not 0 <= self.primary <= self.replicas:
            raise ValueError(f"there is no member {Member(0, self.primary)} to be the primary")

    @property
    def may_heal(self) -> bool:
        """Whether agents may correct deviations from this state."""
        return self.heal and not self.paused

    @property
    def members(self) -> tuple[Member, ...]:
        """The desired members, ordered by ordinal."""
        return tuple(Member(0, ordinal) for ordinal in range(self.replicas + 1))


def read_declared_dataset(api: Api, namespace: str, instance: str) -> DeclaredDataset | None:
    """Read a replication group's desired state. Returns None if the ConfigMap is missing or empty.

    Raises DeclaredUnreadable for invalid content, and KubeError if the request fails.
    """
    from valkeyctl.kube.client import path_of  # noqa: PLC0415 - keeps this module fast to import

    config_map = api.find(path_of("v1", "configmaps", namespace, declared_name(instance)))
    return None if config_map is None else parse_declared_dataset(config_map, instance)


def render_declared_dataset(state: DeclaredDataset) -> str:
    """Serialize the desired state as the content of `declared.json`. Equal states produce identical text."""
    lease_s, sentinels = state.automatic_failover_s, state.sentinels
    document: dict[str, Any] = {
        "format": FORMAT,
        "architecture": state.architecture,
        "replicas": state.replicas,
        "formed": state.formed,
        "persistent": state.persistent,
        "port": state.port,
        "heal": state.heal,
        "paused": state.paused,
        "primary": state.primary,
        "automaticFailover": None if lease_s is None else {"leaseDurationSeconds": lease_s},
        "sentinel": None
        if sentinels is None
        else {
            "name": sentinels.name,
            "sentinels": [{"host": address.host, "port": address.port} for address in sentinels.sentinels],
            "quorum": sentinels.quorum,
            "downAfterMs": sentinels.down_after_ms,
            "failoverTimeoutMs": sentinels.failover_timeout_ms,
            "parallelSyncs": sentinels.parallel_syncs,
        },
    }
    return json.dumps(document, indent=1, sort_keys=True)


def parse_declared_dataset(known: Object, instance: str) -> DeclaredDataset | None:
    """Parse a replication group's desired-state ConfigMap, ignoring unknown keys. Returns None if it is empty.

    Raises DeclaredUnreadable if the content is invalid or describes a cluster.
    """
    return read_text(known, instance, _replication_state)


def _replication_state(told: Mapping[str, Any], instance: str, owner: str) -> DeclaredDataset:
    failover, sentinel, primary = told.get("automaticFailover"), told.get("sentinel"), told.get("primary")
    return DeclaredDataset(
        owner=owner,
        instance=instance,
        architecture=str(told["architecture"]),
        replicas=int(told["replicas"]),
        formed=bool(told.get("formed")),
        persistent=bool(told.get("persistent")),
        port=int(told.get("port") or CLIENT_PORT),
        heal=told.get("heal") is not False,
        paused=told.get("paused") is True,
        primary=None if primary is None else int(primary),
        automatic_failover_s=None if failover is None else int(failover["leaseDurationSeconds"]),
        sentinels=None if sentinel is None else _sentinels(sentinel),
    )


def _sentinels(told: Mapping[str, Any]) -> DeclaredSentinels:
    return DeclaredSentinels(
        name=str(told["name"]),
        sentinels=tuple(Address(str(address["host"]), int(address["port"])) for address in told["sentinels"]),
        quorum=int(told["quorum"]),
        down_after_ms=int(told["downAfterMs"]),
        failover_timeout_ms=int(told["failoverTimeoutMs"]),
        parallel_syncs=int(told.get("parallelSyncs") or 1),
    )
