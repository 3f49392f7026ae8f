# Generated from the argument models by `make docs`. Do not edit.
"""The argument models, each with a typed dict of the same keys: `Persistence` and `PersistenceDict`.

Both accept Outputs. The fields of a model have plain types, so type checkers see a subclass whose constructor takes the
keys of the typed dict. At run time, the name is the model itself.
"""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, Required, TypedDict, Unpack

from pulumi import Input

from valkeyctl.providers import Connection

from .args import (
    access,
    cluster,
    instance,
    modules,
    monitoring,
    networking,
    pod,
    replication,
    resources,
    scheduling,
    sentinel,
    standby,
    users,
    validation,
)
from .args.jobs import backup, bootstrap
from .args.networking import tls

__all__ = [
    "S3",
    "Access",
    "AccessDict",
    "Agent",
    "AgentDict",
    "AgentResources",
    "AgentResourcesDict",
    "Amounts",
    "AmountsDict",
    "ApiServerEgress",
    "ApiServerEgressDict",
    "Auth",
    "AuthDict",
    "AutomaticFailover",
    "AutomaticFailoverDict",
    "Azure",
    "AzureCredentials",
    "AzureCredentialsDict",
    "AzureDict",
    "Backup",
    "BackupDict",
    "BackupVerification",
    "BackupVerificationDict",
    "Bootstrap",
    "BootstrapBackup",
    "BootstrapBackupDict",
    "BootstrapDict",
    "BootstrapRdb",
    "BootstrapRdbDict",
    "CaSecret",
    "CaSecretDict",
    "Certificate",
    "CertificateDict",
    "ClientAuth",
    "ClientAuthDict",
    "ClientCa",
    "ClientCaDict",
    "ClusterArgs",
    "ClusterArgsDict",
    "ConnectionSecret",
    "ConnectionSecretDict",
    "Destination",
    "DestinationDict",
    "Exporter",
    "ExporterDict",
    "ExporterResources",
    "ExporterResourcesDict",
    "FailoverArgs",
    "FailoverArgsDict",
    "Gcs",
    "GcsCredentials",
    "GcsCredentialsDict",
    "GcsDict",
    "Generate",
    "GenerateDict",
    "Hostnames",
    "HostnamesDict",
    "ImagePullSecret",
    "ImagePullSecretDict",
    "InPlace",
    "InPlaceDict",
    "InstanceRollout",
    "InstanceRolloutDict",
    "IssuerReference",
    "IssuerReferenceDict",
    "JobResources",
    "JobResourcesDict",
    "Migration",
    "MigrationDict",
    "Module",
    "ModuleDict",
    "Monitoring",
    "MonitoringDict",
    "NetworkPolicy",
    "NetworkPolicyDict",
    "NetworkPolicyPeer",
    "NetworkPolicyPeerDict",
    "Networking",
    "NetworkingDict",
    "NodeScheduling",
    "NodeSchedulingDict",
    "Persistence",
    "PersistenceDict",
    "PodDisruptionBudget",
    "PodDisruptionBudgetDict",
    "Pvc",
    "PvcDict",
    "ReplicaArgs",
    "ReplicaArgsDict",
    "Resources",
    "ResourcesDict",
    "Retention",
    "RetentionDict",
    "Rollout",
    "RolloutDict",
    "S3Credentials",
    "S3CredentialsDict",
    "S3Dict",
    "Scheduling",
    "SchedulingDict",
    "SecretKey",
    "SecretKeyDict",
    "Sentinel",
    "SentinelArgs",
    "SentinelArgsDict",
    "SentinelDict",
    "SentinelMonitoring",
    "SentinelMonitoringDict",
    "SentinelReference",
    "SentinelReferenceDict",
    "SentinelResources",
    "SentinelResourcesDict",
    "Source",
    "SourceDict",
    "SourceServer",
    "SourceServerDict",
    "SourceTls",
    "SourceTlsDict",
    "Spread",
    "SpreadDict",
    "SpreadRule",
    "SpreadRuleDict",
    "Standby",
    "StandbyDict",
    "Switchover",
    "SwitchoverDict",
    "Takeover",
    "TakeoverDict",
    "Tls",
    "TlsDict",
    "Toleration",
    "TolerationDict",
    "User",
    "UserChannels",
    "UserChannelsDict",
    "UserCommands",
    "UserCommandsDict",
    "UserDict",
    "UserKeys",
    "UserKeysDict",
    "UserPasswords",
    "UserPasswordsDict",
    "ZonePinning",
    "ZonePinningDict",
    "ZoneScheduling",
    "ZoneSchedulingDict",
]


class AccessDict(TypedDict, total=False):
    """The arguments of `Access` as a dict."""

    type: Literal["ClusterIP", "NodePort", "LoadBalancer"]
    annotations: Input[Mapping[str, Input[str]]]
    ports: Input[Mapping[str, Input[int]]]
    hostnames: Input[access.Hostnames | HostnamesDict | bool]
    ip_families: Input[Sequence[Input[Literal["IPv4", "IPv6"]]]]
    source_ranges: Input[Sequence[Input[str]]]
    allocate_load_balancer_node_ports: Input[bool]
    private_nodes: Input[bool]
    external_traffic_policy: Input[Literal["Cluster", "Local"]]
    traffic_distribution: Input[Literal["PreferSameZone", "PreferClose"] | None]
    sentinels: bool


class AgentDict(TypedDict, total=False):
    """The arguments of `Agent` as a dict."""

    image: Input[str]
    resources: Input[instance.AgentResources | AgentResourcesDict]
    heal: Input[bool]
    admission_policy: bool
    log: Input[Literal["text", "json"]]


class AgentResourcesDict(TypedDict, total=False):
    """The arguments of `AgentResources` as a dict."""

    requests: Input[resources.Amounts | AmountsDict]
    limits: Input[resources.Amounts | AmountsDict]


class AmountsDict(TypedDict, total=False):
    """The arguments of `Amounts` as a dict."""

    cpu: Input[str | None]
    memory: Input[str | None]


