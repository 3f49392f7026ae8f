"""The comparison of the stages that a preview names with those that an update runs."""

import re

from tests.e2e.harness.program import Result


def assert_ran_as_previewed(preview: Result, update: Result, *expected: str) -> None:
    """Assert that each instance ran the stages of its preview, and that those of a changed one are `expected`.

    An instance names no stage if its Pods and slots stay as they are.
    """
    previewed = _stages(preview, "stages")
    assert _stages(update, "stage") == previewed
    assert set(previewed.values()) == ({expected} if expected else set()), previewed


def _stages(result: Result, prefix: str) -> dict[str, tuple[str, ...]]:
    stages: dict[str, tuple[str, ...]] = {}
    for mark in result.log.marks:
        if found := re.fullmatch(rf"say \w+Assignment ([\w-]+): {prefix}: (.*)", mark.text):
            stages[found[1]] = (*stages.get(found[1], ()), *found[2].split(", "))
    return stages
