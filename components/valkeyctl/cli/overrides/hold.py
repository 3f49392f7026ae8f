"""`valkeyctl hold`: stops the agents' repairs, so that a person can repair the instance."""

from collections.abc import Iterator
from datetime import timedelta

import click

from valkeyctl.cli.confirmation import confirm
from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.cli.overrides.record import record_start, running_repair, running_update
from valkeyctl.dataplane.reconcile.progress import format_age
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.labels import CLUSTER, FAILOVER
from valkeyctl.kube.records.desired_state import DesiredState
from valkeyctl.kube.records.overrides import OverrideKind, check_overrides_supported, new_override

#: Seconds to wait for a repair that has begun. Its agent reads the record every two seconds.
_REPAIR_TIMEOUT_S = 15.0
_POLL_S = 0.1
_USE_SWITCHOVER = "To move the primary, use `valkeyctl switchover`."


def start_hold(found: FoundInstance, duration: timedelta, reason: str, *, yes: bool) -> None:
    """Put the instance on hold, or replace its hold, and return once no agent repairs it. Raises ValkeyctlError."""
    check_overrides_supported(found.api, found.namespace, found.instance)
    heading = f"This puts {found.namespace}/{found.instance} on hold for {format_age(duration.total_seconds())}."
    confirm("\n".join((heading, *describe_hold(found.desired))), yes=yes)
    hold = new_override(found.api, OverrideKind.HOLD, reason=reason, duration=duration)
    record_start(found, hold)
    # An agent reads the record again after it has acquired the Lease, so only the current holder can still act.
    if not Poll("the current repair to stop", _REPAIR_TIMEOUT_S, _POLL_S).until(lambda: not running_repair(found)):
        status = found.command("status")
        click.echo(f"warning: an agent has not stopped its repair yet. `{status}` shows when it has.", err=True)
    if holder := running_update(found):
        click.echo(f"warning: {holder} has already begun, and continues.", err=True)
    end_command = hold.end_command(found.namespace, found.instance)
    click.echo(f"On hold until {hold.expires}. To end it sooner, run `{end_command}`.")


def describe_hold(desired: DesiredState) -> Iterator[str]:
    """Yield the lines that say what a hold stops, what stays on, and what that prevents. Pure."""
    is_cluster = desired.architecture == CLUSTER
    yield "These stop:"
    if is_cluster:
        yield "  - Repairs of roles, membership and slots. A Pod that returns without its volume does not rejoin."
        yield "  - The spreading of primaries."
    else:
        yield "  - Repairs of roles and replication that a failover does not need."
    yield "  - Reverts of CONFIG SET and ACL SETUSER. A restart or a switchover of a member may undo them."
    yield "  - `pulumi up` of this instance, and updates of the phase in the metrics."
    yield "These stay on, because they protect data:"
    yield from (f"  - {line}" for line in _describe_failover(desired))
    yield "  - The startup gate: a server does not start while another member may have newer data."
    yield "  - The switchover before a Pod stops, or when the primary's disk is full."
    yield "  - Reverts of maxmemory and its policy, which would evict keys later. Use `valkeyctl config set`."
    yield "  - The memory guard, which can delay writes, and the end of a script that blocks a primary."
    yield "  - Password changes. One that reloads the ACL also undoes ACL SETUSER."
    yield "When the hold ends, the agents undo every manual change that differs from the spec."
    yield "A setting that the spec lacks is not undone: it stays on that member until it restarts."


def _describe_failover(desired: DesiredState) -> Iterator[str]:
    if desired.source is not None:
        yield "The replication of the source: no member can stay a primary."
    elif desired.architecture == CLUSTER:
        yield "Failover: a replica still replaces a primary that stops or blocks."
    elif desired.architecture == FAILOVER or desired.automatic_failover_s is not None:
        yield "Failover: a replica still replaces a primary that stops or blocks."
        yield f"Fencing: a second primary would lose its writes, so REPLICAOF is still undone. {_USE_SWITCHOVER}"
        if desired.architecture == FAILOVER:
            yield "Monitoring: a Sentinel gets the primary back after a restart or a SENTINEL REMOVE."
