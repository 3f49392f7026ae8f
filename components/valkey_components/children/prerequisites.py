"""The child resources that must exist before the first Pod of an instance.

These are the Services, the NetworkPolicy, the certificate, the agents' code and permissions, and the templates of the
Jobs for `backup` and `bootstrap`.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any, cast

import pulumi
import pulumi_kubernetes as kubernetes
from pulumi import ResourceOptions

from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.objects import with_added
from valkeyctl.kube.labels import (
    CERT_MANAGER_API,
    OWNER_ANNOTATION,
    SOURCE_POLICY_SUFFIX,
    agent_name,
    backup_name,
    bootstrap_name,
    external_service_name,
    generated_ca_name,
    job_status_name,
    verify_name,
)
from valkeyctl.kube.records.serialization import decode
from valkeyctl.operations.inputs.instance import TlsInputs
from valkeyctl.providers.resources.objects import PodCode
from valkeyctl.providers.resources.steps import (
    BackupDestination,
    GeneratedCertificate,
    IssuedCertificate,
    UpgradeBackup,
)

from ..args.jobs.backup import JobSettings, Pvc
from ..args.jobs.bootstrap import InstanceSource, SourceServer
from ..args.networking.tls import Tls
from ..args.search import uses_coordinator
from ..args.validation import Problem
from ..manifests import admission, rbac
from ..manifests.jobs.backup import job_labels
from ..manifests.jobs.bootstrap import source_config
from ..manifests.metadata import NO_WAIT, selector
from ..manifests.network.policy import (
    Rule,
    all_but_closed_port,
    job_ingress_policy_spec,
    job_policy_spec,
    server_policy_spec,
    source_policy_spec,
)
from ..manifests.network.services import headless_spec, member_service_spec, role_service_spec, service_spec
from ..manifests.network.tls import certificate_spec
from ..manifests.pod.code import job_code
from ..names import headless_name
from ..servers import Args, Servers
from .context import Children, hiding_status


def create_services(children: Children, servers: Servers[Args]) -> list[pulumi.Resource]:
    """Create the headless Service, the Service for clients, and an external Service for each exposed member."""
    instance = servers.instance
    access = servers.args.networking.access
    exposed = set(servers.args.exposed_services)
    services = [
        children.service(headless_name(instance), headless_spec(selector(instance))),
        children.service(instance, service_spec(instance), None if access.is_external else access),
    ]
    for member in servers.all_members:
        if str(member) in exposed:
            spec = servers.derive(partial(member_service_spec, access, instance, member))
            services.append(children.service(external_service_name(instance, str(member)), spec, access))
    return services


def create_role_services(children: Children, servers: Servers[Args]) -> list[pulumi.Resource]:
    """Create the Services of the primary and the replicas. `pulumi up` and the agents write the EndpointSlices."""
    access = servers.args.networking.access
    specs = {suffix: servers.derive(partial(role_service_spec, access, suffix)) for suffix in ("rw", "ro")}
    return [children.service(external_service_name(servers.instance, key), spec, access) for key, spec in specs.items()]


def create_network_policy(children: Children, servers: Servers[Args]) -> list[pulumi.Resource]:
    """Create the NetworkPolicy, unless the spec disables it."""
    args = servers.args
    jobs = bool(servers.jobs)
    if not args.networking.policy.enabled:
        return []

    def member_ports() -> Sequence[Rule]:
        if not (args.cluster_mode and args.networking.relies_on_policy):
            return ()
        search = uses_coordinator(args.modules, args.config)
        return all_but_closed_port(servers.instance, servers.identity.namespace, search=search)

    spec = servers.derive(
        lambda: server_policy_spec(
            servers.instance,
            args.networking,
            cluster=args.cluster_mode,
            exporter=args.exporter.enabled,
            jobs=jobs,
            member_ports=member_ports(),
        )
    )
    return [children.network_policy(servers.instance, spec)]


def create_certificate(children: Children, tls: Tls | None) -> list[pulumi.Resource]:
    """Create the certificate, unless the user provides it, and return what the Pods must wait for."""
    if tls is None:
        return []
    if tls.certificate.generate is not None:
        return [_generate_certificate(children, tls)]
    return [_request_certificate(children, tls)] if tls.certificate.issuer_ref else []


def _generate_certificate(children: Children, tls: Tls) -> pulumi.Resource:
    preflight = children.preflight
    owner = preflight.args["instance"]
    name = tls.secret_of(owner)
    for secret in (name, generated_ca_name(owner)):
        preflight.add_object("v1", "Secret", secret)
    options = children.unprotected().options()
    return GeneratedCertificate(children.names.of(name), preflight, options, labels=children.identity.labels())


def _request_certificate(children: Children, tls: Tls) -> pulumi.Resource:
    """Create a cert-manager Certificate, and return the resource that waits for it."""
    args = children.preflight.args
    name = tls.secret_of(args["instance"])
    namespace = children.identity.namespace
    metadata: Any = children.identity.metadata(name, annotations=NO_WAIT)
    owned = {"labels": children.identity.labels(), "annotations": {OWNER_ANNOTATION: children.identity.owner}}
    spec = pulumi.Output.all(args["tls"], namespace, children.added).apply(
        lambda known: certificate_spec(decode(TlsInputs, known[0]), known[1], with_added(owned, known[2]))
    )
    certificate = kubernetes.apiextensions.CustomResource(
        children.names.of(name),
        CERT_MANAGER_API,
        "Certificate",
        metadata=metadata,
        spec=spec,
        opts=children.object_options(),
    )
    # cert-manager overwrites an existing Secret of this name, and leaves its Secret behind after a destroy.
    # `Preflight` therefore checks the owner of the Secret, and deletes it with the instance.
    children.preflight.add_object("v1", "Secret", name)
    return IssuedCertificate(children.names.of(name), children.preflight, children.options(certificate))


def create_agent_resources(children: Children, servers: Servers[Args]) -> list[pulumi.Resource]:
    """Create the agents' ServiceAccount, RBAC objects and admission policies."""
    name = agent_name(servers.instance)
    opts = children.object_options()
    own = servers.derive(servers.rbac_rules)
    restricted = [rbac.restricted_endpoints_rule(servers.instance)]
    added = children.preflight.restricts_endpoints().apply(lambda is_needed: restricted if is_needed else [])
    rules = pulumi.Output.all(own, added).apply(lambda both: [*both[0], *both[1]])
    return [
        kubernetes.core.v1.ServiceAccount(
            children.names.of(name),
            metadata=servers.identity.metadata(name),
            automount_service_account_token=False,
            opts=opts,
        ),
        *children.role(name, rules, account=name),
        *(_create_admission_policies(servers, opts) if servers.args.agent.admission_policy else ()),
        *_create_source_access(children.unprotected(), servers),
    ]


