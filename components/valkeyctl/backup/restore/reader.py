"""Reading all keys of one database of a server, with read-only commands."""

import time
from collections.abc import Iterator, Mapping
from enum import Enum

from valkeyctl.backup.connection import Connection, encode
from valkeyctl.dataplane.info import minor_version_tuple

Entry = tuple[bytes, int, bytes]
"""A key, its expiration time (Unix time in milliseconds, or 0 for none), and its `DUMP` payload or string value."""

MAX_BATCH_KEYS = 1000
BATCH_BYTES = 1 << 20
"""The intended size of a batch. The source buffers the replies of two batches, which counts toward its `maxmemory`."""

_END = b"0"
_NO_EXPIRY = -1
_NO_KEY = -2
DUMP = b"*2\r\n$4\r\nDUMP\r\n$%d\r\n%b\r\n"


class Expiry(Enum):
    """How to read expiration times. Each value is the command's template."""

    ABSOLUTE = b"*2\r\n$11\r\nPEXPIRETIME\r\n$%d\r\n%b\r\n"
    RELATIVE = b"*2\r\n$4\r\nPTTL\r\n$%d\r\n%b\r\n"
    """For servers before Redis 7.0. The times depend on the local clock, and are late by the latency of the reply."""

    @classmethod
    def of(cls, info: Mapping[str, str]) -> Expiry:
        """Return the best way for a server with these `INFO` fields."""
        # Valkey reports the Redis version that it is compatible with.
        version = minor_version_tuple(info["redis_version"])
        return cls.RELATIVE if version and version < (7, 0) else cls.ABSOLUTE


def read_database(server: Connection, expiry: Expiry) -> Iterator[list[Entry]]:
    """Yield the keys of the selected database in batches.

    Every key that exists throughout is included; one that is added or deleted meanwhile may or may not be. Source:
    https://valkey.io/commands/scan/, "Scan guarantees".
    """
    template = DUMP + expiry.value
    count = 1
    cursor, scanned = server.call(("SCAN", 0, "COUNT", count))
    # `COUNT` is only a hint. Further keys wait here, so that a batch of large values stays small.
    waiting = list(scanned)

    def request() -> tuple[bool, list[bytes]]:
        """Request the values of a batch, preceded by a `SCAN` if few keys are left. Return what was requested."""
        keys = waiting[:count]
        waiting[:] = waiting[count:]
        scans = cursor != _END and len(waiting) < count
        scan = encode(("SCAN", cursor, "COUNT", count)) if scans else b""
        server.send(scan + b"".join([template % (len(key), key, len(key), key) for key in keys]))
        return scans, keys

    scans, keys = request()
    while scans or keys:
        if scans:
            previous = scanned
            (cursor, scanned) = server.read()
            # When its hash table shrinks, the server returns the most recent keys again. They must be counted once.
            waiting.extend(set(scanned).difference(previous))
        # Request the next batch before reading this one, so that the server works while this process does.
        requested = request()
        if entries := _read_entries(server, keys, expiry):
            yield entries
            count = max(1, min(BATCH_BYTES * len(entries) // payload_bytes(entries), 2 * count, MAX_BATCH_KEYS))
        scans, keys = requested


def payload_bytes(entries: list[Entry]) -> int:
    """Return the total size of the `DUMP` payloads."""
    return sum([len(payload) for _, _, payload in entries])


def request_entries(server: Connection, keys: list[bytes], expiry: Expiry) -> list[Entry]:
    """Return the payload and the expiration time of each of the keys that exists in the selected database."""
    template = DUMP + expiry.value
    server.send(b"".join([template % (len(key), key, len(key), key) for key in keys]))
    return _read_entries(server, keys, expiry)


def _read_entries(server: Connection, keys: list[bytes], expiry: Expiry) -> list[Entry]:
    """Read the payload and the expiration time of each key, omitting those that have expired or were deleted."""
    replies = server.read_many(2 * len(keys))
    epoch_ms = int(time.time() * 1000) if expiry is Expiry.RELATIVE else 0
    return [
        (key, 0 if time_ms == _NO_EXPIRY else epoch_ms + time_ms, payload)
        for key, payload, time_ms in zip(keys, replies[::2], replies[1::2], strict=True)
        if payload is not None and time_ms != _NO_KEY
    ]
