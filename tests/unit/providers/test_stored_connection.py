"""The advice of a refresh whose stored connection does not work, because the config now names another one."""

from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.providers.instance import props
from valkeyctl.providers.password import PasswordProvider

COMMAND = "`pulumi up --refresh --run-program`"


def refresh(stored: dict[str, Any], capsys: pytest.CaptureFixture[str]) -> str:
    """Refresh a resource that every instance has, assert that it stays in the state, and return the warnings."""
    result = PasswordProvider().read("valkey/sessions-auth", {**stored, "secret_name": "sessions-auth"})
    assert result.id == "valkey/sessions-auth"
    return capsys.readouterr().err


@pytest.mark.parametrize(
    ("connection", "cause"),
    [
        ({"context": "renamed"}, "has no context 'renamed'"),
        ({"kubeconfig": "/moved/config"}, "no kubeconfig at /moved/config"),
        ({"kubeconfig": None, "context": "laptop"}, "no kubeconfig at $KUBECONFIG"),
    ],
)
def test_missing_context_or_kubeconfig_names_the_command(
    fake: FakeApi,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    connection: dict[str, str | None],
    cause: str,
) -> None:
    monkeypatch.setenv("KUBECONFIG", "/nonexistent")
    warning = refresh(props(fake, **connection), capsys)
    assert cause in warning
    assert COMMAND in warning


def test_context_of_a_former_address_names_the_command(capsys: pytest.CaptureFixture[str]) -> None:
    former = FakeApi()
    stored = props(former)
    former.close()
    assert COMMAND in refresh(stored, capsys)


@pytest.mark.parametrize(("status", "is_advised"), [(401, True), (403, False)])
def test_only_rejected_credentials_name_the_command(
    fake: FakeApi, capsys: pytest.CaptureFixture[str], status: int, *, is_advised: bool
) -> None:
    fake.fault = lambda _method, _path: status
    warning = refresh(props(fake), capsys)
    assert warning
    assert (COMMAND in warning) == is_advised
