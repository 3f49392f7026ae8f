"""The last step in building a Pod template: merges the user's containers, volumes, metadata and security context.

The merge follows the rules of a Kubernetes strategic merge patch for these fields. Maps are merged, `null` removes a
field, lists with a merge key are merged by that key, and other lists are replaced.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Any, Union, cast, get_args, get_origin, get_type_hints, is_typeddict

import pulumi
import pulumi_kubernetes as kubernetes

from valkeyctl.dataplane.spelling import did_you_mean
from valkeyctl.kube.labels import CONTAINER_KEYS, DATA_VOLUME, EXPORTER_CONTAINER, JOB_IMAGE_KEYS, TLS_VOLUME

from ...args.pod import PodCustomization, PodSettings, root_problems
from ...args.scheduling import Scheduling
from ...args.validation import Path, Problem, render_path
from ...config.versions import in_registry

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import PodTemplateSpecArgsDict, SecurityContextArgsDict

Object = Mapping[str, Any]


def restricted_security_context() -> SecurityContextArgsDict:
    """Return a container security context for the `restricted` Pod Security Standard, with a read-only root."""
    return {
        "allow_privilege_escalation": False,
        "read_only_root_filesystem": True,
        "capabilities": {"drop": ["ALL"]},
    }


def patched_security_context(patch: Object) -> SecurityContextArgsDict:
    """Return `restricted_security_context` in API format, with `patch` merged in."""
    return cast("SecurityContextArgsDict", _merge(_api_format(restricted_security_context()), patch))


def added_container(container: Object) -> dict[str, Any]:
    """Return a container that the user adds, merged over the defaults for such containers."""
    return _merge(_ADDED_CONTAINER, container)


def customize(
    template: PodTemplateSpecArgsDict,
    settings: PodCustomization,
    *,
    instance: str,
    key: str = "",
    registry: str | None = None,
) -> PodTemplateSpecArgsDict:
    """Return the template in API format (camelCase), with `settings` merged in.

    Empty settings add nothing, because even an empty list would change the template and replace all Pods.

    Args:
        instance: Name of the instance, for errors.
        key: Spec key under which `settings` are written, for errors, or "" for the top level.
        registry: The value of `imageRegistry`.

    Raises:
        pulumi.RunError: A setting would break the instance. The message has the path of each such setting.
    """
    base = _api_format(template)
    if problems := list(_problems(base["spec"], settings)) or list(_shape_problems(settings)):
        lines = "".join(f"\n  {render_path(key, problem.path)}: {problem.reason}" for problem in problems)
        raise pulumi.RunError(f"instance {instance}: cannot customize the Pods:{lines}")
    spec = base["spec"]
    patches = {item["name"]: item for item in (*(settings.containers or ()), *(settings.init_containers or ()))}
    built_in = _containers(spec)

    def patched(field: str) -> list[Object]:
        return [_merge(item, patches.get(item["name"], {})) for item in spec.get(field, ())]

    def added(items: Sequence[Object] | None) -> list[Object]:
        return [added_container(item) for item in items or () if item["name"] not in built_in]

    def pulled(*items: Object) -> list[Object]:
        return [{**item, "image": in_registry(str(item.get("image", "")), registry)} for item in items]

    fields = {
        "containers": pulled(*patched("containers"), *added(settings.containers)),
        # First, so that they have finished with the volumes before the agent reads the data files.
        "initContainers": pulled(*added(settings.init_containers), *patched("initContainers")),
        "volumes": [*spec["volumes"], *(_merge({}, item) for item in settings.volumes or ())],
        "securityContext": _merge(spec["securityContext"], settings.pod_security_context or {}),
        "imagePullSecrets": [{"name": secret.name} for secret in settings.image_pull_secrets or ()],
    }
    metadata = {"labels": settings.pod_labels or {}, "annotations": settings.pod_annotations or {}}
    return cast(
        "PodTemplateSpecArgsDict",
        {
            "metadata": _merge(base["metadata"], metadata),
            "spec": _without_nulls({**spec, **{name: value for name, value in fields.items() if value}}),
        },
    )


#: Fields whose keys are data, such as label names, and not field names.
_FREE_FORM = frozenset({"labels", "annotations", "matchLabels", "nodeSelector", "requests", "limits"})
#: Words that are upper case in the field names of a Pod, as in `downwardAPI`.
_ACRONYMS = frozenset({"api", "fqdn", "ip", "ipc", "pid"})
#: List field of a container → its `patchMergeKey` in the Kubernetes API.
_MERGE_KEYS = {"env": "name", "ports": "containerPort", "volumeMounts": "mountPath", "volumeDevices": "devicePath"}


def _api_name(field: str) -> str:
    # Pulumi appends an underscore to reserved words, as in `exec_`.
    first, *rest = field.rstrip("_").split("_")
    return first + "".join(word.upper() if word in _ACRONYMS else word.title() for word in rest)


def _api_format(value: Any) -> Any:
    """Convert the snake_case field names of Pulumi's typed dictionaries to those of the Kubernetes API."""
    if isinstance(value, list | tuple):
        return [_api_format(item) for item in cast("Sequence[Any]", value)]
    if not isinstance(value, Mapping):
        return value
    fields = {_api_name(key): item for key, item in cast("Object", value).items()}
    return {key: item if key in _FREE_FORM else _api_format(item) for key, item in fields.items()}


