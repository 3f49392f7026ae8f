"""Spec keys that all topologies share, and their validation.

The same frozen models serve the stack config (camelCase keys) and programs (snake_case arguments). They reject
unknown keys, wrong types and out-of-range values.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Literal, cast

import pulumi
from pydantic import AfterValidator, BeforeValidator, Field, PlainValidator, model_validator

from valkeyctl.dataplane.model import DEFAULT_NAMESPACE
from valkeyctl.operations.inputs.agent_image import AGENT_IMAGE, python_problem
from valkeyctl.operations.inputs.consent import CODES_PATTERN
from valkeyctl.providers import Connection

from ..config import validate
from ..config.validate import MIN_AGENT_MEMORY, Config
from ..config.versions import (
    DEFAULT_VERSION,
    image_of,
    image_problem,
    in_registry,
    reference_problem,
    registry_problem,
    version_problem,
)
from ..names import instance_name_problem, namespace_problem
from .access import exposure_problems
from .deferred import Plain
from .jobs.backup import Backup
from .jobs.bootstrap import Bootstrap, SourceServer, bootstrap_problems
from .modules import Modules, is_module_setting
from .monitoring import Monitoring
from .networking import Networking
from .networking.tls import Tls
from .pod import KubernetesObject, ObjectMetadata, PodSettings
from .resources import Amounts, Resources, VolumeSize
from .standby import Standby
from .users import ConnectionSecret, Users
from .validation import (
    ABSENT,
    Model,
    ObjectName,
    Path,
    Problem,
    SecretKey,
    ShortString,
    between,
    checked,
    fail,
    raise_problems,
    until_unresolved,
)

DEFAULT_REPLICAS = 2
"""The fewest replicas with which a shard survives a crash while a drain replaces one of its Pods (ADR 32)."""
ONE_REPLICA_RISK = "With 1 and no volumes, a crash during a node drain can lose the data."

EXPORTER_IMAGE = "oliver006/redis_exporter:v1.99.0"
_PASSWORD_FLAG = re.compile(r"--?(redis\.password|basic-auth-password)(=|$)")


def _registry(value: str) -> str:
    registry = value.removesuffix("/")
    if problem := registry_problem(registry):
        fail(problem)
    return registry


def _exporter_args(args: Sequence[str]) -> Sequence[str]:
    reason = "must not set a password, because the arguments of a Pod are not secret"
    # The problem has no value, so that the password is not printed.
    raise_problems(Problem((index,), None, reason) for index, arg in enumerate(args) if _PASSWORD_FLAG.match(arg))
    return args


def _quoted_version(value: object) -> object:
    """Reject a number. Pulumi passes an unquoted `9.0` as 9, so the hint has to restore the minor version."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        return value
    text = f"{value}.0" if isinstance(value, int) else str(value)
    return fail(version_problem(text) or f'must be a string; write "{text}" in quotes')


def _consent_codes(value: object) -> object:
    """Reject a value of `allowDataLoss` that no refusal has printed. `false` is stored as None."""
    if value is None or value is False:
        return None
    if isinstance(value, str) and re.fullmatch(CODES_PATTERN, value):
        return value
    return fail(
        "must be the code of one change. Remove the key. If a change needs consent, `pulumi preview` or `pulumi up` "
        "then prints the line to add"
    )


Image = Annotated[str, checked(image_problem)]
Registry = Annotated[str, AfterValidator(_registry)]
Version = Annotated[str, BeforeValidator(_quoted_version), checked(version_problem)]


class AgentResources(Resources):
    """Resource requests and limits of the agent container."""

    container: ClassVar[str] = "an agent"
    min_memory: ClassVar[str] = MIN_AGENT_MEMORY


