"""Tests of the commands that verify and install a Pod's code."""

import subprocess
import sys
from compression import zstd
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from valkey_components.manifests.pod.code import INSTALL_DIR, SOURCE_DIR, Code, sentinel_code, server_code
from valkeyctl.providers.bundle.archive import Bundle, code_files
from valkeyctl.providers.bundle.packing import pack


@dataclass
class Installer:
    command: list[str]
    source: Path
    copy: Path

    def run(self) -> subprocess.CompletedProcess[str]:
        *program, script = self.command
        script = script.replace(SOURCE_DIR, str(self.source)).replace(INSTALL_DIR, str(self.copy))
        return subprocess.run([*program, script], capture_output=True, text=True, check=False, timeout=60)


@pytest.fixture(params=["python", "sh"])
def installer(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Installer:
    monkeypatch.setattr(
        "valkeyctl.providers.bundle.archive.bundle_content",
        {"a.pyz": Bundle({"__main__.py": "print('ran')"}).content}.get,
    )
    bundle = "a.pyz" if request.param == "python" else None
    code = Code("cache-agent", {"start.sh": "echo ran", "probe.sh": "true"}, bundle, {"a.conf": "port 1"})
    for name in ("source", "copy"):
        (tmp_path / name).mkdir()
    for name, content in pack(code_files(code.texts, code.bundle)).items():
        (tmp_path / "source" / name).write_bytes(content)
    command = code.shell_command("start.sh") if request.param == "sh" else [sys.executable, *code.python_command()[1:]]
    return Installer(command, tmp_path / "source", tmp_path / "copy")


@pytest.mark.parametrize(
    ("installer", "name", "forged"),
    [
        *((kind, "probe.sh", b"exit 1") for kind in ("python", "sh")),
        *((kind, "a.conf", None) for kind in ("python", "sh")),
        ("python", "a.pyz.zst", b"exit 1"),
        pytest.param("python", "a.pyz.zst", zstd.compress(b"exit 1"), id="other bundle"),
    ],
    indirect=["installer"],
)
def test_nothing_is_installed_until_every_file_matches(installer: Installer, name: str, forged: bytes | None) -> None:
    file = installer.source / name
    original = file.rename(file.with_name("original"))
    if forged:
        file.write_bytes(forged)
    refused = installer.run()
    assert (refused.returncode, refused.stdout) == (1, "")
    assert refused.stderr.splitlines()[-1].startswith("ConfigMap cache-agent-")
    assert not any(path.is_file() for path in installer.copy.iterdir())
    original.replace(file)
    assert installer.run().stdout == "ran\n"


@pytest.mark.parametrize("installer", ["python"], indirect=True)
def test_an_older_python_gets_the_requirement_instead_of_a_traceback(installer: Installer) -> None:
    installer.command[-1] = f"import sys; sys.version_info = (3, 14, 2)\n{installer.command[-1]}"
    refused = installer.run()
    assert refused.returncode == 1
    assert refused.stderr.endswith("`agent.image` must have Python 3.15 or later.\n")


def test_a_restart_runs_the_verified_copy(installer: Installer) -> None:
    (installer.source / "added.sh").touch()
    assert installer.run().stdout == "ran\n"
    for file in installer.source.iterdir():
        file.write_text("exit 1")
    assert installer.run().stdout == "ran\n"
    assert (installer.copy / "probe.sh").read_text() == "true"
    assert not (installer.copy / "added.sh").exists()


def test_every_script_is_shipped_without_comments_and_parses() -> None:
    scripts = {**server_code("a").scripts, **sentinel_code("a-sentinel", {}).scripts}
    assert set(scripts) == {
        file.name for file in (Path(__file__).parents[4] / "components" / "valkey_components" / "scripts").iterdir()
    }
    for name, text in scripts.items():
        assert "# " not in text, f"{name}: only a comment on a line of its own is removed"
        subprocess.run(["sh", "-n"], input=text, text=True, check=True)


def test_settings_change_the_config_map_but_do_not_count_as_new_code() -> None:
    code = Code("a", {"a.sh": "true"})
    configured, edited = replace(code, settings={"a.conf": ""}), replace(code, scripts={"a.sh": "false"})
    assert len({code.config_map, configured.config_map, edited.config_map}) == 3
    assert configured.version == code.version != edited.version