class ApiServerEgressDict(TypedDict, total=False):
    """The arguments of `ApiServerEgress` as a dict."""

    to: Input[Sequence[Input[networking.NetworkPolicyPeer | NetworkPolicyPeerDict]] | None]
    ports: Input[Sequence[Input[int]] | None]


class AuthDict(TypedDict, total=False):
    """The arguments of `Auth` as a dict."""

    password_secret: validation.SecretKey | SecretKeyDict | None
    rotate: Input[str | None]


class AutomaticFailoverDict(TypedDict, total=False):
    """The arguments of `AutomaticFailover` as a dict."""

    enabled: Input[bool]
    lease_duration_s: Input[int]


class AzureDict(TypedDict, total=False):
    """The arguments of `Azure` as a dict."""

    path: Input[str | None]
    endpoint: Input[str | None]
    ca_secret: Input[backup.CaSecret | CaSecretDict | None]
    account: Required[Input[str]]
    container: Required[Input[str]]
    credentials_secret: Input[backup.AzureCredentials | AzureCredentialsDict | None]


class AzureCredentialsDict(TypedDict, total=False):
    """The arguments of `AzureCredentials` as a dict."""

    name: Required[Input[str]]
    key: Input[str]


class BackupDict(TypedDict, total=False):
    """The arguments of `Backup` as a dict."""

    image_pull_secrets: Input[Sequence[Input[pod.ImagePullSecret | ImagePullSecretDict]] | None]
    containers: Input[Sequence[Input[Mapping[str, Any]]] | None]
    init_containers: Input[Sequence[Input[Mapping[str, Any]]] | None]
    volumes: Input[Sequence[Input[Mapping[str, Any]]] | None]
    pod_labels: Input[Mapping[str, Input[str]] | None]
    pod_annotations: Input[Mapping[str, Input[str]] | None]
    pod_security_context: Input[Mapping[str, Any] | None]
    resources: Input[backup.JobResources | JobResourcesDict]
    rclone_image: Input[str]
    service_account_annotations: Input[Mapping[str, Input[str]] | None]
    destination: Required[Input[backup.Destination | DestinationDict]]
    schedule: Required[Input[str]]
    time_zone: Input[str]
    retention: Input[backup.Retention | RetentionDict]
    max_shrink_percent: Input[int]
    verify: Input[backup.BackupVerification | BackupVerificationDict]
    timeout_s: Input[int]
    before_upgrade: bool


class BackupVerificationDict(TypedDict, total=False):
    """The arguments of `BackupVerification` as a dict."""

    schedule: Input[str | None]


class BootstrapDict(TypedDict, total=False):
    """The arguments of `Bootstrap` as a dict."""

    image_pull_secrets: Input[Sequence[Input[pod.ImagePullSecret | ImagePullSecretDict]] | None]
    containers: Input[Sequence[Input[Mapping[str, Any]]] | None]
    init_containers: Input[Sequence[Input[Mapping[str, Any]]] | None]
    volumes: Input[Sequence[Input[Mapping[str, Any]]] | None]
    pod_labels: Input[Mapping[str, Input[str]] | None]
    pod_annotations: Input[Mapping[str, Input[str]] | None]
    pod_security_context: Input[Mapping[str, Any] | None]
    resources: Input[backup.JobResources | JobResourcesDict]
    rclone_image: Input[str]
    service_account_annotations: Input[Mapping[str, Input[str]] | None]
    backup: Input[bootstrap.BootstrapBackup | BootstrapBackupDict | None]
    rdb: Input[bootstrap.BootstrapRdb | BootstrapRdbDict | None]
    source: bootstrap.Source | SourceDict | None
    in_place: Input[bootstrap.InPlace | InPlaceDict | None]
    scratch_resources: Input[resources.Resources | ResourcesDict | None]


class BootstrapBackupDict(TypedDict, total=False):
    """The arguments of `BootstrapBackup` as a dict."""

    s3: Input[backup.S3 | S3Dict | None]
    azure: Input[backup.Azure | AzureDict | None]
    gcs: Input[backup.Gcs | GcsDict | None]
    pvc: Input[backup.Pvc | PvcDict | None]
    name: Input[str]


class BootstrapRdbDict(TypedDict, total=False):
    """The arguments of `BootstrapRdb` as a dict."""

    s3: Input[backup.S3 | S3Dict | None]
    azure: Input[backup.Azure | AzureDict | None]
    gcs: Input[backup.Gcs | GcsDict | None]
    pvc: Input[backup.Pvc | PvcDict | None]
    file: Required[Input[str]]
    sha256: Input[str | None]


class CaSecretDict(TypedDict, total=False):
    """The arguments of `CaSecret` as a dict."""

    name: Required[Input[str]]
    key: Input[str]


class CertificateDict(TypedDict, total=False):
    """The arguments of `Certificate` as a dict."""

    generate: tls.Generate | GenerateDict | bool | None
    secret_name: Input[str | None]
    issuer_ref: tls.IssuerReference | IssuerReferenceDict | None
    dns_names: Input[Sequence[Input[str]] | None]


class ClientAuthDict(TypedDict, total=False):
    """The arguments of `ClientAuth` as a dict."""

    mode: Required[Input[Literal["none", "optional", "required"]]]
    certificate_user: Input[Literal["CN", "URI"] | None]
    ca: Input[Sequence[Input[tls.ClientCa | ClientCaDict]]]


class ClientCaDict(TypedDict, total=False):
    """The arguments of `ClientCa` as a dict."""

    secret_name: Input[str | None]
    config_map_name: Input[str | None]
    key: Input[str]