class Agent(Model):
    """Settings of the agent, the sidecar in each server Pod that reconciles the instance between Pulumi runs."""

    image: Annotated[str, checked(partial(reference_problem, example=AGENT_IMAGE)), checked(python_problem)] = Field(
        default=AGENT_IMAGE,
        description="Image with Python 3.15 or later as `python` on its PATH, with a tag or digest. The agent's code "
        "is mounted from a ConfigMap.",
        examples=[AGENT_IMAGE],
    )
    resources: AgentResources = Field(
        default=AgentResources(requests=Amounts(cpu="50m", memory="64Mi"), limits=Amounts(memory="256Mi")),
        description="CPU and memory of each agent. A value replaces the whole default. The default memory request "
        "covers an idle agent, and the limit one that repairs a cluster of the largest size. On a busy node, a lower "
        "CPU request lets a fork of the server starve the agent.",
        examples=[{"requests": {"cpu": "50m", "memory": "64Mi"}, "limits": {"memory": "256Mi"}}],
    )
    heal: bool = Field(
        default=True,
        description="Whether the agents repair the instance between Pulumi runs. Set `false` during maintenance to "
        "leave repairs to `pulumi up`. The agents still gate server starts, fail over from a crashed primary, and "
        "apply settings.",
    )
    admission_policy: Plain[bool] = Field(
        default=False,
        description="Creates ValidatingAdmissionPolicies that limit the agents' writes to Pods, EndpointSlices and "
        "connection Secrets to the fields that they need. Requires Kubernetes 1.30, and cluster-wide permissions for "
        "the deployer.",
    )
    log: Literal["text", "json"] = Field(
        default="text", description="Log format of the agents: one line of plain text or JSON per event."
    )


class ExporterResources(Resources):
    """Resource requests and limits of the exporter container."""

    container: ClassVar[str] = "an exporter"
    min_memory: ClassVar[str] = "16Mi"


class Exporter(Model):
    """Settings of the `metrics-exporter` sidecar, which serves the Prometheus metrics of a server or Sentinel."""

    enabled: Plain[bool] = Field(
        default=True, description="Whether each server Pod and Sentinel Pod runs the exporter."
    )
    image: Annotated[str, checked(partial(reference_problem, example=EXPORTER_IMAGE))] = Field(
        default=EXPORTER_IMAGE,
        description="Image of redis_exporter, with a tag or digest.",
        examples=[f"registry.example.com/{EXPORTER_IMAGE}"],
    )
    args: Annotated[Sequence[str], AfterValidator(_exporter_args)] = Field(
        default=(),
        description="Command-line flags of the exporter. They override the built-in settings.",
        examples=[["-ping-on-connect"]],
    )
    resources: ExporterResources = Field(
        default=ExporterResources(requests=Amounts(cpu="10m", memory="24Mi"), limits=Amounts(memory="64Mi")),
        description="CPU and memory of each exporter. A value replaces the whole default.",
        examples=[{"requests": {"cpu": "10m", "memory": "24Mi"}, "limits": {"memory": "64Mi"}}],
    )
    security_context: KubernetesObject = Field(
        default={},
        description="Security context of the container. It is merged into the default, which meets the `restricted` "
        "Pod Security Standard.",
        examples=[{"runAsUser": 59000}],
    )


class Persistence(Model):
    """A PVC for each Pod. For servers, it also enables AOF by default, or else Valkey's save points."""

    size: VolumeSize = Field(
        description="Size of each Pod's volume. A larger size expands the volumes in place, and a smaller one replaces "
        "them in a rolling update. Otherwise, a PVC that was expanded with kubectl or by an autoscaler keeps its size.",
        examples=["10Gi"],
    )
    storage_class_name: ObjectName | None = Field(
        default=None,
        description="StorageClass of the volumes. Defaults to the cluster's default class. A change replaces the "
        "volumes in a rolling update.",
        examples=["fast"],
    )
    reclaim_policy: Plain[Literal["Retain", "Delete"]] = Field(
        default="Retain",
        description="Whether `pulumi destroy` keeps the PVCs and their namespace; the value from the last `pulumi "
        "up` applies. `Retain` also keeps the PersistentVolume of a PVC that is replaced.",
        examples=["Retain"],
    )


