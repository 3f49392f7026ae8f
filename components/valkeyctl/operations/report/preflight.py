"""The preview lines of `Preflight`: what its inputs change, and which of its steps are pending. Read-only."""

import re
from collections.abc import Iterator
from contextlib import suppress

from valkeyctl.dataplane.auth.acl import DEFAULT
from valkeyctl.dataplane.auth.users import UserSpec
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import minor_version_tuple
from valkeyctl.dataplane.model import Member, join_names, one_line, pluralize
from valkeyctl.kube.labels import FAILOVER, REPLICA
from valkeyctl.operations.check import loadable, lost, pod_templates, prefetch, temporary_replicas
from valkeyctl.operations.check.persistence import storage, volumes
from valkeyctl.operations.inputs.change import Change, PreflightInputs
from valkeyctl.operations.inputs.session import reading_once
from valkeyctl.operations.steps.pause import describe_pause
from valkeyctl.operations.steps.scale_in.replicas import preview_scale_in

_RULE = re.compile(r"\(.*?\)(?= |$)|\S+")
"""An ACL rule, or a selector with its rules."""
_MAX_RULE_LENGTH = 60
_RECREATE_LOST = "recreate the instance, whose data is gone. To restore it, see docs/how-to/restore.md"
_TOPOLOGY_CHANGE_EFFECTS = {
    (REPLICA, FAILOVER): "Sentinels start monitoring it",
    (FAILOVER, REPLICA): "Sentinels stop monitoring it, so Sentinel clients must use the `-rw` Service",
}
"""The in-place topology changes, as (from, to), and their effect on clients."""


@reading_once()
def preview(change: Change) -> bool:
    """Log the changes and the pending steps of fully known inputs, and return whether a step is pending."""
    new = change.new
    if new.has_servers:
        prefetch.prefetch_for_preview(new)
    changes = list[str]()
    pending = _preview_volumes(change)
    is_lost = False
    if new.has_servers:
        changes += describe_changes(change)
        pending += filter(None, (*preview_scale_in(new), describe_pause(new), _preview_rewrite(change)))
        if is_lost := change.old.lost is not None and lost.is_lost(new):
            change.engine.log_planned(_RECREATE_LOST, warn=True)
    for line in (*changes, *pending):
        change.engine.log_planned(line)
    return is_lost or bool(pending) or pod_templates.changes_priority_class(change) or _has_trial(change)


def _preview_rewrite(change: Change) -> str:
    """Return the preview line of `prepare_data`, or "" if it has no AOF to rewrite."""
    if "yes" not in (inputs.live_settings.get("appendonly") for inputs in (change.old, change.new)):
        return ""
    with suppress(ValkeyctlError):  # Other checks report an unreachable API server.
        if reduction := loadable.find_reduction(change):
            return f"rewrite the AOF of each server, to {reduction}"
    return ""


def _has_trial(change: Change) -> bool:
    """Return whether the room for temporary replicas must be tried out. The assignment previews them."""
    with suppress(ValkeyctlError):  # Other checks report an unreachable API server.
        return bool(temporary_replicas.first_replicas(change))
    return False


def _preview_volumes(change: Change) -> list[str]:
    """Return the preview lines for the volumes to replace or resize."""
    with suppress(ValkeyctlError):  # Other checks report an unreachable API server.
        plans = volumes.plan_volumes(change)
        outdated = {claim for plan in plans for claim in plan.outdated}
        resizes = {claim: size for claim, size in storage.pending_resizes(change).items() if claim not in outdated}
        failed = [claim for claim in storage.failed_expansions(change) if claim not in {*outdated, *resizes}]
        lines = (
            *(plan.describe() for plan in plans),
            *(f"resize {line}" for line in storage.describe_resizes(resizes)),
            f"fail, unless the storage driver still expands {pluralize(len(failed), 'PVC')}" if failed else "",
        )
        return list(filter(None, lines))
    return []


def describe_changes(change: Change) -> Iterator[str]:
    """Yield one preview line per change that the inputs show. Yield nothing for a new instance. Pure."""
    if not change.is_new:
        for describe in (
            _describe_topology_change,
            _describe_version_change,
            _describe_added_replicas,
            _describe_removed_shards,
        ):
            if line := describe(change.old, change.new):
                yield line
        yield from _describe_user_changes(change.old, change.new)


