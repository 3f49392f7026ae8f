"""Resolution of the cache and state directories from the XDG variables."""

from pathlib import Path

import pytest

from local import paths


def test_xdg_variables_set_the_cache_and_state_directories(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", "/somewhere/cache")
    monkeypatch.setenv("XDG_STATE_HOME", "/somewhere/state")
    assert paths.cache_dir() == Path("/somewhere/cache/valkey-local")
    assert paths.kubeconfig() == Path("/somewhere/state/valkey-local/kubeconfig")
    assert paths.bin_dir("abc") == Path("/somewhere/cache/valkey-local/bin-abc")


@pytest.mark.parametrize("value", ["", "relative/path"])
def test_empty_or_relative_variable_falls_back_to_home(monkeypatch: pytest.MonkeyPatch, value: str) -> None:
    monkeypatch.setenv("HOME", "/home/user")
    monkeypatch.setenv("XDG_CACHE_HOME", value)
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    assert paths.cache_dir() == Path("/home/user/.cache/valkey-local")
    assert paths.state_dir() == Path("/home/user/.local/state/valkey-local")
