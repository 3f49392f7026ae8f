"""`valkeyctl override end`: ends an override of any kind before its expiry, or one whose expiry waits."""

import click

from valkeyctl.cli.confirmation import confirm
from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.cli.overrides.record import read_in_force, record_end
from valkeyctl.dataplane.directives.values import ALIASES
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.records.overrides import OverrideKind
lazy from valkeyctl.cli.overrides.eviction import predict_loss, require_consent
lazy from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool

_EFFECTS = {
    OverrideKind.HOLD: "The agents then undo every manual change that differs from the spec.",
    OverrideKind.SETTING: "All members then return to the value in the spec.",
    OverrideKind.AVOID_NODE: "A primary may then move to that node again.",
}


def end_override(found: FoundInstance, name: str, transport: str, *, allow_data_loss: bool, yes: bool) -> None:
    """Remove the override with this name from the record. Raises ValkeyctlError."""
    overrides = {override.name: override for override in read_in_force(found, transport)}
    override = overrides.get(ALIASES.get(name, name))
    if override is None:
        raise ValkeyctlError(
            f"no override named {name} is in force",
            where=found.instance,
            remedy=f"Pass one of: {', '.join(overrides)}." if overrides else "",
        )
    loss = ""
    if override.may_wait:
        with ConnectionPool(found.dialer(transport), timeout_s=STATUS_TIMEOUT_S) as pool:
            loss = predict_loss(found, pool, override.subject, override.spec_value or "")
    lines = (
        f"This ends an override of {found.namespace}/{found.instance}: {override}",
        _EFFECTS[override.kind],
        *require_consent(loss, allow_data_loss=allow_data_loss),
    )
    confirm("\n".join(lines), yes=yes)
    record_end(found, override)
    click.echo(f"Ended: {override.effect}.")
