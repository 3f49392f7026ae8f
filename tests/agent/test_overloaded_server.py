"""Recovery of a server that is stuck in a script or a slow command, or whose clients have used up `maxclients`."""

import os
import socket
import subprocess
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import cast

import pytest

from tests.agent import cluster
from tests.agent.group_pods import FIRST, INSTANCE, SECOND, THIRD
from tests.agent.pods import CHECKOUT, NAMESPACE, PASSWORD, Pod, Pods, eventually
from tests.agent.topologies import LEASE, MANUAL, SENTINEL, formed_group
from tests.dataplane.servers import PORT
from valkeyctl.agent.files import LIVE
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.agent.server.monitor import IDLE_POLL_S
from valkeyctl.agent.timeouts import DEFAULT_TIMEOUTS
from valkeyctl.dataplane.auth.acl import DEFAULT
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.observe import observe
from valkeyctl.dataplane.view import Unreachable, UnreachableReason
from valkeyctl.kube.labels import config_name

WRITE_FOREVER = "redis.call('set', KEYS[1], 'partial') while true do end"
READ_FOREVER = "while true do end"
#: The startup gate holds the old primary for `stuck_s` if its successor blocks before a Sentinel sees the promotion.
HELD_START_TIMEOUT_S = 2 * DEFAULT_TIMEOUTS.stuck_s


def run_script(pod: Pod, script: str, key: str) -> None:
    """Start a script without waiting for its reply. The server runs at low priority, because it will spin."""
    with pod.client() as client:
        client.config_set("busy-reply-threshold", 500)
        os.setpriority(os.PRIO_PROCESS, int(cast("dict[str, str]", client.info("server"))["process_id"]), 19)
    with connect_authenticated(pod.address, PORT, (PASSWORD,), 5.0, user=DEFAULT) as link:
        link.send(("EVAL", script, 1, key))


def passes_liveness_probe(pod: Pod) -> bool:
    """Run the liveness probe of a server that does not reply. `false` stands in for the `PING` that would time out."""
    command = ["sh", str(CHECKOUT / "components" / "valkey_components" / "scripts" / "probe.sh"), "live"]
    environment = {**pod.environment, "VALKEY_CLI": "false"}
    return subprocess.run(command, env=environment, capture_output=True, check=False).returncode == 0


@contextmanager
def all_connections_used(pod: Pod) -> Generator[None]:
    """Hold 150 connections, and then lower `maxclients` to 100.

    In that order, the server stays full when an agent closes a connection of its own.
    """
    with ExitStack() as held:
        for _ in range(150):
            held.enter_context(socket.create_connection((pod.address, PORT)))
        with pod.client() as client:
            client.config_set("maxclients", 100)
        yield


def test_busy_cluster_primary_is_replaced_and_rejoins(version: str) -> None:
    """The node keeps responding on the cluster bus, so the cluster itself never fails it over."""
    with Pods(replace(cluster.SPEC, formed=False), version) as pods:
        cluster.form(pods)
        keys = cluster.fill(pods, 0)
        run_script(pods.pods[FIRST], WRITE_FOREVER, next(iter(keys)))
        eventually(lambda: cluster.is_primary(pods, SECOND) and cluster.ready(pods), pods)
        assert cluster.has_keys(pods, SECOND, keys)


@pytest.mark.parametrize("topology", [SENTINEL, LEASE])
def test_busy_group_primary_is_restarted_after_the_failover(version: str, topology: str) -> None:
    with formed_group(version, topology) as (pods, keys):
        run_script(pods.pods[FIRST], WRITE_FOREVER, next(iter(keys)))
        eventually(lambda: pods.pods[FIRST].log().count("starting the server") > 1, pods)
        eventually(lambda: pods.settled() and pods.has_keys(FIRST, keys), pods)
        assert pods.primaries() != [FIRST]


def test_read_only_script_on_a_replica_is_killed_without_a_restart(version: str) -> None:
    with formed_group(version, MANUAL) as (pods, _):
        before = cluster.run_id(pods, THIRD)
        run_script(pods.pods[THIRD], READ_FOREVER, "unused")
        eventually(lambda: "killed a read-only script" in pods.pods[THIRD].log() and pods.settled(FIRST), pods)
        assert cluster.run_id(pods, THIRD) == before


