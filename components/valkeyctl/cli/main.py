"""The commands, options and exit codes of `valkeyctl`. It needs a kubeconfig, but neither Pulumi nor the stack.

The imports are lazy, so that a command does not wait for the code of the others.
"""

import json
import os
import sys
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, replace
from datetime import timedelta
from pathlib import Path
from typing import Annotated, Any, Literal, cast

import typer
from rich.console import Console
from rich.text import Text

from valkeyctl.backup.names import KEEP_DAYS, LATEST
from valkeyctl.cli.options import (
    NO_REASON,
    AllowDataLoss,
    ConfigFile,
    Context,
    Destination,
    Expiry,
    Instance,
    Json,
    Kubeconfig,
    Namespace,
    OptionalInstance,
    Reason,
    Transport,
    Yes,
    parse_duration,
    parse_life,
    validate_backup,
    validate_name,
    validate_named_backup,
    validate_pattern,
    validate_series,
    validate_stack,
)
from valkeyctl.version import VERSION
lazy from valkeyctl.cli import destination as local
lazy from valkeyctl.cli.backups import (
    backups_with_progress,
    console_output,
    print_backups,
    print_created,
    print_verified,
)
lazy from valkeyctl.cli.collect import FoundInstance, Overview, find_instances, not_found_message, overview, overviews
lazy from valkeyctl.cli.confirmation import confirm
lazy from valkeyctl.cli.connect import kubectl, port_forward_arguments, prompt_arguments, select_pod
lazy from valkeyctl.cli.destination import LocalBackups
lazy from valkeyctl.cli.doctor import Level, diagnose, print_findings
lazy from valkeyctl.cli.download import download_backup
lazy from valkeyctl.cli.history import history_as_json, print_history
lazy from valkeyctl.cli.load.display import print_load
lazy from valkeyctl.cli.load.rebalance import measure, print_proposal, propose
lazy from valkeyctl.cli.load.sample import connections
lazy from valkeyctl.cli.load.stack_config import configured_slots, set_slots
lazy from valkeyctl.cli.load.top import Top
lazy from valkeyctl.cli.logs import InstanceLogs, print_log
lazy from valkeyctl.cli.overrides.end import end_override
lazy from valkeyctl.cli.overrides.hold import start_hold
lazy from valkeyctl.cli.overrides.setting import SettingRequest, set_setting
lazy from valkeyctl.cli.report import Report
lazy from valkeyctl.cli.restore_keys import describe_restored, restore_keys
lazy from valkeyctl.cli.roles.replacement import replace_member
lazy from valkeyctl.cli.roles.session import open_session
lazy from valkeyctl.cli.roles.switchover import SwitchoverOptions, switch_over
lazy from valkeyctl.cli.tables import EXIT_UNKNOWN, as_json, camel_case, exit_code_of, print_overviews
lazy from valkeyctl.cli.upload.files import local_data
lazy from valkeyctl.cli.upload.objects import new_target
lazy from valkeyctl.cli.upload.result import bootstrap_spec, describe_removal, spec_lines
lazy from valkeyctl.cli.upload.transfer import upload
lazy from valkeyctl.dataplane.errors import ValkeyctlError
lazy from valkeyctl.dataplane.model import CLIENT_PORT, DEFAULT_NAMESPACE, MAX_SHARDS
lazy from valkeyctl.kube.api.client import Api, connect
lazy from valkeyctl.kube.labels import CLUSTER
lazy from valkeyctl.operations.steps.backup.commands import Backups, KeySelection, describe_contents

app = typer.Typer(
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    epilog="The pages under docs/ that messages name are in the checkout, and in share/valkey-pulumi of the Python "
    "environment.",
)
backup_app = typer.Typer(no_args_is_help=True, description="Take, inspect, use and delete backups.")
app.add_typer(backup_app, name="backup")
config_app = typer.Typer(no_args_is_help=True, description="Change a server setting for a while.")
app.add_typer(config_app, name="config")
override_app = typer.Typer(no_args_is_help=True, description="End a hold, a setting or the avoidance of a node.")
app.add_typer(override_app, name="override")

_API_RETRY_S = 3.0
_WATCH_INTERVAL_S = 2.0
_AVOID_NODE_FOR = cast("timedelta", "12h")  # Typer parses a default as it does an argument.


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
    """Inspect and back up Valkey instances on Kubernetes."""


