"""The commands that change an instance during an incident."""

from datetime import timedelta

import click

from valkeyctl.cli import options
from valkeyctl.cli.commands.common import CommandGroup, exit_on_error, find_one
lazy from valkeyctl.cli.overrides.end import end_override
lazy from valkeyctl.cli.overrides.hold import start_hold
lazy from valkeyctl.cli.overrides.setting import SettingRequest, set_setting
lazy from valkeyctl.cli.roles.replacement import replace_member
lazy from valkeyctl.cli.roles.session import open_session
lazy from valkeyctl.cli.roles.switchover import SwitchoverOptions, switch_over

app = click.Group()
config_app = CommandGroup("config", help="Change a server setting for a while.")
override_app = CommandGroup("override", help="End a hold, a setting or the avoidance of a node.")


@app.command()
@options.instance
@click.option("--to", metavar="POD", help="Promote this replica.")
@click.option("--off-node", metavar="NODE", help="Move all primaries off this node, and keep them off.")
@click.option("--shard", type=click.IntRange(0), help="Promote the best replica of this shard.")
@options.expiry(default="12h", show_default=True)
@options.reason
@options.yes
@options.namespace
@options.context
@options.kubeconfig
@options.transport
def switchover(
    *,
    instance: str,
    to: str | None,
    off_node: str | None,
    shard: int | None,
    duration: timedelta,
    reason: str,
    yes: bool,
    namespace: str | None,
    context: str | None,
    kubeconfig: str | None,
    transport: str,
) -> None:
    """Move a primary to another Pod, or off a Kubernetes node, without losing a write."""
    if sum(option is not None for option in (to, off_node, shard)) > 1:
        raise click.UsageError("Pass only one of --to, --off-node and --shard.")
    request = SwitchoverOptions(to, off_node, shard, duration, reason, yes)
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        with open_session(found, transport) as session:
            switch_over(session, request)


@app.command("replace")
@options.instance
@click.argument("pod", help="The Pod of the member.")
@options.reason
@click.option(
    "--timeout",
    type=options.parse_duration,
    metavar="DURATION",
    default="10m",
    show_default=True,
    help="How long to wait for the new Pod.",
)
@options.yes
@options.namespace
@options.context
@options.kubeconfig
@options.transport
def replace_pod(
    *,
    instance: str,
    pod: str,
    reason: str,
    timeout: int,
    yes: bool,
    namespace: str | None,
    context: str | None,
    kubeconfig: str | None,
    transport: str,
) -> None:
    """Replace a member's Pod and volume with empty ones that copy the primary. Refuses the last good copy."""
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        with open_session(found, transport) as session:
            replace_member(session, pod, reason=reason, timeout_s=timeout, yes=yes)


@app.command()
@options.instance
@options.expiry(required=True)
@options.reason
@options.yes
@options.namespace
@options.context
@options.kubeconfig
def hold(
    *,
    instance: str,
    duration: timedelta,
    reason: str,
    yes: bool,
    namespace: str | None,
    context: str | None,
    kubeconfig: str | None,
) -> None:
    """Stop the agents' repairs and reverts for a while. Failover and the other protections of data stay on."""
    with exit_on_error():
        start_hold(find_one(instance, namespace, kubeconfig, context), duration, reason, yes=yes)


@config_app.command("set")
@options.instance
@click.argument("name", help="A directive that CONFIG SET accepts, such as maxmemory.")
@click.argument("value", help="Its value. Put a negative one last, after --.")
@options.expiry(required=True)
@options.reason
@options.allow_data_loss
@options.yes
@options.namespace
@options.context
@options.kubeconfig
@options.transport
def set_config(
    *,
    instance: str,
    name: str,
    value: str,
    duration: timedelta,
    reason: str,
    allow_data_loss: bool,
    yes: bool,
    namespace: str | None,
    context: str | None,
    kubeconfig: str | None,
    transport: str,
) -> None:
    """Give all members another value of a setting for a while, with the checks of a preview."""
    request = SettingRequest(
        name=name, value=value, duration=duration, reason=reason, allow_data_loss=allow_data_loss, yes=yes
    )
    with exit_on_error():
        set_setting(find_one(instance, namespace, kubeconfig, context), request, transport)


@override_app.command("end")
@options.instance
@click.argument("name", help="hold, the name of a setting, or node/NAME.")
@options.allow_data_loss
@options.yes
@options.namespace
@options.context
@options.kubeconfig
@options.transport
def end(
    *,
    instance: str,
    name: str,
    allow_data_loss: bool,
    yes: bool,
    namespace: str | None,
    context: str | None,
    kubeconfig: str | None,
    transport: str,
) -> None:
    """End an override now. `status` lists the overrides."""
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        end_override(found, name, transport, allow_data_loss=allow_data_loss, yes=yes)
