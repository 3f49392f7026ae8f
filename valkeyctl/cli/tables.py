"""The terminal output of `status`: the phase, the tables of members and Sentinels, and the problems."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from rich.console import Console
from rich.table import Table
from rich.text import Text

from valkeyctl.cli.collect import Overview, unhealthy_conditions
from valkeyctl.cli.members import MemberOverview, SentinelOverview
from valkeyctl.dataplane.view import Condition

_COLORS = {"Ready": "green", "Initializing": "yellow", "Rebalancing": "yellow", "Degraded": "yellow", "Paused": "cyan"}
_MAX_STEPS_SHOWN = 8
_PIPED_WIDTH = 160


def print_overviews(results: Sequence[Overview], if_empty: str) -> None:
    """Print each instance to standard output, or `if_empty` if there is none."""
    # Leave line wrapping to the terminal, so that a pipe receives whole lines. Only the tables use the width.
    console = Console(soft_wrap=True)
    if not console.is_terminal:
        console.width = _PIPED_WIDTH
    if not results:
        console.print(Text(if_empty))
    for item in results:
        _show(console, item)


def _show(console: Console, overview: Overview) -> None:
    line = Text.assemble(
        (f"{overview.namespace}/{overview.instance}", "bold"),
        "  ",
        (overview.phase, _COLORS.get(overview.phase, "red")),
    )
    line.append(f"  {overview.architecture}")
    if overview.server_version:
        line.append(f"  Valkey {overview.server_version}")
    console.print(line)
    if overview.members:
        console.print(_member_table(overview.members))
    if overview.sentinels:
        console.print(_sentinel_table(overview.sentinels))
    for text, style in _detail_lines(overview):
        console.print(Text(f"  {text}", style=style))
    console.print()


def _member_table(members: Sequence[MemberOverview]) -> Table:
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 1))
    for column in ("pod", "role"):
        table.add_column(column, no_wrap=True)
    # Only the shards of a cluster have slots.
    if sharded := any(member.slots for member in members):
        table.add_column("slots", no_wrap=True)
    for column in ("keys", "lag"):
        table.add_column(column, justify="right", no_wrap=True)
    for column in ("node", "zone", "version"):
        table.add_column(column, no_wrap=True)
    if has_problems := any(member.problem for member in members):
        table.add_column("problem", overflow="fold")
    for member in members:
        problem = [Text(member.problem, style="yellow")] if has_problems else []
        table.add_row(
            member.pod,
            Text(member.role, style="" if member.role in ("primary", "replica") else "red"),
            *([member.slots] if sharded else []),
            "" if member.keys is None else f"{member.keys:,}",
            "" if member.lag is None else f"{member.lag:,} B",
            member.node,
            member.zone,
            member.version,
            *problem,
        )
    return table


def _sentinel_table(sentinels: Sequence[SentinelOverview]) -> Table:
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 1))
    for column in ("sentinel", "primary", "peers", "node", "zone", "version"):
        table.add_column(column, no_wrap=True)
    if has_problems := any(sentinel.problem for sentinel in sentinels):
        table.add_column("problem", overflow="fold")
    for sentinel in sentinels:
        peers = "" if sentinel.others is None else str(sentinel.others)
        problem = [Text(sentinel.problem, style="yellow")] if has_problems else []
        table.add_row(sentinel.pod, sentinel.watches, peers, sentinel.node, sentinel.zone, sentinel.version, *problem)
    return table


def _detail_lines(overview: Overview) -> list[tuple[str, str]]:
    """Return (text, style) lines with the problems, most important first, and then the next steps."""
    lines: list[tuple[str, str]] = []
    if overview.problem:
        lines.append((overview.problem, "red"))
    prefix = f"as of {overview.observed_at}: " if overview.observed_at else ""
    lines += [(f"{prefix}{line}", "yellow") for line in _condition_lines(overview)]
    if overview.failure:
        heading = (
            f"{overview.failed_process} could not repair the instance"
            if overview.failure_by_agent
            else "the last `pulumi up` failed"
        )
        lines.append((f"{heading}: {overview.failure}", "red"))
    if overview.advice:
        lines.append(("suggested fixes:", "cyan"))
        lines += [(f"  {line}", "cyan") for line in overview.advice]
    if overview.busy:
        lines.append((f"reconcile in progress by {overview.busy}", "cyan"))
        # The Lease holder cannot resolve a blocked plan, so the user still needs to see it.
        lines += [(f"that reconcile will {line.text}", "yellow") for line in overview.todo if line.blocked]
    elif overview.todo:
        lines.append(("`pulumi up` would:", "cyan"))
        # Never truncate a blocked line: it comes last in the plan and is not shown anywhere else.
        shown = [line for number, line in enumerate(overview.todo) if number < _MAX_STEPS_SHOWN or line.blocked]
        lines += [(f"  {line.text}", "cyan") for line in shown]
        if len(overview.todo) > len(shown):
            lines.append((f"  … and {len(overview.todo) - len(shown)} more", "cyan"))
    return lines


def _condition_lines(overview: Overview) -> Iterator[str]:
    """Yield the unhealthy conditions, merging duplicates. Pod conditions come first, as the likely root cause."""
    unhealthy = unhealthy_conditions(overview.conditions)
    causes = [condition for condition in unhealthy if condition.type in ("PodsScheduled", "PodsStarted")]
    others = [condition for condition in unhealthy if condition not in causes]
    grouped: dict[tuple[str, str, str], list[str]] = {}
    for entry in (*causes, *others):
        if entry.type != "Ready" or not _is_redundant(entry, overview, len(unhealthy) > 1):
            grouped.setdefault((entry.status, entry.reason, entry.message), []).append(entry.type)
    for (status, reason, message), types in grouped.items():
        verb = "is" if len(types) == 1 else "are"
        yield f"{', '.join(types)} {verb} {status} ({reason}){f': {message}' if message else ''}"


def _is_redundant(ready: Condition, overview: Overview, others: bool) -> bool:  # noqa: FBT001
    """Return whether Ready only summarizes what is shown anyway: the plan, or `others` (other unhealthy conditions)."""
    return bool(overview.todo and not overview.busy) or (others and ready.reason != "Blocked")