@app.command()
def status(
    instance: Annotated[
        str | None, typer.Argument(callback=validate_name, description="Show only the instance with this name.")
    ] = None,
    *,
    namespace: Namespace = None,
    stack: Annotated[
        str | None, typer.Option(callback=validate_stack, description="Show only instances of this Pulumi stack.")
    ] = None,
    watch: Annotated[bool, typer.Option("--watch", "-w", description="Refresh the status until interrupted.")] = False,
    json_output: Json = False,
    exit_code: Annotated[
        bool,
        typer.Option(
            "--exit-code",
            description="Exit with 0 if all instances are Ready or Paused, 1 if any is not, "
            "and 2 if none was found or their state is unknown.",
        ),
    ] = False,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
    transport: Transport = "portForward",
) -> None:
    """Show each instance's phase, members, unhealthy conditions and suggested fixes.

    Exits with 1 if instances cannot be listed, and otherwise 0. With `--exit-code`, the code reflects their health.
    """
    if watch and exit_code:
        raise typer.BadParameter("--watch does not end, so it cannot be combined with --exit-code.")

    def show(api: Api) -> Sequence[Overview]:
        instances = find_instances(api, namespace, instance)
        results = overviews([item for item in instances if stack is None or item.belongs_to(stack)], transport)
        if json_output:
            # While watching, print one document per line, so that a reader can parse them as they arrive.
            typer.echo(json.dumps([as_json(item) for item in results], indent=None if watch else 2))
        else:
            if_empty = "" if results else not_found_message(api, instances, namespace, instance, stack)
            print_overviews(results, if_empty=if_empty, clear=watch)
        return results

    with _exit_on_error(EXIT_UNKNOWN if exit_code else 1):
        api = _connect(kubeconfig, context)
        results = show(api)
    if watch:
        _repeat(lambda: show(api))
    if exit_code:
        raise typer.Exit(exit_code_of(results))


@app.command()
def history(
    instance: Instance,
    *,
    namespace: Namespace = None,
    json_output: Json = False,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
) -> None:
    """List the last 50 failovers and switchovers, and the last 50 updates, restores, overrides and other events."""
    with _exit_on_error():
        found = _find_one(instance, namespace, kubeconfig, context)
    if json_output:
        typer.echo(json.dumps(history_as_json(found.history), indent=2))
    else:
        print_history(found.history, instance)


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
    with _exit_on_error():
        found = _find_one(instance, namespace, kubeconfig, context)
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
    with _exit_on_error():
        found = _find_one(instance, namespace, kubeconfig, context)
        with open_session(found, transport) as session:
            replace_member(session, pod, reason=reason, timeout_s=timeout, yes=yes)


@app.command()
def top(
    instance: Instance,
    *,
    namespace: Namespace = None,
    once: Annotated[
        bool, typer.Option("--once", description="Print once. This is the default outside a terminal.")
    ] = False,
    json_output: Json = False,
    show_arguments: Annotated[
        bool, typer.Option("--show-arguments", description="Show the keys and values of slow commands.")
    ] = False,
    keys: Annotated[
        bool,
        typer.Option(
            "--keys", description="Sample the keys, and print the largest, the hottest and their prefixes once."
        ),
    ] = False,
    duration: Annotated[
        int, typer.Option(parser=parse_duration, metavar="DURATION", description="How long to sample for --keys.")
    ] = cast("int", "3s"),
    context: Context = None,
    kubeconfig: Kubeconfig = None,
    transport: Transport = "portForward",
) -> None:
    """Show the load of each member, the slowest commands, the clients and the busiest slots, until interrupted."""
    refreshes = sys.stdout.isatty() and not (once or json_output or keys)
    with _exit_on_error():
        found = _find_one(instance, namespace, kubeconfig, context)
        with connections(found, transport) as pool:
            samples = Top(found, pool, show_arguments)
            samples.refresh()
            time.sleep(1)
            load = samples.refresh()
            if keys:
                load = replace(load, keys=samples.keys(duration))
            if json_output:
                _print_json(camel_case(asdict(load)))
            else:
                print_load(load, clear=refreshes)
            if refreshes:
                _repeat(lambda: print_load(samples.refresh(), clear=True))


