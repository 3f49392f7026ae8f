"""Fixtures for Jobs on the fake API server."""

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.backup.fake_jobs import FakeJobs
from valkeyctl.operations.steps.backup import runner


@pytest.fixture
def jobs(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> FakeJobs:
    monkeypatch.setattr(runner, "POLL_S", 0.0)
    return FakeJobs(fake)
