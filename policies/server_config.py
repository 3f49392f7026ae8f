"""Reconstruction of a server's configuration and ports from its command line and its mounted ConfigMaps."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from .model import Resource
from .parsing import OPERATORS, as_int, as_list, as_map, as_str, at, has_unknown, parse_arguments, parse_config
from .pods import containers, pod_spec, same_namespace
from .servers import is_sentinel, server_arguments, server_command, server_container

_POD_CODE = "pulumi-python:dynamic/valkey:PodCode"
#: In the components' Pods, a sidecar mounts this volume, and passes the settings on to the server or the Sentinel.
_SERVER_VOLUME, _SENTINEL_VOLUME = "config", "code-source"


def server_settings(
    workload: Resource, resources: Sequence[Resource], container: Any = None
) -> dict[str, list[str]] | None:
    """Return a server's settings by directive name. The last occurrence of a directive wins.

    `container` selects the server, and defaults to `server_container(workload)`. Return None if the configuration
    cannot be determined, for example if its ConfigMap is unknown or not part of the program. An `include` that cannot
    be resolved stays in the result.
    """
    lines = server_directives(workload, resources, container)
    return None if lines is None else dict(lines)


def server_directives(
    workload: Resource, resources: Sequence[Resource], container: Any = None
) -> list[tuple[str, list[str]]] | None:
    """Return the configuration like `server_settings`, but as a list that keeps repeated directives."""
    spec, server = pod_spec(workload), container or server_container(workload)
    if any(
        map(has_unknown, (at(spec, "volumes"), at(server, "command"), at(server, "args"), at(server, "volumeMounts")))
    ):
        return None
    from_command = list(parse_arguments(server_command(server)))
    config_path = _config_file(server)
    if config_path == "" and not workload.is_from_component:
        return from_command
    files = _mounted_files(workload, server, resources)
    if workload.is_from_component:
        # The components start the server through a script that loads the mounted .conf files.
        found = None if files is None else [file for file in files if file.endswith(".conf")]
    else:
        found = [file for file in files or {} if config_path and _matches_path(file, config_path)][:1] or None
    if found is None or files is None:
        return None
    return [*(line for file in found for line in _expand_includes(file, files, frozenset())), *from_command]


def _config_file(server: Any) -> str | None:
    """Return the path of the server's config file: "" if it has none, None if it cannot be determined."""
    words = server_arguments(server)
    # Arguments that a script expands at run time are unknown.
    if words is None or any(word == "$@" or "[@]" in word or "$*" in word for word in words):
        return None
    first = words[0] if words else ""
    return None if first.startswith("$") else "" if first.startswith("-") or first in OPERATORS else first


def _matches_path(file: str, path: str) -> bool:
    """Return whether a mounted file is the one at `path`. Compare only the names if the mount path is missing."""
    return file == path or ("/" not in file and path.rpartition("/")[2] == file)


def _expand_includes(file: str, files: Mapping[str, str], ancestors: frozenset[str]) -> Iterator[tuple[str, list[str]]]:
    for name, words in parse_config(files[file]):
        included = (
            next((path for path in files if _matches_path(path, words[0])), "") if name == "include" and words else ""
        )
        if included and included not in {*ancestors, file}:
            yield from _expand_includes(included, files, ancestors | {file})
        else:
            yield name, words


