"""`valkeyctl backup` and the backup before an upgrade when things go wrong, with only the deployer's documented Role.

The tests share one stack, and run in order.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.e2e.harness import probe, replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import PulumiError, Stack
from tests.e2e.harness.rbac import write_deployer_kubeconfig
from tests.e2e.harness.s3 import SECRET, S3Server, s3_server
from tests.e2e.harness.sandbox import INSTANCE, Sandbox
from tests.e2e.journeys import commands, steps
from tests.s3 import SECRET_ACCESS_KEY

pytestmark = pytest.mark.xdist_group("backup-operations")

PATH = "sessions"


@dataclass(frozen=True)
class Instance:
    """A replication group on Valkey 8.1 with one key, and a bucket for its backups."""

    kube: Kube
    stack: Stack
    s3: S3Server

    def backup(self, command: str, *arguments: str) -> str:
        return self.stack.valkeyctl("backup", command, INSTANCE, *arguments, "-n", self.stack.namespace)

    def set_secret_key(self, key: str) -> None:
        self.kube.patch("secrets", self.stack.namespace, SECRET, {"stringData": {"AWS_SECRET_ACCESS_KEY": key}})

    def template_image(self) -> str:
        (workload,) = self.kube.items("statefulsets", self.stack.namespace)
        return workload["spec"]["template"]["spec"]["containers"][0]["image"]

    def job_uids(self) -> list[str]:
        return [job["metadata"]["uid"] for job in self.kube.items("jobs", self.stack.namespace)]


@pytest.fixture(scope="module")
def instance(module_sandbox: Sandbox, kube: Kube) -> Iterator[Instance]:
    namespace, kubeconfig = module_sandbox.namespace, module_sandbox.folder / "kubeconfig"
    kube.create_namespace(namespace)
    write_deployer_kubeconfig(kube, namespace, kubeconfig)
    with s3_server(module_sandbox) as s3:
        s3.grant(namespace)
        backup = {"destination": s3.destination(path=PATH), "retention": {"count": 2}}
        stack = module_sandbox.stack(
            config=replication.small(replication.REPLICA, replicas=1, version="8.1", backup=backup)
        )
        stack.env["KUBECONFIG"] = str(kubeconfig)
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
        probe.command(kube, namespace, stack.outputs()[INSTANCE]["primary"], "SET key value")
        yield Instance(kube, stack, s3)


def test_job_without_its_secret_is_diagnosed_and_deleted(instance: Instance) -> None:
    destination = instance.s3.destination(credentialsSecret={"name": "absent"})
    instance.stack.merge(INSTANCE, backup={"destination": destination})
    steps.assert_refused(instance.stack.up(expect=None), "`backup.destination` cannot start", '"absent" not found')
    assert instance.job_uids() == []


def test_wrong_destination_fails_each_update_with_its_cause(instance: Instance) -> None:
    stack = instance.stack
    stack.merge(INSTANCE, backup={"destination": instance.s3.destination(bucket="absent")})
    for _ in range(2):
        steps.assert_refused(stack.up(expect=None), "`backup.destination` failed", "s3://absent", "bucket must exist")
    instance.kube.kubectl(stack.namespace, "delete", "jobs", "--all")


def test_failed_backup_stops_the_upgrade(instance: Instance) -> None:
    stack, before = instance.stack, instance.template_image()
    stack.merge(
        INSTANCE, version="9.1", backup={"destination": instance.s3.destination(path=PATH), "retention": {"count": 2}}
    )
    instance.set_secret_key("expired")
    steps.assert_refused(stack.up(expect=None), "the backup before the change", "403", "backup.beforeUpgrade")
    assert instance.template_image() == before
    status = commands.status(stack, INSTANCE)["backup"]
    assert (status["name"], "403" in status["problem"]) == ("", True), status


def test_killed_upgrade_resumes_with_the_same_backup(instance: Instance) -> None:
    stack, before = instance.stack, instance.template_image()
    instance.set_secret_key(SECRET_ACCESS_KEY)
    assert "take a backup before any Pod changes to Valkey 9.1" in stack.run("preview").output
    steps.kill_update(stack, lambda mark: "starting Job" in mark)
    assert instance.template_image() == before
    (job,) = instance.job_uids()

    (name,) = set(re.findall(r"created backup (\S+): 1 key", stack.up(timeout_s=ROLLOUT_TIMEOUT_S).output))
    assert (instance.job_uids(), instance.s3.shell(f"ls {PATH}").split()) == ([job], [name])
    status = commands.status(stack, INSTANCE)
    assert (status["serverVersion"][:3], status["backup"]["name"], status["backup"]["problem"]) == ("9.1", name, "")
    assert "take a backup" not in stack.run("preview", "--expect-no-changes").output


def test_verify_rejects_only_the_damaged_backup(instance: Instance) -> None:
    (first,) = instance.s3.shell(f"ls {PATH}").split()
    second = json.loads(instance.backup("create", "--json"))["name"]
    rows = [line.split() for line in instance.backup("list").splitlines() if line[:8].isdigit()]
    assert [(row[0], row[3][:3]) for row in rows] == [(first, "8.1"), (second, "9.1")]

    instance.s3.shell(f"echo damage >>{PATH}/{second}/shard-0.rdb")
    with pytest.raises(PulumiError, match=rf"(?s)exited with 1.*verification failed.*{second}/shard-0.rdb"):
        instance.backup("verify")
    assert f"{first} is intact: loaded 1 key" in instance.backup("verify", first)


def test_last_backup_before_a_flush_is_held_until_it_is_released(instance: Instance) -> None:
    stack, held = instance.stack, instance.s3.shell(f"ls {PATH}").split()[-1]
    probe.command(instance.kube, stack.namespace, stack.outputs()[INSTANCE]["primary"], "FLUSHALL")
    empty = [json.loads(instance.backup("create", "--json"))["name"] for _ in range(2)]
    rows = [line.split() for line in instance.backup("list").splitlines() if line[:8].isdigit()]
    assert {row[0]: row[-1] for row in rows} == {held: "HELD", **dict.fromkeys(empty, "SHRUNK")}
    status = commands.status(stack, INSTANCE)["backup"]
    assert (status["held"], status["shrunkFrom"]) == ([held], [held])
    assert "damaged" in status["verifyProblem"]

    instance.backup("release", held)
    status = commands.status(stack, INSTANCE)["backup"]
    assert (status["held"], status["shrunkFrom"]) == ([], [])
