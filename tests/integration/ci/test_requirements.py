"""What teams install in their pipelines is enough, and nothing in it is refused: made as their jobs make it."""

import shutil
import subprocess
import sys
from pathlib import Path

from tests.unit.ci.test_examples import CHECKOUT

UV = Path(sys.prefix) / "bin" / "uv"


def environment(folder: Path, *options: str) -> Path:
    """The Python of a new environment with these requirements alone."""
    subprocess.run([UV, "venv", "--quiet", "--python", sys.executable, folder], check=True, timeout=60)
    python = folder / "bin" / "python"
    install = [UV, "pip", "install", "--quiet", "--python", python, *options]
    done = subprocess.run(install, cwd=CHECKOUT, capture_output=True, text=True, check=False, timeout=300)
    assert done.returncode == 0, done.stderr
    return python


def runs(python: Path, code: str, folder: Path) -> None:
    done = subprocess.run([python, "-c", code], cwd=folder, capture_output=True, text=True, check=False, timeout=120)
    assert done.returncode == 0, done.stderr


def test_the_program_and_its_pack_need_no_more_than_requirements_txt(tmp_path: Path) -> None:
    python = environment(tmp_path / "venv", "--require-hashes", "-r", "requirements.txt")
    runs(
        python,
        "import settings, components, valkeyctl.cli.main, valkeyctl.providers.assignment, policies.pack",
        CHECKOUT,
    )


def test_a_copied_pack_needs_no_more_than_its_own(tmp_path: Path) -> None:
    python = environment(tmp_path / "venv", "-r", "policies/requirements.txt")
    shutil.copytree(CHECKOUT / "policies", tmp_path / "team" / "rules")
    runs(python, "import rules.pack, yaml", tmp_path / "team")