@app.command()
def rebalance(
    instance: Instance,
    *,
    by: Annotated[Literal["memory", "cpu", "keys"], typer.Option(description="What to even out.")] = "memory",
    shards: Annotated[
        int | None, typer.Option(ge=1, le=MAX_SHARDS, description="Plan for this number of shards instead.")
    ] = None,
    duration: Annotated[
        int, typer.Option(parser=parse_duration, metavar="DURATION", description="How long to sample for --by cpu.")
    ] = cast("int", "10s"),
    set_config: Annotated[
        bool, typer.Option("--set-config", description="Write the map to the stack config, with `pulumi config`.")
    ] = False,
    namespace: Namespace = None,
    json_output: Json = False,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
    transport: Transport = "portForward",
) -> None:
    """Propose a `slots` map that evens out a cluster's load. Nothing changes until `pulumi up` applies it."""
    with _exit_on_error():
        found = _find_one(instance, namespace, kubeconfig, context)
        if found.architecture != CLUSTER:
            raise ValkeyctlError(
                f"only a cluster has slots, and the architecture is {found.architecture}",
                where=instance,
                remedy=f"Run `valkeyctl top {instance}` to see its load.",
            )
        if set_config:
            configured_slots(found.stack, instance)  # A wrong folder should fail before the sample.
        with connections(found, transport) as pool:
            if sys.stderr.isatty():
                typer.echo(f"Sampling {instance}{f' for {duration} s' if by == 'cpu' else ''}...", err=True)
            measured = measure(pool, found.discovery(), instance, found.desired.shards, duration if by == "cpu" else 0)
        proposal = propose(measured, instance, by, shards or found.desired.shards)
        if json_output:
            _print_json(camel_case(asdict(proposal)))
        else:
            print_proposal(proposal, instance)
        if proposal.slots and set_config:
            set_slots(found.stack, instance, proposal.slots)
            written = f"`slots` and `shards: {len(proposal.slots)}` in the config of stack {found.stack}"
            typer.echo(f"\nSet {written}. Preview and apply them with `pulumi up`.", err=True)
        elif proposal.slots and not json_output:
            typer.echo("\nPut this into the instance's spec, or pass --set-config. `pulumi up` previews it.", err=True)


@app.command("connect")
def connect_to_member(
    instance: Instance,
    command: Annotated[
        list[str] | None, typer.Argument(description="A Valkey command to run instead of the prompt. Put it after --.")
    ] = None,
    *,
    namespace: Namespace = None,
    shard: Annotated[int, typer.Option(ge=0, description="Connect to the primary of this shard of a cluster.")] = 0,
    pod: Annotated[str | None, typer.Option(description="Connect to this member instead of the primary.")] = None,
    port_forward: Annotated[
        bool, typer.Option("--port-forward", description="Forward a local port to the server, for local tools.")
    ] = False,
    local_port: Annotated[
        int, typer.Option(ge=0, le=65535, description="The local port for --port-forward. 0 selects a free one.")
    ] = CLIENT_PORT,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
    transport: Transport = "portForward",
) -> None:
    """Open an authenticated valkey-cli prompt on the current primary, or forward a local port to it. Needs kubectl."""
    if port_forward and command:
        raise typer.BadParameter("--port-forward cannot be combined with a command.")
    with _exit_on_error():
        found = _find_one(instance, namespace, kubeconfig, context)
        program = kubectl(found.namespace, kubeconfig, context)
        target = select_pod(overview(found, transport), shard=shard, pod=pod)
    if port_forward:
        typer.echo(f"Forwarding to Pod {target}. The port does not follow a failover.", err=True)
        arguments = port_forward_arguments(target, local_port, found.desired.port)
    else:
        arguments = prompt_arguments(target, command or (), terminal=sys.stdin.isatty() and sys.stdout.isatty())
    # As a child process, kubectl would keep the port open after a SIGTERM to this one.
    os.execv(program[0], [*program, *arguments])  # noqa: S606


@app.command()
def logs(
    instance: Instance,
    *,
    namespace: Namespace = None,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", description="Keep printing new lines, also of new Pods.")
    ] = False,
    container: Annotated[
        list[str] | None,
        typer.Option("--container", "-c", description="Show only this container, such as server or agent. Repeatable."),
    ] = None,
    since: Annotated[
        int | None,
        typer.Option(parser=parse_duration, metavar="DURATION", description="Skip lines older than, say, 5m."),
    ] = None,
    tail: Annotated[
        int | None, typer.Option(ge=0, description="Show at most this many lines of each container.")
    ] = None,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
) -> None:
    """Print the logs of all servers, agents and Sentinels of an instance, merged by time."""
    query = {name: value for name, value in (("sinceSeconds", since), ("tailLines", tail)) if value is not None}
    with _exit_on_error():
        found = _find_one(instance, namespace, kubeconfig, context)
        source = InstanceLogs(found.api, found.namespace, instance, container or ())
        if not follow and not source.containers():
            named = f" named {' or '.join(container)}" if container else ""
            raise ValkeyctlError(
                f"no container{named} has started",
                where=instance,
                remedy=f"Run `valkeyctl status {instance}` to see the state of the Pods.",
            )
        print_log(source.follow(query) if follow else source.merged(query))