class ClusterArgsDict(TypedDict, total=False):
    """The arguments of `ClusterArgs` as a dict."""

    name: str | None
    namespace: Input[str]
    connection: Connection | None
    image_pull_secrets: Input[Sequence[Input[pod.ImagePullSecret | ImagePullSecretDict]] | None]
    containers: Input[Sequence[Input[Mapping[str, Any]]] | None]
    init_containers: Input[Sequence[Input[Mapping[str, Any]]] | None]
    volumes: Input[Sequence[Input[Mapping[str, Any]]] | None]
    pod_labels: Input[Mapping[str, Input[str]] | None]
    pod_annotations: Input[Mapping[str, Input[str]] | None]
    pod_security_context: Input[Mapping[str, Any] | None]
    scheduling: Input[scheduling.Scheduling | SchedulingDict]
    pod_disruption_budget: pod.PodDisruptionBudget | PodDisruptionBudgetDict | None
    termination_grace_period_s: Input[int | None]
    labels: Input[Mapping[str, Input[str]]]
    annotations: Input[Mapping[str, Input[str]]]
    image: Input[str | None]
    version: Input[str | None]
    image_registry: Input[str | None]
    networking: networking.Networking | NetworkingDict
    exporter: instance.Exporter | ExporterDict
    config: Input[Mapping[str, Input[str | int | bool | Sequence[Input[str | int]]]]]
    workload_type: Literal["StatefulSet", "Deployment"]
    modules: Input[Sequence[Input[modules.Module | ModuleDict]] | None]
    persistence: instance.Persistence | PersistenceDict | Literal[False] | None
    resources: Input[resources.Resources | ResourcesDict]
    auth: instance.Auth | AuthDict
    users: Input[Sequence[Input[users.User | UserDict]]]
    connection_secret: Input[users.ConnectionSecret | ConnectionSecretDict]
    agent: instance.Agent | AgentDict
    monitoring: monitoring.Monitoring | MonitoringDict
    backup: backup.Backup | BackupDict | None
    bootstrap: bootstrap.Bootstrap | BootstrapDict | None
    standby: standby.Standby | StandbyDict | None
    timeout_s: Input[int]
    restart: Input[str | None]
    paused: bool
    allow_data_loss: Input[str | None]
    allow_downtime: bool
    shards: int
    allow_few_shards: Input[bool]
    replicas: int
    slots: Input[Mapping[int, Input[str]] | None]
    migration: Input[cluster.Migration | MigrationDict]
    rollout: Input[cluster.Rollout | RolloutDict]
    primaries: Input[Mapping[int, Input[int]]]
    prefer_ordinal_zero: Input[bool]
    automatic_switchover: Input[bool]
    takeover: Input[cluster.Takeover | TakeoverDict | None]


class ConnectionSecretDict(TypedDict, total=False):
    """The arguments of `ConnectionSecret` as a dict."""

    namespaces: Input[Sequence[Input[str]]]


class DestinationDict(TypedDict, total=False):
    """The arguments of `Destination` as a dict."""

    s3: Input[backup.S3 | S3Dict | None]
    azure: Input[backup.Azure | AzureDict | None]
    gcs: Input[backup.Gcs | GcsDict | None]
    pvc: Input[backup.Pvc | PvcDict | None]


class ExporterDict(TypedDict, total=False):
    """The arguments of `Exporter` as a dict."""

    enabled: bool
    image: Input[str]
    args: Input[Sequence[Input[str]]]
    resources: Input[instance.ExporterResources | ExporterResourcesDict]
    security_context: Input[Mapping[str, Any]]


class ExporterResourcesDict(TypedDict, total=False):
    """The arguments of `ExporterResources` as a dict."""

    requests: Input[resources.Amounts | AmountsDict]
    limits: Input[resources.Amounts | AmountsDict]


class FailoverArgsDict(TypedDict, total=False):
    """The arguments of `FailoverArgs` as a dict."""

    name: str | None
    namespace: Input[str]
    connection: Connection | None
    image_pull_secrets: Input[Sequence[Input[pod.ImagePullSecret | ImagePullSecretDict]] | None]
    containers: Input[Sequence[Input[Mapping[str, Any]]] | None]
    init_containers: Input[Sequence[Input[Mapping[str, Any]]] | None]
    volumes: Input[Sequence[Input[Mapping[str, Any]]] | None]
    pod_labels: Input[Mapping[str, Input[str]] | None]
    pod_annotations: Input[Mapping[str, Input[str]] | None]
    pod_security_context: Input[Mapping[str, Any] | None]
    scheduling: Input[scheduling.Scheduling | SchedulingDict]
    pod_disruption_budget: pod.PodDisruptionBudget | PodDisruptionBudgetDict | None
    termination_grace_period_s: Input[int | None]
    labels: Input[Mapping[str, Input[str]]]
    annotations: Input[Mapping[str, Input[str]]]
    image: Input[str | None]
    version: Input[str | None]
    image_registry: Input[str | None]
    networking: networking.Networking | NetworkingDict
    exporter: instance.Exporter | ExporterDict
    config: Input[Mapping[str, Input[str | int | bool | Sequence[Input[str | int]]]]]
    workload_type: Literal["StatefulSet", "Deployment"]
    modules: Input[Sequence[Input[modules.Module | ModuleDict]] | None]
    persistence: instance.Persistence | PersistenceDict | Literal[False] | None
    resources: Input[resources.Resources | ResourcesDict]
    auth: instance.Auth | AuthDict
    users: Input[Sequence[Input[users.User | UserDict]]]
    connection_secret: Input[users.ConnectionSecret | ConnectionSecretDict]
    agent: instance.Agent | AgentDict
    monitoring: monitoring.Monitoring | MonitoringDict
    backup: backup.Backup | BackupDict | None
    bootstrap: bootstrap.Bootstrap | BootstrapDict | None
    standby: standby.Standby | StandbyDict | None
    timeout_s: Input[int]
    restart: Input[str | None]
    paused: bool
    allow_data_loss: Input[str | None]
    allow_downtime: bool
    rollout: Input[instance.InstanceRollout | InstanceRolloutDict]
    primary: Input[int | None]
    switchover: Input[replication.Switchover | SwitchoverDict | None]
    min_replicas_to_write: Input[int | None]
    min_replicas_max_lag_s: Input[int | None]
    replicas: int
    sentinel: sentinel.Sentinel | SentinelDict


