"""The backup before an upgrade: when it is due, and what a killed, failed or reverted update does."""

from typing import Any

import pytest

from tests.support.desired_states import group_state
from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.backup.fake_jobs import INSTANCE, NAMESPACE, PODS, FakeJobs, cron_job
from tests.unit.providers.requests import first_request
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.labels import SHARD_LABEL, VERSION_LABEL, instance_labels
from valkeyctl.kube.records.bootstrap import BootstrapRecord, BootstrapState
from valkeyctl.kube.records.desired_state import ensure_desired_state, write_desired_state
from valkeyctl.kube.records.lockout import write_lockout
from valkeyctl.kube.records.status import InstanceStatus, write_bootstrap, write_status
from valkeyctl.operations.steps.backup.diagnosis import JobFailedError
from valkeyctl.providers.upgrade_backup import UpgradeBackupProvider

OLD, NEW = "valkey/valkey:8.1.8", "valkey/valkey:9.1.2"
RESULT = {"name": "20260101-000000-abcd", "keys": 2000, "sizeBytes": 5_000_000}


class Log(list[str]):
    """An engine that records the lines that stay in the output."""

    info = warn = log_planned = list[str].append

    def progress(self, message: str) -> None:
        pass

    def check_interrupted(self) -> None:
        pass


class Instance:
    """A formed instance with two shards on the old version, and its UpgradeBackup resource."""

    def __init__(self, fake: FakeApi) -> None:
        self.fake, self.provider, self.log = fake, UpgradeBackupProvider(), Log()
        for shard in (0, 1):
            self.set_workload(shard, OLD)
            self.set_pod(shard, OLD)
        cron_job(fake)

    def set_workload(self, shard: int, image: str, replicas: int = 1) -> None:
        template = _pod(shard, image)
        workload = {"metadata": dict(template["metadata"]), "spec": {"replicas": replicas, "template": template}}
        self.fake.put(f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{INSTANCE}-s{shard}", workload)

    def set_pod(self, shard: int, image: str) -> None:
        pod, owner = _pod(shard, image), {"kind": "StatefulSet", "name": f"{INSTANCE}-s{shard}", "controller": True}
        pod["metadata"]["ownerReferences"] = [owner]
        self.fake.put(f"{PODS}/{INSTANCE}-s{shard}-0", pod)

    def props(self, image: str, **overrides: Any) -> dict[str, Any]:
        location = {"kubeconfig": self.fake.kubeconfig, "namespace": NAMESPACE, "instance": INSTANCE}
        size = {"shards": 2, "replicas": 0}
        return {**location, **size, "image": image, "version": _version(image), "timeout_s": 600.0, **overrides}

    def preview(self, image: str) -> list[str]:
        self.log.clear()
        self.provider.on_check({}, self.props(image), first_request(self.log))
        return list(self.log)

    def update(self, image: str) -> None:
        self.log.clear()
        self.provider.on_update(self.props(OLD), self.props(image), first_request(self.log))


def _version(image: str) -> str | None:
    return None if "@" in image else image.rpartition(":")[2]


def _pod(shard: int, image: str) -> dict[str, Any]:
    labels = {**instance_labels(INSTANCE), SHARD_LABEL: str(shard), VERSION_LABEL: _version(image)}
    return {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "server", "image": image}]}}


@pytest.fixture
def instance(fake: FakeApi, api: Api) -> Instance:
    write_status(api, NAMESPACE, INSTANCE, "owner", InstanceStatus("Ready", formed=True))
    return Instance(fake)


@pytest.mark.parametrize(
    ("image", "target"),
    [(NEW, "Valkey 9.1.2"), ("valkey/valkey:8.1.9", "Valkey 8.1.9"), ("acme/kv@sha256:1", "image acme/kv@sha256:1")],
)
def test_change_of_version_is_previewed_and_backed_up(
    instance: Instance, jobs: FakeJobs, image: str, target: str
) -> None:
    (line,) = instance.preview(image)
    assert "backup" in line
    assert target in line
    assert jobs.created == 0
    jobs.play(lambda: jobs.succeed(**RESULT))
    instance.update(image)
    assert instance.log[0].startswith("created backup 20260101-000000-abcd: 2,000 keys, about 5 MB")
    assert jobs.job["spec"]["template"]["spec"]["containers"][0]["args"][-1] == "--kind=BeforeUpgrade"


@pytest.mark.parametrize("image", [OLD, "mirror.example/valkey:8.1.8"])
def test_same_version_needs_no_backup(instance: Instance, jobs: FakeJobs, image: str) -> None:
    assert instance.preview(image) == []
    instance.update(image)
    assert jobs.created == 0


