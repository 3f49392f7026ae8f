"""The Deployment of one member, for `workloadType: Deployment` (ADR 25)."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

from valkeyctl.dataplane.model import Member

from .metadata import member_selector
from .pod import ServerPod, pod_template

if TYPE_CHECKING:
    from pulumi_kubernetes.apps.v1 import DeploymentSpecArgsDict


def deployment_spec(shard_pod: ServerPod, member: Member) -> DeploymentSpecArgsDict:
    """Return the Deployment spec of a member: one Pod of its shard's template, with a fixed host name and ordinal."""
    pod = replace(shard_pod, member=member)
    labels = member_selector(pod.names.instance, member)
    template = cast("Any", pod_template(pod))
    # The StatefulSet controller adds the same three things to its Pods.
    template["metadata"]["labels"] |= labels
    template["spec"] |= {"hostname": pod.hostname, "subdomain": pod.names.headless}
    return {
        "replicas": 1,
        "selector": {"match_labels": labels},
        # `pulumi up` resumes one Deployment at a time, because the order depends on which member is the primary.
        "paused": True,
        # `Recreate` would wait forever for a Pod that is stuck terminating on a lost Kubernetes node.
        "strategy": {"type": "RollingUpdate", "rolling_update": {"max_surge": 0, "max_unavailable": 1}},
        "revision_history_limit": 1,
        "template": template,
    }
