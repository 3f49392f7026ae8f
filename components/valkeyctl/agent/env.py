"""The agent's identity, paths, ports and time limits, from the environment variables in the Pod template."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from valkeyctl.dataplane.info import minor_version_tuple
from valkeyctl.dataplane.model import (
    BUS_PORT,
    CLIENT_PORT,
    Address,
    Endpoint,
    Member,
    is_external_host,
    member_of_host,
    pod_name,
    service_of_host,
)
from valkeyctl.kube.labels import CLUSTER, FAILOVER, MEMORY_LIMIT_VARIABLE, WorkloadKind, bus_port
from valkeyctl.kube.pods.discovery import NamedMemberDiscovery
lazy from valkeyctl.kube.api.client import Api

AGENT_PORT = 9379
"""The HTTP port for kubelet probes and the peer API."""
SELF_CHECK_PATH = "/self-check"
"""The path on that port at which the agent reports whether it could do its part in a failover."""
METRICS_PORT = 9380
"""The HTTP port for Prometheus."""
CLOSED_PORT = 65535
"""The port that a NetworkPolicy that protects a cluster bus opens to nobody. It is the last, so one range omits it."""
EXPORTER_PORT = 9121
"""The HTTP port with the metrics of the exporter sidecar."""
EXPORTER_LOOPBACK = ("127.0.0.1", 9381)
"""The address and port of an exporter for which the agent serves `EXPORTER_PORT`."""
EXPORTER_PROXY_VARIABLE = "AGENT_EXPORTER_PROXY"
"""The variable that is set if `Environment.proxies_exporter` holds."""
EXPORTER_PASSWORD_VARIABLE = "AGENT_EXPORTER_PASSWORD_FILE"  # noqa: S105 - the name of a variable
"""The variable with the path of the exporter's password file. It is set only if the Pod has an exporter."""
HOSTS_VARIABLE = "AGENT_HOSTS_FILE"
"""The variable with `Environment.hosts_file`."""
VOLUME_VARIABLE = "VALKEY_HAS_VOLUME"
"""The variable that is set if `Environment.has_volume` holds."""
AOF_ACL_VARIABLE = "VALKEY_AOF_CHECKS_ACL"
"""The variable that is set if `Environment.aof_checks_acl` holds."""
CLIENT_CAS_VARIABLE = "VALKEY_CLIENT_CAS"
"""The variable with `Environment.client_cas`. `sentinel_tls.sh` reads it too."""
CERTIFICATE_USER_VARIABLE = "VALKEY_CERTIFICATE_USER"
"""The variable with `Environment.certificate_user`."""


PRESTOP_WAIT_S = 40.0
"""Seconds for which a terminating primary waits for a replica to sync. Without a volume, its grace period decides."""
PRESTOP_SWITCHOVER_S = 10.0
"""Seconds allowed for the switchover. The server then stops anyway, and a failover follows."""

THROTTLE_PAUSE_MS = 5000
"""The length of the memory guard's `CLIENT PAUSE`. It outlasts a lack of CPU, and tells that pause from others."""


SOCKET = "server.sock"
"""The server's Unix socket in `Environment.run`. `probe.sh` and valkey.conf use the same name."""


