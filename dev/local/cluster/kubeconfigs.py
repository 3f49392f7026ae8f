"""Kubeconfigs for the cluster components and for the administrator."""

import base64
from pathlib import Path
from typing import Any

import yaml

from .layout import API_PORT, Layout


def for_component(layout: Layout, user: str) -> str:
    """Return a kubeconfig for a component in a machine. It refers to the certificate and key by path."""
    pki = layout.pki
    host = f"[{layout.control_plane_address}]" if layout.subnets.is_ipv6 else layout.control_plane_address
    cluster = {"server": f"https://{host}:{API_PORT}", "certificate-authority": str(pki / "ca.crt")}
    credentials = {"client-certificate": str(pki / f"{user}.crt"), "client-key": str(pki / f"{user}.key")}
    return _kubeconfig(user, cluster, credentials)


def for_admin(pki: Path, api_address: str, context: str) -> str:
    """Return the administrator's kubeconfig for the host. It embeds the credentials, so it can be copied."""
    cluster = {
        "server": f"https://{api_address}:{API_PORT}",
        "certificate-authority-data": _base64(pki / "ca.crt"),
    }
    credentials = {
        "client-certificate-data": _base64(pki / "admin.crt"),
        "client-key-data": _base64(pki / "admin.key"),
    }
    return _kubeconfig(context, cluster, credentials)


def _kubeconfig(name: str, cluster: dict[str, Any], user: dict[str, Any]) -> str:
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": name, "cluster": cluster}],
        "users": [{"name": name, "user": user}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
        "current-context": name,
    }
    return yaml.safe_dump(config, sort_keys=False)


def _base64(path: Path) -> str:
    return base64.b64encode(path.read_bytes()).decode()
