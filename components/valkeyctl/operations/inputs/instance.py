"""The inputs of `Preflight`. Pure. `props.py` has those of the assignments."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from valkeyctl.kube.labels import (
    FAILOVER,
    REPLICA,
    SENTINEL,
    SHARD_LABEL,
    VERSION_LABEL,
    WorkloadKind,
    sentinel_set_name,
)
from valkeyctl.kube.ownership import ObjectRef
from valkeyctl.kube.records.desired_state import COMPUTED, DesiredState, SecretReference
from valkeyctl.kube.records.serialization import JSON_KEY
from valkeyctl.kube.records.storage import Storage
from valkeyctl.operations.inputs.props import SharedInputs
from valkeyctl.operations.inputs.retention import RetentionInputs


class PodTemplate(NamedTuple):
    """The Pod template of the StatefulSet `workload`, in API format. `key` is the parent of its spec keys, or ""."""

    workload: str
    key: str
    template: Mapping[str, Any]

    def spec_key(self, name: str) -> str:
        """Return the full path of one of the template's spec keys, such as `sentinel.volumes`."""
        return f"{self.key}.{name}" if self.key else name


@dataclass(frozen=True, kw_only=True)
class GeneratedInputs:
    """The settings of a generated certificate.

    Attributes:
        rotate: The token that replaces the certificates. `rotate_ca` also replaces the CA.
        overlap_s: Seconds for which the client certificates of a replaced CA stay valid.
        shared_sentinels: The set of Sentinels whose CA signs the certificates, or None if the instance has its own.
        certificate_user: The field by which a certificate logs in: `CN`, `URI` or "".
        certificate_users: The users that log in by it.
        clients: The connection Secrets that get a certificate, each with the user as whom it logs in, or "".
    """

    rotate: str | None = None
    rotate_ca: str | None = None
    overlap_s: int = 0
    shared_sentinels: str | None = None
    certificate_user: str = ""
    certificate_users: tuple[str, ...] = ()
    clients: Mapping[str, str] = field(default_factory=dict[str, str])


@dataclass(frozen=True)
class ClientCaInputs:
    """The key of a Secret or a ConfigMap that has CAs of clients."""

    kind: str
    name: str
    key: str


@dataclass(frozen=True)
class TlsInputs:
    """The certificate of an instance or a set of Sentinels.

    Attributes:
        issuer: The issuer from which cert-manager gets it, if any.
        members: The host names that it must cover, without the namespace and `cluster_domain`.
        services: The host names that clients may use, in the same form.
        external: The complete names for clients outside Kubernetes.
        generated: The settings with which `pulumi up` generates it, if it does.
        client_cas: The further CAs that are trusted for clients, if any.
    """

    secret_name: str = field(metadata={JSON_KEY: "secretName"})
    issuer: Mapping[str, str] | None = field(default=None, metadata={JSON_KEY: "issuerRef"})
    cluster_domain: str | None = field(default=None, metadata={JSON_KEY: "clusterDomain"})
    members: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    external: tuple[str, ...] = ()
    generated: GeneratedInputs | None = None
    client_cas: tuple[ClientCaInputs, ...] | None = None

    @property
    def is_provided(self) -> bool:
        """Whether the user maintains the Secret. Otherwise the update adds any missing names after `Preflight`."""
        return self.issuer is None and self.generated is None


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


@dataclass(frozen=True)
class SentinelStart:
    """The image of a set of Sentinels, and the scheduling fields of the Pod that tests it."""

    image: str
    placement: Mapping[str, Any]


@dataclass(frozen=True, order=True)
class PendingObject:
    """A Kubernetes object that the program creates before the instance. `namespace` is "" if it is cluster-scoped."""

    kind: str
    name: str
    namespace: str = ""


