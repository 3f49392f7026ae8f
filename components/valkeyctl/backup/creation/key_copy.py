"""An RDB file that is assembled from `SCAN` and `DUMP`, for a server that lacks the memory for a fork (ADR 26).

It has every key that exists throughout the copy, but the keys are not from one point in time. A `DUMP` payload is the
type and the value as in an RDB file, followed by a footer. Format: `src/rdb.h` in Valkey's source code.
"""

import struct
from collections import defaultdict
from collections.abc import Iterator
from hashlib import blake2b

from valkeyctl.agent.server import rdb
from valkeyctl.backup.connection import Connection, RejectedError, UnavailableError
from valkeyctl.backup.restore.reader import Entry, Expiry, read_database
from valkeyctl.backup.sources import ServerState, UnstableError
from valkeyctl.dataplane.connection.client import Credentials
from valkeyctl.dataplane.info import keys_by_database

_FOOTER = struct.Struct("<HQ")
"""The RDB version and the checksum at the end of a payload."""
_FIRST_VALKEY_VERSION = 80
_EXPIRY_MS = bytes([rdb.EXPIRY_MS])
_NO_CHECKSUM = bytes(rdb.CHECKSUM_BYTES)
"""The checksum that a server does not verify. The manifest has the file's SHA-256 checksum."""
_DIGEST_BYTES = 10
_BUCKETS = 1 << 16
_BUCKET_KEYS = 32
_SURELY_REMEMBERED = 200_000
"""The number of recent keys that `RecentKeys` has, except with a probability of less than 1e-20 for each."""
_MAX_SHRINK = 1000
"""The factor by which a database may shrink during its copy. A bucket then spans some ten thousand earlier keys."""


class RecentKeys:
    """A set of about the last two million keys, in 20 MiB of digests. A server refuses a file that repeats a key.

    `SCAN` repeats keys only when a hash table shrinks, and only those that now share a bucket with its cursor. Those
    are the most recent ones. Source: the comment on `dictScan` in Valkey's `src/dict.c`.
    """

    def __init__(self) -> None:
        self._buckets = defaultdict[int, bytearray](bytearray)

    def add(self, key: bytes) -> bool:
        """Add a key, and return whether it is new."""
        digest = blake2b(key, digest_size=2 + _DIGEST_BYTES).digest()
        bucket = self._buckets[int.from_bytes(digest[:2]) % _BUCKETS]
        if digest[2:] in bucket:
            return False
        bucket[:] = digest[2:] + bucket[: (_BUCKET_KEYS - 1) * _DIGEST_BYTES]
        return True


def copy_keys(source: ServerState, credentials: Credentials) -> Iterator[bytes]:
    """Yield the bytes of an RDB file with the server's functions and keys. Read-only. Raises ValkeyctlError."""
    endpoint = source.endpoint
    remedy = "Run `valkeyctl status`. A key that exceeds the client buffers needs a higher memory limit."
    try:
        with Connection.open(
            endpoint.pod, endpoint.address, endpoint.port, tls=credentials.tls, server_name=endpoint.host, remedy=remedy
        ) as server:
            if credentials.password:
                server.authenticate(credentials.password, credentials.user)
            # Otherwise every key would count as recently used.
            server.call(("CLIENT", "NO-TOUCH", "ON"))
            if source.slots is not None:
                server.call(("READONLY",))
            yield _head(server.call(("FUNCTION", "DUMP")))
            for name in keys_by_database(source.info):
                yield from _database(server, int(name.removeprefix("db")))
    except RejectedError as error:
        # A server that is loading or busy rejects these commands, but a later snapshot may succeed.
        raise UnavailableError(f"cannot copy the keys of {endpoint.pod}", cause=error.cause) from error
    yield bytes([rdb.EOF]) + _NO_CHECKSUM


def _head(functions: bytes) -> bytes:
    """Return the signature and the functions, given the reply to `FUNCTION DUMP`."""
    version, _ = _FOOTER.unpack(functions[-_FOOTER.size :])
    signature = b"VALKEY%03d" if version >= _FIRST_VALKEY_VERSION else b"REDIS%04d"
    return signature % version + functions[: -_FOOTER.size]


def _database(server: Connection, number: int) -> Iterator[bytes]:
    server.call(("SELECT", number))
    yield bytes([rdb.SELECT]) + _length(number)
    recent = RecentKeys()
    scanned = 0
    for batch in read_database(server, Expiry.ABSOLUTE):
        scanned += len(batch)
        yield b"".join([_record(entry) for entry in batch if recent.add(entry[0])])
    remaining = keys_by_database(server.info()).get(f"db{number}", 0)
    may_repeat_keys = scanned > _SURELY_REMEMBERED and scanned > remaining * _MAX_SHRINK
    if may_repeat_keys:
        raise UnstableError(f"database {number} was emptied while its keys were copied")


def _record(entry: Entry) -> bytes:
    key, expires_at, payload = entry
    expiry = _EXPIRY_MS + expires_at.to_bytes(8, "little") if expires_at else b""
    value_type = payload[:1]
    value = payload[1 : -_FOOTER.size]
    return b"".join((expiry, value_type, _length(len(key)), key, value))


def _length(number: int) -> bytes:
    if number < rdb.LENGTH_14:
        return bytes([number])
    return bytes([rdb.LENGTH_32]) + number.to_bytes(4, "big")
