"""Label keys, annotation keys and object names by which an instance's objects are found."""

from __future__ import annotations

from zlib import crc32

NAME_LABEL = "app.kubernetes.io/name"
INSTANCE_LABEL = "app.kubernetes.io/instance"
COMPONENT_LABEL = "app.kubernetes.io/component"
PART_OF_LABEL = "app.kubernetes.io/part-of"
MANAGED_BY_LABEL = "app.kubernetes.io/managed-by"
SHARD_LABEL = "valkeyctl/shard"
#: On a Pod: `primary` or `replica`, written by the Pod's own agent. For people; nothing relies on it.
ROLE_LABEL = "valkeyctl/role"
#: On a Pod that is to go: its server is a primary, and serves on until a replica has its data.
SERVES_ON_ANNOTATION = "valkeyctl/serves-on"
#: On a node, and from Kubernetes 1.35 on also on its Pods: the zone that it is in.
ZONE_LABEL = "topology.kubernetes.io/zone"
#: `<organization>/<project>/<stack>/<instance>`, on every object of an instance.
OWNER_ANNOTATION = "valkeyctl/owner"
#: On a volume claim, `Retain` or `Delete`: what becomes of it with its instance.
RECLAIM_ANNOTATION = "valkeyctl/reclaim-policy"

#: On our Pods: no proxy of a service mesh. Members speak to each other at ports that no Service names, which a mesh
#: with its own TLS takes for strangers'. The second is for Istio without sidecars, whose tunnel our policies close.
NO_MESH_LABELS = {"sidecar.istio.io/inject": "false", "istio.io/dataplane-mode": "none"}
NO_MESH_ANNOTATIONS = {"linkerd.io/inject": "disabled"}

#: On a Pod, and in its StatefulSet's template: which declared template it is. Unlike Kubernetes' own word for it, that
#: is known before the template is written.
REVISION_ANNOTATION = "valkeyctl/revision"

#: The container that runs the server.
SERVER_CONTAINER = "server"
#: The volume of a server's Pod that has the Secret with its password.
PASSWORD_VOLUME = "secret"  # noqa: S105 - a name
#: That with the Secret of its certificates, where it speaks TLS.
TLS_VOLUME = "tls"
#: The container that runs a Sentinel.
SENTINEL_CONTAINER = "sentinel"
FIRST_BUS_PORT, BUS_PORTS = 20_000, 10_000
#: Who writes our objects and events.
MANAGER = "valkeyctl"
#: The reason of the Event by which an agent says that its server refuses what is declared.
REFUSED_REASON = "SettingsRefused"


#: The architectures: what an instance's objects carry under `COMPONENT_LABEL`.
CLUSTER, REPLICA, FAILOVER = "cluster", "replica", "failover"
#: The same of the objects of a set of Sentinels.
SENTINEL = "sentinel"
#: NAME_LABEL of those objects: another one than the servers', whose Services and budget must not take Sentinels.
SENTINEL_NAME = "valkey-sentinel"


def instance_labels(instance: str, architecture: str = CLUSTER) -> dict[str, str]:
    """The labels of the objects that the lifecycle writes by itself."""
    return {
        NAME_LABEL: "valkey",
        INSTANCE_LABEL: instance,
        COMPONENT_LABEL: architecture,
        PART_OF_LABEL: "valkey",
        MANAGED_BY_LABEL: "pulumi",
    }


def selector(instance: str) -> str:
    """The label selector of an instance's workload: StatefulSets and Pods."""
    return f"{NAME_LABEL}=valkey,{INSTANCE_LABEL}={instance},{SHARD_LABEL}"


def workload_name(instance: str, shard: int) -> str:
    """The StatefulSet of a shard."""
    return f"{instance}-s{shard}"


def pod_host(instance: str, namespace: str, pod: str) -> str:
    """The DNS name that a Pod's server announces, and that its certificate is checked against."""
    return f"{pod}.{instance}-headless.{namespace}.svc"


def bus_port(instance: str, namespace: str) -> int:
    """The port of a cluster's bus: its own, as good as surely, so that who is given an address that was another's finds
    nobody there. Below those that nodes and Pods take for connections, and none that a service mesh claims.
    """
    return FIRST_BUS_PORT + crc32(f"{namespace}/{instance}".encode()) % BUS_PORTS


def secret_name(instance: str) -> str:
    """The Secret with the password that `up` generates. No Secret of a user's own may have this name."""
    return f"{instance}-auth"


def status_name(instance: str) -> str:
    """The status ConfigMap of an instance."""
    return f"{instance}-status"


def declared_name(instance: str) -> str:
    """The ConfigMap that tells the agents what an instance is to be."""
    return f"{instance}-declared"


def config_name(instance: str) -> str:
    """The ConfigMap with the server's settings."""
    return f"{instance}-config"


def primary_service_name(instance: str) -> str:
    """The Service of a dataset's primary, and the EndpointSlice by which it is known. For writers."""
    return f"{instance}-rw"


def replicas_service_name(instance: str) -> str:
    """The Service of a dataset's replicas in sync, and its EndpointSlice. For readers."""
    return f"{instance}-ro"


def primary_lease_name(instance: str) -> str:
    """The Lease whose holder is the primary, where the agents fail over by it."""
    return f"{instance}-primary"


def sentinel_set_name(name: str) -> str:
    """The StatefulSet, headless Service, disruption budget, ConfigMap and Secret of a set of Sentinels."""
    return f"{name}-sentinel"


def sentinel_host(name: str, namespace: str, ordinal: int) -> str:
    """The DNS name that a Sentinel of the set announces: `<name>-sentinel-<n>.<name>-sentinel.<namespace>.svc`."""
    everybody = sentinel_set_name(name)
    return f"{everybody}-{ordinal}.{everybody}.{namespace}.svc"


def monitored_name(instance: str, namespace: str) -> str:
    """Under which name the Sentinels monitor a dataset: unique among all that could share them."""
    return f"{namespace}.{instance}"
