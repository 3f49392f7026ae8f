"""Label keys, annotation keys and object names by which an instance's objects are found."""

from enum import StrEnum
from zlib import crc32

from valkeyctl.dataplane.auth.acl import OPERATOR
from valkeyctl.dataplane.model import MAX_REPLICAS, Member, pod_name

NAME_LABEL = "app.kubernetes.io/name"
INSTANCE_LABEL = "app.kubernetes.io/instance"
COMPONENT_LABEL = "app.kubernetes.io/component"
PART_OF_LABEL = "app.kubernetes.io/part-of"
MANAGED_BY_LABEL = "app.kubernetes.io/managed-by"
#: On a Pod: the Valkey version, if the image tag has one.
VERSION_LABEL = "app.kubernetes.io/version"
SHARD_LABEL = "valkeyctl/shard"
#: On a Pod: its ordinal within the shard. The StatefulSet controller sets it, and a Deployment's template has it too.
ORDINAL_LABEL = "apps.kubernetes.io/pod-index"
#: On a Pod: `primary` or `replica`, set by the Pod's agent. Informational only.
ROLE_LABEL = "valkeyctl/role"
#: On an unready or unproven Pod that is not the last copy: no PodDisruptionBudget selects it. Set by its agent.
EVICTABLE_LABEL = "valkeyctl/evictable"
#: Marks the Pod of a temporary replica, which the rules that spread the members do not count.
TEMPORARY_LABEL = "valkeyctl/temporary"
#: On a terminating Pod: its server is a primary, and keeps serving until a replica has its data.
STILL_SERVING_ANNOTATION = "valkeyctl/still-serving"
#: The name of a node, as the topology key for spreading Pods.
HOST_LABEL = "kubernetes.io/hostname"
#: The zone of a node. Since Kubernetes 1.35, it is also on the node's Pods.
ZONE_LABEL = "topology.kubernetes.io/zone"
#: `<organization>/<project>/<stack>/<instance>`, on every object of an instance.
OWNER_ANNOTATION = "valkeyctl/owner"
#: On every object that Pulumi's Kubernetes provider writes. It forces server-side apply.
FORCE_ANNOTATION = "pulumi.com/patchForce"
#: On such an object: how often manual changes to it were reverted. A new value makes Pulumi update the object.
REVERTS_ANNOTATION = "valkeyctl/reverts"
#: On such an object: the Pulumi property paths, separated by spaces, whose changes are not reported or reverted.
IGNORED_ANNOTATION = "valkeyctl/ignore-changes"
#: On a PVC: `Retain` or `Delete`, which determines what happens to it when the instance is deleted.
RECLAIM_ANNOTATION = "valkeyctl/reclaim-policy"
#: On a PVC of an earlier `persistence` setting: the storage that replaces it. No new member may start on such a PVC.
OUTDATED_ANNOTATION = "valkeyctl/outdated"
#: On a StatefulSet or PVC: the desired StorageClass as JSON, for the policy pack. Pulumi ignores the fields themselves.
STORAGE_ANNOTATION = "valkeyctl/storage"

#: On Pods: opt out of service mesh proxies. Members connect to each other on ports that no Service lists, which a mesh
#: with mutual TLS treats as foreign traffic. The second label is for Istio's ambient mode, whose tunnel the
#: NetworkPolicies block.
NO_MESH_LABELS = {"sidecar.istio.io/inject": "false", "istio.io/dataplane-mode": "none"}
NO_MESH_ANNOTATIONS = {"linkerd.io/inject": "disabled"}
#: On every object. An Argo CD application that tracks by label claims each object without an owner reference whose
#: `INSTANCE_LABEL` is the application's name. That includes Pods while their StatefulSet is recreated (ADR 6).
NO_PRUNE_ANNOTATIONS = {
    "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
    "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
}
#: On every object except the connection Secrets, which applications may watch. Reloader would otherwise change the Pod
#: template with each ConfigMap or Secret that the Pods mount, although the agents load those without a restart.
NO_RELOAD_ANNOTATIONS = {"reloader.stakater.com/ignore": "true"}
#: On an object with a Pod's address. After a restore by Velero, the address would lead to the original or to any Pod.
NO_BACKUP_LABELS = {"velero.io/exclude-from-backup": "true"}

