"""The reports of an empty restart and of lost writes, with real agents and servers."""

import time
from pathlib import Path

import pytest

from tests.agent import cluster
from tests.agent.group_pods import FIRST, INSTANCE
from tests.agent.pods import NAMESPACE, Pod, Pods, eventually
from tests.agent.topologies import LEASE, SENTINEL, formed_group
from tests.dataplane import cluster_helpers
from tests.dataplane.servers import NEWEST
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import ensure_job_status
from valkeyctl.backup.report import timestamp
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.records.data_loss import ShardContents
from valkeyctl.kube.records.history import parse_history
from valkeyctl.kube.records.status import InstanceStatus, LastBackup, ensure_status, read_status, write_last_backup

BACKUP = "20261130-030000-4f9c"
SECOND = Member(0, 1)
TWO_POLLS_S = 2.5


@pytest.fixture
def cluster_api(fake: FakeApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Api:
    """Give the agents of a cluster an API server with a status."""
    kubeconfig = tmp_path / "kubeconfig"
    kubeconfig.write_text(fake.kubeconfig)
    original = Pod.environment.fget
    monkeypatch.setattr(Pod, "environment", property(lambda pod: original(pod) | {"KUBECONFIG": str(kubeconfig)}))
    api = connect(fake.kubeconfig, None)
    ensure_status(api, NAMESPACE, cluster.SPEC.instance, "owner")
    return api


def status_of(api: Api, pods: Pods) -> InstanceStatus:
    status = read_status(api, NAMESPACE, pods.spec.instance)
    assert status is not None
    return status


def await_record(api: Api, pods: Pods, shard: int = 0, *, has_keys: bool) -> InstanceStatus:
    """Return the status once the agent of the shard's current primary has checked and recorded its server."""

    def is_recorded() -> bool:
        primaries = (member for member in pods.pods if member.shard == shard and cluster.is_primary(pods, member))
        expected = [ShardContents(cluster.run_id(pods, member), has_keys) for member in primaries]
        return [status_of(api, pods).contents.get(shard)] == expected

    eventually(is_recorded, pods)
    return status_of(api, pods)


def has_event(fake: FakeApi, reason: str) -> bool:
    return any(item.get("reason") == reason for item in [*fake.objects.values()])


def crash_primary_ahead_of_its_replica(pods: Pods, *command: str) -> None:
    """Cut the replica off, run a command on the primary, crash it, and wait until it replicates the other member."""
    pods.pods[SECOND].freeze_server()
    pods.execute(FIRST, "CLIENT", "KILL", "TYPE", "replica")
    time.sleep(TWO_POLLS_S)
    pods.execute(FIRST, *command)
    time.sleep(TWO_POLLS_S)
    pods.pods[FIRST].kill_server()
    pods.pods[SECOND].thaw_server()
    eventually(lambda: "master_link_status:up" in str(pods.execute(FIRST, "INFO", "replication")), pods)


@pytest.mark.parametrize("mode", [LEASE, SENTINEL])
def test_new_group_reports_only_the_loss_of_every_copy_of_its_keys(mode: str) -> None:
    with formed_group("9.1", mode, replicas=1) as (pods, _):
        await_record(pods.api, pods, has_keys=True)
        pods.pods[FIRST].kill_server()
        eventually(lambda: pods.settled(SECOND), pods)
        assert await_record(pods.api, pods, has_keys=True).empty_restart is None

        pods.execute(SECOND, "FLUSHALL")
        await_record(pods.api, pods, has_keys=False)
        pods.restart_all(empty=pods.spec.members)
        eventually(pods.settled, pods)
        pods.fill()
        status = await_record(pods.api, pods, has_keys=True)
        assert (status.empty_restart, status.lost_writes) == (None, None)

        pods.restart_all(empty=pods.spec.members)
        assert "earlier keys are gone" in await_record(pods.api, pods, has_keys=False).empty_restart_warning
        eventually(lambda: has_event(pods.fake, "RestartedEmpty"), pods)


def test_new_cluster_reports_only_a_shard_that_had_keys(cluster_api: Api) -> None:
    with Pods(cluster_helpers.spec_of(2, 0), "9.1") as pods:
        cluster.form(pods)
        pods.execute(FIRST, "SET", cluster_helpers.key_in(pods.spec.layout[0], 0), "value")
        await_record(cluster_api, pods, 0, has_keys=True)
        pods.pods[Member(1, 0)].kill_server()
        assert await_record(cluster_api, pods, 1, has_keys=False).empty_restart is None
        pods.pods[FIRST].kill_server()
        assert await_record(cluster_api, pods, 0, has_keys=False).empty_restart is not None


def test_cluster_without_records_reports_only_the_shards_of_the_backup(cluster_api: Api) -> None:
    spec = cluster_helpers.spec_of(2, 0)
    ensure_job_status(cluster_api, NAMESPACE, spec.instance)
    write_last_backup(cluster_api, NAMESPACE, spec.instance, LastBackup(BACKUP, timestamp(), keys=5, shards=1))
    with Pods(spec, "9.1") as pods:
        cluster.form(pods)
        assert BACKUP in await_record(cluster_api, pods, 0, has_keys=False).empty_restart_warning
        await_record(cluster_api, pods, 1, has_keys=False)
        assert [BACKUP in pods.pods[Member(shard, 0)].log() for shard in (0, 1)] == [True, False]


@pytest.mark.parametrize("mode", [LEASE, SENTINEL])
def test_failover_of_a_group_reports_the_write_that_it_lost(mode: str) -> None:
    with formed_group("9.1", mode, replicas=1) as (pods, _):
        crash_primary_ahead_of_its_replica(pods, "SET", "late", "value")
        assert pods.execute(SECOND, "EXISTS", "late") == 0
        eventually(lambda: has_event(pods.fake, "WritesLost"), pods)
        assert pods.pods[FIRST].name in status_of(pods.api, pods).lost_writes_warning


def test_failover_of_a_cluster_reports_the_write_that_it_lost(cluster_api: Api) -> None:
    with Pods(cluster_helpers.spec_of(1, 1), NEWEST) as pods:
        cluster.form(pods)
        cluster.fill(pods, 0)
        crash_primary_ahead_of_its_replica(pods, "SET", "late", "value")
        eventually(lambda: "a failover" in status_of(cluster_api, pods).lost_writes_warning, pods)


def test_unreplicated_pings_messages_and_expiry_are_no_lost_writes() -> None:
    with formed_group(NEWEST, LEASE, replicas=1, repl_ping_replica_period="1") as (pods, _):
        with pods.client(FIRST) as client:
            client.set("key", "value", ex=3)
            client.execute_command("HSETEX", "hash", "EX", 3, "FIELDS", 1, "field", "value")
            assert client.wait(1, 5000) == 1
        crash_primary_ahead_of_its_replica(pods, "PUBLISH", "channel", "message")
        time.sleep(TWO_POLLS_S)
        assert "DATA LOSS" not in pods.logs(), pods.logs()


@pytest.mark.parametrize("settings", [{"save": "3600 1"}, {"appendonly": "yes"}], ids=["RDB", "AOF"])
def test_restart_reports_a_write_only_if_the_file_lacks_it(settings: dict[str, str]) -> None:
    has_aof = "appendonly" in settings
    with formed_group("9.1", LEASE, replicas=1, **settings) as (pods, _):
        for member in pods.pods:
            pods.execute(member, "BGREWRITEAOF" if has_aof else "SAVE")
        time.sleep(TWO_POLLS_S)
        pods.execute(FIRST, "SET", "late", "value")
        time.sleep(TWO_POLLS_S)
        pods.pods[SECOND].kill_server()
        pods.pods[FIRST].kill_server()
        eventually(pods.settled, pods)
        time.sleep(TWO_POLLS_S)
        assert pods.execute(FIRST, "EXISTS", "late") == has_aof
        assert (status_of(pods.api, pods).lost_writes is None) is has_aof


@pytest.mark.parametrize("mode", [LEASE, SENTINEL])
def test_history_has_the_demotion_of_a_manually_promoted_replica(mode: str) -> None:
    with formed_group("9.1", mode, replicas=1) as (pods, _):
        status = f"/api/v1/namespaces/{NAMESPACE}/configmaps/{INSTANCE}-status"
        pods.execute(SECOND, "REPLICAOF", "NO", "ONE")

        def demotions() -> list[str]:
            entries = parse_history(pods.fake.objects[status]["data"])
            return [entry.message for entry in entries if entry.kind == "Demotion"]

        eventually(demotions, pods, 60)
        (message,) = demotions()
        assert pods.pods[SECOND].name in message
        assert pods.primaries() == [FIRST]