@app.command()
def doctor(
    *,
    namespace: Annotated[
        str, typer.Option("--namespace", "-n", callback=validate_name, description="The namespace of the instances.")
    ] = DEFAULT_NAMESPACE,
    storage_class: Annotated[
        str, typer.Option(description="The StorageClass to check. Default: the default class.")
    ] = "",
    context: Context = None,
    kubeconfig: Kubeconfig = None,
) -> None:
    """Check the kubeconfig, version, RBAC, StorageClass, quotas and CRDs before a first `pulumi up`.

    Changes nothing. Exits with 1 if a check reports an error.
    """
    with _exit_on_error():
        findings = list(diagnose(_connect(kubeconfig, context), namespace, storage_class))
    print_findings(findings)
    raise typer.Exit(int(any(finding.level is Level.ERROR for finding in findings)))


@app.command()
def report(
    instance: Instance,
    *,
    namespace: Namespace = None,
    output: Annotated[
        Path | None, typer.Option("--output", "-o", description="The archive. Default: INSTANCE-report-TIME.tar.gz.")
    ] = None,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
    transport: Transport = "portForward",
) -> None:
    """Write an archive for a bug report: status, Kubernetes objects, logs and INFO, without Secrets or data."""
    path = output or Path(f"{instance}-report-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}.tar.gz")
    with _exit_on_error():
        result = Report(_find_one(instance, namespace, kubeconfig, context), transport)
        result.collect()
        try:
            result.write(path)
        except OSError as error:
            raise ValkeyctlError(
                f"cannot write {path}", cause=str(error.strerror), remedy="Pass another `--output`."
            ) from error
    for problem in result.problems:
        typer.echo(f"warning: {problem}", err=True)
    typer.echo(f"Wrote {path}. It contains names, addresses and logs, so review it before you share it.")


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
    with _exit_on_error():
        start_hold(_find_one(instance, namespace, kubeconfig, context), duration, reason, yes=yes)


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
    with _exit_on_error():
        set_setting(_find_one(instance, namespace, kubeconfig, context), request, transport)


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
    with _exit_on_error():
        found = _find_one(instance, namespace, kubeconfig, context)
        end_override(found, name, transport, allow_data_loss=allow_data_loss, yes=yes)


@backup_app.command("create")
def create_backup(
    instance: Instance,
    *,
    adopt: Annotated[
        str | None,
        typer.Option(
            metavar="SERIES",
            callback=validate_series,
            description="Continue the series of an instance that is permanently gone. "
            "Retention then deletes its backups too.",
        ),
    ] = None,
    keep_for: Annotated[
        int | None,
        typer.Option(
            parser=parse_life,
            metavar="DURATION",
            description=f"How long to keep the backup at least, such as 12h or 90d. Default: {KEEP_DAYS}d, or "
            "`retention.maxAgeDays` if that is less.",
        ),
    ] = None,
    namespace: Namespace = None,
    json_output: Json = False,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
) -> None:
    """Take a backup now and wait for it. It has a life of its own, and expires no scheduled backup."""
    with _exit_on_error():
        found = _find_one(instance, namespace, kubeconfig, context)
        if found.desired.paused:
            raise ValkeyctlError(
                "cannot back up a paused instance", where=instance, remedy="Remove `paused`, and run `pulumi up`."
            )
        with backups_with_progress(found.api, found.namespace, instance) as backups:
            result = backups.create(adopt, keep_for)
    (_print_json if json_output else print_created)(result)


@backup_app.command("list")
def list_backups(
    instance: OptionalInstance = None,
    *,
    config_file: ConfigFile = None,
    destination: Destination = None,
    namespace: Namespace = None,
    json_output: Json = False,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
) -> None:
    """List the complete backups in the instance's destination, oldest first."""
    with (
        _exit_on_error(),
        _stored_backups(
            instance, namespace, config_file, destination, kubeconfig=kubeconfig, context=context
        ) as backups,
    ):
        result = backups.list()
    (_print_json if json_output else print_backups)(result)


