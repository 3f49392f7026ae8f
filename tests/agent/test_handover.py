"""The preStop switchover in a cluster on Valkey 8.1, which has no failover on shutdown of its own."""

from __future__ import annotations

import subprocess
import threading
import time

import pytest

from tests.agent import scenes
from tests.agent.pods import CHECKOUT, NODE_TIMEOUT_MS, Pod, Pods, eventually
from tests.agent.writer import Writer
from tests.timeouts import TIMEOUT_S
from valkeyctl.dataplane.model import Member

SPEC = scenes.SPEC
ONE, OTHER = Member(0, 0), Member(0, 1)


def hook(pod: Pod, handover_s: int = 2) -> str:
    """Run the preStop hook as the kubelet does, and return its output."""
    result = subprocess.run(
        ["sh", str(CHECKOUT / "components" / "scripts" / "handover.sh")],
        env={**pod.environment, "VALKEY_HANDOVER_S": str(handover_s)},
        capture_output=True,
        text=True,
        timeout=handover_s + TIMEOUT_S,
        check=True,
    )
    return result.stdout.strip()


def epoch(pods: Pods) -> str:
    """Return the replica's `cluster_current_epoch` line, which changes when it starts an election."""
    return next(line for line in str(pods.ask(OTHER, "CLUSTER", "INFO")).splitlines() if "current_epoch" in line)


@pytest.mark.core
def test_hands_over_and_stops_with_nothing_lost() -> None:
    with Pods(SPEC, "8.1") as pods:
        scenes.formed(pods)
        pod = pods.pods[ONE]
        with Writer(pods, 0) as writer:
            time.sleep(0.5)
            started = time.monotonic()
            output = hook(pod, handover_s=int(TIMEOUT_S))
            took_s = time.monotonic() - started
            pod.stopped = True
            pod.kill_server()
            time.sleep(1.0)
        print(f"handed over in {took_s * 1000:.0f} ms, gap {writer.gap_s * 1000:.0f} ms")  # noqa: T201
        assert output == "handover.sh: switchover complete: the server is a replica now"
        assert scenes.is_primary(pods, OTHER)
        assert writer.lost(OTHER) == []
        assert writer.gap_s < TIMEOUT_S, pods.logs()


def test_a_replica_whose_request_for_votes_is_lost_is_asked_again_at_once() -> None:
    """Valkey alone would wait 5 s for the votes, with writes paused for the whole time."""
    with Pods(SPEC, "8.1", {"enable-debug-command": "yes"}) as pods:
        scenes.formed(pods)
        voters = [str(pods.ask(Member(shard, 0), "CLUSTER", "MYID")) for shard in (1, 2)]
        before = epoch(pods)

        def cut_links() -> None:
            deadline = time.monotonic() + 10
            while epoch(pods) == before and time.monotonic() < deadline:
                for voter in voters:
                    pods.ask(OTHER, "DEBUG", "CLUSTERLINK", "KILL", "to", voter)

        cutting = threading.Thread(target=cut_links)
        with Writer(pods, 0) as writer:
            cutting.start()
            output = hook(pods.pods[ONE])
            cutting.join()
        assert output == "handover.sh: switchover complete: the server is a replica now"
        assert writer.lost(OTHER) == []
        assert writer.gap_s < 3, pods.logs()


def test_a_replica_has_nothing_to_hand_over() -> None:
    with Pods(SPEC, "8.1") as pods:
        scenes.formed(pods)
        assert hook(pods.pods[OTHER]) == "handover.sh: no switchover needed: the server is a replica"
        assert scenes.is_primary(pods, ONE)


def test_without_a_replica_in_sync_it_says_so() -> None:
    with Pods(SPEC, "8.1") as pods:
        scenes.formed(pods)
        pods.pods[OTHER].stop()
        eventually(lambda: "connected_slaves:0" in str(pods.ask(ONE, "INFO", "replication")), pods)
        assert hook(pods.pods[ONE]) == "handover.sh: switchover skipped: no replica is in sync"


def test_a_dead_agent_does_not_take_the_servers_time() -> None:
    with Pods(SPEC, "8.1") as pods:
        scenes.formed(pods)
        pods.pods[ONE].kill_agent()
        started = time.monotonic()
        assert hook(pods.pods[ONE]) == "handover.sh: the agent did not respond in time"
        assert time.monotonic() - started < 6


def test_members_that_are_to_rest_take_over_from_nobody() -> None:
    """As in a pause, failover is disabled on all members, which then stop at slightly different times."""
    with Pods(SPEC, "8.1") as pods:
        scenes.formed(pods)
        for member in SPEC.members:
            pods.ask(member, "CONFIG", "SET", "cluster-replica-no-failover", "yes")
        pod = pods.pods[ONE]
        assert hook(pod) == "handover.sh: switchover failed: no replica was promoted"
        pod.stopped = True
        pod.kill_server()
        eventually(lambda: "not failing over: cluster-replica-no-failover" in pods.logs(), pods)
        # Wait longer than Valkey's own election would take.
        time.sleep(2 * NODE_TIMEOUT_MS / 1000)
        assert not scenes.is_primary(pods, OTHER)
