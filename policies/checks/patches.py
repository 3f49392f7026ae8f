"""The check of the components' Pods against what each of their containers is allowed to have.

The pack receives a Pod template after the user's patches were merged into it. The tables therefore list both what the
components generate and the additions that are known to be harmless. Everything else is reported with a key such as
`server:mount:agent-api`, by which a profile can approve it. A key never contains the value of a variable or a flag.
"""

import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any

from ..model import Context, Params, Resource, Violation
from ..parsing import as_map, as_str, at, each, has_unknown, strings
from ..pods import containers, pod_spec, volume_sources
from ..servers import is_sentinel


@dataclass(frozen=True)
class Allowance:
    """What a built-in container may have, besides `_COMMON_FIELDS` and `_COMMON_VARIABLES`.

    Attributes:
        volumes: The built-in volumes that it may mount.
        fields: Fields of the container. Each lifecycle hook counts as a field.
        variables: Glob patterns of environment variables.
        secret_variables: The variables that may come from a Secret.
    """

    volumes: tuple[str, ...]
    fields: tuple[str, ...] = ()
    variables: tuple[str, ...] = ()
    secret_variables: tuple[str, ...] = ()


_COMMON_FIELDS = (
    *("name", "image", "imagePullPolicy", "env", "lifecycle", "ports", "resizePolicy", "resources", "restartPolicy"),
    *("securityContext", "terminationMessagePolicy", "volumeMounts"),
)
#: The components refuse a patch of a variable that they set, or that starts with `VALKEY_` or `AGENT_`.
_COMMON_VARIABLES = ("VALKEY_*", "AGENT_*", "POD_*", "NODE_*", "CLUSTER_DOMAIN", "TZ", "MALLOC_CONF", "JE_MALLOC_CONF")
#: Where a built-in container may mount an added volume. Elsewhere, the volume could replace a program or a library.
MOUNT_DIRECTORIES = ("/mnt", "/modules", "/opt/modules")
#: Where the components mount their own volumes. A patch could otherwise mount `data` over a program.
_BUILT_IN_PATHS = (
    *("/backups", "/data", "/etc/hosts", "/etc/storage-ca", "/etc/valkey*", "/opt/rclone", "/opt/valkey-*"),
    *("/run/exporter", "/run/names", "/run/valkey*", "/scratch", "/source", "/tmp"),  # noqa: S108 - a mount path
    "/var/run/secrets/kubernetes.io/serviceaccount",
)
_SERVER_FIELDS = ("command", "preStop", "livenessProbe", "readinessProbe", "startupProbe")

_EXPORTER = "metrics-exporter"
#: The flags that select or name metrics. None of them exports keys or settings, or changes the target or the listener.
_EXPORTER_FLAGS = (
    *("append-instance-role-label", "connection-timeout", "exclude-*-metrics", "include-go-runtime-metrics"),
    *("include-metrics-for-empty-databases", "include-modules-metrics", "include-sentinel-peer-info"),
    *("include-system-metrics", "log-format", "namespace", "ping-on-connect", "redis-only-metrics", "set-client-name"),
)
#: Regular expressions for the values that keep the exporter's password in the Pod. A patch can change or remove them.
_EXPORTER_VALUES = {
    "REDIS_ADDR": r"rediss?://(localhost|127\.0\.0\.1):\d+",
    "REDIS_USER": "_exporter",
    "REDIS_EXPORTER_DISABLE_SCRAPE_ENDPOINT": "true",
}
_LISTEN_ADDRESS = "REDIS_EXPORTER_WEB_LISTEN_ADDRESS"
_EXPORTER_ALLOWANCE = Allowance(
    volumes=("exporter", "tls"),
    fields=("args",),
    variables=(
        *_EXPORTER_VALUES,
        _LISTEN_ADDRESS,
        *("REDIS_PASSWORD_FILE", "REDIS_EXPORTER_CONFIG_COMMAND", "REDIS_EXPORTER_CONNECTION_TIMEOUT"),
        *("REDIS_EXPORTER_EXCLUDE_*", "REDIS_EXPORTER_SKIP_TLS_VERIFICATION", "REDIS_EXPORTER_TLS_CLIENT_*"),
        *("GOGC", "GOMAXPROCS", "GOMEMLIMIT"),
    ),
    secret_variables=("REDIS_PASSWORD",),
)


