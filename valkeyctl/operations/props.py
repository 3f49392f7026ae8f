"""Conversion of a dynamic resource's properties to typed values. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from valkeyctl.dataplane.errors import InvalidSlots
from valkeyctl.dataplane.model import Migration
from valkeyctl.dataplane.slots import Layout, parse_layout

Props = Mapping[str, Any]
#: The string that Pulumi's protocol sends for a value that is not known during a preview. A test compares it with the
#: SDK's.
UNKNOWN = "04da6b54-80e4-46f7-96ec-b56ff0331ba9"


def is_unknown(value: object) -> bool:
    """Return whether a value, or any value nested in it, is unknown during a preview."""
    if isinstance(value, Mapping):
        return any(is_unknown(v) for v in value.values())  # pyright: ignore[reportUnknownVariableType]
    if isinstance(value, list | tuple):
        return any(is_unknown(v) for v in value)  # pyright: ignore[reportUnknownVariableType]
    return isinstance(value, str) and value == UNKNOWN


def changed(olds: Props, news: Props, keys: Iterable[str]) -> list[str]:
    """Return the `keys` whose values differ. A missing key equals None, 3.0 equals 3, and an unknown value differs."""
    return [key for key in keys if is_unknown(news.get(key)) or _normalize(olds.get(key)) != _normalize(news.get(key))]


def _normalize(value: Any) -> Any:
    if isinstance(value, Mapping):
        items: Mapping[Any, Any] = value  # pyright: ignore[reportUnknownVariableType]
        return {str(k): _normalize(v) for k, v in items.items() if v is not None}
    if isinstance(value, list | tuple):
        return [_normalize(v) for v in value]  # pyright: ignore[reportUnknownVariableType]
    return value


@dataclass(frozen=True)
class Place:
    """The location of an instance and the settings to connect to it. The repr omits the kubeconfig."""

    namespace: str
    instance: str
    owner: str = ""
    context: str | None = None
    kubeconfig: str | None = field(default=None, repr=False)
    transport: str = "portForward"


CONNECTION_KEYS = ("context", "kubeconfig", "transport")


def place_of(props: Props) -> Place:
    """Return the instance location from a resource's properties."""
    return Place(
        namespace=str(props.get("namespace") or ""),
        instance=str(props.get("instance") or ""),
        owner=str(props.get("owner") or ""),
        context=props.get("context") or None,
        kubeconfig=props.get("kubeconfig") or None,
        transport=str(props.get("transport") or "portForward"),
    )


@dataclass(frozen=True)
class Declaration:
    """The desired state of a cluster, as given to its `SlotAssignment` resource.

    Attributes:
        layout: The target slots of each shard.
        explicit: Whether the user wrote `layout`; otherwise it was computed.
        node_timeout_ms: The servers' `cluster-node-timeout`, or None if the program does not set it.
        persistent: Whether the members keep their data on volumes.
        takeover_after_s: See `Spec.takeover_after_s`. None disables takeovers.
        heal: Whether the agents reconcile the cluster between runs of `pulumi up`.
        migration: The slot migration settings.
        live_settings: The directives that every running server must have, in the form that `CONFIG GET` returns.
        version: The Valkey version according to the image, or "" if it is unknown.
        primaries: The ordinal of the desired primary, by shard.
        spread_primaries: Whether to spread the primaries of the other shards over zones and Kubernetes nodes.
        prefer_ordinal_zero: Whether to prefer ordinal 0 among equally well spread placements.
        parallel_shards: The number of shards whose Pods a rollout replaces at the same time.
        paused: Whether all Pods must be stopped.
        new_layout: Whether the layout has changed since the cluster was last Ready.
        more_memory: Whether `maxmemory` has been raised since the cluster was last Ready.
    """

    place: Place
    shards: int
    replicas: int
    layout: Layout
    explicit: bool
    port: int = 6379
    credentials: Mapping[str, str | None] | None = None
    timeout_s: float = 600.0
    allow_data_loss: bool = False
    node_timeout_ms: int | None = None
    persistent: bool = False
    takeover_after_s: float | None = None
    heal: bool = True
    migration: Migration = field(default_factory=Migration)
    live_settings: Mapping[str, str] = field(default_factory=dict[str, str])
    version: str = ""
    primaries: Mapping[int, int] = field(default_factory=dict[int, int])
    spread_primaries: bool = False
    prefer_ordinal_zero: bool = False
    parallel_shards: int = 1
    paused: bool = False
    new_layout: bool = False
    more_memory: bool = False


def uri_of(host: str, port: int, credentials: Mapping[str, Any] | None) -> str:
    """Return the client URI: `valkeys://` if the credentials enable TLS, otherwise `valkey://`."""
    return f"{'valkeys' if (credentials or {}).get('tls') else 'valkey'}://{host}:{port}"


def declaration_of(props: Props) -> Declaration:
    """Return the desired state from properties that have passed `check`, which fills in `layout`."""
    return Declaration(
        place=place_of(props),
        shards=int(props["shards"]),
        replicas=int(props["replicas"]),
        layout=layout_of(props["layout"]),
        explicit=bool(props.get("slots")),
        port=int(props.get("port") or 6379),
        credentials=props.get("credentials"),
        timeout_s=float(props.get("timeout_s") or 600),
        allow_data_loss=bool(props.get("allow_data_loss")),
        node_timeout_ms=int(props["node_timeout_ms"]) if props.get("node_timeout_ms") else None,
        persistent=bool(props.get("persistent")),
        takeover_after_s=float(props["takeover_after_s"]) if props.get("takeover_after_s") else None,
        heal=props.get("heal") is not False,
        migration=_migration(props.get("migration")),
        live_settings=settings_of(props.get("settings")),
        version=str(props.get("version") or ""),
        primaries={int(shard): int(ordinal) for shard, ordinal in (props.get("primary_ordinals") or {}).items()},
        spread_primaries=bool(props.get("spread_primaries")),
        prefer_ordinal_zero=bool(props.get("prefer_ordinal_zero")),
        parallel_shards=int(props.get("parallel_shards") or 1),
        paused=bool(props.get("paused")),
    )


def _migration(told: Mapping[str, Any] | None) -> Migration:
    standard, told = Migration(), told or {}
    return Migration(
        max_parallel=int(told.get("max_parallel") or standard.max_parallel),
        method=told.get("method") or standard.method,
        pipeline=int(told.get("pipeline") or standard.pipeline),
    )


def settings_of(settings: Mapping[str, Mapping[str, str]] | None) -> dict[str, str]:
    """Return the `live` part of `{"live": {name: value}, "restart": {name: value}}`."""
    return {str(name): str(value) for name, value in ((settings or {}).get("live") or {}).items()}


def layout_of(named: Mapping[str, str]) -> Layout:
    """Parse a layout of the form `{"0": "0-5460"}` or `{"s0": "0-5460"}`. Raises InvalidSlots."""
    try:
        numbered = {int(str(shard).removeprefix("s")): str(slots) for shard, slots in named.items()}
    except ValueError as error:
        raise InvalidSlots(f"a layout names shards by number, got {', '.join(map(str, named))}") from error
    return parse_layout(numbered)


#: How long a write is retried while the API server does not respond.
WRITE_PATIENCE_S = 10.0
