"""The checks and the preview of a change that adds, removes or replaces volumes (ADR 32).

The plan compares the new `persistence` with the previous one, and `mark_outdated` marks the PVCs that differ. The marks
outlive the run, and the rollout acts only on them: a PVC that an autoscaler has expanded differs from the spec too.
Functions that send requests raise KubeError.
"""

import math
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from typing import Any

from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.errors import ChangeRefusedError, ValkeyctlError
from valkeyctl.dataplane.memory_budget import MIB
from valkeyctl.dataplane.model import join_names, pluralize
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.labels import OUTDATED_ANNOTATION, OWNER_ANNOTATION, sentinel_set_name
from valkeyctl.kube.pods.discovery import MemberDiscovery, PodDiscovery, SentinelDiscovery
from valkeyctl.kube.pods.volumes import Claim, claim_name, claims_path, read_claims, retain_volume
from valkeyctl.kube.records.storage import Storage, has_claim
from valkeyctl.operations.check.persistence.deleted_claims import deleted_claim_names, deleted_claims
from valkeyctl.operations.check.persistence.storage import resizes_in_place, volume_sets
from valkeyctl.operations.inputs.change import Change, PreflightInputs
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.observe.live_instance import find_instance
from valkeyctl.operations.observe.servers import read_servers

#: The copies of its data that a volume holds during an AOF rewrite or an RDB save.
_COPIES = 2


@dataclass(frozen=True)
class VolumePlan:
    """A change of the volumes of the servers or of the Sentinels that needs a rollout.

    Attributes:
        where: The spec key.
        holds_data: Whether these are the servers' volumes.
        claims: The existing PVCs, also retained ones of former members. `outdated` are those that must not be kept.
        pods: For the PVC name of each existing Pod, whether the Pod mounts it.
        is_repair: The plan only replaces deleted PVCs. It has no `claims`, so it leaves the marks as they are.
    """

    where: str
    holds_data: bool
    before: Storage
    after: Storage
    claims: Sequence[Claim]
    outdated: Sequence[Claim]
    pods: Mapping[str, bool]
    is_repair: bool = False

    @property
    def replaced(self) -> list[Claim]:
        """The PVCs that the rollout deletes."""
        return [claim for claim in self.outdated if self.after.size and claim.name in self.pods]

    @property
    def provisions(self) -> bool:
        """Whether a Pod gets a new volume."""
        return bool(self.replaced or (self.after.size and not all(self.pods.values())))

    def describe(self) -> str:
        """Return the preview line, or "" if no Pod is affected."""
        if self.is_repair:
            names = join_names([claim.name for claim in self.outdated])
            return f"move the data of {names} to new volumes, one Pod at a time"
        owner = "" if self.holds_data else " of the Sentinels"
        if not self.after.size:
            fate = "are retained" if self.before.retain else "are deleted at the end"
            line = f"remove the volumes{owner}, one Pod at a time; their PVCs {fate}"
            return line if any(self.pods.values()) else ""
        if not self.provisions:
            return ""
        change = f"replace the volumes{owner}: {self.before} ->" if self.before.size else f"add volumes{owner}:"
        fate = ", but retain the PersistentVolumes" if self.after.retain else ""
        deleted = f"; delete {pluralize(len(self.replaced), 'old PVC')}{fate}" if self.replaced else ""
        return f"{change} {self.after}, one Pod at a time{deleted}"


@cache
def plan_volumes(change: Change) -> Sequence[VolumePlan]:
    """Return the changes of volumes that need a rollout. Read-only.

    All steps of one call get the same result. Raises ChangeRefusedError if volumes cannot grow as desired.
    """
    plans = {plan.where: plan for plan in _plan_spec_changes(change)}
    for where, for_sentinels, _, after in volume_sets(change):
        deleted = list(deleted_claims(change, for_sentinels=for_sentinels).values())
        if deleted and after is not None and where not in plans:
            holds_data = change.new.has_servers and not for_sentinels
            pods = {claim.name: True for claim in deleted}
            plans[where] = VolumePlan(where, holds_data, after, after, (), deleted, pods, is_repair=True)
    return list(plans.values())


def replaced_claims(change: Change) -> list[Claim]:
    """Return the servers' PVCs that the rollout replaces. Raises like `plan_volumes`."""
    return [claim for plan in plan_volumes(change) if plan.holds_data for claim in plan.replaced]


