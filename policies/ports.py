"""The ports that a server listens on and that a Service targets."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from .model import Resource
from .parsing import as_int, as_list, as_str, at
from .pods import containers
from .server_config import server_settings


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
