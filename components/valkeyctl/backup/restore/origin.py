"""The origins of a restore: a backup, an RDB file, or a `Source`. Each provides servers or files to read keys from."""

import posixpath
import secrets
from collections.abc import Callable, Generator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from mmap import ACCESS_READ, mmap
from pathlib import Path
from typing import Protocol

from valkeyctl.agent.server.rdb import RDB_HEADER_BYTES
from valkeyctl.backup.connection import Connection
from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.dumps import require_current, trailing_data, written_at
from valkeyctl.backup.manifest import Manifest, ShardFile, require_size
from valkeyctl.backup.report import PermanentError, Throttle
from valkeyctl.backup.restore.rdb import RdbFile
from valkeyctl.backup.restore.reader import BATCH_BYTES
from valkeyctl.backup.scratch import Scratch, ScratchFile
from valkeyctl.backup.storage import Storage, copy_to_file
from valkeyctl.backup.verify import downloaded_shard, load_counts, require_key_count
from valkeyctl.dataplane.model import pluralize


@dataclass(frozen=True)
class OriginFile:
    """An intact RDB file, of which the scratch server has loaded all but the keys. `shard` is its manifest entry."""

    scratch: ScratchFile
    rdb: RdbFile
    shard: ShardFile | None

    def load_rest(self) -> tuple[int, int]:
        """Load the part of the file that could not be divided, and return its numbers of loaded and of expired keys.

        Call it after `RdbFile.batches`. Raises PermanentError, also if the file's key count contradicts its manifest.
        """
        scratch = self.scratch
        # A server ignores whatever follows the opcode EOF. It loads an added key only if it has read all before that.
        last_key = secrets.token_hex(16).encode()
        scratch.load(self.rdb.excerpt(self.rdb.rest, last_key=last_key))
        if not scratch.server.call(("DEL", last_key)):
            raise trailing_data(scratch.name, "the scratch server stopped before the last byte", is_aof=False)
        loaded, expired = load_counts(scratch.server)
        loaded -= 1
        if self.shard is not None:
            require_key_count(scratch.name, self.shard, self.rdb.keys + loaded + expired)
        return loaded, expired


@contextmanager
def _opened(file: ScratchFile, shard: ShardFile | None = None) -> Generator[OriginFile]:
    with file.path.open("rb") as stream, mmap(stream.fileno(), 0, access=ACCESS_READ) as data:
        rdb = RdbFile(data, file.name)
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
        if not self.manifest.is_snapshot:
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
            self._read_to_end(file)
            with file.path.open("rb") as stream:
                start = stream.read(RDB_HEADER_BYTES)
            require_current(str(self), start, self.storage.aof_times(posixpath.dirname(self.path)))
            file.load()
            dataset = replace(Dataset.from_info([file.server.info()]), server="", written_at=written_at(start))
            yield Contents(dataset, [partial(_opened, file)])

    def _read_to_end(self, file: ScratchFile) -> None:
        """Raise PermanentError unless the file is one whole RDB. For a backup, the manifest's checksum shows that."""
        throttle = Throttle(self.scratch.report)
        with _opened(file) as opened:
            for _ in opened.rdb.batches(BATCH_BYTES):
                throttle.progress(f"reading {self}: {pluralize(opened.rdb.keys, 'key')}")
            opened.load_rest()

    def _download(self, target: Path) -> None:
        _, checksum = copy_to_file(self.storage, self.path, target, self.scratch.report)
        if self.sha256 and checksum != self.sha256.lower():
            raise PermanentError(
                f"{self} has the wrong checksum",
                cause=f"its SHA-256 checksum is {checksum}, and {self.sha256} is expected",
                remedy="Upload the file again, or correct `bootstrap.rdb.sha256`.",
            )
