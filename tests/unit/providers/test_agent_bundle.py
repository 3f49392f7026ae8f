"""Tests of the agent bundle: what changes its digest, what it contains, and that plain Python can run it."""

import ast
import os
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from hashlib import sha256
from importlib.util import find_spec, resolve_name
from pathlib import Path
from unittest.mock import Mock

import pulumi
import pytest

import valkeyctl
from valkeyctl.agent.bootstrap import MAIN_MODULE
from valkeyctl.providers.bundle.archive import (
    BUNDLE_FILE,
    JOB_BUNDLE_FILE,
    LIBRARIES,
    Bundle,
    agent_bundle,
    build,
    bundle_content,
)
from valkeyctl.providers.bundle.sources import strip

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


def run_with_main(main: str, directory: Path) -> subprocess.CompletedProcess[str]:
    """Run the bundle as the container does, with `main` as the source of the agent's main module."""
    bundle = agent_bundle()
    modules = {**bundle.modules, "valkeyctl/agent/main.py": main}
    (directory / BUNDLE_FILE).write_bytes(Bundle(bundle.loader, modules).content)
    command = [sys.executable, "-I", "-S", "-B", BUNDLE_FILE]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=120, check=False)


def normalized_ast(source: str | bytes) -> str:
    """Dump a module's syntax tree without `pass` and without statements that are only a string."""

    class Normalizer(ast.NodeTransformer):
        def visit_Expr(self, node: ast.Expr) -> ast.Expr | None:
            return None if isinstance(node.value, ast.Constant) and isinstance(node.value.value, str) else node

        def visit_Pass(self, _node: ast.Pass) -> None:
            return None

    return ast.dump(Normalizer().visit(ast.parse(source)))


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


def test_paths_times_modes_and_line_endings_do_not_change_the_bundle(package: Path) -> None:
    for file in package.rglob("*.py"):
        file.write_bytes(file.read_bytes().replace(b"\n", b"\r\n"))
        os.utime(file, (1, 1))
        file.chmod(0o600)
    link = package.with_name("link")
    link.symlink_to(package)
    assert build(link).content == agent_bundle().content


def test_docstrings_and_comments_do_not_change_the_bundle(package: Path) -> None:
    for file in package.rglob("*.py"):
        source = file.read_bytes().replace(b'\n    """', b'\n    # A new comment.\n\n    """Reworded. ', 1)
        file.write_bytes(b'"""A new\ndocstring."""\n' + source + b"# A new comment.\n")
    assert build(package) == agent_bundle()


def test_modules_that_the_agent_does_not_import_do_not_change_the_bundle(package: Path) -> None:
    for path in (
        "cli/main.py",
        "operations/update.py",
        "cli/collect.py",
        "kube/ownership.py",
        "dataplane/cluster/pause.py",
    ):
        append(package / path, "CHANGED = True\n")
    (package / "agent" / "unused.py").write_text("CHANGED = True\n")
    assert build(package) == agent_bundle()


@pytest.mark.parametrize(
    "path", ["agent/main.py", "kube/leases/reconcile.py", "dataplane/cluster/plan.py", "agent/bootstrap.py"]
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
    project = tomllib.loads((PACKAGE.parent / "pyproject.toml").read_text())["project"]
    assert {f"{name}=={version}" for name, version in LIBRARIES.items()} <= set(project["dependencies"])


def test_the_file_format_is_the_same_on_every_python() -> None:
    content = Bundle(b"pass", {"b.py": "x = 'é'", "a/__init__.py": ""}).content
    assert sha256(content).hexdigest() == "ec693126bacf751e4879d67b3c9b0aed6c7f5b913ddd8b904c73eb6f8965eeae"


def test_the_bundle_fits_into_a_config_map() -> None:
    # The API server accepts 1 MiB for the whole ConfigMap.
    assert len(agent_bundle().content) < 450 * 1024


def test_stripping_preserves_the_code_of_every_module() -> None:
    modules = {**agent_bundle().modules, **agent_bundle(JOB_BUNDLE_FILE).modules}
    del modules[f"{MAIN_MODULE}.py"]  # It is generated.
    for file in map(original_file, modules):
        assert normalized_ast(strip(file)) == normalized_ast(file.read_bytes()), file


def test_every_module_that_a_bundled_module_imports_is_bundled() -> None:
    modules = agent_bundle().modules
    installed = {
        file.relative_to(directory.parent).as_posix()
        for directory in (original_file(name) for name in ("valkeyctl", *LIBRARIES))
        for file in directory.rglob("*.py")
    }
    for path, source in modules.items():
        for name in run_time_imports(ast.parse(source), path.rpartition("/")[0].replace("/", ".")):
            stem = name.replace(".", "/")
            assert {f"{stem}.py", f"{stem}/__init__.py"} & installed <= set(modules), f"{path} imports {name}"


def test_modules_import_from_memory_with_only_the_standard_library(tmp_path: Path) -> None:
    own = [path for path in agent_bundle().modules if path.startswith("valkeyctl/")]
    names = [path.removesuffix(".py").removesuffix("/__init__").replace("/", ".") for path in own]
    main = f"""
def main():
    import importlib, pathlib, sys
    pathlib.Path(sys.path[0]).write_bytes(b"the kubelet mounted another version")
    for name in {names!r}:
        module = importlib.import_module(name)
        for exported in getattr(module, "__all__", ()):
            getattr(module, exported)
    for name, module in sys.modules.items():
        print(name, getattr(module, "__file__", "-"))
"""
    result = run_with_main(main, tmp_path)
    assert result.returncode == 0, result.stderr
    files = dict(line.split(" ", 1) for line in result.stdout.splitlines())
    for name in (
        "valkeyctl.dataplane.cluster.reconcile",
        "valkeyctl.agent.reconcile.leader",
        "valkey.client",
        "urllib3.response",
    ):
        assert files[name].endswith(f"agent.pyz/{name.replace('.', '/')}.py")
    assert not [file for file in files.values() if "site-packages" in file]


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