_ADDED_CONTAINER: Object = {
    "securityContext": _api_format(restricted_security_context()),
    # If the container fails, `pulumi up` can then show its last log line.
    "terminationMessagePolicy": "FallbackToLogsOnError",
}


def _merge(base: Object, patch: Object) -> dict[str, Any]:
    merged = dict(base)
    for field, value in patch.items():
        if value is None:
            merged.pop(field, None)
        elif isinstance(value, Mapping):
            merged[field] = _merge(as_map(base.get(field)), cast("Object", value))
        elif field in _MERGE_KEYS and field in base and _is_list_of_maps(value):
            merged[field] = _merge_by_key(base[field], value, _MERGE_KEYS[field])
        else:
            merged[field] = value
    return merged


def _without_nulls(value: Any) -> Any:
    """Remove the user's null fields that no merge has consumed. pulumi-kubernetes 4.30 and later would keep them."""
    if isinstance(value, list):
        return [_without_nulls(item) for item in cast("list[Any]", value)]
    if isinstance(value, Mapping):
        return {key: _without_nulls(item) for key, item in cast("Object", value).items() if item is not None}
    return value


def _merge_by_key(base: Sequence[Object], patch: Sequence[Object], key: str) -> list[Object]:
    """Merge two lists. New items come last, so that an environment variable can reference the built-in ones."""
    merged = list(base)
    for item in patch:
        index = next((index for index, existing in enumerate(base) if existing.get(key) == item.get(key)), None)
        if index is None:
            merged.append(_merge({}, item))
        else:
            merged[index] = _merge(merged[index], item)
    return merged


def _containers(spec: Object) -> dict[str, Object]:
    return {item["name"]: item for item in (*spec["containers"], *spec.get("initContainers", ()))}


def as_map(value: object) -> dict[str, Any]:
    """Return a copy of a map, and otherwise an empty one. The API server reports values of the wrong type."""
    return dict(cast("Object", value)) if isinstance(value, Mapping) else {}


def _is_list_of_maps(value: object) -> bool:
    return isinstance(value, list) and all(isinstance(item, Mapping) for item in cast("list[Any]", value))


def _items(container: Object, field: str) -> Iterator[tuple[int, Object]]:
    value = container.get(field)
    return enumerate(cast("list[Object]", value) if _is_list_of_maps(value) else [])


#: The scripts and the agent read their paths and ports from optional variables with these prefixes.
_RESERVED_ENV_PREFIXES = ("VALKEY_", "AGENT_")
_PROBES = ("startupProbe", "readinessProbe", "livenessProbe")
_PROBE_HANDLERS = ("exec", "httpGet", "tcpSocket", "grpc")
_START_FIELDS = ("command", "args", "restartPolicy", "restartPolicyRules")


def _problem(path: Path, reason: str) -> Problem:
    # Values are never shown, because an environment variable may hold a secret.
    return Problem(path, None, reason)


def _under(prefix: Path, problems: Iterator[Problem]) -> Iterator[Problem]:
    return (replace(problem, path=(*prefix, *problem.path)) for problem in problems)


