"""The commands that inspect an instance or a Kubernetes cluster."""

import json
import os
import sys
import time
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Literal

import click

from valkeyctl.cli import options
from valkeyctl.cli.commands.common import connect_api, exit_on_error, find_one, print_json, repeat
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

app = click.Group()


@app.command()
@click.argument("instance", type=options.validate_name, required=False, help="Show only the instance with this name.")
@options.namespace
@click.option("--stack", type=options.validate_stack, metavar="STACK", help="Show only instances of this Pulumi stack.")
@click.option("--watch", "-w", is_flag=True, help="Refresh the status until interrupted.")
@options.json_output
@click.option(
    "--exit-code",
    is_flag=True,
    help="Exit with 0 if all instances are Ready or Paused, 1 if any is not, "
    "and 2 if none was found or their state is unknown.",
)
@options.context
@options.kubeconfig
@options.transport
def status(
    *,
    instance: str | None,
    namespace: str | None,
    stack: str | None,
    watch: bool,
    json_output: bool,
    exit_code: bool,
    context: str | None,
    kubeconfig: str | None,
    transport: str,
) -> None:
    """Show each instance's phase, members, unhealthy conditions and suggested fixes.

    Exits with 1 if instances cannot be listed, and otherwise 0. With `--exit-code`, the code reflects their health.
    """
    if watch and exit_code:
        raise click.UsageError("--watch does not end, so it cannot be combined with --exit-code.")

    def show(api: Api) -> Sequence[Overview]:
        instances = find_instances(api, namespace, instance)
        results = overviews([item for item in instances if stack is None or item.belongs_to(stack)], transport)
        if json_output:
            # While watching, print one document per line, so that a reader can parse them as they arrive.
            click.echo(json.dumps([as_json(item) for item in results], indent=None if watch else 2))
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
        raise SystemExit(exit_code_of(results))


@app.command()
@options.instance
@options.namespace
@options.json_output
@options.context
@options.kubeconfig
def history(
    *, instance: str, namespace: str | None, json_output: bool, context: str | None, kubeconfig: str | None
) -> None:
    """List the last 50 failovers and switchovers, and the last 50 updates, restores, overrides and other events."""
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
    if json_output:
        click.echo(json.dumps(history_as_json(found.history), indent=2))
    else:
        print_history(found.history, instance)


