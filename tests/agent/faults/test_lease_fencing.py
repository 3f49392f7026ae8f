"""Lease failover with real servers, while each component in turn is killed, frozen or partitioned.

Clients write to every member directly throughout. Two members must never accept writes at the same time.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator

import pytest

from tests.agent.lease_group import DURATION_S, INSTANCE, NAMESPACE, LeaseGroup
from tests.agent.member_writers import MemberWriters
from tests.timeouts import TIMEOUT_S
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.leases.primary import read_primary_lease, request_switchover

ZERO, ONE, TWO = (Member(0, ordinal) for ordinal in range(3))
SLACK_S = 3.0
"""A margin for a machine that is busy with other tests. `bench/` measures the real times."""


@pytest.fixture
def group() -> Iterator[LeaseGroup]:
    with LeaseGroup("9.1") as started:
        yield started


@pytest.fixture
def writers(group: LeaseGroup) -> Iterator[MemberWriters]:
    with MemberWriters(group) as started:
        group.eventually(lambda: started.primary_history() == [ZERO])
        yield started


def await_failover(group: LeaseGroup, writers: MemberWriters, since: float) -> float:
    """Wait until a member other than s0-0 accepts writes, and return the longest write gap in seconds."""
    group.eventually(lambda: writers.after(since, but=ZERO))
    return writers.gap_s(since)


def test_requested_switchover_loses_no_writes(version: str) -> None:
    with LeaseGroup(version) as group, MemberWriters(group) as writers:
        group.eventually(lambda: writers.primary_history() == [ZERO])
        group.let_agent_reach_servers(ZERO)
        started, api = time.monotonic(), connect(group.api.kubeconfig, None)

        def moved() -> bool:
            """Return whether s0-2 is the primary. Like `pulumi up`, repeat a switchover request that was dropped."""
            lease = read_primary_lease(api, NAMESPACE, INSTANCE)
            if (
                lease is not None
                and lease.switchover_target is None
                and lease.holder is not None
                and lease.holder.member == ZERO
            ):
                request_switchover(api, NAMESPACE, INSTANCE, TWO)
            return group.primary() == TWO

        group.eventually(moved)
        group.eventually(lambda: group.settled() and group.holder.endswith("s0-2"))
        assert writers.primary_history() == [ZERO, TWO]
        assert writers.gap_s(started) < 1.0 + SLACK_S
        assert writers.lost(TWO, before=time.monotonic() - 1.0) == []


def test_killed_server_fails_over_immediately(version: str) -> None:
    with LeaseGroup(version) as group, MemberWriters(group) as writers:
        group.eventually(lambda: writers.primary_history() == [ZERO])
        killed = time.monotonic()
        group.pods[ZERO].kill_server()
        assert await_failover(group, writers, killed) < 1.0 + SLACK_S
        group.eventually(group.settled)
        assert len(writers.primary_history()) == 2


def test_lost_node_fails_over_after_lease_expires(version: str) -> None:
    with LeaseGroup(version) as group, MemberWriters(group) as writers:
        group.eventually(lambda: writers.primary_history() == [ZERO])
        lost = time.monotonic()
        group.pods[ZERO].stop()
        assert await_failover(group, writers, lost) < TIMEOUT_S
        group.pods[ZERO].start_agent()
        group.pods[ZERO].start_container()
        group.eventually(group.settled)
        assert len(writers.primary_history()) == 2


def test_frozen_agent_causes_failover(group: LeaseGroup, writers: MemberWriters) -> None:
    frozen = time.monotonic()
    group.pods[ZERO].signal_agent(signal.SIGSTOP)
    assert await_failover(group, writers, frozen) < TIMEOUT_S
    time.sleep(DURATION_S)
    group.pods[ZERO].signal_agent(signal.SIGCONT)
    group.eventually(group.settled)
    assert len(writers.primary_history()) == 2


def test_quick_agent_restart_causes_no_failover(group: LeaseGroup, writers: MemberWriters) -> None:
    killed = time.monotonic()
    group.pods[ZERO].kill_agent()
    group.pods[ZERO].start_agent()
    time.sleep(2 * DURATION_S)
    assert writers.primary_history() == [ZERO]
    assert writers.gap_s(killed) < SLACK_S
    assert group.settled()


def test_dead_agent_causes_failover(group: LeaseGroup, writers: MemberWriters) -> None:
    killed = time.monotonic()
    group.pods[ZERO].kill_agent()
    assert await_failover(group, writers, killed) < TIMEOUT_S
    group.pods[ZERO].start_agent()
    group.eventually(group.settled)
    assert len(writers.primary_history()) == 2


def test_frozen_server_is_killed_before_it_can_resume(group: LeaseGroup, writers: MemberWriters) -> None:
    pid, frozen = group.pods[ZERO].server_pid, time.monotonic()
    os.kill(pid, signal.SIGSTOP)
    assert await_failover(group, writers, frozen) < TIMEOUT_S
    with pytest.raises(ProcessLookupError):
        os.kill(pid, signal.SIGCONT)
    group.eventually(group.settled)
    assert len(writers.primary_history()) == 2


def test_frozen_server_and_agent_cause_failover(group: LeaseGroup, writers: MemberWriters) -> None:
    pid, frozen = group.pods[ZERO].server_pid, time.monotonic()
    group.pods[ZERO].signal_agent(signal.SIGSTOP)
    os.kill(pid, signal.SIGSTOP)
    assert await_failover(group, writers, frozen) < TIMEOUT_S
    group.pods[ZERO].signal_agent(signal.SIGCONT)
    group.eventually(group.settled)
    assert len(writers.primary_history()) == 2


def test_primary_keeps_serving_during_api_server_outage(group: LeaseGroup, writers: MemberWriters) -> None:
    cut, replication_id = time.monotonic(), group.replication_info(ZERO)["master_replid"]
    for relay in group.to_api.values():
        relay.cut.set()
    time.sleep(4 * DURATION_S)
    assert writers.primary_history() == [ZERO]
    assert writers.gap_s(cut) < SLACK_S
    for relay in group.to_api.values():
        relay.cut.clear()
    time.sleep(2 * DURATION_S)
    assert writers.primary_history() == [ZERO]
    assert group.replication_info(ZERO)["master_replid"] == replication_id, "the primary was demoted in between"
    assert group.settled()


def test_primary_keeps_serving_when_only_it_loses_api_server(group: LeaseGroup, writers: MemberWriters) -> None:
    cut, replication_id = time.monotonic(), group.replication_info(ZERO)["master_replid"]
    group.to_api[ZERO].cut.set()
    time.sleep(4 * DURATION_S)
    assert writers.primary_history() == [ZERO]
    assert group.replication_info(ZERO)["master_replid"] == replication_id, "the primary was demoted in between"
    assert writers.gap_s(cut) < SLACK_S


def test_primary_self_demotes_without_api_server_and_one_peer(group: LeaseGroup, writers: MemberWriters) -> None:
    for relay in group.to_api.values():
        relay.cut.set()
    group.pods[TWO].signal_agent(signal.SIGSTOP)
    demoted_by = time.monotonic() + 2 * DURATION_S
    time.sleep(2 * DURATION_S + 2.0)
    assert writers.after(demoted_by) == []
    pid = group.pods[ZERO].server_pid
    for relay in group.to_api.values():
        relay.cut.clear()
    group.eventually(lambda: writers.after(demoted_by))
    assert len(writers.primary_history()) <= 2
    assert group.pods[ZERO].server_pid == pid, "the agent must demote it before the watchdog fires"
    primary = group.primary()
    assert primary is not None
    assert writers.lost(primary, before=demoted_by) == []
    group.pods[TWO].signal_agent(signal.SIGCONT)
    group.eventually(group.settled)


@pytest.mark.core
def test_isolated_primary_stops_writes_before_failover(group: LeaseGroup, writers: MemberWriters) -> None:
    cut = time.monotonic()
    group.isolate(ZERO)
    assert await_failover(group, writers, cut) < TIMEOUT_S
    time.sleep(DURATION_S)
    group.heal(ZERO)
    group.eventually(group.settled)
    assert len(writers.primary_history()) == 2


def test_primary_partitioned_from_peers_gives_up_lease(version: str) -> None:
    """The primary still reaches the API server, so it could renew its Lease forever while rejecting all writes."""
    settings = {"min-replicas-to-write": "1", "min-replicas-max-lag": str(DURATION_S // 2), "repl-timeout": "60"}
    with LeaseGroup(version, settings=settings) as group, MemberWriters(group) as writers:
        group.eventually(lambda: writers.primary_history() == [ZERO])
        cut = time.monotonic()
        group.partition_from_peers(ZERO)
        assert await_failover(group, writers, cut) < TIMEOUT_S
        primary = group.primary()
        assert primary is not None
        assert writers.lost(primary, before=cut - 1.0) == []
        time.sleep(DURATION_S)
        group.heal(ZERO)
        group.eventually(group.settled)
        assert writers.primary_history() == [ZERO, primary]


def test_isolated_replica_causes_no_failover(group: LeaseGroup, writers: MemberWriters) -> None:
    group.isolate(ONE)
    time.sleep(3 * DURATION_S)
    group.heal(ONE)
    group.eventually(group.settled)
    assert writers.primary_history() == [ZERO]
