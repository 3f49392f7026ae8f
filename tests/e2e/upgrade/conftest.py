"""Stops the upgrade at its first failed step, like any journey."""

from tests.e2e.journeys.conftest import pytest_runtest_makereport, pytest_runtest_setup

__all__ = ["pytest_runtest_makereport", "pytest_runtest_setup"]
