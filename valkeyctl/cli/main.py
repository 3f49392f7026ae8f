"""Commands, JSON output and exit codes of `python -m valkeyctl`. Needs only a kubeconfig."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import Annotated, Any, Literal, cast

import typer
from rich.console import Console
from rich.text import Text

from valkeyctl.cli.collect import FoundInstance, Overview, find_instances, overviews
from valkeyctl.cli.tables import print_overviews
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.view import Phase
from valkeyctl.kube.client import Api, connect, path_of

app = typer.Typer(no_args_is_help=True, add_completion=False, pretty_exceptions_enable=False)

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
        print_overviews(results, if_empty=_not_found_message(api, instances, namespace, instance, stack))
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
