"""Server settings: rendering valkey.conf directives and comparing them with `CONFIG GET`."""

import re
from collections.abc import Callable, Iterable, Mapping

from valkeyctl.dataplane.memory_budget import (
    OUTPUT_BUFFER_LIMIT,
    SYNC_BACKOFF_S,
    SYNC_DELAY,
    buffer_limits,
    without_loan,
)

#: Settings that take several arguments in valkey.conf, so their value must not be quoted as a whole.
MULTI_ARG_SETTINGS = frozenset({"bind", "save", OUTPUT_BUFFER_LIMIT, "latency-tracking-info-percentiles"})
#: The directive with which a server reports its zone to clients, and the first Valkey version that gets it.
ZONE_DIRECTIVE = "availability-zone"
ZONE_MIN_VERSION: tuple[int, int] = (8, 1)
#: The directive that an agent keeps at `no` while its server has never had the data.
STALE_READS_DIRECTIVE = "replica-serve-stale-data"
#: The directives, and the value of the second, with which Valkey 9.2 saves and syncs in a thread instead of a fork.
FORKLESS_INFRASTRUCTURE = "forkless-infrastructure-enabled"
FORKLESS_POLICY = "forkless-policy"
PREFER_FORKLESS = "prefer-forkless"
#: The number of keys that `HOTKEYS` tracks, from Valkey 9.2 on. 0 turns it off.
HOT_KEYS_DIRECTIVE = "hotkeys-top-k"
#: Directives of earlier versions that a server accepts and ignores, unless it still lists them in `CONFIG GET`.
OBSOLETE_DIRECTIVES = (
    "dynamic-hz",
    "events-per-io-thread",
    "io-threads-do-reads",
    "list-max-ziplist-entries",
    "list-max-ziplist-value",
    "lua-replicate-commands",
    "sanitize-dump-payload",
)
#: The event classes that `A` stands for in `notify-keyspace-events`.
_ALL_EVENTS = "g$lshzxetd"
_LINE = re.compile(r'(?P<name>[\w-]+) (?:"(?P<quoted>(?:[^"\\]|\\.)*)"|(?P<plain>.+))')


def directive(name: str, value: str) -> str:
    """Return the valkey.conf line for a setting. The value is quoted and escaped, except for `MULTI_ARG_SETTINGS`."""
    if name in MULTI_ARG_SETTINGS and value:
        return f"{name} {value}"
    return f"{name} {_quoted(value)}"


def read_directives(text: str) -> dict[str, str]:
    """Parse lines written by `directive` into a map. The last entry for a name wins."""
    directives: dict[str, str] = {}
    for line in text.splitlines():
        match = _LINE.fullmatch(line)
        if match:
            quoted = match["quoted"]
            directives[match["name"]] = match["plain"] if quoted is None else re.sub(r"\\(.)", r"\1", quoted)
    return directives


def loadmodule_directive(words: Iterable[str]) -> str:
    """Return the valkey.conf line that loads a module. `words` are its path and its arguments."""
    return " ".join(("loadmodule", *map(_quoted, words)))


def _quoted(value: str) -> str:
    escaped = value.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def same_value(name: str, desired: str, actual: str) -> bool:
    """Return whether `actual`, from `CONFIG GET`, equals `desired`, which must use the same units.

    Settings with their own syntax are normalized first, because the server may reorder or respell them.
    """
    normalize = _NORMALIZERS.get(name)
    return desired == actual if normalize is None else normalize(desired) == normalize(actual)


def changed_settings(desired: Mapping[str, str], actual: Mapping[str, str]) -> dict[str, str]:
    """Return the entries of `desired` whose value in `actual` is different or missing.

    Neither the memory guard's loan nor its backoff is a difference.
    """
    actual = without_loan(actual)
    if actual.get(SYNC_DELAY, "") in map(str, SYNC_BACKOFF_S):
        actual[SYNC_DELAY] = "0"
    return {
        name: value
        for name, value in desired.items()
        if name not in actual or not same_value(name, value, actual[name])
    }


def parse_config_get(reply: object) -> dict[str, str]:
    """Convert a `CONFIG GET` reply, or any other list of alternating names and values, to a map. Raises ValueError."""
    if not isinstance(reply, list):
        raise ValueError("the reply is not a list")  # noqa: TRY004  (malformed input, not a type error)
    texts = [part.decode(errors="replace") if isinstance(part, bytes) else str(part) for part in reply]
    return dict(zip(texts[::2], texts[1::2], strict=True))


def is_partly_reported(name: str, value: str) -> bool:
    """Return whether `CONFIG GET` cannot confirm the value: with all event classes, it omits the class `n`."""
    return name == "notify-keyspace-events" and set(value.replace("A", _ALL_EVENTS)) >= set(_ALL_EVENTS)


def _parse_events(value: str) -> object:
    flags = frozenset(value.replace("A", _ALL_EVENTS))
    # From Valkey 9.2 on, `A` also stands for `p`.
    return flags - {"n", "p"} if flags >= set(_ALL_EVENTS) else flags


def _parse_numbers(value: str) -> object:
    return [round(float(word), 6) for word in value.split()]  # The server reports six decimal places.


_NORMALIZERS: dict[str, Callable[[str], object]] = {
    "notify-keyspace-events": _parse_events,
    OUTPUT_BUFFER_LIMIT: buffer_limits,
    "latency-tracking-info-percentiles": _parse_numbers,
    "save": _parse_numbers,
}


def paused_directives(*, cluster: bool, uses_aof: bool) -> dict[str, str]:
    """Return the directives for servers that stop together with equal data, and must not fail over (ADR 18)."""
    return {
        **({"cluster-replica-no-failover": "yes"} if cluster else {}),
        # Without AOF, the data needs a final RDB snapshot, regardless of `save`.
        "shutdown-on-sigterm": "default" if uses_aof else "save",
    }
