"""Building and installing the project's wheel, outside the checkout."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
UV = Path(sys.prefix) / "bin" / "uv"


def build_wheel(folder: Path) -> Path:
    """Build the wheel into `folder` as `make dist` does, and return its path. Needs no network."""
    # Build from a copy, because the build leaves files in the source tree.
    source = folder / "source"
    generated = shutil.ignore_patterns("__pycache__", "*.egg-info")
    for name in ("components", "docs", "policies"):
        shutil.copytree(CHECKOUT / name, source / name, ignore=generated)
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(CHECKOUT / name, source)
    _uv("build", "--no-build-isolation", "--python", sys.executable, "--out-dir", folder, source)
    shutil.rmtree(source)
    (wheel,) = folder.glob("*.whl")
    return wheel


def install_package(folder: Path) -> Path:
    """Install the wheel without its dependencies into `folder / "site"`, and return that folder for PYTHONPATH."""
    options = ("--no-index", "--no-deps", "--no-cache", "--compile-bytecode", "--python", sys.executable)
    _uv("pip", "install", *options, "--target", folder / "site", build_wheel(folder))
    return folder / "site"


def isolated_python_path(*folders: Path) -> str:
    """Return a PYTHONPATH with `folders` that hides the editable checkout.

    A process that misses the release or the wheel under test then fails, instead of running the working tree.
    """
    return os.pathsep.join(map(str, [*folders, CHECKOUT / "tests" / "isolation"]))


def create_venv(folder: Path, *options: str | Path, base: str = sys.executable, with_pip: bool = False) -> Path:
    """Create a virtual environment, run `uv pip install` with `options`, and return its interpreter."""
    python = folder / "bin" / "python"
    _uv("venv", "--python", base, *(["--seed"] if with_pip else []), folder)
    _uv("pip", "install", "--python", python, *options)
    return python


def install_editable(python: Path) -> None:
    """Install the checkout for an interpreter as the CI examples do, without a download."""
    _uv("pip", "install", "--python", python, "--no-deps", "--no-build-isolation", "--editable", CHECKOUT)


def _uv(*arguments: str | Path) -> None:
    result = subprocess.run([UV, *arguments], cwd=CHECKOUT, capture_output=True, text=True, check=False, timeout=300)
    assert result.returncode == 0, result.stderr