@dataclass(frozen=True)
class Environment:
    """The identity and configuration of one agent. All members use the same ports.

    Attributes:
        pod: The Pod's name, which is random under a Deployment. `member_name` is stable.
        address: The Pod's IP address.
        host: The DNS name that the server announces.
        pod_uid: The UID of the Pod.
        node_address: The IP address of the Kubernetes node.
        node_name: The name of the Kubernetes node.
        zone: The Pod's zone label, or "" if it has none, as before Kubernetes 1.35.
        server_version: The minor version in the tag of the server's image, or (0, 0) if it has none.
        config: The directory of the mounted ConfigMap.
        secret: The mounted file with the password of the `default` user.
        system_secret: The directory of the mounted system Secret.
        data: The server's data directory.
        desired_state_file: The mounted desired state. It exists from the start if it was published before the Pod was
            created.
        run: The directory on a memory volume that the agent and the server share.
        tls: The directory of the certificates, or None without TLS.
        client_cas: The directory with a file for each existing source in `clientAuth.ca`, or None without that key.
        certificate_user: The field by which a client certificate logs in: `CN`, `URI` or "".
        architecture: The instance's topology.
        automatic_failover_s: The duration of the primary Lease in seconds, or None without Lease failover.
        sentinels: The addresses of the Sentinels, in the `failover` topology.
        sentinel_name: The name under which the Sentinels monitor the replication group.
        sentinel_secret: The directory of the Sentinel set's mounted system Secret.
        exporter_password_file: The file from which the exporter reloads its password, or None without an exporter.
        proxies_exporter: Whether the exporter listens on `EXPORTER_LOOPBACK`, and the agent forwards scrapes to it.
        hosts_file: The file that the server of a replication group has as `/etc/hosts`, or None.
        spec_memory_limit: The server's memory limit in the Pod template in bytes, or None. The container's may differ.
        has_volume: Whether the Pod template belongs to a spec with `persistence`.
        aof_checks_acl: Whether the server may skip the commands in its AOF that `default` is denied.
    """

    pod: str
    namespace: str
    instance: str
    address: str
    host: str
    member: Member
    json_log: bool = False
    pod_uid: str = ""
    node_address: str = ""
    node_name: str = ""
    zone: str = ""
    server_version: tuple[int, int] = (0, 0)
    client_port: int = CLIENT_PORT
    bus_port: int = BUS_PORT
    agent_port: int = AGENT_PORT
    metrics_port: int = METRICS_PORT
    config: Path = Path("/etc/valkey")
    secret: Path = Path("/etc/valkey-secret/password")
    system_secret: Path = Path("/etc/valkey-system")
    data: Path = Path("/data")
    desired_state_file: Path = Path("/etc/valkey-declared/declared.json")
    run: Path = Path("/run/valkey")
    tls: Path | None = None
    client_cas: Path | None = None
    certificate_user: str = ""
    architecture: str = CLUSTER
    automatic_failover_s: float | None = None
    sentinels: tuple[Address, ...] = ()
    sentinel_name: str = ""
    sentinel_secret: Path = Path("/etc/valkey-sentinel")
    exporter_password_file: Path | None = None
    proxies_exporter: bool = False
    hosts_file: Path | None = None
    spec_memory_limit: int | None = None
    aof_checks_acl: bool = False
    has_volume: bool = False

    @property
    def local_server(self) -> tuple[str, int]:
        """Return the address and port of the local server.

        With TLS, the address is the path of the Unix socket, so that invalid certificates cannot lock the agent out.
        """
        return (self.address, self.client_port) if self.tls is None else (str(self.run / SOCKET), 0)

    @property
    def ip_family(self) -> str:
        """Return the family of the Pod's address as Kubernetes spells it: `IPv4` or `IPv6`."""
        return "IPv6" if ":" in self.address else "IPv4"

    @property
    def member_name(self) -> str:
        """Return the member's name, `<instance>-s<shard>-<ordinal>`, which is the Pod's host name."""
        return pod_name(self.instance, self.member)

    @property
    def workload_kind(self) -> WorkloadKind:
        """Return the kind of this Pod's workload. Only a StatefulSet names the Pod after its member."""
        return WorkloadKind.STATEFULSET if self.pod == self.member_name else WorkloadKind.DEPLOYMENT

    @property
    def may_patch_pods(self) -> bool:
        """Return whether RBAC lets the agent patch Pods. It cannot limit that to Pods with random names."""
        return self.workload_kind is WorkloadKind.STATEFULSET

    @property
    def endpoint(self) -> Endpoint:
        """Return the local member's endpoint."""
        return Endpoint(
            self.member,
            self.pod,
            self.host,
            self.address,
            self.client_port,
            self.bus_port,
            node_address=self.node_address,
            node_name=self.node_name,
            zone=self.zone,
            uid=self.pod_uid,
        )

    def discovery(self, api: Api, members: Sequence[Member], *, skip_forbidden: bool = False) -> NamedMemberDiscovery:
        """Return a discovery of these members that sends only the requests that the agent's Role allows."""
        scope = self.namespace, self.instance
        return NamedMemberDiscovery(
            api, *scope, members, self.client_port, kind=self.workload_kind, skip_forbidden=skip_forbidden
        )

    @cached_property
    def domain(self) -> str:
        """Return the DNS domain of the members' host names. Names outside it do not belong to this instance."""
        return self.host.partition(".")[2]

    def host_of(self, member: Member) -> str:
        """Return the host name that a member's server announces."""
        return f"{self.instance}-{member}.{self.domain}"

    def member_of(self, host: str) -> Member | None:
        """Return the member whose server announces `host`, or None if the name is not of this instance."""
        # Servers and Sentinels of a replication group connect to such names, so the whole domain must match there.
        in_node_table = self.architecture == CLUSTER and (
            service_of_host(host) == service_of_host(self.host) or is_external_host(host)
        )
        return member_of_host(self.instance, host) if in_node_table or host.partition(".")[2] == self.domain else None


