"""The dry run of what a rollout needs from Kubernetes: room for temporary replicas, and new volumes (ADR 32)."""

from valkeyctl.operations.check.persistence.volumes import plan_volumes
from valkeyctl.operations.check.temporary_replicas import first_replicas
from valkeyctl.operations.inputs.change import Change
from valkeyctl.operations.steps.pods.trial_pods import TrialPod, replica_pod, run_at_once, volume_pod
from valkeyctl.operations.steps.rollout.temporary_replicas import IN_PLACE_REMEDY


def dry_run_capacity(change: Change) -> None:
    """Start a Pod for each temporary replica and each new kind of volume, all at once, and delete them again.

    Raises ChangeRefusedError if one cannot start within `timeoutSeconds`. Only warns if Jobs are not allowed.
    Also raises KubeError.
    """
    new = change.new
    plans = plan_volumes(change)
    replicas = first_replicas(change)
    volumes = [plan for plan in plans if plan.provisions and not (plan.holds_data and replicas)]
    if not replicas and not volumes:
        return
    spec = new.pod_templates[0].template["spec"]
    alternative = "" if any(plan.holds_data for plan in plans) else IN_PLACE_REMEDY
    trial_pods = [
        TrialPod(
            f"the temporary replica {member}",
            replica_pod(spec, member.shard, new.storage, new.added_metadata),
            f"Make room for one more Pod per shard, or correct the spec. {alternative}".rstrip(),
        )
        for member in replicas
    ]
    trial_pods += [
        TrialPod(
            f"a volume with {plan.after}",
            volume_pod(spec, plan.after, new.added_metadata),
            f"Correct `{plan.where}`. `kubectl -n {new.namespace} get events` shows the provisioner's errors.",
        )
        for plan in volumes
    ]
    run_at_once(trial_pods, new, change.engine)
