"""Updates while the API server is slow or rejects EndpointSlices, or a Kubernetes node stays dead."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.dataplane.sentinels import SENTINEL_PORT
from tests.integration.operations.rollout_env import rollout_envs
from tests.integration.providers.replication_env import FIRST, SECOND, AssignmentEnv, GroupEnv, common_inputs, group_env
from tests.integration.providers.sentinel_env import CREDENTIALS, monitored_by_sentinels
from tests.support.timeouts import wait_until
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.leases.reconcile import AGENT_TIMING, AgentLock, ensure_lease
from valkeyctl.operations.steps.primary import switchover
from valkeyctl.operations.steps.progress import UpdateFailedError
from valkeyctl.operations.steps.rollout import servers
from valkeyctl.providers.sentinels import SentinelMonitorProvider

WEBHOOK_IS_DOWN = 500


@pytest.fixture
def env(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Iterator[GroupEnv]:
    with group_env(fake, monkeypatch, 2) as made:
        made.create()
        yield made


def test_nothing_starts_while_the_services_cannot_follow(env: GroupEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(switchover, "ROUTING_TIMEOUT_S", 0.1)
    env.fake.fault = lambda method, path: WEBHOOK_IS_DOWN if method != "GET" and "/endpointslices" in path else None
    request = {"switchover": {"to": "any", "token": "today"}}
    changes: list[dict[str, Any]] = [request, {"primary_ordinal": 1.0}, {"workload_revision": "r2"}]
    for change in changes:
        env.sets.declare(change.get("workload_revision", "r1"))
        with pytest.raises(UpdateFailedError, match="the Services could not follow"):
            env.update(**change)
        assert (env.roles()[FIRST], env.endpoint_pods("rw"), env.sets.made) == ("master", ("sessions-s0-0",), [])
    env.sets.declare("r1")
    env.fake.fault = lambda _method, _path: None
    assert env.update(**request)["primary"] != "sessions-s0-0"


def test_no_replica_is_evicted_if_the_primary_crashes_during_the_routing_check(env: GroupEnv) -> None:
    def crash_primary(method: str, path: str) -> int | None:
        if method != "PUT" or "/endpointslices" not in path:
            return None
        env.fake.fault = lambda _method, _path: None
        env.sets.fleet.servers[FIRST].kill()
        return WEBHOOK_IS_DOWN

    env.sets.declare("r2")
    env.fake.fault = crash_primary
    with pytest.raises(UpdateFailedError):
        env.update(workload_revision="r2", timeout_s=3.0)
    assert env.sets.made == []


def test_rollout_finishes_if_every_routing_check_is_slow(env: GroupEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(servers, "MAX_STEP_AGE_S", 0.0)
    env.sets.declare("r2")
    assert env.update(workload_revision="r2")["phase"] == "Ready"
    assert len(env.sets.made) == 3


def test_clients_of_a_switchover_wait_for_only_one_write(env: GroupEnv) -> None:
    while_fenced: list[str] = []

    def record(method: str, path: str) -> None:
        is_write = method != "GET" and ("/endpointslices" in path or "/configmaps" in path)
        if is_write and env.group.replication_info(FIRST)["master_failover_state"] != "no-failover":
            while_fenced.append(path.rpartition("/")[2])

    env.fake.fault = record
    assert env.update(primary_ordinal=1.0)["primary"] == "sessions-s0-1"
    assert while_fenced == ["sessions-rw"]


def test_agent_keeps_the_reconcile_lease_with_slow_writes(fake: FakeApi) -> None:
    api = connect(fake.kubeconfig, None)
    ensure_lease(api, "valkey", "sessions", "owner")
    fake.fault = lambda method, _path: None if method == "GET" else 3.0
    lease = AgentLock(api, "valkey", "sessions", pod="sessions-s0-0").try_acquire(after_others=True)
    assert lease is not None
    try:
        for _ in range(10 * AGENT_TIMING.duration_s):
            lease.check()
            time.sleep(0.1)
    finally:
        fake.fault = lambda _method, _path: None
        lease.release()


def strand(fake: FakeApi, name: str) -> None:
    """Give a Pod the status that the node controller leaves, and no kubelet."""
    pod = fake.objects[f"{PODS}/{name}"]
    pod["status"]["conditions"] = [{"type": "ContainersReady", "status": "True"}, {"type": "Ready", "status": "False"}]
    fake.stranded.add(pod["metadata"]["uid"])


def assert_replica_is_replaced(env: AssignmentEnv, capsys: pytest.CaptureFixture[str]) -> None:
    env.sets.fleet.servers[SECOND].kill()
    strand(env.fake, "sessions-s0-1")
    assert "to do: force-delete and replace Pod sessions-s0-1: node node1 is unreachable" in env.preview(capsys)
    assert env.sets.made == []
    assert env.update()["phase"] == "Ready"
    assert env.sets.made == [SECOND]


def test_stranded_replica_of_a_group_is_replaced(env: GroupEnv, capsys: pytest.CaptureFixture[str]) -> None:
    assert_replica_is_replaced(env, capsys)


def test_stranded_replica_of_a_cluster_is_replaced(fake: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    with contextmanager(rollout_envs)(fake, 1, 1) as cluster:
        assert_replica_is_replaced(cluster, capsys)


def test_stranded_sentinel_is_replaced(env: GroupEnv, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    inputs = {
        **common_inputs(env.fake, 3),
        "set_name": "sessions-sentinel",
        "port": float(SENTINEL_PORT),
        "credentials": CREDENTIALS,
        "workload_revision": "r1",
    }
    with monitored_by_sentinels(env.fake, env, tmp_path) as sentinels, ThreadPoolExecutor(1) as pool:
        sentinels.servers.pop(1).kill()
        strand(env.fake, "sessions-sentinel-1")
        assert SentinelMonitorProvider().diff("id", inputs, inputs).changes is True
        assert "force-delete and replace Pod sessions-sentinel-1" in capsys.readouterr().err
        update = pool.submit(SentinelMonitorProvider().update, "id", inputs, inputs)
        wait_until(lambda: f"{PODS}/sessions-sentinel-1" not in env.fake.objects)
        sentinels.declare(3)
        update.result()
        assert SentinelMonitorProvider().diff("id", inputs, inputs).changes is False
