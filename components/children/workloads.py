"""The StatefulSets or Deployments of an instance's servers, and their PVCs."""

from __future__ import annotations

from functools import partial

import pulumi
import pulumi_kubernetes as kubernetes
from pulumi import ResourceOptions

from valkeyctl.dataplane.model import Member
from valkeyctl.kube.labels import WorkloadKind

from ..manifests.metadata import NO_WAIT
from ..manifests.pod.template import pod_template
from ..manifests.workloads import statefulset
from ..manifests.workloads.deployment import deployment_spec, member_template
from ..servers import Args, Servers
from .context import Children


def create_workloads(
    children: Children, servers: Servers[Args], shard: int, *after: pulumi.Resource
) -> list[pulumi.Resource]:
    """Create the StatefulSet of a shard, or the Deployments of its members. They depend on `after`."""
    if servers.workload_kind is WorkloadKind.DEPLOYMENT:
        return [
            _create_deployment(servers, member, children.object_options(*after)) for member in servers.members(shard)
        ]
    claims = _create_claims(children, servers, shard)
    opts = children.object_options(*after, *claims, ignore_changes=statefulset.IGNORED_CHANGES)
    return [_create_statefulset(servers, shard, opts)]


def _create_deployment(servers: Servers[Args], member: Member, opts: ResourceOptions) -> pulumi.Resource:
    name = WorkloadKind.DEPLOYMENT.workload_name(servers.instance, member)
    template = servers.derive(lambda: member_template(servers.current_pod(member.shard), member))
    spec = deployment_spec(servers.instance, member, template)
    metadata = servers.identity.metadata(name, shard=member.shard, annotations=NO_WAIT)
    return kubernetes.apps.v1.Deployment(name, metadata=metadata, spec=spec, opts=opts)


def _create_statefulset(servers: Servers[Args], shard: int, opts: ResourceOptions) -> pulumi.Resource:
    args, name = servers.args, servers.names.workload(shard)
    template = servers.derive(lambda: pod_template(servers.current_pod(shard)))
    claim = args.persistence and statefulset.claim_spec(args.persistence, servers.derive)
    spec = statefulset.statefulset_spec(
        servers.names, shard, template, replicas=args.replicas, claim=claim, paused=args.paused
    )
    metadata = servers.identity.metadata(name, shard=shard, annotations=NO_WAIT)
    return kubernetes.apps.v1.StatefulSet(name, metadata=metadata, spec=spec, opts=opts)


def _create_claims(children: Children, servers: Servers[Args], shard: int) -> list[pulumi.Resource]:
    """Create a PVC for each Pod, under the name that the StatefulSet controller expects."""
    persistence = servers.args.persistence
    if persistence is None:
        return []
    names = (servers.names.claim(shard, member.ordinal) for member in servers.members(shard))
    metadata = partial(servers.identity.metadata, shard=shard, annotations=statefulset.claim_annotations(persistence))
    return [children.claim(name, metadata(name), persistence) for name in names]
