"""What `make up` prints."""

import io
from pathlib import Path

import pytest

from dev.local import next_steps, progress, stack
from dev.local.errors import LocalError
from dev.local.images import Image, recipes
from dev.local.progress import Progress
from tests.support.timeouts import wait_until

PULUMI = """#!/bin/sh
[ "$1" = up ] || exit 0
printf ' +  SlotAssignment sessions creating (1s)\\nDiagnostics:\\n    joined 6 nodes\\nResources:\\n'
exit "$CODE"
"""


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_only_a_terminal_shows_more_than_one_line_per_phase(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "HEARTBEAT_S", 0.001)
    file, terminal = io.StringIO(), Terminal()
    with Progress(file).step("Building"), Progress(terminal).step("Building"):
        wait_until(lambda: terminal.getvalue().count("so far") > 3)
    assert len(file.getvalue().splitlines()) == 1
    assert "done in" in terminal.getvalue().splitlines()[-1]


def test_status_lines_of_pulumi_appear_only_after_a_failure(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "pulumi").write_text(PULUMI)
    (tmp_path / "pulumi").chmod(0o755)
    stack.up("local", {"PATH": str(tmp_path), "CODE": "0"}, Progress())
    assert capfd.readouterr().out == "Diagnostics:\n    joined 6 nodes\nResources:\n"
    with pytest.raises(LocalError, match="sessions creating"):
        stack.up("local", {"PATH": str(tmp_path), "CODE": "1"}, Progress())


def test_one_line_names_an_image_that_is_older_than_its_tag() -> None:
    recipe = recipes.ALL[0]

    def note(version: str) -> str:
        return next_steps.image_note([Image(recipe.name, recipe.refs_of(version), Path())])

    (line,) = note("9.1.0").splitlines()
    assert f"{recipe.tag} contains 9.1.0" in line
    assert note(recipe.tag) == note("9.1.100") == ""
