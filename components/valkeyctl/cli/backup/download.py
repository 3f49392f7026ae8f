"""`valkeyctl backup download`: a checked copy of a backup in a local folder, with the layout of a destination."""

import hashlib
import os
import secrets
from collections.abc import Generator, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from valkeyctl.backup.serve import Offer, OfferedFile, make_offer
from valkeyctl.backup.storage import CHUNK_BYTES, PARTIAL_SUFFIX, Meter, Storage
from valkeyctl.cli.backup.destination import LocalBackups
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.portforward import open_tunnel
from valkeyctl.kube.records.serialization import decode
from valkeyctl.operations.steps.backup.commands import Backups
from valkeyctl.operations.steps.backup.runner import ReadyJob

#: Seconds without data after which a transfer fails. rclone may be retrying a request meanwhile.
_TRANSFER_TIMEOUT_S = 120.0
#: The length of the random hexadecimal part in the name of an incomplete file.
_RANDOM_DIGITS = 8


@dataclass(frozen=True)
class Downloaded:
    """The result, as `--json` prints it. `files` are the RDB files and the manifest in `directory`."""

    backup: str
    creator: str
    directory: str
    keys: int
    files: tuple[OfferedFile, ...]


class _Source(Protocol):
    """A backup that can be read."""

    @property
    def offer(self) -> Offer: ...

    def read(self, file: OfferedFile) -> Generator[bytes]:
        """Yield the content of a file. Raises ValkeyctlError."""
        ...


@dataclass(frozen=True)
class _StorageSource:
    """A destination that this machine can read."""

    offer: Offer
    storage: Storage

    def read(self, file: OfferedFile) -> Generator[bytes]:
        return self.storage.read(f"{self.offer.backup}/{file.name}")


@dataclass(frozen=True)
class _JobSource:
    """A Job that serves a backup. See `valkeyctl.backup.serve` for the protocol."""

    offer: Offer
    api: Api
    job: ReadyJob
    token: str = field(repr=False)

    def read(self, file: OfferedFile) -> Generator[bytes]:
        try:
            yield from self._receive(file)
        except OSError as error:
            self.job.raise_if_failed()
            raise ValkeyctlError(
                f"cannot receive {file.name} from Pod {self.job.pod}",
                cause=str(error),
                remedy="Run the command again. It keeps the files that are complete.",
            ) from error

    def _receive(self, file: OfferedFile) -> Iterator[bytes]:
        job = self.job
        with closing(open_tunnel(self.api, job.namespace, job.pod, job.details["port"], _TRANSFER_TIMEOUT_S)) as tunnel:
            tunnel.sendall(f"{self.token} {file.name}\n".encode())
            remaining = file.size_bytes
            while remaining:
                chunk = tunnel.recv(min(remaining, CHUNK_BYTES))
                if not chunk:
                    raise ConnectionError(f"the connection was closed {remaining:,} bytes before the end")
                remaining -= len(chunk)
                yield chunk
            tunnel.sendall(b"\n")  # The Job would notice the end of the port-forward only a second later.


def download_backup(backups: Backups | LocalBackups, name: str, folder: Path) -> Downloaded:
    """Copy a backup to `<folder>/<its name>/`. Idempotent, and never replaces a file. Raises ValkeyctlError."""
    with _writing(folder):
        folder.mkdir(parents=True, exist_ok=True)  # A wrong folder should fail before a Job starts.
    with _open_source(backups, name) as source:
        offer = source.offer
        directory = folder / offer.backup
        with _writing(directory):
            directory.mkdir(mode=0o700, exist_ok=True)
            missing = [file for file in offer.files if not _is_present(file, directory / file.name)]
            for file in missing:
                _copy(source, file, directory / file.name, backups.operation)
    return Downloaded(offer.backup, offer.creator, str(directory), offer.keys, offer.files)


@contextmanager
def _open_source(backups: Backups | LocalBackups, name: str) -> Generator[_Source]:
    if isinstance(backups, LocalBackups):
        offer = make_offer(backups.storage, name, backups.creator, backups.operation.warn)
        yield _StorageSource(offer, backups.storage)
    else:
        token = secrets.token_hex(32)
        with backups.serve(name, hashlib.sha256(token.encode()).hexdigest()) as job:
            yield _JobSource(decode(Offer, job.details["offer"]), backups.api, job, token)


@contextmanager
def _writing(directory: Path) -> Generator[None]:
    try:
        yield
    except OSError as error:
        raise ValkeyctlError(
            f"cannot write to {directory}",
            cause=error.strerror or str(error),
            remedy="Pass `--to` a writable folder with enough space.",
        ) from error


def _is_present(file: OfferedFile, target: Path) -> bool:
    """Return whether an earlier run has written the file. Raises ValkeyctlError if `target` has other content."""
    if not target.exists():
        return False
    with target.open("rb") as stream:
        if hashlib.file_digest(stream, "sha256").hexdigest() != file.sha256:
            raise ValkeyctlError(
                f"{target} already exists",
                cause="its content differs from that of the backup",
                remedy="Move it away, or pass another `--to`.",
            )
    return True


def _copy(source: _Source, file: OfferedFile, target: Path, operation: Operation) -> None:
    """Write a file under a temporary name, which becomes `target` only if the checksum matches."""
    # A run that was killed, or whose terminal was closed, could not remove its file.
    for leftover in target.parent.glob(f"{target.name}.{'[0-9a-f]' * _RANDOM_DIGITS}{PARTIAL_SUFFIX}"):
        leftover.unlink(missing_ok=True)
    partial = target.with_name(f"{target.name}.{secrets.token_hex(_RANDOM_DIGITS // 2)}{PARTIAL_SUFFIX}")
    activity = f"downloading {file.name} ({format_bytes(file.size_bytes)})"
    operation.progress(activity)
    meter = Meter()
    try:
        with closing(source.read(file)) as chunks, partial.open("xb", buffering=CHUNK_BYTES) as stream:
            stream.writelines(meter.measure(chunks, activity, operation))
            stream.flush()
            os.fsync(stream.fileno())
        if (checksum := meter.digest.hexdigest()) != file.sha256:
            raise ValkeyctlError(
                f"{source.offer.backup}/{file.name} is damaged",
                cause=f"its SHA-256 checksum is {checksum}, and the manifest records {file.sha256}",
                remedy="Use another backup.",
            )
        partial.replace(target)
    finally:
        partial.unlink(missing_ok=True)
