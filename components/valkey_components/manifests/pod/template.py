"""The Pod template: the server container and the agent sidecar."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, cast

from valkeyctl.agent.env import AGENT_PORT, AOF_ACL_VARIABLE, HOSTS_VARIABLE, METRICS_PORT, VOLUME_VARIABLE
from valkeyctl.dataplane.directives.reserved import DATA_DIR
from valkeyctl.dataplane.memory_budget import MIB
from valkeyctl.dataplane.model import CLIENT_PORT, Member, pod_name
from valkeyctl.kube.labels import (
    AGENT_CONTAINER,
    CLUSTER_DOMAIN_VARIABLE,
    CODE_ANNOTATION,
    CONFIG_ANNOTATION,
    DATA_VOLUME,
    EVICTABLE_VOLUMES_ANNOTATION,
    MEMORY_LIMIT_ANNOTATION,
    MEMORY_LIMIT_FILE,
    MEMORY_LIMIT_VARIABLE,
    NO_DISRUPTION_ANNOTATION,
    NO_MESH_ANNOTATIONS,
    NO_PRUNE_ANNOTATIONS,
    ONLY_COPY_ANNOTATION,
    PASSWORD_VOLUME,
    REVISION_ANNOTATION,
    SERVER_CONTAINER,
    SYSTEM_VOLUME,
    VERSION_LABEL,
    ZONE_LABEL,
    ZONES_KEY,
    agent_name,
    config_name,
    desired_state_name,
    pod_host,
    status_name,
    system_secret_name,
)

from ...args.networking import Networking
from ...args.resources import Resources
from ...args.validation import SecretKey
from ...config.render import Settings, grace_period_s, memory_limit
from ...config.versions import aof_checks_acl
from ..metadata import RESTART_ANNOTATION, Identity
from ..network import tls
from .code import (
    BYTECODE_DIGEST,
    BYTECODE_MOUNT,
    HOSTS_FILE,
    HOSTS_MOUNT,
    INSTALLER_MOUNTS,
    PYTHON,
    SCRIPT_DIR,
    SCRIPT_MOUNT,
    Code,
    command_after_install,
)
from .customize import customize, restricted_security_context
from .memory_volume import memory_volume
from .scheduling import scheduling_fields

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import (
        ContainerArgsDict,
        DownwardAPIVolumeFileArgsDict,
        EnvVarArgsDict,
        KeyToPathArgsDict,
        LifecycleArgsDict,
        PodSpecArgsDict,
        PodTemplateSpecArgsDict,
        ProbeArgsDict,
        ResourceRequirementsArgsDict,
        VolumeArgsDict,
        VolumeMountArgsDict,
        VolumeProjectionArgsDict,
    )


#: Mount paths. Only the agent mounts the ConfigMap with the settings, because it is mutable.
CONFIG_DIR = "/etc/valkey"
SECRET_DIR = "/etc/valkey-secret"  # noqa: S105 - a directory, not a secret
SYSTEM_DIR = "/etc/valkey-system"
RUN_DIR = "/run/valkey"
#: The agent derives this path from `RUN_DIR`.
SAVED_CONFIG_DIR = f"{RUN_DIR}-kept"
SAVED_CONFIG_VOLUME = "kept"


#: Entry point of the server container. It runs the server, and stops a primary that may no longer accept writes.
WATCHDOG = "watchdog.sh"
#: UID and GID of the server in the official Valkey images.
VALKEY_UID = 999


def base_pod_spec(containers: Sequence[ContainerArgsDict], *, grace_s: int) -> PodSpecArgsDict:
    """Return the Pod spec fields that all Pods share. `grace_s` is the termination grace period in seconds."""
    return {
        "containers": list(containers),
        # A container that needs the API server mounts its own token.
        "automount_service_account_token": False,
        "enable_service_links": False,
        "termination_grace_period_seconds": grace_s,
        "security_context": {
            "run_as_non_root": True,
            "run_as_user": VALKEY_UID,
            "run_as_group": VALKEY_UID,
            # The kubelet makes the volumes writable for this group at every mount, so the UIDs can differ and change.
            "fs_group": VALKEY_UID,
            "seccomp_profile": {"type": "RuntimeDefault"},
        },
    }


def base_container(name: str, image: str, resources: Resources) -> ContainerArgsDict:
    """Return the fields that all built-in containers share."""
    return {
        "name": name,
        "image": image,
        "resources": cast("ResourceRequirementsArgsDict", resources.model_dump(exclude_none=True)),
        "security_context": restricted_security_context(),
        # If the container fails, its last log lines then appear in the Pod status.
        "termination_message_policy": "FallbackToLogsOnError",
    }


def probe(action: ProbeArgsDict, *, period_s: int, failures: int) -> ProbeArgsDict:
    """Return a probe that runs `action` every `period_s` seconds, and fails after `failures` failed runs."""
    return {**action, "period_seconds": period_s, "timeout_seconds": 5, "failure_threshold": failures}


def exec_liveness_probe(action: ProbeArgsDict) -> ProbeArgsDict:
    """Return a probe that runs the command in `action`, and restarts a hung process after about a minute.

    An exec probe costs more than everything else in an idle Pod, so it runs rarely. Its timeout includes the start of
    the command, which can take over 5 s on a saturated node while the process itself replies promptly.
    """
    return {**probe(action, period_s=20, failures=3), "timeout_seconds": 15}


def from_field(name: str, path: str) -> EnvVarArgsDict:
    """Return an environment variable whose value is the Pod field at `path`, through the downward API."""
    return {"name": name, "value_from": {"field_ref": {"api_version": "v1", "field_path": path}}}


def variables(values: Mapping[str, str]) -> list[EnvVarArgsDict]:
    """Return an environment variable for each entry."""
    return [{"name": name, "value": value} for name, value in values.items()]


def network_variables(networking: Networking) -> list[EnvVarArgsDict]:
    """Return the variables that pass TLS and the cluster domain to the scripts and the agent."""
    domain = networking.cluster_domain
    values: dict[str, str] = {}
    if networking.tls:
        values.update(tls.ENVIRONMENT)
    if domain:
        values[CLUSTER_DOMAIN_VARIABLE] = domain
    return variables(values)


AGENT_METRICS_PORT_NAME = "agent-metrics"
#: The standard path at which Kubernetes clients find the ServiceAccount credentials.
TOKEN_DIR = "/var/run/secrets/kubernetes.io/serviceaccount"  # noqa: S105 - a directory, not a secret
#: The token lifetime that Kubernetes uses by default. The kubelet renews the token well before it expires.
TOKEN_LIFETIME_S = 3607
#: Mount path of the desired state. It only shows the agent that one exists; the agent reads it from the API server.
DESIRED_STATE_DIR = "/etc/valkey-declared"
_DESIRED_STATE = "declared"
_API_VOLUME = "agent-api"


def _agent_volumes(instance: str) -> list[VolumeArgsDict]:
    """Return the volumes of the agent: the desired state with the zones and a resized limit, and the API token.

    The token is projected explicitly, because automounting would expose it to every container. The ConfigMaps are
    optional, because they may be written after the first Pods are created.
    """
    zones: KeyToPathArgsDict = {"key": ZONES_KEY, "path": ZONES_KEY}
    resized_limit: DownwardAPIVolumeFileArgsDict = {
        "path": MEMORY_LIMIT_FILE,
        "field_ref": {"api_version": "v1", "field_path": f"metadata.annotations['{MEMORY_LIMIT_ANNOTATION}']"},
    }
    sources: list[VolumeProjectionArgsDict] = [
        {"config_map": {"name": desired_state_name(instance), "optional": True}},
        {"config_map": {"name": status_name(instance), "items": [zones], "optional": True}},
        {"downward_api": {"items": [resized_limit]}},
    ]
    return [{"name": _DESIRED_STATE, "projected": {"sources": sources}}, token_volume(_API_VOLUME)]


def token_volume(name: str) -> VolumeArgsDict:
    """Return a volume with the ServiceAccount's credentials, to be mounted at `TOKEN_DIR`."""
    return {
        "name": name,
        "projected": {
            "default_mode": 0o440,
            "sources": [
                {"service_account_token": {"path": "token", "expiration_seconds": TOKEN_LIFETIME_S}},
                {"config_map": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
                {
                    "downward_api": {
                        "items": [
                            {
                                "path": "namespace",
                                "field_ref": {"api_version": "v1", "field_path": "metadata.namespace"},
                            }
                        ]
                    }
                },
            ],
        },
    }


@dataclass(frozen=True)
class ServerPod:
    """The inputs of the Pod template of one shard.

    Attributes:
        code: What the agent installs, for itself and for the server container.
        config_hash: Hash of the files that require a server restart.
        sidecars: Containers that follow the server container.
        volumes: Additional volumes.
        revision: Hash of the template, recorded in an annotation to identify outdated Pods.
        is_only_copy: Whether the data has neither a volume nor a replica. It does not count for `revision`.
        environment: Additional environment variables of the server and the agent.
        agent_environment: Further environment variables of the agent.
        agent_mounts: Additional volume mounts of the agent.
        member: The one member that the template is for, under a Deployment. None under a StatefulSet.
    """

    identity: Identity
    spec: Settings = field(hash=False)
    shard: int
    password: SecretKey
    code: Code
    config_hash: str
    sidecars: Sequence[ContainerArgsDict] = ()
    volumes: Sequence[VolumeArgsDict] = ()
    revision: str = ""
    is_only_copy: bool = False
    environment: Mapping[str, str] = field(default_factory=dict[str, str], hash=False)
    agent_environment: Mapping[str, str] = field(default_factory=dict[str, str], hash=False)
    agent_mounts: Sequence[VolumeMountArgsDict] = ()
    member: Member | None = None

    @property
    def hostname(self) -> str:
        """The Pod's host name, or "" if the StatefulSet controller assigns it."""
        return "" if self.member is None else pod_name(self.identity.instance, self.member)


def pod_template(pod: ServerPod) -> PodTemplateSpecArgsDict:
    """Return the Pod template of a shard, in API format. Raises pulumi.RunError for an unsafe customization.

    It meets the `restricted` Pod Security Standard, with read-only root file systems.

    It must be deterministic, because any change marks the Pods as outdated.
    """
    instance = pod.identity.instance
    args = pod.spec
    agent = _agent_container(pod)
    spec: PodSpecArgsDict = {
        "service_account_name": agent_name(instance),
        **base_pod_spec([_server_container(pod), *pod.sidecars], grace_s=grace_period_s(args)),
        **scheduling_fields(args.scheduling, pod.identity, pod.shard),
        "init_containers": [agent if args.cluster_mode else _with_hosts_file(agent)],
        "volumes": _volumes(pod),
    }
    template: PodTemplateSpecArgsDict = {
        "metadata": {
            "labels": pod.identity.pod_labels(args.server_image, pod.shard),
            "annotations": {
                **NO_MESH_ANNOTATIONS,
                **NO_PRUNE_ANNOTATIONS,
                CONFIG_ANNOTATION: pod.config_hash,
                CODE_ANNOTATION: pod.code.version,
                **_autoscaler_annotations(pod),
                **({RESTART_ANNOTATION: args.restart} if args.restart else {}),
                **({REVISION_ANNOTATION: pod.revision} if pod.revision else {}),
            },
        },
        "spec": spec,
    }
    return customize(template, args, instance=instance, registry=args.image_registry)


def _autoscaler_annotations(pod: ServerPod) -> dict[str, str]:
    """Return the annotations that let node autoscalers move the Pod, unless that would lose its data."""
    if pod.is_only_copy:
        protection = {NO_DISRUPTION_ANNOTATION: "true", ONLY_COPY_ANNOTATION: "true"}
        return {EVICTABLE_VOLUMES_ANNOTATION: SAVED_CONFIG_VOLUME, **protection}
    return {EVICTABLE_VOLUMES_ANNOTATION: f"{SAVED_CONFIG_VOLUME},{DATA_VOLUME}"}


def _agent_container(pod: ServerPod) -> ContainerArgsDict:
    """Return the agent as a native sidecar: an init container that keeps running (Kubernetes 1.29 or later).

    The kubelet starts it before the server, restarts it whenever it exits, and stops it after the server. It has no
    startup probe, which would delay the server container by a second; the start script waits for the agent anyway. It
    is the only container with credentials for the API server.

    Its command runs `main` in `valkeyctl/agent/main.py`.
    """
    args = pod.spec
    limit = memory_limit(pod.spec)
    has_volume = pod.spec.persistence is not None
    flags = {AOF_ACL_VARIABLE: has_volume and aof_checks_acl(args.server_image), VOLUME_VARIABLE: has_volume}
    return {
        **base_container(AGENT_CONTAINER, args.agent.image, args.agent.resources),
        "restart_policy": "Always",
        "command": pod.code.python_command(),
        "env": [
            *_environment(pod),
            *variables(pod.agent_environment),
            BYTECODE_DIGEST,
            from_field("POD_UID", "metadata.uid"),
            from_field("NODE_NAME", "spec.nodeName"),
            from_field("NODE_IP", "status.hostIP"),
            # The variable of a missing label is empty.
            from_field("POD_ZONE", f"metadata.labels['{ZONE_LABEL}']"),
            from_field("SERVER_VERSION", f"metadata.labels['{VERSION_LABEL}']"),
            *variables({name: "yes" for name, is_set in flags.items() if is_set}),
            {"name": "INSTANCE", "value": pod.identity.instance},
            {"name": "AGENT_LOG", "value": args.agent.log},
            # A reference instead of the value, so that the agent reads a new password from the API within seconds.
            {"name": "PASSWORD_SECRET", "value": pod.password.name},
            {"name": "PASSWORD_KEY", "value": pod.password.key},
            # A literal, so that the agent can tell when admission has changed the container's limit.
            {"name": MEMORY_LIMIT_VARIABLE, "value": str(limit or "")},
            *variables(tls.client_auth_variables(args.tls, logs_in=True)),
        ],
        "ports": [
            {"name": "agent", "container_port": AGENT_PORT, "protocol": "TCP"},
            {"name": AGENT_METRICS_PORT_NAME, "container_port": METRICS_PORT, "protocol": "TCP"},
        ],
        # The agent may have to compile its code before it responds. On a busy node, a restart would only repeat that.
        "liveness_probe": {**probe(_agent_get("/alive"), period_s=10, failures=6), "initial_delay_seconds": 60},
        "volume_mounts": [
            {"name": "config", "mount_path": CONFIG_DIR, "read_only": True},
            {"name": PASSWORD_VOLUME, "mount_path": SECRET_DIR, "read_only": True},
            {"name": SYSTEM_VOLUME, "mount_path": SYSTEM_DIR, "read_only": True},
            {"name": "run", "mount_path": RUN_DIR},
            {"name": SAVED_CONFIG_VOLUME, "mount_path": SAVED_CONFIG_DIR},
            # The agent reads the replication offset from the files of a stopped server.
            {"name": DATA_VOLUME, "mount_path": DATA_DIR, "read_only": True},
            *INSTALLER_MOUNTS,
            BYTECODE_MOUNT,
            {"name": _DESIRED_STATE, "mount_path": DESIRED_STATE_DIR, "read_only": True},
            {"name": _API_VOLUME, "mount_path": TOKEN_DIR, "read_only": True},
            *([tls.MOUNT] if args.tls else []),
            *tls.client_ca_mounts(args.tls),
            *pod.agent_mounts,
        ],
    }


def _environment(pod: ServerPod) -> list[EnvVarArgsDict]:
    """Return the variables that identify the Pod, followed by those that can reference them as in `$(POD_NAME)`."""
    cluster_domain = pod.spec.networking.cluster_domain
    host = pod_host(pod.identity.instance, "$(POD_NAMESPACE)", pod.hostname or "$(POD_NAME)", cluster_domain)
    return [
        from_field("POD_NAME", "metadata.name"),
        from_field("POD_NAMESPACE", "metadata.namespace"),
        from_field("POD_IP", "status.podIP"),
        # The host name that peers and clients use, and verify the TLS certificate against.
        {"name": "POD_HOST", "value": host},
        *network_variables(pod.spec.networking),
        *variables({} if pod.spec.cluster_mode else {"VALKEY_ARCHITECTURE": pod.identity.architecture}),
        *variables(pod.environment),
    ]


def _with_hosts_file(agent: ContainerArgsDict) -> ContainerArgsDict:
    """Return the agent with a hook that creates the server's `/etc/hosts`, before the kubelet has to mount it."""
    existing = cast("list[EnvVarArgsDict]", agent.get("env"))
    return {
        **agent,
        "env": [*existing, {"name": HOSTS_VARIABLE, "value": HOSTS_FILE}],
        "lifecycle": {"post_start": {"exec_": {"command": [*PYTHON, "-c", f"open('{HOSTS_FILE}', 'a')"]}}},
    }


def _server_container(pod: ServerPod) -> ContainerArgsDict:
    return {
        **base_container(SERVER_CONTAINER, pod.spec.server_image, pod.spec.resources),
        "command": command_after_install(SCRIPT_DIR, WATCHDOG),
        "env": _environment(pod),
        "ports": [{"name": "valkey", "container_port": CLIENT_PORT, "protocol": "TCP"}],
        # Allow an hour, because the startup gate may wait for a failover, and a large dataset loads slowly. Probe every
        # second, so that a small one is not delayed.
        "startup_probe": probe(_agent_get("/started"), period_s=1, failures=3600),
        "readiness_probe": probe(_agent_get("/ready"), period_s=2, failures=2),
        # Probe the server directly, so that an agent failure does not restart a healthy server.
        "liveness_probe": exec_liveness_probe({"exec_": {"command": ["sh", f"{SCRIPT_DIR}/probe.sh", "live"]}}),
        "lifecycle": _lifecycle(),
        "volume_mounts": [
            SCRIPT_MOUNT,
            {"name": PASSWORD_VOLUME, "mount_path": SECRET_DIR, "read_only": True},
            {"name": "run", "mount_path": RUN_DIR},
            {"name": DATA_VOLUME, "mount_path": DATA_DIR},
            *([tls.MOUNT] if pod.spec.tls else []),
            *(() if pod.spec.cluster_mode else (HOSTS_MOUNT,)),
        ],
    }


def _lifecycle() -> LifecycleArgsDict:
    """Return the preStop hook, in which the agent waits for a syncing replica if necessary, and then switches over.

    A script requests that from inside the container, because the agent's HTTP port is not restricted to the kubelet.
    """
    return {"pre_stop": {"exec_": {"command": ["sh", f"{SCRIPT_DIR}/prestop.sh"]}}}


def _agent_get(path: str) -> ProbeArgsDict:
    """Return the action of a probe that queries the Pod's agent. Unlike an exec probe, it starts no process."""
    return {"http_get": {"path": path, "port": AGENT_PORT}}


def _volumes(pod: ServerPod) -> list[VolumeArgsDict]:
    instance = pod.identity.instance
    certificates = [tls.volume(pod.spec.tls.secret_of(instance))] if pod.spec.tls else []
    certificates += tls.client_ca_volumes(pod.spec.tls)
    volumes: list[VolumeArgsDict] = [
        {"name": "config", "config_map": {"name": config_name(instance)}},
        {
            "name": PASSWORD_VOLUME,
            "secret": {
                "secret_name": pod.password.name,
                "items": [{"key": pod.password.key, "path": "password"}],
                "default_mode": 0o440,
            },
        },
        {"name": SYSTEM_VOLUME, "secret": {"secret_name": system_secret_name(instance), "default_mode": 0o440}},
        # In memory, because it holds the passwords. A start needs about 20 files, and replacing one needs a second.
        memory_volume("run", files=64, content_bytes=MIB),
        # On disk, to keep the Pod's last settings across a reboot of its Kubernetes node. By then the ConfigMap may
        # hold settings for a newer server version.
        {"name": SAVED_CONFIG_VOLUME, "empty_dir": {}},
        # A claim template of the same name takes precedence. The Pod template is thus valid with and without one.
        {"name": DATA_VOLUME, "empty_dir": {}},
    ]
    return [
        *volumes,
        *pod.code.volumes,
        pod.code.bytecode_volume,
        *_agent_volumes(instance),
        *certificates,
        *pod.volumes,
    ]
