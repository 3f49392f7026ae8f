"""The `valkeyctl` command. It needs a kubeconfig, but neither Pulumi nor the stack."""

import click

from valkeyctl.cli.commands import backup, incident, inspection
from valkeyctl.cli.commands.common import CommandGroup
from valkeyctl.version import VERSION


@click.group(
    cls=CommandGroup,
    context_settings={"max_content_width": 120},
    epilog="The pages under docs/ that messages name are in the checkout, and in share/valkey-pulumi of the Python "
    "environment.",
)
@click.version_option(VERSION, message="valkeyctl %(version)s", help="Print the version.")
def app() -> None:
    """Inspect, repair and back up Valkey instances on Kubernetes. In an incident, see docs/how-to/on-call.md."""


for command in (
    *inspection.app.commands.values(),
    *incident.app.commands.values(),
    incident.config_app,
    incident.override_app,
    backup.app,
):
    app.add_command(command)