class GcsDict(TypedDict, total=False):
    """The arguments of `Gcs` as a dict."""

    path: Input[str | None]
    endpoint: Input[str | None]
    ca_secret: Input[backup.CaSecret | CaSecretDict | None]
    bucket: Required[Input[str]]
    credentials_secret: Input[backup.GcsCredentials | GcsCredentialsDict | None]


class GcsCredentialsDict(TypedDict, total=False):
    """The arguments of `GcsCredentials` as a dict."""

    name: Required[Input[str]]
    key: Input[str]


class GenerateDict(TypedDict, total=False):
    """The arguments of `Generate` as a dict."""

    rotate: Input[str | None]
    rotate_ca: Input[str | None]
    overlap_s: Input[int]


class HostnamesDict(TypedDict, total=False):
    """The arguments of `Hostnames` as a dict."""

    enabled: Input[bool]
    domain: Input[str | None]


class ImagePullSecretDict(TypedDict, total=False):
    """The arguments of `ImagePullSecret` as a dict."""

    name: Required[Input[str]]


class InPlaceDict(TypedDict, total=False):
    """The arguments of `InPlace` as a dict."""

    token: Required[Input[str]]
    backup_first: Input[bool]


class InstanceRolloutDict(TypedDict, total=False):
    """The arguments of `InstanceRollout` as a dict."""

    extra_copy: Input[Literal["Preferred", "Required", "Disabled"]]
    min_ready_s: Input[int]


class IssuerReferenceDict(TypedDict, total=False):
    """The arguments of `IssuerReference` as a dict."""

    name: Required[Input[str]]
    kind: Input[str]
    group: Input[str]


class JobResourcesDict(TypedDict, total=False):
    """The arguments of `JobResources` as a dict."""

    requests: Input[resources.Amounts | AmountsDict]
    limits: Input[resources.Amounts | AmountsDict]


class MigrationDict(TypedDict, total=False):
    """The arguments of `Migration` as a dict."""

    max_parallel: Input[int]
    method: Input[Literal["auto", "atomic", "keys"]]
    pipeline: Input[int]


class ModuleDict(TypedDict, total=False):
    """The arguments of `Module` as a dict."""

    path: Required[Input[str]]
    args: Input[Sequence[Input[str]] | None]


class MonitoringDict(TypedDict, total=False):
    """The arguments of `Monitoring` as a dict."""

    pod_monitor: bool
    labels: Input[Mapping[str, Input[str]]]
    prometheus_rule: bool
    grafana_dashboard: bool
    alert_labels: Input[Mapping[str, Input[str]]]
    disabled_alerts: Input[Sequence[Input[str]]]
    runbook_url: Input[str]


class NetworkPolicyDict(TypedDict, total=False):
    """The arguments of `NetworkPolicy` as a dict."""

    enabled: bool
    clients: Input[Sequence[Input[networking.NetworkPolicyPeer | NetworkPolicyPeerDict]] | None]
    scrapers: Input[Sequence[Input[networking.NetworkPolicyPeer | NetworkPolicyPeerDict]] | None]
    egress: bool
    api_server: Input[networking.ApiServerEgress | ApiServerEgressDict | None]


class NetworkPolicyPeerDict(TypedDict, total=False):
    """The arguments of `NetworkPolicyPeer` as a dict."""

    pod_selector: Input[Mapping[str, Any] | None]
    namespace_selector: Input[Mapping[str, Any] | None]
    ip_block: Input[Mapping[str, Any] | None]


class NetworkingDict(TypedDict, total=False):
    """The arguments of `Networking` as a dict."""

    tls: tls.Tls | TlsDict | None
    policy: networking.NetworkPolicy | NetworkPolicyDict
    cluster_domain: Input[str | None]
    access: access.Access | AccessDict


class NodeSchedulingDict(TypedDict, total=False):
    """The arguments of `NodeScheduling` as a dict."""

    spread: Input[scheduling.Spread | SpreadDict]


class PersistenceDict(TypedDict, total=False):
    """The arguments of `Persistence` as a dict."""

    size: Required[Input[str]]
    storage_class_name: Input[str | None]
    reclaim_policy: Literal["Retain", "Delete"]


class PodDisruptionBudgetDict(TypedDict, total=False):
    """The arguments of `PodDisruptionBudget` as a dict."""

    mode: Literal["Cluster", "Shard", "Disabled"]


class PvcDict(TypedDict, total=False):
    """The arguments of `Pvc` as a dict."""

    claim_name: Input[str | None]
    size: Input[str | None]
    storage_class_name: Input[str | None]
    path: Input[str | None]


class ReplicaArgsDict(TypedDict, total=False):
    """The arguments of `ReplicaArgs` as a dict."""

    name: str | None
    namespace: Input[str]
    connection: Connection | None
    image_pull_secrets: Input[Sequence[Input[pod.ImagePullSecret | ImagePullSecretDict]] | None]
    containers: Input[Sequence[Input[Mapping[str, Any]]] | None]
    init_containers: Input[Sequence[Input[Mapping[str, Any]]] | None]
    volumes: Input[Sequence[Input[Mapping[str, Any]]] | None]
    pod_labels: Input[Mapping[str, Input[str]] | None]
    pod_annotations: Input[Mapping[str, Input[str]] | None]
    pod_security_context: Input[Mapping[str, Any] | None]
    scheduling: Input[scheduling.Scheduling | SchedulingDict]
    pod_disruption_budget: pod.PodDisruptionBudget | PodDisruptionBudgetDict | None
    termination_grace_period_s: Input[int | None]
    labels: Input[Mapping[str, Input[str]]]
    annotations: Input[Mapping[str, Input[str]]]
    image: Input[str | None]
    version: Input[str | None]
    image_registry: Input[str | None]
    networking: networking.Networking | NetworkingDict
    exporter: instance.Exporter | ExporterDict
    config: Input[Mapping[str, Input[str | int | bool | Sequence[Input[str | int]]]]]
    workload_type: Literal["StatefulSet", "Deployment"]
    modules: Input[Sequence[Input[modules.Module | ModuleDict]] | None]
    persistence: instance.Persistence | PersistenceDict | Literal[False] | None
    resources: Input[resources.Resources | ResourcesDict]
    auth: instance.Auth | AuthDict
    users: Input[Sequence[Input[users.User | UserDict]]]
    connection_secret: Input[users.ConnectionSecret | ConnectionSecretDict]
    agent: instance.Agent | AgentDict
    monitoring: monitoring.Monitoring | MonitoringDict
    backup: backup.Backup | BackupDict | None
    bootstrap: bootstrap.Bootstrap | BootstrapDict | None
    standby: standby.Standby | StandbyDict | None
    timeout_s: Input[int]
    restart: Input[str | None]
    paused: bool
    allow_data_loss: Input[str | None]
    allow_downtime: bool
    rollout: Input[instance.InstanceRollout | InstanceRolloutDict]
    primary: Input[int | None]
    switchover: Input[replication.Switchover | SwitchoverDict | None]
    min_replicas_to_write: Input[int | None]
    min_replicas_max_lag_s: Input[int | None]
    replicas: int
    automatic_failover: Input[replication.AutomaticFailover | AutomaticFailoverDict | bool]


