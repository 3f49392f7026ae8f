"""The Job's side of `valkeyctl backup download`: it streams the files of one backup from the storage to a port-forward.

The Job listens only on its Pod's loopback address. A client opens one connection per file, and sends the line
`<token> <file>`. The reply is the file's content, which the client confirms with a newline. The Job's arguments have
only the hash of the token, so the permission to forward ports is not enough to read the data.
"""

import hmac
import re
import socket
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from hashlib import sha256

from valkeyctl.backup.manifest import MANIFEST_FILE, Creator, require_size
from valkeyctl.backup.report import PermanentError, Reporter
from valkeyctl.backup.selection import find_backup
from valkeyctl.backup.storage import Storage
from valkeyctl.kube.records.serialization import encode

#: Seconds for which the Job waits for the client, which may be checking the files of an earlier attempt.
IDLE_TIMEOUT_S = 600.0
_REQUEST_TIMEOUT_S = 10.0
_MAX_REQUEST_BYTES = 256


def _require_plain_name(name: str) -> None:
    """Raise PermanentError unless `name` is safe as one part of a path on the user's machine."""
    if not re.fullmatch(r"\w[\w.-]*", name):
        raise PermanentError(
            f"cannot download {name!r}",
            cause="it is not a plain file name",
            remedy="Rename it in the destination, with only letters, digits, dots and hyphens.",
        )


@dataclass(frozen=True)
class OfferedFile:
    """A file in a backup's directory."""

    name: str
    size_bytes: int
    sha256: str

    def __post_init__(self) -> None:
        _require_plain_name(self.name)


@dataclass(frozen=True)
class Offer:
    """The files of a backup. The manifest is the last one, because it marks a directory as complete."""

    backup: str
    creator: str
    keys: int
    files: tuple[OfferedFile, ...]

    def __post_init__(self) -> None:
        _require_plain_name(self.backup)


def make_offer(storage: Storage, name: str, creator: Creator | None, warn: Callable[[str], None]) -> Offer:
    """Select a backup as `verify` does, and check the sizes of its files. Raises StorageError or PermanentError."""
    manifest = find_backup(storage, name, creator=creator, is_drill=True, warn=warn)
    if manifest.shrunk_from:
        warn(f"backup {manifest.name} is far smaller than {', '.join(manifest.shrunk_from)}")
    sizes = storage.files(manifest.name)
    for shard in manifest.shards:
        require_size(storage, manifest, shard, sizes.get(shard.file))
    stored = b"".join(storage.read(f"{manifest.name}/{MANIFEST_FILE}"))
    files = (
        *(OfferedFile(shard.file, shard.size_bytes, shard.sha256) for shard in manifest.shards),
        OfferedFile(MANIFEST_FILE, len(stored), sha256(stored).hexdigest()),
    )
    return Offer(manifest.name, manifest.creator, manifest.keys, files)


def serve(storage: Storage, offer: Offer, token_sha256: str, report: Reporter) -> None:
    """Report the port and the offer, and send files until none is requested for `IDLE_TIMEOUT_S`.

    Raises StorageError.
    """
    with socket.create_server(("127.0.0.1", 0)) as listener:
        report.ready({"port": listener.getsockname()[1], "offer": encode(offer)})
        ends_at = time.monotonic() + IDLE_TIMEOUT_S
        while (remaining_s := ends_at - time.monotonic()) > 0:
            listener.settimeout(remaining_s)
            with suppress(OSError), listener.accept()[0] as client:  # The client reports a broken connection.
                name = _read_request(client, token_sha256)
                if any(file.name == name for file in offer.files):
                    _send(storage, f"{offer.backup}/{name}", client)
                    ends_at = time.monotonic() + IDLE_TIMEOUT_S


def _read_request(client: socket.socket, token_sha256: str) -> str | None:
    """Return the name of the requested file, or None if the token is wrong."""
    client.settimeout(_REQUEST_TIMEOUT_S)
    with client.makefile("rb") as request:
        token, _, name = request.readline(_MAX_REQUEST_BYTES).strip().partition(b" ")
    return name.decode(errors="replace") if hmac.compare_digest(sha256(token).hexdigest(), token_sha256) else None


def _send(storage: Storage, path: str, client: socket.socket) -> None:
    client.settimeout(IDLE_TIMEOUT_S)
    with closing(storage.read(path)) as chunks:
        for chunk in chunks:
            client.sendall(chunk)
    # Without the confirmation, the container runtime could end the port-forward with data still in transit.
    client.recv(1)
