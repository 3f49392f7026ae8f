"""Commands, tables, JSON output and exit codes of `python -m valkeyctl`. Needs only a kubeconfig."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import Annotated, Any, Literal, cast

import typer
from rich.console import Console
from rich.table import Table
from rich.text import Text

from valkeyctl.cli.collect import Found, Overview, find_instances, overviews, wrong
from valkeyctl.cli.members import MemberOverview, SentinelOverview
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import so_many
from valkeyctl.dataplane.view import Condition, Phase, Status
from valkeyctl.kube.client import Api, connect, path_of

app = typer.Typer(no_args_is_help=True, add_completion=False, pretty_exceptions_enable=False)

_COLORS = {"Ready": "green", "Initializing": "yellow", "Rebalancing": "yellow", "Degraded": "yellow", "Paused": "cyan"}
_MAX_STEPS_SHOWN = 8
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_STACK = re.compile(r"[\w.-]+(/[\w.-]+){0,2}")


def _name(value: str | None) -> str | None:
    """Reject an invalid Kubernetes name early. An empty name would otherwise match everything."""
    if value is not None and not _NAME.fullmatch(value):
        raise typer.BadParameter(f"'{value}' can't be a name: it has lower-case letters, digits and hyphens, 1 to 63.")
    return value


def _stack(value: str | None) -> str | None:
    if value is not None and not _STACK.fullmatch(value):
        raise typer.BadParameter(f"'{value}' can't be a stack: write prod, valkey/prod or acme/valkey/prod.")
    return value


@app.callback()
def main() -> None:
    """Inspect Valkey instances on Kubernetes."""


@app.command()
def status(
    *,
    namespace: Annotated[
        str | None, typer.Option("--namespace", "-n", callback=_name, help="Only this namespace.")
    ] = None,
    instance: Annotated[str | None, typer.Option(callback=_name, help="Only the instance of this name.")] = None,
    stack: Annotated[
        str | None, typer.Option(callback=_stack, help="Only instances of this stack of Pulumi's.")
    ] = None,
    context: Annotated[str | None, typer.Option(help="Context of the kubeconfig.")] = None,
    kubeconfig: Annotated[str | None, typer.Option(help="Path of the kubeconfig. Default: as kubectl's.")] = None,
    transport: Annotated[
        Literal["portForward", "direct"], typer.Option(help="How to reach the servers: direct from inside the cluster.")
    ] = "portForward",
    as_json: Annotated[bool, typer.Option("--json", help="For programs.")] = False,
    exit_code: Annotated[
        bool,
        typer.Option("--exit-code", help="0: all are Ready, or Paused. 1: one isn't. 2: none found, or no look taken."),
    ] = False,
) -> None:
    """Show each instance's phase, conditions, members, problems and suggested fixes.

    Exits with 1 if instances cannot be listed, and otherwise 0. With `--exit-code`, the code reflects their health.
    """
    try:
        # Retry reads, because an overloaded API server rejects some requests, as it may during an incident.
        api = connect(kubeconfig, context).patient(PATIENCE_S)
        instances = find_instances(api, namespace, instance)
        found = [item for item in instances if stack is None or item.is_of(stack)]
        results = overviews(api, found, transport)
    except ValkeyctlError as error:
        Console(stderr=True, soft_wrap=True).print(Text(f"error: {error}", style="red"))
        raise typer.Exit(_UNKNOWN if exit_code else 1) from None
    if as_json:
        sys.stdout.write(json.dumps([_as_json(item) for item in results], indent=2) + "\n")
    else:
        _print(results, nothing=_not_found_message(api, instances, namespace, instance, stack))
    if exit_code:
        raise typer.Exit(code_of(results))


PATIENCE_S = 3.0
#: Exit codes of `status --exit-code`.
_READY, _NOT_READY, _UNKNOWN = 0, 1, 2


def code_of(seen: Sequence[Overview]) -> int:
    """Return the exit code of `status --exit-code`: 0 if all are Ready or Paused, 1 if not, 2 if unknown."""
    if not seen:
        return _UNKNOWN
    unhealthy = [item for item in seen if item.phase not in (Phase.READY, Phase.PAUSED)]
    if not unhealthy:
        return _READY
    # If none of these instances could be observed, their health is unknown.
    return _UNKNOWN if all(item.problem for item in unhealthy) else _NOT_READY


def _print(seen: Sequence[Overview], nothing: str) -> None:
    # Leave line wrapping to the terminal, so that a pipe receives whole lines. Only the tables use the width.
    console = Console(soft_wrap=True)
    if not console.is_terminal:
        console.width = _PIPED_WIDTH
    if not seen:
        console.print(Text(nothing))
    for item in seen:
        _show(console, item)


def _not_found_message(
    api: Api, every: Sequence[Found], namespace: str | None, instance: str | None, stack: str | None
) -> str:
    """Return the message for an empty result, with hints that help to spot a mistyped name."""
    where = f"namespace {namespace}" if namespace else "any namespace that can be seen"
    of_stack, named = f" of stack {stack}" if stack else "", f" {instance}" if instance else ""
    lines = [f"No instance{named}{of_stack} in {where} ({api.target.origin})."]
    if stack and every:
        owners = sorted({item.owner.rpartition("/")[0] or "no stack" for item in every})
        lines.append(f"Instances there are of {', '.join(owners)}.")
    elif namespace and _namespace_missing(api, namespace):
        lines.append("There is no such namespace.")
    return " ".join(lines)


def _namespace_missing(api: Api, namespace: str) -> bool:
    with suppress(ValkeyctlError):
        return api.find(path_of("v1", "namespaces", None, namespace)) is None
    return False


def _as_json(one: Overview) -> Any:
    """Return an instance as `status --json` prints it, without the fields that only select what to display."""
    fields = {**asdict(one), "todo": [line.text for line in one.todo]}
    del fields["failure_by_agent"]
    return _camel(fields)


def _camel(value: Any) -> Any:
    """Convert dictionary keys to camelCase recursively, to match the stack outputs."""
    if isinstance(value, dict):
        mapping = cast("dict[str, Any]", value)
        return {re.sub(r"_([a-z])", lambda m: m[1].upper(), key): _camel(part) for key, part in mapping.items()}
    if isinstance(value, list | tuple):
        return [_camel(part) for part in cast("Sequence[Any]", value)]
    return value


_PIPED_WIDTH = 160


def _show(console: Console, one: Overview) -> None:
    line = Text.assemble((f"{one.namespace}/{one.instance}", "bold"), "  ", (one.phase, _COLORS.get(one.phase, "red")))
    line.append(f"  {one.architecture}")
    if one.server_version:
        line.append(f"  Valkey {one.server_version}")
    console.print(line)
    unhealthy = wrong(one.conditions)
    if healthy := [condition for condition in one.conditions if condition not in unhealthy]:
        summary = ", ".join(f"{'' if entry.status is Status.TRUE else 'not '}{entry.type}" for entry in healthy)
        prefix = f"last seen {one.observed_at} " if one.observed_at else ""
        console.print(Text(f"  {prefix}in order: {summary}", style="dim"))
    if one.members:
        console.print(_member_table(one.members))
    if one.sentinels:
        console.print(_sentinel_table(one.sentinels))
    for text, style in _remarks(one):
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
    if has_remarks := any(member.problem for member in members):
        table.add_column("remark", overflow="fold")
    for member in members:
        remark = [Text(member.problem, style="yellow")] if has_remarks else []
        table.add_row(
            member.pod,
            Text(member.role, style="" if member.role in ("primary", "replica") else "red"),
            *([member.slots] if sharded else []),
            "" if member.keys is None else f"{member.keys:,}",
            "" if member.lag is None else f"{member.lag:,} B",
            member.node,
            member.zone,
            member.version,
            *remark,
        )
    return table


def _sentinel_table(sentinels: Sequence[SentinelOverview]) -> Table:
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 1))
    for column in ("sentinel", "watches", "knows", "node", "zone", "version"):
        table.add_column(column, no_wrap=True)
    if has_remarks := any(sentinel.problem for sentinel in sentinels):
        table.add_column("remark", overflow="fold")
    for sentinel in sentinels:
        peers = "" if sentinel.others is None else so_many(sentinel.others, "other")
        remark = [Text(sentinel.problem, style="yellow")] if has_remarks else []
        table.add_row(sentinel.pod, sentinel.watches, peers, sentinel.node, sentinel.zone, sentinel.version, *remark)
    return table


def _remarks(one: Overview) -> list[tuple[str, str]]:
    """Return (text, style) lines with the problems, most important first, and then the next steps."""
    remarks: list[tuple[str, str]] = []
    if one.problem:
        remarks.append((one.problem, "red"))
    prefix = f"last seen {one.observed_at}: " if one.observed_at else ""
    remarks += [(f"{prefix}{line}", "yellow") for line in _amiss(one)]
    if one.failure:
        heading = f"{one.failure_of} could not heal it" if one.failure_by_agent else "the last `up` failed"
        remarks.append((f"{heading}: {one.failure}", "red"))
    if one.advice:
        remarks.append(("what to do:", "cyan"))
        remarks += [(f"  {line}", "cyan") for line in one.advice]
    if one.busy:
        remarks.append((f"being worked on by {one.busy}", "cyan"))
        # The Lease holder cannot resolve a blocked plan, so the user still needs to see it.
        remarks += [(f"that will {line.text}", "yellow") for line in one.todo if line.blocked]
    elif one.todo:
        remarks.append(("`pulumi up` would:", "cyan"))
        # Never truncate a blocked line: it comes last in the plan and is not shown anywhere else.
        shown = [line for number, line in enumerate(one.todo) if number < _MAX_STEPS_SHOWN or line.blocked]
        remarks += [(f"  {line.text}", "cyan") for line in shown]
        if len(one.todo) > len(shown):
            remarks.append((f"  … and {len(one.todo) - len(shown)} more", "cyan"))
    return remarks


def _amiss(one: Overview) -> Iterator[str]:
    """Yield the unhealthy conditions, merging duplicates. Pod conditions come first, as the likely root cause."""
    unhealthy = wrong(one.conditions)
    causes = [condition for condition in unhealthy if condition.type in ("PodsScheduled", "PodsStarted")]
    others = [condition for condition in unhealthy if condition not in causes]
    grouped: dict[tuple[str, str, str], list[str]] = {}
    for entry in (*causes, *others):
        if entry.type != "Ready" or not _is_redundant(entry, one, len(unhealthy) > 1):
            grouped.setdefault((entry.status, entry.reason, entry.message), []).append(entry.type)
    for (status, reason, message), types in grouped.items():
        verb = "is" if len(types) == 1 else "are"
        yield f"{', '.join(types)} {verb} {status} ({reason}){f': {message}' if message else ''}"


def _is_redundant(ready: Condition, one: Overview, others: bool) -> bool:  # noqa: FBT001
    """Return whether Ready only summarizes what is shown anyway: the plan, or `others` (other unhealthy conditions)."""
    return bool(one.todo and not one.busy) or (others and ready.reason != "Blocked")
