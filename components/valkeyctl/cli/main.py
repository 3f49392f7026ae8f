"""The `valkeyctl` command. It needs a kubeconfig, but neither Pulumi nor the stack."""

from typing import Annotated

import typer

from valkeyctl.cli.commands import backup, incident, inspection
from valkeyctl.version import VERSION

app = typer.Typer(
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    epilog="The pages under docs/ that messages name are in the checkout, and in share/valkey-pulumi of the Python "
    "environment.",
)
app.add_typer(inspection.app)
app.add_typer(incident.app)
app.add_typer(backup.app, name="backup")


def _print_version(requested: bool) -> None:  # noqa: FBT001 - the signature of a Typer callback
    if requested:
        typer.echo(f"valkeyctl {VERSION}")
        raise typer.Exit


@app.callback()
def main(
    *,
    _version: Annotated[
        bool, typer.Option("--version", callback=_print_version, description="Print the version.")
    ] = False,
) -> None:
    """Inspect, repair and back up Valkey instances on Kubernetes. In an incident, see docs/how-to/on-call.md."""
