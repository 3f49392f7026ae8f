"""`valkeyctl backup download`, from the code of a real Job. A local socket stands in for the port-forward."""

import json
import shutil
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from tests.dataplane.replication_group import FIRST
from tests.dataplane.servers import NEWEST, Server, new_address
from tests.integration.backup.instances import INSTANCE, NAMESPACE
from tests.integration.backup.job_pod import MODULE, JobPod, job
from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.backup import fake_jobs
from valkeyctl.cli.backup import download
from valkeyctl.cli.main import app
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.records.status import InstanceStatus, write_status
from valkeyctl.operations.steps.pods.jobs import main_container

__all__ = ["job"]
pytestmark = pytest.mark.slow
KEYS = 30_000


@dataclass
class Downloads:
    """A runner of the command, whose Jobs are processes. `before_transfer` runs once the Job is ready."""

    fake: FakeApi
    job: JobPod
    folder: Path
    cleanup: ExitStack
    ports: list[int] = field(default_factory=list)

    def run(self, *arguments: str, before_transfer=lambda: None) -> Result:
        self.before_transfer = before_transfer
        self.jobs = fake_jobs.FakeJobs(self.fake)
        self.jobs.play(self._start)
        where = ["-n", NAMESPACE, "--kubeconfig", self.fake.kubeconfig, "--to", str(self.folder)]
        return CliRunner().invoke(app, ["backup", "download", INSTANCE, *arguments, *where], catch_exceptions=False)

    def open_tunnel(self, _api, _namespace, _pod, port: int, timeout_s: float) -> socket.socket:
        self.ports.append(port)
        self.before_transfer()
        return socket.create_connection(("127.0.0.1", port), timeout_s)

    def kill_job(self) -> None:
        self.process.kill()

    @property
    def files(self) -> list[str]:
        return sorted(path.name for path in self.folder.glob("*/*"))

    def _start(self) -> None:
        jobs = self.jobs
        jobs.add_pod()
        command = [*MODULE, *main_container(jobs.job)["args"]]
        process = self.cleanup.enter_context(subprocess.Popen(command, env=self.job.variables, stdout=subprocess.PIPE))
        self.cleanup.callback(process.kill)
        self.process = process

        def copy_log() -> None:
            last = ""
            for line in process.stdout or ():
                record = json.loads(line)
                last = jobs.log(record.pop("type"), **record)
            if process.wait() > 0:
                jobs.exit(process.returncode, last)
                jobs.finish("Failed", "PodFailurePolicy")

        threading.Thread(target=copy_log, daemon=True).start()


@pytest.fixture
def downloads(job: JobPod, fake: FakeApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Downloads]:
    monkeypatch.setattr(fake_jobs, "NAMESPACE", NAMESPACE)
    monkeypatch.setattr(fake_jobs, "JOBS", f"/apis/batch/v1/namespaces/{NAMESPACE}/jobs")
    monkeypatch.setattr(fake_jobs, "PODS", f"/api/v1/namespaces/{NAMESPACE}/pods")
    fake_jobs.cron_job(fake, f"{INSTANCE}-backup")
    write_status(connect(fake.kubeconfig, None), NAMESPACE, INSTANCE, "owner", InstanceStatus("Ready", formed=True))
    job.servers.execute(FIRST, "CONFIG", "SET", "rdbcompression", "no")
    job.servers.execute(FIRST, "DEBUG", "POPULATE", KEYS, "key", 100)
    with ExitStack() as cleanup:
        created = Downloads(fake, job, tmp_path / "downloads", cleanup)
        monkeypatch.setattr(download, "open_tunnel", created.open_tunnel)
        yield created


