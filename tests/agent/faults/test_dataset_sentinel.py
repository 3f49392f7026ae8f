"""Faults in the `failover` topology, with real agents, servers and Sentinels."""

from __future__ import annotations

import pytest
import valkey

from tests.agent.dataset_pods import FIRST, INSTANCE, OWNER, SECOND, THIRD, eventually, hand_over
from tests.agent.dataset_sentinels import KEY, NAME, watched
from tests.agent.pods import NAMESPACE
from tests.core import core_on
from tests.dataplane.replication_group import Writer
from tests.dataplane.servers import PORT
from valkeyctl.agent.client import ReplyError, ServerConnection
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.model import SENTINEL
from valkeyctl.kube.status import mark_destroying

ALL = (FIRST, SECOND, THIRD)
#: Allows for a split vote, after which the Sentinels wait before the next election.
FAILOVER_TIMEOUT_S = 60.0


@core_on("9.1")
def test_clients_follow_a_failover_and_the_former_primary_comes_back_as_a_replica(version: str) -> None:
    with watched(version) as (pods, watching):
        keys = pods.fill()
        pods.pods[FIRST].kill_server()
        eventually(lambda: pods.rw() != (pods.pods[FIRST].name,), pods, FAILOVER_TIMEOUT_S)
        eventually(lambda: pods.settled(watching.named()), pods, 90)
        assert watching.named() in (SECOND, THIRD)
        assert all(pods.held_by(member, keys) for member in ALL)
        # The only denied request is listing Events, which the diagnosis of a missing Pod attempts.
        assert {path.rpartition("/")[2] for _, path in pods.asked_without_right()} <= {"events"}


@core_on("9.1")
def test_a_primary_that_is_to_stop_hands_over_first(version: str) -> None:
    with watched(version) as (pods, watching), pods.connected(FIRST) as client:
        keys = pods.fill()
        with Writer(pods) as writer:
            writer.await_more()
            assert "switchover complete" in hand_over(pods, FIRST), pods.logs()
            assert pods.primaries() != [FIRST]
            writer.await_more()
        eventually(client.is_closed, pods)
        eventually(lambda: watching.named() is not None and pods.settled(watching.named()), pods, 90)
        assert writer.lost(pods.primaries()[0]) == []
        assert all(pods.held_by(member, keys) for member in ALL)
        assert "is a replica" in hand_over(pods, FIRST)


def test_sentinels_that_were_told_to_forget_it_are_not_told_again_by_who_stops() -> None:
    """This happens when an instance is destroyed and its Sentinels remain. They would monitor it forever."""
    with watched("9.1") as (pods, watching):
        mark_destroying(pods.api, NAMESPACE, INSTANCE, OWNER)
        watching.tell_all("SENTINEL REMOVE", NAME)
        assert "switchover complete" in hand_over(pods, FIRST), pods.logs()
        assert pods.primaries() != [FIRST]
        assert watching.asked().monitoring == ()


@pytest.mark.parametrize("persistent", [True, False])
def test_all_pods_at_once(version: str, *, persistent: bool) -> None:
    settings = {"appendonly": "yes", "appendfsync": "always"} if persistent else {}
    with watched(version, persistent=persistent, **settings) as (pods, watching):
        keys = pods.fill()
        pods.restart_all(empty=() if persistent else ALL)
        eventually(lambda: pods.settled() and watching.named() == pods.primaries()[0], pods, 90)
        if persistent:
            assert all(pods.held_by(member, keys) for member in ALL)


@pytest.mark.parametrize("persistent", [True, False])
@pytest.mark.parametrize("forgetful", [True, False])
def test_sentinels_and_pods_at_once(version: str, *, persistent: bool, forgetful: bool) -> None:
    settings = {"appendonly": "yes", "appendfsync": "always"} if persistent else {}
    with watched(version, persistent=persistent, **settings) as (pods, watching):
        keys = pods.fill()
        watching.kill()
        if forgetful:
            watching.forget()
        pods.restart_all(empty=() if persistent else ALL)
        watching.start()
        eventually(lambda: pods.settled() and watching.named() == pods.primaries()[0], pods, 90)
        if persistent:
            assert all(pods.held_by(member, keys) for member in ALL)


@pytest.mark.parametrize("away_s", [0.3, 6.0])
def test_a_single_member_comes_back_by_itself(away_s: float) -> None:
    """The member must also recover after the Sentinels have attempted a failover and found no replica."""
    with watched("9.1", replicas=0, persistent=True, appendonly="yes", appendfsync="always") as (pods, watching):
        keys = pods.fill()
        pods.pods[FIRST].restart_s = away_s
        pods.pods[FIRST].kill_server()
        eventually(lambda: pods.settled(FIRST) and watching.named() == FIRST, pods, 90)
        assert pods.held_by(FIRST, keys)


