"""Resolution of the cache and state directories from the XDG variables."""

from pathlib import Path

import pytest

from local import paths


@pytest.mark.parametrize("value", ["", "relative/path"])
def test_empty_or_relative_variable_falls_back_to_home(monkeypatch: pytest.MonkeyPatch, value: str) -> None:
    monkeypatch.setenv("HOME", "/home/user")
    monkeypatch.setenv("XDG_CACHE_HOME", value)
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    assert paths.cache_dir() == Path("/home/user/.cache/valkey-local")
    assert paths.state_dir() == Path("/home/user/.local/state/valkey-local")