def _plan_spec_changes(change: Change) -> list[VolumePlan]:
    """Return the plans for changes of `persistence`. Sends no request if the storage is unchanged."""
    new = change.new
    plans: list[VolumePlan] = []
    for where, for_sentinels, before, after in () if change.is_new else volume_sets(change):
        if before is None or after is None:
            continue
        if (before.size, before.storage_class) == (after.size, after.storage_class):
            continue
        claims, pods = _read_group(change, for_sentinels=for_sentinels)
        if not claims and not pods:
            continue
        same_class = before.storage_class == after.storage_class
        if before.size and after.size and same_class and resizes_in_place(new, claims, before, after, where):
            continue
        storage_class = after.storage_class or None
        if storage_class is None and after.size and not same_class:
            storage_class = default_class(new, after)
        outdated = [claim for claim in claims if _is_outdated(claim, after.size, storage_class, pods)]
        plans.append(VolumePlan(where, new.has_servers and not for_sentinels, before, after, claims, outdated, pods))
    return plans


def _is_outdated(claim: Claim, size: str | None, storage_class: str | None, pods: dict[str, bool]) -> bool:
    """Return whether a PVC must be replaced or removed. A `storage_class` of None matches any class."""
    if not size:
        return True
    if claim.outdated and not pods.get(claim.name):
        return True  # A PVC that its member has left has stale data.
    has_other_class = storage_class is not None and claim.storage_class != storage_class
    return quantity(claim.size) != quantity(size) or has_other_class


def _read_group(change: Change, *, for_sentinels: bool) -> tuple[list[Claim], dict[str, bool]]:
    """Return `VolumePlan.claims` and `VolumePlan.pods` of the servers or the Sentinels."""
    new = change.new
    in_use = deleted_claim_names(change)
    api = new.api
    name = sentinel_set_name(new.instance) if for_sentinels else new.instance
    discovery: PodDiscovery[Any] = SentinelDiscovery(api, new.namespace, name)
    if new.has_servers and not for_sentinels:
        discovery = MemberDiscovery(api, new.namespace, name)
        name = rf"{name}-s\d+"
    claims = [
        claim
        for claim in read_claims(api, new.namespace).values()
        if re.fullmatch(claim_name(rf"{name}-\d+"), claim.name)
        and claim.annotations.get(OWNER_ANNOTATION, new.owner) in new.owners
        and not claim.temporary
        and (not claim.terminating or claim.name in in_use)
    ]
    return claims, {claim_name(pod["metadata"]["name"]): has_claim(pod) for pod in discovery.pods()}


def default_class(new: PreflightInputs, storage: Storage) -> str | None:
    """Return the StorageClass that admission gives a new PVC, or None. Unlike a list, this needs no ClusterRole."""
    claim = {"metadata": {"generateName": f"{new.instance}-"}, "spec": storage.claim_spec()}
    return new.api.create(f"{claims_path(new.namespace)}?dryRun=All", claim)["spec"].get("storageClassName")


def refuse_unsafe_plans(change: Change) -> None:
    """Raise ChangeRefusedError if the volumes cannot be changed safely. Read-only."""
    new = change.as_pause
    plans = [plan for plan in plan_volumes(change) if not plan.is_repair]
    is_unfinished = new.has_servers and new.paused and not all(map(has_claim, change.running))
    involves_pause = change.old.paused or new.paused
    if is_unfinished or (plans and (involves_pause or _is_paused(new))):
        raise ChangeRefusedError(
            "cannot change the volumes of an instance that is paused, or in the update that pauses or resumes it",
            where="persistence",
            cause="the data moves to the new volumes by replication, which requires running servers",
            remedy="Change `persistence`, and pause or resume the instance, in separate runs of `pulumi up`.",
        )
    for plan in plans:
        if plan.holds_data:
            _check_data_loss(plan, change)
            _refuse_small_volumes(plan, new)
        _refuse_unless_retainable(plan, new)


def _is_paused(new: PreflightInputs) -> bool:
    """Return whether the status records a pause, as after an unfinished update with a downtime."""
    status = new.read_status()
    return status is not None and status.desired is not None and status.desired.paused


def refuse_stale_claims(change: Change) -> None:
    """Raise ChangeRefusedError if a member would start on a PVC of an earlier `persistence` setting. Read-only."""
    new = change.new
    plans = [plan for plan in plan_volumes(change) if not plan.is_repair]
    is_halfway = any(not plan.before.size and any(plan.pods.values()) for plan in plans)
    if is_halfway or (change.is_new and any(map(has_claim, change.running))):
        return  # An unfinished removal is being reverted, and the rollout replaces the PVCs that it has left.
    stale = {claim.name for plan in plans for claim in (plan.outdated if plan.before.size else plan.claims)}
    found = change.found.items()
    stale |= {key.name for key, item in found if OUTDATED_ANNOTATION in item["metadata"].get("annotations", ())}
    if names := sorted(stale & {claim.name for claim in set(new.claims) - set(change.old.claims)}):
        raise ChangeRefusedError(
            f"cannot use PVC {join_names(names)}",
            where="persistence",
            cause="it was retained from an earlier `persistence` setting, and may hold stale data",
            remedy=f"Save what you need, and run `kubectl -n {new.namespace} delete pvc {' '.join(names)}`.",
        )


