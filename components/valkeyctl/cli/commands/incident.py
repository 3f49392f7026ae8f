"""The commands that change an instance during an incident."""

from datetime import timedelta
from typing import Annotated, cast

import typer

from valkeyctl.cli.commands.common import exit_on_error, find_one
from valkeyctl.cli.options import (
    NO_REASON,
    AllowDataLoss,
    Context,
    Expiry,
    Instance,
    Kubeconfig,
    Namespace,
    Reason,
    Transport,
    Yes,
    parse_duration,
)
lazy from valkeyctl.cli.overrides.end import end_override
lazy from valkeyctl.cli.overrides.hold import start_hold
lazy from valkeyctl.cli.overrides.setting import SettingRequest, set_setting
lazy from valkeyctl.cli.roles.replacement import replace_member
lazy from valkeyctl.cli.roles.session import open_session
lazy from valkeyctl.cli.roles.switchover import SwitchoverOptions, switch_over

app = typer.Typer()
config_app = typer.Typer(no_args_is_help=True, description="Change a server setting for a while.")
app.add_typer(config_app, name="config")
override_app = typer.Typer(no_args_is_help=True, description="End a hold, a setting or the avoidance of a node.")
app.add_typer(override_app, name="override")

_AVOID_NODE_FOR = cast("timedelta", "12h")  # Typer parses a default as it does an argument.


@app.command()
def switchover(
    instance: Instance,
    *,
    to: Annotated[str | None, typer.Option(metavar="POD", description="Promote this replica.")] = None,
    off_node: Annotated[
        str | None, typer.Option(metavar="NODE", description="Move all primaries off this node, and keep them off.")
    ] = None,
    shard: Annotated[int | None, typer.Option(ge=0, description="Promote the best replica of this shard.")] = None,
    duration: Expiry = _AVOID_NODE_FOR,
    reason: Reason = NO_REASON,
    yes: Yes = False,
    namespace: Namespace = None,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
    transport: Transport = "portForward",
) -> None:
    """Move a primary to another Pod, or off a Kubernetes node, without losing a write."""
    if sum(option is not None for option in (to, off_node, shard)) > 1:
        raise typer.BadParameter("pass only one of --to, --off-node and --shard.")
    options = SwitchoverOptions(to, off_node, shard, duration, reason, yes)
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        with open_session(found, transport) as session:
            switch_over(session, options)


@app.command("replace")
def replace_pod(
    instance: Instance,
    pod: Annotated[str, typer.Argument(description="The Pod of the member.")],
    *,
    reason: Reason = NO_REASON,
    timeout: Annotated[
        int, typer.Option(parser=parse_duration, metavar="DURATION", description="How long to wait for the new Pod.")
    ] = cast("int", "10m"),
    yes: Yes = False,
    namespace: Namespace = None,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
    transport: Transport = "portForward",
) -> None:
    """Replace a member's Pod and volume with empty ones that copy the primary. Refuses the last good copy."""
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        with open_session(found, transport) as session:
            replace_member(session, pod, reason=reason, timeout_s=timeout, yes=yes)


@app.command()
def hold(
    instance: Instance,
    *,
    duration: Expiry,
    reason: Reason = NO_REASON,
    yes: Yes = False,
    namespace: Namespace = None,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
) -> None:
    """Stop the agents' repairs and reverts for a while. Failover and the other protections of data stay on."""
    with exit_on_error():
        start_hold(find_one(instance, namespace, kubeconfig, context), duration, reason, yes=yes)


@config_app.command("set")
def set_config(
    instance: Instance,
    name: Annotated[str, typer.Argument(description="A directive that CONFIG SET accepts, such as maxmemory.")],
    value: Annotated[str, typer.Argument(description="Its value. Put a negative one last, after --.")],
    *,
    duration: Expiry,
    reason: Reason = NO_REASON,
    allow_data_loss: AllowDataLoss = False,
    yes: Yes = False,
    namespace: Namespace = None,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
    transport: Transport = "portForward",
) -> None:
    """Give all members another value of a setting for a while, with the checks of a preview."""
    request = SettingRequest(
        name=name, value=value, duration=duration, reason=reason, allow_data_loss=allow_data_loss, yes=yes
    )
    with exit_on_error():
        set_setting(find_one(instance, namespace, kubeconfig, context), request, transport)


@override_app.command("end")
def end(
    instance: Instance,
    name: Annotated[str, typer.Argument(description="hold, the name of a setting, or node/NAME.")],
    *,
    allow_data_loss: AllowDataLoss = False,
    yes: Yes = False,
    namespace: Namespace = None,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
    transport: Transport = "portForward",
) -> None:
    """End an override now. `status` lists the overrides."""
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        end_override(found, name, transport, allow_data_loss=allow_data_loss, yes=yes)