#: On a Pod and its workload's template: the revision of the desired template. Unlike `controller-revision-hash`, it
#: is known before the template is applied.
REVISION_ANNOTATION = "valkeyctl/revision"
#: On a Pod of a StatefulSet: the name of the ControllerRevision with its template.
CONTROLLER_REVISION_LABEL = "controller-revision-hash"
#: On a resized Pod: the value that replaces `MEMORY_LIMIT_VARIABLE`. The agent has it in `MEMORY_LIMIT_FILE`, next to
#: the mounted desired state.
MEMORY_LIMIT_ANNOTATION = "valkeyctl/memory-limit"
MEMORY_LIMIT_FILE = "resized-memory-limit"
#: On a workload: the record of the containers that are proven, as JSON (ADR 17).
PROVEN_ANNOTATION = "valkeyctl/proven"
#: On a ConfigMap with code: the name that all its versions share.
FAMILY_LABEL = "valkeyctl/code-family"
#: On a server or Sentinel Pod: a digest of its agent and scripts.
CODE_ANNOTATION = "valkeyctl/code"
#: On a server's or a Job's Pod: the digest of the bytecode that it accepts. It does not count for the revision.
BYTECODE_ANNOTATION = "valkeyctl/bytecode"
#: On a server Pod: the hash of the files that require a restart. A change marks the Pods as outdated.
CONFIG_ANNOTATION = "valkeyctl/config"

#: On a Pod: the emptyDir volumes that do not keep the cluster autoscaler from removing its node.
EVICTABLE_VOLUMES_ANNOTATION = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
#: On a Pod: "true" keeps Karpenter from consolidating or replacing its node.
NO_DISRUPTION_ANNOTATION = "karpenter.sh/do-not-disrupt"
#: On a Pod template without volumes and replicas. It selects the two annotations above, which `pulumi up` changes on
#: running Pods. This one changes only in a resize, and none of the three counts for the revision (ADR 17).
ONLY_COPY_ANNOTATION = "valkeyctl/only-copy"

#: On an EndpointSlice: its Service, and the controller that manages it.
SERVICE_LABEL = "kubernetes.io/service-name"
MANAGED_LABEL = "endpointslice.kubernetes.io/managed-by"
#: On an EndpointSlice: "true" if its endpoints must have zone hints.
ZONE_HINTS_ANNOTATION = "valkeyctl/zone-hints"
#: On the EndpointSlice `<instance>-ro`: the last Pod behind `-rw`, or "".
LAST_PRIMARY_ANNOTATION = "valkeyctl/last-primary"
#: On a system Secret: the last `auth.rotate` token that was applied.
ROTATED_ANNOTATION = "valkeyctl/rotated"
#: The earlier values of that annotation, in the format of `records/tokens.py`.
USED_ROTATIONS_ANNOTATION = "valkeyctl/used-rotations"
#: On the Secret of a generated certificate: the instance or set of Sentinels whose CA has signed it.
CA_LABEL = "valkeyctl/ca"
#: The end of the name of that Secret.
GENERATED_CERTIFICATE_SUFFIX = "-generated-tls"
#: On a Pod: the `resourceVersion` of a changed Secret. Any update of a Pod makes the kubelet refresh its mounts.
SECRET_VERSION_ANNOTATION = "valkeyctl/secret-version"  # noqa: S105 - an annotation name

