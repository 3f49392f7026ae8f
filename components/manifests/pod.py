"""The Pod template: the server container, the agent sidecar, and affinity."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from valkeyctl.agent.env import AGENT_PORT
from valkeyctl.dataplane.model import CLIENT_PORT
from valkeyctl.kube.labels import (
    NO_MESH_ANNOTATIONS,
    NO_MESH_LABELS,
    PASSWORD_VOLUME,
    REVISION_ANNOTATION,
    SERVER_CONTAINER,
)
from valkeyctl.providers.agent_bundle import BUNDLE_FILE

from ..args.instance import Agent, Amounts, Resources, SecretKey
from ..args.scheduling import Placement, place
from ..config.render import DATA_DIR
from ..config.versions import is_9_or_newer
from ..names import Names
from .metadata import AGENT_ANNOTATION, CONFIG_ANNOTATION, RESTART_ANNOTATION, Identity, selector

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import (
        AffinityArgsDict,
        ContainerArgsDict,
        EnvVarArgsDict,
        HTTPGetActionArgsDict,
        LifecycleArgsDict,
        PodSpecArgsDict,
        PodTemplateSpecArgsDict,
        ProbeArgsDict,
        ResourceRequirementsArgsDict,
        SecurityContextArgsDict,
        TopologySpreadConstraintArgsDict,
        VolumeArgsDict,
        VolumeMountArgsDict,
    )
    from pulumi_kubernetes.meta.v1 import LabelSelectorArgsDict

# ----------------------------------------------------------------------------------------------------------------------
# What the containers of a Pod have in common.

#: Where the volumes are mounted, in every container that has them.
CONFIG_DIR = "/etc/valkey"
SECRET_DIR = "/etc/valkey-secret"  # noqa: S105 - a folder, no secret
RUN_DIR = "/run/valkey"
#: Where agents look for it: beside the other.
KEPT_DIR = f"{RUN_DIR}-kept"
DATA_VOLUME = "data"
KEPT_VOLUME = "kept"


#: User and group of the server in its own images.
USER = 999


def whole_pod(containers: Sequence[ContainerArgsDict], placement: Placement, *, grace_s: int) -> PodSpecArgsDict:
    """What every Pod says of itself as a whole; `grace_s`: seconds from the request to stop until the kill."""
    spec: PodSpecArgsDict = {
        "containers": list(containers),
        # A container that asks the API server mounts credentials for itself alone.
        "automount_service_account_token": False,
        "enable_service_links": False,
        "termination_grace_period_seconds": grace_s,
        "security_context": {
            "run_as_non_root": True,
            "run_as_user": USER,
            "run_as_group": USER,
            "fs_group": USER,
            "fs_group_change_policy": "OnRootMismatch",
            "seccomp_profile": {"type": "RuntimeDefault"},
        },
    }
    return place(spec, placement)


def locked_down() -> SecurityContextArgsDict:
    """What the `restricted` Pod Security Standard asks of a container, and a root file system that nobody changes."""
    return {
        "allow_privilege_escalation": False,
        "read_only_root_filesystem": True,
        "capabilities": {"drop": ["ALL"]},
    }


def required(resources: Resources) -> ResourceRequirementsArgsDict:
    """Requests and limits, without what isn't said."""
    return {"requests": _amounts(resources.requests), "limits": _amounts(resources.limits)}


def pod_environment(names: Names, more: Mapping[str, str] | None = None) -> list[EnvVarArgsDict]:
    """Which Pod this is, for the scripts and for the agent; `more` may name what stands before it as `$(POD_NAME)`."""

    return [
        from_field("POD_NAME", "metadata.name"),
        from_field("POD_NAMESPACE", "metadata.namespace"),
        from_field("POD_IP", "status.podIP"),
        # What peers and clients call the server, and later its certificate is checked against.
        {"name": "POD_HOST", "value": f"$(POD_NAME).{names.headless}.$(POD_NAMESPACE).svc"},
        *({"name": name, "value": value} for name, value in (more or {}).items()),
    ]


def from_field(name: str, path: str) -> EnvVarArgsDict:
    """A variable that says something of the Pod."""
    return {"name": name, "value_from": {"field_ref": {"api_version": "v1", "field_path": path}}}


def _amounts(amounts: Amounts) -> dict[str, str]:
    pairs = (("cpu", amounts.cpu), ("memory", amounts.memory))
    return {name: amount for name, amount in pairs if amount is not None}


# ----------------------------------------------------------------------------------------------------------------------
# Where Pods are to run: copies keep apart from one another.

