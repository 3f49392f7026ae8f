"""The ConfigMap, StatefulSet and related objects of a set of Sentinels."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import sha1, sha256
from pathlib import Path
from typing import TYPE_CHECKING

import pulumi

from valkeyctl.dataplane.sentinel.model import (
    CLIENTS_AT_SENTINELS,
    CLIENTS_KEY,
    OPERATOR,
    OPERATOR_KEY,
    SENTINEL_COMMANDS_NEEDED,
    SENTINEL_PORT,
    SENTINELS_AT_SENTINELS,
)
from valkeyctl.dataplane.sentinel.model import SENTINEL as SENTINEL_USER
from valkeyctl.kube.labels import (
    COMPONENT_LABEL,
    INSTANCE_LABEL,
    MANAGED_BY_LABEL,
    NAME_LABEL,
    NO_MESH_ANNOTATIONS,
    NO_MESH_LABELS,
    OWNER_ANNOTATION,
    PART_OF_LABEL,
    REVISION_ANNOTATION,
    SENTINEL,
    SENTINEL_CONTAINER,
    SENTINEL_NAME,
)

from ..args.sentinel import SentinelSettings
from ..config.render import DATA_DIR
from ..config.versions import version_label
from ..names import SentinelNames
from .metadata import CONFIG_ANNOTATION, PUT_BACK, VERSION_LABEL
from .pod import CONFIG_DIR, DATA_VOLUME, from_field, kept_apart, locked_down, required, spread, whole_pod
from .statefulset import claim_spec
from .tls import ENVIRONMENT, MOUNT, Tls, listening, volume

if TYPE_CHECKING:
    from pulumi_kubernetes.apps.v1 import StatefulSetSpecArgsDict
    from pulumi_kubernetes.core.v1 import (
        ContainerArgsDict,
        EnvVarArgsDict,
        PodSpecArgsDict,
        PodTemplateSpecArgsDict,
        ProbeArgsDict,
        ServiceSpecArgsDict,
        VolumeArgsDict,
    )
    from pulumi_kubernetes.meta.v1 import ObjectMetaArgsDict
    from pulumi_kubernetes.networking.v1 import NetworkPolicySpecArgsDict
    from pulumi_kubernetes.policy.v1 import PodDisruptionBudgetSpecArgsDict

# ----------------------------------------------------------------------------------------------------------------------
# The ConfigMap: configuration files and scripts, shared by all Pods of the set.

CONFIG, USERS = "sentinel.conf", "sentinel-users.conf"
START = "sentinel.sh"
#: Wrapper around `START` that restarts the Sentinel when its certificate is renewed.
START_WITH_TLS = "sentinel_tls.sh"
SCRIPTS = (START, "sentinel_names.sh", "sentinel_probe.sh")


def config_data(*, tls: bool = False) -> dict[str, str]:
    """Return the data of the Sentinels' ConfigMap, as a map from file name to contents."""
    script_dir, scripts = Path(__file__).parents[1] / "scripts", {*SCRIPTS, start_script(tls=tls)}
    texts = {name: (script_dir / name).read_text() for name in sorted(scripts)}
    return {CONFIG: config_file(tls=tls), USERS: users_file(), **texts}


def start_script(*, tls: bool) -> str:
    """Return the name of the script that the Sentinel container runs."""
    return START_WITH_TLS if tls else START


def start_hash(data: Mapping[str, str]) -> str:
    """Return a hash of the files in `data` that take effect only when a Sentinel restarts."""
    names = (CONFIG, USERS, START, "sentinel_names.sh", START_WITH_TLS)
    read_at_start = "\0".join(data[name] for name in names if name in data)
    return sha256(read_at_start.encode()).hexdigest()[:16]


def config_file(*, tls: bool = False) -> str:
    """Render the initial `sentinel.conf`. It uses host names, because Pod IPs change."""
    # Sentinel clients need no certificate, even if the servers require one.
    ports = {**listening(SENTINEL_PORT), "tls-auth-clients": "no"} if tls else {"port": str(SENTINEL_PORT)}
    lines = (
        "# Written by Pulumi. Each Sentinel starts with this, and with what it knew before.",
        *(f"{name} {value}" for name, value in ports.items()),
        "bind * -::*",
        "protected-mode no",
        "daemonize no",
        'logfile ""',
        'pidfile ""',
        "sentinel resolve-hostnames yes",
        "sentinel announce-hostnames yes",
        f"sentinel announce-port {SENTINEL_PORT}",
        # Prevent authenticated clients from configuring a script for the Sentinel to run.
        "sentinel deny-scripts-reconfig yes",
        "",
    )
    return "\n".join(lines)