def _problems(spec: Object, settings: PodCustomization) -> Iterator[Problem]:
    # The data volume can come from a claim template, and a volume named `tls` marks a Pod that uses TLS.
    own_volumes = {DATA_VOLUME, TLS_VOLUME, *(volume["name"] for volume in spec["volumes"])}
    for index, volume in enumerate(settings.volumes or ()):
        if volume["name"] in own_volumes:
            yield _problem(("volumes", index, "name"), f"{volume['name']} is a built-in volume; choose another name")
    built_in = _containers(spec)
    seen: set[str] = set()
    for field, items in (("containers", settings.containers), ("initContainers", settings.init_containers)):
        for index, item in enumerate(items or ()):
            name = item["name"]
            path = (field, index)
            if name in seen:
                yield _problem((*path, "name"), f"{name} is also listed under containers")
            seen.add(name)
            if name not in built_in:
                yield from _under(path, _added_problems(item, built_in))
            elif name != EXPORTER_CONTAINER:
                yield from _under(path, _core_problems(item, built_in[name]))
            runs_first = field == "initContainers" and name not in built_in and "restartPolicy" not in item
            yield from _under(path, _write_problems(item, own_volumes - {DATA_VOLUME} if runs_first else own_volumes))
            yield from _under(path, _port_problems(item, built_in))


def _shape_problems(settings: PodCustomization) -> Iterator[Problem]:
    """Yield a problem for each list in place of a map or a scalar, and for each map in place of a list.

    Pulumi's SDK would raise an AssertionError for these before the API server could report them.
    """
    scheduling = settings.scheduling if isinstance(settings, PodSettings) else Scheduling()
    api = kubernetes.core.v1
    passed_through: Mapping[Path, tuple[object, Any]] = {
        ("containers",): (settings.containers, Sequence[api.ContainerArgsDict]),
        ("initContainers",): (settings.init_containers, Sequence[api.ContainerArgsDict]),
        ("volumes",): (settings.volumes, Sequence[api.VolumeArgsDict]),
        ("podSecurityContext",): (settings.pod_security_context, api.PodSecurityContextArgsDict),
        ("scheduling", "affinity"): (scheduling.affinity, api.AffinityArgsDict),
        ("scheduling", "topologySpreadConstraints"): (
            scheduling.topology_spread_constraints,
            Sequence[api.TopologySpreadConstraintArgsDict],
        ),
    }
    for path, (value, hint) in passed_through.items():
        yield from _mismatches(path, value, hint)


def _mismatches(path: Path, value: object, hint: Any) -> Iterator[Problem]:
    """Compare `value` with a type hint of the Pulumi Kubernetes SDK. Fields that the SDK lacks are skipped."""
    while get_origin(hint) is Union:
        hint = get_args(hint)[0]  # `pulumi.Input[T]` is a union that begins with `T`.
    expects_list = get_origin(hint) is Sequence
    if isinstance(value, list | tuple) and expects_list:
        for index, item in enumerate(cast("Sequence[Any]", value)):
            yield from _mismatches((*path, index), item, get_args(hint)[0])
    elif isinstance(value, list | tuple) and hint is not Any:
        yield _problem(path, "must not be a list; it has the format of a Kubernetes Pod (`kubectl explain pod.spec`)")
    elif isinstance(value, Mapping) and expects_list:
        yield _problem(path, "must be a list; it has the format of a Kubernetes Pod (`kubectl explain pod.spec`)")
    elif isinstance(value, Mapping) and is_typeddict(hint):
        fields = cast("Object", value)
        for name, field_hint in get_type_hints(hint, localns={"Output": pulumi.Output, "T": Any}).items():
            yield from _mismatches((*path, _api_name(name)), fields.get(_api_name(name)), field_hint)


def _added_problems(container: Object, built_in: Mapping[str, Object]) -> Iterator[Problem]:
    name = container["name"]
    context = as_map(container.get("securityContext"))
    if name in CONTAINER_KEYS:
        yield _problem(("name",), f"{name} is reserved, and these Pods have only {', '.join(built_in)}")
    elif not container.get("image"):
        hint = did_you_mean(name, built_in) or f"; the built-in containers are {', '.join(built_in)}"
        yield _problem(("image",), f"is required, because {name} is an added container{hint}")
    if context.get("runAsUser") == 0 and context.get("runAsNonRoot") is not False:
        yield _problem(("securityContext", "runAsUser"), "root requires runAsNonRoot: false in the same container")


