"""`valkeyctl backup upload`: files as users have them, and the program that receives them."""

import bz2
import gzip
import hashlib
import io
import json
import lzma
import os
import socket
import subprocess
import sys
import tarfile
from collections.abc import Callable, Iterator
from compression import zstd
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.support import dumps
from tests.support.specs import IN_MEMORY
from tests.support.timeouts import TIMEOUT_S
from tests.unit.kube.fake_api import FakeApi
from valkey_components import ReplicaArgs
from valkeyctl.backup.manifest import Manifest, ShardFile, write_manifest
from valkeyctl.backup.report import Record, Reporter, parse_record
from valkeyctl.backup.storage import DirectoryStorage
from valkeyctl.cli.main import app
from valkeyctl.cli.upload import transfer
from valkeyctl.cli.upload.files import LocalData, local_data
from valkeyctl.cli.upload.objects import job_manifest, new_target
from valkeyctl.cli.upload.result import bootstrap_spec
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.operation import SILENT
from valkeyctl.operations.steps.backup.diagnosis import JobStartError
from valkeyctl.operations.steps.pods.jobs import main_container

DUMP = dumps.REDIS_2
CHECKSUM = hashlib.sha256(DUMP).hexdigest()
BACKUP = "20261130-030000-4f9c"
TOKEN = "token"  # noqa: S105 - no secret


def store(folder: Path, files: dict[str, bytes]) -> None:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)


def downloaded(folder: Path, name: str = BACKUP) -> Path:
    """Write a backup of two shards, and return its directory."""
    shards = [ShardFile(shard=n, file=f"shard-{n}.rdb", size_bytes=len(DUMP), sha256=CHECKSUM, keys=1) for n in (0, 1)]
    store(folder / name, {shard.file: DUMP for shard in shards})
    time = "2026-11-30T03:00:00Z"
    manifest = Manifest(
        name=name,
        instance="sessions",
        namespace="valkey",
        architecture="cluster",
        version="9.1.0",
        started_at=time,
        finished_at=time,
        shards=tuple(shards),
    )
    write_manifest(DirectoryStorage(folder), manifest)
    return folder / name


def archive() -> bytes:
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w:gz") as tar:
        entry = tarfile.TarInfo("dump.rdb")
        entry.size = len(DUMP)
        tar.addfile(entry, io.BytesIO(DUMP))
    return content.getvalue()


def assert_valid_spec(data: LocalData) -> None:
    target = new_target(data, "valkey", size=None, storage_class=None, image=None)
    ReplicaArgs.model_validate(IN_MEMORY | bootstrap_spec(data, target))


@pytest.mark.parametrize("compress", [bytes, gzip.compress, bz2.compress, lzma.compress, zstd.compress])
def test_dump_is_sent_plain_whatever_its_name(tmp_path: Path, compress: Callable[[bytes], bytes]) -> None:
    name = "Prod $HOME (1) é.rdb.bak"
    store(tmp_path, {name: compress(DUMP), "notes.txt": b""})
    for path in (tmp_path / name, tmp_path):
        with local_data(path, SILENT) as data:
            (file,) = data.files
            assert (file.name, file.sha256, file.path.read_bytes()) == ("dump.rdb", CHECKSUM, DUMP)
            assert_valid_spec(data)
        assert file.path.exists() == (compress is bytes)


@pytest.mark.parametrize(("name", "uploaded"), [(BACKUP, BACKUP), ("last night", "backup"), ("latest", "backup")])
def test_backup_is_found_by_its_folder_its_parent_or_its_manifest(tmp_path: Path, name: str, uploaded: str) -> None:
    folder = downloaded(tmp_path, name)
    for path in (folder, tmp_path, folder / "manifest.json"):
        with local_data(path, SILENT) as data:
            names = [file.name for file in data.files]
            assert names == [f"{uploaded}/{file}" for file in ("shard-0.rdb", "shard-1.rdb", "manifest.json")]
            assert_valid_spec(data)


def test_one_shard_of_a_backup_is_sent_with_a_warning(tmp_path: Path) -> None:
    log = io.StringIO()
    with local_data(downloaded(tmp_path) / "shard-1.rdb", Reporter(log)):
        assert "the keys of one shard" in log.getvalue()


def command(fake: FakeApi, tmp_path: Path, path: Path, *options: str) -> str:
    """Run the command, which must fail without a traceback, and return its output."""
    kubeconfig = tmp_path / "kubeconfig"
    kubeconfig.write_text(fake.kubeconfig)
    arguments = ["backup", "upload", str(path), "--kubeconfig", str(kubeconfig), *options]
    result = CliRunner().invoke(app, arguments, catch_exceptions=False)
    assert (result.exit_code, result.stdout) == (1, "")
    return result.stderr


