"""The program in the Pod of an upload, which stores the files that arrive through a port-forward.

No instance exists yet, and so no bundle: this file is the argument of `python -c`, and uses only the standard library.
It writes the records of `valkeyctl.backup.report`.

The Pod listens only on its loopback address. The client sends a line with the token, and then the contents of all files
in order. The reply is one newline, once each file has been read back from the volume, and the client confirms that.
"""

import hashlib
import hmac
import json
import os
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

#: Seconds for which the client may be absent or silent.
IDLE_TIMEOUT_S = 600.0
_TOKEN_TIMEOUT_S = 10.0
_MAX_TOKEN_BYTES = 256
_CHUNK_BYTES = 1 << 20
#: Bytes after which a file is flushed to disk. Unwritten pages count toward the container's memory limit.
_FLUSH_BYTES = 16 << 20


def main(volume: str, token_sha256: str, files: str) -> int:
    """Receive the `files`, a JSON list of path, size and SHA-256 checksum, and return the exit code."""
    os.umask(0o022)  # The Job that reads the files may run as any user.
    try:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            _report(type="ready", result={"port": listener.getsockname()[1]})
            client, stream = _accept(listener, token_sha256)
        with client, stream:
            for path, size, checksum in json.loads(files):
                _store(stream, Path(volume, path), size, checksum)
            client.sendall(b"\n")
            # Without the confirmation, the container runtime could end the port-forward before the reply has arrived.
            stream.read(1)
    except OSError as error:
        _report(
            type="error", what=str(error), remedy="Check the PVC's StorageClass and size, and run the command again."
        )
        return 1
    return 0


def _accept(listener: socket.socket, token_sha256: str) -> tuple[socket.socket, BinaryIO]:
    """Return the first client that has the token. The permission to forward ports must not suffice to end the Job."""
    ends_at = time.monotonic() + IDLE_TIMEOUT_S
    while (remaining_s := ends_at - time.monotonic()) > 0:
        listener.settimeout(remaining_s)
        client, _ = listener.accept()
        client.settimeout(_TOKEN_TIMEOUT_S)
        stream = client.makefile("rb")
        with suppress(OSError):
            if hmac.compare_digest(hashlib.sha256(stream.readline(_MAX_TOKEN_BYTES).strip()).hexdigest(), token_sha256):
                client.settimeout(IDLE_TIMEOUT_S)
                return client, stream
        stream.close()
        client.close()
    raise TimeoutError("no client has connected")


def _store(stream: BinaryIO, target: Path, size: int, checksum: str) -> None:
    """Write the next `size` bytes to a file that is named `target` only if the volume returns them with `checksum`."""
    target.parent.mkdir(exist_ok=True)
    partial = target.with_name(f"{target.name}.partial")
    with partial.open("w+b") as file:
        while remaining := size - file.tell():
            chunk = stream.read(min(remaining, _CHUNK_BYTES))
            if not chunk:
                raise ConnectionError(f"the connection was closed {remaining:,} bytes before the end of {target.name}")
            file.write(chunk)
            if file.tell() == size or file.tell() % _FLUSH_BYTES < len(chunk):
                file.flush()
                os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # Read from the volume, not from the page cache.
        file.seek(0)
        found = hashlib.file_digest(file, "sha256").hexdigest()
    if found != checksum:
        raise OSError(f"{target.name} has the SHA-256 checksum {found} on the volume, and {checksum} is expected")
    partial.replace(target)
    for directory in (target.parent, target.parent.parent):
        descriptor = os.open(directory, os.O_RDONLY)
        with suppress(OSError):  # Some network file systems do not support it.
            os.fsync(descriptor)
        os.close(descriptor)


def _report(**record: object) -> None:
    sys.stdout.write(f"{json.dumps(record)}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
