"""Redis 7.0, from which the tests of `bootstrap` import data.

It is unpacked from Debian 12 with its libraries on first use, so the version does not depend on the host's release.
That installs no service on the host.
"""

from pathlib import Path

from .. import packages
from ..cache import make_once
from ..images import rootfs
from ..images.recipes import Debian
from ..paths import cache_dir
from ..progress import Progress

_SOURCE = Debian("bookworm", ("redis-server",))
_LAUNCHER = """#!/bin/sh
root=$(dirname "$0")
libraries="$root/lib/x86_64-linux-gnu:$root/usr/lib/x86_64-linux-gnu"
exec "$root/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2" --library-path "$libraries" "$root/usr/bin/redis-server" "$@"
"""


def ensure() -> Path:
    """Return the path of a program that runs redis-server. Idempotent; the first call needs root. Raises BuildError."""
    entry = cache_dir() / "redis" / _SOURCE.suite
    make_once(entry, lambda work_dir: _unpack(work_dir / entry.name))
    return entry / "redis-server"


def _unpack(root: Path) -> None:
    packages.ensure(Progress())
    rootfs.unpack(_SOURCE, root, log_name="redis")
    launcher = root / "redis-server"
    launcher.write_text(_LAUNCHER)
    launcher.chmod(0o755)