def _false_as_none(value: object) -> object:
    if value is True:
        fail("must be a map or false; write {size: 1Gi} for volumes")
    if isinstance(value, Mapping) and "enabled" in value:  # The spelling of most Helm charts.
        fail("has no key enabled; write {size: 1Gi} for volumes, or false for none")
    return None if value is False else cast("object", value)


#: The type of a `persistence` key. Its value `false` is stored as None.
OptionalPersistence = Annotated[Persistence | None, BeforeValidator(_false_as_none)]


def _persistence_required(on_volumes: str, in_memory: str) -> str:
    """Return the message for a missing `persistence`, given the lines that spell its two choices."""
    in_memory = in_memory.ljust(len(on_volumes))
    return (
        "is required, unless the instance is a cache with an allkeys-* maxmemory-policy. Add one of these lines:\n"
        f"    {on_volumes}  # On volumes. The data survives the loss of all Pods, as in a power failure.\n"
        f"    {in_memory}  # Only in memory. The data survives the loss of a Pod only if a replica has it."
    )


_PERSISTENCE_REQUIRED = _persistence_required("persistence: {size: 1Gi}", "persistence: false")
_PERSISTENCE_REQUIRED_IN_PYTHON = _persistence_required('"persistence": {"size": "1Gi"},', '"persistence": False,')


class Auth(Model):
    """The password of the `default` user, which applications use, and the rotation of generated passwords."""

    password_secret: Plain[SecretKey | None] = Field(
        default=None,
        description="Existing Secret that contains the password. If omitted, a password is generated and stored in "
        "the Secret `<instance>-auth`.",
        examples=[{"name": "sessions-password", "key": "password"}],
    )
    rotate: ShortString | None = Field(
        default=None,
        description="Any string. A value that the instance has never had makes `pulumi up` replace all "
        "generated passwords without a restart: "
        "those of the system users, that of `default` unless `passwordSecret` is set, and those of the instance's "
        "own Sentinels. The previous passwords stay valid for two more minutes.",
        examples=["2026-11-30"],
    )


class InstanceRollout(Model):
    """Settings for the rolling update of the server Pods."""

    extra_copy: Literal["Preferred", "Required", "Disabled"] = Field(
        default="Preferred",
        description="Whether a rollout first adds a temporary replica to each shard that has fewer than two replicas "
        "and no persisted data, so that a crash during the rollout cannot lose the shard. If there is no room for it, "
        "`Preferred` continues with a warning, and `Required` waits and then fails.",
        examples=["Required"],
    )
    min_ready_s: Annotated[int, between(0, 3600, "must be 0 to 3600 seconds")] = Field(
        default=60,
        description="Seconds for which a new Pod must run without an exit before any shard loses its last old Pod, "
        "0 to 3600. It applies once per rollout, and only if the containers, their configuration or their volumes "
        "change. 0 turns the wait off.",
        examples=[300],
    )


class ComponentSettings(ObjectMetadata, PodSettings):
    """Spec keys that an instance shares with a standalone set of Sentinels."""

    image: Image | None = Field(
        default=None,
        description="Server image, with a tag or digest. Mutually exclusive with `version`.",
        examples=["registry.example.com/valkey/valkey:9.1.5"],
    )
    version: Version | None = Field(
        default=None,
        description='Minor version (`"9.1"`) or release (`"9.1.5"`), in quotes. If both `image` and `version` are '
        f'omitted, defaults to `"{DEFAULT_VERSION}"` (`{image_of(DEFAULT_VERSION)}`).',
        examples=[DEFAULT_VERSION],
    )
    image_registry: Registry | None = Field(
        default=None,
        description="Mirror of Docker Hub, as a host with an optional path. It is the prefix of every image from "
        "Docker Hub, in the Pods of the servers, Sentinels and Jobs. `python` becomes `<prefix>/library/python`.",
        examples=["registry.example.com/docker-hub"],
    )
    networking: Networking = Field(default=Networking(), description="Network settings of the servers and Sentinels.")
    exporter: Exporter = Field(
        default=Exporter(), description="Settings of the metrics exporter in the server Pods and Sentinel Pods."
    )

    def _problems(self) -> Iterator[Problem]:
        """Yield a problem if both `image` and `version` are set."""
        if self.image is not None and self.version is not None:
            yield Problem(("version",), self.version, "image and version are mutually exclusive; remove one")

    @property
    def tls(self) -> Tls | None:
        """Shorthand for `networking.tls`."""
        return self.networking.tls

    @property
    def server_image(self) -> str:
        """The effective server image: `image`, or else the official image of `version` or of the default version."""
        return in_registry(self.image or image_of(self.version or DEFAULT_VERSION), self.image_registry)