def warn_of_unused_claims(change: Change) -> None:
    """Warn if a new instance has no volumes although its PVCs were retained, unless RBAC hides them. Read-only."""
    new = change.new
    if not change.is_new or new.storage.size:
        return
    try:
        claims, pods = _read_group(change, for_sentinels=False)
    except ApiForbiddenError:
        return
    names = sorted(claim.name for claim in claims if not claim.outdated)
    if names and not pods:
        change.engine.warn(
            f"persistence: {new.instance} has no volumes, so it starts without the data on the retained PVCs "
            f"{join_names(names, 3)}, which stay as they are. To start from that data, set `persistence` to their "
            "size and StorageClass before you create the instance."
        )


def _check_data_loss(plan: VolumePlan, change: Change) -> None:
    """Refuse to give up volumes without consent, and preview the loss if the members cannot pass their data on."""
    new = change.new
    # Reverting an unfinished addition needs no consent, because the instance has not been persistent yet.
    removes = not plan.after.size and all(plan.pods.values()) and not all(claim.pending for claim in plan.claims)
    discards = removes or any(not claim.pending for claim in plan.replaced)
    if discards and not (new.replicas or new.may_add_replica):
        # A forgotten `allowDowntime` is no reason to lose the data, so this offers no consent.
        if new.allow_downtime:
            raise ChangeRefusedError(
                "changing the volumes would lose all data",
                where="allowDowntime",
                cause="each Pod holds the only copy of its data, and `allowDowntime` turns off the temporary replica",
                remedy="Remove `allowDowntime`.",
            )
        consent = change.consent_to(Loss.LOST_DATA)
        if not consent.is_given:
            raise ChangeRefusedError(
                "changing the volumes would lose all data",
                where=plan.where,
                cause="each Pod holds the only copy of its data, and this spec allows no temporary replica",
                remedy=f"Set `replicas: 1` for this `pulumi up`. To start empty instead, set {consent.line}.",
            )
        change.engine.log_planned(
            "accept DATA LOSS because `allowDataLoss` is set: every Pod restarts empty", warn=True
        )
    elif removes and not (consent := change.consent_to(Loss.REMOVED_VOLUMES)).is_given:
        raise ChangeRefusedError(
            "cannot remove `persistence` without consent",
            where=plan.where,
            cause="the data would then exist only in memory, and be lost whenever all members of a shard stop together",
            remedy=f"Set {consent.line}. The data stays in the running servers.",
        )


def _refuse_small_volumes(plan: VolumePlan, new: PreflightInputs) -> None:
    """Refuse new volumes that cannot hold the data. Servers that do not respond are left to the rollout to await."""
    if not plan.provisions or not new.persistent:
        return
    sizes: dict[int, int] = {}
    with suppress(ValkeyctlError):
        if live := find_instance(new):
            with ConnectionPool(live.dialer, timeout_s=STATUS_TIMEOUT_S) as pool:
                sizes = {one.memory.data: member.shard for member, one in read_servers(pool, live.discovery()).items()}
    if (largest := max(sizes, default=0)) * _COPIES > quantity(plan.after.size):
        raise ChangeRefusedError(
            f"the data does not fit into volumes of {plan.after.size}; nothing was changed",
            where=f"{plan.where}.size",
            cause=f"shard {sizes[largest]} has {format_bytes(largest)}, and a server writes a new file next to the old",
            remedy=f"Set the size to at least {math.ceil(largest * _COPIES / MIB)}Mi, or delete keys first.",
        )


def _refuse_unless_retainable(plan: VolumePlan, new: PreflightInputs) -> None:
    claim = next((claim for claim in plan.replaced if claim.volume), None)
    try:
        if claim is not None and plan.after.retain:
            retain_volume(new.api, claim, dry_run=True)
    except ApiForbiddenError as error:
        raise ChangeRefusedError(
            "cannot retain the PersistentVolumes of the PVCs that this change deletes",
            where=f"{plan.where}.reclaimPolicy",
            cause=error.cause,
            remedy="Grant `patch` on `persistentvolumes`, or set `reclaimPolicy: Delete` for this `pulumi up`.",
        ) from error
