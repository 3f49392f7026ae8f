"""The properties of the dynamic resources as typed values, and their comparison. Pure.

A function takes the first of these records that has the fields it reads (ADR 34):

    InstanceRef         where an instance is, and how to connect to it
    SharedInputs        what both `Preflight` and the assignments receive
    AssignmentInputs    what an update of any topology needs
    ClusterInputs       the inputs of `SlotAssignment`, or else `GroupInputs`, those of `PrimaryAssignment`

`CheckInputs` in `instance.py` has the inputs of `Preflight`.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from enum import Enum
from typing import Any

from valkeyctl.dataplane.auth.users import UserSpec
from valkeyctl.dataplane.model import CLIENT_PORT, Address, ExternalAddress, Migration
from valkeyctl.dataplane.sentinel.model import SENTINEL_PORT
from valkeyctl.kube.api.objects import AddedMetadata
from valkeyctl.kube.labels import (
    CLUSTER,
    FAILOVER,
    REPLICA,
    primary_service_name,
    replicas_service_name,
    service_host,
    uri_scheme,
)
from valkeyctl.kube.pods.size import Size
from valkeyctl.kube.records.desired_state import (
    COMPUTED,
    ClusterSection,
    CommonState,
    DesiredCluster,
    DesiredGroup,
    GroupMembers,
    ReplicationSection,
    SecretReference,
    SentinelConfig,
    SourceConfig,
)
from valkeyctl.kube.records.serialization import decode, json_key
from valkeyctl.kube.records.storage import NO_STORAGE, Storage
from valkeyctl.operations.inputs.consent import Consent, Loss, find_consent

Props = Mapping[str, Any]

#: How long a write is retried while the API server does not respond.
WRITE_RETRY_S = 10.0
#: The input that the `check` of an assignment adds for `used_consent`. Its change alone causes no update.
USED_CONSENT = "used_consent"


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
    """Drop the map entries that are None, which Pulumi keeps in some calls and omits in others."""
    if isinstance(value, Mapping):
        items: Mapping[Any, Any] = value  # pyright: ignore[reportUnknownVariableType]
        return {str(k): _normalize(v) for k, v in items.items() if v is not None}
    if isinstance(value, list | tuple):
        return [_normalize(v) for v in value]  # pyright: ignore[reportUnknownVariableType]
    return value


@dataclass(frozen=True)
class InstanceRef:
    """The location of an instance and the settings to connect to it and its servers. The repr omits the kubeconfig."""

    namespace: str
    instance: str
    owner: str = ""
    context: str | None = None
    kubeconfig: str | None = field(default=None, repr=False)
    transport: str = "portForward"
    port: int = CLIENT_PORT
    credentials: SecretReference | None = field(default=None, hash=False)
    added_metadata: AddedMetadata | None = field(default=None, hash=False)


CONNECTION_KEYS = ("context", "kubeconfig", "transport")


def instance_ref_of(props: Props) -> InstanceRef:
    """Return the instance location from a resource's properties."""
    added_metadata = props.get("added_metadata")
    return InstanceRef(
        namespace=str(props.get("namespace") or ""),
        instance=str(props.get("instance") or ""),
        owner=str(props.get("owner") or ""),
        context=props.get("context") or None,
        kubeconfig=props.get("kubeconfig") or None,
        transport=str(props.get("transport") or "portForward"),
        port=int(props.get("port") or CLIENT_PORT),
        credentials=props.get("credentials"),
        added_metadata=None if is_unknown(added_metadata) else added_metadata,
    )


def known_props(props: Props) -> dict[str, Any]:
    """Return the properties that are neither None nor unknown."""
    return {key: value for key, value in props.items() if value is not None and not is_unknown(value)}


def decode_props[RecordT: InstanceRef](kind: type[RecordT], props: Props, **converted: Any) -> RecordT:
    """Decode a resource's properties into the fields of the same names. Raises DecodeError.

    A property that is missing or unknown has its default. `converted` has the values of the fields that have another
    shape in Pulumi's state.
    """
    known = known_props(props)
    location = vars(instance_ref_of(known)) | {"port": known.get("port")}  # The default port depends on the record.
    return replace(decode(kind, known | location | dict.fromkeys(converted)), **converted)


class ExtraCopyMode(Enum):
    """The values of `rollout.extraCopy`."""

    PREFERRED = "Preferred"
    REQUIRED = "Required"
    DISABLED = "Disabled"


ANY = "any"


