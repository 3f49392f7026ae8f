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
from valkeyctl.dataplane.cluster.conditions import Condition, Phase, Status
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import so_many
from valkeyctl.kube.client import Api, connect, path_of

app = typer.Typer(no_args_is_help=True, add_completion=False, pretty_exceptions_enable=False)

_COLOURS = {"Ready": "green", "Initializing": "yellow", "Rebalancing": "yellow", "Degraded": "yellow", "Paused": "cyan"}
_TODO_SHOWN = 8
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_STACK = re.compile(r"[\w.-]+(/[\w.-]+){0,2}")


def _name(value: str | None) -> str | None:
    """What can't be a name is refused here: empty, it would stand for all, and else the API server refuses it."""
    if value is not None and not _NAME.fullmatch(value):
        raise typer.BadParameter(f"'{value}' can't be a name: it has lower-case letters, digits and hyphens, 1 to 63.")
    return value


def _stack(value: str | None) -> str | None:
    if value is not None and not _STACK.fullmatch(value):
        raise typer.BadParameter(f"'{value}' can't be a stack: write prod, valkey/prod or acme/valkey/prod.")
    return value


@app.callback()
def main() -> None:
    """Valkey on Kubernetes: look at what runs."""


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
    """Show each instance: phase, conditions, members, what is wrong, and what to do about it.

    Exits with 1 where it could not look, else with 0, whatever it saw; `--exit-code` has it tell what it saw.
    """
    try:
        # An API server that is busy, as in an incident, refuses one request or another.
        api = connect(kubeconfig, context).patient(PATIENCE_S)
        every = find_instances(api, namespace, instance)
        found = [one for one in every if stack is None or one.is_of(stack)]
        seen = overviews(api, found, transport)
    except ValkeyctlError as error:
        Console(stderr=True, soft_wrap=True).print(Text(f"error: {error}", style="red"))
        raise typer.Exit(_NOTHING if exit_code else 1) from None
    if as_json:
        sys.stdout.write(json.dumps([_as_json(one) for one in seen], indent=2) + "\n")
    else:
        _print(seen, nothing=_nothing(api, every, namespace, instance, stack))
    if exit_code:
        raise typer.Exit(code_of(seen))


PATIENCE_S = 3.0
#: Exit codes of `status --exit-code`.
_READY, _NOT_READY, _NOTHING = 0, 1, 2


def code_of(seen: Sequence[Overview]) -> int:
    """The exit code that tells of these instances."""
    if not seen:
        return _NOTHING
    amiss = [one for one in seen if one.phase not in (Phase.READY, Phase.PAUSED)]
    if not amiss:
        return _READY
    # Of whom nobody could be asked nothing is known.
    return _NOTHING if all(one.problem for one in amiss) else _NOT_READY


def _print(seen: Sequence[Overview], nothing: str) -> None:
    # A terminal wraps long lines, and a pipe gets them whole; only the table knows about widths.
    console = Console(soft_wrap=True)
    if not console.is_terminal:
        console.width = _PIPED_WIDTH
    if not seen:
        console.print(Text(nothing))
    for one in seen:
        _show(console, one)


def _nothing(api: Api, every: Sequence[Found], namespace: str | None, instance: str | None, stack: str | None) -> str:
    """That nothing was found, and what there is instead: most likely a name was mistyped."""
    where = f"namespace {namespace}" if namespace else "any namespace that can be seen"
    of_stack, named = f" of stack {stack}" if stack else "", f" {instance}" if instance else ""
    lines = [f"No instance{named}{of_stack} in {where} ({api.target.origin})."]
    if stack and every:
        owners = sorted({one.owner.rpartition("/")[0] or "no stack" for one in every})
        lines.append(f"Instances there are of {', '.join(owners)}.")
    elif namespace and _is_missing(api, namespace):
        lines.append("There is no such namespace.")
    return " ".join(lines)


def _is_missing(api: Api, namespace: str) -> bool:
    with suppress(ValkeyctlError):
        return api.find(path_of("v1", "namespaces", None, namespace)) is None
    return False


def _as_json(one: Overview) -> Any:
    """Return an instance as `status --json` prints it, without the fields that only select what to display."""
    fields = {**asdict(one), "todo": [line.text for line in one.todo]}
    del fields["failure_by_agent"]
    return _camel(fields)


