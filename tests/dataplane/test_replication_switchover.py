"""Switchovers in a replication group under concurrent writers: no acknowledged write is lost."""

from __future__ import annotations

import pytest

from tests.dataplane import replication_group
from tests.dataplane.replication_group import FIRST, SECOND, THIRD, ReplicationGroup, Writer, spec_of
from tests.dataplane.servers import PORT
from tests.dataplane.single_step import apply
from tests.operation import ProgressLog
from valkeyctl.dataplane.reconcile.plan import Steps
from valkeyctl.dataplane.replication.model import SwitchoverState
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.dataplane.replication.steps import AbortSwitchover, Switchover


@pytest.mark.core
def test_switchover_loses_no_acknowledged_write(version: str) -> None:
    with ReplicationGroup(spec_of(2), version) as group:
        replication_group.run_fresh(group)
        with Writer(group) as writer:
            for target in (SECOND, THIRD, FIRST):
                writer.await_more()
                group.spec = spec_of(2, formed=True, primary=target.ordinal)
                reports = ProgressLog()
                assert replication_group.primary_of(group, replication_group.run(group, progress=reports)) == target
                assert sum("switch over to" in step for step in reports.done) == 1
            writer.await_more()
        assert not writer.lost(FIRST)


def test_switchover_resumes_after_any_step(version: str) -> None:
    with ReplicationGroup(spec_of(2), version) as group:
        replication_group.run_fresh(group)
        taken = steps = 0
        keys = group.write(FIRST, "a")
        while taken == steps:
            steps += 1
            spec = spec_of(2, formed=True, primary=steps % 3)
            taken = replication_group.take_steps(group, steps, spec)
            primary = replication_group.primary_of(group, replication_group.run(group, spec), spec)
            assert primary.ordinal == steps % 3
            keys |= group.write(primary, f"round {steps}")
            assert all(group.holds(member, keys) for member in spec.members)
        assert steps > 1


def test_switchover_step_is_idempotent(version: str) -> None:
    with ReplicationGroup(spec_of(1), version) as group:
        replication_group.run_fresh(group)
        spec = spec_of(1, formed=True, primary=1)
        group.await_listing(FIRST, SECOND)
        next_plan = replication_group.current_plan(group, spec)
        assert isinstance(next_plan, Steps)
        (step,) = next_plan.actions
        assert isinstance(step, Switchover)
        for _ in range(3):
            apply(step, group.directory(), group.dialer)
        assert replication_group.primary_of(group, replication_group.run(group, spec), spec) == SECOND


def test_no_switchover_to_replica_out_of_sync(version: str) -> None:
    with ReplicationGroup(spec_of(1), version) as group:
        replication_group.run_fresh(group)
        group.execute(SECOND, "REPLICAOF", "127.0.0.1", 1)
        next_plan = replication_group.current_plan(group, spec_of(1, formed=True, primary=1))
        assert isinstance(next_plan, Steps)
        assert not any(isinstance(step, Switchover) for step in next_plan.actions)


@pytest.mark.parametrize("aborted_by", ["reconciler", "server"])
def test_stuck_switchover_is_aborted(version: str, aborted_by: str) -> None:
    """A manual `FAILOVER TO` a frozen replica, without a timeout, would block writes forever."""
    with ReplicationGroup(spec_of(1), version) as group:
        replication_group.run_fresh(group)
        keys = group.write(FIRST, "a")
        group.servers[SECOND].freeze()
        group.execute(FIRST, "SET", "not sent", "1")
        # The timeout must outlast an observation, which tries the unresponsive member twice.
        timeout = ["TIMEOUT", 5000] if aborted_by == "server" else []
        group.execute(FIRST, "FAILOVER", "TO", group.servers[SECOND].host, PORT, *timeout)
        view = replication_group.observe_once(group)
        assert view.nodes[FIRST].switchover is SwitchoverState.WAITING
        next_plan = plan(group.spec, view)
        assert isinstance(next_plan, Steps)
        assert next_plan.actions == (AbortSwitchover(FIRST),)
        if aborted_by == "reconciler":
            apply(next_plan.actions[0], group.directory(), group.dialer)
        assert group.execute(FIRST, "SET", "b", "1")
        group.servers[SECOND].thaw()
        assert replication_group.primary_of(group, replication_group.run(group)) == FIRST
        apply(AbortSwitchover(FIRST), group.directory(), group.dialer)
        assert group.holds(SECOND, {**keys, "b": "1"})
