"""The StatefulSets or Deployments of an instance's servers, and their PVCs."""

import pulumi
import pulumi_kubernetes as kubernetes

from valkeyctl.dataplane.model import Member
from valkeyctl.kube.labels import WorkloadKind, workload_name
from valkeyctl.providers.resources.objects import PodCode

from ..manifests import workloads
from ..manifests.metadata import NO_WAIT
from ..manifests.pod.template import pod_template
from ..servers import Args, Servers
from .context import Children, hiding_status

type Workloads = dict[str, kubernetes.apps.v1.StatefulSet | kubernetes.apps.v1.Deployment]


def create_workloads(
    children: Children, servers: Servers[Args], code: PodCode, shard: int, *after: pulumi.Resource
) -> Workloads:
    """Create the StatefulSet of a shard, or the Deployments of its members, by name. They depend on `after`."""
    if servers.workload_kind is WorkloadKind.DEPLOYMENT:
        names = {WorkloadKind.DEPLOYMENT.workload_name(servers.instance, one): one for one in servers.members(shard)}
        return {name: _create_deployment(children, servers, code, member, *after) for name, member in names.items()}
    args = servers.args
    declared = servers.derive(lambda: pod_template(servers.current_pod(shard)))
    template = code.with_bytecode(children.preflight.admitted(workload_name(servers.instance, 0), declared))
    name = workload_name(servers.instance, shard)
    size = 1 + args.replicas
    workload = children.statefulset(
        name, template, *after, size=size, paused=args.paused, persistence=args.persistence, shard=shard
    )
    return {name: workload}


def _create_deployment(
    children: Children, servers: Servers[Args], code: PodCode, member: Member, *after: pulumi.Resource
) -> kubernetes.apps.v1.Deployment:
    name = WorkloadKind.DEPLOYMENT.workload_name(servers.instance, member)
    declared = servers.derive(lambda: workloads.member_template(servers.current_pod(member.shard), member))
    template = code.with_bytecode(children.preflight.admitted(workload_name(servers.instance, 0), declared))
    spec = workloads.deployment_spec(servers.instance, member, template)
    metadata = servers.identity.metadata(name, shard=member.shard, annotations=NO_WAIT)
    return kubernetes.apps.v1.Deployment(
        children.names.of(name), metadata=metadata, spec=spec, opts=hiding_status(children.object_options(*after))
    )