def _write_problems(container: Object, read_only_volumes: set[str]) -> Iterator[Problem]:
    for index, mount in _items(container, "volumeMounts"):
        if str(mount.get("name")) in read_only_volumes and mount.get("readOnly") is not True:
            reason = f"must be true, because {mount['name']} is a built-in volume"
            yield _problem(("volumeMounts", index, "readOnly"), reason)


def _port_problems(container: Object, built_in: Mapping[str, Object]) -> Iterator[Problem]:
    """Yield a problem for each port that another container uses. All containers share the Pod's network."""
    used = [(name, port) for name in built_in if name != container["name"] for port in built_in[name].get("ports", ())]
    for other, taken in used:
        for index, port in _items(container, "ports"):
            for field in ("containerPort", "name"):
                if field in port and port[field] == taken.get(field):
                    yield _problem(("ports", index, field), f"{port[field]} is used by container {other}")


def _core_problems(patch: Object, base: Object) -> Iterator[Problem]:
    """Yield the changes to a core container that the scripts, the agent or `pulumi up` cannot work with."""
    for field, value in patch.items():
        if field in _START_FIELDS:
            yield _problem((field,), "cannot be changed, because the instance controls how this container starts")
        elif field == "image":
            key = JOB_IMAGE_KEYS.get(base["name"], f"{CONTAINER_KEYS.get(base['name'], '')}image")
            yield _problem((field,), f"cannot be changed here; set `{key}`")
        elif field in base and value is None:
            yield _problem((field,), "cannot be removed")
        elif field in base and field in _MERGE_KEYS and not _is_list_of_maps(value):
            yield _problem((field,), "must be a list of maps")
    yield from _under(("securityContext",), root_problems(as_map(patch.get("securityContext"))))
    yield from _resource_problems(patch, base)
    yield from _hook_problems(patch, base)
    yield from _list_problems(patch, base)


def _resource_problems(patch: Object, base: Object) -> Iterator[Problem]:
    """Yield a problem for CPU and memory, which have their own keys. `maxmemory` is derived from the memory limit."""
    for kind, amounts in as_map(patch.get("resources")).items():
        if amounts is None:
            yield _problem(("resources", kind), "cannot be removed")
        for name in sorted({"cpu", "memory"} & set(as_map(amounts))):
            key = f"{CONTAINER_KEYS.get(base['name'], '')}resources.{kind}.{name}"
            yield _problem(("resources", kind, name), f"cannot be changed here; set `{key}`")


def _hook_problems(patch: Object, base: Object) -> Iterator[Problem]:
    for probe in _PROBES:
        for handler in _PROBE_HANDLERS:
            if probe in base and handler in as_map(patch.get(probe)):
                yield _problem((probe, handler), "cannot be changed; only the probe's timing and thresholds can")
    for hook in as_map(patch.get("lifecycle")):
        if hook != "postStart" or hook in base.get("lifecycle", {}):
            yield _problem(("lifecycle", hook), "cannot be changed, because a safe start and shutdown depend on it")


def _list_problems(patch: Object, base: Object) -> Iterator[Problem]:
    variables = {variable["name"] for variable in base.get("env", ())}
    for index, variable in _items(patch, "env"):
        name = str(variable.get("name"))
        if name in variables or name.startswith(_RESERVED_ENV_PREFIXES):
            yield _problem(("env", index, "name"), f"{name} is reserved for the instance's scripts, agent and Jobs")
    for index, mount in _items(patch, "volumeMounts"):
        path = PurePosixPath(str(mount.get("mountPath")))
        for own in (PurePosixPath(existing["mountPath"]) for existing in base["volumeMounts"]):
            if path.is_relative_to(own) or own.is_relative_to(path):
                yield _problem(("volumeMounts", index, "mountPath"), f"{path} overlaps the built-in mount {own}")
                break
    for index, port in _items(patch, "ports"):
        for own in base.get("ports", ()):
            same_number = port.get("containerPort") == own["containerPort"]
            if same_number and any(port.get(field, own[field]) != own[field] for field in ("name", "protocol")):
                reason = f"the name and protocol of port {own['containerPort']} cannot be changed"
                yield _problem(("ports", index), reason)