@dataclass(frozen=True)
class PodAllowance:
    """The built-in containers of one kind of Pod by name, and the built-in volumes that an added one may mount."""

    containers: Mapping[str, Allowance]
    shared_volumes: tuple[str, ...] = ()

    def is_built_in(self, volume: str) -> bool:
        """Return whether the components create a volume of this name."""
        return any(volume in allowance.volumes for allowance in self.containers.values())


_SERVER_POD = PodAllowance(
    {
        "server": Allowance(volumes=("code", "data", "run", "secret", "tls"), fields=_SERVER_FIELDS),
        "agent": Allowance(
            volumes=(
                *("agent-api", "code", "code-bytecode", "code-source", "config", "data", "declared", "exporter"),
                *("kept", "run", "secret", "sentinel", "system", "tls", "tls-client-cas"),
            ),
            fields=("command", "postStart", "livenessProbe"),
            variables=("INSTANCE", "PASSWORD_KEY", "PASSWORD_SECRET", "SERVER_VERSION", "SPEC_MEMORY_LIMIT"),
        ),
        _EXPORTER: _EXPORTER_ALLOWANCE,
    },
    shared_volumes=("data",),
)
#: A Sentinel's `data` volume is not shared, because its config file contains passwords.
_SENTINEL_POD = PodAllowance(
    {
        "sentinel": Allowance(
            volumes=("code", "data", "names", "secret", "tls", "tls-client-cas"), fields=_SERVER_FIELDS
        ),
        "names": Allowance(
            volumes=("code", "code-source", "data", "names"),
            fields=("command", "postStart"),
            variables=("RES_OPTIONS",),
        ),
        _EXPORTER: _EXPORTER_ALLOWANCE,
    }
)
_JOB_POD = PodAllowance(
    {
        "job": Allowance(
            volumes=(
                *("code", "code-bytecode", "code-source", "job-api", "job-rclone", "job-scratch", "job-source"),
                *("job-storage", "job-storage-ca", "job-tmp", "system", "tls"),
            ),
            fields=("command", "args"),
            variables=(
                *("INSTANCE", "INSTANCE_OWNER", "JOB_NAME", "BACKUP_*", "STORAGE_*", "HTTPS_PROXY", "NO_PROXY"),
                *("RCLONE_*_ENDPOINT", "RCLONE_S3_PROVIDER", "RCLONE_S3_REGION"),
                *("RCLONE_S3_SERVER_SIDE_ENCRYPTION", "RCLONE_S3_SSE_KMS_KEY_ID"),
            ),
            secret_variables=(
                *("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "RCLONE_AZUREBLOB_KEY"),
                "RCLONE_GCS_SERVICE_ACCOUNT_CREDENTIALS",
            ),
        ),
        "rclone": Allowance(volumes=("job-rclone",), fields=("command",)),
        "scratch": Allowance(volumes=("job-scratch",), fields=("command",), variables=("SCRATCH_CONFIG",)),
    }
)


def unapproved_patches(resource: Resource, params: Params, _: Context) -> Iterator[Violation]:
    """Report everything in the containers of a component's Pod that neither the tables nor the profile allow."""
    if not resource.is_from_component:
        return
    pod = _pod_allowance(resource)
    volumes = each(pod_spec(resource), "volumes")
    for container in containers(resource):
        if has_unknown(container.spec):
            continue
        name = as_str(at(container.spec, "name"))
        keys = sorted({f"{name}:{addition}" for addition in _additions(container.spec, volumes, pod)})
        if unapproved := [key for key in keys if not _matches(key, params["allowed"])]:
            yield Violation(resource, f"{container.label} has unapproved changes: {', '.join(unapproved)}")


def _pod_allowance(resource: Resource) -> PodAllowance:
    if resource.kind == "CronJob":
        return _JOB_POD
    return _SENTINEL_POD if is_sentinel(resource) else _SERVER_POD


def _matches(name: str, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)


def _additions(container: Any, volumes: list[Any], pod: PodAllowance) -> Iterator[str]:
    """Yield the keys of what needs an approval. For an added container, that is only its access to credentials."""
    name = as_str(at(container, "name"))
    allowance = pod.containers.get(name, Allowance(pod.shared_volumes))
    mounted = strings(container, "volumeMounts", "name") - set(allowance.volumes)
    added = {volume for volume in mounted if not pod.is_built_in(volume)}
    yield from (f"mount:{volume}" for volume in mounted - added)
    yield from _volume_credentials([volume for volume in volumes if at(volume, "name") in added])
    variables = [one for one in each(container, "env") if at(one, "name") not in allowance.secret_variables]
    yield from (f"secret:{secret}" for secret in strings(variables, "valueFrom", "secretKeyRef", "name"))
    yield from (f"secret:{secret}" for secret in strings(container, "envFrom", "secretRef", "name"))
    if name in pod.containers:
        yield from _built_in_additions(container, allowance, added)
    if name == _EXPORTER:
        yield from _exporter_additions(container, has_agent="agent" in pod.containers)


def _volume_credentials(volumes: list[Any]) -> Iterator[str]:
    """Yield a key for each Secret and each ServiceAccount token in the volumes."""
    sources = volume_sources(volumes)
    for secret in strings(sources, "secret", "secretName") | strings(sources, "secret", "name"):
        yield f"secret:{secret}"
    # The pack cannot know which audiences the API server accepts, so a token with an audience needs an approval too.
    for token in each(sources, "serviceAccountToken"):
        yield f"token:{as_str(at(token, 'audience')) or 'api-server'}"


def _built_in_additions(container: Any, allowance: Allowance, added_volumes: set[str]) -> Iterator[str]:
    """Yield a key for each field, variable and mount path that could change what a built-in container runs."""
    for field in (*as_map(container), *as_map(at(container, "lifecycle"))):
        if field not in (*_COMMON_FIELDS, *allowance.fields):
            yield f"field:{field}"
    for variable in strings(container, "env", "name"):
        if not _matches(variable, (*_COMMON_VARIABLES, *allowance.variables, *allowance.secret_variables)):
            yield f"env:{variable}"
    for mount in each(container, "volumeMounts"):
        path = posixpath.normpath(as_str(at(mount, "mountPath")))
        is_harmless = any(f"{path}/".startswith(f"{directory}/") for directory in MOUNT_DIRECTORIES)
        is_built_in = at(mount, "name") not in added_volumes and _matches(path, _BUILT_IN_PATHS)
        if not is_built_in and not is_harmless:
            yield f"path:{path}"


def _exporter_additions(container: Any, *, has_agent: bool) -> Iterator[str]:
    """Yield a key for each flag or changed variable that could make the exporter reveal a password or data."""
    variables = {at(variable, "name"): variable for variable in each(container, "env")}
    for name, expected in _EXPORTER_VALUES.items():
        if not re.fullmatch(expected, as_str(at(variables, name, "value"))):
            yield f"env:{name}"
    if at(variables, "REDIS_PASSWORD", "valueFrom", "secretKeyRef", "key") != "_exporter":
        yield "env:REDIS_PASSWORD"
    # Without the variable, the exporter listens on the Pod's address, where the agent cannot protect it from floods.
    needs_loopback = has_agent or _LISTEN_ADDRESS in variables
    if needs_loopback and not as_str(at(variables, _LISTEN_ADDRESS, "value")).startswith("127.0.0.1:"):
        yield f"env:{_LISTEN_ADDRESS}"
    for name, variable in variables.items():
        if "$(" in as_str(at(variable, "value")):
            yield f"env:{name}"
    for argument in strings(container, "args"):
        flag = argument.lstrip("-").partition("=")[0]
        if argument.startswith("-") and not _matches(flag, _EXPORTER_FLAGS):
            yield f"arg:{flag}"
        # Kubernetes expands such a reference, which could insert the password or another flag.
        yield from (f"arg:{reference}" for reference in re.findall(r"\$\([^)]*\)", argument))
