"""A change of `appendonly` while the server is down. It must load whichever of the RDB and the AOF is newer."""

from __future__ import annotations

import time

import pytest

from tests.agent.dataset_pods import FIRST, INSTANCE, OWNER, eventually, pods_of
from tests.desired_states import group_state
from valkeyctl.agent.main import CONFIG_SYNC_DELAY_S

ALONE = group_state(OWNER, INSTANCE, "replica", 0, persistent=True)


@pytest.mark.parametrize(("before", "after"), [("no", "yes"), ("yes", "no")], ids=["a snapshot", "a log"])
def test_it_loads_what_was_written_last(version: str, before: str, after: str) -> None:
    with pods_of(version, ALONE, appendonly=before, save="3600 1") as pods:
        pods.start()
        pods.up()
        keys = pods.fill()
        if before == "no":
            pods.ask(FIRST, "SAVE")
        pods.take_away(FIRST)
        pods.settings = {**pods.settings, "appendonly": after}
        pods.begin(FIRST)
        eventually(pods.settled, pods)
        assert pods.held_by(FIRST, keys)
        # The agent applies the desired value right after startup, which writes the data in the other format.
        serves_at = time.monotonic()
        eventually(lambda: pods.ask(FIRST, "CONFIG", "GET", "appendonly") == ["appendonly", after], pods)
        assert time.monotonic() - serves_at < CONFIG_SYNC_DELAY_S
        assert "WARNING" not in pods.logs()
