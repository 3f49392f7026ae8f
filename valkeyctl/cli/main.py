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

from valkeyctl.cli.collect import FoundInstance, Overview, find_instances, overviews, unhealthy_conditions
from valkeyctl.cli.members import MemberOverview, SentinelOverview
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.view import Condition, Phase
from valkeyctl.kube.client import Api, connect, path_of

app = typer.Typer(no_args_is_help=True, add_completion=False, pretty_exceptions_enable=False)

_COLORS = {"Ready": "green", "Initializing": "yellow", "Rebalancing": "yellow", "Degraded": "yellow", "Paused": "cyan"}
_MAX_STEPS_SHOWN = 8
_PIPED_WIDTH = 160
_API_RETRY_S = 3.0
#: Exit codes of `status --exit-code`.
_READY, _NOT_READY, _UNKNOWN = 0, 1, 2
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_STACK = re.compile(r"[\w.-]+(/[\w.-]+){0,2}")


def _validate_name(value: str | None) -> str | None:
    """Reject an invalid Kubernetes name early. An empty name would otherwise match everything."""
    if value is not None and not _NAME.fullmatch(value):
        raise typer.BadParameter(f"'{value}' is not a valid name: use 1 to 63 lowercase letters, digits or hyphens.")
    return value


def _validate_stack(value: str | None) -> str | None:
    if value is not None and not _STACK.fullmatch(value):
        raise typer.BadParameter(f"'{value}' is not a valid stack name: use prod, valkey/prod or acme/valkey/prod.")
    return value


@app.callback()
def main() -> None:
    """Inspect Valkey instances on Kubernetes."""


@app.command()
def status(
    *,
    namespace: Annotated[
        str | None,
        typer.Option("--namespace", "-n", callback=_validate_name, help="Show only instances in this namespace."),
    ] = None,
    instance: Annotated[
        str | None, typer.Option(callback=_validate_name, help="Show only the instance with this name.")
    ] = None,
    stack: Annotated[
        str | None, typer.Option(callback=_validate_stack, help="Show only instances of this Pulumi stack.")
    ] = None,
    context: Annotated[str | None, typer.Option(help="The kubeconfig context. Default: the current context.")] = None,
    kubeconfig: Annotated[
        str | None, typer.Option(help="Path to the kubeconfig file. Default: as for kubectl.")
    ] = None,
    transport: Annotated[
        Literal["portForward", "direct"],
        typer.Option(help="How to connect to the servers. Use direct inside the Kubernetes cluster."),
    ] = "portForward",
    as_json: Annotated[bool, typer.Option("--json", help="Print JSON instead of tables.")] = False,
    exit_code: Annotated[
        bool,
        typer.Option(
            "--exit-code",
            help="Exit with 0 if all instances are Ready or Paused, 1 if any is not, "
            "and 2 if none was found or their state is unknown.",
        ),
    ] = False,
) -> None:
    """Show each instance's phase, members, unhealthy conditions and suggested fixes.

    Exits with 1 if instances cannot be listed, and otherwise 0. With `--exit-code`, the code reflects their health.
    """
    try:
        # Retry reads, because an overloaded API server rejects some requests, as it may during an incident.
        api = connect(kubeconfig, context).with_retries(_API_RETRY_S)
        instances = find_instances(api, namespace, instance)
        found = [item for item in instances if stack is None or item.belongs_to(stack)]
        results = overviews(api, found, transport)
    except ValkeyctlError as error:
        Console(stderr=True, soft_wrap=True).print(Text(f"error: {error.render()}", style="red"))
        raise typer.Exit(_UNKNOWN if exit_code else 1) from None
    if as_json:
        sys.stdout.write(json.dumps([_as_json(item) for item in results], indent=2) + "\n")
    else:
        _print(results, if_empty=_not_found_message(api, instances, namespace, instance, stack))
    if exit_code:
        raise typer.Exit(exit_code_of(results))


def exit_code_of(results: Sequence[Overview]) -> int:
    """Return the exit code of `status --exit-code`: 0 if all are Ready or Paused, 1 if not, 2 if unknown."""
    if not results:
        return _UNKNOWN
    unhealthy = [item for item in results if item.phase not in (Phase.READY, Phase.PAUSED)]
    if not unhealthy:
        return _READY
    # If none of these instances could be observed, their health is unknown.
    return _UNKNOWN if all(item.problem for item in unhealthy) else _NOT_READY


def _print(results: Sequence[Overview], if_empty: str) -> None:
    # Leave line wrapping to the terminal, so that a pipe receives whole lines. Only the tables use the width.
    console = Console(soft_wrap=True)
    if not console.is_terminal:
        console.width = _PIPED_WIDTH
    if not results:
        console.print(Text(if_empty))
    for item in results:
        _show(console, item)


def _not_found_message(
    api: Api, unfiltered: Sequence[FoundInstance], namespace: str | None, instance: str | None, stack: str | None
) -> str:
    """Return the message for an empty result, with hints that help to spot a mistyped name."""
    where = f"namespace {namespace}" if namespace else "any accessible namespace"
    of_stack, named = f" of stack {stack}" if stack else "", f" {instance}" if instance else ""
    lines = [f"No instance{named}{of_stack} in {where} ({api.target.origin})."]
    if stack and unfiltered:
        owners = sorted({item.owner.rpartition("/")[0] or "no stack" for item in unfiltered})
        lines.append(f"The instances there belong to {', '.join(owners)}.")
    elif namespace and _namespace_missing(api, namespace):
        lines.append("The namespace does not exist.")
    return " ".join(lines)


def _namespace_missing(api: Api, namespace: str) -> bool:
    with suppress(ValkeyctlError):
        return api.find(path_of("v1", "namespaces", None, namespace)) is None
    return False


def _as_json(overview: Overview) -> Any:
    """Return an instance as `status --json` prints it, without the fields that only select what to display."""
    fields = {**asdict(overview), "todo": [line.text for line in overview.todo]}
    del fields["failure_by_agent"]
    fields["failure_of"] = fields.pop("failed_process")  # The documented key, as in the status ConfigMap.
    return _camel(fields)


def _camel(value: Any) -> Any:
    """Convert dictionary keys to camelCase recursively, to match the stack outputs."""
    if isinstance(value, dict):
        mapping = cast("dict[str, Any]", value)
        return {re.sub(r"_([a-z])", lambda m: m[1].upper(), key): _camel(part) for key, part in mapping.items()}
    if isinstance(value, list | tuple):
        return [_camel(part) for part in cast("Sequence[Any]", value)]
    return value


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
