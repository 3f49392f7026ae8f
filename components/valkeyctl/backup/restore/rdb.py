"""The division of an RDB file at the boundaries of its keys (ADR 29).

This module reads names, expiration times and lengths. It decodes no value other than an uncompressed string: the
scratch server does that. Format: `src/rdb.h` and `rdbSaveObject` in Valkey's source code.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from mmap import mmap

from valkeyctl.backup.restore.reader import BATCH_BYTES, MAX_BATCH_KEYS, Entry

Span = tuple[int, int]
"""The offset of a first byte, and the offset after the last one."""
Record = tuple[bytes, int, Span]
"""A key, its expiration time as in `Entry`, and the location of its type, name and value."""

_SIGNATURE_BYTES = 9
_CHECKSUM_BYTES = 8

# The types of values.
_STRING = 0
_MODULE = 7
_STREAM_1 = 15
_STREAM_2 = 19
_STREAM_3 = 21
_VOLATILE_HASH = 22

# The opcodes.
_FUNCTION = 245
_MODULE_AUX = 247
_IDLE = 248
_FREQUENCY = 249
_AUX = 250
_RESIZE = 251
_EXPIRY_MS = 252
_SELECT = 254
_EOF = 255

# The first byte of a length: those below `_14_BITS` are the length itself. From `_INT_8` on, it is a string encoding.
_14_BITS = 0x40
_32_BITS = 0x80
_64_BITS = 0x81
_INT_8 = 0xC0
_LZF = 0xC3

#: The memory that a server needs for an element besides its bytes, roughly.
_ELEMENT_OVERHEAD = 32
#: The same for a key.
KEY_OVERHEAD = 48

Shape = tuple["str | int | Shape", ...]
"""A sequence of parts: `_TEXT`, `_NUMBER`, a fixed number of bytes, or a shape that follows its repetition count."""
_TEXT = "string"
_NUMBER = "length"


def _stream(*, counters: int, group_counters: int, consumer_bytes: int) -> Shape:
    nodes = (_TEXT, _TEXT)
    pending = (24, _NUMBER)
    consumers = (_TEXT, consumer_bytes, (16,))
    groups = (_TEXT, *[_NUMBER] * group_counters, pending, consumers)
    return nodes, *[_NUMBER] * counters, groups


_VALUES: dict[int, Shape] = {
    **dict.fromkeys((_STRING, 9, 10, 11, 12, 13, 16, 17, 20), (_TEXT,)),  # Also listpacks, ziplists and intsets.
    **dict.fromkeys((1, 2, 14), ((_TEXT,),)),  # Sets, and lists before Redis 7.0.
    4: ((_TEXT, _TEXT),),  # Hashes.
    5: ((_TEXT, 8),),  # Sorted sets.
    18: ((_NUMBER, _TEXT),),  # Lists.
    _STREAM_1: _stream(counters=3, group_counters=2, consumer_bytes=8),
    _STREAM_2: _stream(counters=8, group_counters=3, consumer_bytes=8),
    _STREAM_3: _stream(counters=8, group_counters=3, consumer_bytes=16),
}
#: Hashes with expiring fields. Redis 7.4 uses the same number for another shape.
_VALKEY_VALUES: dict[int, Shape] = {_VOLATILE_HASH: ((_TEXT, _TEXT, 8),)}
_METADATA: dict[int, Shape] = {
    _FUNCTION: (_TEXT,),
    _IDLE: (_NUMBER,),
    _FREQUENCY: (1,),
    _AUX: (_TEXT, _TEXT),
    _RESIZE: (_NUMBER, _NUMBER),
}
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
    """One pass over an RDB file whose checksum has been verified.

    The attributes are complete after `batches`.

    Attributes:
        keys: The number of keys that were read, including expired ones.
        volatile_hashes: How many of them are hashes with expiring fields.
        expired_bytes: Roughly the memory that the expired ones took.
        large: The database and the record of each key that is too large for one command.
        rest: Empty, or the spans with all keys from the first one of an unknown type on.
    """

    def __init__(self, data: mmap | bytes) -> None:
        self.keys = 0
        self.volatile_hashes = 0
        self.expired_bytes = 0
        self.large: list[tuple[int, Record]] = []
        self.rest: list[Span] = []
        self._data = data
        self._shapes = _VALUES | (_VALKEY_VALUES if data[:6] == b"VALKEY" else {})
        self._head_end = self._skip_metadata(_SIGNATURE_BYTES)

    def excerpt(self, spans: list[Span]) -> Iterator[bytes]:
        """Yield the bytes of an RDB file that has this file's functions and module settings, and the given keys."""
        for start, end in ((0, self._head_end), *spans):
            for offset in range(start, end, BATCH_BYTES):
                yield self._data[offset : min(end, offset + BATCH_BYTES)]
        yield bytes([_EOF]) + bytes(_CHECKSUM_BYTES)  # A server does not verify the checksum 0.

    def batches(self, large_bytes: int) -> Iterator[Batch]:
        """Yield the keys that have not expired, except those that need more than `large_bytes` of memory."""
        data = self._data
        at = self._head_end
        database = 0
        selection = (at, at)
        while data[at] != _EOF:
            if data[at] == _SELECT:
                database, end = self._number(at + 1)
                selection = (at, end)
                at = end
            start = at
            batch = Batch(database)
            at = self._fill(batch, at, large_bytes)
            if at == start and data[at] not in {_SELECT, _EOF}:
                self.rest = [selection, (at, len(data) - 1 - _CHECKSUM_BYTES)]
                return
            yield batch

    def _fill(self, batch: Batch, at: int, large_bytes: int) -> int:
        """Add the keys from the offset `at` on to the batch, and return the offset of the first that remains."""
        data = self._data
        shapes = self._shapes
        text = self._text
        now_ms = int(time.time() * 1000)
        room = BATCH_BYTES
        for _ in range(MAX_BATCH_KEYS):
            start = at
            expires_at = 0
            if data[at] >= _FUNCTION:
                start = at = self._skip_metadata(at)
                if data[at] == _EXPIRY_MS:
                    expires_at = max(1, int.from_bytes(data[at + 1 : at + 9], "little", signed=True))
                    start = self._skip_metadata(at + 9)
            kind = data[start]
            if room <= 0 or (kind not in shapes and kind != _MODULE):
                break
            # The most common lengths are decoded here, because this loop limits the speed of a restore.
            at = start + 2 + data[start + 1]
            key, at = (data[start + 2 : at], at) if data[start + 1] < _14_BITS else text(start + 1)
            value = None
            first = data[at]
            if kind == _STRING and first < _32_BITS:
                size, at = (first, at + 1) if first < _14_BITS else ((first - _14_BITS) << 8 | data[at + 1], at + 2)
                value = data[at : at + size]
                at += size
            elif kind == _STRING and self._is_plain_string(at, large_bytes):
                value, at = text(at)
                size = len(value)
            else:
                at, size = self._skip_module(at) if kind == _MODULE else self._skip(shapes[kind], at)
                if kind == _VOLATILE_HASH:
                    self.volatile_hashes += 1
            self.keys += 1
            room -= size + len(key)
            if 0 < expires_at <= now_ms:
                self.expired_bytes += size + len(key) + KEY_OVERHEAD
                continue
            if value is not None:
                batch.strings.append((key, expires_at, value))
            elif size <= large_bytes or kind == _MODULE:
                batch.encoded.append((key, expires_at, (start, at)))
            else:
                self.large.append((batch.database, (key, expires_at, (start, at))))
        return at

    def _is_plain_string(self, at: int, large_bytes: int) -> bool:
        """Return whether a string is an integer, or is uncompressed and has at most `large_bytes` bytes."""
        first = self._data[at]
        if first >= _INT_8:
            return first != _LZF
        size, _ = self._number(at)
        return size <= large_bytes

    def _number(self, at: int) -> tuple[int, int]:
        """Return a length, and the offset after it."""
        first = self._data[at]
        if first < _14_BITS:
            return first, at + 1
        if first < _32_BITS:
            return (first - _14_BITS) << 8 | self._data[at + 1], at + 2
        end = at + (9 if first == _64_BITS else 5)
        return int.from_bytes(self._data[at + 1 : end]), end

    def _text(self, at: int) -> tuple[bytes, int]:
        """Return a string, and the offset after it."""
        data = self._data
        first = data[at]
        if first < _INT_8:
            size, at = (first, at + 1) if first < _14_BITS else self._number(at)
            return data[at : at + size], at + size
        if first == _LZF:
            size, at = self._number(at + 1)
            _, at = self._number(at)
            return _decompress(data[at : at + size]), at + size
        end = at + 1 + (1 << first - _INT_8)
        return b"%d" % int.from_bytes(data[at + 1 : end], "little", signed=True), end

    def _skip(self, shape: Shape, at: int, count: int = 1) -> tuple[int, int]:
        """Return the offset after `count` repetitions of a shape, and roughly the bytes that they need in memory."""
        data = self._data
        number = self._number
        memory = count * _ELEMENT_OVERHEAD
        for _ in range(count):
            for part in shape:
                size = 0
                if part is _TEXT:
                    first = data[at]
                    if first < _INT_8:
                        size, at = (first, at + 1) if first < _14_BITS else number(at)
                        at += size
                    elif first == _LZF:
                        stored, at = number(at + 1)
                        size, at = number(at)
                        at += stored
                    else:
                        at += 1 + (1 << first - _INT_8)
                elif isinstance(part, int):
                    at += part
                else:
                    repetitions, at = number(at)
                    if isinstance(part, tuple):
                        at, size = self._skip(part, at, repetitions)
                memory += size
        return at, memory

    def _skip_module(self, at: int) -> tuple[int, int]:
        """Like `_skip`, for the ID of a module type and its data."""
        (_, at) = self._number(at)
        memory = 0
        while tag := self._data[at]:
            at, size = self._skip(_MODULE_ITEMS[tag], at + 1)
            memory += size
        return at + 1, memory

    def _skip_metadata(self, at: int) -> int:
        while (opcode := self._data[at]) in _METADATA or opcode == _MODULE_AUX:
            at, _ = self._skip_module(at + 1) if opcode == _MODULE_AUX else self._skip(_METADATA[opcode], at + 1)
        return at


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
