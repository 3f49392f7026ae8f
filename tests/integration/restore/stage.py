"""An instance of real servers behind the real provider, with a fake API server and without agents."""

import base64
import io
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import pytest

from tests.dataplane.servers import PORT
from tests.integration.providers import replication_env
from tests.integration.providers.replication_env import DECLARED, FIRST, STATUS, GroupEnv, group_env
from tests.integration.restore.harness import (
    PASSWORD,
    JobPod,
    LocalJob,
    Outcome,
    ScratchServer,
    Servers,
)
from tests.support.consent import printed_code
from tests.support.specs import IN_MEMORY
from tests.unit.kube.fake_api import FakeApi, Object
from valkey_components import ReplicaArgs
from valkey_components.manifests.jobs.bootstrap import bootstrap_cron_job_spec, bootstrap_input
from valkey_components.manifests.metadata import Identity
from valkeyctl.backup import main
from valkeyctl.backup.report import Reporter
from valkeyctl.dataplane.connection.client import Credentials
from valkeyctl.dataplane.errors import ReconcileInterruptedError, ValkeyctlError
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.records.serialization import encode
from valkeyctl.kube.records.status import parse_status
from valkeyctl.operations.steps.bootstrap import lifecycle, lockout
from valkeyctl.operations.steps.pods.jobs import main_container
from valkeyctl.providers.assignment import PrimaryAssignmentProvider

JOB_STATUS = STATUS.replace("-status", "-backup-status")
VOLUME = {"pvc": {"claimName": "backups", "path": ""}}
Capture = pytest.CaptureFixture[str]


class Killed(BaseException):
    """The end of a Job that is killed."""


@dataclass(frozen=True)
class BootstrapJob(LocalJob):
    kubeconfig: str = ""

    @property
    def scope(self) -> tuple[Api, str, str]:
        return connect(self.kubeconfig, None), self.namespace, self.instance

    def credentials(self, user: str = "") -> Credentials:  # noqa: ARG002 - these servers have one user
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
        args = ReplicaArgs.model_validate(
            IN_MEMORY | {"bootstrap": bootstrap, "backup": {"schedule": "never", "destination": VOLUME}}
        )
        assert args.bootstrap is not None
        spec = bootstrap_cron_job_spec(Identity("sessions", "valkey", "owner"), args, args.bootstrap)
        for name in ("bootstrap", "backup"):
            self.env.fake.put(f"/apis/batch/v1/namespaces/valkey/cronjobs/sessions-{name}", {"spec": spec})
        self.env.more["bootstrap"] = encode(bootstrap_input("sessions", args))

    def run(self, *arguments: str) -> Outcome:
        log, scope = (
            io.StringIO(),
            {"INSTANCE": "sessions", "POD_NAMESPACE": "valkey", "VALKEY_ARCHITECTURE": "replica"},
        )
        variables = self.pod.variables | scope | {"SCRATCH_DIR": str(self.scratch.directory)}
        servers = list(self.env.group.servers.values())
        job = BootstrapJob(variables, Reporter(log), servers, PORT, self.env.fake.kubeconfig)
        return Outcome(main.run(arguments, job), log.getvalue())

    def run_job(self, _api: Api, manifest: Object, **_: object) -> Mapping[str, Any]:
        assert self.env.fake.objects[STATUS]["data"]["phase"] == "Initializing"
        self.jobs.append(main_container(manifest)["args"])
        assert self.is_locked == ("--check" not in self.jobs[-1])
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

    def consent(self) -> None:
        """Add the line that the preview asks for."""
        self.env.more["consent"] = printed_code(self.refusal())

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
    def is_locked(self) -> bool:
        return self.env.fake.objects[DECLARED]["data"].get("lockout") == "true"

    @property
    def safety_backups(self) -> list[str]:
        return [path.name for path in self.pod.storage.glob("*-before-restore")]

    @property
    def state(self) -> str | None:
        record = parse_status(self.env.fake.objects[STATUS], self.env.fake.objects[JOB_STATUS]).bootstrap
        return record and record.state


@contextmanager
def staged(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, pod: JobPod, scratch: ScratchServer, replicas: int
) -> Iterator[Stage]:
    with group_env(fake, monkeypatch, replicas) as env:
        created = Stage(env, pod, scratch)
        monkeypatch.setattr(lifecycle, "run_job", created.run_job)
        monkeypatch.setattr(lockout, "_disconnect_clients", lambda _: None)
        fake.put(DECLARED, {"data": {}})  # As `Preflight` does.
        fake.put(JOB_STATUS, {})
        put_secret(fake, "source", password=PASSWORD)
        yield created


def put_secret(fake: FakeApi, name: str, **values: str) -> None:
    data = {key: base64.b64encode(value.encode()).decode() for key, value in values.items()}
    fake.put(f"/api/v1/namespaces/valkey/secrets/{name}", {"data": data})


def source_of(servers: Servers) -> dict[str, Any]:
    return {"host": servers.first.address, "port": PORT, "passwordSecret": {"name": "source"}}
