"""Fixtures of the restore tests."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.dataplane.servers import NEWEST
from tests.integration.restore.harness import JobPod, ScratchServer, Servers, fill, running, scratch_server
from valkeyctl.backup.follow import cutover
from valkeyctl.backup.restore import copy
from valkeyctl.backup.restore.counts import Tally
from valkeyctl.backup.restore.reader import Entry

DuringCopy = Callable[[Callable[[], object]], None]


@pytest.fixture(autouse=True)
def _short_retry_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copy, "RETRY_DELAYS_S", (0, 0))
    monkeypatch.setattr(cutover, "QUIET_S", 0.0)


@pytest.fixture
def pod(tmp_path: Path) -> JobPod:
    return JobPod(tmp_path)


@pytest.fixture
def scratch() -> Iterator[ScratchServer]:
    with scratch_server() as server:
        yield server


@pytest.fixture
def origin() -> Iterator[Servers]:
    """Run a standalone server with the keys of `fill`."""
    with running(NEWEST) as servers:
        fill(servers)
        yield servers


@pytest.fixture
def target() -> Iterator[Servers]:
    """Run an empty standalone server."""
    with running(NEWEST) as servers:
        yield servers


@pytest.fixture
def during_copy(monkeypatch: pytest.MonkeyPatch) -> DuringCopy:
    """Return a function that schedules an action for the moment at which 500 keys have been copied."""
    actions: list[Callable[[], object]] = []
    add = Tally.add

    def add_and_act(tally: Tally, database: int, batch: list[Entry]) -> None:
        add(tally, database, batch)
        if tally.keys >= 500 and actions:
            actions.pop()()

    monkeypatch.setattr(Tally, "add", add_and_act)
    return actions.append