class ResourcesDict(TypedDict, total=False):
    """The arguments of `Resources` as a dict."""

    requests: Input[resources.Amounts | AmountsDict]
    limits: Input[resources.Amounts | AmountsDict]


class RetentionDict(TypedDict, total=False):
    """The arguments of `Retention` as a dict."""

    count: Input[int | None]
    daily: Input[int | None]
    weekly: Input[int | None]
    monthly: Input[int | None]
    max_age_days: Input[int | None]


class RolloutDict(TypedDict, total=False):
    """The arguments of `Rollout` as a dict."""

    extra_copy: Input[Literal["Preferred", "Required", "Disabled"]]
    min_ready_s: Input[int]
    max_parallel_shards: Input[int | None]


class S3Dict(TypedDict, total=False):
    """The arguments of `S3` as a dict."""

    path: Input[str | None]
    endpoint: Input[str | None]
    ca_secret: Input[backup.CaSecret | CaSecretDict | None]
    bucket: Required[Input[str]]
    region: Input[str | None]
    provider: Input[str | None]
    credentials_secret: Input[backup.S3Credentials | S3CredentialsDict | None]


class S3CredentialsDict(TypedDict, total=False):
    """The arguments of `S3Credentials` as a dict."""

    name: Required[Input[str]]
    access_key_id_key: Input[str]
    secret_access_key_key: Input[str]


class SchedulingDict(TypedDict, total=False):
    """The arguments of `Scheduling` as a dict."""

    node_selector: Input[Mapping[str, Input[str]] | None]
    tolerations: Input[Sequence[Input[scheduling.Toleration | TolerationDict]] | None]
    priority_class_name: Input[str | None]
    affinity: Input[Mapping[str, Any] | None]
    topology_spread_constraints: Input[Sequence[Input[Mapping[str, Any]]] | None]
    node: Input[scheduling.NodeScheduling | NodeSchedulingDict | None]
    zone: Input[scheduling.ZoneScheduling | ZoneSchedulingDict | None]


class SecretKeyDict(TypedDict, total=False):
    """The arguments of `SecretKey` as a dict."""

    name: Required[Input[str]]
    key: Input[str]


class SentinelDict(TypedDict, total=False):
    """The arguments of `Sentinel` as a dict."""

    image_pull_secrets: Input[Sequence[Input[pod.ImagePullSecret | ImagePullSecretDict]] | None]
    containers: Input[Sequence[Input[Mapping[str, Any]]] | None]
    init_containers: Input[Sequence[Input[Mapping[str, Any]]] | None]
    volumes: Input[Sequence[Input[Mapping[str, Any]]] | None]
    pod_labels: Input[Mapping[str, Input[str]] | None]
    pod_annotations: Input[Mapping[str, Input[str]] | None]
    pod_security_context: Input[Mapping[str, Any] | None]
    scheduling: Input[scheduling.Scheduling | SchedulingDict]
    pod_disruption_budget: pod.PodDisruptionBudget | PodDisruptionBudgetDict | None
    termination_grace_period_s: Input[int | None]
    replicas: int
    image: Input[str | None]
    resources: Input[sentinel.SentinelResources | SentinelResourcesDict]
    persistence: instance.Persistence | PersistenceDict | Literal[False] | None
    anonymous_discovery: Input[bool]
    primary_name: Input[str | None]
    quorum: Input[int | None]
    allow_small_quorum: Input[bool]
    down_after_ms: Input[int]
    failover_timeout_ms: Input[int]
    parallel_syncs: Input[int]
    reference: sentinel.SentinelReference | SentinelReferenceDict | None


class SentinelArgsDict(TypedDict, total=False):
    """The arguments of `SentinelArgs` as a dict."""

    name: str | None
    namespace: Input[str]
    connection: Connection | None
    image_pull_secrets: Input[Sequence[Input[pod.ImagePullSecret | ImagePullSecretDict]] | None]
    containers: Input[Sequence[Input[Mapping[str, Any]]] | None]
    init_containers: Input[Sequence[Input[Mapping[str, Any]]] | None]
    volumes: Input[Sequence[Input[Mapping[str, Any]]] | None]
    pod_labels: Input[Mapping[str, Input[str]] | None]
    pod_annotations: Input[Mapping[str, Input[str]] | None]
    pod_security_context: Input[Mapping[str, Any] | None]
    scheduling: Input[scheduling.Scheduling | SchedulingDict]
    pod_disruption_budget: pod.PodDisruptionBudget | PodDisruptionBudgetDict | None
    termination_grace_period_s: Input[int | None]
    labels: Input[Mapping[str, Input[str]]]
    annotations: Input[Mapping[str, Input[str]]]
    image: Input[str | None]
    version: Input[str | None]
    image_registry: Input[str | None]
    networking: networking.Networking | NetworkingDict
    exporter: instance.Exporter | ExporterDict
    replicas: int
    resources: Input[sentinel.SentinelResources | SentinelResourcesDict]
    persistence: instance.Persistence | PersistenceDict | Literal[False] | None
    anonymous_discovery: Input[bool]
    config: Input[Mapping[str, Input[str | int | bool | Sequence[Input[str | int]]]]]
    rotate: Input[str | None]
    monitoring: monitoring.SentinelMonitoring | SentinelMonitoringDict


