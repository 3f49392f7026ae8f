"""Faults in the `failover` topology, with real agents, servers and Sentinels."""

from __future__ import annotations

import pytest
import valkey

from tests.agent.group_pods import FIRST, INSTANCE, OWNER, SECOND, THIRD, eventually, run_prestop
from tests.agent.group_sentinels import KEY, NAME, mount_sentinel_secret, sentinel_group
from tests.agent.pods import NAMESPACE
from tests.core import core_on
from tests.dataplane.replication_group import Writer
from tests.dataplane.servers import PORT
from valkeyctl.agent.server.client import RawErrorReply, ServerConnection
from valkeyctl.dataplane.auth.acl import SENTINEL
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.records.status import delete_runtime_objects

ALL = (FIRST, SECOND, THIRD)
#: Allows for a split vote, after which the Sentinels wait before the next election.
FAILOVER_TIMEOUT_S = 60.0


@core_on("9.1")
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


@core_on("9.1")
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


@pytest.mark.parametrize("persistent", [True, False])
def test_group_recovers_from_restart_of_all_pods(version: str, *, persistent: bool) -> None:
    settings = {"appendonly": "yes", "appendfsync": "always"} if persistent else {}
    with sentinel_group(version, persistent=persistent, **settings) as (pods, sentinels):
        keys = pods.fill()
        pods.restart_all(empty=() if persistent else ALL)
        eventually(lambda: pods.settled() and sentinels.agreed_primary() == pods.primaries()[0], pods, 90)
        if persistent:
            assert all(pods.has_keys(member, keys) for member in ALL)


@pytest.mark.parametrize("persistent", [True, False])
@pytest.mark.parametrize("state_lost", [True, False])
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


@pytest.mark.parametrize("downtime_s", [0.3, 6.0])
def test_single_member_recovers_after_kill(downtime_s: float) -> None:
    """The member must also recover after the Sentinels have attempted a failover and found no replica."""
    with sentinel_group("9.1", replicas=0, persistent=True, appendonly="yes", appendfsync="always") as (
        pods,
        sentinels,
    ):
        keys = pods.fill()
        pods.pods[FIRST].restart_s = downtime_s
        pods.pods[FIRST].kill_server()
        eventually(lambda: pods.settled(FIRST) and sentinels.agreed_primary() == FIRST, pods, 90)
        assert pods.has_keys(FIRST, keys)


def test_manually_promoted_replica_is_demoted(version: str) -> None:
    with sentinel_group(version) as (pods, sentinels):
        keys = pods.fill()
        pods.execute(SECOND, "REPLICAOF", "NO", "ONE")
        eventually(lambda: len(pods.primaries()) == 1 and pods.settled(sentinels.agreed_primary()), pods, 90)
        assert pods.settled(FIRST)
        assert all(pods.has_keys(member, keys) for member in ALL)


def test_monitoring_is_restored_after_sentinel_remove(version: str) -> None:
    with sentinel_group(version) as (pods, sentinels):
        with valkey.Valkey(host=sentinels.addresses[1], port=26379) as client:
            client.execute_command("SENTINEL REMOVE", NAME)
        eventually(lambda: len(sentinels.query().monitoring) == 3, pods, 90)


def test_leftover_replica_priority_is_reset() -> None:
    """A killed switchover can leave `replica-priority` raised, so Sentinels would prefer a replica with less data."""
    with sentinel_group("9.1") as (pods, _):
        pods.execute(THIRD, "CONFIG", "SET", "replica-priority", 101)
        eventually(lambda: pods.info(THIRD)["slave_priority"] == "100", pods, 90)


def test_failover_completes_after_sentinel_reset() -> None:
    """After `SENTINEL RESET` the Sentinels know no replica, so they cannot fail over on their own."""
    with sentinel_group("9.1") as (pods, sentinels):
        keys = pods.fill()
        pods.kill_pod(FIRST)
        sentinels.execute_on_all("SENTINEL RESET", NAME)
        eventually(lambda: len(pods.primaries()) == 1, pods, 150)
        pods.start_pod(FIRST, empty=True)
        eventually(lambda: pods.settled(sentinels.agreed_primary()), pods, 90)
        assert all(pods.has_keys(member, keys) for member in ALL)


def test_failover_completes_when_only_one_sentinel_monitors_primary() -> None:
    """The other Sentinels no longer monitor the primary, so they do not vote."""
    with sentinel_group("9.1") as (pods, sentinels):
        keys = pods.fill()
        pods.kill_pod(FIRST)
        sentinels.execute_on((1, 2), "SENTINEL REMOVE", NAME)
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
                (host, reported_id) == (name, run_id)
                for report in sentinels.query().replies.values()
                for host, reported_id, _ in report.run_ids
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
