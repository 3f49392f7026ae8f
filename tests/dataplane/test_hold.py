"""Pausing writes on real servers and then stopping them all at once: each disk has every acknowledged write."""

from __future__ import annotations

import threading
import time
from collections.abc import Collection, Mapping
from contextlib import suppress

import valkey

from tests.core import core_on
from tests.dataplane import cluster_helpers
from tests.dataplane.servers import Fleet
from valkeyctl.dataplane.client import Credentials
from valkeyctl.dataplane.cluster.pause import (
    PAUSE_COMMANDS,
    disk_problems,
    pause_writes,
    plan_pause,
    set_config,
    unpause_writes,
)
from valkeyctl.dataplane.cluster.plan import ClusterPlan
from valkeyctl.dataplane.cluster.reconcile import reconcile_cluster
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.pool import TIMEOUT_S
from valkeyctl.dataplane.view import Role, View

LOG = {"appendonly": "yes", "appendfsync": "everysec"}
AT_REST = {"cluster-replica-no-failover": "yes", "shutdown-on-sigterm": "default"}
SPEC = cluster_helpers.spec_of(3, 1)


class Writing:
    """A thread that writes to one primary as fast as possible. `acknowledged` counts the successful writes."""

    def __init__(self, fleet: Fleet, member: Member, slot: str) -> None:
        self.acknowledged = 0
        self._fleet, self._member, self._slot = fleet, member, slot
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        with self._fleet.client(self._member) as client, suppress(valkey.ValkeyError):
            while True:
                client.set(f"{{{self._slot}}}{self.acknowledged}", "x")
                self.acknowledged += 1

    def until(self, count: int) -> None:
        deadline = time.monotonic() + 20
        while self.acknowledged < count:
            assert time.monotonic() < deadline
            time.sleep(0.01)

    def end(self) -> int:
        self._thread.join(20)
        assert not self._thread.is_alive()
        return self.acknowledged


def come_to_rest(fleet: Fleet, primaries: Collection[Member]) -> View:
    assert set_config(fleet.dialer, fleet.directory(), AT_REST) == {}
    endpoints = {member: fleet.directory()[member] for member in primaries}
    assert pause_writes(fleet.dialer, endpoints, for_s=60) == {}

    def decide(spec: Spec, view: View) -> ClusterPlan:
        return plan_pause(spec, view, members=spec.members, exactly=True)

    return reconcile_cluster(
        fleet.spec,
        fleet.directory,
        fleet.dialer,
        deadline_s=20,
        progress=cluster_helpers.ProgressLog(),
        check_interrupted=lambda: None,
        planner=decide,
    )


def terminate(fleet: Fleet) -> None:
    """Send SIGTERM to all servers, and wait until they exit."""
    processes = [server.process for server in fleet.servers.values() if server.process]
    for process in processes:
        process.terminate()
    for process in processes:
        assert process.wait(30) == 0
    for server in fleet.servers.values():
        server.process = None


def role_on_disk(fleet: Fleet, member: Member) -> Role:
    """Return the last role of a stopped server, from its nodes.conf."""
    lines = (fleet.servers[member].directory / "nodes.conf").read_text().splitlines()
    flags = next(line.split()[2] for line in lines if "myself" in line)
    return Role.PRIMARY if "master" in flags else Role.REPLICA


def keys(fleet: Fleet) -> Mapping[Member, int]:
    return {member: int(str(fleet.ask(member, "DBSIZE"))) for member in fleet.spec.members}


