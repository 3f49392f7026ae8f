"""The Job as a process, with real servers, a real S3 server and a fake API server."""

import json
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from tests.dataplane.replication_group import FIRST
from tests.dataplane.servers import NEWEST, PORT
from tests.integration.backup.instances import INSTANCE, NAMESPACE, assert_exact_copy
from tests.integration.backup.job_pod import JOB_STATUS, MODULE, JobPod, job
from tests.integration.restore.harness import scratch_server
from tests.support.bundle import agent_bundle
from tests.support.desired_states import group_state
from tests.support.s3 import S3Server
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS
from valkeyctl.backup.manifest import list_backups
from valkeyctl.backup.names import JOB_NAME_VARIABLE, RECORD_VARIABLE, SHRINK_VARIABLE
from valkeyctl.backup.report import EXIT_FAILED, EXIT_PERMANENT, Record
from valkeyctl.backup.selection import find_backup
from valkeyctl.backup.storage import CA_FILE_VARIABLE, URL_VARIABLE, NotFoundError
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.records.bootstrap import BootstrapRecord, BootstrapState
from valkeyctl.kube.records.desired_state import SourceConfig
from valkeyctl.kube.records.source import SourceRecord
from valkeyctl.kube.records.status import (
    InstanceStatus,
    LastBackup,
    ensure_status,
    read_status,
    write_bootstrap,
    write_source,
    write_status,
)
from valkeyctl.providers.bundle.archive import JOB_BUNDLE_FILE

__all__ = ["job"]  # fixtures

TIMEOUT_S = 120.0
CAUSE_TIMEOUT_S = 30.0
#: Runs a command, and prints the peak memory in KiB of the largest of its processes.
MEASURE = (
    "import resource, subprocess, sys; subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL);"
    "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)"
)


only_s3 = pytest.mark.parametrize("job", ["s3"], indirect=True)
each_storage = pytest.mark.parametrize("job", ["s3", "pvc"], indirect=True)


def test_only_a_complete_backup_is_recorded_in_the_status(job: JobPod, fake: FakeApi) -> None:
    api, keys = connect(fake.kubeconfig, None), job.servers.write(FIRST, "key")
    ensure_status(api, NAMESPACE, INSTANCE, "owner")
    manifest = find_backup(job.storage, job.create())
    code, _ = job.run("create", **{URL_VARIABLE: str(job.files / manifest.name / "manifest.json")})
    assert code != 0
    status = read_status(api, NAMESPACE, INSTANCE)
    assert status is not None
    assert status.last_backup == LastBackup(manifest.name, manifest.started_at, len(keys), manifest.size_bytes)
    assert manifest.owner == "owner"


def test_backup_of_a_standby_is_only_as_fresh_as_its_data(job: JobPod, fake: FakeApi) -> None:
    api = connect(fake.kubeconfig, None)
    state = group_state("owner", INSTANCE, "replica", 0, port=PORT).with_source(SourceConfig(host="east", standby=True))
    write_status(api, NAMESPACE, INSTANCE, "owner", InstanceStatus("Ready", formed=True, desired=state))
    an_hour_ago = int(time.time()) - 3600
    # The time is 0 after a fence, and after consent to replace the data.
    for current_at in (an_hour_ago, 0):
        write_source(api, NAMESPACE, INSTANCE, SourceRecord(replication_id="id", current_at=current_at))
        name, status = job.create(), read_status(api, NAMESPACE, INSTANCE)
        assert status is not None
        assert status.last_backup is not None
        assert (status.last_backup.name, status.last_backup.timestamp) == (name, an_hour_ago)


