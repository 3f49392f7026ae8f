"""Sentinel failover and switchover: failovers are left to the Sentinels, and switchovers lose no acknowledged write."""

from __future__ import annotations

import threading
import time
from dataclasses import replace
from typing import Self

import pytest
import valkey

from tests.core import core_on
from tests.dataplane.background import Background
from tests.dataplane.cluster_helpers import ProgressLog
from tests.dataplane.sentinels import APPLICATION, ReplicationGroup
from tests.timeouts import TIMEOUT_S
from valkeyctl.dataplane import errors
from valkeyctl.dataplane.client import DirectDialer, Session
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.apply import run_switchover
from valkeyctl.dataplane.sentinel.state import ReportedPrimary, primary_reported_by

FIRST, SECOND, THIRD = Member(0, 0), Member(0, 1), Member(0, 2)


class StubbornWriter(Background):
    """A writer that ignores the Sentinels and stays on one server for as long as it accepts writes."""

    def __init__(self, dataset: ReplicationGroup) -> None:
        super().__init__()
        self._dataset = dataset
        self._first_write = threading.Event()
        self.acknowledged: dict[str, str] = {}
        self.longest_gap_s = 0.0

    def lost(self, primary: Member) -> list[str]:
        """Return the acknowledged keys whose value is missing or different on `primary`."""
        with self._dataset.servers[primary].client() as client:
            values = client.mget(list(self.acknowledged))
        return [key for (key, value), actual in zip(self.acknowledged.items(), values, strict=True) if actual != value]

    def __enter__(self) -> Self:
        super().__enter__()
        assert self._first_write.wait(20), "the first write was never acknowledged"
        return self

    def _run(self) -> None:
        number, last = 0, time.monotonic()
        while not self._ending.is_set():
            for member in list(self._dataset.server_directory()):
                client = self._dataset.servers[member].client()
                try:
                    while not self._ending.is_set():
                        number += 1
                        client.set(f"written:{number}", str(number))
                        self.acknowledged[f"written:{number}"] = str(number)
                        self._first_write.set()
                        now = time.monotonic()
                        self.longest_gap_s, last = max(self.longest_gap_s, now - last), now
                        time.sleep(0.002)
                except valkey.ValkeyError:
                    continue
                finally:
                    client.close()


@pytest.fixture
def dataset(version: str) -> ReplicationGroup:
    return ReplicationGroup(version)


@core_on("9.1")
def test_a_failover_is_left_to_the_sentinels(dataset: ReplicationGroup) -> None:
    with dataset:
        dataset.start()
        spec = dataset.spec
        dataset.run(spec)
        dataset.servers[FIRST].kill()
        reports = ProgressLog()
        view = dataset.run(spec, told=reports)
        assert reports.done == (), "nobody was told anything"
        assert any("may be the primary" in wait for line in reports.lines for wait in line.waiting)
        primary = next(member for member in (SECOND, THIRD) if dataset.role(member) == "master")
        assert all(dataset.named_primary(ordinal) == dataset.address(primary) for ordinal in range(3))
        assert {s.monitored.config_epoch for s in view.sentinels.values() if s.monitored} != {0}

        # The former primary returns at its old address, as a replica.
        server = dataset.servers[FIRST]
        address = dataset.address(primary)
        server.options = {**server.options, "replicaof": f"{address.host} {address.port}"}
        server.start()
        server.await_ping()
        reports = ProgressLog()
        dataset.run(spec, told=reports)
        dataset.assert_as_declared(spec, primary)
        assert reports.done == ()


def test_in_a_failover_their_word_is_for_whom_they_have_promoted(dataset: ReplicationGroup) -> None:
    """The leading Sentinel still lists the former primary. Trusting that would demote the promoted replica."""
    with dataset:
        dataset.start()
        spec = dataset.spec
        dataset.run(spec)
        dataset.servers[FIRST].kill()
        reported, promoting = ReportedPrimary(authoritative=True, primary=FIRST), True
        while promoting and reported.primary == FIRST:
            views = dataset.observe_once(spec).sentinels
            reported = primary_reported_by(spec, views)
            promoting = not any(o.monitored and o.monitored.failover_state == "reconf_slaves" for o in views.values())
        promoted = next(member for member in (SECOND, THIRD) if dataset.role(member) == "master")
        assert reported == ReportedPrimary(authoritative=True, primary=promoted)


