"""The files of another Git revision, as the baseline of a benchmark."""

import subprocess
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.harness.environment import CHECKOUT


@contextmanager
def checkout(revision: str) -> Generator[Path]:
    """Provide a temporary folder with the files of `revision`. Exits with a message if Git does not have it."""
    archive = subprocess.run(["git", "archive", revision], cwd=CHECKOUT, capture_output=True, check=False)
    if archive.returncode:
        raise SystemExit(
            f"error: cannot read revision {revision}\n"
            f"  cause: {archive.stderr.decode().strip()}\n"
            "  fix:   name a commit of this repository; in a shallow clone, run `git fetch --unshallow`"
        )
    with tempfile.TemporaryDirectory(prefix="valkey-revision-") as folder:
        subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
        yield Path(folder)
