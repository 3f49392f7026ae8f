"""The division of an RDB file at the boundaries of its keys (ADR 29).

This module reads names, expiration times and lengths. It decodes no value other than an uncompressed string: the
scratch server does that. Format: `src/rdb.h` and `rdbSaveObject` in Valkey's source code.
"""

import re
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from mmap import mmap

from valkeyctl.agent.server.rdb import (
    AUX,
    CHECKSUM_BYTES,
    EOF,
    EXPIRY_MS,
    EXPIRY_S,
    FREQUENCY,
    FUNCTION,
    IDLE,
    INLINE_COMMAND,
    INT_8,
    LENGTH_14,
    LENGTH_32,
    LZF,
    MODULE_AUX,
    RDB_HEADER_BYTES,
    RESIZE,
    SELECT,
    SIGNATURE_BYTES,
    SLOT_INFO,
    parse_rdb_header,
    rdb_version,
    read_length,
    read_string,
)
from valkeyctl.backup.dumps import inline_commands, require_dump, trailing_data, truncated
from valkeyctl.backup.restore.field_expiry import VOLATILE_HASH, last_field_expiry
from valkeyctl.backup.restore.reader import BATCH_BYTES, MAX_BATCH_KEYS, Entry

Span = tuple[int, int]
"""The offset of a first byte, and the offset after the last one."""
Record = tuple[bytes, int, Span]
"""A key, its expiration time as in `Entry`, and the location of its type, name and value."""

_FIRST_VERSION_WITH_CHECKSUM = 5
#: The delimiter of a diskless transfer. `valkey-cli --rdb -` cannot remove it from the end of its output.
_TRANSFER_MARK = re.compile(rb"[0-9a-f]{40}")
_TRANSFER_MARK_BYTES = 40
#: The first byte of a score in text form is its length, or from this value on, it stands for NaN or an infinity.
_FIRST_SPECIAL_SCORE = 253

# The types of values.
_STRING = 0
_MODULE = 7
_STREAM_1 = 15
_STREAM_2 = 19
_STREAM_3 = 21
_PATH_HASH = 23
#: The types that stay in one command, whatever their size. `_restore` may not run the commands that would build them.
_INDIVISIBLE = (_MODULE, _PATH_HASH)

#: The memory that a server needs for an element besides its bytes, roughly.
_ELEMENT_OVERHEAD = 32
#: The same for a key.
KEY_OVERHEAD = 48

Shape = tuple["str | int | Shape", ...]
"""A sequence of parts: `_TEXT`, `_NUMBER`, `_SCORE`, a number of bytes, or a shape after its repetition count."""
_TEXT = "string"
_NUMBER = "length"
_SCORE = "score"


def _stream(*, counters: int, group_counters: int, consumer_bytes: int) -> Shape:
    nodes = (_TEXT, _TEXT)
    pending = (24, _NUMBER)
    consumers = (_TEXT, consumer_bytes, (16,))
    groups = (_TEXT, *[_NUMBER] * group_counters, pending, consumers)
    return nodes, *[_NUMBER] * counters, groups


_VALUES: dict[int, Shape] = {
    **dict.fromkeys((_STRING, 9, 10, 11, 12, 13, 16, 17, 20), (_TEXT,)),  # Also listpacks, ziplists and intsets.
    **dict.fromkeys((1, 2, 14), ((_TEXT,),)),  # Sets, and lists before Redis 7.0.
    3: ((_TEXT, _SCORE),),  # Sorted sets before Redis 4.0.
    4: ((_TEXT, _TEXT),),  # Hashes.
    5: ((_TEXT, 8),),  # Sorted sets.
    18: ((_NUMBER, _TEXT),),  # Lists.
    _STREAM_1: _stream(counters=3, group_counters=2, consumer_bytes=8),
    _STREAM_2: _stream(counters=8, group_counters=3, consumer_bytes=8),
    _STREAM_3: _stream(counters=8, group_counters=3, consumer_bytes=16),
}
#: Hashes with expiring fields, and path hashes. Redis 7.4 uses the same numbers for other shapes.
_VALKEY_VALUES: dict[int, Shape] = {VOLATILE_HASH: ((_TEXT, _TEXT, 8),), _PATH_HASH: ((_TEXT, (_TEXT, _TEXT)),)}
_METADATA: dict[int, Shape] = {
    SLOT_INFO: (_NUMBER, _NUMBER, _NUMBER),  # Clusters of Redis 7.4 and later write it before the keys of each slot.
    FUNCTION: (_TEXT,),
    IDLE: (_NUMBER,),
    FREQUENCY: (1,),
    AUX: (_TEXT, _TEXT),
    RESIZE: (_NUMBER, _NUMBER),
}
#: The bytes of an expiration time, and the milliseconds in its unit.
_EXPIRIES = {EXPIRY_MS: (8, 1), EXPIRY_S: (4, 1000)}
#: A module's data is a sequence of tagged items, up to the tag 0.
_MODULE_ITEMS: dict[int, Shape] = {1: (_NUMBER,), 2: (_NUMBER,), 3: (4,), 4: (8,), 5: (_TEXT,)}


