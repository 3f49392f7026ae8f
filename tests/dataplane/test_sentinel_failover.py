"""Sentinel failover and switchover: failovers are left to the Sentinels, and switchovers lose no acknowledged write."""

from __future__ import annotations

import threading
import time
from dataclasses import replace
from typing import Self

import pytest
import valkey

from tests.core import core_on, each_version
from tests.dataplane.background import Background
from tests.dataplane.sentinels import ReplicationGroup
from tests.operation import ProgressLog
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.state import ReportedPrimary, primary_reported_by

FIRST, SECOND, THIRD = Member(0, 0), Member(0, 1), Member(0, 2)


class StickyWriter(Background):
    """A writer that ignores the Sentinels and stays on one server for as long as it accepts writes."""

    def __init__(self, group: ReplicationGroup) -> None:
        super().__init__()
        self._group = group
        self._first_write = threading.Event()
        self.acknowledged: dict[str, str] = {}
        self.longest_gap_s = 0.0

    def lost(self, primary: Member) -> list[str]:
        """Return the acknowledged keys whose value is missing or different on `primary`."""
        with self._group.servers[primary].client() as client:
            values = client.mget(list(self.acknowledged))
        return [key for (key, value), actual in zip(self.acknowledged.items(), values, strict=True) if actual != value]

    def __enter__(self) -> Self:
        super().__enter__()
        assert self._first_write.wait(20), "the first write was never acknowledged"
        return self

    def _run(self) -> None:
        number, last = 0, time.monotonic()
        while not self._ending.is_set():
            for member in list(self._group.server_directory()):
                client = self._group.servers[member].client()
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
def group(version: str) -> ReplicationGroup:
    return ReplicationGroup(version)


@pytest.mark.core
def test_failover_is_left_to_sentinels(group: ReplicationGroup) -> None:
    with group:
        group.start()
        spec = group.spec
        group.run(spec)
        group.servers[FIRST].kill()
        reports = ProgressLog()
        view = group.run(spec, progress=reports)
        assert reports.done == (), "the reconcile must not modify anything"
        assert any("may be the primary" in wait for line in reports.lines for wait in line.waiting)
        primary = next(member for member in (SECOND, THIRD) if group.role(member) == "master")
        assert all(group.named_primary(ordinal) == group.address(primary) for ordinal in range(3))
        assert {s.monitored.config_epoch for s in view.sentinels.values() if s.monitored} != {0}

        # The former primary returns at its old address, as a replica.
        server = group.servers[FIRST]
        address = group.address(primary)
        server.options = {**server.options, "replicaof": f"{address.host} {address.port}"}
        server.start()
        server.await_ping()
        reports = ProgressLog()
        group.run(spec, progress=reports)
        group.assert_matches_spec(spec, primary)
        assert reports.done == ()


def test_promoted_replica_is_reported_primary_during_failover(group: ReplicationGroup) -> None:
    """The leading Sentinel still lists the former primary. Trusting that would demote the promoted replica."""
    with group:
        group.start()
        spec = group.spec
        group.run(spec)
        group.servers[FIRST].kill()
        reported, promoting = ReportedPrimary(authoritative=True, primary=FIRST), True
        while promoting and reported.primary == FIRST:
            views = group.observe_once(spec).sentinels
            reported = primary_reported_by(spec, views)
            promoting = not any(o.monitored and o.monitored.failover_state == "reconf_slaves" for o in views.values())
        promoted = next(member for member in (SECOND, THIRD) if group.role(member) == "master")
        assert (reported.authoritative, reported.primary) == (True, promoted)
        # A Sentinel that lost the election is still failing over for a while, which leaves the result uncertain.
        failovers = sum(view.monitored is not None and view.monitored.failing_over for view in views.values())
        assert failovers > 1 or not reported.uncertain


@core_on("8.1")
def test_switchover_loses_no_acknowledged_write(group: ReplicationGroup) -> None:
    with group:
        group.start()
        spec = group.spec
        group.run(spec)
        for wanted in (THIRD, FIRST):
            with StickyWriter(group) as writer:
                reports = ProgressLog()
                group.run(replace(spec, requested_primary=wanted), progress=reports)
                time.sleep(0.2)
            group.assert_matches_spec(spec, wanted)
            assert len([line for line in reports.done if "switch over orders" in line]) == 1, reports.done
            assert writer.lost(wanted) == []
            # The temporary priorities are restored.
            for member in spec.servers:
                assert group.execute(member, "CONFIG", "GET", "replica-priority") == ["replica-priority", "100"]
        rerun_reports = ProgressLog()
        group.run(replace(spec, requested_primary=FIRST), progress=rerun_reports)
        assert rerun_reports.done == ()


def test_newer_sentinels_switch_older_servers_over() -> None:
    with ReplicationGroup("8.1", members=2, newer=True) as group:
        group.start()
        spec = replace(group.spec, requested_primary=SECOND)
        with StickyWriter(group) as writer:
            group.run(spec)
        group.assert_matches_spec(spec, SECOND)
        assert writer.lost(SECOND) == []


@each_version
def test_switchover_resumes_after_any_step(group: ReplicationGroup) -> None:
    with group:
        group.start()
        spec = group.spec
        group.run(spec)
        with StickyWriter(group) as writer:
            for _ in range(8):
                if not group.take_steps(replace(spec, requested_primary=SECOND), 1):
                    break
            group.run(replace(spec, requested_primary=SECOND))
        group.assert_matches_spec(spec, SECOND)
        assert writer.lost(SECOND) == []


@pytest.mark.parametrize("prepared", [True, False], ids=["priorities set", "manual"])
def test_sentinels_are_updated_after_direct_failover_to(group: ReplicationGroup, *, prepared: bool) -> None:
    with group:
        group.start()
        spec = group.spec
        group.run(spec)
        if prepared:
            for member in (FIRST, SECOND):
                group.execute(member, "CONFIG", "SET", "replica-priority", 101)
            group.await_(lambda: sorted(e["slave-priority"] for e in group.entries(0, "REPLICAS")) == ["100", "101"])
        with StickyWriter(group) as writer:
            address = group.address(THIRD)
            group.execute(FIRST, "FAILOVER", "TO", address.host, address.port)
            group.await_(lambda: group.role(THIRD) == "master")
            group.run(spec)
        group.assert_matches_spec(spec, THIRD)
        assert writer.lost(THIRD) == []
        for member in spec.servers:
            assert group.execute(member, "CONFIG", "GET", "replica-priority") == ["replica-priority", "100"]
