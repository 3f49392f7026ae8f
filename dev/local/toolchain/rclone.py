"""rclone, which the backup tests use as the S3 client and as the S3 server.

Debian's release is too old for `rclone serve s3`. The binary comes from conda-forge, or is compiled if the host has no
micromamba. Both are static, so the same file runs on the host and in the local rclone image.
"""

import os
import subprocess
from pathlib import Path

from ..cache import make_once
from ..errors import BuildError
from ..paths import cache_dir
from ..progress import Progress
from . import conda, golang

VERSION = "1.73.3"
"""The latest release on conda-forge. The default `rcloneImage` is newer."""
_PACKAGE = f"rclone=={VERSION}[sha256=62d4238a154f04d6c925a80912dc4c7622e7366c8395f6ed819466c99c778dd1]"
_BUILD_TIMEOUT_S = 1800


def ensure(progress: Progress | None = None) -> Path:
    """Return the path of the cached binary. Idempotent. Raises BuildError."""
    entry = cache_dir() / "rclone" / VERSION
    make_once(entry, lambda work_dir: _install(work_dir / entry.name, work_dir, progress or Progress()))
    return entry / "rclone"


def _install(target: Path, work_dir: Path, progress: Progress) -> None:
    target.mkdir()
    if conda.fetch([_PACKAGE], ["rclone"], target, work_dir):
        return
    go = golang.find(progress)
    command = [str(go.command), "install", "-trimpath", f"github.com/rclone/rclone@v{VERSION}"]
    environment = {**os.environ, "CGO_ENABLED": "0", "GOBIN": str(target)}
    try:
        with progress.step(f"Building rclone {VERSION}"):
            subprocess.run(
                command, env=environment, check=True, capture_output=True, text=True, timeout=_BUILD_TIMEOUT_S
            )
    except (OSError, subprocess.SubprocessError) as error:
        raise BuildError(
            f"cannot build rclone {VERSION}",
            cause=str(getattr(error, "stderr", "") or error).strip()[-1000:],
            fix="install micromamba, which downloads a prebuilt rclone",
        ) from error
