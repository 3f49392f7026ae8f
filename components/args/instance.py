"""Spec keys that all topologies share, and those of a cluster."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Literal, Self

import pulumi
from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, PlainValidator, model_validator

from valkeyctl.dataplane.errors import InvalidSlots
from valkeyctl.dataplane.model import MAX_REPLICAS, MAX_SHARDS
from valkeyctl.dataplane.model import Migration as MoveDefaults
from valkeyctl.dataplane.slots import SlotSet
from valkeyctl.providers import Connection

from ..config.validate import LEAST_AGENT_LIMIT, LEAST_LIMIT, ConfigValue, plain
from ..config.versions import DEFAULT_LINE, image_of, image_problem, reference_problem, version_problem
from ..manifests.tls import Tls
from ..names import namespace_problem
from . import rules
from .scheduling import Placement
from .validation import LEAST_BYTES, MAX_MEMORY, Model, ObjectName, Problem, fail, quantity, refuse, size_bytes

# ----------------------------------------------------------------------------------------------------------------------
# Unsupported features.

#: Key that users may expect → error message with the alternative. README.md lists each of them as *Not yet*.
NOT_YET: Mapping[str, str] = {
    "users": "isn't available yet; all clients sign in with the one password, see `auth`",
    "modules": "aren't available yet",
    "metrics": "isn't available yet; an exporter of your own can sign in like any client",
    "backup": "isn't available yet; to copy the data to another instance, see docs/how-to/copy-data.md",
    "affinity": "isn't available yet; Pods are spread by themselves, over the nodes that `nodeSelector` names",
    "service": "isn't available yet; beside the Services that there are, make your own for the Pods' labels",
}


# ----------------------------------------------------------------------------------------------------------------------
# Field validators and models.
#
# The same frozen models serve the stack config (camelCase keys) and programs (`ClusterArgs(shards=3)`). They reject
# unknown keys, wrong types and out-of-range values. Checks that involve several keys are in `rules`.

_MIGRATION_DEFAULTS = MoveDefaults()

#: A stock Python image; the agent bundle contains all dependencies. The tag omits the patch version to receive fixes.
AGENT_IMAGE = "python:3.13-slim"


def _cpu(value: object) -> str:
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        fail("must be an amount of CPU, like 100m or 0.5")
    try:
        amount = quantity(str(value))
    except ValueError as error:
        fail(str(error))
    if not amount:
        fail("must be more than 0")
    return str(value)


def _bytes(value: object, unit: Callable[[int], str]) -> str:
    """Validate a quantity of bytes. `unit` returns the unit to suggest for a small number that has none."""
    if isinstance(value, bool) or not isinstance(value, str | int):
        fail("must be an amount of bytes, like 128Mi or 1Gi")
    try:
        size = size_bytes(str(value))
    except ValueError as error:
        fail(str(error))
    if size < LEAST_BYTES:
        bare = str(value).isdigit() and size < 10_000
        hint = f"did you mean {value}{unit(size)}?" if bare else "the least that is taken is 1Mi"
        fail(f"{size} {'byte' if size == 1 else 'bytes'}; {hint}")
    if size > MAX_MEMORY:
        fail("more than there is")
    return str(value)


def _memory(value: object) -> str:
    # A server needs at least 32Mi, so a smaller number probably means Gi.
    return _bytes(value, lambda number: "Gi" if number < 32 else "Mi")


def _volume(value: object) -> str:
    return _bytes(value, lambda _: "Gi")


def _secret_key(value: str) -> str:
    if len(value) > 253 or not re.fullmatch(r"[-._a-zA-Z0-9]+", value):
        fail("a key of a Secret has letters, digits, hyphens, dots and underscores, at most 253")
    return value


def _version(value: object) -> str:
    if isinstance(value, int | float) and not isinstance(value, bool):
        fail(f'must be text; write "{value}", in quotes')
    if not isinstance(value, str):
        fail("must be text")
    if problem := version_problem(value):
        fail(problem)
    return value


def _image(value: str) -> str:
    if problem := image_problem(value):
        fail(problem)
    return value


def _agent_image(value: str) -> str:
    if problem := reference_problem(value, AGENT_IMAGE):
        fail(problem)
    return value


def between(lowest: int, highest: int, reason: str) -> AfterValidator:
    """Return a pydantic validator that fails with `reason` unless `lowest <= value <= highest`."""

    def check(value: int) -> int:
        return value if lowest <= value <= highest else fail(reason)

    return AfterValidator(check)


def _slots(value: object) -> dict[int, str]:
    if not isinstance(value, Mapping):
        fail('must be a mapping from shard to slots, like {"0": "0-5460", "1": "5461-10922", "2": "10923-16383"}')
    slots: dict[int, str] = {}
    problems: list[Problem] = []
    for key, ranges in value.items():
        text = str(ranges) if isinstance(ranges, int) and not isinstance(ranges, bool) else ranges
        if not re.fullmatch(r"0|[1-9]\d{0,2}", str(key)):
            problems.append(Problem((str(key),), ranges, "a shard is named by its number, counted from 0"))
        elif not isinstance(text, str):
            problems.append(Problem((str(key),), ranges, 'must be text with slots, like "0-5460,7000"'))
        else:
            slots[int(key)] = text
            try:
                SlotSet.parse(text)
            except InvalidSlots as error:
                reason = ". ".join(part for part in (error.problem, error.remedy) if part)
                problems.append(Problem((str(key),), ranges, reason))
    refuse(problems)
    return slots


def _primaries(value: object) -> dict[int, int]:
    if not isinstance(value, Mapping):
        fail('must be a mapping from shard to the ordinal of its primary, like {"0": 1}')
    ordinals: dict[int, int] = {}
    problems: list[Problem] = []
    for key, ordinal in value.items():
        if not re.fullmatch(r"0|[1-9]\d{0,2}", str(key)):
            problems.append(Problem((str(key),), ordinal, "a shard is named by its number, counted from 0"))
        elif not isinstance(ordinal, int) or isinstance(ordinal, bool) or ordinal < 0:
            problems.append(Problem((str(key),), ordinal, "a member is named by its ordinal, counted from 0"))
        else:
            ordinals[int(key)] = ordinal
    refuse(problems)
    return ordinals


def _any_text(value: object) -> str:
    text = str(value) if isinstance(value, int) and not isinstance(value, bool) else value
    if not isinstance(text, str) or not text.strip() or len(text) > 253:
        fail("must be a text of at most 253 characters, like a date or a ticket")
    return text


def _takeover(value: object) -> object:
    if value == "never":
        return None
    return fail("must be never, or {afterSeconds: N}") if not isinstance(value, Mapping | BaseModel | None) else value


def _config(value: object) -> dict[str, str]:
    texts, problems = plain(value)
    refuse(problems)
    return texts


Cpu = Annotated[str, PlainValidator(_cpu)]
Memory = Annotated[str, PlainValidator(_memory)]
VolumeSize = Annotated[str, PlainValidator(_volume)]
Image = Annotated[str, AfterValidator(_image)]
Version = Annotated[str, PlainValidator(_version)]
#: An arbitrary non-blank string of at most 253 characters, such as a date.
Text253 = Annotated[str, PlainValidator(_any_text)]


class Amounts(Model):
    """CPU and memory quantities, used as requests or limits."""

    cpu: Cpu | None = Field(default=None, description="CPU quantity, such as `100m`, `0.5` or `2`.")
    memory: Memory | None = Field(default=None, description="Memory quantity, such as `128Mi` or `1Gi`.")


class Resources(Model):
    """Resource requests and limits of the server container."""

    runs: ClassVar[str] = "a server"
    least_memory: ClassVar[str] = LEAST_LIMIT

    requests: Amounts = Field(default=Amounts(), description="Resources that the scheduler reserves for the container.")
    limits: Amounts = Field(
        default=Amounts(),
        description="Resource limits of the container. The default `maxmemory` is derived from the memory limit. If "
        "neither is set, memory use is unbounded and the preview warns.",
    )

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        refuse(rules.resources_problems(self))
        return self


class AgentResources(Resources):
    """Resource requests and limits of the agent container."""

    runs: ClassVar[str] = "an agent"
    least_memory: ClassVar[str] = LEAST_AGENT_LIMIT

    limits: Amounts = Field(default=Amounts(), description="Resource limits of the container.")


class Agent(Model):
    """Settings of the agent, the sidecar in each server Pod that reconciles the instance between Pulumi runs."""

    image: Annotated[str, AfterValidator(_agent_image)] = Field(
        default=AGENT_IMAGE,
        description="Image with Python 3.11 or later as `python` on its PATH, with a tag or digest. The agent's code "
        "is mounted from a ConfigMap.",
    )
    resources: AgentResources = Field(
        default=AgentResources(requests=Amounts(cpu="10m", memory="32Mi"), limits=Amounts(memory="96Mi")),
        description="CPU and memory of each agent. A value replaces the whole default.",
    )
    heal: bool = Field(
        default=True,
        description="Whether the agents repair the instance between Pulumi runs. Set `false` during maintenance to "
        "leave repairs to `pulumi up`. The agents still gate server starts, fail over from a crashed primary, and "
        "apply settings.",
    )
    log: Literal["text", "json"] = Field(
        default="text", description="Log format of the agents: one line of plain text or JSON per event."
    )


class Persistence(Model):
    """A PVC for each Pod. For servers, it also enables AOF by default."""

    size: VolumeSize = Field(description="Size of each Pod's volume. It can be increased in place, but not reduced.")
    storage_class_name: ObjectName | None = Field(
        default=None,
        description="StorageClass of the volumes. Defaults to the cluster's default class. Immutable.",
    )
    reclaim_policy: Literal["Retain", "Delete"] = Field(
        default="Retain",
        description="Whether `pulumi destroy` keeps the PVCs and their namespace. The value from the last `pulumi "
        "up` applies.",
    )


class SecretKey(Model):
    """A reference to a key in a Kubernetes Secret."""

    name: ObjectName = Field(description="Name of a Secret in the instance's namespace.")
    key: Annotated[str, AfterValidator(_secret_key)] = Field(default="password", description="Key in the Secret.")


class Auth(Model):
    """Client authentication. A password is always required."""

    password_secret: SecretKey | None = Field(
        default=None,
        description="Existing Secret that contains the password. If omitted, a password is generated and stored in "
        "the Secret `<instance>-auth`.",
    )


class Takeover(Model):
    """Policy for a forced failover: promoting the best replicas of a cluster when no election is possible."""

    after_s: Annotated[int, between(10, 86400, "must be 10 to 86400 seconds")] = Field(
        description="Seconds for which the missing members must be unreachable before a takeover, 10 to 86400. "
        "Members that came back empty count as permanently lost and cause no delay.",
    )


class Rollout(Model):
    """Settings for the rolling update of a cluster's Pods."""

    max_parallel_shards: Annotated[int, between(1, MAX_SHARDS, f"must be 1 to {MAX_SHARDS}")] = Field(
        default=1,
        description="Number of shards to update at a time. Within a shard, Pods are replaced one by one: first the "
        "replicas, each in sync before the next, and then the primary after a switchover.",
    )


