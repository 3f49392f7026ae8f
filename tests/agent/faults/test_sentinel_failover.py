"""Faults in the `failover` topology, with real agents, servers and Sentinels."""

import pytest

from tests.agent import topologies
from tests.agent.group_pods import FIRST, INSTANCE, OWNER, SECOND, THIRD, GroupPods, run_prestop, seconds_until
from tests.agent.group_sentinels import KEY, NAME, mount_sentinel_secret, sentinel_group
from tests.agent.pods import NAMESPACE, eventually
from tests.dataplane.replication_group import Writer
from tests.dataplane.servers import PORT
from tests.support.core import core_on_newest, each_version
from tests.support.overrides import override, put_overrides
from valkeyctl.agent.reconcile.replication import TIMEOUT_S
from valkeyctl.dataplane.auth.acl import SENTINEL
from valkeyctl.dataplane.connection.wire import RawErrorReply, ServerConnection
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.records.desired_state import desired_state_path
from valkeyctl.kube.records.overrides import OverrideKind
from valkeyctl.kube.records.status import delete_runtime_objects

ALL = (FIRST, SECOND, THIRD)
MAX_ROUTING_DELAY_S = 2.0
"""An agent polls its server twice per second, whereas a Sentinel polls roles every 10 s, or every second at best."""
#: Allows for a split vote, after which the Sentinels wait before the next election.
FAILOVER_TIMEOUT_S = 60.0


@core_on_newest
def test_routing_follows_failover_and_former_primary_rejoins(version: str) -> None:
    with sentinel_group(version) as (pods, sentinels):
        keys = pods.fill()
        pods.pods[FIRST].kill_server()
        eventually(lambda: pods.rw() not in ((), (pods.pods[FIRST].name,)), pods, FAILOVER_TIMEOUT_S)
        eventually(lambda: pods.settled(sentinels.agreed_primary()), pods, 90)
        assert sentinels.agreed_primary() in (SECOND, THIRD)
        assert all(pods.has_keys(member, keys) for member in ALL)
        # The only denied request is listing Events, which the diagnosis of a missing Pod attempts.
        assert {path.rpartition("/")[2] for _, path in pods.forbidden_requests()} <= {"events"}


@core_on_newest
@pytest.mark.slow
def test_prestop_switches_over_without_losing_writes(version: str) -> None:
    with sentinel_group(version) as (pods, sentinels), pods.open_connection(FIRST) as client:
        keys = pods.fill()
        with Writer(pods) as writer:
            writer.await_more()
            assert "switchover complete" in run_prestop(pods, FIRST), pods.logs()
            assert pods.primaries() != [FIRST]
            writer.await_more()
        eventually(client.is_closed, pods)
        eventually(
            lambda: sentinels.agreed_primary() is not None and pods.settled(sentinels.agreed_primary()), pods, 90
        )
        assert writer.lost(pods.primaries()[0]) == []
        assert all(pods.has_keys(member, keys) for member in ALL)
        assert "is a replica" in run_prestop(pods, FIRST)


def test_prestop_does_not_restore_monitoring_of_destroyed_instance() -> None:
    """The hook of a late Pod finds no status anymore. Shared Sentinels would monitor the instance forever."""
    with sentinel_group("9.1") as (pods, sentinels):
        delete_runtime_objects(pods.api, NAMESPACE, INSTANCE, [OWNER])
        sentinels.execute_on_all("SENTINEL REMOVE", NAME)
        assert "switchover complete" in run_prestop(pods, FIRST), pods.logs()
        assert pods.primaries() != [FIRST]
        assert sentinels.query().monitoring == {}


def test_agents_restore_monitoring_that_ended_before_they_saw_the_primary_confirmed() -> None:
    with sentinel_group("9.1") as (pods, sentinels):
        pods.pods[FIRST].kill_agent()
        sentinels.execute_on_all("SENTINEL REMOVE", NAME)
        pods.pods[FIRST].start_agent()
        eventually(lambda: sentinels.agreed_primary() == FIRST and pods.settled(FIRST), pods, 30)


def test_agents_restore_monitoring_while_they_wait_for_a_replica() -> None:
    """A rollout of the Sentinels waits for that, also in the revert of a template whose servers keep crashing."""
    with sentinel_group("9.1") as (pods, sentinels):
        pods.kill_pod(THIRD)
        eventually(lambda: f"reconciling: {THIRD}: wait until it responds" in pods.logs(), pods)
        for ordinal in range(3):
            sentinels.execute_on([ordinal], "SENTINEL REMOVE", NAME)
            eventually(lambda: len(sentinels.query().monitoring) == 3, pods, TIMEOUT_S / 2)
        assert sentinels.agreed_primary() == FIRST
        assert "reconcile failed" not in pods.logs(), "the first reconcile is still waiting"


