"""The objects that let the agents reach a source that the instance follows.

They are separate from the agents' own Role and NetworkPolicy because of the cutover. Pulumi would update those before
it, whereas it deletes these only after it has succeeded (ADR 27).
"""

from __future__ import annotations

import pulumi
import pulumi_kubernetes as kubernetes

from .args.deferred import Derive
from .args.instance import InstanceSettings
from .manifests import rbac
from .manifests.jobs.bootstrap import source_config
from .manifests.metadata import Identity
from .manifests.network.policy import source_policy_spec
from .names import Names


def source_objects(names: Names, args: InstanceSettings) -> list[tuple[str, str, str]]:
    """Return the API version, kind and name of each object that `create_source_access` creates."""
    if args.followed_source is None:
        return []
    policies = [("networking.k8s.io/v1", "NetworkPolicy", names.source)] if _restricts_egress(args) else []
    return [*((f"{rbac.RBAC}/v1", kind, names.source) for kind in ("Role", "RoleBinding")), *policies]


def create_source_access(
    args: InstanceSettings,
    identity: Identity,
    derive: Derive,
    opts: pulumi.ResourceOptions,
) -> list[pulumi.Resource]:
    """Let the agents read the source's Secrets and connect to its port."""
    source, names = args.followed_source, Names(identity.instance)
    if source is None:
        return []
    name, metadata = names.source, identity.metadata(names.source)
    rules = derive(lambda: rbac.policy_rules(rbac.source_rules(source_config(source))))
    subjects = rbac.subjects(names.agent, identity.namespace)
    resources: list[pulumi.Resource] = [
        kubernetes.rbac.v1.Role(name, metadata=metadata, rules=rules, opts=opts),
        kubernetes.rbac.v1.RoleBinding(
            name, metadata=metadata, role_ref=rbac.role_ref(name), subjects=subjects, opts=opts
        ),
    ]
    if _restricts_egress(args):
        spec = derive(lambda: source_policy_spec(names.instance, args.networking, source.port))
        resources.append(kubernetes.networking.v1.NetworkPolicy(name, metadata=metadata, spec=spec, opts=opts))
    return resources


def _restricts_egress(args: InstanceSettings) -> bool:
    return args.networking.policy.enabled and args.networking.policy.egress