class InstanceSettings(ComponentSettings):
    """Spec keys that all topologies share."""

    missing_in_python: ClassVar[Mapping[Path, str]] = {("persistence",): _PERSISTENCE_REQUIRED_IN_PYTHON}

    #: Whether the servers run in cluster mode.
    cluster_mode: ClassVar[bool] = False

    config: Config = Field(
        default={},
        description="Map of `valkey.conf` settings. A value is a string, a number, a boolean (for `yes` and `no`), "
        "or a list of strings for a setting with several entries. See *Server settings*.",
        examples=[{"maxmemory-policy": "allkeys-lru"}],
    )
    workload_type: Plain[Literal["StatefulSet", "Deployment"]] = Field(
        default="StatefulSet",
        description="Kind of workload that runs the servers: one StatefulSet per shard, or one single-Pod Deployment "
        "per member. `Deployment` is for caches: it requires `architecture: cluster` and excludes volumes. "
        "Immutable.",
    )
    modules: Modules | None = Field(
        default=None,
        description="Modules that every server loads at startup, in this order. Their settings, such as "
        "`search.reader-threads`, go under `config`. A change to either replaces the Pods. In a cluster, "
        "valkey-search requires `search.use-coordinator`.",
        examples=[[{"path": "/usr/lib/valkey/libjson.so"}]],
    )
    persistence: Plain[OptionalPersistence] = Field(
        default=None,
        description="A map stores the data on volumes, where it survives the loss of all Pods. With `false`, the data "
        "exists only in the members' memory. Required, except for a cache, whose default is `false`: an instance with "
        "an `allkeys-*` `maxmemory-policy`, or with `workloadType: Deployment`.",
    )
    resources: Resources = Field(
        default=Resources(requests=Amounts(cpu="100m", memory="256Mi"), limits=Amounts(memory="256Mi")),
        description="CPU and memory of each server. A value replaces the whole default: with only `requests`, there "
        "is no limit.",
        examples=[{"requests": {"cpu": "500m", "memory": "1Gi"}, "limits": {"memory": "1Gi"}}],
    )
    auth: Auth = Field(
        default=Auth(),
        description="Client authentication.",
        examples=[{"passwordSecret": {"name": "sessions-password"}}],
    )
    users: Users = Field(
        default=(),
        description="ACL users, in addition to `default`. Changes are applied without a restart.",
        examples=[[{"name": "app", "commands": {"allow": ["@read"]}, "keys": {"readOnly": ["app:*"]}}]],
    )
    connection_secret: ConnectionSecret = Field(
        default=ConnectionSecret(),
        description="Copies of `<instance>-connection`, the Secret with which applications connect as `default`.",
        examples=[{"namespaces": ["shop"]}],
    )
    agent: Agent = Field(
        default=Agent(), description="Settings of the agent sidecar in each server Pod.", examples=[{"log": "json"}]
    )
    monitoring: Monitoring = Field(
        default=Monitoring(),
        description="Objects for the Prometheus Operator and Grafana. All are off by default.",
        examples=[{"podMonitor": True, "prometheusRule": True}],
    )
    backup: Plain[Backup | None] = Field(
        default=None,
        description="Scheduled and on-demand backups to a bucket or a PVC. Adding or changing it replaces no Pod.",
        examples=[{"schedule": "0 3 * * *", "destination": {"s3": {"bucket": "backups"}}}],
    )
    bootstrap: Plain[Bootstrap | None] = Field(
        default=None,
        description="Fills a new instance once, before it is reported Ready: from a backup, an RDB file or a running "
        "server. An instance that has data is refused, unless `inPlace` is set. Clients are locked out until the data "
        "is verified. Afterward, keeping or removing the key changes nothing.",
        examples=[{"backup": {"name": "latest", "s3": {"bucket": "backups", "path": "prod/sessions"}}}],
    )
    standby: Plain[Standby | None] = Field(
        default=None,
        description="Makes the instance a read-only standby of another one, usually in another Kubernetes cluster. "
        "Promotion is never automatic. Not for `architecture: cluster`.",
        examples=[{"source": {"host": "sessions-rw.east.example.com", "tls": {}}}],
    )
    timeout_s: Annotated[int, between(10, 86400, "must be 10 to 86400 seconds")] = Field(
        default=600,
        description="Seconds for which `pulumi up` waits for the instance without progress. The timer restarts "
        "whenever a Pod is replaced or starts, data is loaded or synchronized, or a slot migrates, so the total time "
        "is not limited. The same holds for `bootstrap`.",
        examples=[900],
    )
    restart: ShortString | None = Field(
        default=None,
        description="Arbitrary string, such as a date. Changing it replaces all Pods in a rolling update.",
        examples=["2026-11-30"],
    )
    paused: Plain[bool] = Field(
        default=False,
        description="Stops all Pods and keeps the volumes and all other objects. Remove it to resume with the same "
        "members and data. Requires `persistence`. While paused, `shards`, `replicas`, `slots` and the minor version "
        "cannot change; other changes take effect on resume. `appendonly` cannot be enabled in the run that pauses "
        "the instance.",
    )
    allow_data_loss: Annotated[str | None, BeforeValidator(_consent_codes)] = Field(
        default=None,
        description="Approves one loss of data, such as evicted keys, expired backups or a restore in place. Copy the "
        "value from the refusal that asks for it. The next successful `pulumi up` uses it up, so it approves nothing "
        "if it stays in the spec or returns in a revert. Not allowed in `valkey:defaults`.",
        examples=["evict-keys-1-3fa9c2d1"],
    )
    allow_downtime: Plain[bool] = Field(
        default=False,
        description="Permits `pulumi up` to stop all Pods and start them again, for a change that no rolling update "
        "can make: adding or removing `networking.tls`, a certificate from an untrusted CA, or another "
        "`networking.clusterDomain`. Requires `persistence`, and loses no acknowledged write. With `replicas: 0`, it "
        "also makes a rollout restart each Pod in place, without a temporary replica. The preview reports when it is "
        "required. Set it for that one run, and then remove it.",
    )

    @model_validator(mode="before")
    @classmethod
    def _omit_null_persistence(cls, data: Any) -> Any:
        """Treat a null `persistence` as omitted. An empty YAML key or an unset variable is no decision about data."""
        if not isinstance(data, dict):
            return data
        entries = cast("dict[str, Any]", data)
        return {key: value for key, value in entries.items() if key != "persistence" or value is not None}

    def given_fields(self) -> dict[str, Any]:
        """Return the fields that were passed, with `persistence: false` as it was written."""
        given = super().given_fields()
        if "persistence" in given and self.persistence is None:
            given["persistence"] = False
        return given

    @property
    def evicts_any_key(self) -> bool:
        """Whether `maxmemory-policy` is one of `allkeys-*`, which declares the instance a cache."""
        return str(self.config.get("maxmemory-policy", "")).lower().startswith("allkeys-")

    @property
    def may_stop_pods(self) -> bool:
        """Whether an update may pause the instance and resume it. With `paused`, no Pod starts again."""
        return self.allow_downtime and not self.paused

    @property
    def is_standby(self) -> bool:
        """Whether the instance is the standby of another one."""
        return self.standby is not None and self.standby.enabled

    @property
    def followed_source(self) -> SourceServer | None:
        """The source that the agents may relay: that of a standby, or of a `follow` that began before release 0.10."""
        if self.standby is not None and self.standby.enabled:
            return self.standby.source
        source = self.bootstrap.source if self.bootstrap else None
        may_be_earlier = source is not None and source.follow and source.instance is None and not self.cluster_mode
        return source if may_be_earlier else None

    @property
    def follows_source(self) -> bool:
        """Whether there is a `followed_source`. This is known even if `standby.source` is an Output."""
        return self.is_standby or self.followed_source is not None

    @property
    def awaits_cutover(self) -> bool:
        """Whether the spec has `bootstrap.source.follow`."""
        return self.bootstrap is not None and self.bootstrap.source is not None and self.bootstrap.source.follow

    def directive_problems(self) -> Iterator[Problem]:
        """Yield the problems of Valkey's own directives, with paths below `config`."""
        built_in = {name: str(value) for name, value in self.config.items() if not is_module_setting(name)}
        return validate.check(built_in, self.server_image, cluster=self.cluster_mode, tls=self.tls is not None)

    def _problems(self) -> Iterator[Problem]:
        # The manifests would fail on these mistakes, so no unrelated unknown Output may postpone their rules.
        for problem in until_unresolved(self.directive_problems):
            yield Problem(("config", *problem.path), problem.value, problem.reason)
        if self.bootstrap is not None:
            yield from bootstrap_problems(self.bootstrap, own=self.backup)
        if self.awaits_cutover and self.paused and not self.follows_source:
            yield Problem(("paused",), self.paused, "would stop bootstrap.source.follow; cut over first")
        yield from until_unresolved(self._persistence_problems)
        yield from until_unresolved(self._exposure_problems)
        yield from super()._problems()

    def _persistence_problems(self) -> Iterator[Problem]:
        if "persistence" in self.model_fields_set or self.workload_type == "Deployment":
            return
        if not self.evicts_any_key:
            yield Problem(("persistence",), ABSENT, _PERSISTENCE_REQUIRED)

    def _exposure_problems(self) -> Iterator[Problem]:
        if self.tls is None:
            yield from exposure_problems(self.networking.access, self.annotations)


