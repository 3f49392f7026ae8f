"""Tests of the agent bundle: what changes its digest, what it contains, and that plain Python can run it."""

import ast
import io
import os
import shutil
import subprocess
import sys
import tomllib
import zipfile
from collections.abc import Iterator
from hashlib import sha256
from importlib.util import find_spec, resolve_name
from pathlib import Path
from unittest.mock import Mock

import pulumi
import pytest

import valkeyctl
from tests.support.budget import variants
from tests.support.bundle import agent_bundle
from valkeyctl.providers.bundle.archive import BUNDLE_FILE, JOB_BUNDLE_FILE, LIBRARIES, Bundle, build, bundle_content
from valkeyctl.providers.bundle.packing import MAX_BUNDLE_BYTES, compress

PACKAGE = Path(valkeyctl.__file__).parent


@pytest.fixture
def package(tmp_path: Path) -> Path:
    """A copy of the `valkeyctl` package that a test may edit."""
    return shutil.copytree(PACKAGE, tmp_path / "valkeyctl", ignore=shutil.ignore_patterns("__pycache__"))


def append(file: Path, text: str) -> None:
    file.write_bytes(file.read_bytes() + text.encode())


def original_file(path: str) -> Path:
    """Return the installed file that a path in the bundle came from."""
    spec = find_spec(path.partition("/")[0])
    assert spec is not None
    return Path(str(spec.origin)).parents[1] / path


def run_with_main(main: str, directory: Path, file: str = BUNDLE_FILE) -> subprocess.CompletedProcess[str]:
    """Run a bundle as the container does, with `main` added to its main module."""
    files = dict(agent_bundle(file).files)
    files[f"valkeyctl/{Path(file).stem}/main.py"] += main
    (directory / file).write_bytes(Bundle(files).content)
    command = [sys.executable, "-I", "-S", "-B", file]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=120, check=False)


def run_time_imports(node: ast.AST, package: str) -> Iterator[str]:
    """Yield the dotted names that a syntax tree imports outside of `if TYPE_CHECKING`."""
    if isinstance(node, ast.Import):
        yield from (alias.name for alias in node.names)
    elif isinstance(node, ast.ImportFrom):
        parent = resolve_name("." * node.level + (node.module or ""), package)
        yield from (parent, *(f"{parent}.{alias.name}" for alias in node.names))
    typing_only = isinstance(node, ast.If) and ast.unparse(node.test).endswith("TYPE_CHECKING")
    for child in node.orelse if typing_only else ast.iter_child_nodes(node):
        yield from run_time_imports(child, package)


@pytest.mark.slow
def test_paths_times_modes_and_line_endings_do_not_change_the_bundle(package: Path) -> None:
    for file in package.rglob("*.py"):
        file.write_bytes(file.read_bytes().replace(b"\n", b"\r\n"))
        os.utime(file, (1, 1))
        file.chmod(0o600)
    link = package.with_name("link")
    link.symlink_to(package)
    assert build(link).content == agent_bundle().content


def test_modules_that_the_agent_does_not_import_do_not_change_the_bundle(package: Path) -> None:
    for path in (
        "cli/main.py",
        "operations/apply/update.py",
        "cli/collect.py",
        "kube/ownership.py",
        "dataplane/cluster/pause.py",
    ):
        append(package / path, "CHANGED = True\n")
    (package / "agent" / "unused.py").write_text("CHANGED = True\n")
    assert build(package) == agent_bundle()


@pytest.mark.parametrize(
    "path",
    variants(
        ["agent/main.py", "kube/leases/reconcile.py", "dataplane/cluster/plan.py", "providers/bundle/launcher.py"],
        quick=["dataplane/cluster/plan.py"],
    ),
)
def test_code_that_the_agent_runs_changes_the_bundle(package: Path, path: str) -> None:
    append(package / path, "CHANGED = True\n")
    assert build(package) != agent_bundle()


@pytest.mark.parametrize(
    ("name", "cause"), [("valkey", f"valkey {LIBRARIES['valkey']} is installed"), ("absent", "absent is not installed")]
)
def test_a_library_in_another_version_is_refused(monkeypatch: pytest.MonkeyPatch, name: str, cause: str) -> None:
    monkeypatch.setitem(LIBRARIES, name, "99.0")
    with pytest.raises(pulumi.RunError, match=rf"cause: .*{cause}\n  fix: .*pip install {name}==99\.0"):
        build(PACKAGE)