class Migration(Model):
    """Settings for the slot migration that follows a change of `shards` or `slots`."""

    max_parallel: Annotated[int, between(1, MAX_SHARDS, f"must be 1 to {MAX_SHARDS}")] = Field(
        default=_MIGRATION_DEFAULTS.max_parallel,
        description="Maximum number of source shards that migrate slots at a time.",
    )
    method: Literal["auto", "atomic", "keys"] = Field(
        default=_MIGRATION_DEFAULTS.method,
        description="`atomic` uses atomic slot migration and requires Valkey 9.0. `keys` migrates keys in batches "
        "while clients follow `ASK` redirections. `auto` selects `atomic` if the servers support it.",
    )
    pipeline: Annotated[int, between(1, 10000, "must be 1 to 10000")] = Field(
        default=_MIGRATION_DEFAULTS.pipeline,
        description="Maximum number of keys per batch with the `keys` method, 1 to 10000. Batches of large keys are "
        "smaller.",
    )


class InstanceSettings(Placement):
    """Spec keys that all topologies share."""

    #: Whether the servers run in cluster mode.
    cluster_mode: ClassVar[bool] = False

    image: Image | None = Field(
        default=None, description="Server image, with a tag or digest. Mutually exclusive with `version`."
    )
    version: Version | None = Field(
        default=None,
        description='Minor version (`"9.1"`) or release (`"9.1.2"`), in quotes. If both `image` and `version` are '
        f'omitted, defaults to `"{DEFAULT_LINE}"` (`{image_of(DEFAULT_LINE)}`).',
    )
    config: Annotated[Mapping[str, ConfigValue], PlainValidator(_config)] = Field(
        default={},
        description="Map of `valkey.conf` settings. A value is a string, a number, a boolean (for `yes` and `no`), "
        "or a list of strings for a setting with several entries. See *Server settings*.",
    )
    persistence: Persistence | None = Field(
        default=None,
        description="Stores the data on persistent volumes. If omitted, the data exists only in the members' memory.",
    )
    resources: Resources = Field(
        default=Resources(requests=Amounts(cpu="100m", memory="256Mi"), limits=Amounts(memory="256Mi")),
        description="CPU and memory of each server. A value replaces the whole default: with only `requests`, there "
        "is no limit.",
    )
    auth: Auth = Field(default=Auth(), description="Client authentication.")
    tls: Tls | None = Field(
        default=None,
        description="Makes servers and Sentinels accept only TLS. If omitted, traffic is not encrypted. Can be "
        "changed only while the instance is paused. To require client certificates, add `{tls-auth-clients: true}` "
        "to `config`.",
    )
    agent: Agent = Field(default=Agent(), description="Settings of the agent sidecar in each server Pod.")
    timeout_s: Annotated[int, between(10, 86400, "must be 10 to 86400 seconds")] = Field(
        default=600,
        description="Time limit in seconds for one `pulumi up` of the instance. The timer restarts after each "
        "migrated slot, so a migration times out only if it stalls.",
    )
    restart: Text253 | None = Field(
        default=None,
        description="Arbitrary string, such as a date. Changing it replaces all Pods in a rolling update.",
    )
    paused: bool = Field(
        default=False,
        description="Stops all Pods and keeps the volumes and all other objects. Remove it to resume with the same "
        "members and data. Requires `persistence`. While paused, `shards`, `replicas`, `slots` and the minor version "
        "cannot change; other changes take effect on resume. `appendonly` cannot be enabled in the run that pauses "
        "the instance.",
    )
    allow_data_loss: bool = Field(
        default=False,
        description="Permits `pulumi up` to lose data: to continue after every copy is lost, to continue without a "
        "member that may have the newest data, or to replace Pods that hold the only copy. The preview and `pulumi "
        "up` report when it is required. Set it for that one run, and then remove it.",
    )

    @property
    def server_image(self) -> str:
        """The effective server image: `image`, or else the official image of `version` or of the default version."""
        return self.image or image_of(self.version or DEFAULT_LINE)


