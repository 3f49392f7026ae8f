"""The Deployment of one member, for `workloadType: Deployment` (ADR 25)."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

from pulumi import Input

from valkeyctl.dataplane.model import Member

from ..metadata import member_selector
from ..pod.template import ServerPod, pod_template

if TYPE_CHECKING:
    from pulumi_kubernetes.apps.v1 import DeploymentSpecArgsDict
    from pulumi_kubernetes.core.v1 import PodTemplateSpecArgsDict


def member_template(shard_pod: ServerPod, member: Member) -> PodTemplateSpecArgsDict:
    """Return the Pod template of a member: that of its shard, with a fixed host name and ordinal."""
    pod = replace(shard_pod, member=member)
    template = cast("Any", pod_template(pod))
    # The StatefulSet controller adds the same three things to its Pods.
    template["metadata"]["labels"] |= member_selector(pod.names.instance, member)
    template["spec"] |= {"hostname": pod.hostname, "subdomain": pod.names.headless}
    return template


def deployment_spec(instance: str, member: Member, template: Input[PodTemplateSpecArgsDict]) -> DeploymentSpecArgsDict:
    """Return the Deployment spec of a member: one Pod of its `member_template`."""
    return {
        "replicas": 1,
        "selector": {"match_labels": member_selector(instance, member)},
        # `pulumi up` resumes one Deployment at a time, because the order depends on which member is the primary.
        "paused": True,
        # `Recreate` would wait forever for a Pod that is stuck terminating on a lost Kubernetes node.
        "strategy": {"type": "RollingUpdate", "rolling_update": {"max_surge": 0, "max_unavailable": 1}},
        "revision_history_limit": 1,
        "template": template,
    }
