"""Parsing of an instance in the stack config: selects the topology and merges `valkey:defaults`."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Annotated, Any, Literal, cast

from pydantic import Field, PlainValidator, ValidationError

from valkeyctl.kube.labels import CLUSTER, FAILOVER, REPLICA

from ..config.validate import owned_reason
from ..config.versions import SETTINGS
from . import rules
from .instance import NOT_YET, ClusterArgs, ClusterSettings
from .replication import FailoverArgs, FailoverSettings, ReplicaArgs, ReplicaSettings
from .sentinel import OF_THEIR_PODS
from .validation import Model, Path, Problem, fail, gathered, nearest, refuse, unknown_key

# ----------------------------------------------------------------------------------------------------------------------
# Shared defaults under what an instance says itself, and which of the two a value came from.

#: Two words for one thing: who says one of them doesn't want the other's default.
_INSTEAD = {"version": "image", "image": "version"}


def laid_over(defaults: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """`own` over `defaults`: mappings key by key, everything else as a whole. `null` takes a default away."""
    unwanted = {_INSTEAD[key] for key in own if key in _INSTEAD and own[key] is not None} - set(own)
    return _merged({key: value for key, value in defaults.items() if key not in unwanted}, own)


def is_default(path: Path, defaults: object, own: object) -> bool:
    """Whether what stands at `path` came from the defaults: they lead further along it than the instance does."""
    return _depth(path, defaults) > _depth(path, own)


def _merged(defaults: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    both = {
        key: _merged(cast("Mapping[str, Any]", defaults[key]), cast("Mapping[str, Any]", value))
        if isinstance(value, Mapping) and isinstance(defaults.get(key), Mapping)
        else value
        for key, value in own.items()
    }
    taken_away = {key for key, value in own.items() if value is None and key in defaults}
    return {key: value for key, value in {**defaults, **both}.items() if key not in taken_away}


def _depth(path: Path, value: object) -> int:
    for depth, part in enumerate(path):
        if not isinstance(value, Mapping) or part not in value:
            return depth
        value = cast("Mapping[Any, Any]", value)[part]
    return len(path)


# ----------------------------------------------------------------------------------------------------------------------
# The architectures: what each takes in a stack config, and what of the shared defaults is meant for it.

_WHICH = (
    "Topology. `cluster`: several shards, each with a primary. `failover`: one primary, with Sentinel failover. "
    "`replica`: one primary with Lease failover, or a single server. An instance can change between `failover` and "
    "`replica` in place, but not from or to `cluster`."
)


class _Instance(Model):
    protect: bool = Field(
        default=False,
        description="Makes Pulumi refuse to delete or replace any resource of the instance. To lift the protection, "
        "set `false` and run `pulumi up`.",
    )


class ClusterInstance(ClusterSettings, _Instance):
    """An instance that is a cluster."""

    architecture: Literal["cluster"] = Field(default="cluster", description=_WHICH)


class FailoverInstance(FailoverSettings, _Instance):
    """An instance that is one dataset with Sentinels."""

    architecture: Literal["failover"] = Field(description=_WHICH)


class ReplicaInstance(ReplicaSettings, _Instance):
    """An instance that is one dataset without."""

    architecture: Literal["replica"] = Field(description=_WHICH)


AnyInstance = ClusterInstance | FailoverInstance | ReplicaInstance
InstanceArgs = ClusterArgs | FailoverArgs | ReplicaArgs

#: Architecture → what its instances take.
INSTANCES: Mapping[str, type[AnyInstance]] = {
    CLUSTER: ClusterInstance,
    FAILOVER: FailoverInstance,
    REPLICA: ReplicaInstance,
}
#: What belongs to one instance, and so can't be a default.
OF_ONE_INSTANCE: Mapping[str, str] = {
    "slots": "a layout belongs to one instance; write it there",
    "primaries": "members belong to one instance; write it there",
    "primary": "members belong to one instance; write it there",
    "handover": "a handover belongs to one instance; write it there",
}


def keys_of(architecture: str) -> tuple[str, ...]:
    """The keys that instances of an architecture take."""
    return tuple(str(field.alias) for field in INSTANCES[architecture].model_fields.values())


def architecture_of(own: object, defaults: object = None) -> str:
    """What an instance says that it is, as far as that is one; else what the defaults say; else a cluster.

    `null` is a word, too: it takes the default away.
    """
    for said in (own, defaults):
        if isinstance(said, Mapping) and "architecture" in said:
            value = cast("Mapping[str, Any]", said)["architecture"]
            return value if isinstance(value, str) and value in INSTANCES else CLUSTER
    return CLUSTER


def with_defaults(defaults: Mapping[str, Any], instances: Mapping[str, Any]) -> dict[str, Any]:
    """Each instance with the defaults under what it says itself. What isn't even a mapping is left for its validator.

    A default that an architecture doesn't take is passed over for its instances, as long as there is an instance that
    does take it: one that nobody takes is a mistake.
    """
    in_use = {architecture_of(own, defaults) for own in instances.values()}
    return {
        name: laid_over(
            _without_pods_of_others(_meant_for(architecture_of(own, defaults), defaults, in_use), own),
            cast("Mapping[str, Any]", own),
        )
        if isinstance(own, Mapping)
        else own
        for name, own in instances.items()
    }


def _without_pods_of_others(defaults: Mapping[str, Any], own: object) -> Mapping[str, Any]:
    """The defaults without what they say of Sentinels' Pods, for an instance that refers to a set of another one."""
    shared = defaults.get("sentinel")
    mine = cast("Mapping[str, Any]", own).get("sentinel") if isinstance(own, Mapping) else None
    if not isinstance(shared, Mapping) or not isinstance(mine, Mapping) or not mine.get("reference"):
        return defaults
    told = cast("Mapping[str, Any]", shared)
    return {**defaults, "sentinel": {k: value for k, value in told.items() if k not in OF_THEIR_PODS or k in mine}}


