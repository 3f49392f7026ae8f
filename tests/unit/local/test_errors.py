"""Formatting of errors as what failed, the cause and the fix."""

from local.errors import LocalError


def test_multi_line_cause_is_aligned_under_its_label() -> None:
    error = LocalError("cannot start node1", cause="first\nsecond", fix="run it again")
    assert str(error).splitlines() == [
        "cannot start node1",
        "  cause: first",
        "         second",
        "  fix:   run it again",
    ]
