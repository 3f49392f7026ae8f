"""Reading all keys of one database of a server, with read-only commands."""

from __future__ import annotations

import time
from collections.abc import Iterator

from valkeyctl.backup.connection import Connection, encode

Entry = tuple[bytes, int, bytes]
"""A key, its expiration time (Unix time in milliseconds, or 0 for none), and its `DUMP` payload."""

MAX_BATCH_KEYS = 1000
BATCH_BYTES = 1 << 20
"""The intended size of a batch. The source buffers the replies of two batches, which counts toward its `maxmemory`."""

_END = b"0"
_NO_EXPIRY, _NO_KEY = -1, -2
_DUMP = b"*2\r\n$4\r\nDUMP\r\n$%d\r\n%b\r\n"
_DUMP_AND_PEXPIRETIME = _DUMP + b"*2\r\n$11\r\nPEXPIRETIME\r\n$%d\r\n%b\r\n"
_DUMP_AND_PTTL = _DUMP + b"*2\r\n$4\r\nPTTL\r\n$%d\r\n%b\r\n"


def read_database(server: Connection, *, has_pexpiretime: bool) -> Iterator[list[Entry]]:
    """Yield the keys of the selected database in batches.

    Every key that exists throughout is included; one that is added or deleted meanwhile may or may not be. Source:
    https://valkey.io/commands/scan/, "Scan guarantees".

    Args:
        has_pexpiretime: False before Redis 7.0. Expiration times are then computed from `PTTL` and the local clock, and
            are late by the time that the reply takes.
    """
    template = _DUMP_AND_PEXPIRETIME if has_pexpiretime else _DUMP_AND_PTTL
    count = 1

    def request(cursor: bytes, keys: list[bytes]) -> None:
        scan = b"" if cursor == _END else encode(("SCAN", cursor, "COUNT", count))
        server.send(scan + b"".join([template % (len(key), key, len(key), key) for key in keys]))

    cursor, keys = server.call(("SCAN", 0, "COUNT", count))
    request(cursor, keys)
    while cursor != _END:
        # Request the next batch before reading this one, so that the server works while this process does.
        cursor, scanned = server.read()
        # When its hash table shrinks, the server returns the most recent keys again. They must not be counted twice.
        next_keys = list(set(scanned).difference(keys))
        request(cursor, next_keys)
        entries = _read_entries(server, keys, relative=not has_pexpiretime)
        yield entries
        fitting = BATCH_BYTES * len(entries) // payload_bytes(entries) if entries else count
        count = max(1, min(fitting, 2 * count, MAX_BATCH_KEYS))
        keys = next_keys
    yield _read_entries(server, keys, relative=not has_pexpiretime)


def payload_bytes(entries: list[Entry]) -> int:
    """Return the total size of the `DUMP` payloads."""
    return sum([len(payload) for _, _, payload in entries])


def _read_entries(server: Connection, keys: list[bytes], *, relative: bool) -> list[Entry]:
    """Read the payload and the expiration time of each key, omitting those that have expired or were deleted."""
    replies = server.read_many(2 * len(keys))
    epoch_ms = int(time.time() * 1000) if relative else 0
    return [
        (key, 0 if expiry == _NO_EXPIRY else epoch_ms + expiry, payload)
        for key, payload, expiry in zip(keys, replies[::2], replies[1::2], strict=True)
        if payload is not None and expiry != _NO_KEY
    ]
