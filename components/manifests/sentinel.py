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
# The files of a set of Sentinels: what each starts with, and the scripts. All of its Pods share them.

CONFIG, USERS = "sentinel.conf", "sentinel-users.conf"
START = "sentinel.sh"
#: Starts it by that, and anew when its certificate is renewed.
START_WITH_TLS = "sentinel_tls.sh"
SCRIPTS = (START, "sentinel_names.sh", "sentinel_probe.sh")


def config_data(*, tls: bool = False) -> dict[str, str]:
    """The ConfigMap's data: file name → text."""
    here, scripts = Path(__file__).parents[1] / "scripts", {*SCRIPTS, start_script(tls=tls)}
    texts = {name: (here / name).read_text() for name in sorted(scripts)}
    return {CONFIG: config_file(tls=tls), USERS: users_file(), **texts}


def start_script(*, tls: bool) -> str:
    """The script that a Sentinel's container runs."""
    return START_WITH_TLS if tls else START


def start_hash(data: Mapping[str, str]) -> str:
    """Changes when a Sentinel has to be started anew to have the files in effect."""
    names = (CONFIG, USERS, START, "sentinel_names.sh", START_WITH_TLS)
    read_at_start = "\0".join(data[name] for name in names if name in data)
    return sha256(read_at_start.encode()).hexdigest()[:16]


def config_file(*, tls: bool = False) -> str:
    """What every Sentinel starts with. Names instead of addresses: a Pod's address is another one tomorrow."""
    # Who asks for a primary needs no certificate, whatever the servers want.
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
        # Nobody who signs in may have a program run here.
        "sentinel deny-scripts-reconfig yes",
        "",
    )
    return "\n".join(lines)


def users_file() -> str:
    """Who may sign in at a Sentinel, and what each may do. Hashes of the passwords are put in at the start."""
    operating = tuple(f"+{command}" for command in SENTINEL_COMMANDS_NEEDED)
    users = (
        ("default", "#CLIENTS", CLIENTS_AT_SENTINELS),
        (OPERATOR, "#OPERATOR", operating),
        (SENTINEL_USER, "#OPERATOR", SENTINELS_AT_SENTINELS),
    )
    return "".join(f"user {name} on sanitize-payload {word} {' '.join(rights)}\n" for name, word, rights in users)


def sentinel_id(pod: str, namespace: str) -> str:
    """The id of the Sentinel in a Pod, always the same, as `sentinel.sh` has it: 40 hexadecimal digits."""
    return sha1(f"{namespace}/{pod}".encode(), usedforsecurity=False).hexdigest()


# ----------------------------------------------------------------------------------------------------------------------
# The workload of a set of Sentinels: Pods that meet the `restricted` Pod Security Standard on a read-only root.

SECRETS_DIR = "/etc/valkey-sentinel"
#: A Sentinel has nothing to hand over: it writes its file whenever something changes.
GRACE_S = 10
_NAMES = "names"
_NAMES_DIR = "/run/names"


@dataclass(frozen=True)
class SentinelPods:
    """What a set of Sentinels is made of. `config_hash` changes when they have to start anew. `revision` stands for the
    whole template, for who looks at the Pods. `tls`: their certificates, where they speak it.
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
        """The labels by which its Pods are selected; those of no instance's servers. Immutable once written."""
        return {NAME_LABEL: SENTINEL_NAME, INSTANCE_LABEL: self.names.name}

    @property
    def labels(self) -> dict[str, str]:
        """The standard labels."""
        more = {COMPONENT_LABEL: SENTINEL, PART_OF_LABEL: "valkey", MANAGED_BY_LABEL: "pulumi"}
        return {**self.selector, **more}

    def metadata(self, name: str, annotations: Mapping[str, str] | None = None) -> ObjectMetaArgsDict:
        """The metadata of one object."""
        return {
            "name": name,
            "namespace": self.namespace,
            "labels": self.labels,
            "annotations": {OWNER_ANNOTATION: self.owner, **PUT_BACK, **(annotations or {})},
        }


def workload_spec(pods: SentinelPods) -> StatefulSetSpecArgsDict:
    """The StatefulSet. Whoever replaces Pods asks the others first whether they can do without."""
    everything = pods.names.everything
    spec: StatefulSetSpecArgsDict = {
        "service_name": everything,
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
    """The template. Equal arguments give equal templates: a difference marks Pods outdated."""
    version = version_label(pods.image)
    spec: PodSpecArgsDict = {
        **whole_pod([_container(pods)], pods.settings, grace_s=GRACE_S),
        "init_containers": [_names(pods)],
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
    """A DNS name for each Sentinel, ready or not, and one for all of them, where clients ask for the primary."""
    return {
        "type": "ClusterIP",
        "cluster_ip": "None",
        "publish_not_ready_addresses": True,
        "selector": pods.selector,
        "ports": [{"name": SENTINEL, "port": SENTINEL_PORT, "target_port": SENTINEL, "protocol": "TCP"}],
    }


def budget_spec(pods: SentinelPods) -> PodDisruptionBudgetSpecArgsDict:
    """One Sentinel at a time, so that a majority is there. One that isn't ready may always be evicted."""
    return {
        "max_unavailable": 1,
        "unhealthy_pod_eviction_policy": "AlwaysAllow",
        "selector": {"match_labels": pods.selector},
    }


def policy_spec(pods: SentinelPods) -> NetworkPolicySpecArgsDict:
    """Clients, the other Sentinels and the agents from anywhere, and to nothing else."""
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
            # The kubelet then leaves this file to us.
            {"name": _NAMES, "mount_path": "/etc/hosts", "sub_path": "hosts", "read_only": True},
            *([MOUNT] if pods.tls else []),
        ],
    }


def _names(pods: SentinelPods) -> ContainerArgsDict:
    """A native sidecar that keeps the Sentinel's `/etc/hosts` (ADR 0016), and makes it before the Sentinel starts."""
    script = f"{CONFIG_DIR}/sentinel_names.sh"
    return {
        "name": _NAMES,
        "image": pods.image,
        "image_pull_policy": "IfNotPresent",
        "restart_policy": "Always",
        "command": ["sh", script],
        "env": [*_environment(pods), {"name": "RES_OPTIONS", "value": "timeout:1 attempts:2"}],
        "lifecycle": {"post_start": {"exec_": {"command": ["sh", script, "begin"]}}},
        # It needs less; but what a quota or a LimitRange takes of the Sentinel, it takes of this one, too.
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
        # It waits for its file to be written, too: a node's disk that is slow for two seconds would stop it for thirty.
        volumes.append({"name": DATA_VOLUME, "empty_dir": {"medium": "Memory", "size_limit": "16Mi"}})
    return volumes


def _environment(pods: SentinelPods) -> list[EnvVarArgsDict]:
    return [
        from_field("POD_NAME", "metadata.name"),
        from_field("POD_NAMESPACE", "metadata.namespace"),
        # What the others and clients call it.
        {"name": "POD_HOST", "value": f"$(POD_NAME).{pods.names.everything}.$(POD_NAMESPACE).svc"},
        *({"name": name, "value": value} for name, value in (ENVIRONMENT if pods.tls else {}).items()),
    ]


def _probe(*, period_s: int, failures: int) -> ProbeArgsDict:
    """Whether it answers, by a command in its container: a port that takes connections may belong to a frozen one."""
    return {
        "exec_": {"command": ["sh", f"{CONFIG_DIR}/sentinel_probe.sh"]},
        "period_seconds": period_s,
        "timeout_seconds": 5,
        "failure_threshold": failures,
    }