def test_busy_only_copy_outlives_its_lease_duration(version: str) -> None:
    with formed_group(version, LEASE, replicas=1) as (pods, keys):
        pods.kill_pod(SECOND)
        run_script(pods.pods[FIRST], READ_FOREVER, "unused")
        pods.start_pod(SECOND, empty=True)
        eventually(lambda: "not stopping the busy server" in pods.pods[FIRST].log(), pods)
        outcome = observe(pods.data_spec, pods.directory(), pods.dialer).outcomes[FIRST]
        assert isinstance(outcome, Unreachable)
        assert outcome.reason is UnreachableReason.BUSY
        pods.execute(FIRST, "SCRIPT", "KILL")
        eventually(lambda: pods.settled(FIRST) and pods.has_keys(SECOND, keys), pods)


@pytest.mark.parametrize("topology", ["cluster", SENTINEL, LEASE, MANUAL])
def test_command_that_blocks_every_member_does_not_get_the_last_copy_restarted(version: str, topology: str) -> None:
    """A client retries a slow command on the promoted replica. A frozen server behaves like a blocked one."""
    with ExitStack() as stack:
        if topology == "cluster":
            pods = stack.enter_context(Pods(cluster.SPEC, version))
            cluster.form(pods)
            keys = cluster.fill(pods, 0)
        else:
            pods, keys = stack.enter_context(formed_group(version, topology, replicas=1))
        old, new = pods.pods[FIRST], pods.pods[SECOND]
        # The first sync changed the primary's replication ID, by which its agent recognizes the successor.
        time.sleep(2 * IDLE_POLL_S)
        old.freeze_server()
        if topology == MANUAL:
            eventually(lambda: passes_liveness_probe(old), pods)
            pods.execute(SECOND, "REPLICAOF", "NO", "ONE")
        eventually(lambda: cluster.is_primary(pods, SECOND) and not passes_liveness_probe(old), pods)
        eventually(lambda: new.probe("/ready")[0] == 200, pods)
        new.freeze_server()
        eventually(lambda: passes_liveness_probe(new), pods)
        old.kill_server()
        eventually(old.is_listening, pods, HELD_START_TIMEOUT_S)
        assert passes_liveness_probe(new)
        new.thaw_server()
        eventually(lambda: not passes_liveness_probe(new), pods)
        eventually(lambda: cluster.ready(pods) and cluster.has_keys(pods, SECOND, keys), pods)


def test_frozen_cluster_primary_fails_the_liveness_probe_if_its_replica_cannot_be_elected(version: str) -> None:
    """Without a majority, only the restart lets the replica take over. Its link has timed out by then."""
    with Pods(cluster.SPEC, version, {"repl-timeout": "3", "repl-ping-replica-period": "1"}) as pods:
        cluster.form(pods)
        keys = cluster.fill(pods, 0)
        for shard in range(3):
            pods.pods[Member(shard, 0)].freeze_server()
        eventually(lambda: "not failing over: the primary's server may start" in pods.pods[SECOND].log(), pods)
        assert not passes_liveness_probe(pods.pods[FIRST])
        pods.pods[FIRST].kill_server()
        eventually(lambda: cluster.is_primary(pods, SECOND), pods)
        assert pods.execute(SECOND, "DBSIZE") == len(keys)


@pytest.mark.core
def test_maxclients_is_raised_on_a_full_server(version: str) -> None:
    with formed_group(version, LEASE, replicas=1) as (pods, keys), all_connections_used(pods.pods[FIRST]):
        outcome = observe(pods.data_spec, pods.directory(), pods.dialer).outcomes[FIRST]
        assert isinstance(outcome, Unreachable)
        assert outcome.reason is UnreachableReason.TOO_MANY_CLIENTS
        name = config_name(INSTANCE)
        config_map = {"metadata": {"name": name}, "data": {LIVE: 'maxclients "10000"\n'}}
        pods.fake.put(f"/api/v1/namespaces/{NAMESPACE}/configmaps/{name}", config_map)
        eventually(lambda: pods.has_keys(FIRST, keys), pods)
        assert pods.execute(FIRST, "CONFIG", "GET", "maxclients") == ["maxclients", "10000"]


def test_full_replica_is_promoted(version: str) -> None:
    with formed_group(version, LEASE, replicas=1) as (pods, _), all_connections_used(pods.pods[SECOND]):
        pods.kill_pod(FIRST)
        eventually(lambda: pods.rw() == (pods.pods[SECOND].name,), pods)
