"""The child resources for the agents: their code and their permissions."""

from __future__ import annotations

from collections.abc import Iterator

import pulumi
import pulumi_kubernetes as kubernetes
from pulumi import ResourceOptions

from ..manifests import admission, rbac
from ..manifests.jobs.bootstrap import source_config
from ..manifests.network.policy import source_policy_spec
from ..servers import Args, Servers
from .context import Children


def create_agent_resources(children: Children, servers: Servers[Args]) -> list[pulumi.Resource]:
    """Create the ConfigMap with the Pods' code, the ServiceAccount, and what grants or limits its access."""
    name, opts = servers.names.agent, children.object_options()
    own = servers.derive(lambda: rbac.policy_rules(_agent_rules(servers)))
    restricted = rbac.policy_rules([rbac.restricted_endpoints_rule(servers.instance)])
    added = children.preflight.restricts_endpoints().apply(lambda is_needed: restricted if is_needed else [])
    rules = pulumi.Output.all(own, added).apply(lambda both: [*both[0], *both[1]])
    return [
        children.code(name, lambda: servers.code),
        kubernetes.core.v1.ServiceAccount(
            name, metadata=servers.identity.metadata(name), automount_service_account_token=False, opts=opts
        ),
        *children.role(name, rules, account=name),
        *(_create_admission_policies(servers, opts) if servers.args.agent.admission_policy else ()),
        *_create_source_access(children, servers),
    ]


def _agent_rules(servers: Servers[Args]) -> Iterator[rbac.Rule]:
    yield from servers.rbac_rules()
    yield from rbac.user_rules(servers.users)
    yield from rbac.connection_rules((spec.name for spec in servers.connection_secrets), servers.connection_sources())


def _create_admission_policies(servers: Servers[Args], opts: ResourceOptions) -> list[pulumi.Resource]:
    namespace, api = pulumi.Output.from_input(servers.args.namespace), kubernetes.admissionregistration.v1
    copies = servers.derive(lambda: [one for spec in servers.connection_secrets for one in spec.namespaces])
    resources: list[pulumi.Resource] = []
    for policy in admission.write_policies(servers.names, cluster=servers.args.cluster_mode):
        name = f"{servers.names.agent}-{policy.resource}"
        metadata = servers.identity.cluster_metadata(namespace.apply(policy.name))
        others = copies if policy.resource == "secrets" else []
        spec = pulumi.Output.all(namespace, others).apply(lambda known, policy=policy: policy.spec(*known))
        resources += [
            api.ValidatingAdmissionPolicy(name, metadata=metadata, spec=spec, opts=opts),
            api.ValidatingAdmissionPolicyBinding(
                name, metadata=metadata, spec=namespace.apply(policy.binding_spec), opts=opts
            ),
        ]
    return resources


def _create_source_access(children: Children, servers: Servers[Args]) -> list[pulumi.Resource]:
    """Let the agents read the Secrets of a source that the instance follows, and connect to its port.

    The objects are separate from the agents' own Role and NetworkPolicy because of the cutover. Pulumi would update
    those before it, whereas it deletes these only after it has succeeded (ADR 27).
    """
    source, networking, names = servers.args.followed_source, servers.args.networking, servers.names
    if source is None:
        return []
    rules = servers.derive(lambda: rbac.policy_rules(rbac.source_rules(source_config(source))))
    resources = children.role(names.source, rules, account=names.agent)
    if networking.policy.enabled and networking.policy.egress:
        spec = servers.derive(lambda: source_policy_spec(names.instance, networking, source.port))
        resources.append(children.network_policy(names.source, spec))
    return resources
