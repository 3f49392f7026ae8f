"""The question before a change."""

import io

import pytest

from valkeyctl.cli.confirmation import confirm
from valkeyctl.dataplane.errors import ValkeyctlError


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_yes_prints_the_change_without_asking(monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.StringIO())
    confirm("Replace cache-s0-1.", yes=True)
    assert capsys.readouterr() == ("", "Replace cache-s0-1.\n")


def test_piped_input_is_no_confirmation(monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    with pytest.raises(ValkeyctlError, match=r"not a terminal.*--yes"):
        confirm("Replace cache-s0-1.", yes=False)


def test_a_terminal_can_agree(monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", Terminal("y\n"))
    confirm("Replace cache-s0-1.", yes=False)
    assert "Continue?" in capsys.readouterr().err


@pytest.mark.parametrize("answer", ["n\n", "\n"])
def test_the_default_answer_is_no(monkeypatch, answer):
    monkeypatch.setattr("sys.stdin", Terminal(answer))
    with pytest.raises(ValkeyctlError, match="not confirmed"):
        confirm("Replace cache-s0-1.", yes=False)
