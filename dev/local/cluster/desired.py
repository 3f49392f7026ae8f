"""The complete desired state of a cluster, and a digest to detect when an existing cluster is out of date."""

import json
import sys
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from ..cache import cache_key
from ..errors import LocalError
from ..images import Image
from ..paths import cache_dir
from ..tools import Tools
from . import addons, control_plane, node
from .layout import CONTROL_PLANE, Layout
from .machine import Service, Spec
from .store import Store

_PROGRAMS = ("init/__main__.py", "init/namespaces.py", "init/supervise.py", "volumes.py", "load_balancers.py")
"""Scripts that run for the lifetime of the cluster. Their source is part of the digest, so any edit recreates it."""


@dataclass(frozen=True)
class Desired:
    """Everything needed to start a cluster."""

    layout: Layout
    specs: Mapping[str, Spec]
    services: Mapping[str, tuple[Service, ...]]
    """Services by machine name."""
    files: Mapping[Path, str]
    manifests: Sequence[Mapping[str, Any]]
    store: Store

    def digest(self) -> str:
        """Return a hash of the versions, settings, images and scripts that define the cluster."""
        content = {
            "specs": {name: asdict(spec) for name, spec in self.specs.items()},
            "services": {name: [asdict(service) for service in entries] for name, entries in self.services.items()},
            "files": {str(path): text for path, text in self.files.items()},
            "manifests": list(self.manifests),
            "store": str(self.store.folder),
        }
        programs = [(Path(__file__).parent / name).read_bytes() for name in _PROGRAMS]
        return cache_key([_strip_checkout_paths(json.dumps(content, sort_keys=True)).encode(), *programs])


def _strip_checkout_paths(text: str) -> str:
    """Remove the paths of this checkout and its Python, so that other checkouts can share the cluster."""
    project_paths = {Path(__file__).parent, Path(sys.executable).parent, Path(sys.prefix)}
    names = {str(form) for path in project_paths for form in (path, path.resolve())}
    for name in sorted(names, key=len, reverse=True):
        text = text.replace(name, "")
    return text


def describe(
    layout: Layout, *, tools: Tools, images: Sequence[Image], store: Store, containerd: Path, cni_folder: Path
) -> Desired:
    """Return the desired state for a cluster with these tools and images."""
    python = sys.executable
    keep = _preserved_folders(layout, tools, python)
    sandbox = sandbox_image(images)
    specs = {CONTROL_PLANE: control_plane.spec(layout, keep)}
    services = {CONTROL_PLANE: control_plane.services(layout, tools, python)}
    files = dict(control_plane.files(layout))
    for cluster_node in layout.nodes:
        specs[cluster_node.name] = node.spec(layout, cluster_node, keep, store.mounts())
        services[cluster_node.name] = node.services(layout, cluster_node, tools, containerd)
        files |= node.files(layout, cluster_node, sandbox, cni_folder)
    return Desired(layout, specs, services, files, addons.manifests(layout), store)


def sandbox_image(images: Sequence[Image]) -> str:
    """Return the reference of the Pod sandbox (pause) image. Raises LocalError if it is missing."""
    for image in images:
        for ref in image.refs:
            if "/pause:" in ref:
                return ref
    raise LocalError("the Pod sandbox image is missing", cause="no image reference contains `/pause:`")


def _preserved_folders(layout: Layout, tools: Tools, python: str) -> tuple[str, ...]:
    """Return the host directories that must stay visible in a machine even if its own /var or /run would hide them."""
    programs = {tools.bin, tools.etcd.parent, tools.kubelet.parent, tools.coredns.parent, tools.kube_router.parent}
    project_paths = {layout.state, cache_dir(), Path(__file__).resolve().parent, Path(python).parent, Path(sys.prefix)}
    return tuple(sorted(str(path.resolve()) for path in programs | project_paths))
