"""The inputs of `Preflight` as a typed record, and the change between two of them that its checks and steps receive."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from functools import cached_property
from typing import Any, NamedTuple

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import (
    CLUSTER,
    FAILOVER,
    REPLICA,
    SENTINEL,
    SHARD_LABEL,
    VERSION_LABEL,
    WorkloadKind,
    desired_state_name,
    primary_lease_name,
    primary_service_name,
    replicas_service_name,
    status_name,
)
from valkeyctl.kube.ownership import ObjectRef, check_ownership
from valkeyctl.kube.pods.discovery import MemberDiscovery, SentinelDiscovery
from valkeyctl.kube.pods.size import server_container, size_of
from valkeyctl.kube.records.desired_state import (
    ConnectionSecretSpec,
    ReplicationSection,
    SecretReference,
    SentinelConfig,
    SourceConfig,
)
from valkeyctl.kube.records.serialization import JSON_KEY
from valkeyctl.kube.records.status import InstanceStatus, read_status
from valkeyctl.kube.records.storage import NO_STORAGE, Storage, storage_from
from valkeyctl.kube.secrets import is_pod_running, running_servers
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import (
    WRITE_RETRY_S,
    AssignmentInputs,
    InstanceInputs,
    Props,
    decode_props,
    instance_ref_of,
    is_unknown,
    known_props,
    owners,
    parse_sentinel_config,
)
from valkeyctl.operations.inputs.session import kube_client


class PodTemplate(NamedTuple):
    """The Pod template of the StatefulSet `workload`, in API format. `key` is the parent of its spec keys, or ""."""

    workload: str
    key: str
    template: Mapping[str, Any]

    def spec_key(self, name: str) -> str:
        """Return the full path of one of the template's spec keys, such as `sentinel.volumes`."""
        return f"{self.key}.{name}" if self.key else name


@dataclass(frozen=True)
class TlsInputs:
    """The certificate of an instance or a set of Sentinels.

    Attributes:
        issuer: The issuer from which cert-manager gets it, if any.
        members: The host names that it must cover, without the namespace and `cluster_domain`.
        services: The host names that clients may use, in the same form.
        external: The complete names for clients outside Kubernetes.
    """

    secret_name: str = field(metadata={JSON_KEY: "secretName"})
    issuer: Mapping[str, str] | None = field(default=None, metadata={JSON_KEY: "issuerRef"})
    cluster_domain: str | None = field(default=None, metadata={JSON_KEY: "clusterDomain"})
    members: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    external: tuple[str, ...] = ()


@dataclass(frozen=True)
class StartInputs:
    """What only a restart of a server changes.

    Attributes:
        modules: The path and the arguments of each module.
        lacks_modules: Whether the dry-run Job cannot load the instance's modules. It then skips the users.
    """

    image: str
    settings: Mapping[str, str] = field(default_factory=dict[str, str])
    modules: Sequence[Sequence[str]] = ()
    lacks_modules: bool = False


