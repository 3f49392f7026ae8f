"""The requirements files install into a fresh virtual environment, as in CI, and cover all imports."""

import shutil
import subprocess
from pathlib import Path

from tests.support.package import CHECKOUT, create_venv, install_editable


def assert_runs(python: Path, code: str, folder: Path) -> None:
    result = subprocess.run([python, "-c", code], cwd=folder, capture_output=True, text=True, check=False, timeout=120)
    assert result.returncode == 0, result.stderr


def test_program_and_pack_import_with_only_requirements_txt(tmp_path: Path) -> None:
    python = create_venv(tmp_path / "venv", "--require-hashes", "-r", "requirements.txt")
    install_editable(python)
    assert_runs(
        python,
        "import valkey_components.settings, valkeyctl.cli.main, valkeyctl.providers.assignment, policies.pack",
        CHECKOUT,
    )


def test_copied_pack_imports_with_only_its_own_requirements(tmp_path: Path) -> None:
    python = create_venv(tmp_path / "venv", "-r", "policies/requirements.txt")
    shutil.copytree(CHECKOUT / "policies", tmp_path / "team" / "rules")
    assert_runs(python, "import rules.pack, yaml", tmp_path / "team")
