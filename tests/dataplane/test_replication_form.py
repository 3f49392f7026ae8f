"""Forming a replication group of real servers, and scaling it in."""

from __future__ import annotations

import pytest

from tests.dataplane import replication_group
from tests.dataplane.replication_group import FIRST, SECOND, THIRD, ReplicationGroup, spec_of
from tests.dataplane.servers import NEWEST
from tests.operation import ProgressLog
from valkeyctl.dataplane.auth.acl import GROUP_COMMANDS
from valkeyctl.dataplane.connection.client import Credentials
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.plan import Done
from valkeyctl.dataplane.replication.conditions import report
from valkeyctl.dataplane.view import Phase, Unreachable, UnreachableReason


@pytest.mark.core
@pytest.mark.parametrize("replicas", [0, 1, 2])
def test_new_members_form_primary_and_replicas(version: str, replicas: int) -> None:
    with ReplicationGroup(spec_of(replicas), version) as group:
        view = replication_group.run_fresh(group)
        assert replication_group.primary_of(group, view) == FIRST
        keys = group.write(FIRST, "a")
        assert all(group.holds(member, keys) for member in group.spec.members)
        reports = ProgressLog()
        replication_group.run(group, progress=reports)
        assert not reports.done, "a second reconcile must be a no-op"


@pytest.mark.core
def test_scale_in_switches_over_before_removing_primary(version: str) -> None:
    with ReplicationGroup(spec_of(0), version) as group:
        replication_group.run_fresh(group)
        keys = group.write(FIRST, "a")
        group.spec = spec_of(2, formed=True, primary=2)
        group.start(SECOND, THIRD)
        assert replication_group.primary_of(group, replication_group.run(group)) == THIRD
        group.spec = spec_of(1, formed=True, leaving=(THIRD,))
        view = replication_group.run(group)
        assert replication_group.primary_of(group, view) == FIRST
        assert all(group.holds(member, keys) for member in (FIRST, SECOND))
        group.kill(THIRD)
        assert replication_group.current_plan(group) == Done()


@pytest.mark.core
def test_required_commands_suffice_to_form_and_switch_over(version: str) -> None:
    """A user with only the listed commands can form the group and switch over without an ACL denial."""
    login = Credentials("operator", "secret")
    acl_rules = [f"+{command}" for command in GROUP_COMMANDS]
    with ReplicationGroup(spec_of(1), version, login=login) as group:
        group.start()
        for member in group.spec.members:
            group.execute(member, "ACL", "SETUSER", "operator", "on", ">secret", *acl_rules)
        replication_group.run(group)
        group.spec = spec_of(1, primary=1, formed=True)
        assert replication_group.primary_of(group, replication_group.run(group)) == SECOND
        assert [group.execute(member, "ACL", "LOG") for member in group.spec.members] == [[], []]
        group.execute(FIRST, "ACL", "SETUSER", "operator", "-info")
        outcome = replication_group.observe_once(group).outcomes[FIRST]
        assert isinstance(outcome, Unreachable)
        assert outcome.reason is UnreachableReason.NO_PERMISSION


def test_frozen_member_is_unreachable_not_absent() -> None:
    with ReplicationGroup(spec_of(1), NEWEST) as group:
        replication_group.run_fresh(group)
        group.servers[SECOND].freeze()
        view = replication_group.observe_once(group)
        outcome = view.outcomes[SECOND]
        assert isinstance(outcome, Unreachable)
        assert outcome.reason is UnreachableReason.TIMEOUT
        status = report(spec_of(1, formed=True), view)
        assert (status.phase, status.primary) == (Phase.DEGRADED, "t-s0-0")
        assert status.condition("MembersPresent").reason == "NoReply"
        group.servers[SECOND].thaw()
        assert replication_group.primary_of(group, replication_group.run(group)) == Member(0, 0)
