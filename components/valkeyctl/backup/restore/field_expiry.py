"""The time at which a hash disappears because all of its fields have expired. Pure.

`INFO` counts such a hash as a key without a TTL. Format: `RDB_TYPE_HASH_2` in `rdbSaveObject` of Valkey's source code.
"""

from mmap import mmap

from valkeyctl.agent.server.rdb import INT_8, LZF, read_length

VOLATILE_HASH = 22
"""The type of a hash with expiring fields, which is the first byte of its `DUMP` payload and of its RDB record."""
_TIME_BYTES = 8


def last_field_expiry(data: bytes | mmap, at: int = 0, *, has_name: bool = False) -> int:
    """Return the Unix time in milliseconds at which a value loses its last field, or 0 if it never does.

    Args:
        data: A `DUMP` payload or an RDB file that a server has accepted.
        at: The offset of the value's type.
        has_name: Whether the key's name follows the type, as it does in a file.
    """
    if data[at] != VOLATILE_HASH:
        return 0
    fields, at = read_length(data, _skip_string(data, at + 1) if has_name else at + 1)
    last = 0
    for _ in range(fields):
        at = _skip_string(data, _skip_string(data, at))
        expires_at = int.from_bytes(data[at : at + _TIME_BYTES], "little", signed=True)
        if expires_at < 0:
            return 0
        last = max(last, expires_at)
        at += _TIME_BYTES
    return last


def _skip_string(data: bytes | mmap, at: int) -> int:
    first = data[at]
    if first < INT_8:
        size, at = read_length(data, at)
        return at + size
    if first < LZF:
        return at + 1 + (1 << first - INT_8)
    size, at = read_length(data, at + 1)
    _, at = read_length(data, at)
    return at + size
