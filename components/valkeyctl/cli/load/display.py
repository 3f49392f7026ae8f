"""The tables that `valkeyctl top` prints."""

import heapq
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from rich.console import Console
from rich.text import Text

from valkeyctl.cli.load.clients import ClientGroup, ConnectionId, close_command
from valkeyctl.cli.load.keys import KeyLoad, KeyReport
from valkeyctl.cli.load.slow_log import SlowCommand
from valkeyctl.cli.load.top import Load, MemberLoad
from valkeyctl.dataplane.model import join_names
from valkeyctl.dataplane.reconcile.progress import format_age

_MIN_MEMBERS = 5
_MAX_PROBLEMS = 5
_MAX_TEXT = 60
"""The characters that are shown of a key or of a command's arguments."""
_KIB, _MIB = 1 << 10, 1 << 20
_MEMBER_COLUMNS = (
    *("pod", "role", "ops/s", "CPU", "main", "memory"),
    *("hits", "evicted/s", "clients", "in MB/s", "out MB/s"),
)
_TEXT_COLUMNS = ("role", "pod", "client", "name", "user", "library", "type", "arguments")
"""The columns that are aligned to the left, besides the first of each table."""


@dataclass(frozen=True)
class _Table:
    columns: Sequence[str]
    rows: Sequence[Sequence[str]]


