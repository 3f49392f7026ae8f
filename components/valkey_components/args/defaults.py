"""Parsing of an instance in the stack config: selects the topology and merges `valkey:defaults`."""

from collections.abc import Collection, Mapping, Sequence
from typing import Annotated, Any, Literal, cast

from pydantic import Field, GetPydanticSchema, ValidationError
from pydantic_core import core_schema

from valkeyctl.dataplane.directives.catalog import SETTINGS
from valkeyctl.dataplane.directives.reserved import reserved_reason
from valkeyctl.dataplane.directives.values import LEGACY_NAMES
from valkeyctl.dataplane.spelling import did_you_mean
from valkeyctl.kube.labels import CLUSTER, FAILOVER, REPLICA

from .cluster import ClusterArgs, ClusterSettings
from .replication import FailoverArgs, FailoverSettings, ReplicaArgs, ReplicaSettings
from .sentinel import SENTINEL_POD_KEYS
from .validation import Model, Path, Problem, error_with, fail, raise_problems, unknown_key

#: Mutually exclusive keys. An instance that sets one does not inherit the default of the other.
_ALTERNATIVE_KEYS = {"version": "image", "image": "version"}
#: Key that users may write at the top level of an instance → its place in the spec.
MOVED_KEYS: Mapping[str, str] = {
    "service": "networking.access",
    "sidecars": "containers",
    "spreadPrimaries": "scheduling.zone.spread.primaries and scheduling.node.spread.primaries",
    "metrics": "exporter and monitoring",
    "tls": "networking.tls, as in `networking: {tls: {certificate: {generate: true}}}`",
}