def _describe_user_changes(previous: PreflightInputs, desired: PreflightInputs) -> Iterator[str]:
    """Yield a line for each user that is added, changed or removed. The records contain no password and no hash."""
    before, after = ({user.name: user for user in inputs.users} for inputs in (previous, desired))
    for name in sorted(before.keys() | after.keys()):
        old = before.get(name)
        new = after.get(name)
        if new is None:
            yield f"remove user {name}, and close its connections"
        elif old is None:
            rules = " ".join(one_line(rule, _MAX_RULE_LENGTH) for rule in _RULE.findall(new.rules))
            yield f"add user {name}: {_describe_login(new, desired)}; rules: {one_line(rules) or 'none'}"
        else:
            logins = (_describe_login(old, previous), _describe_login(new, desired))
            effect = ", and close its connections" if old.enabled and not new.enabled else ""
            if changes := "; ".join(_describe_user_change(old, new, *logins)):
                yield f"change user {name}{effect}: {changes}"


def _describe_login(user: UserSpec, inputs: PreflightInputs) -> str:
    if not user.enabled:
        return "disabled"
    if inputs.tls and inputs.tls.generated and user.name in inputs.tls.generated.certificate_users:
        return "login by certificate"
    if user.nopass:
        return "any password (nopass)"
    if user.secret is not None:
        return f"password from Secret {user.secret} ({', '.join(user.keys)})"
    return "password from `auth`" if user.name == DEFAULT else "no valid password (resetpass)"


def _describe_user_change(old: UserSpec, new: UserSpec, old_login: str, new_login: str) -> Iterator[str]:
    if old_login != new_login:
        yield f"{old_login} -> {new_login}"
    before, after = (_RULE.findall(user.rules) for user in (old, new))
    for verb, rules, others in (("remove", before, after), ("add", after, before)):
        if differing := [one_line(rule, _MAX_RULE_LENGTH) for rule in rules if rule not in others]:
            yield f"{verb} {'rule' if len(differing) == 1 else 'rules'} {' '.join(differing)}"
    if before != after and set(before) == set(after):
        yield "reorder the rules"


def _describe_topology_change(old: PreflightInputs, new: PreflightInputs) -> str:
    before = old.architecture
    after = new.architecture
    if effect := _TOPOLOGY_CHANGE_EFFECTS.get((before, after)):
        return f"change the architecture from `{before}` to `{after}`, keeping the data, volumes and Services: {effect}"
    return ""


def _describe_version_change(old: PreflightInputs, new: PreflightInputs) -> str:
    """Describe a version change if both versions are known. See also `nodes_blocking_downgrade`."""
    before = minor_version_tuple(old.version)
    after = minor_version_tuple(new.version)
    if before is None or after is None or old.version == new.version:
        return ""
    if after <= before:
        return f"change Valkey from {old.version} to {new.version}"
    subject = "a server" if new.storage.size else "a primary"
    return f"upgrade Valkey from {old.version} to {new.version}, keeping the data: no rollback once {subject} runs it"


def _describe_removed_shards(old: PreflightInputs, new: PreflightInputs) -> str:
    """Describe the shards to delete. The `SlotAssignment` previews the migration of their slots."""
    if old.cluster is None or new.cluster is None or new.shards >= old.shards:
        return ""
    leaving = join_names([f"s{shard}" for shard in range(new.shards, old.shards)])
    claims = "; `reclaimPolicy` decides whether their PVCs are kept" if new.storage.size else ""
    return f"delete the Pods of {leaving} after all their slots and keys have migrated{claims}"


def _describe_added_replicas(old: PreflightInputs, new: PreflightInputs) -> str:
    """Describe the replicas added to existing shards. Added and removed shards are previewed with their slots."""
    shards = range(min(old.shards, new.shards))
    added = [str(Member(shard, ordinal)) for ordinal in range(old.replicas + 1, new.replicas + 1) for shard in shards]
    if not added or new.paused:
        return ""
    return f"add {'replicas' if len(added) > 1 else 'replica'} {join_names(added)} (full sync from the primary)"