if TYPE_CHECKING:
    StringInput = pulumi.Input[str]
    ConnectionInput = Connection
else:
    # pydantic cannot resolve the forward references in `pulumi.Input`.
    StringInput = Any
    ConnectionInput = Any


def _namespace(value: Any) -> Any:
    if not isinstance(value, str):
        fail("must be a string")
    if problem := namespace_problem(value):
        fail(problem)
    return value


def _connection(value: object) -> Connection | None:
    return value if value is None or isinstance(value, Connection) else fail("must be a Connection")


class Location(Model):
    """Location of an instance: the arguments that a component takes in addition to the spec."""

    name: Plain[Annotated[str, checked(instance_name_problem)] | None] = Field(
        default=None,
        description="Name of the instance, which prefixes the names of its Kubernetes objects and hosts. Defaults to "
        "the component's resource name. It cannot change later.",
    )
    namespace: Annotated[StringInput, PlainValidator(_namespace)] = Field(
        default=DEFAULT_NAMESPACE,
        description="Namespace of the instance. It must exist when the instance is created, and cannot change later. "
        "The `namespace` of the component's Kubernetes provider, or without one `kubernetes:namespace` in the stack "
        "config, replaces the default.",
    )
    connection: Plain[Annotated[ConnectionInput | None, PlainValidator(_connection)]] = Field(
        default=None,
        description="Connection to Kubernetes. Defaults to that of the component's Kubernetes provider, then to "
        "`kubernetes:kubeconfig` and `kubernetes:context` in the stack config, then to the current context of the "
        "default kubeconfig.",
    )
