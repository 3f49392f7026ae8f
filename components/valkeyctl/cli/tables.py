"""The output of `valkeyctl status`: its tables, its JSON and its exit code."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from datetime import UTC, datetime
from typing import Any, cast

from rich.console import Console
from rich.table import Table
from rich.text import Text

from valkeyctl.cli.causes import Causes
from valkeyctl.cli.collect import Overview, unhealthy_conditions
from valkeyctl.cli.members import EXPIRES_SOON, MemberOverview, SentinelOverview, SourceOverview
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.reconcile.progress import format_age
from valkeyctl.dataplane.view import Condition, Phase
from valkeyctl.kube.records.compatibility import is_newer
from valkeyctl.kube.records.overrides import OverrideKind
from valkeyctl.operations.observe.limits import format_limit
from valkeyctl.version import VERSION

_COLORS = {"Ready": "green", "Initializing": "yellow", "Rebalancing": "yellow", "Degraded": "yellow", "Paused": "cyan"}
#: The conditions that explain others. Each can be the cause of those after it.
_ROOT_CAUSES = ("CertificateValid", "CodePresent", "PodsScheduled", "PodsStarted", "MembersPresent", "SentinelsPresent")
_MAX_STEPS_SHOWN = 8
_PIPED_WIDTH = 160
_MIB = 1 << 20
#: Exit codes of `status --exit-code`.
EXIT_READY = 0
EXIT_NOT_READY = 1
EXIT_UNKNOWN = 2


def print_overviews(results: Sequence[Overview], if_empty: str, *, clear: bool = False) -> None:
    """Print each instance to standard output, or `if_empty` if there is none. `clear` first clears a terminal."""
    # Leave line wrapping to the terminal, so that a pipe receives whole lines. Only the tables use the width.
    console = Console(soft_wrap=True)
    if not console.is_terminal:
        console.width = _PIPED_WIDTH
    if clear:
        console.clear()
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
    if overview.release:
        line.append(f"  valkey-pulumi {overview.release}")
    if is_newer(overview.release, VERSION):
        line.append(f" (update valkeyctl, which is {VERSION})", style="yellow")
    console.print(line)
    if overview.last_failover:
        console.print(Text(str(overview.last_failover)))
    if overview.source:
        console.print(Text(_source_line(overview.source)))
    if overview.backup:
        console.print(Text(overview.backup.describe()))
    for override in overview.overrides:
        console.print(Text(override.describe(overview.namespace, overview.instance, datetime.now(UTC)), style="yellow"))
    causes = Causes(overview.unreachable)
    details = [(causes.state_once(text), style) for text, style in _detail_lines(overview)]
    if overview.members:
        console.print(_member_table(overview.members, causes))
    if overview.sentinels:
        console.print(_sentinel_table(overview.sentinels, causes))
    for text, style in details:
        console.print(Text(f"  {text}", style=style))
    console.print()


def _source_line(source: SourceOverview) -> str:
    if source.promotion_token:
        return f"fenced: promote {source.address} with the token {source.promotion_token}"
    lags: list[str] = []
    if source.lag is not None:
        lags.append(f"{source.lag:,} B")
    if source.lag_seconds is not None:
        lags.append(format_age(source.lag_seconds))
    facts = [f"link {source.link}"]
    if lags:
        facts.append(f"lag {' and '.join(lags)}")
    if source.server:
        writes = f"no writes for {source.idle_seconds} s" if source.idle_seconds else "accepting writes"
        facts[-1] += f"; source: {source.server}"
        facts += [pluralize(source.keys or 0, "key"), writes]
    return f"{'standby' if source.standby else 'read-only copy'} of {source.address}: {', '.join(facts)}"


def _member_table(members: Sequence[MemberOverview], causes: Causes) -> Table:
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 1))
    for column in ("pod", "role"):
        table.add_column(column, no_wrap=True)
    # Only the shards of a cluster have slots.
    if sharded := any(member.slots for member in members):
        table.add_column("slots", no_wrap=True)
    for column in ("keys", "memory", "limit", "lag"):
        table.add_column(column, justify="right", no_wrap=True)
    for column in ("node", "zone", "version"):
        table.add_column(column, no_wrap=True)
    if has_problems := any(member.problem for member in members):
        table.add_column("problem", overflow="fold")
    for member in members:
        problem = [Text(causes.for_table(member.pod, member.problem), style="yellow")] if has_problems else []
        table.add_row(
            member.pod,
            Text(member.role, style="" if member.role in ("primary", "replica") else "red"),
            *([member.slots] if sharded else []),
            "" if member.keys is None else f"{member.keys:,}",
            _memory(member),
            _limit(member),
            "" if member.lag is None else f"{member.lag:,} B",
            member.node,
            member.zone,
            member.version,
            *problem,
        )
    return table


def _memory(member: MemberOverview) -> str:
    """Format the memory that a server uses, with its share of `maxmemory` if that is set."""
    if member.used_memory is None:
        return ""
    share = f" ({member.used_memory / member.max_memory:.0%})" if member.max_memory else ""
    return f"{member.used_memory / _MIB:,.0f} MiB{share}"


def _limit(member: MemberOverview) -> str:
    """Format the memory limit of a server's container, with the share of it that is resident."""
    if member.memory_limit is None:
        return ""
    share = f" ({member.resident_memory / member.memory_limit:.0%})" if member.resident_memory else ""
    return f"{format_limit(member.memory_limit)}{share}"