@pytest.mark.parametrize("job", ["pvc", "s3"], indirect=True)
def test_plain_server_loads_the_download(downloads: Downloads, job: JobPod, tmp_path: Path) -> None:
    name = job.create()
    result = json.loads(downloads.run("--json").stdout)
    directory = downloads.folder / name
    assert (result["backup"], result["keys"], result["directory"]) == (name, KEYS, str(directory))
    assert downloads.files == ["manifest.json", "shard-0.rdb"]
    assert all((directory / file).read_bytes() == (job.files / name / file).read_bytes() for file in downloads.files)
    assert directory.stat().st_mode & 0o077 == 0
    assert downloads.jobs.existing == []

    (tmp_path / "plain").mkdir()
    shutil.copy(directory / "shard-0.rdb", tmp_path / "plain" / "dump.rdb")
    address = new_address()
    server = Server(NEWEST, address, address, tmp_path / "plain", {}, cluster_mode=False)
    server.start()
    downloads.cleanup.callback(server.kill)
    server.await_ping()
    assert server.client().dbsize() == KEYS

    again = ["backup", "download", "--destination", str(downloads.folder), "--to", str(tmp_path / "again")]
    assert name in CliRunner().invoke(app, again, catch_exceptions=False).stdout
    assert (tmp_path / "again" / name / "shard-0.rdb").read_bytes() == (directory / "shard-0.rdb").read_bytes()


def test_failed_download_leaves_no_file(downloads: Downloads, job: JobPod) -> None:
    assert "no complete backup" in downloads.run().stderr
    assert len(downloads.jobs.existing) == 1, "a failed Job is kept for its log"
    stored = job.files / job.create() / "shard-0.rdb"
    content = stored.read_bytes()

    stored.write_bytes(content[:-1] + bytes([content[-1] ^ 1]))
    result = downloads.run()
    assert (result.exit_code, "is damaged" in result.stderr, downloads.files) == (1, True, [])

    result = downloads.run(before_transfer=stored.unlink)
    assert (result.exit_code, "No such file" in result.stderr, downloads.files) == (1, True, [])

    stored.write_bytes(content)
    result = downloads.run(before_transfer=downloads.kill_job)
    assert (result.exit_code, "cannot receive" in result.stderr, downloads.files) == (1, True, [])

    def interrupt() -> None:
        raise KeyboardInterrupt

    result = downloads.run(before_transfer=interrupt)
    assert (result.exit_code, "continues" in result.stderr, downloads.files) == (1, False, [])
    assert len(downloads.jobs.existing) == 1


def test_second_run_keeps_complete_files_and_replaces_none(downloads: Downloads, job: JobPod) -> None:
    directory = downloads.folder / job.create()
    downloads.run()
    (directory / "manifest.json").unlink()
    downloads.ports.clear()
    assert (downloads.run().exit_code, len(downloads.ports), len(downloads.files)) == (0, 1, 2)

    (directory / "shard-0.rdb").write_text("edited")
    assert "already exists" in downloads.run().stderr
    assert (directory / "shard-0.rdb").read_text() == "edited"


def test_second_run_removes_what_a_killed_one_has_left(downloads: Downloads, job: JobPod) -> None:
    directory = downloads.folder / job.create()
    directory.mkdir(parents=True)
    for name in ("shard-0.rdb.0a1b2c3d.partial", "shard-0.rdb.mine.partial"):
        (directory / name).write_text("the start")
    assert downloads.run().exit_code == 0
    assert downloads.files == ["manifest.json", "shard-0.rdb", "shard-0.rdb.mine.partial"]


def test_timeout_of_a_backup_does_not_end_a_slow_download(downloads: Downloads, job: JobPod) -> None:
    job.create()
    assert downloads.run().exit_code == 0
    assert downloads.jobs.job["spec"]["activeDeadlineSeconds"] == 24 * 3600


def test_job_sends_nothing_without_the_token(downloads: Downloads, job: JobPod) -> None:
    job.create()
    replies = []

    def request_with_the_hash() -> None:
        token_hash = main_container(downloads.jobs.job)["args"][-1].partition("=")[2]
        with socket.create_connection(("127.0.0.1", downloads.ports[-1]), 10) as connection:
            connection.sendall(f"{token_hash} shard-0.rdb\n".encode())
            replies.append(connection.recv(100))

    assert downloads.run(before_transfer=request_with_the_hash).exit_code == 0
    assert replies == [b"", b""]
