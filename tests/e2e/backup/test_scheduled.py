"""Scheduled backups of all three topologies, to a bucket and to a PVC, with only the deployer's documented Role.

The tests share one stack, and run in order.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.e2e.harness import probe, replication
from tests.e2e.harness.certificates import SECRET, TlsSecret
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube, Object, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.rbac import write_deployer_kubeconfig
from tests.e2e.harness.s3 import S3Server, s3_server
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.journeys import commands
from valkeyctl.backup.report import Record, RecordType, parse_record
from valkeyctl.operations.steps.namespaces import RESTRICTED

pytestmark = pytest.mark.xdist_group("scheduled-backups")

TIMEOUT_S = 240
CLAIM = "backups"
STRICT = {"policy": {"clients": [], "egress": True}}
TLS = {"tls": {"certificate": {"secretName": SECRET}, "clientAuth": "required"}}
SPECS = {
    "sessions": tiny(shards=2, networking=STRICT | TLS),
    "orders": replication.small(replication.FAILOVER, replicas=1),
    "cache": replication.small(replication.REPLICA, replicas=0, networking=STRICT),
}
#: For each instance, keys that are in different shards of the cluster.
KEYS = ("a", "b")
SERVERS = "app.kubernetes.io/name=valkey"


@dataclass(frozen=True)
class Scheduled:
    """A stack whose instances have `backup`, and their bucket."""

    kube: Kube
    stack: Stack
    s3: S3Server

    def items(self, kind: str, selector: str = "") -> list[Object]:
        return self.kube.items(kind, self.stack.namespace, selector)

    def records(self, job: str) -> list[Record]:
        """Wait until the Job has ended, and return the records of its only Pod."""

        def has_ended() -> bool:
            conditions = (self.kube.get("jobs", self.stack.namespace, job) or {})["status"].get("conditions", [])
            return any(condition["type"] in ("Complete", "Failed") for condition in conditions)

        eventually(f"Job {job} has ended", has_ended, timeout_s=TIMEOUT_S, pause_s=1)
        pods = [pod["metadata"]["name"] for pod in self.items("pods", f"job-name={job}")]
        logs = [self.kube.text(f"{self.kube.path('pods', self.stack.namespace, pod)}/log") for pod in pods]
        assert len(logs) == 1, logs
        records = [record for record in map(parse_record, logs[0].splitlines()) if record]
        assert len(records) == len(logs[0].splitlines()), logs[0]
        return records


def destinations(s3: S3Server) -> dict[str, Object]:
    return {
        "sessions": s3.destination(),
        "orders": s3.destination(path="shop/orders"),
        "cache": {"pvc": {"claimName": CLAIM}},
    }


def write_keys(kube: Kube, namespace: str) -> None:
    for pod in (pod["metadata"]["name"] for pod in kube.items("pods", namespace, SERVERS)):
        if "role:master" in probe.command(kube, namespace, pod, "INFO replication"):
            # "b" hashes to the first half of the slots, and "a" to the second.
            for key in {"sessions-s0": ["b"], "sessions-s1": ["a"]}.get(pod.rpartition("-")[0], KEYS):
                probe.command(kube, namespace, pod, f"SET {key} value")


@pytest.fixture(scope="module")
def scheduled(module_sandbox: Sandbox, kube: Kube) -> Iterator[Scheduled]:
    namespace = module_sandbox.namespace
    TlsSecret(module_sandbox, kube, module_sandbox.folder)
    kube.request(
        "PATCH", f"/api/v1/namespaces/{namespace}", {"metadata": {"labels": RESTRICTED}}, "application/merge-patch+json"
    )
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Mi"}}}
    kube.create("persistentvolumeclaims", namespace, {"metadata": {"name": CLAIM}, "spec": claim})
    stack, kubeconfig = module_sandbox.stack(), module_sandbox.folder / "kubeconfig"
    write_deployer_kubeconfig(kube, namespace, kubeconfig)
    stack.env["KUBECONFIG"] = str(kubeconfig)
    stack.configure(SPECS)
    with s3_server(module_sandbox) as s3:
        s3.grant(namespace)
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
        write_keys(kube, namespace)
        for instance, destination in destinations(s3).items():
            stack.merge(
                instance, backup={"schedule": "* * * * *", "retention": {"count": 1}, "destination": destination}
            )
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
        yield Scheduled(kube, stack, s3)


@pytest.fixture(scope="module")
def results(scheduled: Scheduled) -> dict[str, Object]:
    """Wait for the schedule to start a Job of each instance, suspend it, and return the last Jobs' results."""
    kube, namespace = scheduled.kube, scheduled.stack.namespace

    def jobs(instance: str) -> list[str]:
        selector = f"app.kubernetes.io/name=valkey-backup,app.kubernetes.io/instance={instance}"
        return sorted(job["metadata"]["name"] for job in scheduled.items("jobs", selector))

    for instance in SPECS:
        eventually(f"a scheduled Job of {instance}", lambda name=instance: bool(jobs(name)), timeout_s=TIMEOUT_S)
        kube.patch("cronjobs", namespace, f"{instance}-backup", {"spec": {"suspend": True}})
    records = {instance: scheduled.records(jobs(instance)[-1]) for instance in SPECS}
    for found in records.values():
        assert found[-1].type is RecordType.RESULT, found
        assert RecordType.WARNING not in {record.type for record in found}, found
    return {instance: found[-1].result for instance, found in records.items()}