@dataclass(frozen=True)
class SwitchoverSpec:
    """A request for one switchover.

    `to` is the target ordinal, or None for the best replica. Each new `token` causes one switchover.
    """

    to: int | None
    token: str


@dataclass(frozen=True, kw_only=True)
class ExternalAccess:
    """The Services through which clients outside Kubernetes reach an instance.

    Attributes:
        type: `NodePort` or `LoadBalancer`.
        services: The Services' names without the instance prefix, such as `s0-1` or `rw`.
        ports: The fixed node ports, by the same names.
        domain: The DNS domain in which each Service's name resolves to its address, or "".
        allocate: Whether the Services without a fixed node port get one from Kubernetes.
    """

    type: str
    services: tuple[str, ...]
    ports: Mapping[str, int] = field(default_factory=dict[str, int])
    domain: str = ""
    allocate: bool = True


#: Stands for the namespace, which may be an Output, in a default path. The kubelet expands it in the Job's Pod.
NAMESPACE_REFERENCE = "$(POD_NAMESPACE)"


@dataclass(frozen=True)
class SecretKeyRef:
    """A key of a Secret in the instance's namespace."""

    name: str
    key: str


@dataclass(frozen=True, kw_only=True)
class BucketAccess:
    """The settings with which the Job reads a bucket.

    Attributes:
        variables: The environment variables for `storage_from`.
        secret_variables: Further ones, whose values are in Secrets. Empty with a workload identity.
        ca_bundle: The CA bundle that verifies the endpoint, or None for the public CAs.
    """

    variables: Mapping[str, str]
    secret_variables: Mapping[str, SecretKeyRef] = field(default_factory=dict[str, SecretKeyRef])
    ca_bundle: SecretKeyRef | None = None


@dataclass(frozen=True, kw_only=True)
class BootstrapSpec:
    """The data to fill an instance with: exactly one of `backup`, `rdb` and `source` is set.

    The Job takes its settings from its template. `bucket` and `source` repeat them for the preview.
    The record names Secrets, and contains none.

    Attributes:
        origin: A description that identifies the data, such as "the latest backup in s3://backups/prod/sessions".
        backup: The name of a backup, or "latest".
        any_instance: Whether "latest" may be a backup of another instance, because the spec names its location.
        rdb: The path of an RDB file in the storage.
        location: The URL of the storage, or "" for a source.
        bucket: The storage, or None if it is a PVC or there is none.
        token: `inPlace.token`, or "" if only an empty instance may be filled.
        backup_first: `inPlace.backupFirst`.
        follow: `source.follow`.
        source_instance: `source.instance`, or "".
    """

    origin: str
    backup: str = ""
    any_instance: bool = False
    rdb: str = ""
    source: SourceConfig | None = None
    location: str = ""
    bucket: BucketAccess | None = None
    token: str = ""
    backup_first: bool = True
    follow: bool = False
    source_instance: str = ""

    def in_namespace(self, namespace: str) -> BootstrapSpec:
        """Return a copy in which `NAMESPACE_REFERENCE` is expanded."""

        def expand(text: str) -> str:
            return text.replace(NAMESPACE_REFERENCE, namespace)

        bucket = self.bucket
        if bucket is not None:
            bucket = replace(bucket, variables={name: expand(value) for name, value in bucket.variables.items()})
        source = self.source
        if source is not None and source.server_name:
            source = replace(source, server_name=expand(source.server_name))
        return replace(self, origin=expand(self.origin), location=expand(self.location), bucket=bucket, source=source)


