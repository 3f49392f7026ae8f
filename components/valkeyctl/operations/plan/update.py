"""The order of an update (ADR 34).

`Preflight` checks the plan, the preview prints it, and `pulumi up` runs its first stage and plans again. A killed
update therefore resumes, and a reverted one finds its way back.
"""

from __future__ import annotations

from dataclasses import replace

from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.plan.model import (
    History,
    Migrate,
    Observed,
    PendingMigration,
    Reconcile,
    Replace,
    Resize,
    ScaleIn,
    Shape,
    Stage,
    Surge,
    UpdatePlan,
)
from valkeyctl.operations.plan.surge import added_members, lacks_volumes, plan_surge

_NO_HISTORY = History()


def plan_update(desired: AssignmentInputs, observed: Observed, history: History = _NO_HISTORY) -> UpdatePlan:
    """Return the stages that take the instance to `desired`, assuming that each succeeds. Pure."""
    stages: list[Stage] = []

    # A primary is replaced last, but needs its memory for the first full sync.
    if (observed.resizable or observed.growable) and not history.has_run(Resize):
        stages.append(Resize())
        observed = _after_resize(observed)

    surge = plan_surge(desired, observed, history)
    shape = Shape(surge.total, lacks_volumes(observed.pods))
    if surge.total > observed.surge:
        stages.append(Surge(shape, added_members(desired, observed.surge, surge.total)))
    elif surge.total < observed.surge:
        stages.append(ScaleIn(shape))

    # A resumed rollout may have no outdated Pod left, but a new one that still needs the temporary Pods.
    outdated = tuple(pod for pod in observed.pods if pod.needs_replacement)
    rolls_out = bool(outdated or surge.total) and not history.has_run(Replace)
    # Slots go first if they can: a drained shard frees room, and a migration between old Pods can be reverted.
    migrates_first = rolls_out and observed.migration is PendingMigration.READY and not history.has_run(Migrate)
    if migrates_first:
        stages.append(Migrate(shape, precedes_rollout=True))
    if rolls_out:
        stages.append(Replace(shape, outdated))
    migration = Migrate(Shape(surge.total))
    if observed.migration is not PendingMigration.NONE and not migrates_first and migration not in history.stages:
        stages.append(migration)

    if surge.total:
        stages.append(ScaleIn(Shape()))
    return UpdatePlan((*stages, Reconcile()), surge)


def _after_resize(observed: Observed) -> Observed:
    pods = [replace(pod, outdated=False) if pod.member in observed.resizable else pod for pod in observed.pods]
    return replace(observed, pods=pods)