class SentinelMonitoringDict(TypedDict, total=False):
    """The arguments of `SentinelMonitoring` as a dict."""

    pod_monitor: bool
    labels: Input[Mapping[str, Input[str]]]


class SentinelReferenceDict(TypedDict, total=False):
    """The arguments of `SentinelReference` as a dict."""

    name: Required[Input[str]]
    replicas: Input[int]


class SentinelResourcesDict(TypedDict, total=False):
    """The arguments of `SentinelResources` as a dict."""

    requests: Input[resources.Amounts | AmountsDict]
    limits: Input[resources.Amounts | AmountsDict]


class SourceDict(TypedDict, total=False):
    """The arguments of `Source` as a dict."""

    host: Input[str]
    port: Input[int]
    username: Input[str | None]
    password_secret: Input[validation.SecretKey | SecretKeyDict | None]
    tls: Input[bootstrap.SourceTls | SourceTlsDict | None]
    instance: str | None
    follow: bool


class SourceServerDict(TypedDict, total=False):
    """The arguments of `SourceServer` as a dict."""

    host: Required[Input[str]]
    port: Input[int]
    username: Input[str | None]
    password_secret: Input[validation.SecretKey | SecretKeyDict | None]
    tls: Input[bootstrap.SourceTls | SourceTlsDict | None]


class SourceTlsDict(TypedDict, total=False):
    """The arguments of `SourceTls` as a dict."""

    ca_secret: Input[backup.CaSecret | CaSecretDict | None]
    certificate_secret: Input[str | None]
    server_name: Input[str | None]


class SpreadDict(TypedDict, total=False):
    """The arguments of `Spread` as a dict."""

    shard: Input[scheduling.SpreadRule | SpreadRuleDict | None]
    primaries: Input[scheduling.SpreadRule | SpreadRuleDict | None]
    pods: Input[scheduling.SpreadRule | SpreadRuleDict | None]


class SpreadRuleDict(TypedDict, total=False):
    """The arguments of `SpreadRule` as a dict."""

    mode: Input[Literal["Disabled", "Preferred", "Required"]]


class StandbyDict(TypedDict, total=False):
    """The arguments of `Standby` as a dict."""

    source: Required[Input[bootstrap.SourceServer | SourceServerDict]]
    enabled: bool
    promotion_token: Input[str | None]


class SwitchoverDict(TypedDict, total=False):
    """The arguments of `Switchover` as a dict."""

    to: Input[int | str]
    token: Required[Input[str]]


class TakeoverDict(TypedDict, total=False):
    """The arguments of `Takeover` as a dict."""

    after_s: Required[Input[int]]


class TlsDict(TypedDict, total=False):
    """The arguments of `Tls` as a dict."""

    certificate: Required[tls.Certificate | CertificateDict]
    client_auth: Input[tls.ClientAuth | ClientAuthDict | Literal["none", "optional", "required"]]


class TolerationDict(TypedDict, total=False):
    """The arguments of `Toleration` as a dict."""

    key: Input[str | None]
    operator: Input[Literal["Equal", "Exists"]]
    value: Input[str | None]
    effect: Input[Literal["NoSchedule", "PreferNoSchedule", "NoExecute"] | None]
    toleration_s: Input[int | None]


class UserDict(TypedDict, total=False):
    """The arguments of `User` as a dict."""

    name: Required[Input[str]]
    enabled: Input[bool]
    password_secret: Input[users.UserPasswords | UserPasswordsDict | None]
    connection_secret: Input[users.ConnectionSecret | ConnectionSecretDict | None]
    certificate: Input[bool]
    nopass: Input[bool]
    resetpass: Input[bool]
    commands: Input[users.UserCommands | UserCommandsDict]
    keys: Input[users.UserKeys | UserKeysDict | None]
    channels: Input[users.UserChannels | UserChannelsDict | None]
    permissions: Input[str]


class UserChannelsDict(TypedDict, total=False):
    """The arguments of `UserChannels` as a dict."""

    patterns: Input[Sequence[Input[str]]]


class UserCommandsDict(TypedDict, total=False):
    """The arguments of `UserCommands` as a dict."""

    allow: Input[Sequence[Input[str]]]
    deny: Input[Sequence[Input[str]]]


class UserKeysDict(TypedDict, total=False):
    """The arguments of `UserKeys` as a dict."""

    read_write: Input[Sequence[Input[str]]]
    read_only: Input[Sequence[Input[str]]]
    write_only: Input[Sequence[Input[str]]]


class UserPasswordsDict(TypedDict, total=False):
    """The arguments of `UserPasswords` as a dict."""

    name: Input[str | None]
    keys: Input[Sequence[Input[str]]]


class ZonePinningDict(TypedDict, total=False):
    """The arguments of `ZonePinning` as a dict."""

    zones: Required[Input[Sequence[Input[str]]]]


class ZoneSchedulingDict(TypedDict, total=False):
    """The arguments of `ZoneScheduling` as a dict."""

    spread: Input[scheduling.Spread | SpreadDict]
    pinning: Input[scheduling.ZonePinning | ZonePinningDict | None]


