"""A cache of unpacked container images, shared by all nodes of all clusters.

Each node has its own containerd, and importing an image takes seconds. A temporary containerd therefore imports all
images once. A new node gets copies of its two metadata databases, hard links to its blobs and read-only mounts of the
unpacked layers. Nodes cannot modify the layers, and the page cache holds only one copy.
"""

import os
import platform
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from ..cache import cache_key, make_once
from ..errors import LocalError
from ..images import Image
from ..paths import cache_dir
from ..progress import Progress
from .cgroups import CgroupTree
from .machine import Machine, Spec
from .node import CONTAINERD_ROOT, CONTAINERD_SOCKET, containerd_service

_FORMAT = b"1"
_SNAPSHOTTER = "io.containerd.snapshotter.v1.overlayfs"
_CONTENT = "io.containerd.content.v1.content"
_METADATA = "io.containerd.metadata.v1.bolt"
_IMPORT_TIMEOUT_S = 180


@dataclass(frozen=True)
class Store:
    """A containerd root directory with all images imported."""

    folder: Path

    def seed(self, root: Path) -> None:
        """Create the containerd root directory `root` with all images. Does nothing if it already exists."""
        if root.exists():
            return
        staged = root.with_name(f".{root.name}.new")
        shutil.rmtree(staged, ignore_errors=True)
        for database in (f"{_METADATA}/meta.db", f"{_SNAPSHOTTER}/metadata.db"):
            (staged / database).parent.mkdir(parents=True)
            shutil.copyfile(self.folder / database, staged / database)
        blobs = Path(_CONTENT, "blobs", "sha256")
        (staged / blobs).mkdir(parents=True)
        (staged / _CONTENT / "ingest").mkdir()
        for blob in (self.folder / blobs).iterdir():
            _link_or_copy(blob, staged / blobs / blob.name)
        (staged / _SNAPSHOTTER / "snapshots").mkdir()
        staged.rename(root)

    def mounts(self) -> Mapping[str, str]:
        """Return the read-only layer mounts for a node, as mount point → source directory in the store."""
        snapshots = self.folder / _SNAPSHOTTER / "snapshots"
        target = f"{CONTAINERD_ROOT}/{_SNAPSHOTTER}/snapshots"
        return {f"{target}/{path.name}": str(path) for path in sorted(snapshots.iterdir())}


def ensure(images: Sequence[Image], containerd: Path, cgroups: CgroupTree, progress: Progress) -> Store:
    """Return the store for exactly these images, creating it if it is not cached. Raises LocalError."""
    version = subprocess.run([containerd, "--version"], capture_output=True, text=True, check=True, timeout=10).stdout
    archives = sorted(str(image.archive_path) for image in images)
    entry = cache_dir() / "stores" / cache_key([_FORMAT, version.encode(), *(path.encode() for path in archives)])

    def make(work_dir: Path) -> None:
        with progress.step(f"Unpacking {len(images)} images"):
            _import_all(images, containerd, cgroups, work_dir)
            (work_dir / "var/lib/containerd").rename(work_dir / entry.name)

    make_once(entry, make, on_wait=lambda: progress.log("Another process is unpacking the images; waiting for it"))
    return Store(entry)


def _import_all(images: Sequence[Image], containerd: Path, cgroups: CgroupTree, work_dir: Path) -> None:
    machine = Machine("store", work_dir / "machine", cgroups)
    config = work_dir / "containerd.toml"
    config.write_text(
        f'version = 2\nroot = "{CONTAINERD_ROOT}"\nstate = "/run/containerd"\noom_score = 0\n'
        'disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]\n'
        f'[grpc]\naddress = "{CONTAINERD_SOCKET}"\n'
    )
    keep = (str(work_dir),)
    spec = Spec("store", covers={"/var": str(work_dir / "var")}, keep=keep, folders=("/run/containerd", "/run/tmp"))
    machine.start(spec, [containerd_service(containerd, config)])
    try:
        socket = machine.path(CONTAINERD_SOCKET)
        for image in images:
            _import(image, socket)
        machine.shut_down()
    finally:
        machine.kill()


def _import(image: Image, socket: Path) -> None:
    # containerd may not be listening yet; ctr waits for up to the connect timeout.
    ctr = ["ctr", "--address", str(socket), "--connect-timeout", "20s", "--namespace", "k8s.io"]
    # Without --platform, ctr also imports compatible platforms (386 on amd64). The index of a pulled image lists them,
    # but its archive does not contain them.
    platform_option = ["--platform", f"linux/{platform.machine()}"]
    try:
        result = subprocess.run(
            [*ctr, "images", "import", *platform_option, str(image.archive_path)],
            capture_output=True,
            text=True,
            timeout=_IMPORT_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise LocalError(f"importing image {image.name} timed out after {_IMPORT_TIMEOUT_S} s") from error
    if result.returncode:
        raise LocalError(f"cannot import image {image.name} from {image.archive_path}", cause=result.stderr.strip())


def _link_or_copy(source: Path, target: Path) -> None:
    try:
        os.link(source, target)
    except OSError:  # The state and cache directories are on different filesystems.
        shutil.copyfile(source, target)
