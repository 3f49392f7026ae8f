"""The preflight checks of overrides: every preview shows them, and no update undoes one in silence (ADR 35)."""

from contextlib import suppress
from functools import partial

from valkeyctl.dataplane.directives.catalog import catalog_of_version
from valkeyctl.dataplane.directives.eviction import MAXMEMORY_POLICY
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.info import minor_version_tuple
from valkeyctl.dataplane.memory_budget import MAXMEMORY
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.labels import desired_state_name
from valkeyctl.kube.ownership import ObjectRef
from valkeyctl.kube.pods.size import memory_limit_of
from valkeyctl.kube.records.overrides import Override, OverrideKind, read_overrides
from valkeyctl.operations.inputs.change import Change, PreflightInputs
from valkeyctl.operations.inputs.session import dialer_of
from valkeyctl.operations.observe.overrides import in_force
from valkeyctl.operations.steps.overrides import hold_error

_LOCATION_KEYS = ("namespace", "instance", "context", "kubeconfig")


def warn_of_overrides(change: Change) -> None:
    """Warn of each override that is in force, even while other inputs are unknown. A refresh does so too."""
    new = change.new
    if change.is_new or change.is_refreshed or new.unknown.intersection(_LOCATION_KEYS):
        return
    with suppress(KubeError):  # The other checks report it.
        for override in _read_in_force(new):
            change.engine.warn(override.describe(new.namespace, new.instance, new.api.now()))


def refuse_conflicts(change: Change) -> None:
    """Raise ChangeRefusedError if the change would undo an override, or make it unsafe."""
    new = change.new
    if ObjectRef("v1", "ConfigMap", desired_state_name(new.instance)) not in change.found:
        return
    for override in _read_in_force(new):
        if override.kind is OverrideKind.HOLD and change.old.spec_digest != new.spec_digest:
            raise hold_error(override, new)
        if override.kind is not OverrideKind.SETTING:
            continue
        if conflict := find_conflict(override, new if change.is_new else change.old, new):
            raise ChangeRefusedError(
                f"the change conflicts with an override: {conflict}; nothing was changed",
                cause=override.describe(new.namespace, new.instance, new.api.now()),
                remedy=f"To adopt the override, set `config.{override.name}` to {override.value!r}. "
                f"To end it, run `{override.end_command(new.namespace, new.instance)}`.",
            )


def find_conflict(setting: Override, old: PreflightInputs, new: PreflightInputs) -> str:
    """Return the part of a change that conflicts with an overridden setting, or "". Pure."""
    name = setting.subject
    catalog = catalog_of_version(minor_version_tuple(new.version))
    if name not in catalog.defaults:
        return f"Valkey {new.version} has no live setting {name}"
    if not setting.applies_to(new.live_settings):
        wanted = new.live_settings.get(name, catalog.defaults[name])
        return "" if setting.is_adopted_by(new.live_settings, catalog.defaults) else f"it sets {name} to {wanted!r}"
    if name == MAXMEMORY and memory_limit_of(old.size) != memory_limit_of(new.size):
        return "it changes the memory limit"
    if name in (MAXMEMORY, MAXMEMORY_POLICY) and new.shards < old.shards:
        return f"it removes shards, and checks their capacity with the spec's {name}"
    return ""


def _read_in_force(new: PreflightInputs) -> tuple[Override, ...]:
    record = read_overrides(new.api, new.namespace, new.instance)
    return in_force(record, new.discovery, partial(dialer_of, new, new.api))