def test_instance_that_was_never_ready_needs_no_backup(instance: Instance, api: Api) -> None:
    write_status(api, NAMESPACE, INSTANCE, "owner", InstanceStatus("Initializing"))
    assert instance.preview(NEW) == []


def test_deleted_status_does_not_skip_the_backup(instance: Instance, api: Api, fake: FakeApi) -> None:
    write_desired_state(api, NAMESPACE, group_state("owner", INSTANCE, "replica", 0, formed=True))
    del fake.objects[f"/api/v1/namespaces/{NAMESPACE}/configmaps/{INSTANCE}-status"]
    (line,) = instance.preview(NEW)
    assert "backup" in line


def test_update_killed_after_the_backup_reuses_it(instance: Instance, jobs: FakeJobs) -> None:
    jobs.play(lambda: jobs.succeed(**RESULT))
    instance.update(NEW)
    assert instance.provider.on_diff(instance.props(NEW), instance.props(NEW), first_request(instance.log)).changes, (
        "the upgrade has not begun"
    )
    instance.update(NEW)
    assert jobs.created == 1


def test_resumed_upgrade_takes_no_backup(instance: Instance) -> None:
    instance.set_workload(0, NEW)
    assert instance.preview(NEW) == []
    assert not instance.provider.on_diff(instance.props(NEW), instance.props(NEW), first_request(instance.log)).changes


def test_revert_takes_no_backup_and_the_next_attempt_takes_a_new_one(instance: Instance, jobs: FakeJobs) -> None:
    jobs.play(lambda: jobs.succeed(**RESULT))
    instance.update(NEW)
    for shard in (0, 1):
        instance.set_workload(shard, NEW)
    instance.set_pod(0, NEW)
    assert instance.preview(OLD) == []

    for shard in (0, 1):
        instance.set_workload(shard, OLD)
    instance.set_pod(0, OLD)
    jobs.play(lambda: None, lambda: jobs.succeed(**{**RESULT, "name": "second"}))
    instance.update(NEW)
    assert instance.log[0].startswith("created backup second")


def test_failed_backup_stops_the_update_and_names_the_switch(instance: Instance, jobs: FakeJobs) -> None:
    jobs.play(lambda: jobs.fail("cannot write to s3://b", "AccessDenied", "Check the credentials."))
    with pytest.raises(JobFailedError) as raised:
        instance.update(NEW)
    facts = ("carts: ", "Valkey 9.1.2", "AccessDenied", "Check the credentials.", "`backup.beforeUpgrade: false`")
    assert [fact for fact in facts if fact not in raised.value.render()] == []


@pytest.mark.parametrize(("replicas", "paused"), [(0, True), (0, False), (1, True)], ids=["paused", "resume", "pause"])
def test_upgrade_without_running_servers_is_refused(instance: Instance, replicas: int, *, paused: bool) -> None:
    for shard in (0, 1):
        instance.set_workload(shard, OLD, replicas)
    instance.provider.on_check({}, instance.props(OLD, paused=paused), first_request(instance.log))
    with pytest.raises(ChangeRefusedError, match=r"paused.*`backup.beforeUpgrade: false`"):
        instance.provider.on_check({}, instance.props(NEW, paused=paused), first_request(instance.log))


def test_upgrade_with_a_scale_in_is_refused(instance: Instance) -> None:
    instance.provider.on_check({}, instance.props(OLD, shards=1), first_request(instance.log))
    instance.provider.on_check({}, instance.props(NEW, shards=3), first_request(instance.log))
    with pytest.raises(ChangeRefusedError, match="removes shards"):
        instance.provider.on_check({}, instance.props(NEW, shards=1), first_request(instance.log))


def test_upgrade_that_removes_the_pod_of_a_primary_is_refused(instance: Instance, api: Api) -> None:
    primaries = {"s0": f"{INSTANCE}-s0-0", "s1": f"{INSTANCE}-s1-2"}
    write_status(api, NAMESPACE, INSTANCE, "owner", InstanceStatus("Ready", formed=True, primaries=primaries))
    instance.provider.on_check({}, instance.props(NEW, replicas=2), first_request(instance.log))
    with pytest.raises(ChangeRefusedError, match="removes the Pod of a primary"):
        instance.provider.on_check({}, instance.props(NEW, replicas=1), first_request(instance.log))


def test_incomplete_bootstrap_needs_no_backup(instance: Instance, jobs: FakeJobs, api: Api) -> None:
    write_bootstrap(api, NAMESPACE, INSTANCE, BootstrapRecord(BootstrapState.PENDING, "a file from a newer server"))
    assert instance.preview(NEW), "an agent can write that record"
    ensure_desired_state(api, NAMESPACE, INSTANCE, "owner")
    write_lockout(api, NAMESPACE, INSTANCE, locked=True)
    assert instance.preview(NEW) == []
    instance.update(NEW)
    assert jobs.created == 0