HOST_KEY, ZONE_KEY = "kubernetes.io/hostname", "topology.kubernetes.io/zone"
#: Given to each Pod of a StatefulSet by Kubernetes: its ordinal.
ORDINAL_LABEL = "apps.kubernetes.io/pod-index"
#: Of equal ordinals. With 1, Kubernetes scores their spread as high as the anti-affinity of a shard's copies, and
#: at times puts a replica onto its own primary's node to even out the numbers. That copies keep apart counts more.
SKEW_BY_ORDINAL = 2


def kept_apart(copies: Mapping[str, str]) -> AffinityArgsDict:
    """Copies, found by their labels, keep apart: on nodes of their own first, in zones of their own next."""
    own: LabelSelectorArgsDict = {"match_labels": dict(copies)}
    return {
        "pod_anti_affinity": {
            "preferred_during_scheduling_ignored_during_execution": [
                {"weight": weight, "pod_affinity_term": {"topology_key": key, "label_selector": own}}
                for weight, key in ((100, HOST_KEY), (50, ZONE_KEY))
            ]
        }
    }


def spread(voters: Mapping[str, str], *, by_ordinal: bool = False) -> list[TopologySpreadConstraintArgsDict]:
    """Who has a vote, found by labels, spreads: so that no node and no zone holds more votes than it must.

    `by_ordinal`: only Pods of equal ordinal are counted. Of a cluster's shards these are the first primaries, which are
    all at ordinal 0 and have the votes; of all Pods counted together, most primaries could be on one node.
    """
    constraints: list[TopologySpreadConstraintArgsDict] = [
        {
            "max_skew": SKEW_BY_ORDINAL if by_ordinal else 1,
            "topology_key": key,
            "when_unsatisfiable": "ScheduleAnyway",
            "label_selector": {"match_labels": dict(voters)},
        }
        for key in (HOST_KEY, ZONE_KEY)
    ]
    if by_ordinal:
        for constraint in constraints:
            constraint["match_label_keys"] = [ORDINAL_LABEL]
    return constraints


# ----------------------------------------------------------------------------------------------------------------------
# The agent in a Pod: a sidecar on a stock Python image, whose code comes in a ConfigMap.

AGENT_CONTAINER = "agent"
BUNDLE_DIR = "/opt/agent"
#: Where every client of the API server looks for a Pod's credentials.
TOKEN_DIR = "/var/run/secrets/kubernetes.io/serviceaccount"  # noqa: S105 - a folder, no secret
#: The kubelet renews the token long before; Kubernetes' own value.
TOKEN_LIFE_S = 3607
#: Where an agent sees that something is declared; what it is, it asks the API server.
DECLARED_DIR = "/etc/valkey-declared"
_CODE, _DECLARED, _TOKEN = "agent", "declared", "agent-api"


@dataclass(frozen=True)
class PodAgent:
    """The agent of an instance's Pods. `digest` is its code's: another one makes Pods outdated.

    `environment` and `mounts` are what it has beside, by what the instance is.
    """

    names: Names
    settings: Agent
    password: SecretKey
    digest: str
    environment: Mapping[str, str] = field(default_factory=dict[str, str], hash=False)
    mounts: Sequence[VolumeMountArgsDict] = ()


