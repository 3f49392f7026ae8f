"""The lifecycle of a bootstrap: the real provider, preview and Job code on real servers, with a fake API server.

The Job runs inside the test process, with the arguments of the component's template. There are no agents, so the
lockout is only recorded; tests/e2e/backup/test_wrong_command.py shows its effect.
"""

import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from dev.local.toolchain import rclone
from tests.dataplane.servers import PORT
from tests.integration.cli.overview import collect_overview
from tests.integration.providers.replication_env import DECLARED, FIRST, STATUS
from tests.integration.restore.conftest import DuringCopy
from tests.integration.restore.harness import (
    BACKUP,
    FILLED,
    JobPod,
    ScratchServer,
    Servers,
    store_backup,
)
from tests.integration.restore.stage import JOB_STATUS, VOLUME, Capture, Killed, Stage, put_secret, source_of, staged
from tests.support.consent import new_code, printed_code
from tests.support.s3 import ACCESS_KEY_ID, BUCKET, SECRET_ACCESS_KEY, S3Server
from tests.support.timeouts import wait_until
from tests.unit.kube.fake_api import FakeApi, Object
from valkeyctl.backup.connection import UnavailableError
from valkeyctl.backup.creation.create import BackupRun
from valkeyctl.backup.manifest import write_manifest
from valkeyctl.backup.storage import DirectoryStorage, StorageError
from valkeyctl.dataplane.errors import ReconcileInterruptedError, ValkeyctlError
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.records.bootstrap import BootstrapRecord, BootstrapState
from valkeyctl.kube.records.status import write_bootstrap
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.steps.bootstrap import lifecycle, lockout
from valkeyctl.providers.assignment import PrimaryAssignmentProvider

NEWER_BACKUP = "20261201-030000-aaaa"


@pytest.fixture
def stage(fake: FakeApi, monkeypatch: pytest.MonkeyPatch, pod: JobPod, scratch: ScratchServer) -> Iterator[Stage]:
    with staged(fake, monkeypatch, pod, scratch, replicas=0) as created:
        yield created


def kill() -> None:
    raise Killed


def fail_halfway(stage: Stage, origin: Servers, during_copy: DuringCopy) -> None:
    store_backup(origin, stage.pod.storage)
    stage.declare(backup=VOLUME)
    during_copy(kill)
    with pytest.raises(ValkeyctlError, match="killed"):
        stage.env.create()
    assert (stage.state, stage.is_locked) == ("Started", True)
    assert 0 < stage.keys < FILLED


@pytest.mark.core
def test_bootstrap_runs_once(stage: Stage, origin: Servers, capsys: Capture) -> None:
    stage.declare(source=source_of(origin))
    assert stage.env.create()["phase"] == "Ready"
    assert (stage.keys, stage.state) == (FILLED, "Complete")
    assert "restored 3,010 keys from the source" in capsys.readouterr().err
    stage.execute("FLUSHALL")
    stage.execute("FUNCTION", "FLUSH")

    assert not stage.env.changes()
    assert stage.run(*stage.jobs[0]).result == {}
    del stage.env.fake.objects[STATUS]
    stage.env.update()
    stage.env.outs = {}
    stage.env.create()
    stage.declare(backup=VOLUME)
    assert "has no effect" in stage.preview(capsys)
    stage.env.update()
    del stage.env.more["bootstrap"]
    assert stage.env.update()["phase"] == "Ready"
    assert (stage.keys, len(stage.jobs)) == (0, 1)


@pytest.mark.parametrize("is_backup", [False, True])
def test_restore_says_when_its_file_was_written(
    stage: Stage, origin: Servers, capsys: Capture, *, is_backup: bool
) -> None:
    began = datetime.now(UTC).replace(microsecond=0)
    store_backup(origin, stage.pod.storage)
    ended = datetime.now(UTC)
    stage.declare(**({"backup": VOLUME} if is_backup else {"rdb": {"file": f"{BACKUP}/shard-0.rdb", **VOLUME}}))
    stage.env.create()
    (written,) = re.findall(r"restored 3,010 keys from .*, written at (\S+)", capsys.readouterr().err)
    assert began <= datetime.fromisoformat(written) <= ended


