"""The checks of temporary replicas for a rollout that `Preflight` did not expect.

`Preflight` normally makes these checks before anything changes. But it cannot know that a resize in place will fail, or
that a Pulumi transform changes the Pod template. The update then makes the checks itself.
"""

from collections.abc import Collection

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.model import pod_name
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.size import differs_only_in_size
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.pods.volumes import claim_name, read_claims
from valkeyctl.kube.pods.workloads import name_of, storage_of, template_of
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.observe.temporary_replicas import certificate_obstacle
from valkeyctl.operations.plan.model import SpecOverrides
from valkeyctl.operations.steps.pods.trial_pods import TrialPod, replica_pod, run_at_once, trial_inputs
from valkeyctl.operations.steps.rollout.temporary_replicas import refuse_retained_claims

_REVERT = "or revert the change. Until then, a Pod that is recreated gets the new template."


def was_foreseen(pod: PodState, revision: str) -> bool:
    """Return whether `Preflight` expected the replacement of this Pod, and has therefore made the checks. Pure."""
    is_outdated = pod.exists and pod.revision != revision
    needs_more_than_resize = is_outdated and not differs_only_in_size(pod.revision, revision)
    return needs_more_than_resize or pod.volume_change is not None


def check_fallback(
    desired: AssignmentInputs, discovery: MemberDiscovery, pods: Collection[PodState], engine: Engine
) -> None:
    """Raise ChangeRefusedError if temporary replicas for `pods`, the only members of their shards, could not run.

    Starts a trial Pod for each. Also raises KubeError.
    """
    members = SpecOverrides(temporary_replicas=1).apply_to(desired).temporary_members
    api = discovery.api
    names = [pod_name(desired.instance, member) for member in members]
    if any(pod.has_claim for pod in pods):
        refuse_retained_claims(list(map(claim_name, names)), read_claims(api, desired.namespace), desired.namespace)
    if obstacle := certificate_obstacle(desired, api, names):
        raise ChangeRefusedError(
            "cannot add a temporary replica for a Pod that must be replaced",
            cause=obstacle,
            remedy=f"Add the Pods with ordinal 1 to the certificate's subject alternative names, {_REVERT}",
        )
    workload = min(discovery.workloads(), key=name_of)
    spec = template_of(workload)["spec"]
    storage = desired.volumes or storage_of(workload)
    trial_pods = [
        TrialPod(
            f"the temporary replica {member}",
            replica_pod(spec, member.shard, storage, api.added_metadata),
            f"Make room for one more Pod per shard, {_REVERT}",
        )
        for member in members
    ]
    try:
        run_at_once(trial_pods, trial_inputs(desired.ref, workload, desired.timeout_s), engine)
    except ChangeRefusedError as error:
        error.what = (
            "Kubernetes can neither update every Pod in place nor provide a temporary replica; no Pod was replaced"
        )
        raise
