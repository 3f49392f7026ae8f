"""The pip-installed `valkey_components` package, used by a program that has its own `components` package."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.package import CHECKOUT, install_package, isolated_python_path
from valkey_components.manifests.pod.code import server_code

PROGRAM = """
import asyncio

import pulumi
from pulumi.runtime import mocks


class Engine(mocks.Mocks):
    def new_resource(self, args):
        return args.name, dict(args.inputs)

    def call(self, args):
        return {}


asyncio.set_event_loop(asyncio.new_event_loop())
mocks.set_mocks(Engine())

import components  # this program's own
from valkey_components import ClusterArgs, ValkeyCluster
from valkey_components.manifests.pod.code import server_code

assert components.MINE
cluster = ValkeyCluster("sessions", ClusterArgs(persistence=False, shards=1, allow_few_shards=True, namespace="data"))
print(cluster._type)
print(server_code("sessions").digest)
print(ClusterArgs.__module__, ValkeyCluster.__module__)
"""


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("program")
    install_package(folder)
    (folder / "components").mkdir()
    (folder / "components" / "__init__.py").write_text("MINE = True\n")
    (folder / "program.py").write_text(PROGRAM)
    yield folder
    shutil.rmtree(folder)


def test_installed_package_works_in_another_program(program: Path) -> None:
    result = subprocess.run(
        [sys.executable, "program.py"],
        cwd=program,
        env={**os.environ, "PYTHONPATH": isolated_python_path(program / "site")},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    kind, digest, modules = result.stdout.splitlines()
    assert kind == "valkey:index:Cluster"
    assert digest == server_code("sessions").digest
    assert modules == "valkey_components.args.cluster valkey_components.cluster"


def test_installed_package_contains_all_source_files(program: Path) -> None:
    site = program / "site"
    installed = {path.name for path in site.iterdir() if path.is_dir() and not path.name.endswith(".dist-info")}
    assert installed == {"bin", "share", "valkey_components", "valkeyctl"}
    assert [path.name for path in (site / "bin").iterdir()] == ["valkeyctl"]
    assert [path.name for path in site.glob("*.dist-info/licenses/*")] == ["LICENSE"]
    for name in ("valkey_components", "valkeyctl"):
        sources = {
            path.relative_to(CHECKOUT / "components" / name)
            for path in (CHECKOUT / "components" / name).rglob("*")
            if path.suffix in {".py", ".sh", ".json", ".txt", ".typed"} and "__pycache__" not in path.parts
        }
        assert Path("py.typed") in sources
        missing = {str(path) for path in sources if not (site / name / path).exists()}
        assert missing == set()


@pytest.mark.parametrize("name", ["docs", "policies"])
def test_installed_package_contains_the_policy_pack_and_the_pages_that_messages_name(program: Path, name: str) -> None:
    def files(root: Path) -> set[Path]:
        found = (path.relative_to(root) for path in (root / name).rglob("*") if path.is_file())
        return {path for path in found if "__pycache__" not in path.parts}

    assert files(program / "site" / "share" / "valkey-pulumi") == files(CHECKOUT)