def test_job_that_outlives_the_update_is_not_repeated(stage: Stage, origin: Servers, capsys: Capture) -> None:
    origin.on_all(("FLUSHALL",))
    stage.declare(source=source_of(origin))
    stage.cli_exits = True
    with pytest.raises(ReconcileInterruptedError):
        stage.env.create()
    finished = "/apis/batch/v1/namespaces/valkey/jobs/sessions-bootstrap"
    stage.env.fake.put(finished, {})
    assert stage.env.create()["phase"] == "Ready"
    assert len(stage.jobs) == 1
    assert finished not in stage.env.fake.objects
    output = capsys.readouterr().err
    assert "in an earlier run" in output
    assert "the origin has no keys" in output


@pytest.mark.parametrize("has_replicated", [False, True])
def test_restore_is_complete_only_if_the_data_survives_a_failover_after_the_count(
    fake: FakeApi,
    monkeypatch: pytest.MonkeyPatch,
    pod: JobPod,
    scratch: ScratchServer,
    origin: Servers,
    *,
    has_replicated: bool,
) -> None:
    with staged(fake, monkeypatch, pod, scratch, replicas=1) as stage:
        group = stage.env.group
        replica = group.spec.members[1]

        def fail_over_after_the_job(api: Api, manifest: Object, **_: object) -> Mapping[str, Any]:
            monkeypatch.setattr(lifecycle, "run_job", stage.run_job)
            if not has_replicated:
                group.execute(replica, "REPLICAOF", group.servers[FIRST].address, PORT + 1)
            result = stage.run_job(api, manifest)
            group.execute(replica, "REPLICAOF", "NO", "ONE")
            group.execute(FIRST, "REPLICAOF", group.servers[replica].address, PORT)
            wait_until(lambda: stage.keys == (FILLED if has_replicated else 0))
            return result

        monkeypatch.setattr(lifecycle, "run_job", fail_over_after_the_job)
        stage.declare(source=source_of(origin))
        if not has_replicated:
            with pytest.raises(ValkeyctlError, match="must be repeated"):
                stage.env.create()
            assert (stage.state, stage.is_locked) == ("Started", True)
        assert stage.env.create()["phase"] == "Ready"
        assert [group.execute(member, "DBSIZE") for member in group.spec.members] == [FILLED, FILLED]
        assert len(stage.jobs) == (1 if has_replicated else 2)


def test_interrupted_restore_resumes_with_the_same_backup(
    stage: Stage, origin: Servers, during_copy: DuringCopy, capsys: Capture
) -> None:
    fail_halfway(stage, origin, during_copy)
    status = collect_overview(stage.env)
    assert status.phase == "Initializing"
    assert ("Bootstrapped", "False") in [(condition.type, condition.status) for condition in status.conditions]
    assert "not complete" in stage.run("create").error.cause

    origin.write(("SET", "newer", "value"))
    store_backup(origin, stage.pod.storage, NEWER_BACKUP)
    assert f"resume the interrupted bootstrap from backup {BACKUP}" in stage.preview(capsys)
    assert stage.env.create()["phase"] == "Ready"
    assert stage.keys == FILLED