@pytest.mark.parametrize(
    ("files", "path", "problem"),
    [
        ({}, "absent.rdb", "No such file"),
        ({"a.rdb": b""}, "a.rdb", "not a plain RDB file"),
        ({"a.rdb": b"<html>Access denied</html>"}, "a.rdb", "not a plain RDB file"),
        ({"a.rdb": DUMP[:-20]}, "a.rdb", "truncated"),
        ({"a.rdb": DUMP[:-1]}, "a.rdb", "Get the file again from its origin"),
        ({"a.rdb": DUMP + DUMP}, "a.rdb", "continues after"),
        ({"a.gz": gzip.compress(DUMP)[:-20]}, "a.gz", "cannot decompress"),
        ({"a.gz": gzip.compress(DUMP[:-20])}, "a.gz", "truncated"),
        ({"a.tgz": archive()}, "a.tgz", "is an archive"),
        ({"a.aof": dumps.REDIS_6_AOF}, "a.aof", "append-only file"),
        ({"appendonlydir/a.1.incr.aof": b"*1"}, ".", "append-only file"),
        ({"dump.rdb": DUMP, "appendonlydir/a.1.incr.aof": b"*1"}, ".", "appendonlydir/a.1.incr.aof"),
        ({"a.rdb": DUMP, "b.rdb": DUMP}, ".", "a.rdb, b.rdb"),
        ({"notes.txt": b""}, ".", "no RDB file and no backup"),
        ({"manifest.json": b"[]"}, ".", "is invalid"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_unusable_input_is_refused_before_any_request(
    fake: FakeApi, tmp_path: Path, files: dict[str, bytes], path: str, problem: str
) -> None:
    store(tmp_path / "in", files)
    assert problem in command(fake, tmp_path, tmp_path / "in" / path, "--yes")
    assert fake.seen == []


def test_pipe_is_refused(fake: FakeApi, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    assert "not a regular file" in command(fake, tmp_path, tmp_path / "pipe", "--yes")


@pytest.mark.parametrize(("content", "problem"), [(DUMP[:-1], "truncated"), (DUMP[::-1], "damaged")], ids=[1, 2])
def test_backup_that_contradicts_its_manifest_is_refused(
    fake: FakeApi, tmp_path: Path, content: bytes, problem: str
) -> None:
    (downloaded(tmp_path) / "shard-1.rdb").write_bytes(content)
    assert f"shard-1.rdb is {problem}" in command(fake, tmp_path, tmp_path / BACKUP, "--yes")


@pytest.mark.parametrize(
    ("options", "problem"), [((), "--yes"), (("--size=big", "--yes"), "quantity"), (("--size=20", "--yes"), "not fit")]
)
def test_nothing_is_created_without_consent_or_room(
    fake: FakeApi, tmp_path: Path, options: tuple[str, ...], problem: str
) -> None:
    assert problem in command(fake, tmp_path, downloaded(tmp_path), *options)
    assert fake.seen == []


def test_misspelled_storage_class_is_refused_at_once(fake: FakeApi, tmp_path: Path) -> None:
    fake.put("/apis/storage.k8s.io/v1/storageclasses/gp3", {})
    assert "has gp3" in command(fake, tmp_path, downloaded(tmp_path), "--storage-class=gp33", "--yes")
    assert {method for method, _ in fake.seen} == {"GET"}


def test_failed_upload_leaves_no_pvc(fake: FakeApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object, **__: object) -> None:
        assert any("persistentvolumeclaims" in path for path in fake.objects)
        raise JobStartError("the upload cannot start", remedy="Check `agent.image`.")

    monkeypatch.setattr(transfer, "ready_job", fail)
    assert "--image" in command(fake, tmp_path, downloaded(tmp_path), "--yes")
    assert not any("persistentvolumeclaims" in path for path in fake.objects)


@contextmanager
def receiving(
    data: LocalData, volume: Path
) -> Iterator[tuple[Callable[[], socket.socket], Callable[[], Record | None]]]:
    """Run the command of the Job's container. Yield functions that connect to it, and that read its next record."""
    volume.mkdir()
    target = new_target(data, "valkey", size=None, storage_class=None, image=None)
    job = job_manifest(target, data, hashlib.sha256(TOKEN.encode()).hexdigest(), platform_assigns_user=False)
    container = main_container(job)
    arguments = [sys.executable, *container["command"][1:], str(volume), *container["args"][1:]]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, umask=0o077) as process:
        log = process.stdout
        assert log is not None
        try:
            port = json.loads(log.readline())["result"]["port"]
            yield lambda: socket.create_connection(("127.0.0.1", port), TIMEOUT_S), lambda: parse_record(log.readline())
        finally:
            process.kill()


def test_receiver_stores_the_files_of_the_client_with_the_token(tmp_path: Path) -> None:
    volume = tmp_path / "volume"
    with local_data(downloaded(tmp_path), SILENT) as data, receiving(data, volume) as (connect, next_record):
        with connect() as stranger, pytest.raises(ConnectionError):
            transfer.send(stranger, "guess", data, SILENT)
        with connect() as client:
            transfer.send(client, TOKEN, data, SILENT)
        assert next_record() is None
    for file in data.files:
        assert (volume / file.name).read_bytes() == file.path.read_bytes()
        assert (volume / file.name).stat().st_mode & 0o777 == 0o644


@pytest.mark.parametrize(
    ("sent", "problem"), [(DUMP[:-1], "1 bytes before the end"), (DUMP[::-1], "checksum")], ids=[1, 2]
)
def test_receiver_names_no_file_that_is_incomplete_or_damaged(tmp_path: Path, sent: bytes, problem: str) -> None:
    store(tmp_path, {"a.rdb": DUMP})
    volume = tmp_path / "volume"
    with local_data(tmp_path / "a.rdb", SILENT) as data, receiving(data, volume) as (connect, next_record):
        with connect() as client:
            client.sendall(f"{TOKEN}\n".encode() + sent)
        record = next_record()
    assert record is not None
    assert problem in record.error.what
    assert not (volume / "dump.rdb").exists()


def test_file_that_changes_after_its_check_is_reported(tmp_path: Path) -> None:
    store(tmp_path, {"a.rdb": DUMP, "b.rdb": DUMP[:10]})
    near, far = socket.socketpair()
    with local_data(tmp_path / "a.rdb", SILENT) as data, near, far, pytest.raises(ValkeyctlError, match="has changed"):
        transfer.send(near, TOKEN, replace(data, files=(replace(data.files[0], path=tmp_path / "b.rdb"),)), SILENT)
