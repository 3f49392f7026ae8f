"""Forming a cluster from empty servers, and leaving a correct cluster unchanged."""

from __future__ import annotations

import time

import pytest

from tests.core import core_on
from tests.dataplane import scenes
from tests.dataplane.servers import NODE_TIMEOUT_MS, Fleet
from valkeyctl.dataplane.client import Credentials
from valkeyctl.dataplane.cluster.apply import REQUIRED_COMMANDS, REQUIRED_COMMANDS_SINCE_9
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.slots import parse_layout
from valkeyctl.dataplane.steps import SetEpoch, SetNodeTimeout
from valkeyctl.dataplane.view import Role


@pytest.mark.parametrize(("shards", "replicas"), [(3, 1), (6, 2), (1, 0), (3, 0)])
def test_forms_a_cluster(line: str, shards: int, replicas: int) -> None:
    spec = scenes.spec_of(shards, replicas)
    with Fleet(spec, line) as fleet:
        fleet.start()
        view = scenes.run(fleet)
        scenes.assert_ready(fleet, view)
        assert [len(slots) for slots in scenes.layout_of(view).values()] == [len(slots) for slots in spec.layout]
        assert scenes.primaries(view) == {shard: Member(shard, 0) for shard in range(shards)}
        assert {node.version.rpartition(".")[0] for node in view.nodes.values()} == {line}


def test_primaries_have_distinct_epochs(line: str) -> None:
    with Fleet(scenes.spec_of(3, 1), line) as fleet:
        fleet.start()
        reports = scenes.Told()
        view = scenes.run(fleet, told=reports)
        assert reports.done[:3] == tuple(SetEpoch(Member(shard, 0), shard + 1).describe() for shard in range(3))
        # The values may differ: a primary bumps its epoch if a new replica that it still considers a primary reports
        # the same one.
        epochs = {node.config_epoch for node in view.nodes.values() if node.role is Role.PRIMARY}
        assert len(epochs) == 3
        assert min(epochs) > 0


@core_on("8.1")
def test_meets_an_explicit_layout_to_the_slot(line: str) -> None:
    layout = parse_layout({0: "0-99,16000-16383", 1: "100-9999", 2: "10000-15999"})
    with Fleet(Spec("t", 3, 1, layout, explicit=True), line) as fleet:
        fleet.start()
        view = scenes.run(fleet)
        scenes.assert_ready(fleet, view)
        assert scenes.layout_of(view) == dict(enumerate(layout))


def test_serves_at_once_where_the_timeout_is_known(line: str) -> None:
    spec = scenes.spec_of(3, 1, node_timeout_ms=15000)
    with Fleet(spec, line, {"cluster-node-timeout": "15000"}) as fleet:
        fleet.start()
        time.sleep(2.2)  # a new server waits 2 s before it serves
        reports = scenes.Told()
        view = scenes.run(fleet, told=reports)
        scenes.assert_ready(fleet, view)
        assert SetNodeTimeout(Member(0, 0), 500).describe() in reports.done, "otherwise it waits for 5 s"
        for member in spec.members:
            assert fleet.ask(member, "CONFIG", "GET", "cluster-node-timeout") == ["cluster-node-timeout", "15000"]


def test_puts_back_a_timeout_that_a_dead_run_left_short(line: str) -> None:
    spec = scenes.spec_of(3, 1, node_timeout_ms=NODE_TIMEOUT_MS)
    with Fleet(spec, line) as fleet:
        fleet.start()
        scenes.run(fleet)
        fleet.ask(Member(1, 0), "CONFIG", "SET", "cluster-node-timeout", "500")
        reports = scenes.Told()
        scenes.run(fleet, told=reports)
        assert reports.done == (SetNodeTimeout(Member(1, 0), NODE_TIMEOUT_MS).describe(),)
        timeout = fleet.ask(Member(1, 0), "CONFIG", "GET", "cluster-node-timeout")
        assert timeout == ["cluster-node-timeout", str(NODE_TIMEOUT_MS)]


