"""Forming a replication group of real servers, from scratch or after an interrupted run."""

from __future__ import annotations

from contextlib import suppress

import pytest

from tests.core import core_on
from tests.dataplane import replication_group
from tests.dataplane.cluster_helpers import ProgressLog
from tests.dataplane.replication_group import FIRST, SECOND, THIRD, ReplicationGroup, spec_of
from tests.dataplane.servers import NEWEST, PORT
from valkeyctl.dataplane import errors
from valkeyctl.dataplane.client import Credentials
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.plan import Done
from valkeyctl.dataplane.replication.apply import COMMANDS_NEEDED, apply
from valkeyctl.dataplane.replication.conditions import report
from valkeyctl.dataplane.replication.plan import Announce, Promote, Switchover
from valkeyctl.dataplane.view import Phase, Unreachable, UnreachableReason


@core_on("9.1")
@pytest.mark.parametrize("replicas", [0, 1, 2])
def test_members_that_follow_nobody_become_a_primary_and_its_replicas(version: str, replicas: int) -> None:
    with ReplicationGroup(spec_of(replicas), version) as dataset:
        view = replication_group.run_fresh(dataset)
        assert replication_group.primary_of(dataset, view) == FIRST
        keys = dataset.write(FIRST, "a")
        assert all(dataset.holds(member, keys) for member in dataset.spec.members)
        reports = ProgressLog()
        replication_group.run(dataset, told=reports)
        assert not reports.done, "at the goal there is nothing to do"


def test_the_member_that_is_wished_for_begins(version: str) -> None:
    with ReplicationGroup(spec_of(2, primary=2), version) as dataset:
        assert replication_group.primary_of(dataset, replication_group.run_fresh(dataset)) == THIRD


def test_servers_that_all_started_as_primaries_are_one_dataset_afterwards(version: str) -> None:
    with ReplicationGroup(spec_of(2), version) as dataset:
        dataset.start(replicaof=None)
        assert replication_group.primary_of(dataset, replication_group.run(dataset)) == FIRST


def test_a_run_that_stopped_after_any_step_is_gone_on_with(version: str) -> None:
    with ReplicationGroup(spec_of(2), version) as dataset:
        steps = 0
        while True:
            dataset.start()
            taken = replication_group.take_steps(dataset, steps)
            assert replication_group.primary_of(dataset, replication_group.run(dataset)) == FIRST
            dataset.kill(*dataset.spec.members)
            if taken < steps:
                break
            steps += 1
        assert steps > 3


@core_on("9.1")
def test_members_come_and_go_and_the_role_leaves_before_who_has_it(version: str) -> None:
    with ReplicationGroup(spec_of(0), version) as dataset:
        replication_group.run_fresh(dataset)
        keys = dataset.write(FIRST, "a")
        dataset.spec = spec_of(2, formed=True, primary=2)
        dataset.start(SECOND, THIRD)
        assert replication_group.primary_of(dataset, replication_group.run(dataset)) == THIRD
        dataset.spec = spec_of(1, formed=True, leaving=(THIRD,))
        view = replication_group.run(dataset)
        assert replication_group.primary_of(dataset, view) == FIRST
        assert all(dataset.holds(member, keys) for member in (FIRST, SECOND))
        dataset.kill(THIRD)
        assert replication_group.current_plan(dataset) == Done()


@core_on("9.1")
def test_the_commands_named_are_enough(version: str) -> None:
    """A user with only the listed commands can form the group and switch over without an ACL denial."""
    login = Credentials("operator", "secret")
    acl_rules = [f"+{command}" for command in COMMANDS_NEEDED]
    with ReplicationGroup(spec_of(1), version, login=login) as dataset:
        dataset.start()
        for member in dataset.spec.members:
            dataset.ask(member, "ACL", "SETUSER", "operator", "on", ">secret", *acl_rules)
        replication_group.run(dataset)
        dataset.spec = spec_of(1, primary=1, formed=True)
        assert replication_group.primary_of(dataset, replication_group.run(dataset)) == SECOND
        assert [dataset.ask(member, "ACL", "LOG") for member in dataset.spec.members] == [[], []]
        dataset.ask(FIRST, "ACL", "SETUSER", "operator", "-info")
        outcome = replication_group.observe_once(dataset).outcomes[FIRST]
        assert isinstance(outcome, Unreachable)
        assert outcome.reason is UnreachableReason.NO_PERMISSION


def test_a_server_in_cluster_mode_is_refused_and_left_alone() -> None:
    with ReplicationGroup(spec_of(1), NEWEST) as dataset:
        dataset.start(FIRST)
        dataset.options = {"cluster-enabled": "yes"}
        dataset.start(SECOND, replicaof=None)
        error = replication_group.blocked(dataset)
        assert "s0-1 runs in cluster mode" in error.problem
        assert not error.done
        assert dataset.replication_info(FIRST)["role"] == "slave"


def test_a_silent_member_is_unreachable_and_not_absent() -> None:
    with ReplicationGroup(spec_of(1), NEWEST) as dataset:
        replication_group.run_fresh(dataset)
        dataset.servers[SECOND].freeze()
        view = replication_group.observe_once(dataset)
        outcome = view.outcomes[SECOND]
        assert isinstance(outcome, Unreachable)
        assert outcome.reason is UnreachableReason.TIMEOUT
        status = report(spec_of(1, formed=True), view)
        assert (status.phase, status.primary) == (Phase.DEGRADED, "t-s0-0")
        assert status.condition("MembersPresent").reason == "NoReply"
        dataset.servers[SECOND].thaw()
        assert replication_group.primary_of(dataset, replication_group.run(dataset)) == Member(0, 0)


@pytest.mark.parametrize("missing", COMMANDS_NEEDED)
def test_each_of_the_commands_named_is_needed(missing: str) -> None:
    """Without the command `missing`, the ACL log shows denials of that command and no other."""
    login = Credentials("operator", "secret")
    acl_rules = [f"+{command}" for command in COMMANDS_NEEDED if command != missing]
    with ReplicationGroup(spec_of(1, primary=1), NEWEST, login=login) as dataset:
        dataset.start(FIRST, replicaof=None)
        dataset.start(SECOND, replicaof=dataset.servers[FIRST].host)
        dataset.await_link(SECOND, to=FIRST)
        dataset.await_listing(FIRST, SECOND)
        steps = (
            Switchover(FIRST, SECOND, Address(dataset.servers[SECOND].host, PORT)),
            Announce(SECOND),
            Promote(SECOND),
        )
        for member in dataset.spec.members:
            dataset.ask(member, "ACL", "SETUSER", "operator", "on", ">secret", *acl_rules)
        replication_group.observe_once(dataset)
        for step in steps:
            with suppress(errors.NoPermissionError):
                apply(step, dataset.directory(), dataset.dialer)
        refused = [entry for member in dataset.spec.members for entry in dataset.refusals(member)]
        assert set(refused) == {missing}
