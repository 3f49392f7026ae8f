"""A disaster: a cluster is backed up under a writer, its namespace is deleted, and the backup fills new instances.

The tests are the steps of one story, and run in order. The new instances share their `pulumi up` runs:

    sessions    the backup, in 5 shards instead of 3; its first update is killed
    single      the backup, in a `replica`
    shard       one RDB file of the backup, at first with a wrong checksum
    copied      `sessions` as a running source, in a `failover`
"""

import json
import os
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from valkey.crc import key_slot

from local.toolchain import rclone
from tests.e2e.harness import dataset, replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.probe import assert_ready, layout
from tests.e2e.harness.program import Result, Stack
from tests.e2e.harness.s3 import S3Server, s3_server
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from tests.e2e.journeys.steps import assert_refused

pytestmark = pytest.mark.xdist_group("restore")

TIMEOUT_S = 180
#: The number of writes that must be acknowledged before the backup starts, and again after it has ended.
WRITES = 100
SOURCE = {"host": INSTANCE, "passwordSecret": {"name": f"{INSTANCE}-auth"}}
MARKER = f"{dataset.PREFIX}set:0"


@dataclass(frozen=True)
class Disaster:
    """The lost cluster and its backup.

    Attributes:
        fixed: The fixed dataset, as the cluster had it.
        layout: The slots of each shard.
        before_backup: The numbers of the writer's keys that existed when the backup started.
        acknowledged: The numbers of all its keys, in the order of the writes.
        refusal: A preview of adding `bootstrap` to the cluster while it had data.
    """

    kube: Kube
    stack: Stack
    s3: S3Server
    backup: str
    fixed: dict[str, dataset.Value]
    layout: dict[int, frozenset[int]]
    before_backup: set[int]
    acknowledged: tuple[int, ...]
    refusal: Result

    @property
    def bucket(self) -> dict[str, Any]:
        """The location of the lost cluster's backups."""
        return self.s3.destination(path=f"{self.stack.namespace}/{INSTANCE}")

    def status(self, instance: str) -> dict[str, str]:
        return (self.kube.get("configmaps", self.stack.namespace, f"{instance}-status") or {}).get("data", {})

    def contents(self, instance: str) -> tuple[dict[str, dataset.Value], set[int]]:
        """Return the fixed dataset and the numbers of the writer's keys. Asserts that there is nothing else."""
        with dataset.primaries(self.kube, self.stack.namespace, instance) as servers:
            fixed, numbers = dataset.read_fixed(servers), written(servers)
            assert sum(int(server.execute("DBSIZE")) for server in servers) == len(fixed) + len(numbers)
            assert {server.execute("FCALL", "answer", "0") for server in servers} == {"42\n"}
        return fixed, numbers


def written(servers: list[Any]) -> set[int]:
    """Return the numbers of the writer's keys, and assert that each has its value."""
    values = {key: server.execute("GET", key) for server in servers for key in server.execute("KEYS", "k*").split()}
    assert all(value == f"v{key[1:]}\n" for key, value in values.items())
    return {int(key[1:]) for key in values}


def words(result: Result) -> str:
    return " ".join(result.log.diagnostics().split())


@pytest.fixture(scope="module")
def s3(module_sandbox: Sandbox) -> Iterator[S3Server]:
    with s3_server(module_sandbox) as server:
        yield server


@pytest.fixture(scope="module")
def disaster(module_sandbox: Sandbox, kube: Kube, s3: S3Server) -> Disaster:
    """Lose a cluster, and remove it from the stack."""
    namespace = module_sandbox.namespace
    stack = module_sandbox.stack(config=small(replicas=0, backup={"destination": s3.destination()}))
    stack.env["PATH"] = f"{rclone.ensure().parent}{os.pathsep}{stack.env['PATH']}"
    kube.create_namespace(namespace)
    s3.grant(namespace)
    stack.up()
    slots, client = layout(assert_ready(kube, namespace, INSTANCE, replicas=0)), module_sandbox.client(stack)
    with dataset.primaries(kube, namespace, INSTANCE) as servers, client.writing(INSTANCE) as record:

        def await_writes() -> set[int]:
            target = len(written(servers)) + WRITES
            eventually("further writes", lambda: len(written(servers)) >= target, timeout_s=TIMEOUT_S, pause_s=1)
            return written(servers)

        count, fixed = dataset.write_fixed(servers), dataset.read_fixed(servers)
        assert len(fixed) == count
        before_backup = await_writes()
        stack.valkeyctl("backup", "create", INSTANCE, "--namespace", namespace)
        await_writes()
    stack.merge(INSTANCE, bootstrap={"backup": {}})
    refusal = stack.run("preview", expect=None)

    kube.delete_namespace(namespace)
    for pod in kube.items("pods", namespace):
        kube.delete("pods", namespace, pod["metadata"]["name"], grace_s=1)
    eventually("the namespace is gone", lambda: kube.namespace(namespace) is None, timeout_s=TIMEOUT_S)
    stack.destroy()
    kube.create_namespace(namespace, **{"pod-security.kubernetes.io/enforce": "restricted"})
    s3.grant(namespace)
    backup = s3.shell(f"cd {namespace}/{INSTANCE} && echo *").strip()
    return Disaster(kube, stack, s3, backup, fixed, slots, before_backup, record.acknowledged, refusal)


def test_instance_with_data_is_refused(disaster: Disaster) -> None:
    assert_refused(disaster.refusal, "already has data", "Remove `bootstrap`")