def test_backup_that_waits_for_a_new_instance_does_not_precede_its_bootstrap(job: JobPod, fake: FakeApi) -> None:
    api, server = connect(fake.kubeconfig, None), fake.objects.pop(f"{PODS}/sessions-s0-0")
    ensure_status(api, NAMESPACE, INSTANCE, "owner")
    with subprocess.Popen([*MODULE, "create"], env=job.variables, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert any(b"waiting" in line for line in process.stdout)
        write_bootstrap(api, NAMESPACE, INSTANCE, BootstrapRecord(BootstrapState.PENDING, "the latest backup"))
        fake.put(f"{PODS}/sessions-s0-0", server)
        assert process.wait(TIMEOUT_S) == EXIT_PERMANENT
    assert list_backups(job.storage) == []


@each_storage
def test_backups_are_listed_and_expire(job: JobPod, tmp_path: Path) -> None:
    oldest = job.create("--keep=2")
    shutil.copytree(job.files / oldest, job.files / "kept-by-hand")
    abandoned, running = "20200101-000000-aaaa", time.strftime("%Y%m%d-%H%M%S-bbbb", time.gmtime())
    for name in (abandoned, running, "other-data"):
        (job.files / name).mkdir()
        (job.files / name / "shard-0.rdb").write_bytes(b"REDIS")
    older = job.create("--keep=2", "--timeout=3600")
    keys = job.servers.write(FIRST, "key")
    newest = job.create("--keep=2", "--timeout=3600")

    assert {path.partition("/")[0] for path in job.storage.files()} == {
        *("kept-by-hand", older, newest, running, "other-data")
    }
    # The bundle, with nothing but the standard library, as in the Pod.
    bundle = tmp_path / JOB_BUNDLE_FILE
    bundle.write_bytes(agent_bundle(JOB_BUNDLE_FILE).content)
    code, record = job.run("list", command=(sys.executable, "-I", "-S", "-B", str(bundle)))
    listed = [(backup["name"], backup["keys"]) for backup in record.result["backups"]]
    assert (code, listed) == (0, [("kept-by-hand", 0), (older, 0), (newest, len(keys))])
    assert_exact_copy(NEWEST, job.storage, find_backup(job.storage), keys)


def status_in(fake: FakeApi) -> InstanceStatus:
    """Return the status, after creating it if it is missing."""
    api = connect(fake.kubeconfig, None)
    ensure_status(api, NAMESPACE, INSTANCE, "owner")
    status = read_status(api, NAMESPACE, INSTANCE)
    assert status is not None
    return status


def test_backup_on_demand_spares_the_scheduled_one_and_can_be_deleted(job: JobPod, fake: FakeApi) -> None:
    status_in(fake)
    scheduled = job.create("--keep=1")
    job.variables[JOB_NAME_VARIABLE] = "my-backup"
    outlived = job.create("--keep=1", "--life=-1")
    on_demand = job.create("--keep=1")
    listed = [(backup.name, backup.kind, bool(backup.keep_until)) for backup in list_backups(job.storage)]
    assert listed == [(scheduled, "Scheduled", False), (on_demand, "OnDemand", True)], outlived

    write_bootstrap(connect(fake.kubeconfig, None), NAMESPACE, INSTANCE, BootstrapRecord(BootstrapState.PENDING, "x"))
    assert "restore" in job.run("delete", on_demand)[1].error.cause
    write_bootstrap(connect(fake.kubeconfig, None), NAMESPACE, INSTANCE, BootstrapRecord(BootstrapState.COMPLETE, "x"))
    assert job.run("delete", on_demand)[0] == 0
    assert {path.partition("/")[0] for path in job.storage.files()} == {scheduled}
    assert status_in(fake).last_backup == find_backup(job.storage).as_last_backup()


@pytest.mark.parametrize("knows_cluster", [True, False])
def test_rehearsal_under_the_same_names_deletes_nothing_until_it_adopts_the_series(
    job: JobPod, fake: FakeApi, *, knows_cluster: bool
) -> None:
    statuses = {
        name: {"metadata": {"uid": f"status-{name}"}, "data": {"kubernetesCluster": name} if knows_cluster else {}}
        for name in ("east", "west")
    }

    job_statuses: dict[str, Any] = {name: {"metadata": {"uid": f"jobs-{name}"}} for name in statuses}

    def run_in(cluster: str, *arguments: str) -> Record:
        path = f"/api/v1/namespaces/{NAMESPACE}/configmaps/{INSTANCE}-status"
        fake.objects |= {path: statuses[cluster], JOB_STATUS: job_statuses[cluster]}
        _, record = job.run(*arguments)
        job_statuses[cluster] = fake.objects[JOB_STATUS]
        return record

    def create_in(cluster: str, *arguments: str) -> str:
        return run_in(cluster, "create", "--keep=1", *arguments).result["name"]

    def stored() -> list[str]:
        return [backup.name for backup in list_backups(job.storage)]

    prod = create_in("east")
    statuses["west"]["data"]["bootstrap"] = json.dumps({"state": "Complete", "origin": "latest", "backup": prod})
    _, rehearsal = create_in("west"), create_in("west")
    assert stored() == [prod, rehearsal]
    refusal = str(run_in("east", "inspect", "--backup=latest").error)
    assert prod in refusal
    assert rehearsal in refusal

    series = find_backup(job.storage, prod).series
    assert series in run_in("west", "create", "--adopt=00000000").error.remedy
    adopting = create_in("west", f"--adopt={series}", "--keep=3")
    assert (stored(), find_backup(job.storage).name) == ([prod, rehearsal, adopting], adopting)
    returned, recovered = create_in("east"), create_in("west")
    assert stored() == [returned, recovered]


@only_s3
def test_last_backup_before_a_flush_is_held_until_it_is_released(job: JobPod, fake: FakeApi) -> None:
    assert status_in(fake).held_backups == ()
    job.servers.execute(FIRST, "DEBUG", "POPULATE", 1000)
    good = job.create("--keep=1")
    job.servers.execute(FIRST, "FLUSHALL")
    job.servers.execute(FIRST, "SET", "written", "afterward")
    _, small = job.create("--keep=1"), job.create("--keep=1")

    listed = [(one["name"], one["held"], one["shrunkFrom"]) for one in job.run("list")[1].result["backups"]]
    assert listed == [(good, True, []), (small, False, [good])]
    assert status_in(fake).held_backups == (good,)
    for refused in (("inspect", "--backup=latest"), ("release", small)):
        code, record = job.run(*refused)
        assert (code, good in record.error.remedy) == (EXIT_PERMANENT, True)

    log = subprocess.check_output([*MODULE, "release", good], env=job.variables, text=True)
    assert f"`latest` now selects {small}" in log
    assert (status_in(fake).held_backups, find_backup(job.storage).name) == ((), small)
    job.servers.execute(FIRST, "FLUSHALL")
    job.variables[SHRINK_VARIABLE] = "100"
    newest = job.create("--keep-monthly=1")
    assert {path.partition("/")[0] for path in job.storage.files()} == {newest}


def test_drill_is_recorded_only_if_the_newest_backup_loads(job: JobPod, fake: FakeApi) -> None:
    status_in(fake)
    older, damaged = job.create(), job.create()
    (job.files / damaged / "shard-0.rdb").write_bytes(b"REDIS")
    with scratch_server() as scratch:
        job.variables |= {"SCRATCH_DIR": str(scratch.directory), RECORD_VARIABLE: "true"}
        assert (job.run("verify")[0], job.run("verify", older)[0]) == (EXIT_PERMANENT, 0)
        assert status_in(fake).last_verification is None
        newest = job.create()
        assert job.run("verify")[0] == 0
    verification = status_in(fake).last_verification
    assert verification is not None
    assert verification.name == newest


@each_storage
def test_destination_test_writes_and_leaves_no_file(job: JobPod) -> None:
    assert (job.run("check")[0], job.storage.files()) == (0, {})
    (job.files.parent / "file").touch()
    code, record = job.run("check", **{URL_VARIABLE: str(job.files.parent / "file" / "below")})
    assert (code, "cannot write" in record.error.what) == (EXIT_PERMANENT, True)


@each_storage
def test_missing_file_is_an_error(job: JobPod) -> None:
    """rclone reads a missing object as an empty directory."""
    job.storage.write("present.rdb", ())
    assert job.storage.size("present.rdb") == 0
    with pytest.raises(NotFoundError):
        job.storage.size("missing.rdb")
    with pytest.raises(NotFoundError):
        list(job.storage.read("missing.rdb"))


@pytest.mark.parametrize("stop", [signal.SIGKILL, signal.SIGTERM], ids=lambda stop: stop.name)
@each_storage
def test_interrupted_backup_is_never_listed(job: JobPod, stop: signal.Signals) -> None:
    good = job.create("--keep=1")
    job.servers.execute(FIRST, "CONFIG", "SET", "rdbcompression", "no", "rdb-key-save-delay", 50_000)
    job.servers.execute(FIRST, "DEBUG", "POPULATE", 400, "key", 100_000)
    with subprocess.Popen([*MODULE, "create", "--keep=1"], env=job.variables, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert any(b"storing shard-0.rdb" in line for line in process.stdout)
        process.send_signal(stop)
        assert process.wait(TIMEOUT_S) != 0

    assert [backup.name for backup in list_backups(job.storage)] == [good]
    if stop is signal.SIGTERM:
        assert all(path.startswith(good) for path in job.storage.files())
    job.servers.execute(FIRST, "CONFIG", "SET", "rdb-key-save-delay", 0)
    newest = job.create("--keep=1")
    assert [(backup.name, backup.keys) for backup in list_backups(job.storage)] == [(newest, 400)]


@only_s3
def test_memory_does_not_grow_with_the_dataset(job: JobPod) -> None:
    """The bound is the smallest memory limit that the spec accepts."""
    job.servers.execute(FIRST, "CONFIG", "SET", "rdbcompression", "no")
    for batch in range(30):
        job.servers.execute(FIRST, "DEBUG", "POPULATE", 100, f"key{batch}", 100_000)
    peak_kib = subprocess.check_output([sys.executable, "-c", MEASURE, *MODULE, "create"], env=job.variables)
    assert find_backup(job.storage).size_bytes > 300_000_000
    assert int(peak_kib) < 192 * 1024
    shutil.rmtree(job.files)


@only_s3
@pytest.mark.parametrize(
    ("changed", "code", "facts"),
    [
        ({"AWS_SECRET_ACCESS_KEY": "wrong"}, EXIT_PERMANENT, ("403", "credentialsSecret")),
        ({URL_VARIABLE: "s3://misspelled/path"}, EXIT_PERMANENT, ("s3://misspelled/path", "bucket must exist")),
        ({CA_FILE_VARIABLE: ""}, EXIT_PERMANENT, ("unknown authority", "caSecret")),
        ({"RCLONE_S3_ENDPOINT": "https://127.0.0.1:1"}, EXIT_FAILED, ("connection refused", "endpoint")),
    ],
    ids=["wrong credentials", "missing bucket", "unknown CA", "unreachable endpoint"],
)
def test_storage_error_is_reported_before_a_server_forks(
    job: JobPod, changed: dict[str, str], code: int, facts: tuple[str, ...]
) -> None:
    exit_code, record = job.run("create", **changed)
    assert exit_code == code, record
    assert all(fact in record.error.render() for fact in facts), record
    with job.servers.client(FIRST) as client:
        assert client.info("stats")["total_forks"] == 0


@only_s3
@pytest.mark.parametrize(
    ("endpoint", "fact"),
    [("https://{plain}", "Use http://"), ("http://{tls}", "https://"), ("http://{silent}", "timeout")],
)
def test_wrong_endpoint_is_reported_with_its_cause_in_time(
    job: JobPod, s3: S3Server, tmp_path: Path, endpoint: str, fact: str
) -> None:
    with S3Server(tmp_path / "plain") as plain, socket.create_server(("127.0.0.1", 0)) as silent:
        url = endpoint.format(
            plain=plain.endpoint.removeprefix("http://"),
            tls=s3.endpoint.removeprefix("https://"),
            silent=f"127.0.0.1:{silent.getsockname()[1]}",
        )
        started_at = time.monotonic()
        _, record = job.run("list", RCLONE_S3_ENDPOINT=url)
        assert time.monotonic() - started_at < CAUSE_TIMEOUT_S
    assert fact in record.error.render()


def test_keys_are_not_restored_while_a_restore_is_pending(job: JobPod, fake: FakeApi) -> None:
    status_in(fake)
    write_bootstrap(connect(fake.kubeconfig, None), NAMESPACE, INSTANCE, BootstrapRecord(BootstrapState.PENDING, "x"))
    code, record = job.run("restore-keys", "latest", "--match-hex=2a")
    assert (code, "pulumi up" in record.error.remedy) == (EXIT_PERMANENT, True)
