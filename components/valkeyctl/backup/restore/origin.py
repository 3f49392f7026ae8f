"""The origins of a restore: a backup, an RDB file, or a `Source`. Each provides servers or files to read keys from."""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from mmap import ACCESS_READ, mmap
from pathlib import Path
from typing import Protocol

from valkeyctl.backup.connection import Connection
from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.manifest import Manifest, ShardFile, require_size
from valkeyctl.backup.report import PermanentError
from valkeyctl.backup.restore.rdb import RdbFile
from valkeyctl.backup.scratch import Scratch, ScratchFile
from valkeyctl.backup.storage import Storage, copy_to_file
from valkeyctl.backup.verify import downloaded_shard


@dataclass(frozen=True)
class OriginFile:
    """An intact RDB file, of which the scratch server has loaded all but the keys. `shard` is its manifest entry."""

    scratch: ScratchFile
    rdb: RdbFile
    shard: ShardFile | None


@contextmanager
def _opened(file: ScratchFile, shard: ShardFile | None = None) -> Generator[OriginFile]:
    with file.path.open("rb") as stream, mmap(stream.fileno(), 0, access=ACCESS_READ) as data:
        rdb = RdbFile(data)
        file.load(rdb.excerpt([]))  # This also rejects a format that is too new, before the instance is changed.
        yield OriginFile(file, rdb, shard)


@dataclass(frozen=True)
class Contents:
    """An opened origin.

    Attributes:
        shards: For each shard, a function that provides its server or its file. Only one may be in use at a time.
    """

    dataset: Dataset
    shards: Sequence[Callable[[], AbstractContextManager[Connection | OriginFile]]]


class Origin(Protocol):
    """The data to restore. `str` names it in messages."""

    def open(self) -> AbstractContextManager[Contents]:
        """Provide the contents. Never modifies the origin. Raises UnavailableError, StorageError or PermanentError."""
        ...


@dataclass(frozen=True)
class BackupOrigin:
    """A backup. Its files are downloaded one at a time, when their keys are needed."""

    storage: Storage
    manifest: Manifest
    scratch: Scratch

    def __str__(self) -> str:
        return f"backup {self.manifest.name}"

    def open(self) -> AbstractContextManager[Contents]:
        """Check that all files exist and have their size. See `Origin.open`."""
        sizes = self.storage.files(self.manifest.name)
        for shard in self.manifest.shards:
            require_size(self.storage, self.manifest, shard, sizes.get(shard.file))
        if any(shard.key_by_key for shard in self.manifest.shards):
            self.scratch.report.warn(f"{self} was copied key by key, so its keys are not from one point in time")
        shards = [partial(self._open_shard, shard) for shard in self.manifest.shards]
        return nullcontext(Contents(Dataset.from_manifest(self.manifest), shards))

    @contextmanager
    def _open_shard(self, shard: ShardFile) -> Generator[OriginFile]:
        with downloaded_shard(self.storage, self.manifest, shard, self.scratch) as file, _opened(file, shard) as opened:
            yield opened


@dataclass(frozen=True)
class RdbOrigin:
    """An RDB file in `storage`. `sha256` is its expected checksum in hexadecimal, or "" to rely on the file's own."""

    storage: Storage
    path: str
    sha256: str
    scratch: Scratch

    def __str__(self) -> str:
        return f"{self.storage.location}/{self.path}"

    @contextmanager
    def open(self) -> Generator[Contents]:
        """Load the file, which is the only way to learn its size and whether it is intact. See `Origin.open`."""
        with self.scratch.downloaded(str(self), self._download, {}) as file:
            file.load()
            yield Contents(replace(Dataset.from_info([file.server.info()]), server=""), [partial(_opened, file)])

    def _download(self, target: Path) -> None:
        _, checksum = copy_to_file(self.storage, self.path, target, self.scratch.report)
        if self.sha256 and checksum != self.sha256.lower():
            raise PermanentError(
                f"{self} has the wrong checksum",
                cause=f"its SHA-256 checksum is {checksum}, and {self.sha256} is expected",
                remedy="Upload the file again, or correct `bootstrap.rdb.sha256`.",
            )
