"""The init process (PID 1) of a machine: sets up its namespaces, then supervises its services.

Run as `python -I -S init/__main__.py FOLDER`. It uses only the standard library, because it runs for the lifetime of
the machine. It reads two files in FOLDER:

    machine.json    cgroups, mounts and sysctls; read once (namespaces.py)
    services.json   the services to run; reloaded on SIGHUP (supervise.py)

It writes `status.json`, `log/` and `pid`. The `pid` file holds the host PID, start time and boot ID, which together
guard against PID reuse. The script exits with 0 once the init process is ready to start services. Otherwise it prints
the cause and exits with 1.
"""

import json
import os
import sys
from pathlib import Path
from typing import Any, NoReturn

sys.path.insert(0, str(Path(__file__).resolve().parents[4]))

from dev.local.cluster.init import namespaces, supervise  # Needs the sys.path entry above.

_GO = b"!"
_READY = b"ready"


def main(folder: Path) -> None:
    machine = json.loads((folder / "machine.json").read_text())
    for procs in machine["cgroup_procs"]:
        Path(procs).write_text("0")
    os.setsid()
    namespaces.unshare()
    status_r, status_w = os.pipe()  # The child reports readiness or an error.
    go_r, go_w = os.pipe()  # The child waits until its PID is recorded, and exits if the parent dies first.
    child = os.fork()
    if child == 0:
        os.close(status_r)
        os.close(go_w)
        _run_init(folder, machine, go_r, status_w)
    os.close(status_w)
    os.close(go_r)
    supervise.write_atomic(
        folder / "pid", json.dumps({"pid": child, "started": _start_time(child), "boot": _boot_id()})
    )
    os.write(go_w, _GO)
    with os.fdopen(status_r, "rb") as status_pipe:
        status = status_pipe.read()
    if status != _READY:
        sys.exit(status.decode(errors="replace") or "the init process exited during startup")


def _run_init(folder: Path, machine: dict[str, Any], go_r: int, status_w: int) -> NoReturn:
    try:
        if os.read(go_r, 1) != _GO:
            os._exit(1)
        log = os.open(folder / "log" / "machine.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        null = os.open(os.devnull, os.O_RDONLY)
        supervise.block_signals()
        namespaces.configure(machine)
        for source, target in ((null, 0), (log, 1), (log, 2)):
            os.dup2(source, target)
        supervisor = supervise.Supervisor(folder)
        os.write(status_w, _READY)
        os.close(status_w)
    except BaseException as error:  # noqa: BLE001  # Report every failure to the waiting parent.
        os.write(status_w, f"{error}".encode())
        os._exit(1)
    try:
        supervisor.run()
    except BaseException as error:  # noqa: BLE001  # The parent has exited, so only the log is left.
        print(f"init process failed: {error!r}", flush=True)
    os._exit(0)


def _start_time(pid: int) -> int:
    """Return a process's start time in clock ticks since boot."""
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19])


def _boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]))
    except OSError as failure:
        sys.exit(str(failure))