def _sentinel_table(sentinels: Sequence[SentinelOverview], causes: Causes) -> Table:
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 1))
    for column in ("sentinel", "primary", "peers", "node", "zone", "version"):
        table.add_column(column, no_wrap=True)
    if has_problems := any(sentinel.problem for sentinel in sentinels):
        table.add_column("problem", overflow="fold")
    for sentinel in sentinels:
        peers = "" if sentinel.others is None else str(sentinel.others)
        problem = [Text(causes.for_table(sentinel.pod, sentinel.problem), style="yellow")] if has_problems else []
        table.add_row(sentinel.pod, sentinel.watches, peers, sentinel.node, sentinel.zone, sentinel.version, *problem)
    return table


def _detail_lines(overview: Overview) -> list[tuple[str, str]]:
    """Return (text, style) lines with the problems, most important first, and then the next steps."""
    lines: list[tuple[str, str]] = []
    if overview.problem:
        lines.append((overview.problem, "red"))
    if overview.source and overview.source.problem:
        lines.append((overview.source.problem, "red"))
    prefix = f"as of {overview.observed_at}: " if overview.observed_at else ""
    lines += [(f"{prefix}{line}", "yellow") for line in _condition_lines(overview)]
    if overview.failure:
        heading = (
            f"{overview.failed_process} could not repair the instance"
            if overview.failure_by_agent
            else "the last `pulumi up` failed"
        )
        lines.append((f"{heading}: {overview.failure}", "red"))
    if overview.empty_restart:
        lines.append((overview.empty_restart, "red"))
    if overview.lost_writes:
        lines.append((overview.lost_writes, "red"))
    if overview.backup:
        lines += [(line, "red") for line in overview.backup.warnings(overview.namespace, overview.instance)]
    lines += [(line, "yellow") for line in overview.advisories]
    if overview.advice:
        lines.append(("suggested fixes:", "cyan"))
        lines += [(f"  {line}", "cyan") for line in overview.advice]
    if overview.busy:
        lines.append((f"{overview.busy} is working on the instance", "cyan"))
        # The Lease holder cannot resolve a blocked plan, so the user still needs to see it.
        lines += [(f"it will {line.text}", "yellow") for line in overview.todo if line.blocked]
    elif overview.todo:
        is_on_hold = any(override.kind is OverrideKind.HOLD for override in overview.overrides)
        lines.append(("after the hold, a repair would:" if is_on_hold else "`pulumi up` would:", "cyan"))
        # Never truncate a blocked line: it comes last in the plan and is not shown anywhere else.
        shown = [line for number, line in enumerate(overview.todo) if number < _MAX_STEPS_SHOWN or line.blocked]
        lines += [(f"  {line.text}", "cyan") for line in shown]
        if len(overview.todo) > len(shown):
            lines.append((f"  … and {len(overview.todo) - len(shown)} more", "cyan"))
    return lines


def _condition_lines(overview: Overview) -> Iterator[str]:
    """Yield the unhealthy conditions, merging duplicates. The likely root causes come first."""
    unhealthy = unhealthy_conditions(overview.conditions)
    faults = [condition for condition in unhealthy if condition.reason != EXPIRES_SOON]
    causes = [condition for kind in _ROOT_CAUSES for condition in faults if condition.type == kind]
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


def as_json(overview: Overview) -> Any:
    """Return an instance as `status --json` prints it, without the fields that only select what to display."""
    fields = {**asdict(overview), "todo": [line.text for line in overview.todo]}
    del fields["failure_by_agent"]
    del fields["unreachable"]
    fields["failure_of"] = fields.pop("failed_process")  # The documented key, as in the status ConfigMap.
    return camel_case(fields)


def camel_case(value: Any) -> Any:
    """Convert dictionary keys to camelCase recursively, to match the stack outputs."""
    if isinstance(value, dict):
        mapping = cast("dict[str, Any]", value)
        return {re.sub(r"_([a-z])", lambda m: m[1].upper(), key): camel_case(part) for key, part in mapping.items()}
    if isinstance(value, list | tuple):
        return [camel_case(part) for part in cast("Sequence[Any]", value)]
    return value


def exit_code_of(results: Sequence[Overview]) -> int:
    """Return the exit code of `status --exit-code`: 0 if all are Ready or Paused, 1 if not, 2 if unknown."""
    if not results:
        return EXIT_UNKNOWN
    unhealthy = [item for item in results if item.phase not in (Phase.READY, Phase.PAUSED)]
    if not unhealthy:
        return EXIT_READY
    # If none of these instances could be observed, their health is unknown.
    return EXIT_UNKNOWN if all(item.problem for item in unhealthy) else EXIT_NOT_READY