@core_on("8.1")
def test_the_role_is_handed_over_under_a_writer(dataset: ReplicationGroup) -> None:
    with dataset:
        dataset.start()
        spec = dataset.spec
        dataset.run(spec)
        for wanted in (THIRD, FIRST):
            with StubbornWriter(dataset) as writer:
                reports = ProgressLog()
                dataset.run(replace(spec, requested_primary=wanted), told=reports)
                time.sleep(0.2)
            dataset.assert_as_declared(spec, wanted)
            assert len([line for line in reports.done if "switch over orders" in line]) == 1, reports.done
            assert writer.lost(wanted) == []
            # The temporary priorities are restored.
            for member in spec.servers:
                assert dataset.ask(member, "CONFIG", "GET", "replica-priority") == ["replica-priority", "100"]
        rerun_reports = ProgressLog()
        dataset.run(replace(spec, requested_primary=FIRST), told=rerun_reports)
        assert rerun_reports.done == ()


def test_newer_sentinels_hand_over_between_older_servers() -> None:
    with ReplicationGroup("8.1", members=2, newer=True) as dataset:
        dataset.start()
        spec = replace(dataset.spec, requested_primary=SECOND)
        reports = ProgressLog()
        with StubbornWriter(dataset) as writer:
            dataset.run(spec, told=reports)
        dataset.assert_as_declared(spec, SECOND)
        assert any("coordinated" in line for line in reports.done)
        assert writer.lost(SECOND) == []


def test_a_handover_stopped_after_each_step_is_finished_by_the_next_run(dataset: ReplicationGroup) -> None:
    with dataset:
        dataset.start()
        spec = dataset.spec
        dataset.run(spec)
        with StubbornWriter(dataset) as writer:
            for _ in range(8):
                if not dataset.take_steps(replace(spec, requested_primary=SECOND), 1):
                    break
            dataset.run(replace(spec, requested_primary=SECOND))
        dataset.assert_as_declared(spec, SECOND)
        assert writer.lost(SECOND) == []


@pytest.mark.parametrize("prepared", [True, False], ids=["priorities set", "by hand"])
def test_sentinels_follow_a_role_that_moved_without_them(dataset: ReplicationGroup, *, prepared: bool) -> None:
    """This is the state after a run is killed between `FAILOVER TO` and the update of the Sentinels."""
    with dataset:
        dataset.start()
        spec = dataset.spec
        dataset.run(spec)
        if prepared:
            for member in (FIRST, SECOND):
                dataset.ask(member, "CONFIG", "SET", "replica-priority", 101)
            dataset.await_(
                lambda: sorted(e["slave-priority"] for e in dataset.entries(0, "REPLICAS")) == ["100", "101"]
            )
        with StubbornWriter(dataset) as writer:
            endpoint = dataset.server_directory()[FIRST]
            session = Session(endpoint, DirectDialer(APPLICATION), 5.0)
            address = dataset.address(THIRD)
            run_switchover(session, 5.0, ("FAILOVER", "TO", address.host, address.port, "TIMEOUT", 2000))
            session.close()
            assert dataset.role(THIRD) == "master"
            dataset.run(spec)
        dataset.assert_as_declared(spec, THIRD)
        assert writer.lost(THIRD) == []
        for member in spec.servers:
            assert dataset.ask(member, "CONFIG", "GET", "replica-priority") == ["replica-priority", "100"]


def test_a_replica_that_cannot_catch_up_takes_nothing_over_and_writes_go_on(dataset: ReplicationGroup) -> None:
    with dataset:
        dataset.start()
        spec = dataset.spec
        dataset.run(spec)
        frozen = dataset.servers[SECOND]
        frozen.freeze()
        try:
            session = Session(dataset.server_directory()[FIRST], DirectDialer(APPLICATION), 5.0)
            with StubbornWriter(dataset) as writer:
                address = dataset.address(SECOND)
                with pytest.raises(errors.ReplyError, match="remains the primary"):
                    run_switchover(session, 5.0, ("FAILOVER", "TO", address.host, address.port, "TIMEOUT", 300))
                count, deadline = len(writer.acknowledged), time.monotonic() + TIMEOUT_S
                while len(writer.acknowledged) < count + 10:
                    assert time.monotonic() < deadline, "nothing is written any more"
                    time.sleep(0.01)
            session.close()
            assert dataset.role(FIRST) == "master"
            assert writer.longest_gap_s < TIMEOUT_S
        finally:
            frozen.thaw()
        assert writer.lost(FIRST) == []
