"""A reproducible image layer from a directory, without the files that containers do not need."""

import hashlib
import io
import os
import stat
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

# Documentation, translations, caches, and the init system's files. Licenses are kept.
_EXCLUDED = (
    "boot",
    "etc/init.d",
    "usr/lib/systemd",
    "usr/share/bash-completion",
    "usr/share/info",
    "usr/share/lintian",
    "usr/share/locale",
    "usr/share/man",
    "usr/share/zsh",
    "var/backups",
    "var/cache",
    "var/lib/apt",
    "var/lib/dpkg",
    "var/log",
)
_DOCUMENTATION = "usr/share/doc/"
# glibc's character set converters take 8 MB, and Python has its own codecs.
_CONVERSIONS = "/gconv/"


def epoch() -> int:
    """Return the modification time of all files, in Unix seconds: $SOURCE_DATE_EPOCH, or 2026-01-01."""
    given = os.environ.get("SOURCE_DATE_EPOCH", "")
    return int(given) if given.isdigit() else 1767225600


def wanted(path: str) -> bool:
    """Return whether the layer includes this relative POSIX path."""
    if any(path == excluded or path.startswith(f"{excluded}/") for excluded in _EXCLUDED):
        return False
    if path.startswith(_DOCUMENTATION):
        return "/" not in path.removeprefix(_DOCUMENTATION) or path.endswith("/copyright")
    return _CONVERSIONS not in f"{path}/"


def write(root: Path, target: Path) -> str:
    """Write the layer as a tar file and return its SHA-256 digest in hexadecimal."""
    with target.open("wb") as file:
        hashed = _HashingWriter(file)
        with tarfile.open(fileobj=hashed, mode="w|", format=tarfile.GNU_FORMAT, bufsize=1 << 20) as tar:
            _fill(tar, root)
        return hashed.digest.hexdigest()


def _fill(tar: tarfile.TarFile, root: Path) -> None:
    seen: dict[int, str] = {}
    for path in _walk(root):
        name = path.relative_to(root).as_posix()
        info = tar.gettarinfo(path, arcname=name)
        _normalize(info)
        status = path.lstat()
        if stat.S_ISREG(status.st_mode) and status.st_nlink > 1 and status.st_ino in seen:
            info.type, info.linkname, info.size = tarfile.LNKTYPE, seen[status.st_ino], 0
        elif stat.S_ISREG(status.st_mode):
            # Override gettarinfo's own hard link detection: the first path in sorted order holds the content.
            info.type, info.linkname, info.size = tarfile.REGTYPE, "", status.st_size
            seen[status.st_ino] = name
        if info.isreg():
            with path.open("rb") as content:
                tar.addfile(info, content)
        else:
            tar.addfile(info)


def _walk(root: Path, folder: Path | None = None) -> Iterator[Path]:
    """Yield the included paths in sorted order, parents first. The container runtime creates device nodes."""
    for entry in sorted((folder or root).iterdir()):
        mode = entry.lstat().st_mode
        plain = stat.S_ISREG(mode) or stat.S_ISDIR(mode) or stat.S_ISLNK(mode)
        if not plain or not wanted(entry.relative_to(root).as_posix()):
            continue
        yield entry
        if stat.S_ISDIR(mode):
            yield from _walk(root, entry)


def _normalize(info: tarfile.TarInfo) -> None:
    info.mtime = epoch()
    info.uname = info.gname = ""
    # No program in these images needs setuid or setgid.
    info.mode &= ~(stat.S_ISUID | stat.S_ISGID)


class _HashingWriter(io.RawIOBase):
    """A file that is hashed as it is written."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.digest = hashlib.sha256()

    def writable(self) -> bool:
        return True

    def write(self, data: bytes) -> int:  # type: ignore[override]
        self.digest.update(data)
        return self._file.write(data)
