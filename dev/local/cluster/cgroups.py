"""The cgroups of a cluster's machines, on cgroup v1 and v2 hosts.

    <cluster>/<machine>/system      the machine's init process and services
    <cluster>/<machine>/kubepods    Pods, managed by the kubelet

Cgroup membership identifies exactly the processes that belong to the cluster.
"""

import contextlib
import errno
import os
import signal
import time
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from ..errors import LocalError

ROOT = Path("/sys/fs/cgroup")
_CPU_SHARE = 10
"""CPU weight of the whole cluster, as a multiple of the default, so that a busy host does not starve it."""


@dataclass(frozen=True)
class CgroupTree:
    """The cgroups of one cluster, in every hierarchy of the host.

    Methods with an optional `machine` act on the whole cluster if it is None.
    """

    cluster: str

    @cached_property
    def unified(self) -> bool:
        """Whether the host uses only cgroup v2."""
        return (ROOT / "cgroup.controllers").exists()

    @cached_property
    def hierarchies(self) -> tuple[Path, ...]:
        if self.unified:
            return (ROOT,)
        return tuple(sorted(set(mount_points(Path("/proc/self/mountinfo").read_text()))))

    def create(self, machine: str) -> tuple[Path, ...]:
        """Create a machine's `system` cgroups and return their `cgroup.procs` files. Idempotent. Raises LocalError."""
        if not self.hierarchies:
            raise LocalError(
                f"no cgroup hierarchy is mounted under {ROOT}",
                fix="mount the cgroup filesystem; the nodes need it to run containers",
            )
        for hierarchy in self.hierarchies:
            path = hierarchy
            for part in (self.cluster, machine, "system"):
                if self.unified:
                    _enable_subtree_controllers(path)
                path = path / part
                try:
                    path.mkdir(exist_ok=True)
                except OSError as error:
                    raise LocalError(f"cannot create cgroup {path}", cause=str(error), fix=_fix_for(error)) from error
                _inherit_cpuset(path)
            # Only the cluster's root gets extra weight. Raising the weight of `system` would stall Valkey servers for
            # about 100 ms whenever a Pod starts on the same node.
            _set_cpu_weight(hierarchy / self.cluster, _CPU_SHARE)
        return tuple(hierarchy / self.cluster / machine / "system" / "cgroup.procs" for hierarchy in self.hierarchies)

    def processes(self, machine: str | None = None) -> set[int]:
        """Return the host PIDs of all processes in the cgroups."""
        found: set[int] = set()
        for root in self._roots(machine):
            for folder in _depth_first(root):
                with contextlib.suppress(OSError):
                    found |= {int(pid) for pid in (folder / "cgroup.procs").read_text().split()}
        return found

    def kill(self, machine: str | None = None, *, deadline_s: float = 90.0) -> None:
        """Send SIGKILL to all processes in the cgroups. Raises LocalError if any remains after `deadline_s` seconds."""
        self.thaw(machine)
        deadline = time.monotonic() + deadline_s
        while remaining := self.processes(machine):
            if time.monotonic() > deadline:
                raise LocalError(
                    f"processes {sorted(remaining)} did not exit after SIGKILL",
                    fix="find out what blocks them with `ps -e -o pid,stat,wchan,args`",
                )
            for pid in remaining:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            time.sleep(0.02)

    def freeze(self, machine: str) -> None:
        """Suspend all processes of the machine until it is thawed or killed."""
        for root in self._roots(machine):
            if self.unified:
                (root / "cgroup.freeze").write_text("1")
            elif (root / "freezer.state").exists():
                (root / "freezer.state").write_text("FROZEN")

    def thaw(self, machine: str | None = None) -> None:
        """Resume frozen processes. Idempotent."""
        for root in self._roots(machine):
            for folder in _depth_first(root):
                for name, text in (("freezer.state", "THAWED"), ("cgroup.freeze", "0")):
                    with contextlib.suppress(OSError):
                        if (folder / name).exists():
                            (folder / name).write_text(text)

    def remove(self, machine: str | None = None, *, deadline_s: float = 30.0) -> None:
        """Remove the cgroups, which must be empty. Idempotent. Raises LocalError after `deadline_s` seconds."""
        deadline = time.monotonic() + deadline_s
        for root in self._roots(machine):
            for folder in _depth_first(root):
                while folder.exists():
                    try:
                        folder.rmdir()
                    except OSError as error:  # A process that just exited may still count as a member.
                        if time.monotonic() > deadline:
                            raise LocalError(f"cannot remove cgroup {folder}", cause=str(error)) from error
                        time.sleep(0.02)

    def prune(self) -> None:
        """Remove the cluster's root cgroup if it contains no machine."""
        for root in self._roots(None):
            with contextlib.suppress(OSError):
                root.rmdir()

    def exists(self) -> bool:
        return any(True for _ in self._roots(None))

    def _roots(self, machine: str | None) -> Iterator[Path]:
        for hierarchy in self.hierarchies:
            root = hierarchy / self.cluster / (machine or "")
            if root.is_dir():
                yield root


def _set_cpu_weight(group: Path, share: int) -> None:
    """Set the CPU weight to `share` times the default, if this hierarchy has the cpu controller."""
    for name, weight in (("cpu.shares", 1024 * share), ("cpu.weight", 100 * share)):
        if (group / name).exists():
            (group / name).write_text(str(weight))


def mount_points(mountinfo: str) -> Iterator[Path]:
    """Yield the cgroup mount points below `ROOT` from the text of /proc/self/mountinfo.

    This includes the v2 hierarchy of a hybrid host. It has no controllers, but runc creates cgroups in it too.
    """
    for line in mountinfo.splitlines():
        before, _, after = line.partition(" - ")
        if after.split()[0] in ("cgroup", "cgroup2") and before.split()[4].startswith(f"{ROOT}/"):
            yield Path(before.split()[4])


def _depth_first(root: Path) -> Iterator[Path]:
    """Yield the directory and all its subdirectories, children before parents."""
    for folder, _, _ in os.walk(root, topdown=False):
        yield Path(folder)


def _inherit_cpuset(group: Path) -> None:
    """Copy the parent's cpuset. A new v1 cgroup has no CPUs or memory nodes, and accepts no process until it does."""
    if (group / "cgroup.controllers").exists():
        return
    for name in ("cpuset.cpus", "cpuset.mems"):
        file = group / name
        if file.exists() and not file.read_text().strip():
            file.write_text((group.parent / name).read_text())


def _enable_subtree_controllers(group: Path) -> None:
    """Enable the controllers that the kubelet uses for the children of a v2 cgroup."""
    control = group / "cgroup.subtree_control"
    disabled = set((group / "cgroup.controllers").read_text().split()) - set(control.read_text().split())
    for controller in sorted(disabled & {"cpu", "cpuset", "io", "memory", "pids", "hugetlb"}):
        try:
            control.write_text(f"+{controller}")
        except OSError as error:
            raise LocalError(
                f"cannot enable the {controller} controller in {control}", cause=str(error), fix=_fix_for(error)
            ) from error


def _fix_for(error: OSError) -> str:
    """Return advice for a failed cgroup write, which usually means that this process runs in a container.

    EBUSY occurs even in a privileged container: a v2 cgroup that contains processes cannot enable controllers for its
    children.
    """
    if error.errno != errno.EBUSY:
        return "if this is a container, start it with --privileged"
    return (
        f"if this is a container, first move its processes to a child cgroup:\nmkdir -p {ROOT}/init; "
        f"for p in $(cat {ROOT}/cgroup.procs); do echo $p >{ROOT}/init/cgroup.procs; done"
    )
