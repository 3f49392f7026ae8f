"""The output of `--help`."""

import pytest
from typer.testing import CliRunner

from valkeyctl.cli.main import app


@pytest.mark.parametrize("command", [[], ["status"], ["backup", "list"]])
def test_flag_is_shown_without_a_value(command: list[str]) -> None:
    text = CliRunner().invoke(app, [*command, "--help"]).output
    assert "Show this message" in text
    assert "<bool>" not in text
    assert ("<str>" in text) == bool(command)