def agent_container(agent: PodAgent) -> ContainerArgsDict:
    """A native sidecar: an init container that goes on running (Kubernetes 1.29).

    The kubelet starts it before the server, starts it anew whenever it ends, and stops it after the server. It has no
    startup probe: the server's container would be started a second later than need be, and waits for the agent anyway.
    Of the Pod's containers it alone has credentials for the API server.
    """
    return {
        "name": AGENT_CONTAINER,
        "image": agent.settings.image,
        "image_pull_policy": "IfNotPresent",
        "restart_policy": "Always",
        # Unbuffered, deaf to the environment, and without site-packages: they would only be looked for at each start.
        "command": ["python", "-u", "-I", "-S", f"{BUNDLE_DIR}/{BUNDLE_FILE}"],
        "env": [
            *pod_environment(agent.names, agent.environment),
            {"name": "INSTANCE", "value": agent.names.instance},
            {"name": "AGENT_LOG", "value": agent.settings.log},
            # Where the password is, not what it is: a changed one is read from the API server within seconds.
            {"name": "PASSWORD_SECRET", "value": agent.password.name},
            {"name": "PASSWORD_KEY", "value": agent.password.key},
            {
                "name": "SERVER_MEMORY_LIMIT",
                "value_from": {
                    "resource_field_ref": {
                        "container_name": SERVER_CONTAINER,
                        "resource": "limits.memory",
                        "divisor": "1",
                    }
                },
            },
        ],
        "ports": [{"name": "agent", "container_port": AGENT_PORT, "protocol": "TCP"}],
        "resources": required(agent.settings.resources),
        "security_context": locked_down(),
        "termination_message_policy": "FallbackToLogsOnError",
        "liveness_probe": {
            "http_get": ask("/alive"),
            "period_seconds": 10,
            "timeout_seconds": 5,
            "failure_threshold": 6,
        },
        "volume_mounts": [
            {"name": "config", "mount_path": CONFIG_DIR, "read_only": True},
            {"name": PASSWORD_VOLUME, "mount_path": SECRET_DIR, "read_only": True},
            {"name": "run", "mount_path": RUN_DIR},
            {"name": KEPT_VOLUME, "mount_path": KEPT_DIR},
            # What a stopped server left there says how far its data goes.
            {"name": DATA_VOLUME, "mount_path": DATA_DIR, "read_only": True},
            {"name": _CODE, "mount_path": BUNDLE_DIR, "read_only": True},
            {"name": _DECLARED, "mount_path": DECLARED_DIR, "read_only": True},
            {"name": _TOKEN, "mount_path": TOKEN_DIR, "read_only": True},
            *agent.mounts,
        ],
    }


def ask(path: str) -> HTTPGetActionArgsDict:
    """A question to the agent of the same Pod, as a probe of any of its containers asks it."""
    return {"path": path, "port": AGENT_PORT, "scheme": "HTTP"}