#: The container that runs the server.
SERVER_CONTAINER = "server"
#: The volume that mounts the password Secret in a server Pod.
PASSWORD_VOLUME = "secret"  # noqa: S105 - a volume name
#: The key of the password in a generated Secret for applications.
PASSWORD_KEY = "password"  # noqa: S105 - a key in a Secret
#: The other keys of a connection Secret that the agents update.
URI_KEY = "uri"
CA_KEY = "ca.crt"
SENTINEL_PASSWORD_KEY = "sentinel.password"  # noqa: S105 - a name
#: The key of the desired-state ConfigMap that is "true" while a restore locks clients out.
LOCKOUT_KEY = "lockout"
#: The key of the desired-state ConfigMap with the request to the Job that follows a source.
FOLLOW_KEY = "follow"
#: The key of the desired-state ConfigMap that names the instance to which a cutover has moved the data.
MOVED_KEY = "movedTo"
#: The end of the name of the NetworkPolicy that admits an instance's bootstrap Job to a source in the same stack.
SOURCE_POLICY_SUFFIX = "-bootstrap-source"
#: The key of the desired-state ConfigMap with the record of overrides.
OVERRIDES_KEY = "overrides.json"
#: The key of the status ConfigMap with the zones of the Kubernetes nodes. The agents mount it.
ZONES_KEY = "zones"
#: The directory in a bootstrap's Pod with the source's password (`PASSWORD_KEY`) and TLS files. Each is optional.
SOURCE_SECRETS_DIR = "/source"
#: The volume that mounts the system Secret in a server Pod.
SYSTEM_VOLUME = "system"
#: The volume that mounts the immutable ConfigMap with a Pod's code.
CODE_VOLUME = "code-source"
#: The volume that mounts the certificate Secret, if TLS is enabled.
TLS_VOLUME = "tls"
#: The container that runs a Sentinel.
SENTINEL_CONTAINER = "sentinel"
#: The environment variable of server and Sentinel Pods with `networking.clusterDomain`, if that is set.
CLUSTER_DOMAIN_VARIABLE = "CLUSTER_DOMAIN"
#: The sidecar of a Sentinel that resolves host names.
NAMES_CONTAINER = "names"
AGENT_CONTAINER = "agent"
EXPORTER_CONTAINER = "metrics-exporter"
#: The containers without which a Pod cannot work. Any other container is an optional sidecar.
CORE_CONTAINERS = (SERVER_CONTAINER, AGENT_CONTAINER, SENTINEL_CONTAINER, NAMES_CONTAINER)
#: Consecutive failed starts after which the agent treats a server's data as unloadable, and holds the next start. With
#: the kubelet's restart backoff they take about a minute, as long as peers wait for newer data.
MAX_FAILED_STARTS = 4
#: Built-in container → the prefix of its spec keys `image` and `resources`.
CONTAINER_KEYS = {
    SERVER_CONTAINER: "",
    AGENT_CONTAINER: "agent.",
    EXPORTER_CONTAINER: "exporter.",
    SENTINEL_CONTAINER: "sentinel.",
    NAMES_CONTAINER: "sentinel.",
}
#: The label that the Job controller puts on its Pods.
JOB_NAME_LABEL = "batch.kubernetes.io/job-name"
#: The container of a backup, verify or bootstrap Job that runs `valkeyctl.backup`, and its optional sidecar.
JOB_CONTAINER = "job"
SCRATCH_CONTAINER = "scratch"
#: The init container that copies rclone for `JOB_CONTAINER`.
RCLONE_CONTAINER = "rclone"
#: Built-in container of a Job → the spec key of its image.
JOB_IMAGE_KEYS = {JOB_CONTAINER: "agent.image", SCRATCH_CONTAINER: "image", RCLONE_CONTAINER: "rcloneImage"}
#: The volume with the data files of a server, or the state of a Sentinel.
DATA_VOLUME = "data"
FIRST_BUS_PORT = 20_000
BUS_PORTS = 10_000
#: The API version of cert-manager's Certificates and CertificateRequests.
CERT_MANAGER_API = "cert-manager.io/v1"
#: The name of this program as a field manager, EndpointSlice manager and Event source.
MANAGER = "valkeyctl"
#: The agent container's variable with the server's memory limit in the Pod template, in bytes, or "" for none.
MEMORY_LIMIT_VARIABLE = "SPEC_MEMORY_LIMIT"
#: The reason of the Event with which an agent reports that its server rejected the desired settings.
REFUSED_REASON = "ConfigRejected"
#: The reason of the Event with which an agent reports that it reverted a manual change to its server.
DRIFT_REASON = "DriftReverted"
#: The reason of the Event with which an agent reports that a user's Secret has no password.
SECRET_MISSING_REASON = "PasswordMissing"  # noqa: S105 - not a password
#: The reason of the Event with which an agent reports that it cannot update a connection Secret.
STALE_SECRET_REASON = "ConnectionSecretStale"  # noqa: S105 - not a password


#: The architectures, which are the values of `COMPONENT_LABEL` on an instance's objects.
CLUSTER = "cluster"
REPLICA = "replica"
FAILOVER = "failover"
#: The value of `COMPONENT_LABEL` on the objects of a Sentinel set.
SENTINEL = "sentinel"
#: The value of `NAME_LABEL` for Sentinels, so that the servers' Services and PodDisruptionBudget do not select them.
SENTINEL_NAME = "valkey-sentinel"
#: The values of `NAME_LABEL` and `COMPONENT_LABEL` on the Jobs that move data, which no selector of servers may match.
JOB_NAME = "valkey-backup"
JOB_COMPONENT = "backup"


