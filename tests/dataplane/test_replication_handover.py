"""Switchovers in a replication group under concurrent writers: no acknowledged write is lost."""

from __future__ import annotations

import pytest

from tests.dataplane import replication_group
from tests.dataplane.cluster_helpers import ProgressLog
from tests.dataplane.replication_group import FIRST, SECOND, THIRD, ReplicationGroup, Writer, spec_of
from tests.dataplane.servers import PORT
from valkeyctl.dataplane.plan import Steps
from valkeyctl.dataplane.replication.apply import apply
from valkeyctl.dataplane.replication.model import SwitchoverState
from valkeyctl.dataplane.replication.plan import AbortSwitchover, Switchover, plan


@pytest.mark.core
def test_the_role_goes_to_who_is_wished_for_and_no_acknowledged_write_is_lost(version: str) -> None:
    with ReplicationGroup(spec_of(2), version) as dataset:
        replication_group.run_fresh(dataset)
        with Writer(dataset) as writer:
            for target in (SECOND, THIRD, FIRST):
                writer.await_more()
                dataset.spec = spec_of(2, formed=True, primary=target.ordinal)
                reports = ProgressLog()
                assert replication_group.primary_of(dataset, replication_group.run(dataset, told=reports)) == target
                assert sum("switch over to" in step for step in reports.done) == 1
            writer.await_more()
        assert not writer.lost(FIRST)


def test_a_run_that_stopped_after_any_step_of_a_handover_is_gone_on_with(version: str) -> None:
    with ReplicationGroup(spec_of(2), version) as dataset:
        replication_group.run_fresh(dataset)
        taken = steps = 0
        keys = dataset.write(FIRST, "a")
        while taken == steps:
            steps += 1
            spec = spec_of(2, formed=True, primary=steps % 3)
            taken = replication_group.take_steps(dataset, steps, spec)
            primary = replication_group.primary_of(dataset, replication_group.run(dataset, spec), spec)
            assert primary.ordinal == steps % 3
            keys |= dataset.write(primary, f"round {steps}")
            assert all(dataset.holds(member, keys) for member in spec.members)
        assert steps > 1


def test_a_handover_asked_for_twice_is_one(version: str) -> None:
    with ReplicationGroup(spec_of(1), version) as dataset:
        replication_group.run_fresh(dataset)
        spec = spec_of(1, formed=True, primary=1)
        dataset.await_listing(FIRST, SECOND)
        next_plan = replication_group.current_plan(dataset, spec)
        assert isinstance(next_plan, Steps)
        (step,) = next_plan.actions
        assert isinstance(step, Switchover)
        for _ in range(3):
            apply(step, dataset.directory(), dataset.dialer)
        assert replication_group.primary_of(dataset, replication_group.run(dataset, spec), spec) == SECOND


def test_a_replica_that_is_not_in_sync_gets_no_role(version: str) -> None:
    with ReplicationGroup(spec_of(1), version) as dataset:
        replication_group.run_fresh(dataset)
        dataset.ask(SECOND, "REPLICAOF", "127.0.0.1", 1)
        next_plan = replication_group.current_plan(dataset, spec_of(1, formed=True, primary=1))
        assert isinstance(next_plan, Steps)
        assert not any(isinstance(step, Switchover) for step in next_plan.actions)


@pytest.mark.parametrize("by", ["us", "itself"])
def test_a_handover_that_does_not_end_is_given_up(version: str, by: str) -> None:
    """A manual `FAILOVER TO` a frozen replica, without a timeout, would block writes forever."""
    with ReplicationGroup(spec_of(1), version) as dataset:
        replication_group.run_fresh(dataset)
        keys = dataset.write(FIRST, "a")
        dataset.servers[SECOND].freeze()
        dataset.ask(FIRST, "SET", "not sent", "1")
        # The timeout must outlast an observation, which tries the unresponsive member twice.
        timeout = ["TIMEOUT", 5000] if by == "itself" else []
        dataset.ask(FIRST, "FAILOVER", "TO", dataset.servers[SECOND].host, PORT, *timeout)
        view = replication_group.observe_once(dataset)
        assert view.nodes[FIRST].switchover is SwitchoverState.WAITING
        next_plan = plan(dataset.spec, view)
        assert isinstance(next_plan, Steps)
        assert next_plan.actions == (AbortSwitchover(FIRST),)
        if by == "us":
            apply(next_plan.actions[0], dataset.directory(), dataset.dialer)
        assert dataset.ask(FIRST, "SET", "b", "1")
        dataset.servers[SECOND].thaw()
        assert replication_group.primary_of(dataset, replication_group.run(dataset)) == FIRST
        apply(AbortSwitchover(FIRST), dataset.directory(), dataset.dialer)
        assert dataset.holds(SECOND, {**keys, "b": "1"})
