"""Identification of a machine's init process, and the service supervisor."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict
from pathlib import Path

import pytest

from local.cluster.cgroups import CgroupTree, mount_points
from local.cluster.init.supervise import write_atomic
from local.cluster.machine import Machine, Service

CHECKOUT = Path(__file__).resolve().parents[3]
SUPERVISOR = """
import sys
from pathlib import Path
from local.cluster.init import supervise
supervise.block_signals()
supervise.Supervisor(Path(sys.argv[1])).run()
"""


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
        _eventually(lambda: machine.pid() is None)


def test_cgroup_mount_points_are_parsed_from_mountinfo() -> None:
    mountinfo = (
        "30 24 0:26 / /sys/fs/cgroup/cpu rw shared:9 - cgroup cgroup rw,cpu\n"
        "31 24 0:27 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,name=systemd\n"
        "32 24 0:28 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n"
        "33 24 0:29 / /somewhere/else rw - cgroup cgroup rw,memory\n"
        "34 24 0:30 / /sys rw - sysfs sysfs rw\n"
    )
    assert [path.name for path in mount_points(mountinfo)] == ["cpu", "systemd", "unified"]


@pytest.fixture
def supervise(tmp_path: Path) -> Iterator[Callable[..., subprocess.Popen[bytes]]]:
    (tmp_path / "log").mkdir()
    started: list[subprocess.Popen[bytes]] = []

    def start(*services: Service) -> subprocess.Popen[bytes]:
        write_services(tmp_path, *services)
        process = subprocess.Popen([sys.executable, "-c", SUPERVISOR, str(tmp_path)], cwd=CHECKOUT)
        started.append(process)
        return process

    yield start
    for process in started:
        process.terminate()
        process.wait(timeout=20)


def write_services(folder: Path, *services: Service) -> None:
    write_atomic(folder / "services.json", json.dumps([asdict(service) for service in services]))


def _shell(name: str, script: str, needs: tuple[str, ...] = (), *, enabled: bool = True) -> Service:
    return Service(name, ("/bin/sh", "-c", script), needs, {"PATH": "/usr/bin:/bin"}, 1.0, enabled)


def _status(folder: Path, name: str) -> dict[str, int | None] | None:
    try:
        return json.loads((folder / "status.json").read_text())["services"].get(name)
    except FileNotFoundError:
        return None


def _pid(folder: Path, name: str) -> int:
    return (_status(folder, name) or {}).get("pid") or 0


def _eventually(condition: Callable[[], object], timeout_s: float = 15.0) -> None:
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline, "condition was not met before the timeout"
        time.sleep(0.02)


def test_service_waits_for_its_dependencies(tmp_path: Path, supervise: Callable[..., subprocess.Popen[bytes]]) -> None:
    socket_path = tmp_path / "socket"
    server = f"import socket,time; s=socket.socket(1); s.bind('{socket_path}'); s.listen(); time.sleep(60)"
    dependent = _shell("late", "exec sleep 60", (f"unix:{socket_path}",))
    supervise(dependent, _shell("early", f'sleep 0.5; exec {sys.executable} -S -c "{server}"'))
    _eventually(lambda: _pid(tmp_path, "early"))
    assert _pid(tmp_path, "late") == 0
    _eventually(lambda: _pid(tmp_path, "late"))
    assert socket_path.exists()


def test_service_that_ignores_sigterm_is_killed(
    tmp_path: Path, supervise: Callable[..., subprocess.Popen[bytes]]
) -> None:
    process = supervise(_shell("stubborn", "trap '' TERM; while :; do sleep 0.1; done"))
    _eventually(lambda: _pid(tmp_path, "stubborn"))
    pid = _pid(tmp_path, "stubborn")
    process.terminate()
    assert process.wait(timeout=20) == 0
    assert not Path(f"/proc/{pid}").exists()


def test_missing_executable_is_reported_in_the_status(
    tmp_path: Path, supervise: Callable[..., subprocess.Popen[bytes]]
) -> None:
    supervise(Service("absent", ("/no/such/program",)))
    _eventually(lambda: (_status(tmp_path, "absent") or {}).get("last_exit"))
    assert _pid(tmp_path, "absent") == 0
