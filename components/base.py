"""Base class of the components: the owner identity and the child resources that all topologies share."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING, Any

import pulumi
import pulumi_kubernetes as kubernetes
from pulumi import ResourceOptions

from valkeyctl.agent.config.files import USERS
from valkeyctl.dataplane.auth.users import UserSpec
from valkeyctl.dataplane.model import CLIENT_PORT, Member
from valkeyctl.kube.labels import (
    CLUSTER_DOMAIN_VARIABLE,
    PASSWORD_KEY,
    WorkloadKind,
    external_service_name,
    system_credentials,
)
from valkeyctl.kube.records.serialization import encode
from valkeyctl.providers import (
    AgentCode,
    Password,
    Preflight,
    PrerequisiteGuard,
    PrimaryAssignment,
    SlotAssignment,
    SystemPasswords,
    UpgradeBackup,
)
from valkeyctl.providers.bundle.archive import bundle_digest

from .args.backup import JobSettings
from .args.cluster import ClusterArgs
from .args.instance import config_warnings, name_problems
from .args.modules import bundle_warning
from .args.replication import FailoverArgs, ReplicaArgs
from .args.users import user_specs
from .args.validation import SecretKey, render_path
from .backup import backup_objects, create_backup, create_cron_job, create_job_resources, job_objects
from .certificate import certificate_objects, create_certificate
from .config.render import (
    config_data,
    configuration_warnings,
    grace_period_s,
    persists_data,
    settings_input,
    start_hash,
    start_input,
    start_script,
    volume_warning,
)
from .config.versions import is_9_or_newer, version_label
from .inputs import Inputs
from .manifests import admission, rbac
from .manifests.jobs.bootstrap import bootstrap_cron_job_spec, bootstrap_input
from .manifests.metadata import NO_WAIT, Identity, selector, template_labels
from .manifests.network import tls
from .manifests.network.external_access import access_input, service_annotations
from .manifests.network.policy import server_policy_spec
from .manifests.network.services import headless_spec, member_service_spec, service_spec
from .manifests.pod.exporter import with_exporter
from .manifests.pod.scheduling import Labels, colocation_warnings, dry_run_placement, selector_warnings
from .manifests.pod.template import PodAgent, ServerPod, pod_template
from .manifests.rbac import Rule
from .manifests.workloads import statefulset
from .manifests.workloads.deployment import deployment_spec, member_template
from .manifests.workloads.statefulset import budget_spec
from .monitoring import create_monitoring, monitoring_objects
from .names import Names, instance_name_problem
from .provider import access_of, child_options

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import VolumeArgsDict, VolumeMountArgsDict
    from pulumi_kubernetes.meta.v1 import ObjectMetaArgsDict

# ----------------------------------------------------------------------------------------------------------------------
# Type token, owner and revision of a component.


def component_type(architecture: str) -> str:
    """Return the Pulumi type token of the component for a topology, such as `valkey:index:Cluster`."""
    return f"valkey:index:{architecture.title()}"


def owner_of(name: str) -> str:
    """Return the owner annotation of the objects of component `name`: `<organization>/<project>/<stack>/<name>`."""
    return f"{pulumi.get_organization()}/{pulumi.get_project()}/{pulumi.get_stack()}/{name}"


def revision_of(template: Any) -> str:
    """Return a hash of a Pod template, as 16 hexadecimal digits."""
    return sha256(json.dumps(template, sort_keys=True).encode()).hexdigest()[:16]


# ----------------------------------------------------------------------------------------------------------------------
# Child resources that all topologies share.

Args = ClusterArgs | ReplicaArgs | FailoverArgs


def _refuse_invalid_names(name: str, args: Args) -> None:
    for violation in name_problems(name, args):
        raise pulumi.RunError(f"instance {name}: {render_path('', violation.path)}: {violation.reason}")


class ValkeyInstance(pulumi.ComponentResource):
    """Base class of `ValkeyCluster`, `ValkeyReplica` and `ValkeyFailover`.

    A subclass sets the number of shards, and creates the dynamic resource that reconciles the Valkey servers. The
    outputs reflect the last `pulumi up`.

    Attributes:
        namespace: Namespace of the instance.
        phase: Overall state, such as `Ready`, `Degraded` or `Paused`.
        conditions: Health conditions, with reasons.
        endpoints: Addresses for clients: `host`, `port`, a `uri` without the password, and topology-specific keys.
        secret_name: Name of the Secret that contains the password.
        secret_key: Key of the password in that Secret.
        server_version: Version that the servers report.
    """

    namespace: pulumi.Output[str]
    phase: pulumi.Output[str]
    conditions: pulumi.Output[list[dict[str, str]]]
    endpoints: pulumi.Output[dict[str, Any]]
    secret_name: pulumi.Output[str]
    secret_key: pulumi.Output[str]
    server_version: pulumi.Output[str]

    def __init__(
        self, architecture: str, name: str, inputs: Inputs[Args], opts: ResourceOptions | None, *, shards: int
    ) -> None:
        """Register the component. Raises pulumi.RunError if `name` or the name of the password Secret is invalid."""
        if problem := instance_name_problem(name):
            raise pulumi.RunError(f"invalid Valkey instance name {name!r}: {problem}")
        args = inputs.spec
        inputs.check(lambda: _refuse_invalid_names(name, args))
        super().__init__(component_type(architecture), name, {}, inputs.component_options(opts))
        self._inputs = inputs
        self._derive = inputs.derive
        self._instance = name
        self._spec = args
        self._shards = shards
        self._names = Names(name)
        self._owner = owner_of(name)
        self._identity = Identity(name, args.namespace, self._owner, None, architecture=architecture)
        self._access = access_of(self, name, args.connection)
        self._files = inputs.cached(lambda: {**config_data(args), USERS: json.dumps(encode(self._users), indent=1)})
        #: The hash of the Pod template. A new value makes `pulumi up` run a rolling update of outdated Pods.
        self._revision = inputs.cached(lambda: revision_of(pod_template(self._pod(0))))
        #: The resources that provide the TLS Secret, once `_create_prerequisites` has run.
        self._certificate: Sequence[pulumi.Resource] = ()
        self._password = args.auth.password_secret or SecretKey(name=self._names.secret, key=PASSWORD_KEY)
        inputs.warn(self, lambda: (f"instance {name}: {warning}" for warning in self._warnings() if warning))

    def _warnings(self) -> Iterator[str]:
        args = self._spec
        yield from config_warnings(args)
        yield bundle_warning(args.server_image, args.modules)
        yield from configuration_warnings(args).values()
        yield from selector_warnings(args.scheduling, self._pod_labels(), selector(self._instance))
        yield from colocation_warnings(args.scheduling) if args.replicas else ()
        yield volume_warning(args)

    @property
    def _users(self) -> tuple[UserSpec, ...]:
        return user_specs(self._instance, self._spec.users)

    @property
    def _tls_secret(self) -> str | None:
        return self._spec.tls.secret_of(self._instance) if self._spec.tls else None

    def _pod_labels(self) -> list[Labels]:
        """Return the labels of each of the instance's Pod templates. They differ only in the shard label."""
        labels = template_labels(pod_template(self._pod(0)))
        return [labels | selector(self._instance, shard) for shard in range(self._shards)]

    def _set_outputs(self, assignment: SlotAssignment | PrimaryAssignment) -> None:
        """Set the outputs that all topologies share, from the spec and the resource that reconciles the servers."""
        self.namespace = self._inputs.output(lambda: self._spec.namespace)
        self.phase = assignment.phase
        self.conditions = assignment.conditions
        self.endpoints = assignment.endpoints
        self.secret_name = self._inputs.output(lambda: self._password.name)
        self.secret_key = self._inputs.output(lambda: self._password.key)
        self.server_version = assignment.server_version

    def _create_monitoring(self, preflight: Preflight, assignment: pulumi.Resource) -> None:
        """Create the objects that `monitoring` enables."""
        create_monitoring(
            self,
            self._inputs,
            self._spec,
            self._identity,
            self._access,
            shards=self._shards,
            replicas=self._spec.replicas,
            preflight=preflight,
            assignment=assignment,
        )

    @property
    def summary(self) -> Mapping[str, pulumi.Output[Any]]:
        """All outputs, keyed by their stack export names. They include the password's Secret, never the password."""
        return {
            "namespace": self.namespace,
            "phase": self.phase,
            "conditions": self.conditions,
            "endpoints": self.endpoints,
            "secretName": self.secret_name,
            "secretKey": self.secret_key,
            "serverVersion": self.server_version,
        }

    @property
    def _credentials(self) -> pulumi.Input[dict[str, pulumi.Input[str] | None]]:
        return self._derive(lambda: tls.credentials_with_tls(system_credentials(self._instance), self._tls_secret))

    @property
    def _workload_kind(self) -> WorkloadKind:
        return WorkloadKind(self._spec.workload_type)

    def _members(self, shard: int) -> list[Member]:
        return [Member(shard, ordinal) for ordinal in range(self._spec.replicas + 1)]

    _child_options = child_options

    def _create_preflight(self, opts: ResourceOptions | None, **inputs: Any) -> Preflight:
        """Create the `Preflight` resource, with `inputs` as its topology-specific inputs."""
        args, derive = self._spec, self._derive
        namespace = pulumi.Output.from_input(args.namespace)
        policies = [namespace.apply(policy.name) for policy in self._write_policies()]
        objects = [
            *self._objects(),
            *((admission.API_VERSION, kind, name) for kind in admission.KINDS for name in policies),
        ]
        return Preflight(
            self._instance,
            connection=self._access.connection,
            provider_id=self._access.provider_id,
            owner=self._owner,
            namespace=args.namespace,
            instance=self._instance,
            objects=[{"apiVersion": version, "kind": kind, "name": name} for version, kind, name in objects],
            storage=derive(lambda: statefulset.storage_of(args.persistence)),
            persistent=derive(lambda: persists_data(args)),
            settings=derive(lambda: settings_input(args)["live"]),
            users=derive(lambda: encode(self._users)),
            start=derive(lambda: start_input(args)),
            dry_run_placement=derive(lambda: self._dry_run_placement() if start_input(args) else None),
            pod_templates=derive(self._pod_templates),
            version=derive(lambda: version_label(args.server_image)),
            replicas=args.replicas,
            workload_revision=derive(self._revision),
            allow_data_loss=derive(lambda: args.allow_data_loss),
            port=CLIENT_PORT,
            credentials=self._credentials,
            client_secret=derive(lambda: {"secretName": self._password.name, "key": self._password.key}),
            tls=derive(self._tls_input),
            cluster_domain=derive(lambda: args.networking.cluster_domain),
            paused=args.paused,
            access=derive(lambda: access_input(args.networking.access, args.exposed_services)),
            **inputs,
            opts=self._inputs.preflight_options(self, opts),
        )

    def _pod_templates(self) -> list[tuple[str, str, Mapping[str, Any]]]:
        """Return the `pod_templates` input of `Preflight`. The shards' templates differ only in the shard label."""
        return [(self._names.workload(0), "", pod_template(self._pod(0)))]

    def _dry_run_placement(self) -> dict[str, Any]:
        return dry_run_placement(self._spec.scheduling, pod_template(self._pod(0)))

    def _desired_state(self) -> dict[str, Any]:
        """Return the inputs that `SlotAssignment` and `PrimaryAssignment` share (see `AssignmentInputs`)."""
        args, derive = self._spec, self._derive
        return {
            "owner": self._owner,
            "namespace": args.namespace,
            "instance": self._instance,
            "replicas": args.replicas,
            "port": CLIENT_PORT,
            "cluster_domain": derive(lambda: args.networking.cluster_domain),
            "credentials": self._credentials,
            "timeout_s": derive(lambda: args.timeout_s),
            "allow_data_loss": derive(lambda: args.allow_data_loss),
            "persistent": derive(lambda: persists_data(args)),
            "heal": derive(lambda: args.agent.heal),
            "settings": derive(lambda: settings_input(args)),
            "modules": derive(lambda: [module.path for module in args.modules or ()] or None),
            "warnings": derive(lambda: configuration_warnings(args) or None),
            "users": derive(lambda: encode(self._users)),
            "workload_revision": derive(self._revision),
            "version": derive(lambda: version_label(args.server_image)),
            "paused": args.paused,
            "access": derive(lambda: access_input(args.networking.access, args.exposed_services)),
            "bootstrap": derive(lambda: encode(bootstrap_input(self._instance, args))),
        }

    def _tls_input(self) -> dict[str, Any] | None:
        return tls.preflight_input(self._spec.networking, self._instance, self._certificate_names())

    def _create_certificate(self, preflight: Preflight) -> list[pulumi.Resource]:
        """Create the cert-manager Certificate if the spec has an issuer, and return what the Pods must wait for."""
        if self._spec.tls is None or self._spec.tls.certificate.issuer_ref is None:
            return []
        name = self._spec.tls.secret_of(self._instance)
        issued = create_certificate(
            self,
            preflight,
            self._access,
            self._inputs,
            name=name,
            tls=self._tls_input,
            metadata=self._identity.metadata(name, annotations=NO_WAIT),
            instance=self._instance,
            architecture=self._identity.architecture,
            timeout_s=self._derive(lambda: self._spec.timeout_s),
        )
        return [issued]

    def _certificate_names(self) -> tls.CertificateNames:
        """Return the DNS names that the TLS certificate must cover (Pods) and should cover (Services)."""
        names = self._names
        shards, ordinals = range(self._shards), range(self._spec.replicas + 1)
        pods = [f"{names.workload(shard)}-{ordinal}.{names.headless}" for shard in shards for ordinal in ordinals]
        domain = self._spec.networking.access.domain
        external = [f"{name}.{domain}" for name in self._exposed_names()] if domain else []
        return tls.CertificateNames(pods, [names.service], external)

    def _objects(self) -> list[tuple[str, str, str]]:
        """Return the API version, kind and name of each Kubernetes object that the child resources create."""
        names, args = self._names, self._spec
        objects = [
            ("v1", "ConfigMap", names.config_map),
            ("v1", "Service", names.headless),
            ("v1", "Service", names.service),
            *(("policy/v1", "PodDisruptionBudget", name) for name in self._budgets()),
            *([("networking.k8s.io/v1", "NetworkPolicy", names.service)] if args.networking.policy.enabled else []),
            *certificate_objects(args.tls, self._instance),
            ("v1", "ConfigMap", names.agent),
            ("v1", "Secret", names.system_secret),
            ("v1", "ServiceAccount", names.agent),
            (f"{rbac.RBAC}/v1", "Role", names.agent),
            (f"{rbac.RBAC}/v1", "RoleBinding", names.agent),
            *monitoring_objects(names, args),
            *(job_objects(names, args) if self._job_settings() else []),
            *backup_objects(names, args),
            *([("batch/v1", "CronJob", names.bootstrap)] if args.bootstrap_job else []),
        ]
        objects += [("v1", "Service", name) for name in self._exposed_names()]
        if args.auth.password_secret is None:
            objects.append(("v1", "Secret", names.secret))
        kind = self._workload_kind
        for shard in range(self._shards):
            workloads = dict.fromkeys(kind.workload_name(self._instance, member) for member in self._members(shard))
            objects += [("apps/v1", str(kind), name) for name in workloads]
            if args.persistence is not None:
                objects += [("v1", "PersistentVolumeClaim", claim) for claim in self._claim_names(shard)]
        return objects

    def _budgets(self) -> dict[str, dict[str, str]]:
        """Return the name and the selector of each PodDisruptionBudget."""
        mode = self._spec.budget_mode
        if mode == "Shard" and self._spec.cluster_mode:
            return {self._names.workload(shard): selector(self._instance, shard) for shard in range(self._shards)}
        return {} if mode == "Disabled" else {self._names.service: selector(self._instance)}

    def _exposed_names(self) -> list[str]:
        """Return the names of the Services for outside clients."""
        return [external_service_name(self._instance, suffix) for suffix in self._spec.exposed_services]

    def _create_prerequisites(self, preflight: Preflight, *more: pulumi.Resource) -> PrerequisiteGuard:
        """Create the resources that must exist before the first Pod, and a guard that depends on them and on `more`."""
        names, metadata, access = self._names, self._identity.metadata, self._spec.networking.access
        opts = self._child_options(preflight, provider=self._access.objects)
        self._certificate = self._create_certificate(preflight)
        resources: list[pulumi.Resource] = [
            kubernetes.core.v1.ConfigMap(
                names.config_map,
                metadata=metadata(names.config_map),
                data=self._derive(self._files),
                opts=opts,
            ),
            kubernetes.core.v1.Service(
                names.headless,
                metadata=metadata(names.headless, annotations=NO_WAIT),
                spec=headless_spec(self._instance),
                opts=opts,
            ),
            kubernetes.core.v1.Service(
                names.service,
                metadata=metadata(names.service, annotations=NO_WAIT)
                if access.is_external
                else self._service_metadata(names.service),
                spec=service_spec(self._instance),
                opts=opts,
            ),
            *(
                kubernetes.policy.v1.PodDisruptionBudget(
                    name, metadata=metadata(name), spec=budget_spec(labels), opts=opts
                )
                for name, labels in self._budgets().items()
            ),
            *self._create_network_policy(preflight),
            *self._certificate,
            *self._create_member_services(opts),
            *self._create_agent_resources(preflight),
            *self._create_admission_policies(preflight),
        ]
        passwords = self._create_passwords(preflight)
        resources += [*passwords, *self._create_jobs(preflight, [*passwords, *self._certificate])]
        return PrerequisiteGuard(
            self._instance,
            connection=self._access.connection,
            namespace=self._spec.namespace,
            instance=self._instance,
            opts=self._child_options(*resources, *self._create_upgrade_backup(resources), *more),
        )

    def _create_upgrade_backup(self, before: Sequence[pulumi.Resource]) -> list[pulumi.Resource]:
        """Create the resource that takes a backup before a change of version, if the spec asks for one."""
        args, derive = self._spec, self._derive
        if args.backup is None or not args.backup.before_upgrade:
            return []
        return [
            UpgradeBackup(
                self._instance,
                connection=self._access.connection,
                namespace=args.namespace,
                instance=self._instance,
                image=derive(lambda: args.server_image),
                version=derive(lambda: version_label(args.server_image)),
                shards=self._shards,
                replicas=args.replicas,
                paused=args.paused,
                timeout_s=derive(lambda: args.timeout_s),
                opts=self._child_options(*before),
            )
        ]

    def _job_settings(self) -> list[JobSettings]:
        """Return the parts of the spec that run Jobs."""
        return [settings for settings in (self._spec.backup, self._spec.bootstrap_job) if settings is not None]

    def _create_jobs(self, preflight: Preflight, secrets: Sequence[pulumi.Resource]) -> list[pulumi.Resource]:
        """Create the Jobs' shared objects and the CronJobs. `secrets` provide the Secrets that the Jobs mount."""
        args, identity, access = self._spec, self._identity, self._access
        if not self._job_settings():
            return []
        members = [member for shard in range(self._shards) for member in self._members(shard)]
        shared = create_job_resources(
            self,
            self._inputs,
            args,
            identity,
            access,
            settings=self._job_settings(),
            members=members,
            preflight=preflight,
        )
        opts = self._child_options(*shared, *secrets, provider=access.objects)
        cron_jobs = create_backup(args, identity, self._derive, opts)
        if bootstrap := args.bootstrap_job:
            spec = self._derive(lambda: bootstrap_cron_job_spec(identity, args, bootstrap))
            cron_jobs.append(create_cron_job(self._names.bootstrap, identity, spec, opts))
        return [*shared, *cron_jobs]

    def _create_network_policy(self, preflight: Preflight) -> list[pulumi.Resource]:
        name, policy = self._names.service, self._spec.networking.policy
        if not policy.enabled:
            return []
        return [
            kubernetes.networking.v1.NetworkPolicy(
                name,
                metadata=self._identity.metadata(name),
                spec=self._derive(
                    lambda: server_policy_spec(
                        self._instance,
                        self._spec.networking,
                        cluster=self._spec.cluster_mode,
                        exporter=self._spec.exporter.enabled,
                        jobs=bool(self._job_settings()),
                    )
                ),
                opts=self._child_options(preflight, provider=self._access.objects),
            )
        ]

    def _service_metadata(self, name: str) -> ObjectMetaArgsDict:
        """Return the metadata of a Service that clients use."""
        annotations = partial(service_annotations, self._spec.networking.access, name)
        return self._inputs.with_metadata(self._identity.metadata(name), "annotations", annotations)

    def _create_member_services(self, opts: ResourceOptions) -> list[pulumi.Resource]:
        """Create a Service for each member that outside clients are redirected to."""
        args, access = self._spec, self._spec.networking.access
        members = (member for shard in range(self._shards) for member in self._members(shard))
        exposed = set(args.exposed_services)
        names = {member: external_service_name(self._instance, str(member)) for member in members}
        return [
            kubernetes.core.v1.Service(
                name,
                metadata=self._service_metadata(name),
                spec=self._derive(partial(member_service_spec, access, self._instance, member)),
                opts=opts,
            )
            for member, name in names.items()
            if str(member) in exposed
        ]

    def _create_passwords(self, preflight: Preflight) -> list[pulumi.Resource]:
        """Generate the passwords of the system users, and that of `default` unless the spec provides it."""
        args, names = self._spec, self._names
        shared: dict[str, Any] = {
            "connection": self._access.connection,
            "namespace": args.namespace,
            "owner": self._owner,
            "labels": self._identity.labels(),
        }
        generated: list[pulumi.Resource] = []
        if args.auth.password_secret is None:
            opts = self._child_options(preflight)
            generated.append(Password(names.secret, secret_name=names.secret, **shared, opts=opts))
        system = SystemPasswords(
            names.system_secret,
            target=self._instance,
            client_secret=names.secret if generated else None,
            rotate=self._derive(lambda: args.auth.rotate),
            **shared,
            opts=self._child_options(preflight, *generated),
        )
        return [*generated, system]

    def _rbac_rules(self) -> Sequence[Rule]:
        """Return the RBAC rules of the agent."""
        raise NotImplementedError

    def _create_agent_resources(self, preflight: Preflight) -> list[pulumi.Resource]:
        """Create the ConfigMap with the agent bundle, and the agent's ServiceAccount, Role and RoleBinding."""
        names, args = self._names, self._spec
        metadata, opts = (
            self._identity.metadata(names.agent),
            self._child_options(preflight, provider=self._access.objects),
        )
        return [
            AgentCode(
                names.agent,
                connection=self._access.connection,
                namespace=args.namespace,
                digest=bundle_digest(),
                owner=self._owner,
                labels=self._identity.labels(),
                opts=self._child_options(preflight),
            ),
            kubernetes.core.v1.ServiceAccount(
                names.agent, metadata=metadata, automount_service_account_token=False, opts=opts
            ),
            kubernetes.rbac.v1.Role(
                names.agent,
                metadata=metadata,
                rules=self._derive(lambda: rbac.policy_rules((*self._rbac_rules(), *rbac.user_rules(self._users)))),
                opts=opts,
            ),
            kubernetes.rbac.v1.RoleBinding(
                names.agent,
                metadata=metadata,
                role_ref=rbac.role_ref(names.agent),
                subjects=rbac.subjects(names.agent, args.namespace),
                opts=opts,
            ),
        ]

    def _write_policies(self) -> list[admission.WritePolicy]:
        enabled = self._spec.agent.admission_policy
        return list(admission.write_policies(self._names, cluster=self._spec.cluster_mode)) if enabled else []

    def _create_admission_policies(self, preflight: Preflight) -> list[pulumi.Resource]:
        """Create the ValidatingAdmissionPolicies for the agents and their bindings, if the spec enables them."""
        namespace, api = pulumi.Output.from_input(self._spec.namespace), kubernetes.admissionregistration.v1
        resources: list[pulumi.Resource] = []
        for policy in self._write_policies():
            name = f"{self._names.agent}-{policy.resource}"
            metadata = self._identity.cluster_metadata(namespace.apply(policy.name))
            opts = self._child_options(preflight, provider=self._access.objects)
            resources += [
                api.ValidatingAdmissionPolicy(name, metadata=metadata, spec=namespace.apply(policy.spec), opts=opts),
                api.ValidatingAdmissionPolicyBinding(
                    name, metadata=metadata, spec=namespace.apply(policy.binding_spec), opts=opts
                ),
            ]
        return resources

    def _create_workloads(
        self, shard: int, preflight: Preflight, before: Sequence[pulumi.Resource]
    ) -> Sequence[pulumi.Resource]:
        """Create the StatefulSet of a shard, or the Deployments of its members. They depend on `before`."""
        if self._workload_kind is WorkloadKind.STATEFULSET:
            return [self._create_statefulset(shard, preflight, before)]
        return [self._create_deployment(member, before) for member in self._members(shard)]

    def _create_deployment(self, member: Member, before: Sequence[pulumi.Resource]) -> kubernetes.apps.v1.Deployment:
        name = WorkloadKind.DEPLOYMENT.workload_name(self._instance, member)
        template = self._derive(lambda: member_template(self._current_pod(member.shard), member))
        return kubernetes.apps.v1.Deployment(
            name,
            metadata=self._identity.metadata(name, shard=member.shard, annotations=NO_WAIT),
            spec=deployment_spec(self._instance, member, template),
            opts=self._child_options(*before, provider=self._access.objects),
        )

    def _create_statefulset(
        self, shard: int, preflight: Preflight, before: Sequence[pulumi.Resource]
    ) -> kubernetes.apps.v1.StatefulSet:
        """Create the PVCs of a shard, and its StatefulSet, which depends on them and on `before`."""
        args, name = self._spec, self._names.workload(shard)
        template = self._derive(lambda: pod_template(self._current_pod(shard)))
        claim = args.persistence and statefulset.claim_spec(args.persistence, self._derive)
        return kubernetes.apps.v1.StatefulSet(
            name,
            metadata=self._identity.metadata(name, shard=shard, annotations=NO_WAIT),
            spec=statefulset.statefulset_spec(
                self._names, shard, template, replicas=args.replicas, claim=claim, paused=args.paused
            ),
            opts=self._child_options(
                *before,
                *self._create_claims(shard, preflight),
                provider=self._access.objects,
                ignore_changes=statefulset.IGNORED_CHANGES,
            ),
        )

    def _current_pod(self, shard: int) -> ServerPod:
        """Return the inputs of a shard's Pod template, with the revision that identifies up-to-date Pods."""
        return replace(self._pod(shard), revision=self._revision())

    def _pod(self, shard: int) -> ServerPod:
        """Return the inputs of a shard's Pod template."""
        args = self._spec
        pod = ServerPod(
            names=self._names,
            identity=replace(self._identity, version=version_label(args.server_image)),
            shard=shard,
            image=args.server_image,
            resources=args.resources,
            password=self._password,
            agent=PodAgent(
                self._names,
                args.agent,
                self._password,
                bundle_digest(),
                self._environment(),
                self._agent_mounts(),
                announces_node_ports=args.cluster_mode and is_9_or_newer(args.server_image),
                memory_limit=args.resources.limits.memory,
            ),
            config_hash=start_hash(self._files()),
            persistent=args.persistence is not None,
            grace_s=grace_period_s(args),
            settings=args,
            restart=args.restart,
            volumes=self._volumes(),
            mounts=self._mounts(),
            cluster=args.cluster_mode,
            environment=self._environment(),
            script=start_script(args),
        )
        return with_exporter(pod, args.exporter, tls=args.tls is not None) if args.exporter.enabled else pod

    def _environment(self) -> Mapping[str, str]:
        """Return the additional environment variables of the server and agent containers."""
        domain = self._spec.networking.cluster_domain
        return (tls.ENVIRONMENT if self._spec.tls else {}) | ({CLUSTER_DOMAIN_VARIABLE: domain} if domain else {})

    def _volumes(self) -> Sequence[VolumeArgsDict]:
        """Return the additional volumes of the Pods."""
        return [tls.volume(self._tls_secret)] if self._tls_secret else []

    def _mounts(self) -> Sequence[VolumeMountArgsDict]:
        """Return the additional volume mounts of the server container."""
        return [tls.MOUNT] if self._spec.tls else []

    def _agent_mounts(self) -> Sequence[VolumeMountArgsDict]:
        """Return the additional volume mounts of the agent container."""
        return self._mounts()

    def _claim_names(self, shard: int) -> list[str]:
        return [self._names.claim(shard, ordinal) for ordinal in range(self._spec.replicas + 1)]

    def _create_claims(self, shard: int, preflight: Preflight) -> list[pulumi.Resource]:
        persistence = self._spec.persistence
        if persistence is None:
            return []
        return [
            statefulset.claim(
                name,
                self._identity.metadata(name, shard=shard, annotations=statefulset.claim_annotations(persistence)),
                persistence,
                self._derive,
                preflight=preflight,
                opts=self._child_options(preflight, provider=self._access.objects),
            )
            for name in self._claim_names(shard)
        ]
