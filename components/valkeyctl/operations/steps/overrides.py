"""What an update does about overrides: it stops at a hold, keeps the settings, and removes the ended ones (ADR 35)."""

from contextlib import suppress
from functools import partial

from valkeyctl.dataplane.directives.catalog import catalog_of_version
from valkeyctl.dataplane.directives.eviction import EVICTION_DIRECTIVES
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.info import minor_version_tuple
from valkeyctl.dataplane.memory_budget import MAXMEMORY
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.records.history import EntryKind, HistoryEntry, append_history
from valkeyctl.kube.records.overrides import Override, read_overrides, remove_overrides, write_spec_value
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import AssignmentInputs, InstanceRef
from valkeyctl.operations.inputs.session import dialer_of, kube_client
from valkeyctl.operations.observe.limits import is_lower, read_limits
from valkeyctl.operations.observe.overrides import in_force


def hold_error(hold: Override, ref: InstanceRef) -> ChangeRefusedError:
    """Return the refusal of an update during a hold."""
    return ChangeRefusedError(
        "cannot update an instance that is on hold; an update would repair it, and undo manual changes",
        cause=str(hold),
        remedy=f"Wait for the expiry, or run `{hold.end_command(ref.namespace, ref.instance)}`.",
    )


def refuse_during_hold(api: Api, ref: InstanceRef) -> None:
    """Raise ChangeRefusedError if the instance is on hold. Raises KubeError."""
    if hold := read_overrides(api, ref.namespace, ref.instance).hold(api.now()):
        raise hold_error(hold, ref)


def refuse_planned_update(ref: InstanceRef) -> None:
    """Like `refuse_during_hold`, for a preview. The checks report an unreachable API server."""
    with suppress(KubeError):
        refuse_during_hold(kube_client(ref), ref)


def keep_late_settings(desired: AssignmentInputs, discovery: MemberDiscovery, engine: Engine) -> None:
    """Keep the settings that were made after the checks, as if they had followed this update. Idempotent.

    Call it under the Lease, whose holder `config set` does not race. Raises KubeError, or ChangeRefusedError if the
    update would make a setting unsafe.
    """
    api = discovery.api
    ref = desired.ref
    for setting in read_overrides(api, ref.namespace, ref.instance).settings:
        if not setting.is_active(api.now()) or _is_adopted(setting, desired):
            continue
        if not setting.applies_to(desired.live_settings):
            # Its expiry must test whether the new value would lose data.
            write_spec_value(api, ref.namespace, ref.instance, setting, desired.live_settings.get(setting.subject))
            engine.warn(f"the new {setting.name} applies only after an override that was made meanwhile: {setting}")
        if hazard := _hazard(setting, desired, discovery):
            raise ChangeRefusedError(
                f"the update conflicts with an override: {hazard}",
                cause=str(setting),
                remedy=f"Run `{setting.end_command(ref.namespace, ref.instance)}`, and then `pulumi up` again.",
            )


def _is_adopted(setting: Override, desired: AssignmentInputs) -> bool:
    catalog = catalog_of_version(minor_version_tuple(desired.version))
    return setting.is_adopted_by(desired.live_settings, catalog.defaults)


def _hazard(setting: Override, desired: AssignmentInputs, discovery: MemberDiscovery) -> str:
    """Return the remaining work of the update that could lose data while `setting` is in force, or ""."""
    name = setting.subject
    if name == MAXMEMORY and any(is_lower(desired.memory_limit, one.spec) for one in read_limits(discovery).values()):
        return "it lowers the memory limit"
    if name in EVICTION_DIRECTIVES and discovery.members_from_shard(desired.shards):
        return f"it removes shards, and has checked their capacity with the spec's {name}"
    return ""


def remove_ended_overrides(desired: AssignmentInputs, discovery: MemberDiscovery, engine: Engine) -> None:
    """Remove the overrides that the spec has adopted or that have expired. Idempotent. Raises KubeError."""
    api = discovery.api
    ref = desired.ref
    record = read_overrides(api, ref.namespace, ref.instance)
    standing = in_force(record, discovery, partial(dialer_of, ref, api))
    adopted = [one for one in record.settings if one in standing and _is_adopted(one, desired)]
    ended = [one for one in record.entries if one not in standing]
    # The agents drop an expired setting once the spec has changed. `in_force` may mistake the new value for it.
    ended += [one for one in record.settings if not (one.is_active(api.now()) or one.applies_to(desired.live_settings))]
    if adopted or ended:
        remove_overrides(api, ref.namespace, ref.instance, *adopted, *ended)
    for setting in adopted:
        message = f"ended the override of {setting.name}, because the spec has adopted it"
        engine.info(message)
        append_history(api, ref.namespace, ref.instance, HistoryEntry(EntryKind.OVERRIDE, message, "pulumi up"))