def test_the_package_pins_the_bundled_libraries() -> None:
    project = tomllib.loads((PACKAGE.parents[1] / "pyproject.toml").read_text())["project"]
    assert {f"{name}=={version}" for name, version in LIBRARIES.items()} <= set(project["dependencies"])


def test_the_file_format_is_the_same_on_every_python() -> None:
    content = Bundle({"b.py": "x = 'é'", "a/__init__.py": ""}).content
    assert sha256(content).hexdigest() == "42a9318184e209ff3b3aa54869ce869762e502acfb8ee7783a9819ae10d3c1df"


def test_the_bundle_fits_into_a_config_map() -> None:
    # The API server accepts 1 MiB for the whole ConfigMap, which includes the scripts.
    assert len(compress(agent_bundle().content)) < 900 * 1024
    assert len(agent_bundle().content) < MAX_BUNDLE_BYTES


def test_the_bundle_is_a_zip_file_of_unmodified_sources() -> None:
    with zipfile.ZipFile(io.BytesIO(agent_bundle().content)) as archive:
        paths = set(archive.namelist()) - {"__main__.py", "NOTICES.txt", "urllib3/_version.py"}
        assert {path.partition("/")[0] for path in paths} == {"valkeyctl", *LIBRARIES}
        for path in paths:
            assert archive.read(path).decode() == original_file(path).read_text("utf-8"), path


@pytest.mark.slow
def test_every_module_that_a_bundled_module_imports_is_bundled() -> None:
    modules = {path: text for path, text in agent_bundle().files.items() if path.endswith(".py")}
    installed = {
        file.relative_to(directory.parent).as_posix()
        for directory in (original_file(name) for name in ("valkeyctl", *LIBRARIES))
        for file in directory.rglob("*.py")
    }
    for path, source in modules.items():
        for name in run_time_imports(ast.parse(source), path.rpartition("/")[0].replace("/", ".")):
            stem = name.replace(".", "/")
            assert {f"{stem}.py", f"{stem}/__init__.py"} & installed <= set(modules), f"{path} imports {name}"


@pytest.mark.parametrize("file", [BUNDLE_FILE, JOB_BUNDLE_FILE])
def test_every_module_imports_with_only_the_standard_library(tmp_path: Path, file: str) -> None:
    paths = [path for path in agent_bundle(file).files if path.startswith("valkeyctl/")]
    names = [path.removesuffix(".py").removesuffix("/__init__").replace("/", ".") for path in paths]
    main = f"""
def main():
    import importlib
    for name in {names!r}:
        print(importlib.import_module(name).__file__)
"""
    result = run_with_main(main, tmp_path, file)
    assert result.returncode == 0, result.stderr
    assert [line.partition(f"{file}/")[2] for line in result.stdout.splitlines()] == paths


@pytest.mark.slow
def test_a_module_is_compiled_once_and_tracebacks_quote_it(tmp_path: Path) -> None:
    main = """
def main():
    import sys, traceback
    sys.addaudithook(lambda event, args: event == "compile" and print(args[1]))
    from valkeyctl.agent.topology.cluster import ClusterAgent
    try:
        ClusterAgent(None, None)
    except AttributeError as error:
        frame = traceback.extract_tb(error.__traceback__)[1]
        sys.exit(f"{frame.lineno} {frame.line}")
"""
    result = run_with_main(main, tmp_path)
    assert result.stdout.count("agent/topology/cluster.py") == 1, result.stderr
    number, line = result.stderr.strip().split(" ", 1)
    assert (PACKAGE / "agent/topology/cluster.py").read_text().splitlines()[int(number) - 1].strip() == line


def test_cache_is_used_only_while_it_matches_the_sources(package: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    builds = [Mock(content=content) for content in (b"first\n", b"edited", b"repaired", b"uncached")]
    monkeypatch.setattr("valkeyctl.providers.bundle.archive.build", Mock(side_effect=builds))
    cached = package / "__pycache__" / BUNDLE_FILE

    def in_new_process() -> bytes:
        return bundle_content.__wrapped__(BUNDLE_FILE, package)

    assert in_new_process() == in_new_process() == b"first\n"
    append(package / "agent" / "main.py", "CHANGED = True\n")
    assert in_new_process() == b"edited"
    cached.write_bytes(cached.read_bytes()[:-1])
    assert in_new_process() == in_new_process() == b"repaired"
    cached.unlink()
    cached.mkdir()
    assert in_new_process() == b"uncached"