def users_file() -> str:
    """Render the Sentinel's ACL users. The start script replaces the placeholders with password hashes."""
    operator_rules = tuple(f"+{command}" for command in SENTINEL_COMMANDS_NEEDED)
    users = (
        ("default", "#CLIENTS", CLIENTS_AT_SENTINELS),
        (OPERATOR, "#OPERATOR", operator_rules),
        (SENTINEL_USER, "#OPERATOR", SENTINELS_AT_SENTINELS),
    )
    return "".join(
        f"user {name} on sanitize-payload {password_placeholder} {' '.join(acl_rules)}\n"
        for name, password_placeholder, acl_rules in users
    )


def sentinel_id(pod: str, namespace: str) -> str:
    """Return the stable ID of the Sentinel in a Pod, as 40 hexadecimal digits. It must match `sentinel.sh`."""
    return sha1(f"{namespace}/{pod}".encode(), usedforsecurity=False).hexdigest()


# ----------------------------------------------------------------------------------------------------------------------
# The workload. Its Pods meet the `restricted` Pod Security Standard, with read-only root file systems.

SECRETS_DIR = "/etc/valkey-sentinel"
#: Termination grace period in seconds. It is short because a Sentinel saves its state on every change.
GRACE_S = 10
_NAMES = "names"
_NAMES_DIR = "/run/names"


@dataclass(frozen=True)
class SentinelPods:
    """The inputs of the Kubernetes objects of a set of Sentinels.

    Attributes:
        config_hash: Hash of the files that require a Sentinel restart.
        tls: TLS settings, or None without TLS.
        paused: Whether the StatefulSet is scaled to zero.
        revision: Hash of the Pod template, recorded in an annotation to identify outdated Pods.
    """

    names: SentinelNames
    namespace: pulumi.Input[str]
    owner: str
    image: str
    settings: SentinelSettings
    config_hash: str
    tls: Tls | None = None
    paused: bool = False
    revision: str = ""

    @property
    def selector(self) -> dict[str, str]:
        """The labels that select the Sentinel Pods, and no server Pods. They must never change."""
        return {NAME_LABEL: SENTINEL_NAME, INSTANCE_LABEL: self.names.name}

    @property
    def labels(self) -> dict[str, str]:
        """The standard labels."""
        more = {COMPONENT_LABEL: SENTINEL, PART_OF_LABEL: "valkey", MANAGED_BY_LABEL: "pulumi"}
        return {**self.selector, **more}

    def metadata(self, name: str, annotations: Mapping[str, str] | None = None) -> ObjectMetaArgsDict:
        """Return the metadata of the object `name`, with the owner annotation and any additional `annotations`."""
        return {
            "name": name,
            "namespace": self.namespace,
            "labels": self.labels,
            "annotations": {OWNER_ANNOTATION: self.owner, **PUT_BACK, **(annotations or {})},
        }


def workload_spec(pods: SentinelPods) -> StatefulSetSpecArgsDict:
    """Return the StatefulSet spec. It uses `OnDelete`, so that `pulumi up` can check the quorum before each Pod."""
    set_name = pods.names.everything
    spec: StatefulSetSpecArgsDict = {
        "service_name": set_name,
        "replicas": 0 if pods.paused else pods.settings.replicas,
        "selector": {"match_labels": pods.selector},
        "pod_management_policy": "Parallel",
        "update_strategy": {"type": "OnDelete"},
        "revision_history_limit": 10,
        "template": pod_template(pods),
    }
    if pods.settings.persistence is not None:
        claim = claim_spec(pods.settings.persistence)
        spec["volume_claim_templates"] = [{"metadata": {"name": DATA_VOLUME}, "spec": claim}]
    return spec


def pod_template(pods: SentinelPods) -> PodTemplateSpecArgsDict:
    """Return the Pod template. It must be deterministic, because any change marks the Pods as outdated."""
    version = version_label(pods.image)
    spec: PodSpecArgsDict = {
        **whole_pod([_container(pods)], pods.settings, grace_s=GRACE_S),
        "init_containers": [_hosts_sidecar(pods)],
        "affinity": kept_apart(pods.selector),
        "topology_spread_constraints": spread(pods.selector),
        "volumes": _volumes(pods),
    }
    return {
        "metadata": {
            "labels": pods.labels | NO_MESH_LABELS | ({VERSION_LABEL: version} if version else {}),
            "annotations": {
                **NO_MESH_ANNOTATIONS,
                CONFIG_ANNOTATION: pods.config_hash,
                **({REVISION_ANNOTATION: pods.revision} if pods.revision else {}),
            },
        },
        "spec": spec,
    }


def headless_spec(pods: SentinelPods) -> ServiceSpecArgsDict:
    """Return the headless Service, which gives a DNS name to each Sentinel, ready or not, and one to the set."""
    return {
        "type": "ClusterIP",
        "cluster_ip": "None",
        "publish_not_ready_addresses": True,
        "selector": pods.selector,
        "ports": [{"name": SENTINEL, "port": SENTINEL_PORT, "target_port": SENTINEL, "protocol": "TCP"}],
    }


