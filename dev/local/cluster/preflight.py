"""Host checks that run before a cluster is created. The same problems are much harder to diagnose later."""

import ctypes
import os
import subprocess
import tempfile
from pathlib import Path

from ..errors import LocalError
from .cgroups import CgroupTree

_INOTIFY_INSTANCES = 32
"""Inotify instances that one cluster needs: 28, plus headroom for short-lived processes."""
_INOTIFY_LIMIT = Path("/proc/sys/fs/inotify/max_user_instances")
_IN_CLOEXEC = os.O_CLOEXEC
_KERNEL_LOG = Path("/dev/kmsg")
_OVERLAY_DIRS = ("lower", "upper", "work", "merged")


def check_inotify(instances: int = _INOTIFY_INSTANCES) -> None:
    """Raise LocalError if this user cannot create the given number of inotify instances."""
    free = _free_inotify_instances(instances)
    if free < instances:
        raise LocalError(
            "not enough inotify instances for a cluster",
            cause=f"it needs about {instances}, and this user has {free} left "
            f"(fs.inotify.max_user_instances is {_INOTIFY_LIMIT.read_text().strip()})",
            fix="stop processes that use them, such as another local cluster, "
            "or run `sysctl -w fs.inotify.max_user_instances=1024`",
        )


def check_privileges(cgroups: CgroupTree, folder: Path) -> None:
    """Raise LocalError if cgroups, /dev/kmsg, namespaces or overlayfs are unavailable, as in most containers.

    Call this before the long tool build. `folder` must be on the filesystem that will hold the images.
    """
    try:
        cgroups.create("probe")
    finally:
        cgroups.remove("probe")
        cgroups.prune()
    try:
        os.close(os.open(_KERNEL_LOG, os.O_RDONLY))
    except OSError as error:
        raise LocalError(
            f"cannot open {_KERNEL_LOG}, which the kubelet needs",
            cause=str(error),
            fix="if this is a container, start it with --privileged",
        ) from error
    with tempfile.TemporaryDirectory(prefix=".probe-", dir=folder) as probe_dir:
        for name in _OVERLAY_DIRS:
            Path(probe_dir, name).mkdir()
        # The mount is private to the new namespace and disappears when the command exits.
        mount = ["mount", "-t", "overlay", "overlay", "-o", "lowerdir=lower,upperdir=upper,workdir=work", "merged"]
        result = subprocess.run(
            ["unshare", "-mnpiuf", *mount], cwd=probe_dir, capture_output=True, text=True, check=False, timeout=30
        )
    if result.returncode:
        raise LocalError(
            f"cannot mount an overlay filesystem in {folder}",
            cause=result.stderr.strip(),
            fix="if this is a container, start it with --privileged and a volume, "
            "and set XDG_CACHE_HOME and XDG_STATE_HOME to directories in the volume",
        )


def _free_inotify_instances(limit: int) -> int:
    """Count the inotify instances that this user can still create, up to `limit`."""
    libc = ctypes.CDLL(None, use_errno=True)
    fds: list[int] = []
    try:
        while len(fds) < limit:
            fd = libc.inotify_init1(_IN_CLOEXEC)
            if fd < 0:
                break
            fds.append(fd)
        return len(fds)
    finally:
        for fd in fds:
            os.close(fd)
