"""The files and the Python environment of an earlier release, from which the tests upgrade."""

import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from dev.local.cache import cache_key, make_once
from dev.local.paths import builds_dir
from tests.e2e.harness.environment import CHECKOUT
from tests.releases import commits
from tests.support.package import create_venv

#: Debian's Python is older than ours, so an upgrade also reads state that another version of Python wrote.
OLD_PYTHON = "/usr/bin/python3"
#: `requires-python` of the releases that run on it, which are those before 0.9.
OLD_REQUIREMENT = ">=3.11"


@contextmanager
def checkout(revision: str) -> Generator[Path]:
    """Provide a temporary folder with the files and `.venv` of a revision or release. Exits if Git lacks it."""
    command = ["git", "archive", commits().get(revision, revision)]
    archive = subprocess.run(command, cwd=CHECKOUT, capture_output=True, check=False)
    if archive.returncode:
        raise SystemExit(
            f"error: cannot read revision {revision}\n"
            f"  cause: {archive.stderr.decode().strip()}\n"
            "  fix:   name a commit of this repository; in a shallow clone, run `git fetch --unshallow`"
        )
    with tempfile.TemporaryDirectory(prefix="valkey-revision-") as folder:
        subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
        Path(folder, ".venv").symlink_to(_environment(Path(folder)))
        yield Path(folder)


def _environment(release: Path) -> Path:
    """Return a cached virtual environment with a release's requirements. Its bundle needs their exact versions."""
    requirements = release / "requirements.txt"
    project = tomllib.loads((release / "pyproject.toml").read_text())["project"]
    python = OLD_PYTHON if project["requires-python"] == OLD_REQUIREMENT else sys.executable
    entry = builds_dir() / f"release-{cache_key([requirements.read_bytes()])}"
    options = ("--compile-bytecode", "--require-hashes", "--requirement", requirements)
    # The first releases do not list pip, which Pulumi runs.
    make_once(entry, lambda work_dir: create_venv(work_dir / entry.name, *options, base=python, with_pip=True))
    return entry