class ClusterSettings(InstanceSettings):
    """Spec of a Valkey cluster, without the namespace and connection."""

    cluster_mode: ClassVar[bool] = True

    shards: Annotated[int, between(1, MAX_SHARDS, f"a cluster has 3 to {MAX_SHARDS} shards")] = Field(
        default=3, description=f"Number of shards, 3 to {MAX_SHARDS}. A failover requires a majority of the primaries."
    )
    allow_few_shards: bool = Field(
        default=False, description="Allows 1 or 2 shards, for development. Such a cluster cannot elect a new primary."
    )
    replicas: Annotated[int, between(0, MAX_REPLICAS, f"a shard has 0 to {MAX_REPLICAS} replicas")] = Field(
        default=1, description=f"Number of replicas per primary, 0 to {MAX_REPLICAS}."
    )
    slots: Annotated[Mapping[int, str], PlainValidator(_slots)] | None = Field(
        default=None,
        description='Explicit map from shard to slots, such as `{"0": 0-5460, "1": 5461-10922, "2": 10923-16383}`. '
        "Every slot from 0 to 16383 must appear once. If omitted, slots are balanced evenly with the fewest moves.",
    )
    migration: Migration = Field(
        default=Migration(), description="Settings for the slot migration that follows a change of `shards` or `slots`."
    )
    rollout: Rollout = Field(default=Rollout(), description="Settings for rolling updates.")
    primaries: Annotated[Mapping[int, int], PlainValidator(_primaries)] = Field(
        default={},
        description='Map from shard to the ordinal of its primary, such as `{"0": 1}` for the Pod `<instance>-s0-1`. '
        "`pulumi up` switches over to that member after it is in sync. A failover can move the role between runs.",
    )
    prefer_ordinal_zero: bool = Field(
        default=False,
        description="Makes `pulumi up` switch over to ordinal 0 in every shard that `primaries` does not list, for "
        "example after an incident. With `spreadPrimaries`, it only breaks ties.",
    )
    spread_primaries: bool = Field(
        default=False,
        description="Spreads primaries across zones and then across nodes, so that one failure affects as few "
        "primaries as possible. Every `pulumi up` ends with the fewest switchovers that restore the spread. Entries "
        "in `primaries` take precedence.",
    )
    takeover: Annotated[Takeover | None, BeforeValidator(_takeover)] = Field(
        default=None,
        description="Policy for a shard that cannot elect a new primary, because most primaries are lost or because "
        "its replicas were disconnected for too long or have restarted. If omitted or `never`, recovery is manual. "
        "With `{afterSeconds: N}`, the best replicas take over without an election after N seconds. Writes that only "
        "the missing members had are lost, as are writes that they accept if they are only partitioned.",
    )

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        refuse(rules.problems(self))
        return self

    @property
    def primary_ordinals(self) -> dict[int, int]:
        """Map from shard to the ordinal that must be its primary, from `primaries` and `prefer_ordinal_zero`."""
        everywhere = self.prefer_ordinal_zero and not self.spread_primaries
        preferred = dict.fromkeys(range(self.shards), 0) if everywhere else {}
        return dict(sorted({**preferred, **self.primaries}.items()))


if TYPE_CHECKING:
    Text = pulumi.Input[str]
    Way = Connection
else:
    # pydantic cannot resolve the forward references in `pulumi.Input`, and an output cannot be validated here anyway.
    Text = Way = Any


def _namespace(value: Any) -> Any:
    if isinstance(value, str) and (problem := namespace_problem(value)):
        fail(problem)
    return value


def _connection(value: object) -> Connection | None:
    return value if value is None or isinstance(value, Connection) else fail("must be a Connection")


class Placed(Model):
    """Location of an instance: the arguments that a component takes in addition to the spec."""

    namespace: Annotated[Text, PlainValidator(_namespace)] = Field(
        default="valkey", description="Namespace of the instance. It must exist when the instance is created."
    )
    connection: Annotated[Way | None, PlainValidator(_connection)] = Field(
        default=None,
        description="Connection to Kubernetes. Defaults to that of the component's Kubernetes provider, then to "
        "`kubernetes:kubeconfig` and `kubernetes:context` in the stack config, then to the current context of the "
        "default kubeconfig.",
    )


class ClusterArgs(ClusterSettings, Placed):
    """Arguments of `ValkeyCluster`: the spec of a cluster, its namespace and the connection."""
