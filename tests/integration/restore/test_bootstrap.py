"""The lifecycle of a bootstrap: the real provider, preview and Job code on real servers, with a fake API server.

The Job runs inside the test process, with the arguments of the component's template.
"""

from __future__ import annotations

import base64
import io
import json
import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from components import ReplicaArgs
from components.manifests.jobs.bootstrap import bootstrap_cron_job_spec, bootstrap_input
from components.manifests.metadata import Identity
from local.toolchain import rclone
from tests.dataplane.servers import PORT
from tests.integration.cli.test_replication import collect_overview
from tests.integration.providers import replication_env
from tests.integration.providers.replication_env import FIRST, STATUS, GroupEnv, group_env
from tests.integration.restore.conftest import DuringCopy
from tests.integration.restore.harness import (
    BACKUP,
    FILLED,
    PASSWORD,
    JobPod,
    LocalJob,
    Outcome,
    ScratchServer,
    Servers,
    store_backup,
)
from tests.s3 import ACCESS_KEY_ID, BUCKET, SECRET_ACCESS_KEY, S3Server
from tests.unit.kube.fake_api import FakeApi, Object
from valkeyctl.backup import main
from valkeyctl.backup.report import Reporter
from valkeyctl.dataplane.connection.client import Credentials
from valkeyctl.dataplane.errors import ReconcileInterruptedError, ValkeyctlError
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.records.serialization import encode
from valkeyctl.operations.backup.jobs import main_container
from valkeyctl.operations.bootstrap import lifecycle
from valkeyctl.providers.assignment import PrimaryAssignmentProvider

NEWER_BACKUP = "20261201-030000-aaaa"
VOLUME = {"pvc": {"claimName": "backups", "path": ""}}
Capture = pytest.CaptureFixture[str]


class Killed(BaseException):
    """The end of a Job that is killed."""


@dataclass(frozen=True)
class BootstrapJob(LocalJob):
    kubeconfig: str = ""

    def api(self) -> Api:
        return connect(self.kubeconfig, None)

    def credentials(self) -> Credentials:
        return Credentials("default", replication_env.PASSWORD)


@dataclass
class Stage:
    """An instance with one server. `cli_exits` makes `pulumi up` end before it sees the result of the Job."""

    env: GroupEnv
    pod: JobPod
    scratch: ScratchServer
    jobs: list[list[str]] = field(default_factory=list[list[str]])
    cli_exits: bool = False

    def declare(self, **bootstrap: Any) -> None:
        args = ReplicaArgs.model_validate({"bootstrap": bootstrap})
        assert args.bootstrap is not None
        spec = bootstrap_cron_job_spec(Identity("sessions", "valkey", "owner", "9.1"), args, args.bootstrap)
        self.env.fake.put("/apis/batch/v1/namespaces/valkey/cronjobs/sessions-bootstrap", {"spec": spec})
        self.env.more["bootstrap"] = encode(bootstrap_input("sessions", args))

    def run(self, *arguments: str) -> Outcome:
        log, scope = io.StringIO(), {"INSTANCE": "sessions", "POD_NAMESPACE": "valkey"}
        variables = self.pod.variables | scope | {"SCRATCH_DIR": str(self.scratch.directory)}
        servers = list(self.env.group.servers.values())
        job = BootstrapJob(variables, Reporter(log), servers, PORT, self.env.fake.kubeconfig)
        return Outcome(main.run(arguments, job), log.getvalue())

    def run_job(self, _api: Api, manifest: Object, **_: object) -> Mapping[str, Any]:
        assert self.env.fake.objects[STATUS]["data"]["phase"] == "Initializing"
        self.jobs.append(main_container(manifest)["args"])
        try:
            outcome = self.run(*self.jobs[-1])
        except Killed:
            raise ValkeyctlError("the Job was killed") from None
        if self.cli_exits:
            raise ReconcileInterruptedError("the Pulumi CLI has exited")
        if outcome.code:
            raise outcome.error
        return outcome.result

    def refusal(self) -> str:
        """Return the error of a preview."""
        spec = self.env.more.pop("bootstrap")
        inputs = {**self.env.inputs(), "bootstrap": spec}
        self.env.more["bootstrap"] = spec
        (failure,) = PrimaryAssignmentProvider().check(self.env.outs, inputs).failures
        return failure.reason

    def preview(self, capsys: Capture, **more: Any) -> str:
        capsys.readouterr()
        self.env.inputs(**more)
        return capsys.readouterr().err

    def execute(self, *command: str) -> Any:
        return self.env.group.execute(FIRST, *command)

    @property
    def keys(self) -> int:
        return self.execute("DBSIZE")

    @property
    def state(self) -> str | None:
        return json.loads(self.env.fake.objects[STATUS]["data"].get("bootstrap", "{}")).get("state")


