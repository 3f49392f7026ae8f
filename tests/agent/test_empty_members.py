"""A member without the data answers no reads, and with volumes does not become the primary without consent."""

import shutil
import time
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from tests.agent import cluster, persistent_cluster
from tests.agent.group_pods import FIRST, INSTANCE, OWNER, SECOND, THIRD, GroupPods, group_pods
from tests.agent.group_sentinels import sentinel_group
from tests.agent.persistent_cluster import AOF
from tests.agent.pods import NAMESPACE, PASSWORD, Pods, eventually
from tests.agent.topologies import LEASE, SENTINEL, formed_group
from tests.dataplane import cluster_helpers
from tests.dataplane.servers import PORT
from tests.support.core import core_on_newest
from tests.support.desired_states import group_state
from tests.support.operation import ProgressLog
from tests.support.passwords import SYSTEM_PASSWORDS
from tests.unit.agent.fakes import fake_local
from valkeyctl.agent.env import read_environment
from valkeyctl.agent.failover.sentinel.reconcile import sentinel_reconciler
from valkeyctl.agent.peers.dns import DnsCache
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.agent.server.datadir import AOF_DIRECTORY
from valkeyctl.dataplane.auth.acl import DEFAULT, OPERATOR
from valkeyctl.dataplane.connection.wire import RawErrorReply, Reply
from valkeyctl.dataplane.errors import DeadlineExceededError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.plan import Done, Plan
from valkeyctl.dataplane.replication import plan as replication_plan
from valkeyctl.dataplane.replication.apply import reconcile_replication
from valkeyctl.dataplane.replication.conditions import report
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView
from valkeyctl.dataplane.replication.observe import observe
from valkeyctl.dataplane.replication.steps import Action
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.records.status import read_status
from valkeyctl.operations.steps.primary.sentinel import SentinelStrategy
from valkeyctl.operations.steps.primary.switchover import spec_with_fresh_primary

KEY_SAVE_DELAY_US = 100_000
"""The delay per key that stretches a full sync of the 50 keys to 5 s."""
SYNC_TIMEOUT_S = 60
REFUSAL_S = 15
"""Longer than a reconcile with consent takes to promote an empty server."""


def read(pods: Pods, member: Member, key: str) -> Reply:
    """Read a key from a replica, as an application does."""
    with connect_authenticated(pods.pods[member].address, PORT, (PASSWORD,), 5.0, user=DEFAULT) as link:
        return link.execute(("READONLY",), ("GET", key))[1]


@pytest.mark.parametrize("topology", ["cluster", SENTINEL, LEASE])
def test_replica_rejects_reads_until_its_first_sync_and_then_serves_them_without_a_primary(
    topology: str, version: str
) -> None:
    with ExitStack() as stack:
        if topology == "cluster":
            pods = stack.enter_context(Pods(cluster.SPEC, version))
            cluster.form(pods)
            keys = cluster.fill(pods, 0)
        else:
            pods, keys = stack.enter_context(formed_group(version, topology, replicas=1))
        key, value = next(iter(keys.items()))
        pods.execute(FIRST, "CONFIG", "SET", "rdb-key-save-delay", KEY_SAVE_DELAY_US)
        background = stack.enter_context(ThreadPoolExecutor(1))
        if isinstance(pods, GroupPods):
            pods.kill_pod(SECOND)
            pods.start_pod(SECOND, empty=True)
        else:
            pods.replace(SECOND)
            background.submit(cluster_helpers.run, pods)
        eventually(pods.pods[SECOND].is_listening, pods)

        errors: set[str] = set()
        for _ in Poll("the first sync", SYNC_TIMEOUT_S, 0.02):
            if not isinstance(reply := read(pods, SECOND, key), RawErrorReply):
                break
            errors.add(reply.code)
        assert read(pods, SECOND, key) == value.encode(), pods.logs()
        assert "MASTERDOWN" in errors

        background.shutdown()
        eventually(lambda: cluster.ready(pods), pods)
        pods.pods[FIRST].stop()
        eventually(lambda: "master_link_status:down" in str(pods.execute(SECOND, "INFO", "replication")), pods)
        assert read(pods, SECOND, key) == value.encode()