if TYPE_CHECKING:

    class Access(access.Access):
        def __init__(self, **args: Unpack[AccessDict]) -> None: ...

    class Agent(instance.Agent):
        def __init__(self, **args: Unpack[AgentDict]) -> None: ...

    class AgentResources(instance.AgentResources):
        def __init__(self, **args: Unpack[AgentResourcesDict]) -> None: ...

    class Amounts(resources.Amounts):
        def __init__(self, **args: Unpack[AmountsDict]) -> None: ...

    class ApiServerEgress(networking.ApiServerEgress):
        def __init__(self, **args: Unpack[ApiServerEgressDict]) -> None: ...

    class Auth(instance.Auth):
        def __init__(self, **args: Unpack[AuthDict]) -> None: ...

    class AutomaticFailover(replication.AutomaticFailover):
        def __init__(self, **args: Unpack[AutomaticFailoverDict]) -> None: ...

    class Azure(backup.Azure):
        def __init__(self, **args: Unpack[AzureDict]) -> None: ...

    class AzureCredentials(backup.AzureCredentials):
        def __init__(self, **args: Unpack[AzureCredentialsDict]) -> None: ...

    class Backup(backup.Backup):
        def __init__(self, **args: Unpack[BackupDict]) -> None: ...

    class BackupVerification(backup.BackupVerification):
        def __init__(self, **args: Unpack[BackupVerificationDict]) -> None: ...

    class Bootstrap(bootstrap.Bootstrap):
        def __init__(self, **args: Unpack[BootstrapDict]) -> None: ...

    class BootstrapBackup(bootstrap.BootstrapBackup):
        def __init__(self, **args: Unpack[BootstrapBackupDict]) -> None: ...

    class BootstrapRdb(bootstrap.BootstrapRdb):
        def __init__(self, **args: Unpack[BootstrapRdbDict]) -> None: ...

    class CaSecret(backup.CaSecret):
        def __init__(self, **args: Unpack[CaSecretDict]) -> None: ...

    class Certificate(tls.Certificate):
        def __init__(self, **args: Unpack[CertificateDict]) -> None: ...

    class ClientAuth(tls.ClientAuth):
        def __init__(self, **args: Unpack[ClientAuthDict]) -> None: ...

    class ClientCa(tls.ClientCa):
        def __init__(self, **args: Unpack[ClientCaDict]) -> None: ...

    class ClusterArgs(cluster.ClusterArgs):
        def __init__(self, **args: Unpack[ClusterArgsDict]) -> None: ...

    class ConnectionSecret(users.ConnectionSecret):
        def __init__(self, **args: Unpack[ConnectionSecretDict]) -> None: ...

    class Destination(backup.Destination):
        def __init__(self, **args: Unpack[DestinationDict]) -> None: ...

    class Exporter(instance.Exporter):
        def __init__(self, **args: Unpack[ExporterDict]) -> None: ...

    class ExporterResources(instance.ExporterResources):
        def __init__(self, **args: Unpack[ExporterResourcesDict]) -> None: ...

    class FailoverArgs(replication.FailoverArgs):
        def __init__(self, **args: Unpack[FailoverArgsDict]) -> None: ...

    class Gcs(backup.Gcs):
        def __init__(self, **args: Unpack[GcsDict]) -> None: ...

    class GcsCredentials(backup.GcsCredentials):
        def __init__(self, **args: Unpack[GcsCredentialsDict]) -> None: ...

    class Generate(tls.Generate):
        def __init__(self, **args: Unpack[GenerateDict]) -> None: ...

    class Hostnames(access.Hostnames):
        def __init__(self, **args: Unpack[HostnamesDict]) -> None: ...

    class ImagePullSecret(pod.ImagePullSecret):
        def __init__(self, **args: Unpack[ImagePullSecretDict]) -> None: ...

    class InPlace(bootstrap.InPlace):
        def __init__(self, **args: Unpack[InPlaceDict]) -> None: ...

    class InstanceRollout(instance.InstanceRollout):
        def __init__(self, **args: Unpack[InstanceRolloutDict]) -> None: ...

    class IssuerReference(tls.IssuerReference):
        def __init__(self, **args: Unpack[IssuerReferenceDict]) -> None: ...

    class JobResources(backup.JobResources):
        def __init__(self, **args: Unpack[JobResourcesDict]) -> None: ...

    class Migration(cluster.Migration):
        def __init__(self, **args: Unpack[MigrationDict]) -> None: ...

    class Module(modules.Module):
        def __init__(self, **args: Unpack[ModuleDict]) -> None: ...

    class Monitoring(monitoring.Monitoring):
        def __init__(self, **args: Unpack[MonitoringDict]) -> None: ...

    class NetworkPolicy(networking.NetworkPolicy):
        def __init__(self, **args: Unpack[NetworkPolicyDict]) -> None: ...

    class NetworkPolicyPeer(networking.NetworkPolicyPeer):
        def __init__(self, **args: Unpack[NetworkPolicyPeerDict]) -> None: ...

    class Networking(networking.Networking):
        def __init__(self, **args: Unpack[NetworkingDict]) -> None: ...

    class NodeScheduling(scheduling.NodeScheduling):
        def __init__(self, **args: Unpack[NodeSchedulingDict]) -> None: ...

    class Persistence(instance.Persistence):
        def __init__(self, **args: Unpack[PersistenceDict]) -> None: ...

    class PodDisruptionBudget(pod.PodDisruptionBudget):
        def __init__(self, **args: Unpack[PodDisruptionBudgetDict]) -> None: ...

    class Pvc(backup.Pvc):
        def __init__(self, **args: Unpack[PvcDict]) -> None: ...

    class ReplicaArgs(replication.ReplicaArgs):
        def __init__(self, **args: Unpack[ReplicaArgsDict]) -> None: ...

    class Resources(resources.Resources):
        def __init__(self, **args: Unpack[ResourcesDict]) -> None: ...

    class Retention(backup.Retention):
        def __init__(self, **args: Unpack[RetentionDict]) -> None: ...

    class Rollout(cluster.Rollout):
        def __init__(self, **args: Unpack[RolloutDict]) -> None: ...

    class S3(backup.S3):
        def __init__(self, **args: Unpack[S3Dict]) -> None: ...

    class S3Credentials(backup.S3Credentials):
        def __init__(self, **args: Unpack[S3CredentialsDict]) -> None: ...

    class Scheduling(scheduling.Scheduling):
        def __init__(self, **args: Unpack[SchedulingDict]) -> None: ...

    class SecretKey(validation.SecretKey):
        def __init__(self, **args: Unpack[SecretKeyDict]) -> None: ...

    class Sentinel(sentinel.Sentinel):
        def __init__(self, **args: Unpack[SentinelDict]) -> None: ...

    class SentinelArgs(sentinel.SentinelArgs):
        def __init__(self, **args: Unpack[SentinelArgsDict]) -> None: ...

    class SentinelMonitoring(monitoring.SentinelMonitoring):
        def __init__(self, **args: Unpack[SentinelMonitoringDict]) -> None: ...

    class SentinelReference(sentinel.SentinelReference):
        def __init__(self, **args: Unpack[SentinelReferenceDict]) -> None: ...

    class SentinelResources(sentinel.SentinelResources):
        def __init__(self, **args: Unpack[SentinelResourcesDict]) -> None: ...

    class Source(bootstrap.Source):
        def __init__(self, **args: Unpack[SourceDict]) -> None: ...

    class SourceServer(bootstrap.SourceServer):
        def __init__(self, **args: Unpack[SourceServerDict]) -> None: ...

    class SourceTls(bootstrap.SourceTls):
        def __init__(self, **args: Unpack[SourceTlsDict]) -> None: ...

    class Spread(scheduling.Spread):
        def __init__(self, **args: Unpack[SpreadDict]) -> None: ...

    class SpreadRule(scheduling.SpreadRule):
        def __init__(self, **args: Unpack[SpreadRuleDict]) -> None: ...

    class Standby(standby.Standby):
        def __init__(self, **args: Unpack[StandbyDict]) -> None: ...

    class Switchover(replication.Switchover):
        def __init__(self, **args: Unpack[SwitchoverDict]) -> None: ...

    class Takeover(cluster.Takeover):
        def __init__(self, **args: Unpack[TakeoverDict]) -> None: ...

    class Tls(tls.Tls):
        def __init__(self, **args: Unpack[TlsDict]) -> None: ...

    class Toleration(scheduling.Toleration):
        def __init__(self, **args: Unpack[TolerationDict]) -> None: ...

    class User(users.User):
        def __init__(self, **args: Unpack[UserDict]) -> None: ...

    class UserChannels(users.UserChannels):
        def __init__(self, **args: Unpack[UserChannelsDict]) -> None: ...

    class UserCommands(users.UserCommands):
        def __init__(self, **args: Unpack[UserCommandsDict]) -> None: ...

    class UserKeys(users.UserKeys):
        def __init__(self, **args: Unpack[UserKeysDict]) -> None: ...

    class UserPasswords(users.UserPasswords):
        def __init__(self, **args: Unpack[UserPasswordsDict]) -> None: ...

    class ZonePinning(scheduling.ZonePinning):
        def __init__(self, **args: Unpack[ZonePinningDict]) -> None: ...

    class ZoneScheduling(scheduling.ZoneScheduling):
        def __init__(self, **args: Unpack[ZoneSchedulingDict]) -> None: ...
