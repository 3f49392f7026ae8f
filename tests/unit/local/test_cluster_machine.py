"""Identification of a machine's init process, and of the cgroups that it may remove."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from dev.local.cluster.cgroups import CgroupTree, mount_points
from dev.local.cluster.machine import Machine
from tests.support.timeouts import wait_until


def _boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def _start_time(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19])


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine("node1", tmp_path, CgroupTree("valkey-local-test-unused"))


@pytest.mark.parametrize("change", [{"started": 1}, {"boot": "another"}, {"pid": 4_000_000}])
def test_stale_pid_file_is_ignored(machine: Machine, change: dict[str, object]) -> None:
    pid = os.getpid()
    content = {"pid": pid, "started": _start_time(pid), "boot": _boot_id()} | change
    (machine.folder / "pid").write_text(json.dumps(content))
    assert machine.pid() is None


@pytest.mark.parametrize("text", ["", "half a li", "{}", "[]"])
def test_corrupt_pid_file_is_ignored(machine: Machine, text: str) -> None:
    (machine.folder / "pid").write_text(text)
    assert machine.pid() is None


def test_zombie_init_process_counts_as_not_running(machine: Machine) -> None:
    with subprocess.Popen(["sleep", "60"]) as process:
        pid = process.pid
        (machine.folder / "pid").write_text(json.dumps({"pid": pid, "started": _start_time(pid), "boot": _boot_id()}))
        assert machine.pid() == pid
        process.kill()
        # The process has not been reaped yet, so it is a zombie.
        wait_until(lambda: machine.pid() is None)


def test_cgroup_mount_points_are_parsed_from_mountinfo() -> None:
    mountinfo = (
        "30 24 0:26 / /sys/fs/cgroup/cpu rw shared:9 - cgroup cgroup rw,cpu\n"
        "31 24 0:27 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,name=systemd\n"
        "32 24 0:28 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n"
        "33 24 0:29 / /somewhere/else rw - cgroup cgroup rw,memory\n"
        "34 24 0:30 / /sys rw - sysfs sysfs rw\n"
    )
    assert [path.name for path in mount_points(mountinfo)] == ["cpu", "systemd", "unified"]
