"""Scaling the Sentinels, and removing stale entries by resetting one Sentinel at a time."""

from __future__ import annotations

import pytest

from tests.core import core_on
from tests.dataplane.cluster_helpers import ProgressLog
from tests.dataplane.sentinels import NAME, ReplicationGroup, fixed_id, resized
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.model import sentinel

FIRST, EXTRA = Member(0, 0), Member(0, 7)


@pytest.fixture
def dataset(version: str) -> ReplicationGroup:
    return ReplicationGroup(version, members=2)


@core_on("9.1")
def test_a_stale_replica_and_a_replaced_sentinel_are_forgotten(dataset: ReplicationGroup) -> None:
    with dataset:
        dataset.start(sentinels=2)
        dataset.add_sentinel(2, sentinel_id="f" * 40)
        spec = dataset.spec
        dataset.add_server(EXTRA, follow=FIRST)
        for ordinal in range(3):
            address = dataset.address(FIRST)
            dataset.tell(ordinal, "SENTINEL", "MONITOR", NAME, address.host, address.port, 2)
            dataset.tell(ordinal, "SENTINEL", "SET", NAME, "down-after-milliseconds", 2000)
            dataset.tell(ordinal, "SENTINEL", "SET", NAME, "auth-user", "watcher", "auth-pass", "watcher-secret")
        dataset.await_(lambda: all(len(dataset.entries(o, "REPLICAS")) == 2 for o in range(3)))
        dataset.await_(lambda: all(len(dataset.entries(o, "SENTINELS")) == 2 for o in range(3)))
        dataset.servers[EXTRA].kill()
        dataset.sentinels[sentinel(2)].kill()
        dataset.add_sentinel(2)
        reports = ProgressLog()
        dataset.run(spec, told=reports)
        dataset.assert_as_declared(spec, FIRST)
        resets = [line for line in reports.done if "SENTINEL RESET" in line]
        assert {line.partition(":")[0] for line in resets} >= {"sentinel-0", "sentinel-1"}
        rerun_reports = ProgressLog()
        dataset.run(spec, told=rerun_reports)
        assert rerun_reports.done == ()


def test_from_three_to_five_and_back(dataset: ReplicationGroup) -> None:
    with dataset:
        dataset.start()
        three = dataset.spec
        dataset.run(three)
        for ordinal in (3, 4):
            dataset.add_sentinel(ordinal)
        five = resized(three, 5, 3)
        reports = ProgressLog()
        dataset.run(five, told=reports)
        dataset.assert_as_declared(five, FIRST)
        assert not any("SENTINEL RESET" in line for line in reports.done)

        fewer = resized(three, 3, 2, leaving=2)
        dataset.take_steps(fewer, 3)
        reports = ProgressLog()
        dataset.run(fewer, told=reports)
        for ordinal in (3, 4):
            dataset.sentinels[sentinel(ordinal)].kill()
        dataset.run(three)
        dataset.assert_as_declared(three, FIRST)
        assert {entry["runid"] for entry in dataset.entries(0, "SENTINELS")} == {fixed_id(1), fixed_id(2)}


def test_sentinels_that_vanished_are_forgotten() -> None:
    with ReplicationGroup("8.1", members=2) as dataset:
        dataset.start(sentinels=5)
        five = resized(dataset.spec, 5, 3)
        dataset.run(five)
        for ordinal in (3, 4):
            dataset.sentinels[sentinel(ordinal)].kill()
        dataset.run(dataset.spec)
        dataset.assert_as_declared(dataset.spec, FIRST)
