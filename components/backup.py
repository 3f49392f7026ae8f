"""The child resources for `backup`, and those that all Jobs of an instance share."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, cast

import pulumi
import pulumi_kubernetes as kubernetes

from valkeyctl.dataplane.model import Member
from valkeyctl.kube.labels import WorkloadKind
from valkeyctl.providers import AgentCode
from valkeyctl.providers.bundle.archive import JOB_BUNDLE_FILE, bundle_digest

from .args.backup import JobSettings
from .args.deferred import Derive
from .args.instance import InstanceSettings, Location
from .inputs import Inputs
from .manifests import rbac
from .manifests.jobs.backup import backup_cron_job_spec, verify_cron_job_spec
from .manifests.metadata import Identity
from .manifests.network.policy import job_policy_spec
from .monitoring import ObjectRef
from .names import Names
from .provider import KubernetesAccess, child_options


def job_objects(names: Names, args: InstanceSettings) -> list[ObjectRef]:
    """Return the API version, kind and name of each object that `create_job_resources` creates."""
    kinds = [
        ("v1", "ConfigMap"),
        ("v1", "ServiceAccount"),
        (f"{rbac.RBAC}/v1", "Role"),
        (f"{rbac.RBAC}/v1", "RoleBinding"),
        *([("networking.k8s.io/v1", "NetworkPolicy")] if args.networking.policy.enabled else []),
    ]
    return [(version, kind, names.backup) for version, kind in kinds]


def create_job_resources(
    component: pulumi.Resource,
    inputs: Inputs[Location],
    args: InstanceSettings,
    identity: Identity,
    access: KubernetesAccess,
    *,
    settings: Sequence[JobSettings],
    members: Sequence[Member],
    preflight: pulumi.Resource,
) -> list[pulumi.Resource]:
    """Create the code, ServiceAccount, Role, RoleBinding and NetworkPolicy for the Jobs with any of `settings`."""
    name, policy = Names(identity.instance).backup, args.networking.policy
    metadata, opts = identity.metadata(name), child_options(component, preflight, provider=access.objects)

    def annotations() -> dict[str, str]:
        return {key: value for job in settings for key, value in (job.service_account_annotations or {}).items()}

    rules = rbac.job_rules(identity.instance, members, WorkloadKind(args.workload_type))
    resources: list[pulumi.Resource] = [
        AgentCode(
            name,
            connection=access.connection,
            namespace=identity.namespace,
            file=JOB_BUNDLE_FILE,
            digest=bundle_digest(JOB_BUNDLE_FILE),
            owner=identity.owner,
            labels=identity.labels(),
            opts=child_options(component, preflight),
        ),
        kubernetes.core.v1.ServiceAccount(
            name,
            metadata=inputs.with_metadata(metadata, "annotations", annotations),
            automount_service_account_token=False,
            opts=opts,
        ),
        kubernetes.rbac.v1.Role(name, metadata=metadata, rules=rbac.policy_rules(rules), opts=opts),
        kubernetes.rbac.v1.RoleBinding(
            name,
            metadata=metadata,
            role_ref=rbac.role_ref(name),
            subjects=rbac.subjects(name, identity.namespace),
            opts=opts,
        ),
    ]
    if policy.enabled:
        spec = inputs.derive(
            lambda: job_policy_spec(identity.instance, policy, (port for job in settings for port in job.egress_ports))
        )
        resources.append(kubernetes.networking.v1.NetworkPolicy(name, metadata=metadata, spec=spec, opts=opts))
    return resources


def backup_objects(names: Names, args: InstanceSettings) -> list[ObjectRef]:
    """Return the API version, kind and name of each object that `create_backup` creates."""
    return [] if args.backup is None else [("batch/v1", "CronJob", name) for name in (names.backup, names.verify)]


def create_backup(
    args: InstanceSettings, identity: Identity, derive: Derive, opts: pulumi.ResourceOptions
) -> list[pulumi.Resource]:
    """Create the CronJobs that take and verify backups, if the spec has `backup`."""
    names, backup = Names(identity.instance), args.backup
    if backup is None:
        return []
    return [
        create_cron_job(names.backup, identity, derive(partial(backup_cron_job_spec, identity, args, backup)), opts),
        create_cron_job(names.verify, identity, derive(partial(verify_cron_job_spec, identity, args, backup)), opts),
    ]


def create_cron_job(
    name: str, identity: Identity, spec: pulumi.Input[Mapping[str, Any]], opts: pulumi.ResourceOptions
) -> pulumi.Resource:
    """Create a CronJob from a `spec` in API format."""
    return kubernetes.batch.v1.CronJob(name, metadata=identity.metadata(name), spec=cast("Any", spec), opts=opts)
