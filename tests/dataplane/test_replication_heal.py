"""Repair of a replication group of real servers: no data on the most current copy is lost.

Decisions of the planner alone are tested on the newest Valkey version, and server behavior on every version.
"""

from __future__ import annotations

import time
from dataclasses import replace

import pytest

from tests.core import core_on
from tests.dataplane import replication_group
from tests.dataplane.cluster_helpers import ProgressLog
from tests.dataplane.replication_group import FIRST, SECOND, THIRD, ReplicationGroup, Writer, spec_of
from tests.dataplane.servers import NEWEST, PORT, new_address
from tests.timeouts import TIMEOUT_S
from valkeyctl.dataplane import errors
from valkeyctl.dataplane.plan import Steps
from valkeyctl.dataplane.replication.apply import reconcile_replication
from valkeyctl.dataplane.replication.plan import Demote, Promote

SNAPSHOTS = {"save": "3600 1000000"}
LOG = {"appendonly": "yes", "appendfsync": "always"}


@core_on("9.1")
def test_when_the_primary_is_killed_every_write_that_a_replica_acknowledged_is_kept(version: str) -> None:
    with ReplicationGroup(spec_of(2), version) as dataset:
        replication_group.run_fresh(dataset)
        dataset.spec = spec_of(2, formed=True, last_primary=0)
        with Writer(dataset, wait=True) as writer:
            writer.await_more()
            dataset.kill(FIRST)
            # The Pod returns without data, and waits as a replica until it is assigned a primary.
            dataset.start(FIRST)
            primary = replication_group.primary_of(dataset, replication_group.run(dataset))
            writer.await_more()
        assert primary != FIRST
        assert not writer.lost(primary)


def test_a_primary_that_comes_back_with_its_log_is_not_ahead_of_who_followed_it_to_the_end(version: str) -> None:
    """An AOF may lack the last two seconds of writes, which a replica has already acknowledged."""
    with ReplicationGroup(spec_of(2), version, {"appendonly": "yes"}) as dataset:
        replication_group.run_fresh(dataset)
        keys = dataset.write(FIRST, "a", 200)
        dataset.kill(FIRST)
        dataset.resume(FIRST)
        dataset.follow(FIRST, FIRST)
        dataset.spec = spec_of(2, formed=True, persistent=True, last_primary=0)
        assert replication_group.primary_of(dataset, replication_group.run(dataset)) != FIRST
        assert all(dataset.holds(member, keys) for member in dataset.spec.members)


@pytest.mark.core
def test_who_is_behind_is_not_promoted() -> None:
    with ReplicationGroup(spec_of(2), NEWEST) as dataset:
        replication_group.run_fresh(dataset)
        first = dataset.write(FIRST, "a")
        dataset.servers[SECOND].freeze()
        with dataset.client(FIRST) as client:
            client.set("b", "1")
            assert client.wait(1, 5000) >= 1
        dataset.kill(FIRST)
        # The frozen replica still has the write in its socket buffer, so replace it rather than resume it.
        dataset.kill(SECOND)
        dataset.start(SECOND)
        dataset.start(FIRST)
        dataset.spec = spec_of(2, formed=True)
        primary = replication_group.primary_of(dataset, replication_group.run(dataset))
        assert primary == THIRD
        assert all(dataset.holds(member, {**first, "b": "1"}) for member in dataset.spec.members)


@pytest.mark.parametrize(("options", "known"), [(SNAPSHOTS, False), (LOG, True)], ids=["snapshots", "log"])
def test_all_come_back_from_their_disks_with_all_that_the_primary_had(
    version: str, options: dict[str, str], *, known: bool
) -> None:
    """This holds when the replicas' RDBs are older, and with AOFs, which store no replication offset."""
    with ReplicationGroup(spec_of(2), version, options) as dataset:
        replication_group.run_fresh(dataset)
        keys = dataset.write(FIRST, "a")
        if options is SNAPSHOTS:
            for member in (SECOND, THIRD):
                dataset.ask(member, "SAVE")
            keys |= dataset.write(FIRST, "b")
            dataset.ask(FIRST, "SAVE")
        for member in dataset.spec.members:
            # As in the configuration that the agent renders, each server starts as a replica of the last primary.
            dataset.servers[member].options = {
                **dataset.servers[member].options,
                "replicaof": f"{dataset.servers[FIRST].host} {PORT}",
            }
        dataset.kill(*dataset.spec.members)
        dataset.resume(*dataset.spec.members)
        dataset.spec = spec_of(2, formed=True, persistent=True, last_primary=0 if known else None)
        assert replication_group.primary_of(dataset, replication_group.run(dataset)) == FIRST
        assert all(dataset.holds(member, keys) for member in dataset.spec.members)


