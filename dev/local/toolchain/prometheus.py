"""Prometheus and promtool, for the monitoring tests of `make test-full`.

They are unpacked from Debian's packages into the cache on first use. That installs no service on the host.
"""

import subprocess
from pathlib import Path

from ..cache import make_once
from ..errors import BuildError
from ..paths import cache_dir
from .host_tools import ToolRequirement, find_all

PROGRAMS = ("prometheus", "promtool")
_TIMEOUT_S = 600


def ensure() -> dict[str, Path]:
    """Return the paths of `PROGRAMS` by name: the host's, or the cached ones. Idempotent. Raises BuildError."""
    if on_host := find_all(ToolRequirement(program, ("--version",), (2, 31), (4,)) for program in PROGRAMS):
        return on_host
    entry = cache_dir() / "prometheus" / "debian"
    make_once(entry, lambda work_dir: _unpack(work_dir, work_dir / entry.name))
    return {program: entry / "usr" / "bin" / program for program in PROGRAMS}


def _unpack(work_dir: Path, target: Path) -> None:
    # Depending on the release, promtool is part of the package `prometheus` or has its own.
    for program in PROGRAMS:
        if (target / "usr" / "bin" / program).exists():
            continue
        try:
            _run(work_dir, "apt-get", "download", program)
        except BuildError:  # The package lists may be missing or out of date.
            _run(work_dir, "apt-get", "update")
            _run(work_dir, "apt-get", "download", program)
        _run(work_dir, "dpkg-deb", "--extract", str(next(work_dir.glob(f"{program}_*.deb"))), str(target))


def _run(work_dir: Path, *command: str) -> None:
    try:
        subprocess.run(command, cwd=work_dir, check=True, capture_output=True, text=True, timeout=_TIMEOUT_S)
    except (OSError, subprocess.SubprocessError) as error:
        raise BuildError(
            f"cannot get Prometheus: `{' '.join(command)}` failed",
            cause=str(getattr(error, "stderr", "") or error).strip(),
            fix="put prometheus and promtool on PATH",
        ) from error