def merge_defaults(defaults: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """Merge `own` over `defaults`. Maps are merged recursively, other values replace, and `null` removes a default."""
    overridden = {_ALTERNATIVE_KEYS[key] for key in own if key in _ALTERNATIVE_KEYS and own[key] is not None} - set(own)
    return _deep_merge({key: value for key, value in defaults.items() if key not in overridden}, own)


def is_default(path: Path, defaults: object, own: object) -> bool:
    """Return whether the value at `path` came from `defaults`, that is, they match more of the path than `own`."""
    return _matching_depth(path, defaults) > _matching_depth(path, own)


def _deep_merge(defaults: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    overrides = {
        key: _deep_merge(cast("Mapping[str, Any]", defaults[key]), cast("Mapping[str, Any]", value))
        if isinstance(value, Mapping) and isinstance(defaults.get(key), Mapping)
        else value
        for key, value in own.items()
    }
    removed = {key for key, value in own.items() if value is None and defaults.get(key) is not None}
    return {key: value for key, value in {**defaults, **overrides}.items() if key not in removed}


def _matching_depth(path: Path, value: object) -> int:
    for depth, part in enumerate(path):
        if not isinstance(value, Mapping) or part not in value:
            return depth
        value = cast("Mapping[Any, Any]", value)[part]
    return len(path)


_ARCHITECTURE_DESCRIPTION = (
    "Topology. `cluster`: several shards, each with a primary. `failover`: one primary, with Sentinel failover. "
    "`replica`: one primary with Lease failover, or a single server. An instance can change between `failover` and "
    "`replica` in place, but not from or to `cluster`."
)


class _Instance(Model):
    protect: bool = Field(
        default=False,
        description="Makes Pulumi refuse to delete or replace the resources of the instance. You can still set "
        "`auth.passwordSecret`, remove `bootstrap` or `allowDowntime`, and promote a standby. To lift the protection, "
        "set `false` and run `pulumi up`.",
    )


class ClusterInstance(ClusterSettings, _Instance):
    """A stack config instance with `architecture: cluster`."""

    architecture: Literal["cluster"] = Field(default="cluster", description=_ARCHITECTURE_DESCRIPTION)


class FailoverInstance(FailoverSettings, _Instance):
    """A stack config instance with `architecture: failover`: a replication group with Sentinel failover."""

    architecture: Literal["failover"] = Field(description=_ARCHITECTURE_DESCRIPTION)


class ReplicaInstance(ReplicaSettings, _Instance):
    """A stack config instance with `architecture: replica`: a replication group without Sentinels."""

    architecture: Literal["replica"] = Field(description=_ARCHITECTURE_DESCRIPTION)


AnyInstance = ClusterInstance | FailoverInstance | ReplicaInstance
InstanceArgs = ClusterArgs | FailoverArgs | ReplicaArgs

#: Topology → its stack config model.
INSTANCE_MODELS: Mapping[str, type[AnyInstance]] = {
    CLUSTER: ClusterInstance,
    FAILOVER: FailoverInstance,
    REPLICA: ReplicaInstance,
}
#: Keys that are not allowed in `valkey:defaults`.
NOT_IN_DEFAULTS = ("slots", "primaries", "primary", "switchover", "allowDataLoss")


def keys_of(architecture: str) -> tuple[str, ...]:
    """Return the stack config keys that a topology supports."""
    return tuple(str(field.alias) for field in INSTANCE_MODELS[architecture].model_fields.values())


def architecture_of(own: object, defaults: object = None) -> str:
    """Return the topology of an unvalidated instance: its own `architecture`, or else that of `defaults`.

    Return `cluster` if neither has the key, or if the value is invalid or `null`.
    """
    for source in (own, defaults):
        if isinstance(source, Mapping) and "architecture" in source:
            value = cast("Mapping[str, Any]", source)["architecture"]
            return value if isinstance(value, str) and value in INSTANCE_MODELS else CLUSTER
    return CLUSTER


def with_defaults(defaults: Mapping[str, Any], instances: Mapping[str, Any]) -> dict[str, Any]:
    """Return the instances with `defaults` merged in. An instance that is not a map is left for validation to reject.

    A default that a topology does not support is skipped, provided that another instance supports it. A default that no
    instance supports is kept, so that validation reports it.
    """
    in_use = {architecture_of(own, defaults) for own in instances.values()}
    merged = dict(instances)
    for name, own in instances.items():
        if isinstance(own, Mapping):
            merged[name] = merge_defaults(_applicable_defaults(own, defaults, in_use), own)
    return merged


def _applicable_defaults(
    own: Mapping[str, Any], defaults: Mapping[str, Any], in_use: Collection[str]
) -> dict[str, Any]:
    architecture = architecture_of(own, defaults)
    supported = keys_of(architecture)
    others = {key for other in in_use for key in keys_of(other)}
    applicable = {key: value for key, value in defaults.items() if key in supported or key not in others}
    config = applicable.get("config")
    if isinstance(config, Mapping) and not INSTANCE_MODELS[architecture].cluster_mode and CLUSTER in in_use:
        applicable["config"] = {name: value for name, value in config.items() if not _is_cluster_only(str(name))}
    for owner, path in _TOPOLOGY_SPECIFIC.items():
        if architecture != owner and owner in in_use:
            applicable = _without(applicable, path)
    # An instance that references Sentinels has no Sentinel Pods of its own.
    sentinel = own.get("sentinel")
    if isinstance(sentinel, Mapping) and sentinel.get("reference"):
        for key in SENTINEL_POD_KEYS.difference(sentinel):
            applicable = _without(applicable, ("sentinel", key))
    return applicable


#: Topology → a key that every topology has, but in which only this one accepts another value than the default.
_TOPOLOGY_SPECIFIC = {CLUSTER: ("workloadType",), FAILOVER: ("networking", "access", "sentinels")}


def _without(values: Mapping[str, Any], path: Sequence[str]) -> dict[str, Any]:
    """Return a copy of `values` without the key at `path`."""
    key, *rest = path
    if not rest:
        return {name: value for name, value in values.items() if name != key}
    return {**values, key: _without(values[key], rest)} if isinstance(values.get(key), Mapping) else dict(values)


def _is_cluster_only(name: str) -> bool:
    setting = LEGACY_NAMES.get(name, name)
    return bool(reserved_reason(setting, cluster=False)) and not reserved_reason(setting)


def _architecture_problem(value: object) -> str:
    hint = did_you_mean(value, INSTANCE_MODELS) if isinstance(value, str) else ""
    explanation = "; use failover for Sentinels, or replica with `replicas: 0` for a single server"
    return f"must be one of {', '.join(INSTANCE_MODELS)}{hint or explanation}"


def _unsupported_reason(architecture: str, key: str) -> str:
    """Return the message for a key that the topology does not support."""
    if supported_by := [other for other in INSTANCE_MODELS if key in keys_of(other)]:
        topologies = " and ".join(f"architecture: {other}" for other in supported_by)
        return f"is supported only by {topologies}, not by architecture: {architecture}"
    if key in MOVED_KEYS:
        return f"has moved to {MOVED_KEYS[key]}"
    if reserved := reserved_reason(key, cluster=INSTANCE_MODELS[architecture].cluster_mode):
        return f"is reserved: {reserved}"
    if any(key in settings for settings in SETTINGS.values()):
        # Also suggest a similar instance key. A user who writes `timeout` may mean `timeoutSeconds`, whereas
        # `config.timeout` would disconnect idle clients.
        own = next((f", or use the instance key {one}" for one in keys_of(architecture) if one.startswith(key)), "")
        return f"is a valkey.conf setting; move it under `config`{own}"
    return unknown_key(key, keys_of(architecture))


def _validate_instance(value: object) -> AnyInstance:
    """Validate an instance against the model of its topology, and report all problems in one ValidationError."""
    if isinstance(value, ClusterInstance | FailoverInstance | ReplicaInstance):
        return value
    if not isinstance(value, Mapping):
        fail("must be a map, such as {persistence: {size: 1Gi}}")
    entries = {str(key): item for key, item in cast("Mapping[Any, Any]", value).items()}
    requested = entries.get("architecture", CLUSTER)
    if not isinstance(requested, str) or requested not in INSTANCE_MODELS:
        # The topology determines the valid keys, so nothing else can be checked.
        raise_problems([Problem(("architecture",), requested, _architecture_problem(requested))])
    architecture = str(requested)
    unsupported = (key for key in entries if key not in keys_of(architecture))
    problems = [Problem((key,), entries[key], _unsupported_reason(architecture, key)) for key in unsupported]
    known = {key: item for key, item in entries.items() if key in keys_of(architecture)}
    try:
        instance = INSTANCE_MODELS[architecture].model_validate(known, by_alias=True, by_name=False)
    except ValidationError as error:
        raise error_with([*problems, *_masked_problems(error, known, architecture)], error.errors()) from None
    raise_problems(problems)
    return instance


def _masked_problems(error: ValidationError, known: Mapping[str, Any], architecture: str) -> list[Problem]:
    """Return the cross-key problems that `error` masks.

    pydantic runs model validators only if every field is valid, so this validates again without the invalid keys.
    """
    invalid_keys = {str(item["loc"][0]) for item in error.errors(include_url=False) if item["loc"]}
    rest = {key: value for key, value in known.items() if key not in invalid_keys}
    try:
        INSTANCE_MODELS[architecture].model_validate(rest, by_alias=True, by_name=False)
    except ValidationError as remaining:
        found = remaining.errors(include_url=False)
        return [
            Problem(item["loc"], item["input"], item["msg"])
            for item in found
            if item["type"] == "rule" and _is_independent_of(item["loc"], invalid_keys)
        ]
    return []


#: Key or `config` setting at which a rule reports a problem → the other keys that the rule reads.
_RULE_INPUTS: Mapping[str, Collection[str]] = {
    "bootstrap": ("backup",),
    "config": ("version", "image", "modules", "networking"),
    "appendonly": ("persistence",),
    "save": ("persistence",),
    "min-replicas-to-write": ("replicas",),
    "maxmemory": ("resources",),
    "migration": ("version", "image"),
    "networking": ("version", "image", "shards", "replicas", "sentinel", "annotations"),
    "switchover": ("primary", "replicas"),
    "minReplicasToWrite": ("replicas",),
    "paused": ("persistence",),
    "persistence": ("persistence", "config", "workloadType"),
    "primaries": ("shards", "replicas"),
    "primary": ("replicas",),
    "shards": ("allowFewShards",),
    "slots": ("shards",),
    "version": ("image",),
}


def _is_independent_of(path: Path, unknown: Collection[str]) -> bool:
    """Return whether a problem at `path` is independent of the values of the keys in `unknown`."""
    parts = path[:2] if path[:1] == ("config",) else path[:1]
    return not any(other in unknown for part in parts for other in _RULE_INPUTS.get(str(part), ()))


#: The type of one entry of `valkey:instances`. A `PlainValidator` would also build the schemas of all topologies.
Instance = Annotated[
    AnyInstance,
    GetPydanticSchema(lambda _type, _handler: core_schema.no_info_plain_validator_function(_validate_instance)),
]


def to_args(instance: AnyInstance, **location: Any) -> InstanceArgs:
    """Convert a stack config instance to component arguments. `location` supplies `namespace` and `connection`."""
    args = {CLUSTER: ClusterArgs, FAILOVER: FailoverArgs, REPLICA: ReplicaArgs}[instance.architecture]
    fields = {field: value for field, value in instance if field in args.model_fields}
    fields["persistence"] = instance.persistence or False
    return args(**fields, **location)