@pytest.mark.core
def test_empty_disks_of_a_dataset_that_had_keys_need_a_persons_consent() -> None:
    with ReplicationGroup(spec_of(1), NEWEST) as dataset:
        replication_group.run_fresh(dataset)
        dataset.write(FIRST, "a")
        dataset.kill(FIRST, SECOND)
        dataset.start()
        dataset.spec = spec_of(1, formed=True, persistent=True)
        error = replication_group.blocked(dataset)
        assert "every volume is now empty" in error.problem
        assert "allowDataLoss" in error.remedy
        dataset.spec = spec_of(1, formed=True, persistent=True, accept_data_loss=True)
        assert replication_group.primary_of(dataset, replication_group.run(dataset)) == FIRST


def test_an_empty_server_that_started_as_primary_steps_back_for_who_has_the_data(version: str) -> None:
    """The replica is disconnected when the primary returns; otherwise it would sync the empty data."""
    with ReplicationGroup(spec_of(1), version) as dataset:
        replication_group.run_fresh(dataset)
        keys = dataset.write(FIRST, "a")
        dataset.kill(FIRST)
        dataset.follow(SECOND, SECOND)
        dataset.start(FIRST, replicaof=None)
        dataset.spec = spec_of(1, formed=True, last_primary=0)
        assert replication_group.primary_of(dataset, replication_group.run(dataset)) == SECOND
        assert dataset.holds(FIRST, keys)


@core_on("9.1")
def test_a_replica_promoted_by_hand_is_attached_again_and_it_is_told_what_that_drops(version: str) -> None:
    with ReplicationGroup(spec_of(2), version) as dataset:
        replication_group.run_fresh(dataset)
        keys = dataset.write(FIRST, "a")
        dataset.ask(SECOND, "REPLICAOF", "NO", "ONE")
        dataset.ask(SECOND, "SET", "stray", "1")
        keys |= dataset.write(FIRST, "b")
        next_plan = replication_group.current_plan(dataset)
        assert isinstance(next_plan, Steps)
        (step,) = next_plan.actions
        assert isinstance(step, Demote)
        assert "DATA LOSS" in step.describe()
        reports = ProgressLog()
        assert replication_group.primary_of(dataset, replication_group.run(dataset, told=reports)) == FIRST
        waiting = [line for progress in reports.lines for line in progress.waiting]
        assert any(line.startswith("about to: s0-1: demote extra primary") for line in waiting)
        assert dataset.holds(SECOND, keys)
        assert dataset.ask(SECOND, "EXISTS", "stray") == 0


def test_of_two_primaries_with_writes_of_their_own_the_recorded_one_stays_or_a_person_decides() -> None:
    """The replica is promoted while the former primary keeps accepting writes, so their histories diverge."""
    with ReplicationGroup(spec_of(1), NEWEST) as dataset:
        replication_group.run_fresh(dataset)
        dataset.write(FIRST, "a")
        dataset.ask(SECOND, "REPLICAOF", "NO", "ONE")
        newer = dataset.write(SECOND, "b")
        dataset.write(FIRST, "c")
        error = replication_group.blocked(dataset)
        assert "s0-0 and s0-1 are primaries" in error.problem
        assert not error.done
        dataset.spec = spec_of(1, formed=True, last_primary=1)
        assert replication_group.primary_of(dataset, replication_group.run(dataset)) == SECOND
        assert dataset.holds(FIRST, newer)


def test_a_second_primary_with_other_data_is_left_to_a_person_and_the_rest_is_healed() -> None:
    with ReplicationGroup(spec_of(2), NEWEST) as dataset:
        replication_group.run_fresh(dataset)
        dataset.write(FIRST, "a")
        dataset.kill(SECOND)
        dataset.start(SECOND, replicaof=None)
        other = dataset.write(SECOND, "other")
        dataset.follow(THIRD, THIRD)
        dataset.spec = spec_of(2, formed=True, last_primary=0)
        error = replication_group.blocked(dataset)
        assert "s0-1 is a second primary with 20 keys" in error.problem
        assert dataset.holds(SECOND, other)
        dataset.await_link(THIRD, to=FIRST)


