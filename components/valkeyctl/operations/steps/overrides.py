"""What an update does about overrides: it does not start during a hold, and removes those that have ended (ADR 35)."""

from contextlib import suppress
from functools import partial

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.records.history import EntryKind, HistoryEntry, append_history
from valkeyctl.kube.records.overrides import Override, read_overrides, remove_overrides
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import AssignmentInputs, InstanceRef
from valkeyctl.operations.inputs.session import dialer_of, kube_client
from valkeyctl.operations.observe.overrides import in_force


def hold_error(hold: Override, ref: InstanceRef) -> ChangeRefusedError:
    """Return the refusal of an update during a hold."""
    return ChangeRefusedError(
        "cannot update an instance that is on hold; an update would repair it, and undo manual changes",
        cause=str(hold),
        remedy=f"Wait for the expiry, or run `{hold.end_command(ref.instance)} -n {ref.namespace}`.",
    )


def refuse_during_hold(api: Api, ref: InstanceRef) -> None:
    """Raise ChangeRefusedError if the instance is on hold. Raises KubeError."""
    if hold := read_overrides(api, ref.namespace, ref.instance).hold(api.now()):
        raise hold_error(hold, ref)


def refuse_planned_update(ref: InstanceRef) -> None:
    """Like `refuse_during_hold`, for a preview. The checks report an unreachable API server."""
    with suppress(KubeError):
        refuse_during_hold(kube_client(ref), ref)


def remove_ended_overrides(desired: AssignmentInputs, discovery: MemberDiscovery, engine: Engine) -> None:
    """Remove the overrides that the spec has adopted or that have expired. Idempotent. Raises KubeError."""
    api = discovery.api
    ref = desired.ref
    record = read_overrides(api, ref.namespace, ref.instance)
    standing = in_force(record, discovery, partial(dialer_of, ref, api))
    adopted = [one for one in record.settings if one in standing and not one.applies_to(desired.live_settings)]
    ended = [one for one in record.entries if one not in standing]
    if adopted or ended:
        remove_overrides(api, ref.namespace, ref.instance, *adopted, *ended)
    for setting in adopted:
        message = f"ended the override of {setting.name}, because the spec has adopted it"
        engine.info(message)
        append_history(api, ref.namespace, ref.instance, HistoryEntry(EntryKind.OVERRIDE, message, "pulumi up"))