def instance_labels(instance: str, architecture: str | None = CLUSTER) -> dict[str, str]:
    """Return the labels for the objects that valkeyctl writes directly, without Pulumi's Kubernetes provider.

    If `architecture` is None, the component label is omitted, so that a merge patch leaves it unchanged.
    """
    return {
        NAME_LABEL: "valkey",
        INSTANCE_LABEL: instance,
        **({} if architecture is None else {COMPONENT_LABEL: architecture}),
        PART_OF_LABEL: "valkey",
        MANAGED_BY_LABEL: "pulumi",
    }


def selector(instance: str) -> str:
    """Return the label selector for an instance's workloads and Pods."""
    return f"{NAME_LABEL}=valkey,{INSTANCE_LABEL}={instance},{SHARD_LABEL}"


def job_selector(instance: str) -> dict[str, str]:
    """Return the labels that select an instance's backup, verify and bootstrap Jobs, and their Pods."""
    return {NAME_LABEL: JOB_NAME, INSTANCE_LABEL: instance}


def workload_name(instance: str, shard: int) -> str:
    """Return the name of a shard's StatefulSet."""
    return f"{instance}-s{shard}"


def service_host(service: str, namespace: str, cluster_domain: str | None) -> str:
    """Return the DNS name of a Service. Without `cluster_domain`, it depends on the DNS search path of Pods."""
    return f"{service}.{namespace}.svc.{cluster_domain}" if cluster_domain else f"{service}.{namespace}.svc"


def uri_scheme(*, tls: bool) -> str:
    """Return the scheme of the URIs for applications. Few clients accept `valkey`."""
    return "rediss" if tls else "redis"


class WorkloadKind(StrEnum):
    """The kind of workload that runs an instance's servers: a StatefulSet per shard, or a Deployment per member."""

    STATEFULSET = "StatefulSet"
    DEPLOYMENT = "Deployment"

    @property
    def plural(self) -> str:
        """The resource name in API paths and RBAC rules."""
        return f"{self.lower()}s"

    def workload_name(self, instance: str, member: Member) -> str:
        """Return the name of the workload that runs a member."""
        return pod_name(instance, member) if self is WorkloadKind.DEPLOYMENT else workload_name(instance, member.shard)

    def member_name(self, workload: str, ordinal: int) -> str:
        """Return the name of the member with this ordinal that a workload runs."""
        return workload if self is WorkloadKind.DEPLOYMENT else f"{workload}-{ordinal}"


def pod_host(instance: str, namespace: str, pod: str, cluster_domain: str | None) -> str:
    """Return the DNS name that a Pod's server announces, and that its certificate is verified against."""
    return f"{pod}.{service_host(f'{instance}-headless', namespace, cluster_domain)}"


def bus_port(instance: str, namespace: str) -> int:
    """Return the cluster bus port, which is derived from the instance's namespace and name.

    Two clusters almost certainly get different ports, so bus traffic to a reused Pod IP does not reach another cluster.
    The range is below the NodePort and ephemeral port ranges, and avoids the ports of service meshes.
    """
    return FIRST_BUS_PORT + crc32(f"{namespace}/{instance}".encode()) % BUS_PORTS


def secret_name(instance: str) -> str:
    """Return the name of the generated password Secret. A user-provided Secret must not have this name."""
    return f"{instance}-auth"


def connection_secret_name(instance: str) -> str:
    """Return the name of the connection Secret of `default`, and of the agents' Role in a namespace with copies."""
    return f"{instance}-connection"


def system_secret_name(name: str) -> str:
    """Return the name of the Secret with the system users' passwords, given an instance's or a Sentinel set's name."""
    return f"{name}-system"


def generated_ca_name(owner: str) -> str:
    """Return the name of the Secret with the generated CA and its key, given an instance's or a Sentinel set's name."""
    return f"{owner}-generated-ca"


def generated_certificate_name(owner: str) -> str:
    """Return the name of the Secret with the generated certificates, given an instance's or a Sentinel set's name."""
    return f"{owner}{GENERATED_CERTIFICATE_SUFFIX}"


def client_certificate_keys(connection_secret: str) -> tuple[str, str]:
    """Return the keys in that Secret of the client certificate and the private key for a connection Secret."""
    return f"{connection_secret}.crt", f"{connection_secret}.key"


