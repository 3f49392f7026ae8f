"""The files that a path on this machine stands for. They are checked before anything is created in Kubernetes."""

import bz2
import gzip
import hashlib
import lzma
import re
import stat
import tarfile
import tempfile
import zipfile
import zlib
from collections.abc import Callable, Generator, Mapping
from compression import zstd
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from io import BufferedIOBase
from mmap import ACCESS_READ, mmap
from pathlib import Path
from shutil import copyfileobj

from valkeyctl.agent.server.rdb import RDB_HEADER_BYTES, rdb_version
from valkeyctl.backup.dumps import IMPORT_A_CLUSTER, aof_error, require_current, require_dump, written_at
from valkeyctl.backup.manifest import MANIFEST_FILE, SHARD_FILE_PATTERN, read_manifest, require_size
from valkeyctl.backup.names import NAME_PATTERN
from valkeyctl.backup.restore.rdb import RdbFile
from valkeyctl.backup.restore.reader import BATCH_BYTES
from valkeyctl.backup.storage import DirectoryStorage
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import join_names
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.progress import format_bytes

#: The name of an uploaded RDB file. The local name may have characters that the spec does not allow.
RDB_NAME = "dump.rdb"
#: The function that opens a compressed file, by the file's first bytes.
_DECOMPRESSORS: Mapping[bytes, Callable[[Path], BufferedIOBase]] = {
    b"\x1f\x8b": gzip.GzipFile,
    b"BZh": bz2.BZ2File,
    b"\xfd7zXZ": lzma.LZMAFile,
    b"\x28\xb5\x2f\xfd": zstd.ZstdFile,
}
_PATH_REMEDY = "Pass an RDB file, or the folder of a backup from `valkeyctl backup download`."


@dataclass(frozen=True)
class LocalFile:
    """A file to send. `name` is its path on the volume."""

    path: Path
    name: str
    size_bytes: int
    sha256: str

    @classmethod
    def measure(cls, path: Path, name: str) -> LocalFile:
        """Read a file for its size and checksum. Raises OSError."""
        with path.open("rb") as stream:
            checksum = hashlib.file_digest(stream, "sha256").hexdigest()
            return cls(path, name, stream.tell(), checksum)


@dataclass(frozen=True)
class LocalData:
    """One RDB file, or the files of a backup.

    Attributes:
        path: The file or the folder.
        written_at: When it was written, in RFC 3339 format, or "" if that is unknown.
        backup: The name of the backup on the volume, or "" for an RDB file.
    """

    path: Path
    files: tuple[LocalFile, ...]
    written_at: str
    backup: str = ""

    @property
    def size_bytes(self) -> int:
        """The size of all files."""
        return sum(file.size_bytes for file in self.files)

    def __str__(self) -> str:
        written = f", written at {self.written_at}" if self.written_at else ""
        return f"{self.path} ({format_bytes(self.size_bytes)}{written})"


@contextmanager
def local_data(path: Path, operation: Operation) -> Generator[LocalData]:
    """Yield the whole dump or backup at `path`. A compressed file is expanded in `TMPDIR`. Raises ValkeyctlError."""
    with ExitStack() as cleanup:
        try:
            selected = _select(path)
            operation.progress(f"checking {selected}")
            data = _backup(selected) if selected.is_dir() else _dump(selected, cleanup, operation)
        except OSError as error:
            raise ValkeyctlError(
                f"cannot read {error.filename or path}", cause=error.strerror or str(error), remedy=_PATH_REMEDY
            ) from error
        yield data


