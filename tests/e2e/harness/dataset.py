"""A fixed dataset with every data type, and an exact reading of an instance's contents. Shares no product code."""

from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import NamedTuple

from tests.e2e.harness import direct
from tests.e2e.harness.kube import Kube

PREFIX = "fixed:"
LIBRARY = "#!lua name=fixed\nredis.register_function('answer', function() return 42 end)"
_KEYS_PER_TYPE = 20
#: In the year 2100, as Unix time in milliseconds.
_EXPIRES_AT_MS = 4_102_444_800_000
#: The command that reads a value of each type in a defined order, with `{}` for the key.
_READERS = {
    "string": "GET {}",
    "list": "LRANGE {} 0 -1",
    "set": "SORT_RO {} ALPHA",
    "zset": "ZRANGE {} 0 -1 WITHSCORES",
    "hash": "HGETALL {}",
    "stream": "XRANGE {} - +",
}


class Value(NamedTuple):
    """The type and contents of a key, and its expiration time in Unix milliseconds, or -1."""

    type: str
    contents: str
    expires_at_ms: int


@contextmanager
def primaries(kube: Kube, namespace: str, instance: str) -> Generator[list[direct.Session]]:
    """Yield a connection to each primary of an instance of any topology."""
    selector = f"app.kubernetes.io/name=valkey,app.kubernetes.io/instance={instance}"
    with ExitStack() as stack:
        servers = [stack.enter_context(direct.connect(pod)) for pod in kube.items("pods", namespace, selector)]
        yield [server for server in servers if server.execute("ROLE").startswith("master")]


def write_fixed(servers: list[direct.Session]) -> int:
    """Write the dataset and a function library to an instance's primaries, and return the number of keys."""
    commands = list(_commands())
    for server in servers:
        server.execute("FUNCTION", "LOAD", LIBRARY)
        for command in commands:
            with suppress(direct.CommandRejectedError):  # Another shard has the key. The caller checks the total.
                server.execute(*command)
    return len({command[1] for command in commands})


def read_fixed(servers: list[direct.Session]) -> dict[str, Value]:
    """Read all keys of the dataset from an instance's primaries."""
    return {key: _value(server, key) for server in servers for key in server.execute("KEYS", f"{PREFIX}*").split()}


def _value(server: direct.Session, key: str) -> Value:
    kind = server.execute("TYPE", key).strip()
    return Value(kind, server.execute(*_READERS[kind].format(key).split()), int(server.execute("PEXPIRETIME", key)))


def _commands() -> Iterator[tuple[str, ...]]:
    for number in range(_KEYS_PER_TYPE):
        words = [f"ü{number}-{index}" for index in range(number + 1)]
        pairs = [part for index, word in enumerate(words) for part in (str(index / 4), word)]
        values = {"SET": [" ".join(words)], "RPUSH": words, "SADD": words, "ZADD": pairs, "HSET": pairs}
        for name, arguments in {**values, "XADD": [f"{number + 1}-0", *pairs]}.items():
            key = f"{PREFIX}{name.lower()}:{number}"
            yield name, key, *arguments
            if number % 2:
                yield "PEXPIREAT", key, str(_EXPIRES_AT_MS + number)
