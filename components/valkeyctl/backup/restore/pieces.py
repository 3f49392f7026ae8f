"""The small commands that build one large key (ADR 29).

`RESTORE` needs several times the size of its value in buffers, on the primary and on each replica. The scratch server
instead writes a large key as an AOF, which has the commands for every type, including consumer groups and the TTLs of
hash fields. It limits only their number of elements, so this module divides them by size.
"""

from collections.abc import Iterator
from typing import BinaryIO

PIECE_BYTES = 256 << 10
"""The size at which a command ends. A single element of a collection cannot be divided."""
LENGTH_COMMANDS = {
    b"string": "STRLEN",
    b"list": "LLEN",
    b"set": "SCARD",
    b"zset": "ZCARD",
    b"hash": "HLEN",
    b"stream": "XLEN",
}
"""For each reply to `TYPE`, the command that shows whether a key is complete."""

_WORDS_PER_ELEMENT = {b"RPUSH": 1, b"SADD": 1, b"ZADD": 2, b"HMSET": 2}


def read_pieces(aof: BinaryIO) -> Iterator[list[bytes]]:
    """Yield the commands that create the only key of a rewritten AOF, provided that the key does not exist."""
    while header := aof.readline():
        words = int(header[1:]) - 2
        command = [_word(aof), _word(aof)]
        if command[0] == b"SET":
            yield from _string_pieces(aof, command[1])
        elif step := _WORDS_PER_ELEMENT.get(command[0]):
            size = 0
            for remaining in reversed(range(words)):
                command.append(_word(aof))
                size += len(command[-1])
                if not remaining or (size >= PIECE_BYTES and not remaining % step):
                    yield command
                    command = command[:2]
                    size = 0
        else:
            command += [_word(aof) for _ in range(words)]
            if command[0] not in {b"SELECT", b"FUNCTION"}:
                yield command


def read_stream_pieces(aof: BinaryIO) -> Iterator[list[bytes]]:
    """Like `read_pieces` for a stream, but keep the pending entries whose messages were deleted or trimmed.

    `XCLAIM … FORCE` ignores an ID without a message, but a pending entry outlives its message. So the consumer groups
    come first, each claim with a placeholder message. The real messages follow once the stream is empty again.
    """
    start = aof.tell()
    consumer: list[bytes] = []
    for command in read_pieces(aof):
        if command[:2] == [b"XGROUP", b"CREATE"]:
            yield [*command, b"MKSTREAM"]
        elif command[0] == b"XGROUP":
            yield command
        elif command[0] == b"XCLAIM":
            # The IDs ascend only within one consumer of one group.
            if consumer and consumer != command[1:4]:
                yield from _emptying(command[1])
            consumer = command[1:4]
            yield [b"XADD", command[1], b"MAXLEN", b"1", command[5], b"", b""]
            yield command
    if consumer:
        yield from _emptying(consumer[0])
    aof.seek(start)
    yield from (command for command in read_pieces(aof) if command[0] not in {b"XGROUP", b"XCLAIM"})


def _emptying(stream: bytes) -> list[list[bytes]]:
    """Return the commands after which a stream accepts any ID. Unlike `XDEL`, `XTRIM` sets no lower bound for it."""
    return [[b"XTRIM", stream, b"MAXLEN", b"0"], [b"XSETID", stream, b"0-0"]]


def _string_pieces(aof: BinaryIO, key: bytes) -> Iterator[list[bytes]]:
    size = int(aof.readline()[1:])
    start = aof.tell()
    # The end goes first, so that the server allocates the string once, and with its exact size.
    for offset in reversed(range(0, size, PIECE_BYTES)):
        aof.seek(start + offset)
        yield [b"SETRANGE", key, b"%d" % offset, aof.read(min(PIECE_BYTES, size - offset))]
    aof.seek(start + size + 2)


def _word(aof: BinaryIO) -> bytes:
    word = aof.read(int(aof.readline()[1:]))
    aof.read(2)
    return word