def _camel(value: Any) -> Any:
    """The same with the keys in camelCase, as a stack's outputs have them."""
    if isinstance(value, dict):
        known = cast("dict[str, Any]", value)
        return {re.sub(r"_([a-z])", lambda m: m[1].upper(), key): _camel(part) for key, part in known.items()}
    if isinstance(value, list | tuple):
        return [_camel(part) for part in cast("Sequence[Any]", value)]
    return value


_PIPED_WIDTH = 160


def _show(console: Console, one: Overview) -> None:
    line = Text.assemble((f"{one.namespace}/{one.instance}", "bold"), "  ", (one.phase, _COLOURS.get(one.phase, "red")))
    line.append(f"  {one.architecture}")
    if one.server_version:
        line.append(f"  Valkey {one.server_version}")
    console.print(line)
    amiss = wrong(one.conditions)
    if good := [condition for condition in one.conditions if condition not in amiss]:
        holds = ", ".join(f"{'' if each.status is Status.TRUE else 'not '}{each.type}" for each in good)
        before = f"last seen {one.observed_at} " if one.observed_at else ""
        console.print(Text(f"  {before}in order: {holds}", style="dim"))
    if one.members:
        console.print(_table(one.members))
    if one.sentinels:
        console.print(_sentinels(one.sentinels))
    for text, style in _remarks(one):
        console.print(Text(f"  {text}", style=style))
    console.print()


def _table(members: Sequence[MemberOverview]) -> Table:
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
    if remarkable := any(member.problem for member in members):
        table.add_column("remark", overflow="fold")
    for member in members:
        remark = [Text(member.problem, style="yellow")] if remarkable else []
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


def _sentinels(sentinels: Sequence[SentinelOverview]) -> Table:
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 1))
    for column in ("sentinel", "watches", "knows", "node", "zone", "version"):
        table.add_column(column, no_wrap=True)
    if remarkable := any(one.problem for one in sentinels):
        table.add_column("remark", overflow="fold")
    for one in sentinels:
        knows = "" if one.others is None else so_many(one.others, "other")
        remark = [Text(one.problem, style="yellow")] if remarkable else []
        table.add_row(one.pod, one.watches, knows, one.node, one.zone, one.version, *remark)
    return table


def _remarks(one: Overview) -> list[tuple[str, str]]:
    """What is wrong, most telling first, and what to do."""
    remarks: list[tuple[str, str]] = []
    if one.problem:
        remarks.append((one.problem, "red"))
    before = f"last seen {one.observed_at}: " if one.observed_at else ""
    remarks += [(f"{before}{line}", "yellow") for line in _amiss(one)]
    if one.failure:
        heading = f"{one.failure_of} could not heal it" if one.failure_by_agent else "the last `up` failed"
        remarks.append((f"{heading}: {one.failure}", "red"))
    if one.advice:
        remarks.append(("what to do:", "cyan"))
        remarks += [(f"  {line}", "cyan") for line in one.advice]
    if one.busy:
        remarks.append((f"being worked on by {one.busy}", "cyan"))
        # What takes a person whoever works on it can't do.
        remarks += [(f"that will {line.text}", "yellow") for line in one.todo if line.blocked]
    elif one.todo:
        remarks.append(("`pulumi up` would:", "cyan"))
        # What takes a person stands behind all else, and nowhere but here.
        shown = [line for number, line in enumerate(one.todo) if number < _TODO_SHOWN or line.blocked]
        remarks += [(f"  {line.text}", "cyan") for line in shown]
        if len(one.todo) > len(shown):
            remarks.append((f"  … and {len(one.todo) - len(shown)} more", "cyan"))
    return remarks


def _amiss(one: Overview) -> Iterator[str]:
    """A line for each thing that isn't as it should be: first the Pods, of which all else may come. Nothing twice."""
    found = wrong(one.conditions)
    causes = [condition for condition in found if condition.type in ("PodsScheduled", "PodsStarted")]
    others = [condition for condition in found if condition not in causes]
    alike: dict[tuple[str, str, str], list[str]] = {}
    for each in (*causes, *others):
        if each.type != "Ready" or not _is_told_besides(each, one, len(found) > 1):
            alike.setdefault((each.status, each.reason, each.message), []).append(each.type)
    for (status, reason, message), types in alike.items():
        verb = "is" if len(types) == 1 else "are"
        yield f"{', '.join(types)} {verb} {status} ({reason}){f': {message}' if message else ''}"


def _is_told_besides(ready: Condition, one: Overview, others: bool) -> bool:  # noqa: FBT001
    """Whether the condition Ready only sums up what stands below: what `up` would do, or `others`, which are wrong."""
    return bool(one.todo and not one.busy) or (others and ready.reason != "Blocked")