@dataclass(frozen=True, kw_only=True)
class SharedInputs(CommonState, InstanceRef):
    """The inputs of any topology that both the checks and the update read. The fields added here are never published.

    Attributes:
        timeout_s: The seconds for which an update of the instance may make no progress (ADR 3). Pulumi's
            custom timeouts do not reach a dynamic provider.
        consent: The value of `allowDataLoss`. Read it through `consent_to`.
        users: All ACL users except the system users. The agents read them from the ConfigMap with the settings.
        workload_revision: Any string that changes when the Pod templates do.
        may_add_replica: Whether the only member of a shard gets a temporary replica before its Pod is replaced.
        extra_copy: Whether a rollout adds a third member to a shard whose data is only in memory.
        version: The Valkey version according to the image, or "" if it is unknown.
        access: The Services for outside clients, from which an update reads `external`.
        settings: `{"live": {name: value}, "restart": {…}}`. Previews show them, so they must contain no secret.
        size: The CPU and memory of a server, under `requests` and `limits`.
        volumes: The members' volumes, or None to leave them as they are.
    """

    namespace: str = ""
    replicas: int = 0
    timeout_s: float = 600.0
    consent: str = ""
    users: tuple[UserSpec, ...] = ()
    workload_revision: str = ""
    may_add_replica: bool = False
    extra_copy: ExtraCopyMode = ExtraCopyMode.DISABLED
    version: str = ""
    access: ExternalAccess | None = None
    settings: Mapping[str, Mapping[str, str]] | None = None
    size: Size = field(default_factory=dict[str, Mapping[str, str]])
    volumes: Storage | None = None

    @property
    def ref(self) -> InstanceRef:
        """The instance's location."""
        return instance_ref_of(vars(self))

    def consent_after(self, used_serial: int, loss: Loss, subject: str = "") -> Consent:
        """Return the consent to `loss` among the codes that are newer than `used_serial`. See `consent_to`."""
        return find_consent(loss, (self.owner, self.namespace, self.instance, subject), self.consent, used_serial)

    @property
    def eviction_subject(self) -> str:
        """The inputs that decide how many keys an update evicts, as the subject of the consent to that."""
        settings = self.live_settings
        return f"{self.shards} {settings.get('maxmemory')} {settings.get('maxmemory-policy')}"

    @property
    def storage(self) -> Storage:
        """`volumes`, or no volumes if the property is missing."""
        return self.volumes or NO_STORAGE

    @property
    def live_settings(self) -> Mapping[str, str]:
        """The directives that every running server must have, in the form that `CONFIG GET` returns."""
        return (self.settings or {}).get("live") or {}


@dataclass(frozen=True)
class PreviousBootstrap:
    """The bootstraps of earlier updates, according to Pulumi's state.

    Attributes:
        requested: The origin in the `bootstrap` key of the last successful update, or "".
        completed: The origin of the complete bootstrap, or "".
        tokens: The tokens of the finished restores in place.
        follows: Whether that key had `source.follow`.
        source_instance: Its `source.instance`, or "".
    """

    requested: str = ""
    completed: str = ""
    tokens: tuple[str, ...] = ()
    follows: bool = False
    source_instance: str = ""


@dataclass(frozen=True, kw_only=True)
class AssignmentInputs(SharedInputs):
    """The inputs that `SlotAssignment` and `PrimaryAssignment` have in common.

    Attributes:
        memory_limit: The memory limit of a server in bytes, or None.
        modules: The paths of the modules that every server must have loaded.
        rotate: The value of `auth.rotate`. A new one causes an update, which writes the connection Secrets.
        backup_location: The URL of `backup.destination`, or "" without `backup`.
        min_ready_s: The seconds for which changed containers must run before a shard loses its last old Pod.
        bootstrap: The data with which to fill the instance once.
        relies_on_policy: Whether the instance has a cluster bus that only its NetworkPolicy protects.
        used_consent: The highest serial number of `allowDataLoss` that earlier updates have used up.
    """

    memory_limit: int | None = None
    modules: Sequence[str] = ()
    rotate: str = ""
    backup_location: str = ""
    min_ready_s: int = 0
    bootstrap: BootstrapSpec | None = None
    relies_on_policy: bool = False
    previous_bootstrap: PreviousBootstrap = field(default=PreviousBootstrap(), metadata=COMPUTED)
    used_consent: int = field(default=0, metadata=COMPUTED)

    def consent_to(self, loss: Loss, subject: str = "") -> Consent:
        """Return whether the spec approves `loss`, and the line that would.

        `subject` identifies the change, so that the line approves no other. It must stay the same in a resumed update.
        """
        return self.consent_after(self.used_consent, loss, subject)

    @property
    def announces_pod_names(self) -> bool:
        """Whether clients connect to the Pods' host names. Lettuce and valkey-glide do so in any cluster."""
        return not self.external_members


@dataclass(frozen=True, kw_only=True)
class ClusterInputs(AssignmentInputs, DesiredCluster):
    """The inputs of `SlotAssignment`.

    Attributes:
        code_version: The value of `CODE_ANNOTATION` in the Pod templates.
        migration: The slot migration settings.
        prefer_ordinal_zero: Whether to prefer ordinal 0 among equally well spread placements.
        parallel_shards: The number of shards whose Pods a rollout replaces at the same time, or None for the default.
        layout_changed: Whether the layout has changed since the cluster was last Ready.
        maxmemory_raised: Whether `maxmemory` has been raised since the cluster was last Ready.
    """

    code_version: str = ""
    migration: Migration = field(default_factory=Migration)
    prefer_ordinal_zero: bool = False
    parallel_shards: int | None = None
    layout_changed: bool = field(default=False, metadata=COMPUTED)
    maxmemory_raised: bool = field(default=False, metadata=COMPUTED)