@pytest.fixture
def stage(fake: FakeApi, monkeypatch: pytest.MonkeyPatch, pod: JobPod, scratch: ScratchServer) -> Iterator[Stage]:
    with group_env(fake, monkeypatch, 0) as env:
        created = Stage(env, pod, scratch)
        monkeypatch.setattr(lifecycle, "run_job", created.run_job)
        put_secret(fake, "source", password=PASSWORD)
        yield created


def put_secret(fake: FakeApi, name: str, **values: str) -> None:
    data = {key: base64.b64encode(value.encode()).decode() for key, value in values.items()}
    fake.put(f"/api/v1/namespaces/valkey/secrets/{name}", {"data": data})


def source_of(servers: Servers) -> dict[str, Any]:
    return {"host": servers.first.address, "port": PORT, "passwordSecret": {"name": "source"}}


def kill() -> None:
    raise Killed


def fail_halfway(stage: Stage, origin: Servers, during_copy: DuringCopy) -> None:
    store_backup(origin, stage.pod.storage)
    stage.declare(backup=VOLUME)
    during_copy(kill)
    with pytest.raises(ValkeyctlError, match="killed"):
        stage.env.create()
    assert stage.state == "Started"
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
    assert f"resume the interrupted bootstrap from backup {BACKUP}, which overwrites" in stage.preview(capsys)
    assert stage.env.create()["phase"] == "Ready"
    assert stage.keys == FILLED


def test_other_origin_replaces_written_keys_only_with_consent(
    stage: Stage, origin: Servers, during_copy: DuringCopy, capsys: Capture
) -> None:
    fail_halfway(stage, origin, during_copy)
    stage.execute("SET", "from a client", "value")
    stage.declare(source=source_of(origin))
    assert "allowDataLoss" in stage.refusal()
    arguments = ("bootstrap", "--origin=another", "--source", origin.first.address, "--source-port", str(PORT))
    assert "allowDataLoss" in stage.run(*arguments).error.remedy
    assert stage.execute("EXISTS", "from a client")

    assert "DATA LOSS" in stage.preview(capsys, allow_data_loss=True)
    stage.env.create(allow_data_loss=True)
    assert stage.keys == FILLED


def test_instance_with_data_is_refused_even_with_consent(stage: Stage, origin: Servers) -> None:
    stage.env.create()
    stage.declare(source=source_of(origin))
    stage.env.more["allow_data_loss"] = True
    checked = stage.env.inputs()
    stage.execute("SET", "precious", "value")
    assert "already has data" in stage.refusal()
    with pytest.raises(ValkeyctlError, match="already has data"):
        PrimaryAssignmentProvider().update("valkey/sessions", stage.env.outs, checked)
    assert (stage.keys, stage.state) == (1, "Pending")

    stage.env.more.clear()
    assert stage.env.changes(), "Pulumi's state has the inputs from before the failed update"
    assert stage.env.update()["phase"] == "Ready"
    assert (stage.keys, stage.state) == (1, None)


def test_removing_the_key_cancels_and_forgets_an_attempt(
    stage: Stage, origin: Servers, during_copy: DuringCopy, capsys: Capture
) -> None:
    fail_halfway(stage, origin, during_copy)
    del stage.env.more["bootstrap"]
    assert stage.env.create()["phase"] == "Ready"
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