def read_environment(variables: Mapping[str, str]) -> Environment:
    """Parse the environment variables. Raises ValueError, naming a variable that is missing.

    The component has validated their values, and a spec cannot override them.
    """

    def required(name: str) -> str:
        value = variables.get(name, "")
        if not value:
            raise ValueError(f"the environment variable {name} is missing")
        return value

    def optional_path(name: str) -> Path | None:
        value = variables.get(name)
        return Path(value) if value else None

    pod = required("POD_NAME")
    instance = required("INSTANCE")
    # The name of a Deployment's Pod is its member's name, followed by the template's hash and a random suffix.
    member = member_of_host(instance, pod) or member_of_host(instance, required("POD_HOST"))
    if member is None or not f"{pod}-".startswith(f"{pod_name(instance, member)}-"):
        raise ValueError(f"POD_NAME {pod!r} is not a Pod of the instance {instance!r}")
    architecture = variables.get("VALKEY_ARCHITECTURE", CLUSTER)
    sentinels = (text.rpartition(":") for text in variables.get("VALKEY_SENTINELS", "").split(",") if text)
    lease_s = variables.get("VALKEY_AUTOMATIC_FAILOVER")
    memory_limit = variables.get(MEMORY_LIMIT_VARIABLE, "")
    return Environment(
        pod=pod,
        namespace=required("POD_NAMESPACE"),
        instance=instance,
        address=required("POD_IP"),
        host=required("POD_HOST"),
        member=member,
        json_log=variables.get("AGENT_LOG") == "json",
        pod_uid=variables.get("POD_UID", ""),
        node_address=variables.get("NODE_IP", ""),
        node_name=variables.get("NODE_NAME", ""),
        zone=variables.get("POD_ZONE", ""),
        server_version=minor_version_tuple(variables.get("SERVER_VERSION", "")) or (0, 0),
        client_port=int(variables.get("VALKEY_PORT", CLIENT_PORT)),
        bus_port=int(variables.get("VALKEY_BUS_PORT", bus_port(instance, required("POD_NAMESPACE")))),
        agent_port=int(variables.get("AGENT_PORT", AGENT_PORT)),
        config=Path(variables.get("VALKEY_CONFIG_DIR", "/etc/valkey")),
        secret=Path(variables.get("VALKEY_SECRET", "/etc/valkey-secret/password")),
        system_secret=Path(variables.get("VALKEY_SYSTEM_SECRET", "/etc/valkey-system")),
        data=Path(variables.get("VALKEY_DATA", "/data")),
        desired_state_file=Path(variables.get("VALKEY_DECLARED", "/etc/valkey-declared/declared.json")),
        run=Path(variables.get("VALKEY_RUN", "/run/valkey")),
        tls=optional_path("VALKEY_TLS"),
        client_cas=optional_path(CLIENT_CAS_VARIABLE),
        certificate_user=variables.get(CERTIFICATE_USER_VARIABLE, ""),
        architecture=architecture,
        automatic_failover_s=float(lease_s) if lease_s else None,
        sentinels=tuple(Address(host, int(port)) for host, _, port in sentinels),
        sentinel_name=required("VALKEY_SENTINEL_NAME") if architecture == FAILOVER else "",
        sentinel_secret=Path(variables.get("VALKEY_SENTINEL_SECRET", "/etc/valkey-sentinel")),
        exporter_password_file=optional_path(EXPORTER_PASSWORD_VARIABLE),
        proxies_exporter=bool(variables.get(EXPORTER_PROXY_VARIABLE)),
        hosts_file=optional_path(HOSTS_VARIABLE),
        has_volume=bool(variables.get(VOLUME_VARIABLE)),
        aof_checks_acl=bool(variables.get(AOF_ACL_VARIABLE)),
        spec_memory_limit=int(memory_limit) if memory_limit.isdigit() else None,
    )
