"""Reconciling the monitoring configuration of Sentinels, from scratch and after manual changes."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.core import core_on
from tests.dataplane.cluster_helpers import ProgressLog
from tests.dataplane.sentinels import NAME, PARAMETERS, WATCHER, ReplicationGroup
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.conditions import report_sentinels

FIRST, SECOND = Member(0, 0), Member(0, 1)


@pytest.fixture
def dataset(version: str) -> ReplicationGroup:
    return ReplicationGroup(version)


@core_on("9.1")
@pytest.mark.parametrize("names", [False, True], ids=["addresses", "names"])
def test_form_from_nothing_then_change_nothing_then_what_is_declared(version: str, *, names: bool) -> None:
    with ReplicationGroup(version, names=names) as dataset:
        dataset.start()
        spec = dataset.spec
        status = report_sentinels(spec, dataset.observe_once(spec))
        assert [c.reason for c in status.conditions] == ["AllReachable", "NotMonitoring", "NotMonitoring"]
        reports = ProgressLog()
        view = dataset.run(spec, told=reports)
        dataset.assert_as_declared(spec, FIRST)
        assert all(condition.status.value == "True" for condition in report_sentinels(spec, view).conditions)
        assert len(reports.done) == 3
        assert WATCHER.password not in repr(reports.lines)
        rerun_reports = ProgressLog()
        dataset.run(spec, told=rerun_reports)
        assert rerun_reports.done == ()
        changed = replace(spec, parameters=replace(PARAMETERS, down_after_ms=3500), quorum=3)
        dataset.run(changed)
        dataset.assert_as_declared(changed, FIRST)


@core_on("9.1")
def test_what_was_done_by_hand_is_put_right(dataset: ReplicationGroup) -> None:
    with dataset:
        dataset.start()
        spec = dataset.spec
        dataset.run(spec)

        dataset.tell(1, "SENTINEL", "REMOVE", NAME)
        dataset.tell(2, "SENTINEL", "SET", NAME, "down-after-milliseconds", 77_000, "parallel-syncs", 7, "quorum", 3)
        dataset.tell(0, "SENTINEL", "MONITOR", "another", dataset.address(FIRST).host, dataset.address(FIRST).port, 1)
        reports = ProgressLog()
        dataset.run(spec, told=reports)
        dataset.assert_as_declared(spec, FIRST)
        assert len(reports.done) == 3, reports.done
        masters = dataset.tell(0, "SENTINEL", "MASTERS")
        assert isinstance(masters, list)
        assert len(masters) == 2, "another's name is left alone"
        dataset.tell(0, "SENTINEL", "REMOVE", "another")

        # Point one Sentinel at a replica. It never corrects that by itself.
        dataset.tell(0, "SENTINEL", "REMOVE", NAME)
        replica_address = dataset.address(SECOND)
        dataset.tell(0, "SENTINEL", "MONITOR", NAME, replica_address.host, replica_address.port, 2)
        reports = ProgressLog()
        dataset.run(spec, told=reports)
        dataset.assert_as_declared(spec, FIRST)
        assert [line for line in reports.done if "monitor it again" in line] == [
            f"sentinel-0: remove {NAME} and monitor it again at {dataset.address(FIRST)}"
        ]


def test_all_monitor_a_server_that_is_gone_for_good() -> None:
    """The Sentinels monitor a server that no longer exists and know no replica, so they must be reconfigured."""
    with ReplicationGroup("9.1", members=2) as dataset:
        dataset.start()
        spec = dataset.spec
        for ordinal in range(3):
            dataset.tell(ordinal, "SENTINEL", "MONITOR", NAME, "127.0.0.9", 7, 2)
        dataset.run(spec)
        dataset.assert_as_declared(spec, FIRST)


def test_one_that_was_told_a_wrong_password_is_told_the_right_one(dataset: ReplicationGroup) -> None:
    with dataset:
        dataset.start()
        spec = dataset.spec
        dataset.run(spec)

        # Lock one Sentinel out with a wrong password.
        dataset.tell(1, "SENTINEL", "SET", NAME, "auth-pass", "wrong")
        dataset.await_(lambda: "s_down" in dataset.monitored(1)["flags"])
        reports = ProgressLog()
        dataset.run(spec, told=reports)
        dataset.assert_as_declared(spec, FIRST)
        assert reports.done == ("sentinel-1: set its credentials for the servers (user watcher)",)


def test_one_that_a_replica_let_in_too_late_signs_in_again(dataset: ReplicationGroup) -> None:
    """A Sentinel never repeats AUTH on a connection where it failed.

    The same happens when a foreign server briefly has the replica's address.
    """
    with dataset:
        dataset.start()
        spec = replace(dataset.spec, parameters=replace(PARAMETERS, down_after_ms=5000))
        dataset.run(spec)

        dataset.ask(SECOND, "ACL", "SETUSER", str(WATCHER.user), "resetpass")
        dataset.ask(SECOND, "CLIENT", "KILL", "USER", str(WATCHER.user))
        dataset.await_(lambda: all("s_down" in _replica(dataset, o)["flags"] for o in range(3)))
        dataset.ask(SECOND, "ACL", "SETUSER", str(WATCHER.user), f">{WATCHER.password}")
        reports = ProgressLog()
        dataset.run(spec, told=reports)
        assert all(_replica(dataset, ordinal)["flags"] == "slave" for ordinal in range(3))
        dataset.assert_as_declared(spec, FIRST)
        assert all(line.endswith(": set its credentials for the servers (user watcher)") for line in reports.done)


def test_one_that_another_sentinel_let_in_too_late_finds_it_again() -> None:
    """Without a reset, the peer's vote is missing, although both still exchange hello messages via the servers."""
    with ReplicationGroup("9.1") as dataset:
        dataset.start()
        spec = replace(dataset.spec, parameters=replace(PARAMETERS, down_after_ms=5000))
        dataset.run(spec)

        dataset.tell(1, "ACL", "SETUSER", "default", "-ping")
        dataset.tell(0, "SENTINEL", "CONFIG", "SET", "sentinel-user", "peer", "sentinel-pass", "secret")
        dataset.await_(lambda: any("s_down" in entry["flags"] for entry in dataset.entries(0, "SENTINELS")))
        dataset.tell(1, "ACL", "SETUSER", "peer", "on", ">secret", "allchannels", "+@all")
        reports = ProgressLog()
        dataset.run(spec, told=reports)
        assert any("sentinel-0: remove stale entries" in line for line in reports.done), reports.done
        assert all(entry["flags"] == "sentinel" for entry in dataset.entries(0, "SENTINELS"))
        dataset.assert_as_declared(spec, FIRST)


def _replica(dataset: ReplicationGroup, ordinal: int) -> dict[str, str]:
    """Return the entry of the second server in a Sentinel's `SENTINEL REPLICAS`."""
    return next(entry for entry in dataset.entries(ordinal, "REPLICAS") if entry["ip"] == dataset.address(SECOND).host)