def test_replica_keeps_the_configured_value_after_its_sync(version: str) -> None:
    with formed_group(version, LEASE, replicas=1) as (pods, keys):
        live = pods.pods[SECOND].folder / "run-kept" / "live.conf"
        live.write_text(f'{live.read_text()}replica-serve-stale-data "no"\n')
        before = cluster.run_id(pods, SECOND)
        pods.pods[SECOND].kill_server()
        eventually(lambda: cluster.run_id(pods, SECOND) != before and cluster.ready(pods), pods)
        assert pods.has_keys(SECOND, keys)
        assert pods.execute(SECOND, "CONFIG", "GET", "replica-serve-stale-data") == ["replica-serve-stale-data", "no"]


def count_syncs(pods: GroupPods, member: Member) -> tuple[int, int]:
    """Return how often a server has rejected `PSYNC`, and how often it has received the `SYNC` that follows that."""
    statistics = pods.info(member, "commandstats")
    psync, sync = (
        dict(field.split("=") for field in statistics.get(f"cmdstat_{name}", "calls=0,rejected_calls=0").split(","))
        for name in ("psync", "sync")
    )
    return int(psync["rejected_calls"]), int(sync["calls"]) + int(sync["rejected_calls"])


@core_on_newest
@pytest.mark.parametrize("formed", [True, False], ids=["restarted empty", "new instance"])
def test_replica_of_a_member_without_data_does_not_fall_back_to_sync(version: str, *, formed: bool) -> None:
    """After `SYNC`, a replica never acknowledges a write. Valkey 8 also repeats a rejected one without a pause."""
    desired = replace(group_state(OWNER, INSTANCE, "replica", 1, port=PORT), formed=formed)
    with group_pods(version, desired) as pods:
        pods.start()
        eventually(lambda: all(pods.info(member)["role"] == "slave" for member in (FIRST, SECOND)), pods)
        pods.execute(SECOND, "REPLICAOF", pods.pods[FIRST].host, PORT)
        time.sleep(1.5)  # Two attempts.
        assert count_syncs(pods, FIRST) == (0, 0)
        # The first deployment must not look like an attack in `ACL LOG`.
        assert formed or pods.execute(FIRST, "ACL", "LOG") == []

        pods.execute(FIRST, "REPLICAOF", "NO", "ONE")
        eventually(lambda: pods.info(SECOND)["master_link_status"] == "up", pods)
        assert pods.has_keys(SECOND, pods.fill())
        assert count_syncs(pods, FIRST) == (0, 0)
        assert "manual change" not in pods.logs()