def test_a_replica_that_was_promoted_by_hand_follows_again(version: str) -> None:
    with watched(version) as (pods, watching):
        keys = pods.fill()
        pods.ask(SECOND, "REPLICAOF", "NO", "ONE")
        eventually(lambda: len(pods.primaries()) == 1 and pods.settled(watching.named()), pods, 90)
        assert pods.settled(FIRST)
        assert all(pods.held_by(member, keys) for member in ALL)


def test_a_sentinel_that_forgot_the_name_is_told_again(version: str) -> None:
    with watched(version) as (pods, watching):
        with valkey.Valkey(host=watching.addresses[1], port=26379) as client:
            client.execute_command("SENTINEL REMOVE", NAME)
        eventually(lambda: len(watching.asked().monitoring) == 3, pods, 90)


def test_a_replica_is_passed_over_no_longer_than_a_handover_takes() -> None:
    """A killed switchover can leave `replica-priority` raised, so Sentinels would prefer a replica with less data."""
    with watched("9.1") as (pods, _):
        pods.ask(THIRD, "CONFIG", "SET", "replica-priority", 101)
        eventually(lambda: pods.info(THIRD)["slave_priority"] == "100", pods, 90)


def test_sentinels_that_were_reset_while_the_primary_is_lost() -> None:
    """After `SENTINEL RESET` the Sentinels know no replica, so they cannot fail over on their own."""
    with watched("9.1") as (pods, watching):
        keys = pods.fill()
        pods.take_away(FIRST)
        watching.tell_all("SENTINEL RESET", NAME)
        eventually(lambda: len(pods.primaries()) == 1, pods, 150)
        pods.begin(FIRST, empty=True)
        eventually(lambda: pods.settled(watching.named()), pods, 90)
        assert all(pods.held_by(member, keys) for member in ALL)


def test_a_sentinel_that_alone_knows_the_lost_primary() -> None:
    """The other Sentinels no longer monitor the primary, so they do not vote."""
    with watched("9.1") as (pods, watching):
        keys = pods.fill()
        pods.take_away(FIRST)
        watching.tell((1, 2), "SENTINEL REMOVE", NAME)
        eventually(lambda: len(pods.primaries()) == 1, pods, 150)
        pods.begin(FIRST, empty=True)
        eventually(lambda: pods.settled(watching.named()), pods, 90)
        assert all(pods.held_by(member, keys) for member in ALL)


def test_a_changed_password_of_the_sentinels_is_taken_beside_the_former_one() -> None:
    with watched("9.1") as (pods, watching):

        def takes(member: Member, key: str) -> bool:
            with ServerConnection(pods.pods[member].address, PORT, 5.0) as link:
                return not isinstance(link.execute(("AUTH", SENTINEL, key))[0], ReplyError)

        (pods.root / "sentinel.key").write_text("changed")
        eventually(lambda: all(takes(member, "changed") for member in ALL), pods)
        assert all(takes(member, KEY) for member in ALL), "the Sentinels that run have that one"
        watching.begin_anew("changed")
        eventually(lambda: not any(takes(member, KEY) for member in ALL), pods)
        assert all(takes(member, "changed") for member in ALL)


def test_sentinels_that_came_to_another_server_in_the_place_of_a_replica() -> None:
    """The wrong server accepts their credentials, so they would stay connected and miss a failure of the replica."""
    with watched("9.1") as (pods, watching):
        hosts, name = pods.root / "hosts", pods.pods[SECOND].host
        original = hosts.read_text()

        def asked(member: Member) -> int:
            """Return how many Sentinels reach this member's server under the hostname of the second member."""
            with pods.client(member) as client:
                run_id = client.info("server")["run_id"]
            return sum(
                (host, reported_id) == (name, run_id)
                for report in watching.asked().replies
                for host, reported_id, _ in report.run_ids
            )

        assert asked(SECOND) == 3
        hosts.write_text(original.replace(f"{pods.pods[SECOND].address} ", f"{pods.pods[THIRD].address} "))
        pods.ask(SECOND, "CLIENT", "KILL", "USER", SENTINEL)
        eventually(lambda: asked(THIRD) == 3, pods)
        hosts.write_text(original)
        eventually(lambda: asked(SECOND) == 3, pods, 90)


def test_sentinels_that_a_replica_let_in_too_late() -> None:
    """Sentinels keep a connection whose AUTH failed, as when another instance's server had the replica's address."""
    with watched("9.1", down_after_ms=5000) as (pods, watching):

        def refused() -> int:
            return sum(report.rejected for report in watching.asked().replies)

        pods.ask(SECOND, "ACL", "SETUSER", SENTINEL, "resetpass")
        pods.ask(SECOND, "CLIENT", "KILL", "USER", SENTINEL)
        eventually(lambda: refused() == 3, pods)
        pods.ask(SECOND, "ACL", "SETUSER", SENTINEL, f">{KEY}")
        eventually(lambda: refused() == 0, pods, 90)