def _select(path: Path) -> Path:
    """Return the RDB file or the backup's folder that the user means by `path`."""
    if stat.S_ISREG(path.stat().st_mode):
        return path.parent if path.name == MANIFEST_FILE else path
    if not path.is_dir():
        raise ValkeyctlError(f"{path} is not a regular file", remedy=f"Save the data to a file first. {_PATH_REMEDY}")
    if (path / MANIFEST_FILE).exists():
        return path
    backups = [manifest.parent for manifest in path.glob(f"*/{MANIFEST_FILE}")]
    found = sorted([*backups, *path.glob("*.rdb"), *path.glob("*.rdb.*")])
    if len(found) == 1:
        return found[0]
    if found:
        raise ValkeyctlError(
            f"{path} has several dumps or backups",
            cause=f"it has {join_names([entry.name for entry in found])}",
            remedy=f"Pass one of them. {IMPORT_A_CLUSTER}",
        )
    if aof_files := DirectoryStorage(path).aof_times(""):
        raise aof_error(str(path), f"it has {join_names(sorted(aof_files))}, and no dump")
    raise ValkeyctlError(f"{path} has no RDB file and no backup", remedy=_PATH_REMEDY)


def _backup(folder: Path) -> LocalData:
    folder = folder.resolve()
    storage = DirectoryStorage(folder.parent)
    manifest = read_manifest(storage, folder.name)
    name = folder.name if re.fullmatch(NAME_PATTERN, folder.name) else "backup"
    sizes = storage.files(folder.name)
    files: list[LocalFile] = []
    for shard in manifest.shards:
        require_size(storage, manifest, shard, sizes.get(shard.file))
        file = LocalFile.measure(folder / shard.file, f"{name}/{shard.file}")
        if file.sha256 != shard.sha256:
            raise ValkeyctlError(
                f"{file.path} is damaged",
                cause=f"its SHA-256 checksum is {file.sha256}, and the manifest records {shard.sha256}",
                remedy="Delete the file, and run `valkeyctl backup download` again.",
            )
        files.append(file)
    # The manifest goes last, because it marks a backup as complete.
    files.append(LocalFile.measure(folder / MANIFEST_FILE, f"{name}/{MANIFEST_FILE}"))
    return LocalData(folder, tuple(files), manifest.started_at, name)


def _dump(path: Path, cleanup: ExitStack, operation: Operation) -> LocalData:
    plain = _expanded(path, cleanup)
    start = _start_of(plain)
    if not rdb_version(start) and _is_archive(plain):
        raise ValkeyctlError(f"{path} is an archive", remedy=f"Extract it first. {_PATH_REMEDY}")
    require_dump(str(path), start)
    with plain.open("rb") as stream, mmap(stream.fileno(), 0, access=ACCESS_READ) as data:
        for _ in RdbFile(data, str(path)).batches(BATCH_BYTES):
            pass  # Reading to the end shows whether the file is whole.
    require_current(str(path), start, DirectoryStorage(path.parent).aof_times(""))
    if re.fullmatch(SHARD_FILE_PATTERN, path.name) and len(list(path.parent.glob("shard-*.rdb"))) > 1:
        operation.warn(f"{path} has the keys of one shard. For the whole backup, pass its folder.")
    return LocalData(path, (LocalFile.measure(plain, RDB_NAME),), written_at(start))


def _is_archive(path: Path) -> bool:
    return zipfile.is_zipfile(path) or tarfile.is_tarfile(path)


def _expanded(path: Path, cleanup: ExitStack) -> Path:
    """Return `path`, or if it is compressed, a temporary file with its contents that only this user can read."""
    start = _start_of(path)
    decompress = next((opener for magic, opener in _DECOMPRESSORS.items() if start.startswith(magic)), None)
    if decompress is None:
        return path
    plain = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="valkeyctl-")), RDB_NAME)
    try:
        with decompress(path) as source, plain.open("wb") as target:
            copyfileobj(source, target)
    except (OSError, EOFError, zlib.error, lzma.LZMAError, zstd.ZstdError) as error:
        raise ValkeyctlError(
            f"cannot decompress {path}",
            cause=str(error),
            remedy="If it is truncated or corrupt, use another copy. If the disk is full, set `TMPDIR`.",
        ) from error
    return plain


def _start_of(path: Path) -> bytes:
    with path.open("rb") as stream:
        return stream.read(RDB_HEADER_BYTES)
