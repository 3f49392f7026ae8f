"""The output of `--help`, and what every command does with a usage error or Ctrl-C."""

from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from valkeyctl.cli.commands import inspection
from valkeyctl.cli.main import app


@pytest.mark.parametrize("command", [[], ["status"], ["backup", "list"]])
def test_flag_is_shown_without_a_value(command: list[str]) -> None:
    text = CliRunner().invoke(app, [*command, "--help"]).output
    assert "--help Show this message" in " ".join(text.split())
    assert ("--context TEXT" in text) == bool(command)


def test_commands_are_listed_with_whole_summaries_and_status_first() -> None:
    commands = " ".join(CliRunner().invoke(app, ["--help"]).output.split()).partition("Commands: ")[2]
    assert commands.startswith("status Show each instance's phase, members, unhealthy conditions and suggested fixes.")
    assert "Refuses the last good copy." in commands


def test_invalid_value_is_reported_with_its_option() -> None:
    result = CliRunner().invoke(app, ["hold", "sessions", "--for", "1d"])
    assert result.exit_code == 2
    assert "Invalid value for '--for': '1d' is not a valid duration" in result.stderr


def test_interruption_is_not_mistaken_for_an_unhealthy_instance(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inspection, "connect_api", Mock(side_effect=KeyboardInterrupt))
    assert CliRunner().invoke(app, ["status", "--exit-code"]).exit_code == 130
