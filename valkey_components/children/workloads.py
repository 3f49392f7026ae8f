"""The StatefulSets or Deployments of an instance's servers, and their PVCs."""

from __future__ import annotations

from functools import partial

import pulumi
import pulumi_kubernetes as kubernetes

from valkeyctl.dataplane.model import Member
from valkeyctl.kube.labels import WorkloadKind, workload_name

from ..manifests import workloads
from ..manifests.metadata import NO_WAIT, selector
from ..manifests.pod.template import pod_template
from ..names import claim_name, headless_name
from ..servers import Args, Servers
from .context import Children


def create_workloads(
    children: Children, servers: Servers[Args], shard: int, *after: pulumi.Resource
) -> list[pulumi.Resource]:
    """Create the StatefulSet of a shard, or the Deployments of its members. They depend on `after`."""
    if servers.workload_kind is WorkloadKind.DEPLOYMENT:
        return [_create_deployment(children, servers, member, *after) for member in servers.members(shard)]
    return [_create_statefulset(children, servers, shard, *after, *_create_claims(children, servers, shard))]


def _create_deployment(
    children: Children, servers: Servers[Args], member: Member, *after: pulumi.Resource
) -> pulumi.Resource:
    name = WorkloadKind.DEPLOYMENT.workload_name(servers.instance, member)
    template = servers.derive(lambda: workloads.member_template(servers.current_pod(member.shard), member))
    spec = workloads.deployment_spec(
        servers.instance, member, children.preflight.admitted(workload_name(servers.instance, 0), template)
    )
    metadata = servers.identity.metadata(name, shard=member.shard, annotations=NO_WAIT)
    return kubernetes.apps.v1.Deployment(name, metadata=metadata, spec=spec, opts=children.object_options(*after))


def _create_statefulset(
    children: Children, servers: Servers[Args], shard: int, *after: pulumi.Resource
) -> pulumi.Resource:
    args, name = servers.args, workload_name(servers.instance, shard)
    declared = servers.derive(lambda: pod_template(servers.current_pod(shard)))
    template = children.preflight.admitted(workload_name(servers.instance, 0), declared)
    claim = args.persistence and workloads.claim_spec(args.persistence, servers.derive)
    labels, pods = selector(servers.instance, shard), 0 if args.paused else 1 + args.replicas
    spec = workloads.statefulset_spec(headless_name(servers.instance), labels, template, pods=pods, claim=claim)
    annotations = workloads.workload_annotations(args.persistence, servers.derive)
    metadata = servers.identity.metadata(name, shard=shard, annotations=annotations)
    opts = children.object_options(*after, ignore_changes=workloads.IGNORED_CHANGES)
    return kubernetes.apps.v1.StatefulSet(name, metadata=metadata, spec=spec, opts=opts)


def _create_claims(children: Children, servers: Servers[Args], shard: int) -> list[pulumi.Resource]:
    """Create a PVC for each Pod, under the name that the StatefulSet controller expects."""
    persistence = servers.args.persistence
    if persistence is None:
        return []
    names = (claim_name(workload_name(servers.instance, shard), member.ordinal) for member in servers.members(shard))
    annotations = workloads.claim_annotations(persistence, servers.derive)
    metadata = partial(servers.identity.metadata, shard=shard, annotations=annotations)
    return [children.claim(name, metadata(name), persistence) for name in names]