def test_preview_shows_the_backup_and_changes_nothing(disaster: Disaster, kube: Kube) -> None:
    stack = disaster.stack
    stack.merge(INSTANCE, shards=5)
    stack.change("single", replication.small(replication.REPLICA, replicas=1, bootstrap={"backup": disaster.bucket}))
    before = kube.snapshot(stack.namespace)
    output = words(stack.run("preview"))
    for fact in (
        f"restore the latest backup in s3://backups/{stack.namespace}/{INSTANCE} ({disaster.backup}",
        "3 shards",
    ):
        assert output.count(fact) == 2, output
    assert "it fits into `maxmemory`" in output
    assert kube.snapshot(stack.namespace) == before


def test_job_finishes_after_the_update_is_killed(disaster: Disaster, kube: Kube) -> None:
    stack = disaster.stack
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(lambda mark: f"starting Job {INSTANCE}-bootstrap" in mark, timeout_s=ROLLOUT_TIMEOUT_S)
    running.kill_all()
    assert disaster.status(INSTANCE)["phase"] == "Initializing"
    stack.cancel()
    eventually(
        "the Job has recorded its result",
        lambda: "Verified" in disaster.status(f"{INSTANCE}-backup").get("bootstrap", ""),
        timeout_s=TIMEOUT_S,
    )
    assert_ready(kube, stack.namespace, INSTANCE, shards=5, replicas=0)


def test_wrong_checksum_fails_before_a_key_is_written(disaster: Disaster, kube: Kube) -> None:
    stack = disaster.stack
    rdb = {"file": f"{disaster.backup}/shard-0.rdb", "sha256": "0" * 64, **disaster.bucket}
    stack.change("shard", replication.small(replication.REPLICA, replicas=0, bootstrap={"rdb": rdb}))
    result = stack.up("--continue-on-error", expect=None, timeout_s=ROLLOUT_TIMEOUT_S)
    assert_refused(result, "wrong checksum", "bootstrap.rdb.sha256")
    assert "in an earlier run" in words(result), "`sessions` did not run another Job"
    (status,) = json.loads(stack.valkeyctl("status", "shard", "--namespace", stack.namespace, "--json"))
    assert status["phase"] != "Ready"
    assert disaster.status("shard")["phase"] != "Ready"
    with dataset.primaries(kube, stack.namespace, "shard") as (server,):
        assert int(server.execute("DBSIZE")) == 0


def test_corrected_input_and_a_running_source(disaster: Disaster) -> None:
    stack, rdb = disaster.stack, disaster.stack.spec("shard")["bootstrap"]["rdb"]
    checksum = disaster.s3.shell(f"sha256sum {rdb['s3']['path']}/{rdb['file']}").split()[0]
    stack.merge("shard", bootstrap={"rdb": {**rdb, "sha256": checksum}})
    stack.change("copied", replication.small(replication.FAILOVER, replicas=1, bootstrap={"source": SOURCE}))
    output = words(stack.up(timeout_s=ROLLOUT_TIMEOUT_S))
    fixed, numbers = disaster.contents(INSTANCE)
    keys = f"{len(fixed) + len(numbers):,} keys"
    assert f"5 shards, {keys}" in output, "the size of the source is read through port-forwards"
    assert output.index(f"restored {keys} from the source {INSTANCE}:6379") < output.index("Ready: primary copied-s0")
    assert {output["phase"] for output in stack.outputs().values()} == {"Ready"}


@pytest.mark.parametrize("instance", [INSTANCE, "single", "copied", "shard"])
def test_fixed_keys_are_exact_and_the_writes_are_a_gapless_prefix(disaster: Disaster, instance: str) -> None:
    shards = [disaster.layout[0]] if instance == "shard" else list(disaster.layout.values())
    fixed, numbers = disaster.contents(instance)
    slots = frozenset[int]().union(*shards)
    assert fixed == {key: value for key, value in disaster.fixed.items() if key_slot(key.encode()) in slots}
    for shard in shards:
        sequence = [number for number in disaster.acknowledged if key_slot(b"k%d" % number) in shard]
        restored = [number for number in sequence if number in numbers]
        assert restored == sequence[: len(restored)]
        assert 0 < len(disaster.before_backup.intersection(sequence)) <= len(restored) < len(sequence)
        numbers -= set(restored)
    assert not numbers


def test_keeping_or_removing_the_key_changes_nothing(disaster: Disaster, kube: Kube) -> None:
    stack, namespace = disaster.stack, disaster.stack.namespace

    def server_pods() -> set[str]:
        return {pod["metadata"]["uid"] for pod in kube.items("pods", namespace, "app.kubernetes.io/name=valkey")}

    with dataset.primaries(kube, namespace, "single") as (server,):
        assert int(server.execute("DEL", MARKER)) == 1
    kube.delete("configmaps", namespace, "single-status")
    stack.merge("single", timeoutSeconds=500)  # Makes Pulumi update the instance, which keeps its key.
    for instance in (INSTANCE, "shard", "copied"):
        stack.merge(instance, bootstrap=None)
    pods, before = server_pods(), {name: disaster.contents(name) for name in (INSTANCE, "single", "shard", "copied")}
    stack.up("--refresh", timeout_s=ROLLOUT_TIMEOUT_S)
    assert {name: disaster.contents(name) for name in before} == before
    assert server_pods() == pods
    eventually("no Job is left", lambda: not kube.items("jobs", namespace), timeout_s=TIMEOUT_S)