@core_on("9.1")
def test_every_copy_has_all_that_was_acknowledged_when_all_stop_at_once(version: str) -> None:
    with Fleet(SPEC, version, LOG) as fleet:
        fleet.start()
        view = cluster_helpers.run(fleet)
        primary = next(member for member, node in view.nodes.items() if member.shard == 0 and node.slots)
        slot = next(str(number) for number in range(1000) if Fleet.slot(str(number)) in view.nodes[primary].slots)
        writing = Writing(fleet, primary, slot)
        writing.until(500)
        come_to_rest(fleet, [member for member, node in view.nodes.items() if node.slots])
        assert disk_problems(fleet.dialer, fleet.directory()) == {}
        held = keys(fleet)
        assert {held[Member(0, 0)], held[Member(0, 1)]} == {writing.acknowledged}
        roles = {member: node.role for member, node in view.nodes.items()}
        ids = fleet.ids()
        terminate(fleet)
        assert {member: role_on_disk(fleet, member) for member in roles} == roles, "nobody took over from anybody"
        assert writing.end() == held[primary], "what was held was never acknowledged"

        fleet.resume(*SPEC.members)
        after = cluster_helpers.run(fleet)
        cluster_helpers.assert_ready(fleet, after)
        assert keys(fleet) == held
        assert fleet.ids() == ids


def test_each_disk_alone_has_everything(version: str) -> None:
    with Fleet(cluster_helpers.spec_of(1, 1), version, LOG) as fleet:
        fleet.start()
        view = cluster_helpers.run(fleet)
        primary, replica = sorted(view.nodes, key=lambda member: not view.nodes[member].slots)
        writing = Writing(fleet, primary, "a")
        writing.until(500)
        come_to_rest(fleet, [primary])
        terminate(fleet)
        acknowledged = writing.end()
        # The primary's disk is lost during the pause.
        fleet.resume(replica)
        assert fleet.ask(replica, "DBSIZE") == acknowledged


def test_writes_go_on_when_they_are_released_or_when_nobody_comes(version: str) -> None:
    with Fleet(cluster_helpers.spec_of(1, 0), version) as fleet:
        fleet.start()
        cluster_helpers.run(fleet)
        member = Member(0, 0)
        pause_writes(fleet.dialer, fleet.directory(), for_s=60)
        writing = Writing(fleet, member, "a")
        assert "paused_actions:write" in str(fleet.ask(member, "INFO", "clients"))
        assert writing.acknowledged == 0
        assert unpause_writes(fleet.dialer, fleet.directory()) == {}
        writing.until(1)
        pause_writes(fleet.dialer, fleet.directory(), for_s=0.2)
        writing.until(writing.acknowledged + 10)
        fleet.servers[member].kill()
        writing.end()


def test_who_gives_no_answer_for_a_moment_is_told_all_the_same(version: str) -> None:
    with Fleet(cluster_helpers.spec_of(1, 0), version) as fleet:
        fleet.start()
        server = fleet.servers[Member(0, 0)]
        server.freeze()
        threading.Timer(1.5 * TIMEOUT_S, server.thaw).start()
        assert set_config(fleet.dialer, fleet.directory(), AT_REST) == {}
        server.freeze()
        try:
            assert list(pause_writes(fleet.dialer, fleet.directory(), for_s=1)) == [Member(0, 0)]
        finally:
            server.thaw()


def test_it_needs_no_other_rights_than_those_listed(version: str) -> None:
    with Fleet(cluster_helpers.spec_of(1, 0), version) as fleet:
        fleet.start()
        acl_rules = [f"+{command}" for command in PAUSE_COMMANDS]
        fleet.ask(Member(0, 0), "ACL", "SETUSER", "op", "on", ">secret", "resetkeys", "-@all", *acl_rules)
        fleet.login = Credentials("op", "secret")
        assert set_config(fleet.dialer, fleet.directory(), AT_REST) == {}
        assert pause_writes(fleet.dialer, fleet.directory(), for_s=1) == {}
        assert disk_problems(fleet.dialer, fleet.directory()) == {}
        assert unpause_writes(fleet.dialer, fleet.directory()) == {}
        assert fleet.ask(Member(0, 0), "ACL", "LOG") == []


def test_a_setting_that_a_server_refuses_is_told_with_its_name(version: str) -> None:
    with Fleet(cluster_helpers.spec_of(1, 0), version) as fleet:
        fleet.start()
        refused = set_config(fleet.dialer, fleet.directory(), {"shutdown-on-sigterm": "never"})
        assert list(refused) == [Member(0, 0)]
        assert "shutdown-on-sigterm" in str(refused[Member(0, 0)])