@dataclass(frozen=True, kw_only=True)
class GroupInputs(AssignmentInputs, DesiredGroup):
    """The inputs of `PrimaryAssignment`.

    Attributes:
        switchover: The requested switchover. Mutually exclusive with `replication.primary_ordinal`.
        promotion_token: The value of `standby.promotionToken`, or "".
        previous_sentinel_config: The previous Sentinels according to Pulumi's state.
        previous_source: The source that the instance replicated according to Pulumi's state.
        previous_switchover: The token of the switchover that is done according to Pulumi's state, or "".
    """

    switchover: SwitchoverSpec | None = None
    promotion_token: str = ""
    previous_sentinel_config: SentinelConfig | None = field(default=None, metadata=COMPUTED)
    previous_source: SourceConfig | None = field(default=None, metadata=COMPUTED)
    previous_switchover: str = field(default="", metadata=COMPUTED)

    @property
    def announces_pod_names(self) -> bool:
        """Whether clients connect to the Pods' host names, which only the Sentinels give them."""
        return self.replication.monitored_by is not None and not self.external_members

    @property
    def group(self) -> GroupMembers:
        """The addresses of the desired members."""
        return self.members_in(self.namespace, self.instance)


@dataclass(frozen=True, kw_only=True)
class SentinelInputs(InstanceRef):
    """The inputs of `SentinelMonitor`: the desired state of the Sentinel Pods. See also `SharedInputs`.

    Attributes:
        set_name: The name of the StatefulSet, whose update strategy must be `OnDelete`.
        paused: Whether the set is scaled to zero, in which case nothing is awaited.
    """

    instance: str = ""
    set_name: str
    replicas: int
    port: int = SENTINEL_PORT
    timeout_s: float = 600.0
    workload_revision: str = ""
    paused: bool = False
    volumes: Storage | None = None


def keys_of(*records: type[Any]) -> tuple[str, ...]:
    """Return the input names of the fields of the dataclasses `records`. A computed field is no input."""
    inputs = (field for record in records for field in fields(record) if field.metadata != COMPUTED)
    return tuple(dict.fromkeys(map(json_key, inputs)))


def input_keys() -> tuple[str, ...]:
    """Return the inputs of `SlotAssignment` and `PrimaryAssignment`. A change of any of them requires an update."""
    return keys_of(ClusterInputs, ClusterSection, GroupInputs, ReplicationSection)


def decode_inputs[InputsT: SharedInputs](kind: type[InputsT], props: Props, **converted: Any) -> InputsT:
    """Decode an instance's properties like `decode_props`, and fill the section of its topology. Raises DecodeError."""
    known = _normalize(known_props(props))
    architecture = known.get("architecture", CLUSTER)
    # The properties are flat, so each section reads its fields from the same map.
    section: Props = {}
    if architecture in (REPLICA, FAILOVER):
        sentinel = {"namespace": known.get("namespace"), **known["sentinel"]} if known.get("sentinel") else None
        section = {"replication": {**known, "sentinel": sentinel}}
    elif architecture == CLUSTER and known.keys() & {"shards", "layout"}:  # A new resource has no old properties.
        section = {"cluster": {"layout": {}, **known}}
    return decode_props(kind, known | section, **converted)


def parse_inputs(props: Props, olds: Props | None = None) -> ClusterInputs | GroupInputs:
    """Parse the properties of an assignment of any topology.

    `olds` are the resource's previous outputs. Raises DecodeError if a property has the wrong type.
    """
    if props.get("architecture") in (REPLICA, FAILOVER):
        return parse_group_inputs(props, olds)
    return parse_cluster_inputs(props, olds)


def parse_cluster_inputs(props: Props, olds: Props | None = None) -> ClusterInputs:
    """Parse the properties of `SlotAssignment`. See `parse_inputs`."""
    return _parse_assignment(ClusterInputs, props, known_props(olds or {}))