def _meant_for(architecture: str, defaults: Mapping[str, Any], in_use: Collection[str]) -> dict[str, Any]:
    taken = keys_of(architecture)
    others = {key for other in in_use for key in keys_of(other)}
    meant = {key: value for key, value in defaults.items() if key in taken or key not in others}
    config = meant.get("config")
    if isinstance(config, Mapping) and not INSTANCES[architecture].cluster_mode and CLUSTER in in_use:
        told = cast("Mapping[Any, Any]", config)
        meant["config"] = {name: value for name, value in told.items() if not _clusters_alone(str(name))}
    return meant


def _clusters_alone(setting: str) -> bool:
    return bool(owned_reason(setting, cluster=False)) and not owned_reason(setting)


def _architecture_problem(value: object) -> str:
    if isinstance(value, str) and value in INSTANCES:
        return ""
    hint = nearest(value, INSTANCES) if isinstance(value, str) else ""
    which = "; failover has Sentinels, and a single server is replica with `replicas: 0`"
    return f"must be {', '.join(INSTANCES)}{hint or which}"


def _foreign_keys(architecture: str, value: Mapping[str, Any]) -> dict[str, str]:
    """Keys that the architecture doesn't take → why."""
    taken = keys_of(architecture)
    reasons: dict[str, str] = {}
    for key in value:
        takers = [other for other in INSTANCES if key in keys_of(other)]
        if key in taken:
            continue
        if takers:
            whose = " and ".join(f"architecture: {other}" for other in takers)
            reasons[key] = f"is a key of {whose}, and this is architecture: {architecture}"
        elif key in NOT_YET:
            reasons[key] = NOT_YET[key]
        elif owned := owned_reason(key, cluster=INSTANCES[architecture].cluster_mode):
            reasons[key] = f"is set by the component: {owned}"
        elif any(key in settings for settings in SETTINGS.values()):
            # `timeout` is the clients', and below `config` it would end theirs: `timeoutSeconds` may be what is meant.
            own = next((f"; the instance's own is {other}" for other in taken if other.startswith(key)), "")
            reasons[key] = f"is a setting of the server: write it below `config`{own}"
        else:
            reasons[key] = unknown_key(key, taken)
    return reasons


def _instance(value: object) -> AnyInstance:
    """An instance of the architecture that it says. Everything that is wrong with it is told at once."""
    if isinstance(value, ClusterInstance | FailoverInstance | ReplicaInstance):
        return value
    if not isinstance(value, Mapping):
        fail("must be a mapping; `{}` is an instance with all defaults")
    told = {str(key): one for key, one in cast("Mapping[Any, Any]", value).items()}
    stated = told.get("architecture", CLUSTER)
    problems: list[Problem] = []
    if reason := _architecture_problem(stated):
        # Which keys it may have follows from it: with a wrong one there is no telling what else is wrong.
        refuse([Problem(("architecture",), stated, reason)])
    architecture = str(stated)
    for key, reason in _foreign_keys(architecture, told).items():
        problems.append(Problem((key,), told[key], reason))
    known = {key: one for key, one in told.items() if key in keys_of(architecture)}
    try:
        made = INSTANCES[architecture].model_validate(known, by_alias=True, by_name=False)
    except ValidationError as error:
        gathered(error, [*problems, *_hidden_behind(error, known, architecture)])
    refuse(problems)
    return made


def _hidden_behind(error: ValidationError, known: Mapping[str, Any], architecture: str) -> list[Problem]:
    """What is wrong with the keys that nothing was found at: rules about several are asked only where each is valid."""
    wrong = {str(one["loc"][0]) for one in error.errors(include_url=False) if one["loc"]}
    rest = {key: value for key, value in known.items() if key not in wrong}
    try:
        INSTANCES[architecture].model_validate(rest, by_alias=True, by_name=False)
    except ValidationError as more:
        found = more.errors(include_url=False)
        return [
            Problem(one["loc"], one["input"], one["msg"])
            for one in found
            if one["type"] == "rule" and rules.holds_without(one["loc"], wrong)
        ]
    return []


#: One instance of Valkey, as a stack config declares it.
Instance = Annotated[AnyInstance, PlainValidator(_instance)]


def placed(instance: AnyInstance, **where: Any) -> InstanceArgs:
    """The arguments of the component that an instance is made by: what is declared, and where."""
    settings, args = _MADE_BY[instance.architecture]
    return args(**{field: getattr(instance, field) for field in settings.model_fields}, **where)


_MADE_BY: Mapping[str, tuple[type[Model], type[InstanceArgs]]] = {
    CLUSTER: (ClusterSettings, ClusterArgs),
    FAILOVER: (FailoverSettings, FailoverArgs),
    REPLICA: (ReplicaSettings, ReplicaArgs),
}