@pytest.mark.parametrize("replaced", [[1, 2], [0, 1, 2]], ids=["most", "all"])
def test_failover_stays_on_during_a_hold_in_which_the_sentinels_are_replaced(replaced: list[int]) -> None:
    with sentinel_group("9.1") as (pods, sentinels):
        put_overrides(pods.fake, override(OverrideKind.HOLD), path=desired_state_path(NAMESPACE, INSTANCE))
        pods.kill_pod(THIRD)
        eventually(lambda: "reconcile postponed: the instance is on hold" in pods.logs(), pods)
        sentinels.execute_on(replaced, "SENTINEL REMOVE", NAME)
        eventually(lambda: len(sentinels.query().monitoring) == 3, pods, TIMEOUT_S / 3)
        eventually(lambda: all(reply.replicas for reply in sentinels.query().replies.values()), pods)
        pods.kill_pod(FIRST)
        eventually(lambda: len(pods.primaries()) == 1, pods, FAILOVER_TIMEOUT_S)


@pytest.mark.parametrize(("persistent", "state_lost"), [(True, True), (True, False), (False, False)])
def test_group_recovers_from_restart_of_all_pods_and_sentinels(
    version: str, *, persistent: bool, state_lost: bool
) -> None:
    settings = {"appendonly": "yes", "appendfsync": "always"} if persistent else {}
    with sentinel_group(version, persistent=persistent, **settings) as (pods, sentinels):
        keys = pods.fill()
        sentinels.kill()
        if state_lost:
            sentinels.delete_state()
        pods.restart_all(empty=() if persistent else ALL)
        sentinels.start()
        eventually(lambda: pods.settled() and sentinels.agreed_primary() == pods.primaries()[0], pods, 90)
        if persistent:
            assert all(pods.has_keys(member, keys) for member in ALL)


def test_single_member_recovers_after_the_sentinels_have_found_no_replica() -> None:
    with topologies.formed_group("9.1", topologies.SENTINEL, replicas=0, appendonly="yes", appendfsync="always") as (
        pods,
        keys,
    ):
        pods.pods[FIRST].restart_s = 6.0
        pods.pods[FIRST].kill_server()
        eventually(lambda: pods.settled(FIRST) and pods.has_keys(FIRST, keys), pods, 90)


def test_primary_lost_during_api_server_outage_is_replaced() -> None:
    """The Sentinels need no API server. The Services follow once it is back."""
    with sentinel_group("9.1") as (pods, sentinels):
        keys = pods.fill()
        pods.fake.fault = lambda _method, _path: 503
        pods.kill_pod(FIRST)
        eventually(lambda: pods.primaries() == [sentinels.agreed_primary()], pods, 90)
        (successor,) = pods.primaries()
        eventually(lambda: pods.execute(successor, "SET", "during", "the outage"), pods)
        pods.fake.fault = lambda _method, _path: None
        eventually(lambda: pods.settled(successor), pods, 90)
        assert pods.has_keys(successor, {**keys, "during": "the outage"})


def test_manually_promoted_replica_is_demoted(version: str) -> None:
    with sentinel_group(version) as (pods, sentinels):
        keys = pods.fill()
        pods.execute(SECOND, "REPLICAOF", "NO", "ONE")
        eventually(lambda: len(pods.primaries()) == 1 and pods.settled(sentinels.agreed_primary()), pods, 90)
        assert pods.settled(FIRST)
        assert all(pods.has_keys(member, keys) for member in ALL)


def test_leftover_replica_priority_is_reset() -> None:
    """A killed switchover can leave `replica-priority` raised, so Sentinels would prefer a replica with less data."""
    with sentinel_group("9.1") as (pods, _):
        pods.execute(THIRD, "CONFIG", "SET", "replica-priority", 101)
        eventually(lambda: pods.info(THIRD)["slave_priority"] == "100", pods, 90)


@pytest.mark.parametrize(("command", "ordinals"), [("SENTINEL RESET", (0, 1, 2)), ("SENTINEL REMOVE", (1, 2))])
def test_agents_complete_a_failover_that_the_sentinels_cannot(command: str, ordinals: tuple[int, ...]) -> None:
    """After a reset, the Sentinels know no replica. Those that no longer monitor the primary do not vote."""
    with sentinel_group("9.1") as (pods, sentinels):
        keys = pods.fill()
        pods.kill_pod(FIRST)
        sentinels.execute_on(ordinals, command, NAME)
        eventually(lambda: len(pods.primaries()) == 1, pods, 150)
        pods.start_pod(FIRST, empty=True)
        eventually(lambda: pods.settled(sentinels.agreed_primary()), pods, 90)
        assert all(pods.has_keys(member, keys) for member in ALL)