def update_until_primary(pods: GroupPods, *, allow_data_loss: bool, deadline_s: float) -> None:
    """Reconcile a `failover` instance as `pulumi up` does, until it has a primary. Raises DeadlineExceededError."""
    environment = read_environment(pods.pods[FIRST].environment)
    local = fake_local(environment=environment, password=SYSTEM_PASSWORDS[OPERATOR].encode)
    spec = replace(pods.data_spec, persistent=True, accept_data_loss=allow_data_loss)
    with closing(sentinel_reconciler(local, DnsCache(), pods.desired.as_group, pods.directory, None)) as work:
        mode = SentinelStrategy(replace(work, spec=replace(work.spec, accept_data_loss=allow_data_loss)))

        def planner(spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
            planned = replication_plan.plan(spec_with_fresh_primary(view, mode, spec), view)
            return Done() if view.primaries else mode.adapt_plan(planned)

        reconcile_replication(
            spec, pods.directory, pods.dialer, deadline_s=deadline_s, operation=ProgressLog(), planner=planner
        )


@contextmanager
def group_with_only_an_empty_primary(version: str) -> Generator[tuple[GroupPods, dict[str, str]]]:
    """Yield a `failover` instance whose primary is back with an empty volume, and the keys of the absent replicas."""
    with sentinel_group(version, persistent=True, **AOF) as (pods, _):
        keys = pods.fill()
        eventually(lambda: all(persistent_cluster.aof_rewrite_done(pods, member) for member in pods.pods), pods)
        for member in (THIRD, SECOND, FIRST):
            pods.kill_pod(member)
        pods.start_pod(FIRST, empty=True)
        eventually(lambda: pods.info(FIRST)["role"] == "slave", pods)
        yield pods, keys


def test_empty_primary_of_a_group_waits_for_its_replicas(version: str) -> None:
    with group_with_only_an_empty_primary(version) as (pods, keys):
        with pytest.raises(DeadlineExceededError, match=r"s0-1.*may have data.*allowDataLoss"):
            update_until_primary(pods, allow_data_loss=False, deadline_s=REFUSAL_S)
        spec = replace(pods.data_spec, persistent=True)
        ready = report(spec, observe(spec, pods.directory(), pods.dialer)).conditions[0]
        assert "allowDataLoss" in ready.message
        assert isinstance(read(pods, FIRST, next(iter(keys))), RawErrorReply)
        for member in (SECOND, THIRD):
            pods.start_pod(member)
        eventually(pods.settled, pods, 150)
        assert all(pods.has_keys(member, keys) for member in pods.pods)


def test_empty_primary_of_a_group_serves_with_consent(version: str) -> None:
    with group_with_only_an_empty_primary(version) as (pods, _):
        update_until_primary(pods, allow_data_loss=True, deadline_s=60)
        assert pods.execute(FIRST, "SET", "key", "value") == "OK"
        for member in (SECOND, THIRD):
            pods.start_pod(member)
        eventually(lambda: pods.settled(FIRST) and pods.has_keys(SECOND, {"key": "value"}), pods, 150)


def test_group_that_lost_every_volume_serves_only_with_consent(version: str) -> None:
    with sentinel_group(version, replicas=1, persistent=True, **AOF) as (pods, _):
        pods.fill()
        pods.restart_all(empty=pods.spec.members)
        eventually(lambda: "all data is lost" in str(read_status(pods.api, NAMESPACE, pods.spec.instance)), pods, 90)
        assert pods.primaries() == []
        update_until_primary(pods, allow_data_loss=True, deadline_s=60)
        eventually(pods.settled, pods, 150)


@pytest.fixture
def cluster_with_only_an_empty_primary(
    version: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Generator[tuple[Pods, dict[str, str]]]:
    """Yield a cluster in which a primary is back with only its `nodes.conf`, and the keys of its absent replica."""
    persistent_cluster.mount_spec(tmp_path, monkeypatch)
    with Pods(replace(persistent_cluster.SPEC, formed=False), version, AOF) as pods:
        cluster.form(pods)
        keys = cluster.fill(pods, 0)
        eventually(lambda: persistent_cluster.aof_rewrite_done(pods, SECOND), pods)
        for member in (SECOND, FIRST):
            pods.pods[member].stop()
        shutil.rmtree(pods.pods[FIRST].folder / "data" / AOF_DIRECTORY)
        pods.pods[FIRST].start()
        eventually(pods.pods[FIRST].is_listening, pods)
        yield pods, keys


def test_empty_primary_of_a_cluster_waits_for_its_replica(
    cluster_with_only_an_empty_primary: tuple[Pods, dict[str, str]],
) -> None:
    pods, keys = cluster_with_only_an_empty_primary
    with pytest.raises(DeadlineExceededError, match=r"s0-1.*may have the only copy.*allowDataLoss"):
        cluster_helpers.run(pods, persistent_cluster.SPEC, deadline_s=REFUSAL_S)
    assert isinstance(read(pods, FIRST, next(iter(keys))), RawErrorReply)
    pods.pods[SECOND].start()
    cluster_helpers.run(pods, persistent_cluster.SPEC, deadline_s=60)
    assert cluster.has_keys(pods, SECOND, keys)


def test_empty_primary_of_a_cluster_serves_with_consent(
    cluster_with_only_an_empty_primary: tuple[Pods, dict[str, str]],
) -> None:
    pods, keys = cluster_with_only_an_empty_primary
    key = next(iter(keys))
    with pytest.raises(DeadlineExceededError):  # The replica is still missing.
        cluster_helpers.run(pods, replace(persistent_cluster.SPEC, accept_data_loss=True), deadline_s=2 * REFUSAL_S)
    assert pods.execute(FIRST, "SET", key, "after") == "OK"
    pods.pods[SECOND].start()
    cluster_helpers.run(pods, persistent_cluster.SPEC, deadline_s=60)
    assert read(pods, SECOND, key) == b"after"
