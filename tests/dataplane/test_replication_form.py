"""Forming a replication group of real servers, from scratch or after an interrupted run."""

from __future__ import annotations

from contextlib import suppress

import pytest

from tests.core import core_on
from tests.dataplane import datasets
from tests.dataplane.datasets import FIRST, SECOND, THIRD, Dataset, spec_of
from tests.dataplane.scenes import Told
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
def test_members_that_follow_nobody_become_a_primary_and_its_replicas(line: str, replicas: int) -> None:
    with Dataset(spec_of(replicas), line) as dataset:
        view = datasets.run_fresh(dataset)
        assert datasets.primary_of(dataset, view) == FIRST
        keys = dataset.write(FIRST, "a")
        assert all(dataset.holds(member, keys) for member in dataset.spec.members)
        reports = Told()
        datasets.run(dataset, told=reports)
        assert not reports.done, "at the goal there is nothing to do"


def test_the_member_that_is_wished_for_begins(line: str) -> None:
    with Dataset(spec_of(2, primary=2), line) as dataset:
        assert datasets.primary_of(dataset, datasets.run_fresh(dataset)) == THIRD


def test_servers_that_all_started_as_primaries_are_one_dataset_afterwards(line: str) -> None:
    with Dataset(spec_of(2), line) as dataset:
        dataset.start(replicaof=None)
        assert datasets.primary_of(dataset, datasets.run(dataset)) == FIRST


def test_a_run_that_stopped_after_any_step_is_gone_on_with(line: str) -> None:
    with Dataset(spec_of(2), line) as dataset:
        steps = 0
        while True:
            dataset.start()
            taken = datasets.take_steps(dataset, steps)
            assert datasets.primary_of(dataset, datasets.run(dataset)) == FIRST
            dataset.kill(*dataset.spec.members)
            if taken < steps:
                break
            steps += 1
        assert steps > 3


@core_on("9.1")
def test_members_come_and_go_and_the_role_leaves_before_who_has_it(line: str) -> None:
    with Dataset(spec_of(0), line) as dataset:
        datasets.run_fresh(dataset)
        keys = dataset.write(FIRST, "a")
        dataset.spec = spec_of(2, formed=True, primary=2)
        dataset.start(SECOND, THIRD)
        assert datasets.primary_of(dataset, datasets.run(dataset)) == THIRD
        dataset.spec = spec_of(1, formed=True, leaving=(THIRD,))
        view = datasets.run(dataset)
        assert datasets.primary_of(dataset, view) == FIRST
        assert all(dataset.holds(member, keys) for member in (FIRST, SECOND))
        dataset.kill(THIRD)
        assert datasets.what_next(dataset) == Done()


@core_on("9.1")
def test_the_commands_named_are_enough(line: str) -> None:
    """A user with only the listed commands can form the group and switch over without an ACL denial."""
    login = Credentials("operator", "secret")
    acl_rules = [f"+{command}" for command in COMMANDS_NEEDED]
    with Dataset(spec_of(1), line, login=login) as dataset:
        dataset.start()
        for member in dataset.spec.members:
            dataset.ask(member, "ACL", "SETUSER", "operator", "on", ">secret", *acl_rules)
        datasets.run(dataset)
        dataset.spec = spec_of(1, primary=1, formed=True)
        assert datasets.primary_of(dataset, datasets.run(dataset)) == SECOND
        assert [dataset.ask(member, "ACL", "LOG") for member in dataset.spec.members] == [[], []]
        dataset.ask(FIRST, "ACL", "SETUSER", "operator", "-info")
        outcome = datasets.look(dataset).outcomes[FIRST]
        assert isinstance(outcome, Unreachable)
        assert outcome.reason is UnreachableReason.NO_PERMISSION


def test_a_server_in_cluster_mode_is_refused_and_left_alone() -> None:
    with Dataset(spec_of(1), NEWEST) as dataset:
        dataset.start(FIRST)
        dataset.options = {"cluster-enabled": "yes"}
        dataset.start(SECOND, replicaof=None)
        error = datasets.blocked(dataset)
        assert "s0-1 runs in cluster mode" in error.problem
        assert not error.done
        assert dataset.told(FIRST)["role"] == "slave"


def test_a_silent_member_is_unreachable_and_not_absent() -> None:
    with Dataset(spec_of(1), NEWEST) as dataset:
        datasets.run_fresh(dataset)
        dataset.servers[SECOND].freeze()
        view = datasets.look(dataset)
        outcome = view.outcomes[SECOND]
        assert isinstance(outcome, Unreachable)
        assert outcome.reason is UnreachableReason.TIMEOUT
        status = report(spec_of(1, formed=True), view)
        assert (status.phase, status.primary) == (Phase.DEGRADED, "t-s0-0")
        assert status.condition("MembersPresent").reason == "NoReply"
        dataset.servers[SECOND].thaw()
        assert datasets.primary_of(dataset, datasets.run(dataset)) == Member(0, 0)


@pytest.mark.parametrize("missing", COMMANDS_NEEDED)
def test_each_of_the_commands_named_is_needed(missing: str) -> None:
    """Without the command `missing`, the ACL log shows denials of that command and no other."""
    login = Credentials("operator", "secret")
    acl_rules = [f"+{command}" for command in COMMANDS_NEEDED if command != missing]
    with Dataset(spec_of(1, primary=1), NEWEST, login=login) as dataset:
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
        datasets.look(dataset)
        for step in steps:
            with suppress(errors.NoPermissionError):
                apply(step, dataset.directory(), dataset.dialer)
        refused = [entry for member in dataset.spec.members for entry in dataset.refusals(member)]
        assert set(refused) == {missing}