def _mounted_files(workload: Resource, server: Any, resources: Sequence[Resource]) -> dict[str, str] | None:
    """Return the content of the server's ConfigMap files by path, or by name if the mount path is missing.

    Return None if the server mounts a ConfigMap that cannot be resolved and no other files were found.
    """
    found: dict[str, str] = {}
    has_unresolved = False
    mounts = {as_str(at(entry, "name")): entry for entry in as_list(at(server, "volumeMounts"))}
    if workload.is_from_component and mounts:
        mounts.setdefault(_SENTINEL_VOLUME if is_sentinel(workload) else _SERVER_VOLUME, {})
    sub_path_mounts = [entry for entry in as_list(at(server, "volumeMounts")) if as_str(at(entry, "subPath"))]
    for volume in as_list(at(pod_spec(workload), "volumes")):
        if mounts and at(volume, "name") not in mounts:
            continue
        sources = [at(volume, "configMap")]
        sources += [at(source, "configMap") for source in as_list(at(volume, "projected", "sources"))]
        for source in (entry for entry in map(as_map, sources) if isinstance(entry.get("name"), str)):
            data = _config_map_data(as_str(source["name"]), workload, resources)
            if data is None:
                has_unresolved = True
                continue
            paths = {at(entry, "key"): as_str(at(entry, "path")) for entry in as_list(source.get("items"))}
            files = {paths.get(file) or file: content for file, content in data.items()}
            file_mounts = [entry for entry in sub_path_mounts if at(entry, "name") == at(volume, "name")]
            for entry in file_mounts:
                if (path := as_str(at(entry, "subPath"))) in files:
                    found[as_str(at(entry, "mountPath"))] = files[path]
            if not file_mounts:
                directory = as_str(at(mounts.get(as_str(at(volume, "name"))), "mountPath")).rstrip("/")
                found |= {f"{directory}/{file}" if directory else file: content for file, content in files.items()}
    return None if has_unresolved and not found else found


def _config_map_data(name: str, workload: Resource, resources: Sequence[Resource]) -> Mapping[str, str] | None:
    for resource in resources:
        if resource.type == _POD_CODE and at(resource.props, "config_map") == name:
            return {str(file): as_str(text) for file, text in as_map(at(resource.props, "texts")).items()}
        if resource.kind == "ConfigMap" and resource.is_kubernetes and same_namespace(resource, workload):
            resource_name = at(resource.props, "metadata", "name") or resource.name
            data = at(resource.props, "data")
            if resource_name == name:
                # A ConfigMap with only binary content has no settings. An unknown one can have any.
                binary = at(resource.props, "binaryData")
                missing = data is None and binary is None
                return None if missing or has_unknown(data) or has_unknown(binary) else text_entries(resource)
    return None


def text_entries(config_map: Resource) -> dict[str, str]:
    """Return the entries of a ConfigMap's `data`, and the entries of `binaryData` that decode to UTF-8 text."""
    if config_map.kind != "ConfigMap" or not config_map.is_kubernetes:
        return {}
    entries = {str(key): as_str(value) for key, value in as_map(at(config_map.props, "data")).items()}
    for key, value in as_map(at(config_map.props, "binaryData")).items():
        # Skip binary content such as archives.
        with suppress(ValueError):
            entries[str(key)] = b64decode(as_str(value)).decode()
    return entries


def has_tls_port(workload: Resource, resources: Sequence[Resource], server: Any = None) -> bool | None:
    """Return whether the server listens for TLS, or None if unknown. `server` selects the container."""
    settings = server_settings(workload, resources, server)
    if settings is None or ("include" in settings and "tls-port" not in settings):
        return None
    return bool(configured_port(settings, "tls-port", 0))


def plaintext_port(workload: Resource, resources: Sequence[Resource], server: Any = None) -> int:
    """Return the server's plaintext port, or 0 if it is disabled or unknown."""
    settings = server_settings(workload, resources, server)
    unknown = settings is None or ("include" in settings and "port" not in settings)
    return 0 if unknown else configured_port(settings or {}, "port", 6379)


def configured_port(settings: Mapping[str, Sequence[str]], name: str, default: int) -> int:
    """Return the port in the directive `name`, or `default` if it is missing or not a number."""
    value = next(iter(settings.get(name, [])), str(default))
    return int(value) if value.isdecimal() and value.isascii() else default


def target_ports(service: Resource, workload: Resource) -> list[int | None]:
    """Return the Pod ports that a Service targets, with None for each one that cannot be resolved."""
    ports = as_list(at(service.props, "spec", "ports"))
    return [port_number(at(port, "targetPort") or at(port, "port"), workload) for port in ports]


def port_number(port: Any, workload: Resource) -> int | None:
    """Resolve a port number or the name of a container port. Return None if it cannot be resolved."""
    named = (
        at(declared, "containerPort")
        for container in containers(workload)
        for declared in as_list(at(container.spec, "ports"))
        if as_str(port) and at(declared, "name") == port
    )
    return as_int(next(named, port))
