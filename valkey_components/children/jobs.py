"""The child resources for `backup` and `bootstrap`."""

from __future__ import annotations

from collections.abc import Sequence

import pulumi
import pulumi_kubernetes as kubernetes

from valkeyctl.dataplane.model import Member
from valkeyctl.providers import BackupDestination, UpgradeBackup
from valkeyctl.providers.upgrade_backup import UpgradeBackupArgs

from ..args.backup import JobSettings
from ..config.versions import version_label
from ..manifests import rbac
from ..manifests.network.policy import job_policy_spec
from ..manifests.pod.code import job_code
from ..servers import Args, Servers
from .context import Children


def create_jobs(
    children: Children, servers: Servers[Args], secrets: Sequence[pulumi.Resource]
) -> list[pulumi.Resource]:
    """Create the CronJobs, their shared objects, and the test of the destination. The Jobs mount `secrets`."""
    if not servers.jobs:
        return []
    args, admitted = servers.args, children.preflight.admitted
    shared = _create_shared_objects(children, servers)
    opts = children.object_options(*shared, *secrets)
    resources = shared + [
        kubernetes.batch.v1.CronJob(
            name, metadata=servers.identity.metadata(name), spec=admitted(name, servers.derive(spec)), opts=opts
        )
        for name, spec in servers.cron_jobs().items()
    ]
    if backup := args.backup:
        keys = {"destination", *JobSettings.model_fields} - {"resources"}
        settings = servers.derive(lambda: backup.model_dump(include=keys, by_alias=True, exclude_defaults=True))
        connection, after = children.access.connection, children.options(*resources)
        resources.append(BackupDestination(servers.instance, connection, args.namespace, settings, after))
    return resources


def _create_shared_objects(children: Children, servers: Servers[Args]) -> list[pulumi.Resource]:
    name, policy, jobs = servers.names.backup, servers.args.networking.policy, servers.jobs
    metadata = children.inputs.with_metadata(
        servers.identity.metadata(name),
        "annotations",
        lambda: {key: value for job in jobs for key, value in (job.service_account_annotations or {}).items()},
    )
    members = [Member(shard, ordinal) for shard in range(servers.shards) for ordinal in range(servers.max_replicas + 1)]
    rules = rbac.job_rules(servers.instance, members, servers.workload_kind)
    resources = [
        children.code(name, lambda: job_code(servers.names)),
        kubernetes.core.v1.ServiceAccount(
            name, metadata=metadata, automount_service_account_token=False, opts=children.object_options()
        ),
        *children.role(name, rbac.policy_rules(rules), account=name),
    ]
    if policy.enabled:
        spec = servers.derive(
            lambda: job_policy_spec(
                servers.instance, policy, (port for job in jobs for port in (*job.egress_ports, *job.proxy_ports()))
            )
        )
        resources.append(children.network_policy(name, spec))
    return resources


def create_upgrade_backup(
    children: Children, servers: Servers[Args], after: Sequence[pulumi.Resource]
) -> list[pulumi.Resource]:
    """Create the resource that takes a backup before a change of version, if the spec asks for one."""
    args, derive = servers.args, servers.derive
    if args.backup is None or not args.backup.before_upgrade:
        return []
    upgrade = UpgradeBackupArgs(
        namespace=args.namespace,
        instance=servers.instance,
        image=derive(lambda: args.server_image),
        version=derive(lambda: version_label(args.server_image)),
        shards=servers.shards,
        replicas=args.replicas,
        paused=args.paused,
        timeout_s=derive(lambda: args.timeout_s),
    )
    return [UpgradeBackup(servers.instance, children.access.connection, upgrade, children.options(*after))]
