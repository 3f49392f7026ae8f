"""Server binaries for the tests and the catalog of directives: each supported Valkey minor version, and one Redis.

A `valkey-server` in `LOCAL_VALKEY_BIN`, or else on PATH, serves for its own minor version. The others are Debian's and
conda-forge's builds. Each is fetched into the cache on first use, with its libraries, so it does not depend on the
host's release. Unpacking Debian's needs root, and installs no service on the host.
"""

import hashlib
import os
import subprocess
import urllib.request
from pathlib import Path

from .. import packages
from ..cache import make_once
from ..errors import BuildError
from ..images import rootfs
from ..images.recipes import VALKEY_SUITES, Debian
from ..paths import cache_dir
from ..progress import Progress
from . import conda, host_tools

#: The `version` of the server from which the tests import data.
REDIS = "redis-7.0"

# 8.0 is only in bookworm-backports.
_BACKPORT = "pool/main/v/valkey/valkey-tools_8.0.1+dfsg1-1~bpo12+1_amd64.deb"
_BACKPORT_SHA256 = "d2c2ea67642fa9571a07138b80ae52ebe566311c952aef25a39c1d5050697853"
_BACKPORT_LIBRARIES = Debian("bookworm", ("libatomic1", "libjemalloc2", "liblzf1", "libssl3", "libsystemd0"))
# Debian's server is a link to this program, which decides by its own name what to do.
_VALKEY_PROGRAM = "valkey-check-rdb"
_LAUNCHER = """#!/bin/sh
root=$(readlink -f "$0")
root=${{root%/bin/*}}
libraries="$root/lib/x86_64-linux-gnu:$root/usr/lib/x86_64-linux-gnu"
exec "$root/{loader}" --library-path "$libraries" --argv0 "$0" "$root/usr/bin/{program}" "$@"
"""
_SERVER = "bin/valkey-server"
_TIMEOUT_S = 120


def binary(version: str) -> Path:
    """Return the server of a Valkey minor version, such as "9.1", or of `REDIS`. Idempotent. Raises LocalError."""
    selected = host_tools.selected_valkey()
    if selected is not None and selected.minor == version:
        return selected.folder / "valkey-server"
    return _on_path(version) or fetched(version)


def fetched(version: str) -> Path:
    """Return the server in the cache, whatever is on PATH. Idempotent. Raises LocalError."""
    fetch = {"8.0": _unpack_backport, "9.0": _install_from_conda, REDIS: _unpack_redis}.get(version, _unpack_valkey)
    entry = cache_dir() / "servers" / version
    make_once(entry, lambda work_dir: fetch(work_dir / entry.name))
    return entry / _SERVER


def cli(version: str = "8.1") -> Path:
    """Return the valkey-cli that comes with the server of a minor version. Idempotent. Raises LocalError."""
    # Only the server of the backport has a launcher.
    return binary("8.1" if version == "8.0" else version).with_name("valkey-cli")


def _on_path(version: str) -> Path | None:
    """Return the `valkey-server` on PATH if it has this minor version, and `valkey-cli` is in the same directory."""
    if version == REDIS:
        return None
    major, minor = map(int, version.split("."))
    server = host_tools.find(
        host_tools.ToolRequirement("valkey-server", ("--version",), (major, minor), (major, minor + 1))
    )
    return server if server is not None and server.with_name("valkey-cli").exists() else None


def _unpack(source: Debian, root: Path) -> None:
    """Unpack Debian packages into `root`, whose name is the server's version."""
    if os.geteuid() != 0:
        raise BuildError(
            f"cannot install version {root.name} of the server for the tests",
            cause="PATH has no valkey-server and valkey-cli of that version, and only root can unpack Debian's",
            fix="put both on PATH, for example from the conda-forge package valkey-server, or run the tests as root",
        )
    progress = Progress()
    packages.ensure(progress, packages.UNPACKING)
    with progress.step(f"Unpacking version {root.name} of the server"):
        rootfs.unpack(source, root, log_name=f"server-{root.name}")


def _unpack_valkey(root: Path) -> None:
    """Unpack the packages of which the local cluster's image of that version is built."""
    if root.name not in VALKEY_SUITES:
        raise BuildError(
            f"no package has Valkey {root.name}",
            fix=f"set {host_tools.VALKEY_VARIABLE} to a directory with its valkey-server and valkey-cli",
        )
    _unpack(Debian(VALKEY_SUITES[root.name], ("valkey-tools",)), root)
    _add_launcher(root, _VALKEY_PROGRAM)
    _add_launcher(root, "valkey-cli", "bin/valkey-cli")


def _unpack_backport(root: Path) -> None:
    _unpack(_BACKPORT_LIBRARIES, root)
    url, package = f"{rootfs.mirror_of(root).rstrip('/')}/{_BACKPORT}", root.with_name("valkey-tools.deb")
    try:
        with urllib.request.urlopen(url, timeout=_TIMEOUT_S) as response:  # noqa: S310
            package.write_bytes(response.read())
    except OSError as error:
        raise BuildError(
            f"cannot download {url}", cause=str(error), fix="use a mirror with bookworm-backports"
        ) from error
    if hashlib.sha256(package.read_bytes()).hexdigest() != _BACKPORT_SHA256:
        raise BuildError(f"{url} has a wrong checksum", fix="use another Debian mirror")
    subprocess.run(["dpkg-deb", "--extract", package, root], check=True, timeout=_TIMEOUT_S)
    _add_launcher(root, _VALKEY_PROGRAM)


def _unpack_redis(root: Path) -> None:
    _unpack(Debian("bookworm", ("redis-server",)), root)
    _add_launcher(root, "redis-server")


def _add_launcher(root: Path, program: str, path: str = _SERVER) -> None:
    """Write a script that runs a program of the unpacked packages with their libraries, under the script's name."""
    loader = next(file for file in root.rglob("ld-linux-x86-64.so.2") if not file.is_symlink())
    launcher = root / path
    launcher.parent.mkdir(exist_ok=True)
    launcher.write_text(_LAUNCHER.format(loader=loader.relative_to(root), program=program))
    launcher.chmod(0o755)


def _install_from_conda(root: Path) -> None:
    # The server finds its libraries relative to itself, so the whole prefix is kept.
    if not conda.fetch(["valkey-server=9.0.3"], (), root.parent, root.parent):
        raise BuildError("cannot get Valkey 9.0 from conda-forge", fix="install micromamba, and check its connection")
    (root.parent / "packages").rename(root)