def _create_admission_policies(servers: Servers[Args], opts: ResourceOptions) -> list[pulumi.Resource]:
    namespace = pulumi.Output.from_input(servers.args.namespace)
    api = kubernetes.admissionregistration.v1
    copies = servers.derive(lambda: [one for spec in servers.connection_secrets for one in spec.namespaces])
    resources: list[pulumi.Resource] = []
    for policy in admission.write_policies(servers.instance, cluster=servers.args.cluster_mode):
        name = f"{agent_name(servers.component)}-{policy.resource}"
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
    """Let the agents read the Secrets of a source that they may relay, and connect to its port.

    The agents need this access until the end of the cutover, which is the update that removes the source from the spec.
    Pulumi updates objects before the cutover, but deletes objects only after it has succeeded. The access therefore has
    a Role and a NetworkPolicy of its own (ADR 27).
    """
    networking = servers.args.networking
    instance = servers.instance
    if not servers.args.follows_source:
        return []

    def source() -> SourceServer:
        return cast("SourceServer", servers.args.followed_source)

    name = f"{instance}-source"
    rules = servers.derive(lambda: list(rbac.source_rules(source_config(source()))))
    resources = children.role(name, rules, account=agent_name(instance))
    if networking.policy.enabled and networking.policy.egress:
        spec = servers.derive(lambda: source_policy_spec(instance, networking, source().port))
        resources.append(children.network_policy(name, spec))
    return resources


def create_jobs(
    children: Children, servers: Servers[Args], secrets: Sequence[pulumi.Resource], agent_code: PodCode
) -> list[pulumi.Resource]:
    """Create the CronJobs, their shared objects, and the test of the destination. The Jobs mount `secrets`.

    They also use the bytecode of `agent_code`.
    """
    if not servers.jobs:
        return []
    args = servers.args
    admitted = children.preflight.admitted
    shared = [*_create_job_objects(children.unprotected(), servers), *_create_backup_claim(children, servers)]
    shared += _create_source_policies(children.unprotected(), servers)
    resources = list(shared)
    for name, spec in servers.cron_jobs().items():
        is_bootstrap = name == bootstrap_name(servers.instance)
        factory = children.unprotected() if is_bootstrap else children
        has_schedule = name in _scheduled_cron_jobs(servers)
        options = factory.object_options(*shared, *secrets, agent_code)
        cron_job = kubernetes.batch.v1.CronJob(
            children.names.of(name),
            metadata=servers.identity.metadata(name),
            spec=agent_code.with_bytecode(admitted(name, servers.derive(spec)), ("jobTemplate", "spec", "template")),
            opts=hiding_status(options) if has_schedule else options,
        )
        resources.append(cron_job)
    if backup := args.backup:
        keys = {"destination", *JobSettings.model_fields} - {"resources"}
        settings = servers.derive(lambda: backup.model_dump(include=keys, by_alias=True, exclude_defaults=True))
        after = children.options(*resources)
        resources.append(BackupDestination(servers.component, children.preflight, after, settings=settings))
    return resources