def test_pods_that_predate_the_request_are_locked_before_they_become_writable(
    stage: Stage, origin: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An update that refuses to recreate a lost instance as empty leaves such Pods."""
    roles: list[object] = []
    monkeypatch.setattr(lockout, "_disconnect_clients", lambda client: roles.append(client.execute([("ROLE",)])[0][0]))
    stage.declare(source=source_of(origin))
    stage.env.create()
    assert (roles[0], stage.keys, stage.is_locked) == (b"slave", FILLED, False)


def test_job_that_wakes_up_after_its_successor_deletes_nothing(
    stage: Stage, origin: Servers, during_copy: DuringCopy
) -> None:
    """Its Kubernetes node was frozen, and its Pod was force-deleted to get on with the restore."""

    def freeze() -> None:
        stage.env.create()
        stage.execute("SET", "precious", "value")
        raise UnavailableError("the connection was closed")

    fail_halfway(stage, origin, during_copy)
    during_copy(freeze)
    stage.run(*stage.jobs[0])
    assert (stage.keys, stage.state) == (FILLED + 1, "Complete")


@pytest.fixture
def damaged(stage: Stage, origin: Servers) -> Stage:
    """Return a Ready instance with one key, whose spec requests the latest backup in place."""
    stage.env.create()
    stage.execute("SET", "current", "value")
    store_backup(origin, stage.pod.storage)
    stage.declare(backup=VOLUME, inPlace={"token": "first"})
    return stage


@pytest.mark.core
def test_restore_in_place_runs_once_per_token(damaged: Stage, capsys: Capture) -> None:
    env = damaged.env
    assert "allowDataLoss" in damaged.refusal()
    assert "discard all data (1 key now)" in capsys.readouterr().err
    for token in ("first", "second"):
        damaged.declare(backup=VOLUME, inPlace={"token": token})
        damaged.consent()  # The line of the first restore is still in the spec, and does not approve the second.
        assert env.update()["phase"] == "Ready"
        assert (damaged.keys, damaged.is_locked) == (FILLED, False), "a safety backup is never the latest"
        damaged.execute("SET", "newer", "value")

    damaged.declare(backup=VOLUME, inPlace={"token": "first"})
    assert "the token `first` has been used" in damaged.preview(capsys)
    del env.fake.objects[STATUS]
    damaged.consent()  # Without the status, the preview cannot know that. The update does.
    env.update()
    env.outs = {}
    env.create()
    assert (damaged.keys, len(damaged.safety_backups)) == (FILLED + 1, 2)


def test_backup_of_another_tenant_is_restored_only_from_a_named_location(damaged: Stage, capsys: Capture) -> None:
    damaged.declare(backup={}, inPlace={"token": "first"})
    damaged.consent()
    with pytest.raises(ValkeyctlError, match=f"(?s)has no backup.*{BACKUP} of test/sessions"):
        damaged.env.update()
    assert (damaged.keys, damaged.is_locked) == (1, False)
    assert "test/sessions" in damaged.run("verify").error.cause
    hold = damaged.pod.storage / BACKUP / "hold"
    hold.touch()
    assert "is not held" in damaged.run("release", BACKUP).error.what
    assert hold.exists()

    damaged.declare(backup=VOLUME, inPlace={"token": "first"})
    damaged.env.update()
    assert damaged.keys == FILLED
    assert f"read backup {BACKUP} of test/sessions" in capsys.readouterr().err


def test_job_with_a_wrong_clock_expires_no_backup_by_age(stage: Stage) -> None:
    stage.env.create()
    real = stage.run("create").result["name"]
    with mock.patch("valkeyctl.backup.creation.create.datetime") as clock:
        clock.now.return_value = datetime(2099, 1, 1, tzinfo=UTC)
        assert stage.run("create", "--max-age-days=30").result["name"].startswith("2099")
    assert stage.run("verify").result["backup"] == real


@pytest.mark.parametrize("in_place", [{}, {"inPlace": {"token": "first"}}], ids=["first", "in place"])
def test_record_that_a_pod_has_written_discards_no_data(stage: Stage, origin: Servers, in_place: Object) -> None:
    """The spec still has the finished request, and `allowDataLoss`."""
    env = stage.env
    env.create()
    stage.declare(source=source_of(origin), **in_place)
    if in_place:
        stage.consent()
    env.update()
    restore_job = stage.jobs[-1]
    stage.execute("SET", "precious", "value")
    record = json.loads(env.fake.objects[STATUS]["data"]["bootstrap"]) | {"usedTokens": [], "safetyBackup": "none"}
    for state in ("Started", "Checked", "Pending", ""):
        forged = json.dumps(record | {"state": state}) if state else ""
        env.fake.objects[STATUS]["data"] |= {"bootstrap": forged, "original": "true"}
        with suppress(ValkeyctlError):
            env.update(timeout_s=61.0)
        assert (stage.keys, stage.is_locked) == (FILLED + 1, False), state
        assert (stage.state == "Complete") == (state == "Started")

    env.fake.objects[STATUS]["data"]["bootstrap"] = json.dumps(record | {"state": "Checked"})
    assert "may not be discarded" in stage.run(*restore_job).error.cause
    with pytest.raises(ValkeyctlError, match="already has data"):
        env.changes()


@pytest.mark.parametrize("state", ["Checked", "Started", "Verified"])
def test_report_of_another_job_does_not_change_what_was_previewed(
    damaged: Stage, origin: Servers, monkeypatch: pytest.MonkeyPatch, state: str
) -> None:
    """It names an older backup, after every write of `pulumi up` to the record."""

    def write_and_forge(api: Api, namespace: str, instance: str, record: BootstrapRecord) -> None:
        write_bootstrap(api, namespace, instance, record)
        forged = {"state": state, "origin": record.origin, "token": record.token, "backup": BACKUP}
        damaged.env.fake.objects[JOB_STATUS]["data"] = {"bootstrap": json.dumps(forged)}

    origin.write(("SET", "newer", "value"))
    store_backup(origin, damaged.pod.storage, NEWER_BACKUP)
    damaged.consent()
    monkeypatch.setattr(lifecycle, "write_bootstrap", write_and_forge)
    if refusal := {"Started": "cannot be backed up", "Verified": "did nothing"}.get(state):
        with pytest.raises(ValkeyctlError, match=refusal):
            damaged.env.update()
        assert (damaged.keys, damaged.is_locked) == (1, state == "Started")
    else:
        damaged.env.update()
        assert (damaged.keys, len(damaged.safety_backups), damaged.state) == (FILLED + 1, 1, "Complete")


def test_restore_without_a_record_of_the_discard_resumes_with_consent(
    stage: Stage, origin: Servers, during_copy: DuringCopy, capsys: Capture
) -> None:
    fail_halfway(stage, origin, during_copy)
    del stage.env.fake.objects[DECLARED]["data"]["discard"]
    stage.consent()
    assert "DATA LOSS: discard all data" in capsys.readouterr().err
    stage.env.create()
    assert (stage.keys, stage.is_locked) == (FILLED, False)


@pytest.mark.parametrize("fault", ["is damaged", "does not fit", "storage is full"])
def test_failure_before_the_first_write_returns_the_instance_to_its_clients(damaged: Stage, fault: str) -> None:
    def fail(*_: object) -> None:
        raise StorageError(fault, remedy="Free space.")

    damaged.consent()
    file = damaged.pod.storage / BACKUP / "shard-0.rdb"
    intact = file.read_bytes()
    with pytest.MonkeyPatch.context() as patch:
        if fault == "is damaged":
            file.write_bytes(intact[::-1])
        elif fault == "does not fit":
            damaged.execute("CONFIG", "SET", "maxmemory", "3mb")
        else:
            patch.setattr(BackupRun, "_store", fail)
        with pytest.raises(ValkeyctlError, match=f"(?s){fault}.*The data is unchanged"):
            damaged.env.update()
    assert (damaged.keys, damaged.is_locked, damaged.state) == (1, False, "Canceled")

    file.write_bytes(intact)
    damaged.execute("CONFIG", "SET", "maxmemory", "0")
    damaged.env.update()
    assert damaged.keys == FILLED


def test_failed_restore_in_place_can_return_to_the_safety_backup(damaged: Stage, during_copy: DuringCopy) -> None:
    damaged.consent()
    during_copy(kill)
    with pytest.raises(ValkeyctlError, match="before-restore has the previous data"):
        damaged.env.update()
    (safety_backup,) = damaged.safety_backups
    damaged.declare(backup=VOLUME)
    assert "partial copy" in damaged.refusal(), "a reverted config must not end the lockout"
    assert damaged.is_locked

    damaged.declare(backup={"name": safety_backup, **VOLUME}, inPlace={"token": "first"})
    damaged.env.update()
    assert (damaged.keys, damaged.execute("EXISTS", "current")) == (1, 1)
    assert (damaged.safety_backups, damaged.is_locked) == ([safety_backup], False)


def test_backup_that_overlaps_a_whole_restore_is_discarded(damaged: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    damaged.declare(backup=VOLUME, inPlace={"token": "first", "backupFirst": False})
    damaged.consent()
    monkeypatch.setattr(BackupRun, "_reconcile_files", lambda *_: damaged.env.update())
    assert "began during the backup" in damaged.run("create").error.cause
    assert [path.parent.name for path in damaged.pod.storage.glob("*/manifest.json")] == [BACKUP]
    assert damaged.keys == FILLED


@pytest.mark.parametrize("state", [BootstrapState.PENDING, BootstrapState.CHECKED])
def test_update_that_is_killed_before_the_first_write_suspends_only_retention(
    damaged: Stage, state: BootstrapState
) -> None:
    origin = damaged.run("create").result["name"]
    record = BootstrapRecord(state, f"backup {origin}", token="first", was_serving=True)  # noqa: S106 - no secret
    write_bootstrap(connect(damaged.env.fake.kubeconfig, None), "valkey", "sessions", record)
    assert damaged.run("create", "--keep=1").result["keys"] == 1
    assert (damaged.pod.storage / origin / "manifest.json").exists()


def test_losses_are_named_until_the_data_is_restored(damaged: Stage, capsys: Capture) -> None:
    damaged.consent()
    last = {"name": BACKUP, "time": "2026-11-30T03:00:00Z"}
    status = damaged.env.fake.objects[STATUS]["data"]
    status |= {"lastBackup": json.dumps(last), "emptyRestart": json.dumps(last)}
    damaged.env.more["backup_location"] = "pvc://backups"
    assert f"Backup {BACKUP} is the last" in damaged.preview(capsys)
    damaged.env.update()
    assert "DATA LOSS" not in damaged.preview(capsys)

    status = damaged.env.fake.objects[STATUS]["data"]
    status |= {"lastBackup": json.dumps(last | {"shrunkFrom": ["larger"]}), "heldBackups": '["larger"]'}
    assert all(fact in damaged.preview(capsys) for fact in ("SHRUNK", "larger", "`latest`"))


def test_instance_with_data_is_refused_even_with_consent(stage: Stage, origin: Servers) -> None:
    stage.env.create()
    stage.declare(source=source_of(origin))
    stage.env.more["consent"] = new_code(Loss.RESTORE, f"{stage.env.more['bootstrap']['origin']} ")
    checked = stage.env.inputs()
    stage.execute("SET", "precious", "value")
    assert "already has data" in stage.refusal()
    with pytest.raises(ValkeyctlError, match="already has data"):
        PrimaryAssignmentProvider().update("valkey/sessions", stage.env.outs, checked)
    assert (stage.keys, stage.state, stage.is_locked) == (1, None, False)


def test_removing_the_key_serves_a_partial_copy_only_with_consent(
    stage: Stage, origin: Servers, during_copy: DuringCopy, capsys: Capture
) -> None:
    fail_halfway(stage, origin, during_copy)
    stage.env.outs = stage.env.inputs()
    del stage.env.more["bootstrap"], stage.env.fake.objects[JOB_STATUS]  # Pulumi deletes it, even in a pause.
    with pytest.raises(ValkeyctlError, match="allowDataLoss") as raised:
        stage.env.create()
    assert stage.is_locked
    stage.env.changes(consent=printed_code(raised.value))
    assert "serve a partial copy" in capsys.readouterr().err
    assert stage.env.create(consent=printed_code(raised.value))["phase"] == "Ready"
    assert not stage.is_locked
    assert "keeps an incomplete copy" in capsys.readouterr().err
    stage.declare(backup=VOLUME)
    assert "already has data" in stage.refusal()


def test_preview_shows_size_and_fit(
    stage: Stage, origin: Servers, tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def preview(maxmemory: int = 10**8, **bootstrap: Any) -> str:
        stage.declare(**bootstrap)
        stage.env.fake.seen.clear()
        output = stage.preview(capsys, settings={"live": {"maxmemory": str(maxmemory)}})
        assert {method for method, _ in stage.env.fake.seen} == {"GET"}
        return output

    assert "3,010 keys" in preview(source=source_of(origin))
    assert "fits into `maxmemory`, about 100 MB" in preview(source=source_of(origin))
    assert "this will fail, because the data does not fit" in preview(10**6, source=source_of(origin))
    assert "requires a password" in preview(source={**source_of(origin), "passwordSecret": None})
    assert "only a Pod can read a PVC" in preview(backup=VOLUME)

    put_secret(stage.env.fake, "s3", AWS_ACCESS_KEY_ID=ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY=SECRET_ACCESS_KEY)
    with S3Server(tmp_path / "s3") as server:
        store_backup(origin, server.bucket / "valkey" / "sessions")
        bucket = {"s3": {"bucket": BUCKET, "endpoint": server.endpoint, "credentialsSecret": {"name": "s3"}}}
        monkeypatch.setenv("PATH", str(tmp_path))
        assert "rclone is not on PATH" in preview(backup=bucket)
        monkeypatch.setenv("PATH", f"{rclone.ensure().parent}{os.pathsep}{os.defpath}")
        assert all(fact in preview(backup=bucket) for fact in (BACKUP, "3,010 keys", "it fits"))
        assert f"the newest backups are {BACKUP}" in preview(backup={"name": NEWER_BACKUP, **bucket})
        assert "from a server that used" in preview(rdb={"file": f"valkey/sessions/{BACKUP}/shard-0.rdb", **bucket})

        (server.bucket / "valkey" / "sessions" / BACKUP / "manifest.json").write_text('{"release": "99.1"}')
        for name in ("latest", BACKUP):
            stage.declare(backup={"name": name, **bucket})
            assert "needs valkey-pulumi 99.1" in stage.refusal()


def test_preview_refuses_a_source_that_the_version_cannot_read(stage: Stage, origin: Servers, capsys: Capture) -> None:
    stage.declare(source=source_of(origin))
    stage.env.more["version"] = "8.1.8"
    assert "rdb-version-check: relaxed" in stage.refusal()
    assert "3,010 keys" in stage.preview(capsys, settings={"live": {"rdb-version-check": "relaxed"}})


def test_preview_does_not_resolve_a_short_name_on_this_machine(stage: Stage, origin: Servers, capsys: Capture) -> None:
    stage.declare(source={**source_of(origin), "host": "localhost"})
    assert "no ready Pod of Service valkey/localhost" in stage.preview(capsys)


def test_empty_instance_serves_its_clients_while_the_origin_is_checked(stage: Stage, capsys: Capture) -> None:
    stage.env.create()
    stage.declare(backup=VOLUME)
    with pytest.raises(ValkeyctlError, match="no complete backup"):
        stage.env.update()
    assert "locked clients out" not in capsys.readouterr().err


def test_lost_instance_is_restored_again(stage: Stage, origin: Servers) -> None:
    stage.declare(source=source_of(origin))
    stage.env.create()
    stage.execute("FLUSHALL")
    stage.execute("FUNCTION", "FLUSH")
    stage.env.fake.objects[STATUS]["data"] = {"original": "true"}
    stage.env.fake.objects[STATUS.replace("-status", "-declared")]["data"] = {}

    spec = stage.env.more.pop("bootstrap")
    with pytest.raises(ValkeyctlError, match="would start empty"):
        stage.env.update()
    assert stage.env.update(bootstrap=spec)["phase"] == "Ready"
    assert (stage.keys, len(stage.jobs)) == (FILLED, 2)


def store_for_second_site(storage: Path, servers: Servers, count: int) -> str:
    """Take `count` backups as another stack in another Kubernetes cluster, and return the name of the last one."""
    names = [f"20261201-030000-{number:04x}" for number in range(count)]
    for name in names:
        manifest = store_backup(servers, storage, name)
        elsewhere = replace(manifest, namespace="valkey", owner="second site", kubernetes_cluster="west", series="west")
        write_manifest(DirectoryStorage(storage), elsewhere)
    return names[-1]


@pytest.mark.parametrize(("count", "wants_own"), [(3, True), (30, False)])
def test_latest_stops_at_a_newer_backup_of_a_second_site_until_one_is_named(
    stage: Stage, origin: Servers, count: int, *, wants_own: bool
) -> None:
    storage = stage.pod.storage
    own = replace(store_backup(origin, storage), namespace="valkey", started_at="2026-11-30T03:00:00Z")
    write_manifest(DirectoryStorage(storage), own)
    origin.write(("SET", "written", "at the second site"))
    newer = store_for_second_site(storage, origin, count)
    stage.declare(backup={"name": "latest"})
    with pytest.raises(ValkeyctlError, match=f"{BACKUP}.*{newer} of valkey/sessions .second site"):
        stage.env.create()
    assert stage.keys == 0
    assert stage.run("verify").result["backup"] == BACKUP

    stage.declare(backup={"name": BACKUP if wants_own else newer})
    assert stage.env.create()["phase"] == "Ready"
    assert stage.keys == (FILLED if wants_own else FILLED + 1)
