"""The planned steps and the warnings that an assignment logs in `check` and `diff`. Read-only.

`news` are the new inputs. `olds` are the previous inputs in `check`, and the previous outputs in `diff`.
"""

import contextlib
from collections.abc import Iterator
from itertools import chain

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.placement.tolerance import tolerance_warning
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import (
    AssignmentInputs,
    ExtraCopyMode,
    Props,
    changed,
    is_unknown,
    parse_group_inputs,
    parse_inputs,
)
from valkeyctl.operations.inputs.session import kube_client
from valkeyctl.operations.plan.model import (
    AddTemporaryReplicas,
    Migrate,
    Reconcile,
    RemoveTemporaryReplicas,
    Resize,
    RollingUpdate,
    UpdatePlan,
)
from valkeyctl.operations.report.change import SpecChange
from valkeyctl.operations.report.lines import (
    describe_access_changes,
    describe_backup_changes,
    describe_config_changes,
    describe_migration,
    describe_misplaced_slots,
    describe_sentinel_changes,
)
from valkeyctl.operations.report.state import is_ready
from valkeyctl.operations.steps.bootstrap.preview import preview_bootstrap
from valkeyctl.operations.steps.memory.stall import preview_stall
from valkeyctl.operations.steps.pods.agents import AgentChecks, check_agents
from valkeyctl.operations.steps.rollout.temporary_replicas import SINGLE_COPY_RISK, describe_temporary_replicas
from valkeyctl.operations.steps.updater import DriftObservation, MigrationEstimate
from valkeyctl.operations.topology.source.preview import preview_source

#: Inputs whose change may start a bootstrap. `check` then previews it, and otherwise `diff` does.
_BOOTSTRAP_KEYS = ("bootstrap", "paused")


def warn_of_lost_data(news: Props, status: InstanceStatus, engine: Engine) -> None:
    """Warn of lost data or a backup that shrank. This is part of `check`, which every run calls."""
    if status.empty_restart_warning:
        engine.warn(status.empty_restart_warning)
    if status.lost_writes_warning:
        engine.warn(status.lost_writes_warning)
    if status.shrunk_from and parse_inputs(news).backup_location:
        engine.warn(
            f"the last backup is flagged SHRUNK, so a restore of `latest` is refused. Backup {status.shrunk_from[-1]} "
            "has the data before the drop. To restore or release it, see docs/how-to/back-up.md#when-a-backup-shrinks."
        )


def log_changed_bootstrap(olds: Props, news: Props, engine: Engine) -> None:
    """Preview a bootstrap that may be due, given the inputs. This is part of `check`, because a creation has no `diff`.

    Raises a ValkeyctlError if it would replace data without consent.
    """
    new = parse_inputs(news)
    has_bootstrap = new.bootstrap is not None or is_unknown(news.get("bootstrap"))
    # Pulumi stores the inputs only after a successful update, which completes the bootstrap unless it pauses.
    if not has_bootstrap or not changed(olds, news, _BOOTSTRAP_KEYS):
        return
    if is_unknown(news):
        # An unknown `bootstrap` always counts as changed, although the instance may have completed it.
        pending = ", unless it is complete" if olds else ""
        engine.log_planned(f"run the bootstrap{pending}. Its origin can be checked only when all inputs are known")
        return
    preview_bootstrap(new, engine, is_changed=True)


def log_unchanged_bootstrap(change: SpecChange, engine: Engine) -> None:
    """Preview a bootstrap that is still due. This is part of `diff`, because the outputs record the finished ones."""
    if change.new.bootstrap and change.keys.isdisjoint(_BOOTSTRAP_KEYS):
        preview_bootstrap(change.new, engine, is_changed=False)


def log_source(olds: Props, news: Props, engine: Engine) -> None:
    """Preview what the source, or its removal, does to the data. This is part of `check`."""
    new = parse_group_inputs(news, olds)
    has_source = new.replication.source is not None or is_unknown(news.get("source"))
    if not (new.previous_source or has_source):
        return
    if not is_unknown(news):
        preview_source(new, engine)
    elif changed(olds, news, ("source",)):
        action = "replicate the source" if has_source else "stop replicating the source, and accept writes"
        engine.log_planned(f"{action}. It can be checked only when all inputs are known")


def log_changed_inputs(change: SpecChange, engine: Engine) -> None:
    """Log the changes to the settings, the Sentinels, external access and backups, which need no query."""
    for describe in (
        describe_config_changes,
        describe_sentinel_changes,
        describe_access_changes,
        describe_backup_changes,
    ):
        for line in describe(change.old, change.new):
            engine.log_planned(line)


def query_agents(desired: AssignmentInputs, *, formed: bool) -> AgentChecks:
    """Return the checks of the running agents. The result is empty if their Pods cannot be listed."""
    if formed and not desired.paused:
        ref = desired.ref
        with contextlib.suppress(ValkeyctlError):  # Preflight reports an unreachable API server.
            api = kube_client(ref)
            endpoints = MemberDiscovery(api, ref.namespace, ref.instance)().values()
            return check_agents(api, ref.namespace, [endpoint.pod for endpoint in endpoints])
    return AgentChecks({})


