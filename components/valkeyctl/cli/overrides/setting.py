"""`valkeyctl config set`: another value of a live directive on all members, with the checks of a preview."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial

import click

from valkeyctl.agent.files import LIVE
from valkeyctl.cli.confirmation import confirm
from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.cli.overrides.record import read_in_force, record_start, running_update
from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.directives.catalog import catalog_of_version
from valkeyctl.dataplane.directives.eviction import MAXMEMORY_POLICY, tightens
from valkeyctl.dataplane.directives.overriding import OverrideTarget, validate_setting
from valkeyctl.dataplane.errors import ChangeRefusedError, TooManyClientsError, ValkeyctlError
from valkeyctl.dataplane.info import minor_version_tuple
from valkeyctl.dataplane.memory_budget import LOAN_DIRECTIVES, MAXMEMORY, MemoryBudget
from valkeyctl.dataplane.model import Endpoint, Member, join_names, pluralize
from valkeyctl.dataplane.reconcile.progress import format_age
from valkeyctl.dataplane.settings import changed_settings, read_directives, same_value
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.labels import CLUSTER, config_name
from valkeyctl.kube.records.overrides import (
    Override,
    OverrideKind,
    check_overrides_supported,
    new_override,
    quote_setting,
)
from valkeyctl.operations.observe.limits import read_limits
from valkeyctl.operations.observe.overrides import config_of
from valkeyctl.operations.steps.config.dry_run import dry_run_setting
lazy from valkeyctl.cli.overrides.eviction import predict_loss, require_consent

#: Seconds to wait for the agents, which normally apply a setting as soon as their watch reports it.
APPLY_TIMEOUT_S = 10.0
_POLL_S = 0.05


@dataclass(frozen=True, kw_only=True)
class SettingRequest:
    """The arguments of `config set`."""

    name: str
    value: str
    duration: timedelta
    reason: str
    allow_data_loss: bool = False
    yes: bool = False


def set_setting(found: FoundInstance, request: SettingRequest, transport: str) -> None:
    """Record the setting, and return once every member that responds has it. Raises ValkeyctlError."""
    check_overrides_supported(found.api, found.namespace, found.instance)
    target = _read_target(found)
    name, value = validate_setting(request.name, request.value, target)
    spec_value = target.spec.get(name)
    usual = target.spec.get(name, target.catalog.defaults[name])
    previous = next((one for one in read_in_force(found, transport) if one.name == name), None)
    if same_value(name, value, usual):
        remedy = f"To return to it, run `{previous.end_command(found.namespace, found.instance)}`." if previous else ""
        raise ChangeRefusedError(f"{name} is {value!r} without an override; nothing was changed", remedy=remedy)
    _refuse_unless_running(found)

    with ConnectionPool(found.dialer(transport), timeout_s=STATUS_TIMEOUT_S) as pool:
        current = previous.value if previous else usual
        loss = _loss_of(found, pool, name, value) if tightens(name, current, value) else ""
        change = f"from {quote_setting(name, current)} to {quote_setting(name, value)}"
        lines = (
            f"This changes {name} {change} on all members of {found.namespace}/{found.instance}.",
            f"After {format_age(request.duration.total_seconds())}, it returns to {quote_setting(name, usual)}.",
            *require_consent(loss, allow_data_loss=request.allow_data_loss),
            *_warnings(name, value, usual, target.memory_limit),
        )
        confirm("\n".join(lines), yes=request.yes)
        # Like an update, continue without the test: the servers may be at the `maxclients` that this raises.
        endpoints = found.discovery()
        if not dry_run_setting(pool, endpoints, name, value):
            click.echo("warning: skipped the dry run, because no server responds.", err=True)
        setting = new_override(
            found.api, OverrideKind.SETTING, subject=name, value=value, reason=request.reason, duration=request.duration
        )
        # An update that takes the Lease after this point finds the setting, and keeps it.
        _refuse_unless_running(found)
        if _read_spec(found) != target.spec:
            raise ChangeRefusedError("the spec has changed meanwhile; nothing was changed", remedy="Run it again.")
        record_start(found, replace(setting, spec_value=spec_value))
        applied = _await_members(found, pool, endpoints, setting)

    if absent := [str(member) for member in found.desired.members if member not in applied]:
        click.echo(f"warning: no reply from {join_names(absent)}. A member gets the setting when it returns.", err=True)
    click.echo(
        f"Recorded {setting.effect} until {setting.expires}, and confirmed it on {pluralize(len(applied), 'member')}. "
        "To keep it, put it under `config` in the spec. "
        f"To end it sooner, run `{setting.end_command(found.namespace, found.instance)}`."
    )


def _read_spec(found: FoundInstance) -> dict[str, str]:
    config_map = found.api.get(path_of("v1", "configmaps", found.namespace, config_name(found.instance)))
    return read_directives((config_map.get("data") or {}).get(LIVE, ""))


def _read_target(found: FoundInstance) -> OverrideTarget:
    versions = found.status.server_version.split(", ") if found.status else []
    limits = [limits.actual for limits in read_limits(found.discovery).values() if limits.actual]
    return OverrideTarget(
        catalog=catalog_of_version(min(filter(None, map(minor_version_tuple, versions)), default=None)),
        spec=_read_spec(found),
        is_cluster=found.architecture == CLUSTER,
        replicas=found.desired.replicas,
        memory_limit=min(limits, default=None),
    )


def _refuse_unless_running(found: FoundInstance) -> None:
    if found.desired.paused:
        raise ChangeRefusedError(
            "a paused instance has no servers", where=found.instance, remedy="Change the setting in the spec."
        )
    if holder := running_update(found):
        raise ChangeRefusedError(
            "cannot override a setting now",
            where=found.instance,
            cause=f"{holder} is working on the instance",
            remedy="Run the command again when it has finished.",
        )


def _loss_of(found: FoundInstance, pool: ConnectionPool, name: str, value: str) -> str:
    """Return the loss from a change that `tightens`. A policy that the spec has not approved is one at any usage."""
    if name == MAXMEMORY_POLICY:
        return f"when the memory is full, `{value}` evicts keys that the current policy keeps"
    return predict_loss(found, pool, name, value)


def _warnings(name: str, value: str, usual: str, memory_limit: int | None) -> list[str]:
    if not tightens(name, value, usual):
        return []
    lines = ["If that return would evict keys or reject writes, it waits, and an alert fires."]
    if name == MAXMEMORY and memory_limit and int(value) > MemoryBudget(memory_limit).maxmemory:
        lines.append(
            f"That is {int(value) / memory_limit:.0%} of the memory limit. On a full server with many writes, "
            "a full sync or an AOF rewrite can pause them, or never finish."
        )
    return lines


def _await_members(
    found: FoundInstance, pool: ConnectionPool, endpoints: Mapping[Member, Endpoint], setting: Override
) -> Mapping[Member, object]:
    """Wait until each member that responds has the setting, and return those. Raises ValkeyctlError."""
    query = partial(config_of, list({setting.subject, *LOAN_DIRECTIVES}))
    wanted = {setting.subject: setting.value}
    lacking: list[Member] = []
    for _ in Poll("the agents to apply the setting", APPLY_TIMEOUT_S, _POLL_S):
        replies = pool.each(endpoints, query)
        configs = {member: reply for member, reply in replies.items() if not isinstance(reply, ValkeyctlError)}
        # An agent has a reserved connection, so it can change a server that rejects this command's.
        full = [member for member, reply in replies.items() if isinstance(reply, TooManyClientsError)]
        endpoints = {member: endpoints[member] for member in (*configs, *full)}
        lacking = [*full, *(member for member, config in configs.items() if changed_settings(wanted, config))]
        if not lacking:
            return configs
    raise ValkeyctlError(
        f"the override of {setting.name} is recorded, but not all members have it after {APPLY_TIMEOUT_S:.0f} s",
        where=found.instance,
        cause=f"it is not confirmed on {join_names([str(one) for one in sorted(lacking)])}",
        remedy=f"Find the cause with `{found.command('logs', '-c agent --since 1m')}`. "
        f"To withdraw the override, run `{setting.end_command(found.namespace, found.instance)}`.",
    )