@app.command()
@options.instance
@options.namespace
@click.option("--once", is_flag=True, help="Print once. This is the default outside a terminal.")
@options.json_output
@click.option("--show-arguments", is_flag=True, help="Show the keys and values of slow commands.")
@click.option(
    "--keys", is_flag=True, help="Sample the keys, and print the largest, the hottest and their prefixes once."
)
@click.option(
    "--duration",
    type=options.parse_duration,
    metavar="DURATION",
    default="3s",
    show_default=True,
    help="How long to sample for --keys.",
)
@options.context
@options.kubeconfig
@options.transport
def top(
    *,
    instance: str,
    namespace: str | None,
    once: bool,
    json_output: bool,
    show_arguments: bool,
    keys: bool,
    duration: int,
    context: str | None,
    kubeconfig: str | None,
    transport: str,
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
@options.instance
@click.option(
    "--by", type=click.Choice(["memory", "cpu", "keys"]), default="memory", show_default=True, help="What to even out."
)
@click.option("--shards", type=click.IntRange(1, MAX_SHARDS), help="Plan for this number of shards instead.")
@click.option(
    "--duration",
    type=options.parse_duration,
    metavar="DURATION",
    default="10s",
    show_default=True,
    help="How long to sample for --by cpu.",
)
@click.option("--set-config", is_flag=True, help="Write the map to the stack config, with `pulumi config`.")
@options.namespace
@options.json_output
@options.context
@options.kubeconfig
@options.transport
def rebalance(
    *,
    instance: str,
    by: Literal["memory", "cpu", "keys"],
    shards: int | None,
    duration: int,
    set_config: bool,
    namespace: str | None,
    json_output: bool,
    context: str | None,
    kubeconfig: str | None,
    transport: str,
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
                click.echo(f"Sampling {instance}{f' for {duration} s' if by == 'cpu' else ''}...", err=True)
            measured = measure(pool, found, duration if by == "cpu" else 0)
        proposal = propose(measured, found.namespace, instance, by, shards or found.desired.shards)
        if json_output:
            print_json(camel_case(asdict(proposal)))
        else:
            print_proposal(proposal, instance)
        if proposal.slots and set_config:
            set_slots(found.stack, instance, proposal.slots)
            written = f"`slots` and `shards: {len(proposal.slots)}` in the config of stack {found.stack}"
            click.echo(f"\nSet {written}. Preview and apply them with `pulumi up`.", err=True)
        elif proposal.slots and not json_output:
            click.echo("\nPut this into the instance's spec, or pass --set-config. `pulumi up` previews it.", err=True)


@app.command("connect")
@options.instance
@click.argument("command", nargs=-1, help="A Valkey command to run instead of the prompt. Put it after --.")
@options.namespace
@click.option(
    "--shard",
    type=click.IntRange(0),
    default=0,
    show_default=True,
    help="Connect to the primary of this shard of a cluster.",
)
@click.option("--pod", help="Connect to this member instead of the primary.")
@click.option("--port-forward", is_flag=True, help="Forward a local port to the server, for local tools.")
@click.option(
    "--local-port",
    type=click.IntRange(0, 65535),
    default=CLIENT_PORT,
    show_default=True,
    help="The local port for --port-forward. 0 selects a free one.",
)
@options.context
@options.kubeconfig
@options.transport
def connect_to_member(
    *,
    instance: str,
    command: Sequence[str],
    namespace: str | None,
    shard: int,
    pod: str | None,
    port_forward: bool,
    local_port: int,
    context: str | None,
    kubeconfig: str | None,
    transport: str,
) -> None:
    """Open an authenticated valkey-cli prompt on the current primary, or forward a local port to it. Needs kubectl."""
    if port_forward and command:
        raise click.UsageError("--port-forward cannot be combined with a command.")
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        program = kubectl(found.namespace, kubeconfig, context)
        target = select_pod(found, transport, shard=shard, pod=pod)
    if port_forward:
        click.echo(f"Forwarding to Pod {target}. The port does not follow a failover.", err=True)
        arguments = port_forward_arguments(target, local_port, found.desired.port)
    else:
        arguments = prompt_arguments(target, command, terminal=sys.stdin.isatty() and sys.stdout.isatty())
    # As a child process, kubectl would keep the port open after a SIGTERM to this one.
    os.execv(program[0], [*program, *arguments])  # noqa: S606


@app.command()
@options.instance
@options.namespace
@click.option("--follow", "-f", is_flag=True, help="Keep printing new lines, also of new Pods.")
@click.option("--container", "-c", multiple=True, help="Show only this container, such as server or agent. Repeatable.")
@click.option("--since", type=options.parse_duration, metavar="DURATION", help="Skip lines older than, say, 5m.")
@click.option("--tail", type=click.IntRange(0), help="Show at most this many lines of each container.")
@options.context
@options.kubeconfig
def logs(
    *,
    instance: str,
    namespace: str | None,
    follow: bool,
    container: Sequence[str],
    since: int | None,
    tail: int | None,
    context: str | None,
    kubeconfig: str | None,
) -> None:
    """Print the logs of all servers, agents and Sentinels of an instance, merged by time."""
    query = {name: value for name, value in (("sinceSeconds", since), ("tailLines", tail)) if value is not None}
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        source = InstanceLogs(found.api, found.namespace, instance, container)
        if not follow and not source.containers():
            named = f" named {' or '.join(container)}" if container else ""
            raise ValkeyctlError(
                f"no container{named} has started",
                where=instance,
                remedy=f"Run `{found.command('status')}` to see the state of the Pods.",
            )
        print_log(source.follow(query) if follow else source.merged(query))


@app.command()
@click.option(
    "--namespace",
    "-n",
    type=options.validate_name,
    metavar="NAME",
    default=DEFAULT_NAMESPACE,
    show_default=True,
    help="The namespace of the instances.",
)
@click.option("--storage-class", default="", help="The StorageClass to check. Default: the default class.")
@options.context
@options.kubeconfig
def doctor(*, namespace: str, storage_class: str, context: str | None, kubeconfig: str | None) -> None:
    """Check the kubeconfig, version, RBAC, StorageClass, quotas and CRDs before a first `pulumi up`.

    Changes nothing. Exits with 1 if a check reports an error.
    """
    with exit_on_error():
        findings = list(diagnose(connect_api(kubeconfig, context), namespace, storage_class))
    print_findings(findings)
    raise SystemExit(int(any(finding.level is Level.ERROR for finding in findings)))


@app.command()
@options.instance
@options.namespace
@click.option("--output", "-o", type=options.PATH, help="The archive. Default: INSTANCE-report-TIME.tar.gz.")
@options.context
@options.kubeconfig
@options.transport
def report(
    *,
    instance: str,
    namespace: str | None,
    output: Path | None,
    context: str | None,
    kubeconfig: str | None,
    transport: str,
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
        click.echo(f"warning: {problem}", err=True)
    click.echo(f"Wrote {path}. It contains names, addresses and logs, so review it before you share it.")
