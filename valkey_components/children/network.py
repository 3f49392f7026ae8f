"""The Services and the NetworkPolicy of an instance's servers."""

from __future__ import annotations

from functools import partial

import pulumi

from valkeyctl.kube.labels import external_service_name

from ..manifests.network.policy import server_policy_spec
from ..manifests.network.services import headless_spec, member_service_spec, role_service_spec, service_spec
from ..servers import Args, Servers
from .context import Children


def create_services(children: Children, servers: Servers[Args]) -> list[pulumi.Resource]:
    """Create the Services of all members, and one for each member that outside clients are redirected to."""
    instance, access, exposed = servers.instance, servers.args.networking.access, set(servers.args.exposed_services)
    services = [
        children.service(servers.names.headless, headless_spec(instance)),
        children.service(servers.names.service, service_spec(instance), None if access.is_external else access),
    ]
    for member in servers.all_members:
        if str(member) in exposed:
            spec = servers.derive(partial(member_service_spec, access, instance, member))
            services.append(children.service(external_service_name(instance, str(member)), spec, access))
    return services


def create_role_services(children: Children, servers: Servers[Args]) -> list[pulumi.Resource]:
    """Create the Services of the primary and the replicas. `pulumi up` and the agents write the EndpointSlices."""
    access = servers.args.networking.access
    return [
        children.service(name, servers.derive(partial(role_service_spec, access, suffix)), access)
        for suffix, name in (("rw", servers.names.primary), ("ro", servers.names.replicas))
    ]


def create_network_policy(children: Children, servers: Servers[Args]) -> list[pulumi.Resource]:
    """Create the NetworkPolicy, unless the spec disables it."""
    args, jobs = servers.args, bool(servers.jobs)
    if not args.networking.policy.enabled:
        return []
    spec = servers.derive(
        lambda: server_policy_spec(
            servers.instance, args.networking, cluster=args.cluster_mode, exporter=args.exporter.enabled, jobs=jobs
        )
    )
    return [children.network_policy(servers.names.service, spec)]