@backup_app.command("verify")
def verify_backup(
    instance: OptionalInstance = None,
    name: Annotated[str, typer.Argument(callback=validate_backup, description="The name of the backup.")] = LATEST,
    *,
    config_file: ConfigFile = None,
    destination: Destination = None,
    namespace: Namespace = None,
    json_output: Json = False,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
) -> None:
    """Check a backup's checksums, and load its files into a scratch server. Exits with 1 if that fails."""
    if destination and instance and name == LATEST:  # The only argument is the name of the backup.
        name = instance
        instance = None
    with (
        _exit_on_error(),
        _stored_backups(
            instance, namespace, config_file, destination, kubeconfig=kubeconfig, context=context
        ) as backups,
    ):
        result = backups.verify(name)
    (_print_json if json_output else print_verified)(result)


@backup_app.command("download")
def download(
    instance: OptionalInstance = None,
    name: Annotated[str, typer.Argument(callback=validate_backup, description="The name of the backup.")] = LATEST,
    *,
    to: Annotated[Path, typer.Option(metavar="FOLDER", description="The folder that gets the backup's directory.")],
    config_file: ConfigFile = None,
    destination: Destination = None,
    namespace: Namespace = None,
    json_output: Json = False,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
) -> None:
    """Copy a backup's manifest and RDB files to this machine, and check their checksums."""
    if destination and instance and name == LATEST:  # The only argument is the name of the backup.
        name = instance
        instance = None
    with (
        _exit_on_error(),
        _stored_backups(
            instance, namespace, config_file, destination, kubeconfig=kubeconfig, context=context
        ) as backups,
    ):
        try:
            result = download_backup(backups, name, to)
        except KeyboardInterrupt:  # Unlike the Jobs of the other commands, this one does not continue.
            raise typer.Abort from None
    if json_output:
        _print_json(camel_case(asdict(result)))
    else:
        contents = describe_contents(result.keys, sum(file.size_bytes for file in result.files))
        typer.echo(f"Downloaded backup {result.backup} of {result.creator} to {result.directory}: {contents}.")


@backup_app.command("upload")
def upload_backup(
    path: Annotated[Path, typer.Argument(description="An RDB file, which may be compressed, or a backup's folder.")],
    *,
    namespace: Annotated[
        str,
        typer.Option(
            "--namespace",
            "-n",
            callback=validate_name,
            description="The instance's namespace. It is created if missing.",
        ),
    ] = DEFAULT_NAMESPACE,
    storage_class: Annotated[
        str | None, typer.Option(description="The PVC's class. Default: the default class.")
    ] = None,
    size: Annotated[str | None, typer.Option(description="The PVC's size. Default: enough for the files.")] = None,
    image: Annotated[str | None, typer.Option(description="An image with Python. Default: the agent's.")] = None,
    yes: Yes = False,
    json_output: Json = False,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
) -> None:
    """Copy an RDB file or a downloaded backup to a new PVC, and print the `bootstrap` key that restores it."""
    with _exit_on_error(), ExitStack() as cleanup:
        with console_output() as output:
            data = cleanup.enter_context(local_data(path, output))
        target = new_target(data, namespace, size=size, storage_class=storage_class, image=image)
        api = _connect(kubeconfig, context)
        claim = f"the new PVC {target.name} ({target.storage}) in namespace {namespace}"
        confirm(f"This copies {data} to {claim}, in {api.target.origin}.", yes=yes)
        with console_output() as output:
            is_new_namespace = upload(api, data, target, output)
    typer.echo("Uploaded and verified. Add this to the instance's spec:", err=True)
    if json_output:
        _print_json(bootstrap_spec(data, target))
    else:
        typer.echo(spec_lines(data, target))
    typer.echo(describe_removal(target, kubeconfig, context, is_new_namespace=is_new_namespace), err=True)


@backup_app.command("restore-keys")
def restore_keys_of_backup(
    instance: Instance,
    name: Annotated[str, typer.Argument(callback=validate_backup, description="The name of the backup.")] = LATEST,
    *,
    match: Annotated[
        str,
        typer.Option(metavar="PATTERN", callback=validate_pattern, description="The keys, as for SCAN: 'shop:*'."),
    ],
    overwrite: Annotated[bool, typer.Option("--overwrite", description="Also replace the keys that exist.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", description="Only count the keys.")] = False,
    yes: Yes = False,
    namespace: Namespace = None,
    json_output: Json = False,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
) -> None:
    """Restore the missing keys that match a pattern into the running instance, with their TTLs."""
    with _exit_on_error():
        found = _find_one(instance, namespace, kubeconfig, context)
        result = restore_keys(found, KeySelection(name, os.fsencode(match), overwrite), dry_run=dry_run, yes=yes)
    if json_output:
        _print_json(result)
    else:
        typer.echo(describe_restored(result))


