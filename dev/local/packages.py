"""Debian packages that the local cluster needs: the container runtime, and network and root filesystem tools.

A requirement is met if its programs are found, however they were installed. Missing packages are installed with
apt-get. Their system services are neither started nor left enabled, because the cluster runs its own instances.
"""

import os
import shutil
import subprocess
from collections.abc import Generator, Iterable, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from .errors import PackagesMissingError
from .progress import Progress

SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
DEBIAN_KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
_CNI_FOLDERS = (Path("/usr/lib/cni"), Path("/opt/cni/bin"), Path("/usr/libexec/cni"))
_CNI_PLUGINS = ("host-local", "loopback", "portmap", "ptp")
_POLICY_RC_D = Path("/usr/sbin/policy-rc.d")
_POLICY_MARKER = "# made by the local platform for the time of an installation"
_INSTALL_TIMEOUT_S = 900


@dataclass(frozen=True)
class Requirement:
    """A Debian package, the programs that show it is installed, and the systemd services that it ships."""

    package: str
    programs: tuple[str, ...]
    services: tuple[str, ...] = ()
    apt_file: Path | None = None
    """The file that shows that a package without programs is installed. A host without APT does not need it."""


UNPACKING = (
    Requirement("debian-archive-keyring", (), apt_file=DEBIAN_KEYRING),
    Requirement("mmdebstrap", ("mmdebstrap",)),
)
"""The packages that unpack an image or a server. `make test` needs no others."""
REQUIREMENTS = (
    *UNPACKING,
    Requirement("conntrack", ("conntrack",)),
    Requirement("containerd", ("containerd", "containerd-shim-runc-v2", "ctr"), services=("containerd",)),
    Requirement("containernetworking-plugins", ()),  # Not on PATH; see cni_folder().
    Requirement("ethtool", ("ethtool",)),
    Requirement("iproute2", ("ip",)),
    Requirement("ipset", ("ipset",)),
    Requirement("iptables", ("iptables", "iptables-save")),
    Requirement("kmod", ("modprobe",)),
    Requirement("mount", ("mount",)),
    Requirement("procps", ("sysctl",)),
    Requirement("runc", ("runc",)),
    Requirement("socat", ("socat",)),
    Requirement("util-linux", ("nsenter", "unshare")),
)


def ensure(progress: Progress, requirements: Sequence[Requirement] = REQUIREMENTS) -> None:
    """Install the missing packages. Idempotent; takes milliseconds if none is missing.

    Raises PackagesMissingError if apt-get is unavailable or fails, or if this process is not root.
    """
    _remove_leftover_policy()
    absent = missing(requirements)
    if not absent:
        return
    names = [requirement.package for requirement in absent]
    command = f"apt-get install --no-install-recommends {' '.join(names)}"
    if shutil.which("apt-get") is None:
        raise PackagesMissingError(
            "required packages are missing",
            cause="this host has no apt-get to install them",
            fix=f"install the equivalents of these Debian packages: {', '.join(names)}",
        )
    if os.geteuid() != 0:
        raise PackagesMissingError(
            "required packages are missing", cause="only root can install them", fix=f"run `sudo {command}`"
        )
    with progress.step(f"Installing {len(names)} Debian packages: {', '.join(names)}"):
        _install(names)
    if still_missing := missing(requirements):
        raise PackagesMissingError(
            f"required packages are still missing: {', '.join(item.package for item in still_missing)}",
            cause=f"`{command}` succeeded, but their programs were not found",
            fix="reinstall them with `apt-get install --reinstall`, or add their programs to PATH",
        )


def missing(requirements: Iterable[Requirement] = REQUIREMENTS) -> list[Requirement]:
    """Return the requirements that this host does not meet, in the given order."""
    return [requirement for requirement in requirements if not _is_met(requirement)]


def cni_folder() -> Path | None:
    """Return the directory that has all required CNI plugins (containerd's `bin_dir`), or None."""
    for folder in _CNI_FOLDERS:
        if all(os.access(folder / plugin, os.X_OK) for plugin in _CNI_PLUGINS):
            return folder
    return None


def _is_met(requirement: Requirement) -> bool:
    if requirement.apt_file:
        return requirement.apt_file.exists() or shutil.which("apt-get") is None
    if not requirement.programs:
        return cni_folder() is not None
    path = f"{os.environ.get('PATH', '')}:{SYSTEM_PATH}"
    return all(shutil.which(program, path=path) for program in requirement.programs)


def _install(names: list[str]) -> None:
    services = [service for item in REQUIREMENTS if item.package in names for service in item.services]
    arguments = ["install", "--yes", "--no-install-recommends", *names]
    with _suppress_service_start():
        if _apt(arguments).returncode != 0:
            # The package lists may be missing or out of date.
            updated = _apt(["update"])
            installed = _apt(arguments)
            if installed.returncode != 0:
                reason = installed.stdout if updated.returncode == 0 else updated.stdout + installed.stdout
                raise PackagesMissingError(f"`apt-get {' '.join(arguments)}` failed", cause=_tail(reason))
    if shutil.which("systemctl"):
        for service in services:
            subprocess.run(["systemctl", "disable", "--quiet", service], check=False, capture_output=True)


def _apt(arguments: list[str]) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C.UTF-8"}
    try:
        return subprocess.run(
            ["apt-get", "-o", "DPkg::Lock::Timeout=120", *arguments],
            check=False,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=_INSTALL_TIMEOUT_S,
        )
    except subprocess.TimeoutExpired as error:
        raise PackagesMissingError(
            f"`apt-get {' '.join(arguments)}` timed out after {_INSTALL_TIMEOUT_S} s",
            fix="check the connection to the package mirror and run the command again",
        ) from error


@contextmanager
def _suppress_service_start() -> Generator[None]:
    """Keep Debian from starting newly installed services, with a temporary policy-rc.d that exits with 101."""
    if _POLICY_RC_D.exists():
        yield  # Leave the host's own policy in place.
        return
    _POLICY_RC_D.write_text(f"#!/bin/sh\n{_POLICY_MARKER}\nexit 101\n")
    _POLICY_RC_D.chmod(0o755)
    try:
        yield
    finally:
        _POLICY_RC_D.unlink(missing_ok=True)


def _remove_leftover_policy() -> None:
    """Remove a policy-rc.d left by a killed installation. It would block every later service start by dpkg."""
    if os.geteuid() == 0 and _POLICY_RC_D.is_file() and _POLICY_MARKER in _POLICY_RC_D.read_text(errors="replace"):
        _POLICY_RC_D.unlink(missing_ok=True)


def _tail(text: str, lines: int = 15) -> str:
    return "\n".join(text.strip().splitlines()[-lines:])