def parse_group_inputs(props: Props, olds: Props | None = None) -> GroupInputs:
    """Parse the properties of `PrimaryAssignment`. See `parse_inputs`."""
    olds = known_props(olds or {})
    previous_switchover = None if olds.get("paused") else _parse_switchover(olds)
    return _parse_assignment(
        GroupInputs,
        props,
        olds,
        switchover=_parse_switchover(known_props(props)),
        previous_switchover=previous_switchover.token if previous_switchover else "",
        previous_sentinel_config=parse_sentinel_config(olds.get("sentinel"), instance_ref_of(olds).namespace),
        previous_source=decode(SourceConfig, olds["source"]) if olds.get("source") else None,
    )


def _parse_assignment[AssignmentT: AssignmentInputs](
    kind: type[AssignmentT], props: Props, olds: Props, **converted: Any
) -> AssignmentT:
    decoded = decode_inputs(kind, {key: props.get(key) for key in (*input_keys(), "layout", USED_CONSENT)}, **converted)
    namespace = decoded.namespace
    requested: Props = olds.get("bootstrap") or {}
    return replace(
        decoded,
        bootstrap=decoded.bootstrap and decoded.bootstrap.in_namespace(namespace),
        backup_location=decoded.backup_location.replace(NAMESPACE_REFERENCE, namespace),
        previous_bootstrap=PreviousBootstrap(
            requested=requested.get("origin", "").replace(NAMESPACE_REFERENCE, namespace),
            completed=str(olds.get("bootstrapped") or ""),
            tokens=tuple(olds.get("restore_tokens") or ()),
            follows=bool(requested.get("follow")),
            source_instance=str(requested.get("source_instance") or ""),
        ),
    )


def parse_sentinel_config(sentinel: Props | None, namespace: str) -> SentinelConfig | None:
    """Parse a `sentinel` property, or return None if it is empty. `namespace` is the default for the Sentinels."""
    return decode(SentinelConfig, {"namespace": namespace, **_normalize(sentinel)}) if sentinel else None


def _parse_switchover(props: Props) -> SwitchoverSpec | None:
    """Return the requested switchover, if any. Pulumi passes numbers as floats, so `to` may be "1", 1 or 1.0."""
    value: Props = props.get("switchover") or {}
    if not value.get("token"):
        return None
    to = value.get("to", ANY)
    return SwitchoverSpec(None if to in (None, ANY) else int(float(to)), str(value["token"]))


def endpoint_outputs(desired: AssignmentInputs) -> dict[str, Any]:
    """Return the outputs that do not depend on running Pods: the endpoints.

    A replication group also has `primary`, the URI for writes, and `replicas`, the one for reads. `sentinels` and
    `primaryName` are for Sentinel-aware clients. `external` has an entry for each Service for outside clients.
    """
    instance = desired.instance
    port = desired.port
    credentials = desired.credentials or {}
    scheme = uri_scheme(tls=bool(credentials.get("tls")))

    def host(service: str) -> str:
        return service_host(service, desired.namespace, desired.cluster_domain)

    def uri(service: str) -> str:
        return f"{scheme}://{host(service)}:{port}"

    group = desired.replication if isinstance(desired, GroupInputs) else None
    service = instance if group is None else primary_service_name(instance)
    endpoints: dict[str, Any] = {"host": host(service), "port": port, "uri": uri(service)}
    if group is not None:
        endpoints |= {"primary": uri(service), "replicas": uri(replicas_service_name(instance))}
        if group.sentinel is not None:
            endpoints |= {"sentinels": list(group.sentinel.hosts), "primaryName": group.sentinel.name}
    if desired.external is not None:
        endpoints["external"] = {name: _external_output(address, scheme) for name, address in desired.external.items()}
    return {"endpoints": endpoints}


def _external_output(address: ExternalAddress, scheme: str) -> dict[str, Any]:
    """Return `host`, `port` and `uri`. A node port without a DNS name has only `port`, because any node serves it."""
    if not address.host:
        return {"port": address.port}
    return {"host": address.host, "port": address.port, "uri": f"{scheme}://{Address(address.host, address.port)}"}


def owners(olds: Props, news: Props, limit: int = 8) -> list[str]:
    """Return the current owner and up to `limit` former ones, so that a renamed stack still owns its objects."""
    previous: Mapping[str, None] = dict.fromkeys(
        str(owner)
        for owner in (
            *(news.get("former_owners") or []),
            olds.get("owner"),
            *(olds.get("former_owners") or []),
        )
        if owner and owner != news.get("owner") and not is_unknown(owner)
    )
    return [str(news.get("owner") or ""), *list(previous)[:limit]]