@dataclass(frozen=True, kw_only=True)
class PreflightInputs(InstanceInputs):
    """The properties of `Preflight`. `Downtime` and `IssuedCertificate` have a subset.

    A property that is missing, as in the state of an earlier release, or unknown has its default.

    Attributes:
        unknown: The names of the properties that are unknown in this preview.
        former_owners: The previous names of a renamed stack.
        objects: The Kubernetes objects that the instance writes. A name may be unknown.
        architecture: `sentinel` means a standalone set of Sentinels, which skips the checks and steps for servers.
        pod_templates: One for each kind of Pod, which the API server validates in a dry run.
        job_templates: The same for each CronJob, with its spec as the template. Only `check` receives them.
        shards: None unless this is a cluster.
        persistent: Whether the servers keep their data on the volumes when they stop.
        settings: The live settings. A change of them, or of `users`, is tested on a running server of the same minor
            version before it is written.
        start: None if an official image runs with the defaults. If it changes, or no running server can test the
            live settings, a temporary server tests the image and all settings.
        dry_run_placement: The scheduling fields of that server's Pod. A change causes no dry run.
        client_secret: The applications' password.
        sentinel_image: The image of the instance's own Sentinels, if a temporary server must test it, with
            `sentinel_placement`. The property `sentinel_start` has both.
        sentinel_storage: The volumes of the instance's own Sentinels, or None if it has no Sentinels of its own.
        credentials_until_downtime: The credentials that the running servers accept, if the update has a downtime.
        lost: Whether a refresh has found the instance lost, and so removed its objects from the state. Only the outputs
            of an instance with servers have it.
    """

    unknown: frozenset[str] = frozenset()
    former_owners: tuple[str, ...] = ()
    architecture: str = CLUSTER
    objects: tuple[ObjectRef, ...] = ()
    pod_templates: tuple[PodTemplate, ...] = ()
    job_templates: tuple[PodTemplate, ...] = ()
    shards: int | None = None
    slots: Mapping[str, str] | None = None
    replicas: int = 0
    paused: bool = False
    storage: Storage = NO_STORAGE
    persistent: bool | None = None
    settings: Mapping[str, str] = field(default_factory=dict[str, str])
    start: StartInputs | None = None
    dry_run_placement: Mapping[str, Any] = field(default_factory=dict[str, Any])
    client_secret: SecretReference | None = None
    connection_secrets: tuple[ConnectionSecretSpec, ...] = ()
    tls: TlsInputs | None = None
    cluster_domain: str | None = None
    source: SourceConfig | None = None
    has_bootstrap: bool = False
    sentinels: SentinelConfig | None = None
    sentinel_storage: Storage | None = None
    sentinel_image: str = ""
    sentinel_placement: Mapping[str, Any] = field(default_factory=dict[str, Any])
    allow_downtime: bool = False
    credentials_until_downtime: SecretReference | None = None
    mutations: Mapping[str, Any] = field(default_factory=dict[str, Any])
    lost: bool | None = None

    @property
    def api(self) -> Api:
        """The Kubernetes client, without retries."""
        return kube_client(self)

    @property
    def retrying_api(self) -> Api:
        """The Kubernetes client for a step that writes, which outlasts a brief outage of the API server."""
        return kube_client(self, retry_s=WRITE_RETRY_S)

    @property
    def discovery(self) -> MemberDiscovery:
        """The discovery of the server Pods and their workloads."""
        return MemberDiscovery(self.api, self.namespace, self.instance, self.port)

    @property
    def owners(self) -> tuple[str, ...]:
        """The current owner, followed by the former ones."""
        return (self.owner, *self.former_owners)

    @property
    def has_servers(self) -> bool:
        """Whether this is an instance with servers, as opposed to a standalone set of Sentinels."""
        return self.architecture != SENTINEL

    @property
    def is_replication_group(self) -> bool:
        """Whether the topology is `replica` or `failover`."""
        return self.architecture in (REPLICA, FAILOVER)

    @property
    def claims(self) -> list[ObjectRef]:
        """The instance's PVCs."""
        return [item for item in self.objects if item.kind == "PersistentVolumeClaim"]

    @property
    def pod_labels(self) -> dict[str, str]:
        """The labels of the first Pod template, with `podLabels`, and without those that mark a member."""
        labels = self.pod_templates[0].template["metadata"]["labels"] if self.pod_templates else {}
        return {key: value for key, value in labels.items() if key not in (SHARD_LABEL, VERSION_LABEL)}

    @property
    def workload_kind(self) -> WorkloadKind:
        """The kind of the servers' workloads."""
        return WorkloadKind.DEPLOYMENT if self.names_of(WorkloadKind.DEPLOYMENT) else WorkloadKind.STATEFULSET

    @property
    def desired(self) -> AssignmentInputs:
        """The inputs of the assignment, as far as the plan of an update depends on them."""
        template = dict(self.pod_templates[0].template) if self.pod_templates else {}
        return AssignmentInputs(
            **{shared.name: getattr(self, shared.name) for shared in fields(InstanceInputs)},
            shards=self.shards or 1,
            replicas=self.replicas,
            cluster_domain=self.cluster_domain,
            persistent=bool(self.persistent),
            volumes=self.storage,
            size=size_of(server_container(template)),
            replication=ReplicationSection(source=self.source) if self.is_replication_group else None,
        )

    def names_of(self, kind: str) -> set[str]:
        """Return the names of the instance's objects of one kind."""
        return {item.name for item in self.objects if item.kind == kind}

    def read_status(self) -> InstanceStatus | None:
        """Return the instance's status, or None if it has none. Raises KubeError."""
        return read_status(self.api, self.namespace, self.instance)


