"""The basic encodings of the RDB format, and the header of a file. Pure.

The agent reads the headers in a data directory, and a restore divides whole files with the same functions. Format:
`src/rdb.h` and `src/rdb.c` in Valkey's source code.

A file starts with a signature of nine bytes, followed by AUX fields, each an opcode, a name and a value, and then the
keys. A string is encoded as a length and its bytes, as a small integer, or compressed with LZF.
"""

import re
from dataclasses import dataclass, replace
from mmap import mmap

RDB_HEADER_BYTES = 4096
"""Bytes to read from the start of an RDB file. The AUX fields take a few hundred."""
SIGNATURE_BYTES = 9
CHECKSUM_BYTES = 8
_SIGNATURE = re.compile(rb"REDIS(\d{4})|VALKEY(\d{3})")

# The opcodes.
INLINE_COMMAND = 242
SLOT_INFO = 244
FUNCTION = 245
MODULE_AUX = 247
IDLE = 248
FREQUENCY = 249
AUX = 250
RESIZE = 251
EXPIRY_MS = 252
EXPIRY_S = 253
SELECT = 254
EOF = 255
_TRAILER = bytes([AUX]) + b"\x0erepl-stream-db"
"""The start of the AUX fields that end the RDB of a forkless full sync."""

# The first byte of a length. One below `LENGTH_14` is the length itself. From `INT_8` on, it is a string encoding.
LENGTH_14 = 0x40
LENGTH_32 = 0x80
LENGTH_64 = 0x81
INT_8 = 0xC0
LZF = 0xC3


@dataclass(frozen=True)
class RdbHeader:
    """The metadata in an RDB header. Missing fields are "" or None.

    Attributes:
        replication_id: The replication stream that the file was saved from.
        offset: The position in that stream, in bytes.
        empty: True only if the file certainly has no keys.
        started_at: Unix time in whole seconds at which the save began. The file has all earlier writes.
        used_memory: The bytes of memory that the server used, including its buffers.
        is_aof_preamble: The file is an AOF of Redis 4 to 6, in which commands follow the RDB.
        is_aof_base: The file is the first part of an AOF of a later server, whose commands are in other files.
    """

    replication_id: str = ""
    offset: int | None = None
    empty: bool = False
    started_at: int | None = None
    used_memory: int | None = None
    is_aof_preamble: bool = False
    is_aof_base: bool = False


def rdb_version(start: bytes) -> int:
    """Return the format version from the first nine bytes of an RDB file, or 0 if they are not an RDB signature."""
    match = _SIGNATURE.match(start)
    return int(match[1] or match[2]) if match else 0


def parse_rdb_header(start: bytes) -> RdbHeader:
    """Parse the first `RDB_HEADER_BYTES` of an RDB file. Returns a default `RdbHeader` if they are malformed."""
    if not rdb_version(start):
        return RdbHeader()
    try:
        fields, at = _read_aux_fields(start, SIGNATURE_BYTES)
        return RdbHeader(
            replication_id=fields.get(b"repl-id", b"").decode("ascii", "replace"),
            offset=int(fields[b"repl-offset"]) if b"repl-offset" in fields else None,
            empty=start[at] == EOF,
            started_at=int(fields[b"ctime"]) if b"ctime" in fields else None,
            used_memory=int(fields[b"used-mem"]) if b"used-mem" in fields else None,
            is_aof_preamble=fields.get(b"aof-preamble") == b"1",
            is_aof_base=fields.get(b"aof-base") == b"1",
        )
    except IndexError, ValueError:
        return RdbHeader()


def with_trailing_position(header: RdbHeader, end: bytes) -> RdbHeader:
    """Add the replication ID and the offset from the last bytes of a file, if its header has none.

    A replica stores a forkless full sync as it arrives, and the primary knows the offset only after the last key.
    """
    start = end.rfind(_TRAILER)
    if header.offset is not None or start < 0:
        return header
    try:
        fields, at = _read_aux_fields(end, start)
        if at != len(end) - 1 - CHECKSUM_BYTES:  # It was a part of a value.
            return header
        replication_id = fields[b"repl-id"].decode("ascii", "replace")
        return replace(header, replication_id=replication_id, offset=int(fields[b"repl-offset"]))
    except LookupError, ValueError:
        return header


def _read_aux_fields(data: bytes, at: int) -> tuple[dict[bytes, bytes], int]:
    """Return the consecutive AUX fields from the offset `at` on, and the offset after them."""
    fields: dict[bytes, bytes] = {}
    while data[at] == AUX:
        name, at = read_string(data, at + 1)
        fields[name], at = read_string(data, at)
    return fields, at


def read_length(data: bytes | mmap, at: int) -> tuple[int, int]:
    """Return the length at the offset `at`, and the offset after it. See `read_string` for truncated data."""
    first = data[at]
    if first < LENGTH_14:
        return first, at + 1
    if first < LENGTH_32:
        return (first - LENGTH_14) << 8 | data[at + 1], at + 2
    end = at + (9 if first == LENGTH_64 else 5)
    return int.from_bytes(data[at + 1 : end]), end


def read_string(data: bytes | mmap, at: int) -> tuple[bytes, int]:
    """Return the string at the offset `at`, and the offset after it.

    If `data` is truncated, this raises IndexError or returns an offset beyond its end. An opcode follows every string
    at the latest, so the caller's next read then raises IndexError. Raises ValueError for an unknown encoding.
    """
    first = data[at]
    if first < INT_8:
        size, at = read_length(data, at)
        return data[at : at + size], at + size
    if first < LZF:
        end = at + 1 + (1 << first - INT_8)
        return b"%d" % int.from_bytes(data[at + 1 : end], "little", signed=True), end
    if first > LZF:
        raise ValueError(f"unknown string encoding {first}")
    size, at = read_length(data, at + 1)
    _, at = read_length(data, at)
    return _decompress(data[at : at + size]), at + size


def _decompress(data: bytes) -> bytes:
    """Expand LZF, in which a server also stores the names of keys. Too slow for values."""
    result = bytearray()
    at = 0
    long_match = 7
    while at < len(data):
        length, low = divmod(data[at], 32)
        if not length:
            result += data[at + 1 : at + low + 2]
            at += low + 2
            continue
        if length == long_match:
            at += 1
            length += data[at]
        length = length + 2
        distance = (low << 8 | data[at + 1]) + 1
        # A match that is longer than its distance repeats itself.
        result += (result[-distance:] * (length // distance + 1))[:length]
        at += 2
    return bytes(result)