def print_load(load: Load, *, clear: bool) -> None:
    """Print the load to standard output. With `clear`, replace the screen, and show the busiest members that fit."""
    console = Console(soft_wrap=True)
    if not console.is_terminal:
        console.width = 1000
    tables = [table for table in _detail_tables(load) if table.rows]
    problems = [f"{one.pod}: {one.problem}" for one in load.members if one.problem]
    notes = [*problems[:_MAX_PROBLEMS], *load.hints, *(_key_notes(load.keys) if load.keys else ())]
    if load.clients:
        notes.append(f"To close a connection: {close_command(load.namespace, load.instance)}")
    members = load.members
    table_lines = sum(len(table.rows) + 2 for table in tables)
    note_lines = sum(len(note) // console.width + 1 for note in notes)
    if clear and len(members) > (fitting := max(_MIN_MEMBERS, console.height - 5 - table_lines - note_lines)):
        members = heapq.nlargest(fitting, members, key=lambda one: (bool(one.problem), one.cpu or 0))
        notes.append(f"These are the {fitting} busiest of {len(load.members)} members. `--once` lists all.")
    with console:  # One write, so that the screen does not flicker.
        if clear:
            console.clear()
        console.print(Text(f"{load.namespace}/{load.instance}", "bold"))
        for table in (_Table(_MEMBER_COLUMNS, [_member_cells(one) for one in members]), *tables):
            _print_table(console, table)
        for note in notes:
            console.print(Text(note, "yellow"))


def _detail_tables(load: Load) -> Iterator[_Table]:
    slots = [(str(one.slot), one.pod, f"{one.keys:,}", _number(one.cpu, ".2%")) for one in load.slots]
    yield _Table(("busiest slots", "pod", "keys", "CPU"), slots)
    slow = [_slow_cells(one) for one in load.slow_commands]
    yield _Table(("slowest commands", "calls", "total", "slowest", "last", "client", "pod", "ID", "arguments"), slow)
    client_columns = ("largest clients", "name", "user", "connections", "buffers", "blocked", "pod", "ID", "library")
    yield _Table(client_columns, [_client_cells(one) for one in load.clients])
    if load.keys is None:
        return
    prefixes = [
        (_pattern(one.prefix), f"{one.keys:,}", _size(one.size_bytes), f"{one.without_ttl:.0%}")
        for one in load.keys.prefixes
    ]
    yield _Table(("largest prefixes", "keys", "memory", "no TTL"), prefixes)
    key_columns = ("type", "memory", "TTL", "db", "pod")
    yield _Table(("largest keys", *key_columns), [(_shorten(one.key), *_key_cells(one)) for one in load.keys.largest])
    hottest = [(_shorten(one.key), str(one.frequency), *_key_cells(one)) for one in load.keys.hottest or ()]
    yield _Table(("hottest keys", "frequency", *key_columns), hottest)
    accessed = [
        (_shorten(one.key), f"{one.accesses_per_second:,}", str(one.database), one.pod)
        for one in load.keys.most_accessed or ()
    ]
    yield _Table(("most accessed keys", "per second", "db", "pod"), accessed)


def _key_notes(keys: KeyReport) -> Iterator[str]:
    share = f" ({keys.sampled / keys.total:.1%})" if keys.total else ""
    pods = join_names(keys.pods, 3)
    yield f"Sampled {keys.sampled:,} of {keys.total:,} keys{share} on {pods} in {keys.seconds:.1f} s."
    yield from keys.notes


def _member_cells(one: MemberLoad) -> Sequence[str]:
    share = f" ({one.used_memory / one.max_memory:.0%})" if one.used_memory and one.max_memory else ""
    return (
        *(one.pod, one.role, _number(one.operations, ",.0f"), _number(one.cpu, ".0%"), _number(one.main_thread, ".0%")),
        "" if one.used_memory is None else f"{one.used_memory / _MIB:,.0f} MiB{share}",
        *(_number(one.hit_rate, ".0%"), _number(one.evictions, ",.0f"), _number(one.clients, ",.0f")),
        *(_number(one.network_in, ",.1f", 1e6), _number(one.network_out, ",.1f", 1e6)),
    )


def _slow_cells(one: SlowCommand) -> Sequence[str]:
    client = one.clients[0] + (" and others" if len(one.clients) > 1 else "")
    times = (f"{one.total_seconds * 1000:,.0f} ms", f"{one.max_seconds * 1000:,.0f} ms")
    age = f"{format_age(one.age_seconds)} ago"
    arguments = () if one.arguments is None else (_shorten(one.arguments),)
    return (one.command, f"{one.count:,}", *times, age, client, *_connection_cells(one.connection), *arguments)


def _client_cells(one: ClientGroup) -> Sequence[str]:
    numbers = (f"{one.connections:,}", _size(one.buffer_bytes), f"{one.blocked:,}")
    return (one.client, _shorten(one.name), one.user, *numbers, *_connection_cells(one.largest), one.library)


def _connection_cells(connection: ConnectionId | None) -> Sequence[str]:
    return (connection.pod, str(connection.id)) if connection else ("", "")


def _key_cells(one: KeyLoad) -> Sequence[str]:
    ttl = "none" if one.ttl_seconds is None else format_age(one.ttl_seconds)
    return (one.type, "" if one.size_bytes is None else _size(one.size_bytes), ttl, str(one.database), one.pod)


def _number(value: float | None, style: str, unit: float = 1) -> str:
    return "" if value is None else format(value / unit, style)


def _size(size_bytes: int) -> str:
    return f"{size_bytes / _MIB:,.1f} MiB" if size_bytes >= _MIB else f"{size_bytes / _KIB:,.1f} KiB"


def _pattern(prefix: str) -> str:
    return f"{_shorten(prefix)}*" if prefix else "(no prefix)"


def _shorten(text: str) -> str:
    return text if len(text) <= _MAX_TEXT else f"{text[: _MAX_TEXT - 3]}..."


def _print_table(console: Console, table: _Table) -> None:
    """Print the columns for which the rows have cells. A narrow terminal loses the last, and never part of a number."""
    lines = [""] * (1 + len(table.rows))
    for name, *cells in zip(table.columns, *table.rows, strict=False):
        width = max(map(len, (name, *cells)))
        is_text = name in (table.columns[0], *_TEXT_COLUMNS)
        if len(lines[0]) + width > console.width and not is_text:
            break
        align = str.ljust if is_text else str.rjust
        lines = [f"{line}{align(cell, width)}  " for line, cell in zip(lines, (name, *cells), strict=True)]
    for index, line in enumerate(lines):
        console.print(Text(line.rstrip()[: console.width], "" if index else "bold"))
    console.print()