def test_old_sentinel_password_stays_valid_until_sentinels_restart() -> None:
    with sentinel_group("9.1") as (pods, sentinels):

        def accepts(member: Member, key: str) -> bool:
            with ServerConnection(pods.pods[member].address, PORT, 5.0) as connection:
                return not isinstance(connection.execute(("AUTH", SENTINEL, key))[0], RawErrorReply)

        mount_sentinel_secret(pods, "changed")
        eventually(lambda: all(accepts(member, "changed") for member in ALL), pods)
        assert all(accepts(member, KEY) for member in ALL), "the running Sentinels still use the old password"
        sentinels.restart_with_password("changed")
        eventually(lambda: not any(accepts(member, KEY) for member in ALL), pods)
        assert all(accepts(member, "changed") for member in ALL)


def test_routing_follows_failover_while_sentinels_use_old_password() -> None:
    """The Secret has changed, but no `pulumi up` has restarted the Sentinels with the new password yet."""
    with sentinel_group("9.1") as (pods, _):
        keys = pods.fill()
        mount_sentinel_secret(pods, "changed")
        eventually(lambda: all("added the new Sentinel password" in pod.log() for pod in pods.pods.values()), pods)
        pods.kill_pod(FIRST)
        # The lost Pod's own agent cannot remove its primary label, so another agent must.
        eventually(lambda: pods.settled() and _labeled(pods, pods.primaries()[0]), pods, 90)
        assert pods.has_keys(pods.primaries()[0], keys)


def test_sentinels_connected_to_wrong_server_are_reconnected() -> None:
    """The wrong server accepts their credentials, so they would stay connected and miss a failure of the replica."""
    with sentinel_group("9.1") as (pods, sentinels):
        hosts, name = pods.root / "hosts", pods.pods[SECOND].host
        original = hosts.read_text()

        def sentinels_connected_to(member: Member) -> int:
            """Return how many Sentinels reach this member's server under the hostname of the second member."""
            with pods.client(member) as client:
                run_id = client.info("server")["run_id"]
            return sum(
                (entry.address.host, entry.run_id) == (name, run_id)
                for report in sentinels.query().replies.values()
                for entry in report.replicas
            )

        assert sentinels_connected_to(SECOND) == 3
        hosts.write_text(original.replace(f"{pods.pods[SECOND].address} ", f"{pods.pods[THIRD].address} "))
        pods.execute(SECOND, "CLIENT", "KILL", "USER", SENTINEL)
        eventually(lambda: sentinels_connected_to(THIRD) == 3, pods)
        hosts.write_text(original)
        eventually(lambda: sentinels_connected_to(SECOND) == 3, pods, 90)


def test_sentinels_reconnect_after_failed_auth_to_replica() -> None:
    """Sentinels keep a connection whose AUTH failed, as when another instance's server had the replica's address."""
    with sentinel_group("9.1", down_after_ms=5000) as (pods, sentinels):

        def rejected_count() -> int:
            return sum(report.is_rejected for report in sentinels.query().replies.values())

        def lock_out_all() -> bool:
            # Repeated, because the agent reverts the change.
            pods.execute(SECOND, "ACL", "SETUSER", SENTINEL, "resetpass")
            pods.execute(SECOND, "CLIENT", "KILL", "USER", SENTINEL)
            return rejected_count() == 3

        eventually(lock_out_all, pods)
        pods.execute(SECOND, "ACL", "SETUSER", SENTINEL, f">{KEY}")
        eventually(lambda: rejected_count() == 0, pods, 90)


@each_version
def test_routing_follows_switchover_before_sentinels_notice(version: str) -> None:
    with sentinel_group(version) as (pods, sentinels):
        keys = pods.fill()
        pods.execute(FIRST, "FAILOVER", "TO", pods.pods[SECOND].host, PORT, "TIMEOUT", 5000)
        eventually(lambda: pods.primaries() == [SECOND], pods)
        assert seconds_until(lambda: pods.rw() == (pods.pods[SECOND].name,), pods) < MAX_ROUTING_DELAY_S
        assert seconds_until(lambda: _labeled(pods, SECOND), pods) < MAX_ROUTING_DELAY_S
        eventually(lambda: sentinels.agreed_primary() == SECOND and pods.settled(SECOND), pods, 90)
        assert pods.has_keys(FIRST, keys)


def _labeled(pods: GroupPods, primary: Member) -> bool:
    """Return whether all role labels are correct for `primary`. Asserts that at most one Pod is labeled primary."""
    roles = {member: pods.label(member) for member in pods.pods}
    assert list(roles.values()).count("primary") <= 1, roles
    return roles == {member: "primary" if member == primary else "replica" for member in roles}