else:
    Access = access.Access
    Agent = instance.Agent
    AgentResources = instance.AgentResources
    Amounts = resources.Amounts
    ApiServerEgress = networking.ApiServerEgress
    Auth = instance.Auth
    AutomaticFailover = replication.AutomaticFailover
    Azure = backup.Azure
    AzureCredentials = backup.AzureCredentials
    Backup = backup.Backup
    BackupVerification = backup.BackupVerification
    Bootstrap = bootstrap.Bootstrap
    BootstrapBackup = bootstrap.BootstrapBackup
    BootstrapRdb = bootstrap.BootstrapRdb
    CaSecret = backup.CaSecret
    Certificate = tls.Certificate
    ClientAuth = tls.ClientAuth
    ClientCa = tls.ClientCa
    ClusterArgs = cluster.ClusterArgs
    ConnectionSecret = users.ConnectionSecret
    Destination = backup.Destination
    Exporter = instance.Exporter
    ExporterResources = instance.ExporterResources
    FailoverArgs = replication.FailoverArgs
    Gcs = backup.Gcs
    GcsCredentials = backup.GcsCredentials
    Generate = tls.Generate
    Hostnames = access.Hostnames
    ImagePullSecret = pod.ImagePullSecret
    InPlace = bootstrap.InPlace
    InstanceRollout = instance.InstanceRollout
    IssuerReference = tls.IssuerReference
    JobResources = backup.JobResources
    Migration = cluster.Migration
    Module = modules.Module
    Monitoring = monitoring.Monitoring
    NetworkPolicy = networking.NetworkPolicy
    NetworkPolicyPeer = networking.NetworkPolicyPeer
    Networking = networking.Networking
    NodeScheduling = scheduling.NodeScheduling
    Persistence = instance.Persistence
    PodDisruptionBudget = pod.PodDisruptionBudget
    Pvc = backup.Pvc
    ReplicaArgs = replication.ReplicaArgs
    Resources = resources.Resources
    Retention = backup.Retention
    Rollout = cluster.Rollout
    S3 = backup.S3
    S3Credentials = backup.S3Credentials
    Scheduling = scheduling.Scheduling
    SecretKey = validation.SecretKey
    Sentinel = sentinel.Sentinel
    SentinelArgs = sentinel.SentinelArgs
    SentinelMonitoring = monitoring.SentinelMonitoring
    SentinelReference = sentinel.SentinelReference
    SentinelResources = sentinel.SentinelResources
    Source = bootstrap.Source
    SourceServer = bootstrap.SourceServer
    SourceTls = bootstrap.SourceTls
    Spread = scheduling.Spread
    SpreadRule = scheduling.SpreadRule
    Standby = standby.Standby
    Switchover = replication.Switchover
    Takeover = cluster.Takeover
    Tls = tls.Tls
    Toleration = scheduling.Toleration
    User = users.User
    UserChannels = users.UserChannels
    UserCommands = users.UserCommands
    UserKeys = users.UserKeys
    UserPasswords = users.UserPasswords
    ZonePinning = scheduling.ZonePinning
    ZoneScheduling = scheduling.ZoneScheduling
