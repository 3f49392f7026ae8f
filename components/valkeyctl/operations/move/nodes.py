"""The scheduler's rules that depend only on a Node, which a preview can evaluate. Pure.

See https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/. A trial Pod covers the other rules.
"""

from __future__ import annotations

from valkeyctl.kube.api.objects import Object, condition_of
from valkeyctl.kube.pods.selectors import holds

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


def admits(node: Object, pod_spec: Object) -> bool:
    """Return whether a Node is Ready and schedulable, and the Pod's selectors and tolerations allow it."""
    spec: Object = node.get("spec", {})
    if spec.get("unschedulable") or condition_of(node, "Ready").get("status") != "True":
        return False
    # `PreferNoSchedule` counts too: the cluster autoscaler puts it on a node that it is about to remove.
    for taint in spec.get("taints", ()):
        if not any(_tolerates(toleration, taint) for toleration in pod_spec.get("tolerations", ())):
            return False
    has_labels = pod_spec.get("nodeSelector", {}).items() <= node["metadata"].get("labels", {}).items()
    return has_labels and is_selected(node, pod_spec.get("affinity", {}).get("nodeAffinity", {}).get(REQUIRED))


def is_selected(node: Object, selector: Object | None) -> bool:
    """Return whether a Node matches the NodeSelector of a Pod or a PersistentVolume. `Gt` and `Lt` never match."""
    if selector is None:
        return True
    labels = node["metadata"].get("labels", {})
    fields = {"metadata.name": node["metadata"]["name"]}
    for term in selector["nodeSelectorTerms"]:
        results = [holds(requirement, labels) for requirement in term.get("matchExpressions", ())]
        results += [holds(requirement, fields) for requirement in term.get("matchFields", ())]
        if results and all(results):
            return True
    return False


def is_spread(pod_spec: Object) -> bool:
    """Return whether a Pod has a rule that keeps it apart from other Pods, and none that keeps it near them."""
    affinity: Object = pod_spec.get("affinity", {})
    separates = affinity.get("podAntiAffinity") or pod_spec.get("topologySpreadConstraints")
    return bool(separates) and not affinity.get("podAffinity")


def _tolerates(toleration: Object, taint: Object) -> bool:
    is_for_taint = all(toleration.get(name, taint[name]) == taint[name] for name in ("key", "effect"))
    accepts_value = toleration.get("operator") == "Exists" or toleration.get("value") == taint.get("value")
    return is_for_taint and accepts_value
