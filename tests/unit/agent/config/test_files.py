"""Agent and server share a volume: whoever breaks into the server mustn't get by it what the agent alone may read."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.agent.fakes import make_environment
from valkeyctl.agent.config import render
from valkeyctl.agent.ipc import IpcChannel

TOKEN = "eyJhbGciOiJSUzI1NiJ9.credentials-for-the-api-server"  # noqa: S105 - of nobody


def texts_in(folder: Path) -> str:
    """All that whoever is in the server's container can read there, but for the link itself."""
    return "".join(one.read_text() for one in folder.rglob("*") if one.is_file() and not one.is_symlink())


@pytest.fixture
def token(tmp_path: Path) -> Path:
    """What only the agent's container has."""
    file = tmp_path / "token"
    file.write_text(TOKEN)
    return file


@pytest.mark.parametrize("name", ["run-kept/base.conf", "run-kept/live.conf", "run/password", "run/password.primary"])
def test_a_link_in_the_place_of_a_kept_file_is_not_followed(tmp_path: Path, token: Path, name: str) -> None:
    environment = make_environment(tmp_path)
    render.write(environment)
    (tmp_path / name).unlink()
    (tmp_path / name).symlink_to(token)
    with pytest.raises(render.RenderError):
        render.write(environment)
    told = texts_in(environment.run) + texts_in(tmp_path / "run-kept")
    assert TOKEN not in told
    assert "".join(f"\\x{byte:02x}" for byte in TOKEN.encode()) not in told


def test_nor_is_one_in_the_place_of_a_request(tmp_path: Path, token: Path) -> None:
    door = IpcChannel(tmp_path / "run" / "handover")
    (tmp_path / "run" / "handover" / "request").symlink_to(token)
    assert door.pending_token() == ""
    door.answer(door.pending_token(), "the server is a replica")
    assert TOKEN not in texts_in(tmp_path / "run")


def test_after_a_restart_of_its_node_a_pod_has_its_own_settings_and_not_those_of_the_next_version(
    tmp_path: Path,
) -> None:
    environment = make_environment(tmp_path)
    render.write(environment)
    for file in environment.run.iterdir():  # it is in memory
        file.unlink()
    (environment.config / "valkey.conf").write_text("name-of-9.1 yes\n")
    (environment.config / "live.conf").write_text('shutdown-on-sigterm "failover"\n')
    render.write(environment)
    text = (environment.run / "valkey.conf").read_text()
    assert 'appendonly no\nmaxmemory "1gb"\n' in text
    assert "failover" not in text
    assert "name-of-9.1" not in text
    assert not any(b"secret" in file.read_bytes() for file in (tmp_path / "run-kept").iterdir())


def test_a_symlink_at_the_temporary_path_is_not_followed(tmp_path: Path, token: Path) -> None:
    environment = make_environment(tmp_path)
    (environment.run / ".valkey.conf.new").symlink_to(token)
    render.write(environment)
    assert token.read_text() == TOKEN
    assert not (environment.run / "valkey.conf").is_symlink()
