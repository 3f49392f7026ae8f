"""The commands that inspect an instance or a Kubernetes cluster."""

import json
import os
import sys
import time
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Annotated, Literal, cast

import typer

from valkeyctl.cli.commands.common import connect_api, exit_on_error, find_one, print_json, repeat
from valkeyctl.cli.options import (
    Context,
    Instance,
    Json,
    Kubeconfig,
    Namespace,
    Transport,
    parse_duration,
    validate_name,
    validate_stack,
)
lazy from valkeyctl.cli.collect import Overview, overviews
lazy from valkeyctl.cli.connect import kubectl, port_forward_arguments, prompt_arguments, select_pod
lazy from valkeyctl.cli.doctor import Level, diagnose, print_findings
lazy from valkeyctl.cli.load.display import print_load
lazy from valkeyctl.cli.load.rebalance import measure, print_proposal, propose
lazy from valkeyctl.cli.load.sample import connections
lazy from valkeyctl.cli.load.stack_config import configured_slots, set_slots
lazy from valkeyctl.cli.load.top import Top
lazy from valkeyctl.cli.logs import InstanceLogs, print_log
lazy from valkeyctl.cli.lookup import find_instances, not_found_message
lazy from valkeyctl.cli.report import Report
lazy from valkeyctl.cli.roles.history import history_as_json, print_history
lazy from valkeyctl.cli.tables import EXIT_UNKNOWN, as_json, camel_case, exit_code_of, print_overviews
lazy from valkeyctl.dataplane.errors import ValkeyctlError
lazy from valkeyctl.dataplane.model import CLIENT_PORT, DEFAULT_NAMESPACE, MAX_SHARDS
lazy from valkeyctl.kube.api.client import Api
lazy from valkeyctl.kube.labels import CLUSTER

app = typer.Typer()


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

    with exit_on_error(EXIT_UNKNOWN if exit_code else 1):
        api = connect_api(kubeconfig, context)
        results = show(api)
    if watch:
        repeat(lambda: show(api))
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
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
    if json_output:
        typer.echo(json.dumps(history_as_json(found.history), indent=2))
    else:
        print_history(found.history, instance)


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
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        with connections(found, transport) as pool:
            samples = Top(found, pool, show_arguments)
            samples.refresh()
            time.sleep(1)
            load = samples.refresh()
            if keys:
                load = replace(load, keys=samples.keys(duration))
            if json_output:
                print_json(camel_case(asdict(load)))
            else:
                print_load(load, clear=refreshes)
            if refreshes:
                repeat(lambda: print_load(samples.refresh(), clear=True))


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
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        if found.architecture != CLUSTER:
            raise ValkeyctlError(
                f"only a cluster has slots, and the architecture is {found.architecture}",
                where=instance,
                remedy=f"Run `{found.command('top')}` to see its load.",
            )
        if set_config:
            configured_slots(found.stack, instance)  # A wrong folder should fail before the sample.
        with connections(found, transport) as pool:
            if sys.stderr.isatty():
                typer.echo(f"Sampling {instance}{f' for {duration} s' if by == 'cpu' else ''}...", err=True)
            measured = measure(pool, found, duration if by == "cpu" else 0)
        proposal = propose(measured, found.namespace, instance, by, shards or found.desired.shards)
        if json_output:
            print_json(camel_case(asdict(proposal)))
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
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        program = kubectl(found.namespace, kubeconfig, context)
        target = select_pod(found, transport, shard=shard, pod=pod)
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
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        source = InstanceLogs(found.api, found.namespace, instance, container or ())
        if not follow and not source.containers():
            named = f" named {' or '.join(container)}" if container else ""
            raise ValkeyctlError(
                f"no container{named} has started",
                where=instance,
                remedy=f"Run `{found.command('status')}` to see the state of the Pods.",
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
    with exit_on_error():
        findings = list(diagnose(connect_api(kubeconfig, context), namespace, storage_class))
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
    with exit_on_error():
        result = Report(find_one(instance, namespace, kubeconfig, context), transport)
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