def _create_source_policies(children: Children, servers: Servers[Args]) -> list[pulumi.Resource]:
    """Admit the bootstrap Job to a source in this stack, and keep its connections open during a cutover.

    The cutover is the update that removes `bootstrap`, and so the Job's rules from the other NetworkPolicies. Pulumi
    deletes these objects only after it has succeeded.
    """
    args = servers.args
    instance = servers.instance
    name = bootstrap_name(instance)
    bootstrap = args.bootstrap
    source = bootstrap and bootstrap.source
    policy = args.networking.policy
    resources: list[pulumi.Resource] = []
    if isinstance(source, InstanceSource) and source.instance and source.has_policy:
        ingress = job_ingress_policy_spec(instance, source.instance)
        resources.append(children.network_policy(f"{instance}{SOURCE_POLICY_SUFFIX}", ingress))
    if bootstrap is not None and args.awaits_cutover and policy.enabled:
        resources.append(children.network_policy(f"{name}-target", job_ingress_policy_spec(instance, instance)))
        if policy.egress:
            spec = servers.derive(lambda: job_policy_spec(instance, policy, bootstrap.egress_ports))
            resources.append(children.network_policy(name, spec))
    return resources


def _create_backup_claim(children: Children, servers: Servers[Args]) -> list[pulumi.Resource]:
    """Create the PVC for backups, if `backup.destination.pvc.size` is set.

    Raises pulumi.RunError if only an Output reveals that the PVC is needed. That is too late to declare a resource.
    """
    if (backup := servers.args.backup) is None:
        return []

    if not backup.creates_claim:
        reason = "decides whether a PVC exists, so `pvc` must be a plain map without claimName; it may contain Outputs"
        problem = Problem(("backup", "destination", "pvc", "size"), None, reason)
        children.inputs.refuse(lambda: [problem] if backup.destination.pvc and backup.destination.pvc.size else [])
        return []
    pvc = cast("Pvc", backup.destination.pvc)
    # Pulumi must not wait for the PVC, because its StorageClass may bind it only when the first Job mounts it.
    metadata = servers.identity.metadata(backup_name(servers.instance), annotations=NO_WAIT)
    metadata["labels"] = job_labels(servers.identity)
    return [children.backup_claim(metadata, pvc)]


def _scheduled_cron_jobs(servers: Servers[Args]) -> list[str]:
    """Return the names of the CronJobs that may have a schedule, and whose status therefore keeps changing."""
    backup = servers.args.backup
    if backup is None:
        return []
    names = [backup_name(servers.instance)] if backup.may_have_schedule else []
    # The value may be an Output, so only the presence of the key is known here.
    if "verify" in backup.model_fields_set:
        names.append(verify_name(servers.instance))
    return names


def _create_job_objects(children: Children, servers: Servers[Args]) -> list[pulumi.Resource]:
    name = backup_name(servers.instance)
    policy = servers.args.networking.policy
    jobs = servers.jobs
    metadata = children.inputs.with_metadata(
        servers.identity.metadata(name),
        "annotations",
        lambda: {key: value for job in jobs for key, value in (job.service_account_annotations or {}).items()},
    )
    members = [Member(shard, ordinal) for shard in range(servers.shards) for ordinal in range(servers.max_replicas + 1)]
    rules = rbac.job_rules(servers.instance, members, servers.workload_kind)
    resources = [
        children.code(name, lambda: job_code(servers.instance)),
        children.config_map(job_status_name(servers.instance), None),  # The Jobs own its data.
        kubernetes.core.v1.ServiceAccount(
            children.names.of(name),
            metadata=metadata,
            automount_service_account_token=False,
            opts=children.object_options(),
        ),
        *children.role(name, list(rules), account=name),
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
    args = servers.args
    derive = servers.derive
    if args.backup is None or not args.backup.before_upgrade:
        return []
    image = derive(lambda: args.server_image)
    return [UpgradeBackup(servers.component, children.preflight, children.options(*after), image=image)]