def agent_volumes(names: Names) -> list[VolumeArgsDict]:
    """The agent's code, and its account's credentials (which Kubernetes would else mount into every container).

    What is declared may come later than the first Pods.
    """
    return [
        {"name": _CODE, "config_map": {"name": names.agent}},
        {"name": _DECLARED, "config_map": {"name": names.declared, "optional": True}},
        {
            "name": _TOKEN,
            "projected": {
                "default_mode": 0o440,
                "sources": [
                    {"service_account_token": {"path": "token", "expiration_seconds": TOKEN_LIFE_S}},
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
        },
    ]


# ----------------------------------------------------------------------------------------------------------------------
# The Pod template: one server, in a Pod that meets the `restricted` Pod Security Standard on a read-only root.

#: Seconds from the request to stop until the kill: to wait for a replica that is on its way, where none is in sync, to
#: hand over to it, and to let the others catch up.
GRACE_S = 60
#: The same where the append-only file has to reach its disk too.
GRACE_PERSISTENT_S = 120


@dataclass(frozen=True)
class ServerPod:
    """What the Pods of one shard are made of.

    `config_hash` changes when the servers have to be started anew. `persistent`: the volume `data` comes from a claim,
    else it lives and dies with the Pod. `restart`: any text, to have the Pods replaced on demand. `volumes`: what is
    mounted beside, and `mounts` what of it the server sees. `cluster`: whether the server runs in cluster mode, and so
    may hand over by itself. `environment` is what the scripts are told beside, and `script` the one that the server's
    container runs. `revision` stands for all of this, for who looks at the Pods.
    """

    names: Names
    identity: Identity
    shard: int
    image: str
    resources: Resources
    password: SecretKey
    agent: PodAgent
    config_hash: str
    persistent: bool
    placement: Placement = field(default=Placement(), hash=False)
    restart: str | None = None
    volumes: Sequence[VolumeArgsDict] = ()
    mounts: Sequence[VolumeMountArgsDict] = ()
    cluster: bool = True
    script: str = "start.sh"
    revision: str = ""
    environment: Mapping[str, str] = field(default_factory=dict[str, str], hash=False)


def pod_template(pod: ServerPod) -> PodTemplateSpecArgsDict:
    """The template of a shard's StatefulSet. Equal arguments give equal templates: a difference marks Pods outdated."""
    spec: PodSpecArgsDict = {
        "service_account_name": pod.names.agent,
        **whole_pod([_server(pod)], pod.placement, grace_s=GRACE_PERSISTENT_S if pod.persistent else GRACE_S),
        # The copies of a shard keep apart, and so do the primaries of all shards, of whom a majority elects.
        "affinity": kept_apart(selector(pod.names.instance, pod.shard)),
        "topology_spread_constraints": spread(selector(pod.names.instance), by_ordinal=pod.cluster),
        "init_containers": [agent_container(pod.agent)],
        "volumes": _volumes(pod),
    }
    return {
        "metadata": {
            "labels": pod.identity.pod_labels(pod.shard) | NO_MESH_LABELS,
            "annotations": {
                **NO_MESH_ANNOTATIONS,
                CONFIG_ANNOTATION: pod.config_hash,
                AGENT_ANNOTATION: pod.agent.digest,
                # Else the cluster autoscaler would never remove a node with such a Pod, for a copy of its settings.
                "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes": KEPT_VOLUME,
                **({RESTART_ANNOTATION: pod.restart} if pod.restart else {}),
                **({REVISION_ANNOTATION: pod.revision} if pod.revision else {}),
            },
        },
        "spec": spec,
    }


def _server(pod: ServerPod) -> ContainerArgsDict:
    return {
        "name": SERVER_CONTAINER,
        "image": pod.image,
        "image_pull_policy": "IfNotPresent",
        "command": ["sh", f"{CONFIG_DIR}/{pod.script}"],
        "env": pod_environment(pod.names, pod.environment),
        "ports": [{"name": "valkey", "container_port": CLIENT_PORT, "protocol": "TCP"}],
        "resources": required(pod.resources),
        "security_context": locked_down(),
        # A server that can't start says why in its last lines; they then stand in the Pod's status.
        "termination_message_policy": "FallbackToLogsOnError",
        # From the first second on, once a second: the start may be held until another member was promoted, and a
        # dataset takes long to load, but a small one must not wait.
        "startup_probe": _ask_agent("/started", period_s=1, failures=3600),
        "readiness_probe": _ask_agent("/ready", period_s=2, failures=2),
        # Not the agent: a server that serves is not stopped because the agent beside it has a fault.
        # A command in a container costs the node more than all else that an idle Pod does, so it is given rarely, and a
        # server that hangs is restarted after the same minute.
        "liveness_probe": _ask_server("live", period_s=20, failures=3),
        "lifecycle": _before_its_end(pod),
        "volume_mounts": [
            {"name": "config", "mount_path": CONFIG_DIR, "read_only": True},
            {"name": PASSWORD_VOLUME, "mount_path": SECRET_DIR, "read_only": True},
            {"name": "run", "mount_path": RUN_DIR},
            {"name": DATA_VOLUME, "mount_path": DATA_DIR},
            *pod.mounts,
        ],
    }


def _before_its_end(pod: ServerPod) -> LifecycleArgsDict:
    """The agent may have the server wait for a replica that is on its way, and then hands over.

    From 9.0 on a cluster's server does that by itself (`shutdown-on-sigterm failover`). Only a process in the container
    can ask the agent for it: its port is open to all.
    """
    if pod.cluster and is_9_or_newer(pod.image):
        return {"pre_stop": {"http_get": ask("/may-end")}}
    return {"pre_stop": {"exec_": {"command": ["sh", f"{CONFIG_DIR}/handover.sh"]}}}


def _ask_agent(path: str, *, period_s: int, failures: int) -> ProbeArgsDict:
    """What the agent of the same Pod says of the server. It costs no process in the container, as a command would."""
    return {
        "http_get": ask(path),
        "period_seconds": period_s,
        "timeout_seconds": 5,
        "failure_threshold": failures,
    }


def _ask_server(question: str, *, period_s: int, failures: int) -> ProbeArgsDict:
    """The server itself, by a command in its container."""
    return {
        "exec_": {"command": ["sh", f"{CONFIG_DIR}/probe.sh", question]},
        "period_seconds": period_s,
        "timeout_seconds": 5,
        "failure_threshold": failures,
    }


def _volumes(pod: ServerPod) -> list[VolumeArgsDict]:
    volumes: list[VolumeArgsDict] = [
        {"name": "config", "config_map": {"name": pod.names.config_map}},
        {
            "name": PASSWORD_VOLUME,
            "secret": {
                "secret_name": pod.password.name,
                "items": [{"key": pod.password.key, "path": "password"}],
                "default_mode": 0o440,
            },
        },
        # In memory: the password is written there in the form in which the server reads it.
        {"name": "run", "empty_dir": {"medium": "Memory", "size_limit": "1Mi"}},
        # On disk: the same Pod comes back with its node, and what is declared by then may be for newer servers.
        {"name": KEPT_VOLUME, "empty_dir": {}},
    ]
    if not pod.persistent:
        volumes.append({"name": DATA_VOLUME, "empty_dir": {}})
    return [*volumes, *agent_volumes(pod.names), *pod.volumes]