@dataclass
class Batch:
    """Consecutive keys of one database.

    Attributes:
        strings: The keys whose value is in the file as it is, with that value.
        encoded: The keys whose value only a server can decode.
    """

    database: int
    strings: list[Entry] = field(default_factory=list[Entry])
    encoded: list[Record] = field(default_factory=list[Record])


class RdbFile:
    """One pass over an RDB file, to its last byte. The checksum is left to the scratch server.

    The attributes are complete after `batches`. Each key before `rest` is in a batch, in `large`, or has `expired`.

    Attributes:
        is_wanted: If it is set, the keys whose names it rejects count only toward `keys`.
        keys: The number of keys that were read, including expired ones.
        expired: How many of them have expired.
        expired_bytes: Roughly the memory that the expired ones took.
        large: The database and the record of each key that is too large for one command.
        rest: Empty, or the spans with all keys from the first one of an unknown type on.
    """

    def __init__(self, data: mmap | bytes, name: str = "the file") -> None:
        """`name` is how messages refer to the file. Raises PermanentError if it does not begin as a dump does."""
        self.is_wanted: Callable[[bytes], bool] | None = None
        self.keys = 0
        self.expired = 0
        self.expired_bytes = 0
        self.large: list[tuple[int, Record]] = []
        self.rest: list[Span] = []
        self._data = data
        self._name = name
        start = data[:RDB_HEADER_BYTES]
        require_dump(name, start)
        self._is_aof = parse_rdb_header(start).is_aof_preamble
        self._footer_bytes = 1 + (CHECKSUM_BYTES if rdb_version(start) >= _FIRST_VERSION_WITH_CHECKSUM else 0)
        self._size = len(data)
        if _TRANSFER_MARK.fullmatch(data[-_TRANSFER_MARK_BYTES:]):
            self._size -= _TRANSFER_MARK_BYTES
        self._shapes = _VALUES | (_VALKEY_VALUES if start.startswith(b"VALKEY") else {})
        with self._decoding():
            self._head_end = self._skip_metadata(SIGNATURE_BYTES)

    def excerpt(self, spans: list[Span], *, last_key: bytes = b"") -> Iterator[bytes]:
        """Yield the bytes of an RDB file that has this file's functions and module settings, and the given keys.

        `last_key` is the name, of less than 64 bytes, of an empty string to add at the end, in database 0.
        """
        for start, end in ((0, self._head_end), *spans):
            for offset in range(start, end, BATCH_BYTES):
                yield self._data[offset : min(end, offset + BATCH_BYTES)]
        if last_key:
            yield bytes([SELECT, 0, _STRING, len(last_key), *last_key, 0])
        yield bytes([EOF]) + bytes(CHECKSUM_BYTES)  # A server does not verify the checksum 0.

    def last_field_expiry(self, span: Span) -> int:
        """Return when the key of a `Record` disappears with its last field, or 0 if it never does."""
        return last_field_expiry(self._data, span[0], has_name=True)

    def batches(self, large_bytes: int) -> Iterator[Batch]:
        """Yield the keys that have not expired, except those that need more than `large_bytes` of memory.

        Raises PermanentError if the file ends before its RDB does, continues after it, or contains commands.
        """
        data = self._data
        at = self._head_end
        database = 0
        selection = (at, at)
        with self._decoding():
            while data[at] != EOF:
                if data[at] == SELECT:
                    database, end = read_length(data, at + 1)
                    selection = (at, end)
                    at = end
                start = at
                batch = Batch(database)
                at = self._fill(batch, at, large_bytes)
                # Reading the next byte also shows that the last value of the batch is complete.
                if data[at] == INLINE_COMMAND:
                    raise inline_commands(self._name, at)
                if data[at] not in {SELECT, EOF} and at == start:
                    self.rest = [selection, (at, self._find_footer(at))]
                    return
                yield batch
        end = at + self._footer_bytes
        if end < self._size:
            raise trailing_data(self._name, f"{self._size - end:,} bytes follow byte {end:,}", is_aof=self._is_aof)
        if end > len(data):
            raise truncated(self._name, len(data))

    def _find_footer(self, after: int) -> int:
        """Return the offset of the opcode EOF, for a file whose keys cannot be followed beyond the offset `after`."""
        at = self._size - self._footer_bytes
        if at <= after or self._data[at] != EOF:
            raise truncated(self._name, len(self._data))
        return at

    @contextmanager
    def _decoding(self) -> Generator[None]:
        """Explain a read beyond the end of the file, or of an invalid encoding. Damage to a length causes either."""
        try:
            yield
        except (LookupError, ValueError) as error:
            raise truncated(self._name, len(self._data)) from error

    def _fill(self, batch: Batch, at: int, large_bytes: int) -> int:
        """Add the keys from the offset `at` on to the batch, and return the offset of the first that remains."""
        data = self._data
        shapes = self._shapes
        is_wanted = self.is_wanted
        now_ms = int(time.time() * 1000)
        room = BATCH_BYTES
        for _ in range(MAX_BATCH_KEYS):
            start = at
            expires_at = 0
            if data[at] >= SLOT_INFO:
                start = at = self._skip_metadata(at)
                if data[at] in _EXPIRIES:
                    width, unit_ms = _EXPIRIES[data[at]]
                    start = at + 1 + width
                    expires_at = max(1, unit_ms * int.from_bytes(data[at + 1 : start], "little", signed=True))
                    start = self._skip_metadata(start)
            kind = data[start]
            if room <= 0 or (kind not in shapes and kind != _MODULE):
                break
            # The most common lengths are decoded here, because this loop limits the speed of a restore.
            at = start + 2 + data[start + 1]
            key, at = (data[start + 2 : at], at) if data[start + 1] < LENGTH_14 else read_string(data, start + 1)
            value = None
            first = data[at]
            if kind == _STRING and first < LENGTH_32:
                size, at = (first, at + 1) if first < LENGTH_14 else ((first - LENGTH_14) << 8 | data[at + 1], at + 2)
                value = data[at : at + size]
                at += size
            elif kind == _STRING and self._is_plain_string(at, large_bytes):
                value, at = read_string(data, at)
                size = len(value)
            else:
                at, size = self._skip_module(at) if kind == _MODULE else self._skip(shapes[kind], at)
            self.keys += 1
            room -= size + len(key)
            if is_wanted is not None and not is_wanted(key):
                continue
            if 0 < expires_at <= now_ms:
                self.expired += 1
                self.expired_bytes += size + len(key) + KEY_OVERHEAD
                continue
            if value is not None:
                batch.strings.append((key, expires_at, value))
            elif size <= large_bytes or kind in _INDIVISIBLE:
                batch.encoded.append((key, expires_at, (start, at)))
            else:
                self.large.append((batch.database, (key, expires_at, (start, at))))
        return at

    def _is_plain_string(self, at: int, large_bytes: int) -> bool:
        """Return whether a string is an integer, or is uncompressed and has at most `large_bytes` bytes."""
        first = self._data[at]
        if first >= INT_8:
            return first != LZF
        size, _ = read_length(self._data, at)
        return size <= large_bytes

    def _skip(self, shape: Shape, at: int, count: int = 1) -> tuple[int, int]:
        """Return the offset after `count` repetitions of a shape, and roughly the bytes that they need in memory."""
        data = self._data
        if count > len(data) - at:
            raise IndexError("more elements than bytes")
        memory = count * _ELEMENT_OVERHEAD
        for _ in range(count):
            for part in shape:
                size = 0
                if part is _TEXT:
                    first = data[at]
                    if first < INT_8:
                        size, at = (first, at + 1) if first < LENGTH_14 else read_length(data, at)
                        at += size
                    elif first == LZF:
                        stored, at = read_length(data, at + 1)
                        size, at = read_length(data, at)
                        at += stored
                    else:
                        at += 1 + (1 << first - INT_8)
                elif part is _SCORE:
                    at += 1 + (data[at] if data[at] < _FIRST_SPECIAL_SCORE else 0)
                elif isinstance(part, int):
                    at += part
                else:
                    repetitions, at = read_length(data, at)
                    if isinstance(part, tuple):
                        at, size = self._skip(part, at, repetitions)
                memory += size
        return at, memory

    def _skip_module(self, at: int) -> tuple[int, int]:
        """Like `_skip`, for the ID of a module type and its data."""
        (_, at) = read_length(self._data, at)
        memory = 0
        while tag := self._data[at]:
            at, size = self._skip(_MODULE_ITEMS[tag], at + 1)
            memory += size
        return at + 1, memory

    def _skip_metadata(self, at: int) -> int:
        while (opcode := self._data[at]) in _METADATA or opcode == MODULE_AUX:
            at, _ = self._skip_module(at + 1) if opcode == MODULE_AUX else self._skip(_METADATA[opcode], at + 1)
        return at