def test_replicas_that_follow_a_replica_nobody_or_an_address_are_pointed_to_the_primary(version: str) -> None:
    with ReplicationGroup(spec_of(2), version) as dataset:
        replication_group.run_fresh(dataset)
        dataset.write(FIRST, "a")
        dataset.follow(THIRD, SECOND)
        dataset.await_link(THIRD, to=SECOND)
        reports = ProgressLog()
        assert replication_group.primary_of(dataset, replication_group.run(dataset, told=reports)) == FIRST
        assert reports.done == ("s0-2: replicate s0-0",)
        dataset.ask(SECOND, "REPLICAOF", "127.0.0.1", 1)
        assert replication_group.primary_of(dataset, replication_group.run(dataset)) == FIRST


def test_a_run_that_stopped_after_any_step_of_a_failover_is_gone_on_with(version: str) -> None:
    spec = spec_of(2, formed=True, member_timeout_s=0.0)
    with ReplicationGroup(spec, version) as dataset:
        replication_group.run(dataset, spec_of(2)) if dataset.servers else replication_group.run_fresh(dataset)
        keys: dict[str, str] = {}
        taken = steps = 0
        while taken == steps:
            steps += 1
            primary = replication_group.primary_of(dataset, replication_group.run(dataset))
            keys |= dataset.write(primary, f"round {steps}")
            dataset.kill(primary)
            dataset.start(primary)
            taken = replication_group.take_steps(dataset, steps)
            after = replication_group.primary_of(dataset, replication_group.run(dataset))
            assert after != primary
            assert all(dataset.holds(member, keys) for member in dataset.spec.members)
        assert steps > 3


def test_nobody_is_promoted_while_others_reach_the_primary() -> None:
    """The primary is unreachable for the reconciler but still serves clients. A promotion would cause split brain."""
    with ReplicationGroup(spec_of(1), NEWEST) as dataset:
        replication_group.run_fresh(dataset)
        dataset.write(FIRST, "a")
        spec = spec_of(1, formed=True, member_timeout_s=0.0)
        endpoints = dataset.directory()
        visible = {**endpoints, FIRST: replace(endpoints[FIRST], address=new_address())}
        with pytest.raises(errors.DeadlineExceededError) as raised:
            reconcile_replication(
                spec,
                lambda: visible,
                dataset.dialer,
                deadline_s=1.0,
                progress=ProgressLog(),
                check_interrupted=lambda: None,
            )
        assert "it is running and may be the primary" in raised.value.problem
        assert dataset.replication_info(SECOND)["role"] == "slave"


def test_a_disk_of_unknown_age_is_not_promoted_while_others_may_be_newer() -> None:
    """The replica restarted from an old RDB and has not synced since. The primary's Pod is still missing."""
    with ReplicationGroup(spec_of(1), NEWEST, SNAPSHOTS) as dataset:
        replication_group.run_fresh(dataset)
        old = dataset.write(FIRST, "old")
        dataset.ask(SECOND, "SAVE")
        keys = {**old, **dataset.write(FIRST, "new")}
        dataset.ask(FIRST, "SAVE")
        dataset.kill(FIRST, SECOND)
        dataset.resume(SECOND)
        away = spec_of(1, formed=True, persistent=True, member_timeout_s=0.0)
        next_plan = replication_group.current_plan(dataset, away)
        assert isinstance(next_plan, Steps)
        assert not any(isinstance(step, Promote) for step in next_plan.actions)
        assert any("it may have newer data" in line for line in next_plan.describe())
        dataset.resume(FIRST)
        assert replication_group.primary_of(dataset, replication_group.run(dataset, away), away) == FIRST
        assert dataset.holds(SECOND, keys)


def test_the_converge_waits_for_a_pod_that_is_away_and_serves_meanwhile() -> None:
    with ReplicationGroup(spec_of(2), NEWEST) as dataset:
        replication_group.run_fresh(dataset)
        dataset.kill(FIRST)
        began = time.monotonic()
        with pytest.raises(errors.DeadlineExceededError) as raised:
            reconcile_replication(
                spec_of(2, formed=True),
                dataset.directory,
                dataset.dialer,
                deadline_s=2.0,
                progress=ProgressLog(),
                check_interrupted=lambda: None,
            )
        assert time.monotonic() - began < TIMEOUT_S
        assert "s0-0: wait until its Pod is running" in raised.value.problem
        roles = [dataset.replication_info(member)["role"] for member in (SECOND, THIRD)]
        assert sorted(map(str, roles)) == ["master", "slave"]
