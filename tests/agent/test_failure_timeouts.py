"""The failure timeouts of each topology: the default tolerates a slow command, and the documented fast one works."""

from __future__ import annotations

import time
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import replace

import pytest

from tests.agent import cluster, lease_group
from tests.agent.group_pods import FIRST, INSTANCE, OWNER, GroupPods, group_pods, seconds_until
from tests.agent.group_sentinels import sentinel_group
from tests.agent.pods import Pods
from tests.dataplane.cluster_helpers import key_in
from tests.dataplane.servers import PORT
from tests.support.desired_states import group_state
from valkey_components.config.render import NODE_TIMEOUT_MS
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.model import Parameters
from valkeyctl.kube.leases.primary import DEFAULT_DURATION_S

DEFAULT_MS = {"cluster": NODE_TIMEOUT_MS, "failover": Parameters().down_after_ms, "replica": DEFAULT_DURATION_S * 1000}
#: The fast settings in docs/guarantees.md.
FAST_MS = {"cluster": 2000, "failover": 3000, "replica": 5000}
BLOCK_S = 3
KEY = key_in(cluster.SPEC.layout[0], 0)


@contextmanager
def running(architecture: str, timeout_ms: int, version: str) -> Generator[Pods]:
    """Yield an instance with that failure timeout, in which `FIRST` is the primary for `KEY`."""
    if architecture == "cluster":
        settings = {"cluster-node-timeout": str(timeout_ms), "enable-debug-command": "yes"}
        with Pods(replace(cluster.SPEC, node_timeout_ms=timeout_ms), version, settings) as pods:
            cluster.form(pods)
            yield pods
    elif architecture == "failover":
        with sentinel_group(version, down_after_ms=timeout_ms, enable_debug_command="yes") as (pods, _):
            yield pods
    else:
        state = group_state(OWNER, INSTANCE, "replica", 2, port=PORT, automatic_failover_s=timeout_ms // 1000)
        with group_pods(version, state, enable_debug_command="yes", min_replicas_to_write="1") as pods:
            lease_group.form(pods)
            yield pods


def replicas_of(pods: Pods) -> list[Member]:
    return [member for member in pods.pods if member.shard == FIRST.shard and member != FIRST]


def write_to_successor(pods: Pods) -> Member | None:
    """Write to the former replica that clients now reach as the primary, and return it."""
    for member in replicas_of(pods):
        is_routed = not isinstance(pods, GroupPods) or pods.rw() == (pods.pods[member].name,)
        if is_routed and cluster.is_primary(pods, member):
            pods.execute(member, "SADD", KEY, "after")
            return member
    return None


@pytest.mark.parametrize(("architecture", "timeout_ms"), DEFAULT_MS.items())
def test_slow_command_causes_no_failover_by_default(architecture: str, timeout_ms: int, version: str) -> None:
    with running(architecture, timeout_ms, version) as pods, pods.client(FIRST) as client:
        with client.pipeline(transaction=False) as pipeline:
            pipeline.execute_command("DEBUG", "SLEEP", BLOCK_S)
            pipeline.sadd(KEY, "queued")
            pipeline.execute()
        time.sleep(BLOCK_S)  # A failover that has started would end in this time.
        assert write_to_successor(pods) is None, pods.logs()
        assert client.sismember(KEY, "queued")
        assert client.sadd(KEY, "later")


@pytest.mark.parametrize(("architecture", "timeout_ms"), FAST_MS.items())
def test_fast_setting_replaces_a_silent_primary(architecture: str, timeout_ms: int, version: str) -> None:
    with running(architecture, timeout_ms, version) as pods:
        replicas = len(replicas_of(pods))
        with pods.client(FIRST) as client:
            client.sadd(KEY, "before")
            assert client.wait(replicas, 4000) == replicas
        pods.pods[FIRST].kill_agent()
        pods.pods[FIRST].freeze_server()
        gap_s = seconds_until(lambda: write_to_successor(pods), pods)
        print(f"{architecture} with {timeout_ms} ms: writes resumed after {gap_s:.1f} s")  # noqa: T201
        successor = write_to_successor(pods)
        assert successor is not None
        assert pods.execute(successor, "SISMEMBER", KEY, "before")
