"""Fixtures that install the pinned client libraries, and start servers with the built-in ACL rules."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.clients.deployment import Deployment
from tests.dataplane.servers import VERSIONS

HERE = Path(__file__).parent
INSTALL_TIMEOUT_S = 280


def _install(*command: str | Path, cwd: Path) -> None:
    result = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=INSTALL_TIMEOUT_S, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.fixture(scope="session")
def valkey_py() -> list[str | Path]:
    """Return the command of the valkey-py check, which uses the version that the project itself pins."""
    return [sys.executable, HERE / "python" / "check_valkey_py.py"]


@pytest.fixture(scope="session")
def valkey_glide(tmp_path_factory: pytest.TempPathFactory) -> list[str | Path]:
    """Return the command of the valkey-glide check. It has its own directory, because it pins another protobuf."""
    target = tmp_path_factory.mktemp("glide")
    install = ("pip", "install", "--python", sys.executable, "--require-hashes", "--target", target)
    _install(sys.executable, "-m", "uv", *install, "-r", "requirements.txt", cwd=HERE / "python")
    return ["env", f"PYTHONPATH={target}", sys.executable, "-S", HERE / "python" / "check_valkey_glide.py"]


@pytest.fixture(scope="session")
def ioredis_with_bullmq(tmp_path_factory: pytest.TempPathFactory) -> list[str | Path]:
    """Return the command of the ioredis and BullMQ check."""
    folder = shutil.copytree(HERE / "node", tmp_path_factory.mktemp("node") / "check")
    _install("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", cwd=folder)
    return ["node", folder / "check.js"]


@pytest.fixture(scope="session")
def go_redis(tmp_path_factory: pytest.TempPathFactory) -> list[str | Path]:
    """Return the command of the go-redis check."""
    program = tmp_path_factory.mktemp("go") / "check"
    _install("go", "build", "-buildvcs=false", "-o", program, cwd=HERE / "go")
    return [program]


@pytest.fixture(scope="module", params=VERSIONS)
def deployment(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    with Deployment(request.param, tmp_path_factory.mktemp("servers")) as started:
        started.start()
        yield started