def parse_preflight(props: Props) -> PreflightInputs:
    """Parse the inputs or outputs of `Preflight`, of this or an earlier release. Raises DecodeError."""
    known = known_props(props)
    sentinel_start = known.get("sentinel_start", {})
    return decode_props(
        PreflightInputs,
        known,
        unknown=frozenset(key for key, value in props.items() if is_unknown(value)),
        objects=tuple(ObjectRef(o["apiVersion"], o["kind"], o["name"]) for o in props.get("objects") or ()),
        pod_templates=_templates(known.get("pod_templates")),
        job_templates=_templates(known.get("job_templates")),
        storage=storage_from(known.get("storage")),
        dry_run_placement=_with_integers(known.get("dry_run_placement")),
        sentinels=parse_sentinel_config(known.get("sentinels"), instance_ref_of(known).namespace),
        sentinel_storage=storage_from(known["sentinel_storage"]) if "sentinel_storage" in known else None,
        sentinel_image=sentinel_start.get("image", ""),
        sentinel_placement=_with_integers(sentinel_start.get("placement")),
        mutations=known.get("mutations", {}),
    )


def preflight_keys() -> tuple[str, ...]:
    """Return the properties that `parse_preflight` reads."""
    return (*(one.name for one in fields(PreflightInputs)), "sentinel_start")


def _templates(text: str | None) -> tuple[PodTemplate, ...]:
    return tuple(PodTemplate(*entry) for entry in json.loads(text or "[]"))


def _with_integers(spec: Mapping[str, Any] | None) -> dict[str, Any]:
    """Convert the numbers in Pod spec fields to integers. Pulumi passes floats, which the API server rejects."""
    return json.loads(json.dumps(spec or {}), parse_float=lambda text: int(float(text)))


@dataclass(frozen=True, eq=False)
class Change:
    """One call of a provider: the previous and the desired inputs, and what exists. Reads raise KubeError.

    Attributes:
        old: The previous properties. They have their defaults if `is_new` is set.
        is_new: Whether Pulumi has passed no previous properties. The instance may exist nevertheless.
        is_planning: Whether this is `check`, after which the same run may still create a missing Secret or namespace.
        is_in_state: Whether Pulumi's state has the resource, which makes a creation a replacement (`--replace`).
    """

    old: PreflightInputs
    new: PreflightInputs
    engine: Engine
    is_new: bool
    is_planning: bool = False
    is_in_state: bool = False

    @classmethod
    def of(cls, olds: Props, news: Props, engine: Engine, *, is_in_state: bool = False) -> Change:
        """Parse the properties. The owners in `olds` become former owners. Raises DecodeError."""
        new = parse_preflight({**news, "former_owners": owners(olds, news)[1:]})
        return cls(parse_preflight(olds), new, engine, is_new=not olds, is_in_state=is_in_state)

    def report_missing(self, error: ValkeyctlError) -> None:
        """Raise the error about a missing object. In `check`, only warn, because the program may create it first."""
        if not self.is_planning:
            raise error
        where = f"{error.where}: " if error.where else ""
        self.engine.warn(f"{where}{error.problem}. `pulumi up` fails unless the program creates it first.")

    @property
    def as_pause(self) -> PreflightInputs:
        """`new`, but as a pause of the running servers if the update has a downtime."""
        credentials = self.new.credentials_until_downtime
        return replace(self.new, paused=True, credentials=credentials) if credentials else self.new

    @cached_property
    def found(self) -> Mapping[ObjectRef, Object]:
        """The metadata of the instance's existing objects. Raises OwnershipError if any has another owner."""
        new = self.new
        name = self.new.instance
        wanted = list(self.new.objects)
        if new.has_servers:
            wanted.append(ObjectRef("v1", "ConfigMap", status_name(name)))
            wanted.append(ObjectRef("v1", "ConfigMap", desired_state_name(name)))
            wanted.append(ObjectRef("coordination.k8s.io/v1", "Lease", name))
        if new.is_replication_group:
            wanted.append(ObjectRef("coordination.k8s.io/v1", "Lease", primary_lease_name(name)))
            services = primary_service_name(name), replicas_service_name(name)
            wanted += [ObjectRef("discovery.k8s.io/v1", "EndpointSlice", service) for service in services]
        return check_ownership(new.api, new.namespace, wanted, new.owners)

    @cached_property
    def running(self) -> Sequence[Object]:
        """The running server Pods, or the running Sentinel Pods of a standalone set."""
        new = self.new
        if new.has_servers:
            return running_servers(new.api, new.namespace, new.instance)
        return list(filter(is_pod_running, SentinelDiscovery(new.api, new.namespace, new.instance).pods()))
