"""Stops a journey at its first failed step."""

from collections.abc import Generator

import pytest

_FAILED_STEP = pytest.StashKey[str]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Record the first failed step on its module."""
    report = yield
    if report.failed and item.parent:
        item.parent.stash.setdefault(_FAILED_STEP, item.name)
    return report


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Fail the steps after a failed one without running them: the deployment is not in the state they expect."""
    if item.parent and (step := item.parent.stash.get(_FAILED_STEP, "")):
        pytest.fail(f"not run, because the earlier step {step} failed", pytrace=False)
