"""Add-on manifests for a new cluster: the DNS Service, the default StorageClass and RBAC rules."""

from pathlib import Path
from string import Template
from typing import Any

import yaml

from .layout import STORAGE_CLASS, VOLUME_PROVISIONER, Layout

_MANIFESTS = Path(__file__).with_name("addons.yaml")


def manifests(layout: Layout) -> list[dict[str, Any]]:
    """Return the objects in addons.yaml, with the cluster's addresses and names substituted."""
    text = Template(_MANIFESTS.read_text()).substitute(
        dns_service=str(layout.subnets.dns_service),
        family=f"IPv{layout.control_plane_address.version}",
        dns_endpoint=str(layout.control_plane_address),
        storage_class=STORAGE_CLASS,
        volume_provisioner=VOLUME_PROVISIONER,
    )
    return list(yaml.safe_load_all(text))
