"""Prebuilt tools from their makers' release pages.

An archive is verified against the SHA-256 checksum that is published next to it. That detects a damaged download, but
not a compromised release page. The tests use a local HTTP server, not the real pages (ADR 22).
"""

import hashlib
import http.client
import platform
import shutil
import tarfile
import time
import urllib.request
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from ..errors import DownloadError

ARCH = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
"""The host's architecture, as Go names it."""
SYSTEM = platform.system().lower()
"""The host's operating system, as Go names it: "linux" or "darwin"."""

#: Short, because a firewall that drops packets delays the fallback by this long.
_IDLE_TIMEOUT_S = 10.0
_DOWNLOAD_TIMEOUT_S = 600.0
_CHUNK_BYTES = 1 << 20


@dataclass(frozen=True)
class Release:
    """A published tar archive and its checksum file, both under `url`."""

    url: str
    archive: str
    checksums: str
    """A file in the format of `sha256sum`, or with only the archive's checksum."""


def fetch(release: Release, programs: Sequence[str], into: Path, work_dir: Path) -> None:
    """Download the release to `work_dir`, verify it, and extract the files named `programs` to `into`.

    Raises DownloadError if the release is unreachable, fails verification or lacks a program.
    """
    checksums = work_dir / release.checksums
    archive = work_dir / release.archive
    for file in (checksums, archive):
        _download(f"{release.url}/{file.name}", file)
    with archive.open("rb") as content:
        if hashlib.file_digest(content, "sha256").hexdigest() != _published_checksum(checksums, archive.name):
            raise DownloadError(f"{archive.name} does not match its checksum in {checksums.name}")
    _extract(archive, programs, into)


def _download(url: str, target: Path) -> None:
    deadline = time.monotonic() + _DOWNLOAD_TIMEOUT_S
    try:
        with urllib.request.urlopen(url, timeout=_IDLE_TIMEOUT_S) as response, target.open("wb") as file:  # noqa: S310
            while chunk := response.read1(_CHUNK_BYTES):
                if time.monotonic() > deadline:
                    raise DownloadError(f"{url}: not complete after {_DOWNLOAD_TIMEOUT_S:.0f} s")
                file.write(chunk)
    except (OSError, http.client.HTTPException) as error:
        raise DownloadError(f"{url}: {getattr(error, 'reason', error)}") from error


def _published_checksum(checksums: Path, name: str) -> str | None:
    for line in checksums.read_text(errors="replace").splitlines():
        checksum, _, file = line.partition(" ")
        if checksum and file.strip(" *").removeprefix("./") in ("", name):
            return checksum
    return None


def _extract(archive: Path, programs: Sequence[str], into: Path) -> None:
    """Extract regular files by their base name, so that the archive cannot choose where they are written."""
    missing = set(programs)
    try:
        with tarfile.open(archive) as members:
            for member in members:
                name = PurePosixPath(member.name).name
                if name in missing and member.isfile() and (content := members.extractfile(member)):
                    with (into / name).open("wb") as file:
                        shutil.copyfileobj(content, file)
                    (into / name).chmod(0o755)
                    missing.remove(name)
    except tarfile.TarError as error:
        raise DownloadError(f"{archive.name} is not a valid tar archive") from error
    if missing:
        raise DownloadError(f"{archive.name} lacks {', '.join(sorted(missing))}")
