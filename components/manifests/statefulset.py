"""The StatefulSet of a shard, its PersistentVolumeClaims and the PodDisruptionBudget."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pulumi_kubernetes as kubernetes
from pulumi import ResourceOptions

from valkeyctl.kube.labels import RECLAIM_ANNOTATION

from ..args.instance import Persistence
from ..args.validation import size_bytes
from .metadata import NO_WAIT, selector
from .pod import DATA_VOLUME, ServerPod, pod_template

if TYPE_CHECKING:
    from pulumi_kubernetes.apps.v1 import StatefulSetSpecArgsDict
    from pulumi_kubernetes.core.v1 import PersistentVolumeClaimSpecArgsDict
    from pulumi_kubernetes.meta.v1 import ObjectMetaArgsDict
    from pulumi_kubernetes.policy.v1 import PodDisruptionBudgetSpecArgsDict

# ----------------------------------------------------------------------------------------------------------------------
# The volume claims of an instance: declared here, one for each Pod, and found by its StatefulSet under their names.

#: Fixed once a claim exists: Pulumi would replace the claim, and the data with it.
IGNORED_CLAIM_CHANGES = ["spec.accessModes", "spec.selector", "spec.storageClassName", "spec.volumeName"]


def own_annotations(persistence: Persistence) -> dict[str, str]:
    """What a claim says beside what every object does.

    What becomes of it with its instance Pulumi alone knows else: a policy pack, and a preview's own words, go by this.
    """
    return {**NO_WAIT, RECLAIM_ANNOTATION: persistence.reclaim_policy}


def claim(
    name: str, metadata: ObjectMetaArgsDict, persistence: Persistence, opts: ResourceOptions
) -> kubernetes.core.v1.PersistentVolumeClaim:
    """A claim. One that is to be retained leaves Pulumi's state on destroy, and stays in Kubernetes."""
    # None, not False: what the program says of the whole component then holds for its claims, too.
    retained = True if persistence.reclaim_policy == "Retain" else None
    kept = ResourceOptions(ignore_changes=IGNORED_CLAIM_CHANGES, retain_on_delete=retained)
    return kubernetes.core.v1.PersistentVolumeClaim(
        name, metadata=metadata, spec=claim_spec(persistence), opts=ResourceOptions.merge(opts, kept)
    )


def claim_spec(persistence: Persistence) -> PersistentVolumeClaimSpecArgsDict:
    """A claim of the declared size. Only its size may change later, and only upwards."""
    spec: PersistentVolumeClaimSpecArgsDict = {
        "access_modes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": persistence.size}},
    }
    if persistence.storage_class_name is not None:
        spec["storage_class_name"] = persistence.storage_class_name
    return spec


def storage_of(persistence: Persistence | None) -> dict[str, Any] | None:
    """What may not change freely from one `up` to the next, for `Preflight` to compare."""
    if persistence is None:
        return None
    size = persistence.size
    return {"size": size, "bytes": size_bytes(size), "storageClassName": persistence.storage_class_name}


# ----------------------------------------------------------------------------------------------------------------------
# The StatefulSet of a shard.

#: Pulumi would replace the StatefulSet, and all its Pods at once, for a change of these. Grown volumes change their
#: template, while only the claims themselves grow; the limit of revisions somebody may have changed by kubectl.
IGNORED_CHANGES = ["spec.volumeClaimTemplates", "spec.revisionHistoryLimit"]


def statefulset_spec(
    pod: ServerPod, *, replicas: int, persistence: Persistence | None, paused: bool = False
) -> StatefulSetSpecArgsDict:
    """A shard's workload: its primary and `replicas` more; `paused`: none of them for now.

    Every field that Kubernetes lets nobody change, and for which Pulumi would replace the StatefulSet and all its Pods
    at once, is a constant here or the instance's name.
    """
    spec: StatefulSetSpecArgsDict = {
        "service_name": pod.names.headless,
        "replicas": 0 if paused else 1 + replicas,
        "selector": {"match_labels": selector(pod.names.instance, pod.shard)},
        # Members find each other by themselves: none waits for another to be ready.
        "pod_management_policy": "Parallel",
        # Which Pod is replaced when is for those to decide who know which one is the primary.
        "update_strategy": {"type": "OnDelete"},
        "revision_history_limit": 10,
        "template": pod_template(pod),
    }
    if persistence is not None:
        spec["volume_claim_templates"] = [{"metadata": {"name": DATA_VOLUME}, "spec": claim_spec(persistence)}]
    return spec


# ----------------------------------------------------------------------------------------------------------------------
# The disruption budget.


def budget_spec(instance: str) -> PodDisruptionBudgetSpecArgsDict:
    """One member of the instance at a time: a second one could be the shard's last copy, or the majority's last vote.

    A Pod that isn't ready may always be evicted: a node can be drained though a member on it is broken. A replica that
    has just lost its primary is ready still (ADR 0020).
    """
    return {
        "max_unavailable": 1,
        "unhealthy_pod_eviction_policy": "AlwaysAllow",
        "selector": {"match_labels": selector(instance)},
    }
