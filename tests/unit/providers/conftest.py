"""Fixtures for tests that call the providers directly, outside Pulumi's server."""

from collections.abc import Iterator

import pytest

from tests.unit.kube.fake_api import FakeApi
from valkeyctl.operations.inputs import session
from valkeyctl.providers.base import Provider
from valkeyctl.providers.run import Run


@pytest.fixture(autouse=True)
def separate_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make each direct call of a provider a Pulumi run of its own, unless the test uses `one_run`."""
    monkeypatch.setattr(Provider, "_run", property(lambda _: Run()))


@pytest.fixture
def one_run(separate_runs: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make all calls of providers in the test part of one new Pulumi run."""
    monkeypatch.setattr(Provider, "_run", Run())


@pytest.fixture
def fake() -> Iterator[FakeApi]:
    server = FakeApi()
    yield server
    server.close()
    session._connected.cache_clear()