@dataclass(frozen=True, kw_only=True)
class CheckInputs(SharedInputs, DesiredState):
    """The inputs of `Preflight`. One resource type serves all topologies, so the record may have either section.

    A property that is missing, as in the state of an earlier release, or unknown has its default. The
    `architecture` `sentinel` means a standalone set of Sentinels, which skips the checks and steps for servers.

    Attributes:
        unknown: The names of the properties that are unknown in this preview.
        former_owners: The previous names of a renamed stack.
        component_names: The component's resource name, then those in its aliases. Empty for only `name_argument`.
        objects: The Kubernetes objects that the instance writes. A name may be unknown.
        pending_objects: The dependencies of the instance that this preview plans to create. Only `check` receives them.
        pod_templates: One for each kind of Pod, which the API server validates in a dry run.
        job_templates: The same for each CronJob, with its spec as the template. Only `check` receives them.
        open_ingress: The keys of `networking.policy` whose ports are open to every source. Only `check` receives them.
        start: None if an official image runs with the defaults. If it changes, or no running server can test the
            live settings, a temporary server tests the image and all settings.
        modules: The paths of the servers' modules.
        agent_image: None if the tag of `agent.image` shows its Python. If it changes, a temporary Pod tests the image.
        dry_run_placement: The scheduling fields of those temporary Pods. A change causes no dry run.
        client_secret: The applications' password.
        restore_token: `bootstrap.inPlace.token`, or "".
        retention: The retention of backups. Without `backup`, `check` keeps the previous one.
        sentinel_start: None unless a temporary server must test the image of the instance's own Sentinels.
        sentinel_storage: The volumes of the instance's own Sentinels, or None if it has no Sentinels of its own.
        credentials_until_downtime: The credentials that the running servers accept, if the update has a downtime.
        reverts: How often manual changes to each object were reverted. See `steps.manual_changes`.
        spec_digest: A hash of the whole spec and of the release, or "" if it is unknown. Its change alone causes no
            update.
        lost: Whether a refresh has found the instance lost, and so removed its objects from the state. Only the outputs
            of an instance with servers have it.
    """

    unknown: frozenset[str] = field(default=frozenset(), metadata=COMPUTED)
    former_owners: tuple[str, ...] = ()
    component_names: tuple[str, ...] = ()
    objects: tuple[ObjectRef, ...] = ()
    pending_objects: tuple[PendingObject, ...] = ()
    pod_templates: tuple[PodTemplate, ...] = ()
    job_templates: tuple[PodTemplate, ...] = ()
    open_ingress: tuple[str, ...] = ()
    start: StartInputs | None = None
    modules: Sequence[str] = ()
    agent_image: str | None = None
    dry_run_placement: Mapping[str, Any] = field(default_factory=dict[str, Any])
    client_secret: SecretReference | None = None
    tls: TlsInputs | None = None
    has_bootstrap: bool = False
    restore_token: str = ""
    retention: RetentionInputs | None = None
    sentinel_storage: Storage | None = None
    sentinel_start: SentinelStart | None = None
    allow_downtime: bool = False
    credentials_until_downtime: SecretReference | None = None
    mutations: Mapping[str, Any] = field(default_factory=dict[str, Any])
    reverts: Mapping[str, str] = field(default_factory=dict[str, str])
    spec_digest: str = ""
    lost: bool | None = None

    @property
    def owners(self) -> tuple[str, ...]:
        """The current owner, followed by the former ones."""
        return (self.owner, *self.former_owners)

    @property
    def has_servers(self) -> bool:
        """Whether this is an instance with servers, as opposed to a standalone set of Sentinels."""
        return self.architecture != SENTINEL

    @property
    def name_argument(self) -> str:
        """The component's argument `name`. For a set of Sentinels, `instance` adds a suffix to it."""
        return self.instance if self.has_servers else self.instance.removesuffix(sentinel_set_name(""))

    @property
    def is_replication_group(self) -> bool:
        """Whether the topology is `replica` or `failover`."""
        return self.architecture in (REPLICA, FAILOVER)

    @property
    def cluster_shards(self) -> int | None:
        """The number of shards, or None unless this is a cluster."""
        return None if self.cluster is None else self.shards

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

    def names_of(self, kind: str) -> set[str]:
        """Return the names of the instance's objects of one kind."""
        return {item.name for item in self.objects if item.kind == kind}