def budget_spec(pods: SentinelPods) -> PodDisruptionBudgetSpecArgsDict:
    """Return a PodDisruptionBudget that keeps a majority: one eviction at a time, plus any unready Pods."""
    return {
        "max_unavailable": 1,
        "unhealthy_pod_eviction_policy": "AlwaysAllow",
        "selector": {"match_labels": pods.selector},
    }


def policy_spec(pods: SentinelPods) -> NetworkPolicySpecArgsDict:
    """Return a NetworkPolicy that opens only the Sentinel port, to any source."""
    return {
        "pod_selector": {"match_labels": pods.selector},
        "policy_types": ["Ingress"],
        "ingress": [{"ports": [{"port": SENTINEL_PORT, "protocol": "TCP"}]}],
    }


def _container(pods: SentinelPods) -> ContainerArgsDict:
    return {
        "name": SENTINEL_CONTAINER,
        "image": pods.image,
        "image_pull_policy": "IfNotPresent",
        "command": ["sh", f"{CONFIG_DIR}/{start_script(tls=pods.tls is not None)}"],
        "env": _environment(pods),
        "ports": [{"name": SENTINEL, "container_port": SENTINEL_PORT, "protocol": "TCP"}],
        "resources": required(pods.settings.resources),
        "security_context": locked_down(),
        "termination_message_policy": "FallbackToLogsOnError",
        "startup_probe": _probe(period_s=1, failures=60),
        "readiness_probe": _probe(period_s=5, failures=2),
        "liveness_probe": _probe(period_s=10, failures=3),
        "volume_mounts": [
            {"name": "config", "mount_path": CONFIG_DIR, "read_only": True},
            {"name": "secret", "mount_path": SECRETS_DIR, "read_only": True},
            {"name": DATA_VOLUME, "mount_path": DATA_DIR},
            # The kubelet does not manage /etc/hosts if a volume is mounted there.
            {"name": _NAMES, "mount_path": "/etc/hosts", "sub_path": "hosts", "read_only": True},
            *([MOUNT] if pods.tls else []),
        ],
    }


def _hosts_sidecar(pods: SentinelPods) -> ContainerArgsDict:
    """Return the native sidecar that creates `/etc/hosts` before the Sentinel starts, and updates it (ADR 0016)."""
    script = f"{CONFIG_DIR}/sentinel_names.sh"
    return {
        "name": _NAMES,
        "image": pods.image,
        "image_pull_policy": "IfNotPresent",
        "restart_policy": "Always",
        "command": ["sh", script],
        "env": [*_environment(pods), {"name": "RES_OPTIONS", "value": "timeout:1 attempts:2"}],
        "lifecycle": {"post_start": {"exec_": {"command": ["sh", script, "begin"]}}},
        # It needs less, but the Sentinel's values are known to satisfy any ResourceQuota or LimitRange.
        "resources": required(pods.settings.resources),
        "security_context": locked_down(),
        "termination_message_policy": "FallbackToLogsOnError",
        "volume_mounts": [
            {"name": "config", "mount_path": CONFIG_DIR, "read_only": True},
            {"name": DATA_VOLUME, "mount_path": DATA_DIR, "read_only": True},
            {"name": _NAMES, "mount_path": _NAMES_DIR},
        ],
    }


def _volumes(pods: SentinelPods) -> list[VolumeArgsDict]:
    volumes: list[VolumeArgsDict] = [
        {"name": "config", "config_map": {"name": pods.names.everything}},
        {"name": _NAMES, "empty_dir": {"medium": "Memory", "size_limit": "1Mi"}},
        {
            "name": "secret",
            "secret": {
                "secret_name": pods.names.everything,
                "items": [{"key": key, "path": key} for key in (CLIENTS_KEY, OPERATOR_KEY)],
                "default_mode": 0o440,
            },
        },
    ]
    if pods.tls is not None:
        volumes.append(volume(pods.tls))
    if pods.settings.persistence is None:
        # In memory, because Sentinel writes its file synchronously: a 2 s disk stall would cause 30 s of TILT mode.
        volumes.append({"name": DATA_VOLUME, "empty_dir": {"medium": "Memory", "size_limit": "16Mi"}})
    return volumes


def _environment(pods: SentinelPods) -> list[EnvVarArgsDict]:
    return [
        from_field("POD_NAME", "metadata.name"),
        from_field("POD_NAMESPACE", "metadata.namespace"),
        # The host name that peers and clients use.
        {"name": "POD_HOST", "value": f"$(POD_NAME).{pods.names.everything}.$(POD_NAMESPACE).svc"},
        *({"name": name, "value": value} for name, value in (ENVIRONMENT if pods.tls else {}).items()),
    ]


def _probe(*, period_s: int, failures: int) -> ProbeArgsDict:
    """Return an exec probe. A TCP probe is not enough, because the port of a frozen process accepts connections."""
    return {
        "exec_": {"command": ["sh", f"{CONFIG_DIR}/sentinel_probe.sh"]},
        "period_seconds": period_s,
        "timeout_seconds": 5,
        "failure_threshold": failures,
    }