@core_on("8.1")
def test_leaves_alone_what_is_right(line: str) -> None:
    with Fleet(scenes.spec_of(3, 1), line) as fleet:
        fleet.start()
        scenes.run(fleet)
        before = scenes.commands_counted(fleet)
        reports = scenes.Told()
        view = scenes.run(fleet, told=reports)
        scenes.assert_only_reads(before, scenes.commands_counted(fleet))
        assert reports.done == ()
        scenes.assert_ready(fleet, view)


def test_adopts_another_even_assignment(line: str) -> None:
    """An evenly split cluster from another tool is kept, although a different shard has the extra slot."""
    existing = parse_layout({0: "0-5460", 1: "5461-10922", 2: "10923-16383"})
    with Fleet(Spec("t", 3, 1, existing, explicit=True), line) as fleet:
        fleet.start()
        scenes.run(fleet)
        before = scenes.commands_counted(fleet)
        view = scenes.run(fleet, scenes.spec_of(3, 1))
        scenes.assert_only_reads(before, scenes.commands_counted(fleet))
        assert scenes.layout_of(view) == dict(enumerate(existing))


def rights_needed(line: str) -> list[str]:
    return [*REQUIRED_COMMANDS, *(REQUIRED_COMMANDS_SINCE_9 if line == "9.1" else ())]


@core_on("9.1")
def test_needs_no_other_rights_than_those_listed(line: str) -> None:
    """A user with only the listed commands can form and repair the cluster without an ACL denial."""
    spec = scenes.spec_of(3, 1, node_timeout_ms=15000)
    with Fleet(spec, line, {"cluster-node-timeout": "15000"}) as fleet:
        fleet.start()
        acl_rules = [f"+{command}" for command in rights_needed(line)]
        for member in spec.members:
            fleet.ask(member, "ACL", "SETUSER", "op", "on", ">secret", "resetkeys", "-@all", *acl_rules)
        fleet.login = Credentials("op", "secret")
        scenes.run(fleet)
        other = str(fleet.ask(Member(1, 0), "CLUSTER", "MYID"))
        fleet.ask(Member(0, 0), "CLUSTER", "SETSLOT", 7, "MIGRATING", other)
        fleet.ask(Member(0, 0), "CLUSTER", "DELSLOTS", 9)
        fleet.ask(Member(2, 1), "CLUSTER", "REPLICATE", other)
        fleet.replace(Member(1, 1))
        fleet.ask(Member(1, 1), "ACL", "SETUSER", "op", "on", ">secret", "resetkeys", "-@all", *acl_rules)
        scenes.assert_ready(fleet, scenes.run(fleet))
        assert [fleet.ask(member, "ACL", "LOG") for member in spec.members] == [[]] * 6


def test_a_missing_right_is_told_by_name(line: str) -> None:
    spec = scenes.spec_of(1, 0)
    with Fleet(spec, line) as fleet:
        fleet.start()
        acl_rules = [f"+{command}" for command in rights_needed(line) if command != "cluster|addslotsrange"]
        fleet.ask(Member(0, 0), "ACL", "SETUSER", "op", "on", ">secret", "-@all", *acl_rules)
        fleet.login = Credentials("op", "secret")
        error = scenes.blocked_reason(fleet)
        assert "s0-0: assign slots 0-16383 (CLUSTER ADDSLOTSRANGE) failed 5 times" in str(error)
        assert "cluster|addslotsrange" in str(error)
        assert "ACL rules" in error.remedy


@core_on("9.1")
def test_forms_with_a_password_and_never_tells_it(line: str) -> None:
    secret = 'p"a ss\\w0rd'  # noqa: S105
    with Fleet(scenes.spec_of(3, 1), line, password=secret) as fleet:
        fleet.start()
        reports = scenes.Told()
        view = scenes.run(fleet, told=reports)
        scenes.assert_ready(fleet, view)
        assert secret not in repr(reports.lines) + repr(view) + repr(fleet.dialer) + str(fleet.dialer)