def test_each_topology_is_backed_up_on_schedule(scheduled: Scheduled, results: dict[str, Object]) -> None:
    namespace = scheduled.stack.namespace
    assert {name: (found["architecture"], found["keys"], found["location"]) for name, found in results.items()} == {
        "sessions": ("cluster", len(KEYS), f"s3://backups/{namespace}/sessions"),
        "orders": ("failover", len(KEYS), "s3://backups/shop/orders"),
        "cache": ("replica", len(KEYS), f"/backups/{namespace}/cache"),
    }
    for pod in scheduled.items("pods", SERVERS):
        assert "_backup" not in probe.command(scheduled.kube, namespace, pod["metadata"]["name"], "ACL LOG 128")


def test_backup_on_demand_spares_the_scheduled_one_and_can_be_loaded(
    scheduled: Scheduled, results: dict[str, Object]
) -> None:
    def run(command: str) -> Object:
        return json.loads(
            scheduled.stack.valkeyctl("backup", command, "cache", "-n", scheduled.stack.namespace, "--json")
        )

    name = run("create")["name"]
    listed = [(backup["name"], backup["kind"]) for backup in run("list")["backups"]]
    assert listed == [(results["cache"]["name"], "Scheduled"), (name, "OnDemand")]
    verified = run("verify")
    assert (verified["backup"], verified["keys"]) == (name, len(KEYS))


def test_restore_drill_runs_on_schedule(scheduled: Scheduled, results: dict[str, Object]) -> None:
    stack, drill = scheduled.stack, {"schedule": "* * * * *"}
    for instance, destination in destinations(scheduled.s3).items():
        stack.merge(
            instance,
            backup={"schedule": "never", "destination": destination, "verify": drill if instance == "sessions" else {}},
        )
    assert "tested the backup destination" not in stack.up(timeout_s=ROLLOUT_TIMEOUT_S).output
    verified = eventually(
        "a drill", lambda: commands.status(stack, "sessions")["backup"]["verified"], timeout_s=TIMEOUT_S, pause_s=10
    )
    assert verified["name"] == results["sessions"]["name"]


@pytest.mark.usefixtures("results")
def test_rejected_credentials_fail_the_job_without_a_retry(scheduled: Scheduled) -> None:
    wrong = {"stringData": {"AWS_SECRET_ACCESS_KEY": "wrong"}}
    scheduled.kube.patch("secrets", scheduled.stack.namespace, "s3", wrong)
    scheduled.kube.kubectl(scheduled.stack.namespace, "create", "job", "denied", "--from=cronjob/orders-backup")
    assert "credentialsSecret" in scheduled.records("denied")[-1].error.remedy


@pytest.mark.usefixtures("results")
def test_destroy_removes_the_jobs_and_keeps_the_backups(scheduled: Scheduled) -> None:
    scheduled.stack.destroy(timeout_s=ROLLOUT_TIMEOUT_S)
    assert scheduled.items("cronjobs") == []
    eventually("the Jobs are deleted", lambda: scheduled.items("jobs") == [], timeout_s=TIMEOUT_S)
    assert [claim["metadata"]["name"] for claim in scheduled.items("persistentvolumeclaims")] == [CLAIM]
    assert scheduled.s3.shell("ls shop/orders/*").split() == ["manifest.json", "shard-0.rdb"]
