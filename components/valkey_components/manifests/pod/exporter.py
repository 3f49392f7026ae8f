"""The `metrics-exporter` sidecar of server Pods and Sentinel Pods.

It has no probes, and is not a native sidecar, so the server starts and restarts regardless of it. Its settings are
environment variables, which the user's `args` override.

In a server Pod, the agent serves the exporter's port. The exporter's container still declares that port, because
Prometheus derives the label `container` from the declaration.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from valkeyctl.agent.env import EXPORTER_LOOPBACK, EXPORTER_PASSWORD_VARIABLE, EXPORTER_PORT, EXPORTER_PROXY_VARIABLE
from valkeyctl.agent.metrics.exporter import server_uri
from valkeyctl.dataplane.auth.acl import EXPORTER
from valkeyctl.dataplane.connection.tls import CERT_FILE, KEY_FILE
from valkeyctl.dataplane.model import CLIENT_PORT
from valkeyctl.dataplane.sentinel.model import SENTINEL_PORT
from valkeyctl.kube.labels import EXPORTER_CONTAINER, system_secret_name

from ...args.instance import Exporter
from ..network.tls import MOUNT as TLS_MOUNT
from ..network.tls import TLS_DIR
from .customize import patched_security_context
from .memory_volume import memory_volume
from .template import ServerPod, base_container, variables

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import ContainerArgsDict, VolumeMountArgsDict

PORT_NAME = "metrics"
_VOLUME = "exporter"
_DIRECTORY = "/run/exporter"
_PASSWORD_FILE = f"{_DIRECTORY}/passwords.json"

_ENVIRONMENT = {
    "REDIS_USER": EXPORTER,
    # `_exporter` may not run CONFIG GET, which returns the replication password.
    "REDIS_EXPORTER_CONFIG_COMMAND": "-",
    # `_exporter` may not run COMMANDLOG either, because Valkey 8.0 rejects a rule that names it.
    "REDIS_EXPORTER_EXCLUDE_COMMANDLOG_METRICS": "true",
    # That endpoint sends the password to any address that a request names.
    "REDIS_EXPORTER_DISABLE_SCRAPE_ENDPOINT": "true",
    # Below Prometheus' default scrape timeout, so that a hung server is reported as `redis_up 0`.
    "REDIS_EXPORTER_CONNECTION_TIMEOUT": "4s",
}
_TLS_ENVIRONMENT = {
    # The connection stays within the Pod, and certificates do not cover the loopback address.
    "REDIS_EXPORTER_SKIP_TLS_VERIFICATION": "true",
    # Set regardless of `clientAuth`, which can change without replacing the server Pods.
    "REDIS_EXPORTER_TLS_CLIENT_CERT_FILE": f"{TLS_DIR}/{CERT_FILE}",
    "REDIS_EXPORTER_TLS_CLIENT_KEY_FILE": f"{TLS_DIR}/{KEY_FILE}",
}
#: The prefixes of the flags and variables with which a user configures the exporter's own HTTP server.
_LISTENER_FLAGS = ("web.", "tls-server-", "basic-auth-", "disable-scrape-endpoint")
_LISTENER_VARIABLES = (
    "REDIS_EXPORTER_WEB_",
    "REDIS_EXPORTER_TLS_SERVER_",
    "REDIS_EXPORTER_BASIC_AUTH_",
    "REDIS_EXPORTER_DISABLE_SCRAPE_ENDPOINT",
)


def with_exporter(pod: ServerPod) -> ServerPod:
    """Add the exporter to a server Pod, with the volume through which the agent passes it a rotated password."""
    mount: VolumeMountArgsDict = {"name": _VOLUME, "mount_path": _DIRECTORY}
    environment = {"REDIS_PASSWORD_FILE": _PASSWORD_FILE}
    agent_environment = {EXPORTER_PASSWORD_VARIABLE: _PASSWORD_FILE}
    if not _has_custom_listener(pod):
        host, port = EXPORTER_LOOPBACK
        environment["REDIS_EXPORTER_WEB_LISTEN_ADDRESS"] = f"{host}:{port}"
        agent_environment[EXPORTER_PROXY_VARIABLE] = "yes"
    container = _container(
        pod.spec.exporter,
        environment,
        [{**mount, "read_only": True}],
        port=CLIENT_PORT,
        secret=system_secret_name(pod.identity.instance),
        tls=pod.spec.tls is not None,
    )
    volume = memory_volume(_VOLUME, files=16)
    return replace(
        pod,
        agent_environment=agent_environment,
        agent_mounts=[*pod.agent_mounts, mount],
        sidecars=[*pod.sidecars, container],
        volumes=[*pod.volumes, volume],
    )


def _has_custom_listener(pod: ServerPod) -> bool:
    """Return whether the spec may change the exporter's HTTP server, so that the agent could not forward to it."""
    patches = [*(pod.spec.containers or ()), *(pod.spec.init_containers or ())]
    patch = next((item for item in patches if item["name"] == EXPORTER_CONTAINER), {})
    if patch.get("command") or patch.get("envFrom"):
        return True
    flags = [*pod.spec.exporter.args, *_list_field(patch, "args")]
    if any(str(flag).lstrip("-").startswith(_LISTENER_FLAGS) for flag in flags):
        return True
    names = [str(variable.get("name")) for variable in _list_field(patch, "env") if isinstance(variable, Mapping)]
    return any(name.startswith(_LISTENER_VARIABLES) for name in names)


def _list_field(patch: Mapping[str, Any], field: str) -> Sequence[Any]:
    """Return a list from a container patch. A value of another type is ignored, because it is reported later."""
    value = patch.get(field)
    return value if isinstance(value, list | tuple) else ()


def sentinel_exporter(settings: Exporter, set_name: str, *, tls: bool) -> ContainerArgsDict:
    """Return the exporter container of a Sentinel Pod."""
    # Sentinels have no LATENCY command.
    environment = {"REDIS_EXPORTER_EXCLUDE_LATENCY_HISTOGRAM_METRICS": "true"}
    return _container(settings, environment, [], port=SENTINEL_PORT, secret=system_secret_name(set_name), tls=tls)


def _container(
    settings: Exporter,
    environment: Mapping[str, str],
    mounts: Sequence[VolumeMountArgsDict],
    *,
    port: int,
    secret: str,
    tls: bool,
) -> ContainerArgsDict:
    values = {
        "REDIS_ADDR": server_uri(port, tls=tls),
        **_ENVIRONMENT,
        **(_TLS_ENVIRONMENT if tls else {}),
        **environment,
    }
    container: ContainerArgsDict = {
        **base_container(EXPORTER_CONTAINER, settings.image, settings.resources),
        "env": [
            *variables(values),
            {"name": "REDIS_PASSWORD", "value_from": {"secret_key_ref": {"name": secret, "key": EXPORTER}}},
        ],
        "ports": [{"name": PORT_NAME, "container_port": EXPORTER_PORT, "protocol": "TCP"}],
        "security_context": patched_security_context(settings.security_context),
    }
    if settings.args:
        container["args"] = list(settings.args)
    all_mounts = list(mounts)
    if tls:
        all_mounts.append(TLS_MOUNT)
    if all_mounts:
        container["volume_mounts"] = all_mounts
    return container
