"""What the commands share: the connection, the lookup of an instance, and the output of help, results and errors."""

import json
import time
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from typing import Any, override

import click
lazy from rich.console import Console
lazy from rich.text import Text

lazy from valkeyctl.cli.lookup import FoundInstance, find_instances, not_found_message
lazy from valkeyctl.dataplane.errors import ValkeyctlError
lazy from valkeyctl.kube.api.client import Api, connect

_API_RETRY_S = 3.0
_WATCH_INTERVAL_S = 2.0
_EXIT_INTERRUPTED = 130


class CommandGroup(click.Group):
    """A group whose help lists the commands in the order of their definition, each with its whole summary."""

    @override
    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.commands)

    @override
    def add_command(self, cmd: click.Command, name: str | None = None) -> None:
        cmd.short_help = (cmd.help or "").partition("\n")[0]
        super().add_command(cmd, name)

    @override
    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except KeyboardInterrupt:  # Click would exit with 1, which `status --exit-code` uses for an unhealthy instance.
            raise SystemExit(_EXIT_INTERRUPTED) from None


def print_json(result: Mapping[str, Any]) -> None:
    click.echo(json.dumps(result, indent=2))


def connect_api(kubeconfig: str | None, context: str | None) -> Api:
    # Retry reads, because an overloaded API server rejects some requests, as it may during an incident.
    return connect(kubeconfig, context).with_retries(_API_RETRY_S)


def find_one(instance: str, namespace: str | None, kubeconfig: str | None, context: str | None) -> FoundInstance:
    """Return the only instance with this name. Raises ValkeyctlError if there is none, or more than one."""
    api = connect_api(kubeconfig, context)
    found = find_instances(api, namespace, instance)
    if not found:
        raise ValkeyctlError(
            not_found_message(api, (), namespace, instance, None), remedy="List the instances with `valkeyctl status`."
        )
    if len(found) > 1:
        raise ValkeyctlError(
            f"instance {instance} exists in several namespaces: {', '.join(item.namespace for item in found)}",
            remedy="Select one with `--namespace`.",
        )
    return found[0]


def _print_error(error: ValkeyctlError) -> None:
    Console(stderr=True, soft_wrap=True).print(Text(f"error: {error.render()}", style="red"))


@contextmanager
def exit_on_error(code: int = 1) -> Generator[None]:
    try:
        yield
    except ValkeyctlError as error:
        _print_error(error)
        raise SystemExit(code) from None


def repeat(action: Callable[[], object]) -> None:
    """Run `action` periodically until the user interrupts it. Errors are printed, because they may be temporary."""
    while True:
        time.sleep(_WATCH_INTERVAL_S)
        try:
            action()
        except ValkeyctlError as error:
            _print_error(error)