def system_credentials(name: str, user: str = OPERATOR, *, tls: str = "") -> dict[str, str | None]:
    """Return the Secret reference of a system user of the instance or Sentinel set `name`.

    `tls` names the certificate Secret, if the servers use TLS.
    """
    return {"user": user, "secretName": system_secret_name(name), "key": user, **({"tls": tls} if tls else {})}


def status_name(instance: str) -> str:
    """Return the name of the instance's status ConfigMap."""
    return f"{instance}-status"


def job_status_name(instance: str) -> str:
    """Return the name of the ConfigMap with the Jobs' records, the only object that the Jobs may write."""
    return status_name(backup_name(instance))


def desired_state_name(instance: str) -> str:
    """Return the name of the desired-state ConfigMap, which the agents read."""
    return f"{instance}-declared"


def config_name(instance: str) -> str:
    """Return the name of the ConfigMap with the server settings."""
    return f"{instance}-config"


def agent_name(instance: str) -> str:
    """Return the name of the agents' RBAC objects, and the prefix of the ConfigMaps with their code."""
    return f"{instance}-agent"


def bytecode_name(config_map: str, part: str) -> str:
    """Return the name of the ConfigMap with one part of the bytecode for the code in `config_map`."""
    return f"{config_map}-{part}"


def backup_name(instance: str) -> str:
    """Return the name of the backup CronJob, and of the ServiceAccount and the other objects that all Jobs share."""
    return f"{instance}-backup"


def bootstrap_name(instance: str) -> str:
    """Return the name of the Job that fills a new instance, and of the suspended CronJob that is its template."""
    return f"{instance}-bootstrap"


def verify_name(instance: str) -> str:
    """Return the name of the CronJob that verifies a backup."""
    return f"{instance}-verify"


def restore_keys_name(instance: str) -> str:
    """Return the name of the suspended CronJob from which `valkeyctl backup restore-keys` creates its Job."""
    return f"{instance}-keys"


def primary_service_name(instance: str) -> str:
    """Return the name of the read-write Service and EndpointSlice, which point to a replication group's primary."""
    return f"{instance}-rw"


def replicas_service_name(instance: str) -> str:
    """Return the name of the read-only Service and EndpointSlice, which point to the replicas that are in sync."""
    return f"{instance}-ro"


def reader_slice_name(instance: str, member: Member) -> str:
    """Return the name of the EndpointSlice that adds one member to the read-only Service."""
    return f"{replicas_service_name(instance)}-{member.ordinal}"


def slice_names(instance: str) -> tuple[str, ...]:
    """Return the names of all EndpointSlices that a replication group of any size can have."""
    readers = (reader_slice_name(instance, Member(0, ordinal)) for ordinal in range(MAX_REPLICAS + 1))
    return primary_service_name(instance), replicas_service_name(instance), *readers


def external_service_name(instance: str, suffix: str) -> str:
    """Return the name of a Service for outside clients. `suffix` is `rw`, `ro`, a member or a Sentinel."""
    return f"{instance}-{suffix}"


def primary_lease_name(instance: str) -> str:
    """Return the name of the Lease that the primary holds under Lease failover."""
    return f"{instance}-primary"


def sentinel_set_name(name: str) -> str:
    """Return the name of a Sentinel set's StatefulSet, headless Service, PodDisruptionBudget, ConfigMap and Secret."""
    return f"{name}-sentinel"


def sentinel_host(name: str, namespace: str, ordinal: int, cluster_domain: str | None) -> str:
    """Return the DNS name that a Sentinel announces."""
    set_name = sentinel_set_name(name)
    return f"{set_name}-{ordinal}.{service_host(set_name, namespace, cluster_domain)}"


def monitored_name(instance: str, namespace: str) -> str:
    """Return the default Sentinel master name, which is unique among the groups that may share Sentinels."""
    return f"{namespace}.{instance}"


class MemoryEvent(StrEnum):
    """The reasons of the Events with which an agent reports what it took to stay within the memory limit."""

    THROTTLED = "WritesThrottled"
    CHILD_ENDED = "ChildProcessEnded"
    SYNC_DELAYED = "FullSyncDelayed"
    LOWERED = "MaxmemoryLowered"
    DISCONNECTED = "ClientsDisconnected"