def log_agents(olds: Props, checks: AgentChecks, engine: Engine) -> None:
    """Warn if a failover would not work, and log the replacement of rejected tokens."""
    for condition in checks.conditions(is_ready=is_ready(olds)):
        engine.warn(f"{condition.message}.")
    if checks.rejected:
        engine.log_planned(f"replace the rejected tokens of {pluralize(len(checks.rejected), 'agent')}")


def log_stages(plan: UpdatePlan, engine: Engine) -> None:
    """Log the names of the stages. `Reconcile` is left out, because every update ends with it."""
    names = [stage.name for stage in plan.stages if not isinstance(stage, Reconcile)]
    if names:
        engine.info(f"stages: {', '.join(names)}")


def log_steps(change: SpecChange, observed: DriftObservation, engine: Engine) -> None:
    """Log what an update would do to the observed instance, starting with the steps that may lose data."""
    new = change.new
    if observed.problem:
        engine.progress(observed.problem)  # Only as progress: Preflight reports it where it matters.
    is_allowed = new.consent_to(Loss.LOST_DATA).is_given
    if loss := observed.describe_data_loss(allowed=is_allowed, has_backups=bool(new.backup_location)):
        engine.log_planned(loss, warn=True)
    for line in observed.promotion.splitlines():
        engine.log_planned(line, warn=True)

    # The other repair steps are irrelevant if the spec is about to change.
    steps = [] if change.keys else list(observed.steps)
    steps += filter(None, _describe_stages(change, observed))
    if not (observed.published or observed.problem or change.keys):
        steps.append("publish the desired state to the agents")
    for step in steps:
        engine.log_planned(step)


def _describe_stages(change: SpecChange, observed: DriftObservation) -> Iterator[str]:
    """Yield the lines of each stage in turn. An empty one stands for none."""
    plan = observed.plan
    is_required = change.new.extra_copy is ExtraCopyMode.REQUIRED
    yield from observed.resize
    if plan.temporary_replicas.obstacle and is_required:
        yield f"stop before the rollout, because `rollout.extraCopy` is Required: {plan.temporary_replicas.obstacle}"
    elif plan.temporary_replicas.obstacle:
        yield f"roll out without an extra copy ({plan.temporary_replicas.obstacle}): {SINGLE_COPY_RISK}"
    details = {Migrate: (_describe_migration(change, observed.migration),), RollingUpdate: observed.rollout}
    for stage in plan.stages:
        match stage:
            case Resize():
                pass  # Its lines also name the Pods that cannot be resized, so they appear without it too.
            case AddTemporaryReplicas():
                yield from _describe_temporary_replicas(
                    stage, last_required=change.new.replicas + plan.temporary_replicas.required
                )
            case Migrate() | RollingUpdate():
                yield from details.pop(type(stage))
            case RemoveTemporaryReplicas():
                yield (
                    "remove the optional extra copies"
                    if stage.overrides.temporary_replicas
                    else "remove the temporary replicas"
                )
            case Reconcile():
                # Switchovers without a rollout, and slots whose servers did not respond.
                yield from chain.from_iterable(details.values())


def _describe_temporary_replicas(stage: AddTemporaryReplicas, *, last_required: int) -> Iterator[str]:
    for ordinal in sorted({member.ordinal for member in stage.members}):
        members = [member for member in stage.members if member.ordinal == ordinal]
        condition = "" if ordinal <= last_required else ", if there is room"
        yield f"add {describe_temporary_replicas(members)} for the rollout (full sync){condition}"


def _describe_migration(change: SpecChange, migration: MigrationEstimate) -> str:
    """Return the line for a new layout or for slots that have left their shard, or "" if no slot migrates."""
    if change.moving:
        return describe_migration(*change.layouts, migration.size, migrated=migration.migrated)
    return "" if migration.size is None else describe_misplaced_slots(migration.size)


def warn_of_risks(change: SpecChange, observed: DriftObservation, engine: Engine) -> None:
    """Warn of full syncs that would stall writes, slots that do not fit, and a placement that is not fault tolerant."""
    changes_layout = bool(change.moving)
    if observed.rollout and (stall := preview_stall(change.old)):
        engine.warn(stall)
    if changes_layout and observed.migration.capacity_problem:
        engine.warn(observed.migration.capacity_problem)
    changes_placement = changes_layout or bool(observed.rollout)
    if not changes_placement and (risk := tolerance_warning(observed.tolerance)):
        engine.warn(risk)


def warn_of_fence(observed: DriftObservation, engine: Engine) -> None:
    """Warn of the lockout of an instance whose data has moved. It outlasts a revert of the move, unseen in the spec."""
    if observed.successor:
        engine.warn(
            f"clients are locked out, because the data has moved to {observed.successor}. Remove this instance when "
            "you no longer need it, or see docs/how-to/move-in.md#go-back."
        )