@backup_app.command("release")
def release_backup(
    instance: Instance,
    name: Annotated[str, typer.Argument(callback=validate_backup, description="The name of the held backup.")],
    *,
    namespace: Namespace = None,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
) -> None:
    """Accept a drop in size: let retention delete the backup before it, and let `latest` select those after it."""
    with _exit_on_error():
        found = _find_one(instance, namespace, kubeconfig, context)
        with backups_with_progress(found.api, found.namespace, instance) as backups:
            backups.release(name)
    typer.echo(f"Released backup {name}. Retention applies to it from the next backup on.")


@backup_app.command("delete")
def delete_backup(
    instance: Instance,
    name: Annotated[str, typer.Argument(callback=validate_named_backup, description="The name of the backup.")],
    *,
    yes: Yes = False,
    namespace: Namespace = None,
    context: Context = None,
    kubeconfig: Kubeconfig = None,
) -> None:
    """Delete one of the instance's backups, unless it is held or the only one."""
    with _exit_on_error():
        found = _find_one(instance, namespace, kubeconfig, context)
        confirm(f"Backup {name} of {found.namespace}/{instance} will be deleted permanently.", yes=yes)
        with backups_with_progress(found.api, found.namespace, instance) as backups:
            result = backups.delete(name)
    typer.echo(f"Deleted backup {name}: {describe_contents(result['keys'], result['sizeBytes'])}.")


@contextmanager
def _stored_backups(
    instance: str | None,
    namespace: str | None,
    config_file: Path | None,
    destination: str | None,
    *,
    kubeconfig: str | None,
    context: str | None,
) -> Generator[Backups | LocalBackups]:
    """Yield the backups that the options select. If the instance is gone, the only stack that declares it is used."""
    if bool(instance) == bool(destination) or (destination and config_file):
        raise typer.BadParameter("pass either an instance, optionally with --config-file, or --destination.")
    if instance and config_file is None:
        try:
            found = _find_one(instance, namespace, kubeconfig, context)
        except ValkeyctlError as error:
            stacks = local.find_in_stacks(instance, namespace)
            if len(stacks) != 1:
                error.remedy += (
                    " For a lost instance, pass `--config-file stacks/Pulumi.<stack>.yaml` or `--destination`."
                )
                raise
            config_file = stacks[0].file
            typer.echo(f"{error.what.rstrip('.')}. Using the destination in {config_file}.", err=True)
        else:
            with backups_with_progress(found.api, found.namespace, instance) as backups:
                yield backups
            return
    with console_output() as output, ExitStack() as cleanup:
        if instance and config_file:
            configured = local.ConfiguredInstance.read(config_file, instance)
            storage = local.open_configured(configured, kubeconfig, context, cleanup, output)
            yield LocalBackups(storage, output, configured.creator)
        else:
            yield LocalBackups(local.open_destination(destination or ""), output)


def _print_json(result: Mapping[str, Any]) -> None:
    typer.echo(json.dumps(result, indent=2))


def _connect(kubeconfig: str | None, context: str | None) -> Api:
    # Retry reads, because an overloaded API server rejects some requests, as it may during an incident.
    return connect(kubeconfig, context).with_retries(_API_RETRY_S)


def _find_one(instance: str, namespace: str | None, kubeconfig: str | None, context: str | None) -> FoundInstance:
    """Return the only instance with this name. Raises ValkeyctlError if there is none, or more than one."""
    api = _connect(kubeconfig, context)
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
def _exit_on_error(code: int = 1) -> Generator[None]:
    try:
        yield
    except ValkeyctlError as error:
        _print_error(error)
        raise typer.Exit(code) from None


def _repeat(action: Callable[[], object]) -> None:
    """Run `action` periodically until the user interrupts it. Errors are printed, because they may be temporary."""
    while True:
        time.sleep(_WATCH_INTERVAL_S)
        try:
            action()
        except ValkeyctlError as error:
            _print_error(error)
