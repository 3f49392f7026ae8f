"""The values that are computed from an instance's spec: Pod templates, RBAC rules and dynamic resource inputs.

This module creates no resource. The components and `children` do that.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from hashlib import sha256
from typing import Any, ClassVar, Final

import pulumi

from valkeyctl.agent.files import USERS
from valkeyctl.dataplane.auth.users import UserSpec
from valkeyctl.dataplane.model import CLIENT_PORT, Member, pod_name
from valkeyctl.kube.labels import (
    PASSWORD_KEY,
    WorkloadKind,
    backup_name,
    bootstrap_name,
    external_service_name,
    restore_keys_name,
    secret_name,
    system_credentials,
    verify_name,
    workload_name,
)
from valkeyctl.kube.pods.selectors import Labels
from valkeyctl.kube.pods.size import size_of, sized_revision, without_size
from valkeyctl.kube.records.desired_state import (
    EXTRA_ORDINAL,
    ConnectionSecretSpec,
)
from valkeyctl.kube.records.serialization import encode
from valkeyctl.operations.inputs.agent_image import needs_dry_run
from valkeyctl.operations.inputs.instance import CheckInputs, PodTemplate, TlsInputs
from valkeyctl.operations.inputs.props import AssignmentInputs, ExtraCopyMode
from valkeyctl.providers.resources.base import ResourceArgs, args_of, as_field

from .args.cluster import ClusterArgs
from .args.instance_rules import config_warnings, name_problems
from .args.modules import bundle_warning
from .args.replication import FailoverArgs, ReplicaArgs
from .args.source_instance import unresolved_source_problems
from .args.users import connection_secret_specs, user_specs, user_warnings
from .args.validation import SecretKey
from .config.render import (
    config_data,
    configuration_warnings,
    headroom_warning,
    memory_limit,
    min_grace_period_s,
    settings_input,
    start_hash,
    start_input,
    volume_warning,
)
from .config.versions import image_warnings, version_label
from .inputs import Inputs
from .manifests import rbac, workloads
from .manifests.jobs.backup import (
    backup_cron_job_spec,
    restore_keys_cron_job_spec,
    retention_input,
    verify_cron_job_spec,
)
from .manifests.jobs.bootstrap import bootstrap_cron_job_spec, bootstrap_input, location_of, restore_token
from .manifests.metadata import Identity, selector, template_labels
from .manifests.network import tls
from .manifests.network.services import access_input
from .manifests.pod.code import server_code
from .manifests.pod.exporter import with_exporter
from .manifests.pod.scheduling import colocation_warnings, dry_run_placement, selector_warnings
from .manifests.pod.template import ServerPod, pod_template
from .names import headless_name, instance_name_problem
from .namespace import stack_owner

Args = ClusterArgs | ReplicaArgs | FailoverArgs


def owner_of(name: str) -> str:
    """Return the owner annotation of the objects of instance `name`: `<organization>/<project>/<stack>/<name>`."""
    return f"{stack_owner()}/{name}"


def revision_of(template: Any) -> str:
    """Return a hash of a Pod template, as 16 hexadecimal digits."""
    return sha256(json.dumps(template, sort_keys=True).encode()).hexdigest()[:16]


class Servers[ArgsT: Args]:
    """The servers of one instance. Each topology has a subclass, next to its component.

    A method that reads an argument which may be an Output must run inside `derive`. See `Inputs`.
    """

    architecture: ClassVar[str]

    def __init__(self, component: str, inputs: Inputs[ArgsT], *, shards: int = 1) -> None:
        """Validate the names. Raises pulumi.RunError if that of the instance or the password Secret is invalid."""
        name = inputs.spec.name or component
        if problem := instance_name_problem(name):
            raise pulumi.RunError(f"invalid Valkey instance name {name!r}: {problem}")
        args = inputs.spec
        self.args: Final = args
        inputs.refuse(lambda: name_problems(name, args))
        inputs.refuse(lambda: unresolved_source_problems(args))
        self.inputs: Final = inputs
        self.derive = inputs.derive
        #: The component's resource name.
        self.component = component
        self.instance = name
        self.shards = shards
        self.identity = Identity(name, args.namespace, owner_of(name), self.architecture)
        self.workload_kind = WorkloadKind(args.workload_type)
        self.all_members = [member for shard in range(shards) for member in self.members(shard)]
        #: The parts of the spec that run Jobs.
        self.jobs = [settings for settings in (args.backup, args.bootstrap) if settings is not None]
        self.password = args.auth.password_secret or SecretKey(name=secret_name(name), key=PASSWORD_KEY)
        self.credentials = self.derive(lambda: system_credentials(name, tls=self._tls_secret))
        self.code = server_code(name)
        self.files = inputs.cached(lambda: {**config_data(args), USERS: json.dumps(encode(self.users), indent=1)})
        #: The Pod template of the first shard. Those of the others differ only in the shard label.
        self._template = inputs.cached(lambda: pod_template(self._pod(0)))
        #: The hash of the Pod template. A new value makes `pulumi up` resize or replace the outdated Pods.
        self.revision = inputs.cached(self._revision)

    def _revision(self) -> str:
        template = dict(self._template())
        # The default grace period grows with the memory limit, but a running Pod's grace period is immutable.
        # The base hash omits that growth, so that a new limit can be applied in place. Any other change of the
        # grace period changes the base hash, and replaces the Pods.
        grace_period = self.args.termination_grace_period_s or ("default", min_grace_period_s(self.args))
        return sized_revision(revision_of([without_size(template), grace_period]), revision_of(template))

    def members(self, shard: int) -> list[Member]:
        """Return the members of a shard."""
        return [Member(shard, ordinal) for ordinal in range(self.args.replicas + 1)]

    @property
    def max_replicas(self) -> int:
        """The most replicas that a shard has at any time, including temporary ones."""
        if self.workload_kind is WorkloadKind.DEPLOYMENT:
            return self.args.replicas
        return max(self.args.replicas, EXTRA_ORDINAL)

    def _may_add_replica(self) -> bool:
        """Return whether a rollout adds a temporary replica to a shard that has no replica.

        It does not if each member has an external Service. The temporary replica would have none, so clients outside
        Kubernetes could not follow a redirection to it.
        """
        args = self.args
        is_exposed = str(Member(0, 0)) in args.exposed_services
        can_grow = self.workload_kind is WorkloadKind.STATEFULSET
        return (
            can_grow and not args.replicas and not (is_exposed or args.paused or args.allow_downtime or args.is_standby)
        )

    @property
    def users(self) -> tuple[UserSpec, ...]:
        """The ACL users in the spec."""
        return user_specs(self.instance, self.args.users)

    @property
    def connection_secrets(self) -> tuple[ConnectionSecretSpec, ...]:
        """The connection Secrets in the spec."""
        args = self.args
        certificates = args.tls is not None and args.tls.issues_client_certificates
        return connection_secret_specs(
            self.instance, args.users, args.connection_secret, self.password, certificates=certificates
        )

    def connection_sources(self) -> list[str]:
        """Return the Secrets that the agents read to fill the connection Secrets, apart from the users' passwords."""
        return [self._tls_secret] if self._tls_secret else []

    @property
    def _tls_secret(self) -> str:
        return self.args.tls.secret_of(self.instance) if self.args.tls else ""

    def warnings(self) -> Iterator[str]:
        """Yield the warnings about the spec. A check that passes may yield an empty string, which the caller skips."""
        args = self.args
        yield from image_warnings(*self._valkey_images())
        yield from config_warnings(args)
        yield from user_warnings(self.users)
        yield bundle_warning(args.server_image, args.modules)
        yield from configuration_warnings(args).values()
        yield from selector_warnings(args.scheduling, self._pod_labels(), selector(self.instance))
        yield from colocation_warnings(args.scheduling) if args.replicas else ()
        yield volume_warning(args)
        yield headroom_warning(args)
        yield from args.backup.schedule_warnings(datetime.now(UTC).date()) if args.backup else ()

    def _valkey_images(self) -> list[str]:
        return [self.args.server_image]

    def budgets(self) -> dict[str, dict[str, str]]:
        """Return the name and the selector of each PodDisruptionBudget."""
        mode = self.args.budget_mode
        if mode == "Shard" and self.args.cluster_mode:
            return {workload_name(self.instance, shard): selector(self.instance, shard) for shard in range(self.shards)}
        return {} if mode == "Disabled" else {self.instance: selector(self.instance)}

    def cron_jobs(self) -> dict[str, Callable[[], Any]]:
        """Return a map from the name of each CronJob to a function that builds its spec. Call it through `derive`."""
        args = self.args
        instance = self.instance
        identity = self.identity
        specs: dict[str, Callable[[], Any]] = {}
        if backup := args.backup:
            specs[backup_name(instance)] = lambda: backup_cron_job_spec(identity, args, backup)
            specs[verify_name(instance)] = lambda: verify_cron_job_spec(identity, args, backup)
            specs[restore_keys_name(instance)] = lambda: restore_keys_cron_job_spec(identity, args, backup)
        if bootstrap := args.bootstrap:
            specs[bootstrap_name(instance)] = lambda: bootstrap_cron_job_spec(identity, args, bootstrap)
        return specs

    def rbac_rules(self) -> list[rbac.Rule]:
        """Return the RBAC rules of the agent."""
        secret = self.password.name
        kind = self.workload_kind
        return [
            *rbac.rules(self.instance, shards=self.shards, replicas=self.max_replicas, secret=secret, kind=kind),
            *self._topology_rules(),
            *rbac.user_rules(self.users),
            *rbac.connection_rules((spec.name for spec in self.connection_secrets), self.connection_sources()),
        ]

    def _topology_rules(self) -> Sequence[rbac.Rule]:
        """Return the RBAC rules that only the agents of this topology need."""
        return ()

    def resource_args(self) -> ResourceArgs:
        """Return the inputs of the dynamic resources. A subclass adds those of its topology."""
        args = self.args
        field = self.inputs.field
        update = args_of(AssignmentInputs)(
            owner=self.identity.owner,
            namespace=as_field(args.namespace),
            instance=self.instance,
            replicas=args.replicas,
            port=CLIENT_PORT,
            cluster_domain=field(lambda: args.networking.cluster_domain),
            credentials=as_field(self.credentials),
            timeout_s=field(lambda: args.timeout_s),
            consent=field(lambda: args.allow_data_loss),
            persistent=args.persistence is not None,
            users=field(lambda: self.users),
            connection_secrets=field(lambda: self.connection_secrets),
            workload_revision=field(self.revision),
            may_add_replica=field(self._may_add_replica),
            extra_copy=field(lambda: ExtraCopyMode(args.rollout.extra_copy)),
            min_ready_s=field(lambda: args.rollout.min_ready_s),
            version=field(lambda: version_label(args.server_image)),
            paused=args.paused,
            access=field(lambda: access_input(args.networking.access, args.exposed_services)),
            heal=field(lambda: args.agent.heal),
            settings=field(lambda: settings_input(args)),
            memory_limit=field(lambda: memory_limit(args)),
            size=field(lambda: size_of({"resources": args.resources.model_dump(exclude_none=True)})),
            modules=field(lambda: [module.path for module in args.modules or ()] or None),
            warnings=field(lambda: configuration_warnings(args) or None),
            rotate=field(lambda: args.auth.rotate),
            volumes=field(lambda: workloads.volumes_of(args.persistence)),
            backup_location=field(lambda: args.backup and location_of(args.backup.destination, self.instance)),
            relies_on_policy=field(lambda: (args.cluster_mode and args.networking.relies_on_policy) or None),
            bootstrap=field(lambda: bootstrap_input(self.instance, args)),
        )
        checks = args_of(CheckInputs)(
            pod_templates=field(self._pod_templates),
            job_templates=field(
                lambda: tuple(PodTemplate(name, "", spec()) for name, spec in self.cron_jobs().items())
            ),
            open_ingress=field(lambda: args.networking.policy.open_keys),
            start=field(lambda: start_input(args)),
            agent_image=field(lambda: args.agent.image if needs_dry_run(args.agent.image) else None),
            dry_run_placement=field(self._dry_run_placement),
            tls=field(self.tls_input),
            allow_downtime=args.may_stop_pods,
            client_secret=field(lambda: {"secretName": self.password.name, "key": self.password.key}),
            restore_token=field(lambda: restore_token(args)),
            retention=field(lambda: args.backup and retention_input(args.backup)),
            has_bootstrap=args.bootstrap is not None,
            spec_digest=self.inputs.digest(),
        )
        return {**update, **checks}

    def _dry_run_placement(self) -> dict[str, object] | None:
        has_dry_run = start_input(self.args) is not None or needs_dry_run(self.args.agent.image)
        return dry_run_placement(self.args.scheduling, self._template()) if has_dry_run else None

    def tls_input(self) -> TlsInputs | None:
        """Return the `tls` input of `Preflight`, `IssuedCertificate` and `GeneratedCertificate`."""
        inputs = tls.preflight_input(self.args.networking, self.instance, self._certificate_names())
        if inputs is None or inputs.generated is None:
            return inputs
        users = tuple(user.name for user in self.args.users if user.certificate)
        secrets = [secret for secret in self.connection_secrets if secret.certificate]
        clients = {secret.name: secret.user if secret.user in users else "" for secret in secrets}
        generated = replace(
            inputs.generated, certificate_users=users, clients=clients, shared_sentinels=self._shared_sentinels()
        )
        return replace(inputs, generated=generated)

    def _shared_sentinels(self) -> str | None:
        """Return the set of Sentinels that the instance references, if any."""
        return None

    def _certificate_names(self) -> tls.CertificateNames:
        """Return the DNS names that the TLS certificate must cover (Pods) and should cover (Services)."""
        pods = [f"{pod_name(self.instance, member)}.{headless_name(self.instance)}" for member in self.all_members]
        domain = self.args.networking.access.domain
        exposed = (external_service_name(self.instance, suffix) for suffix in self.args.exposed_services)
        external = [f"{name}.{domain}" for name in exposed] if domain else []
        return tls.CertificateNames(pods, [self.instance], external)

    def current_pod(self, shard: int) -> ServerPod:
        """Return the inputs of a shard's Pod template, with the revision that identifies up-to-date Pods."""
        is_only_copy = self.args.persistence is None and not self.args.replicas
        return replace(self._pod(shard), revision=self.revision(), is_only_copy=is_only_copy)

    def _pod(self, shard: int) -> ServerPod:
        """Return the inputs of a shard's Pod template."""
        pod = ServerPod(self.identity, self.args, shard, self.password, self.code, start_hash(self.files()))
        pod = self._with_topology(pod)
        return with_exporter(pod) if self.args.exporter.enabled else pod

    def _with_topology(self, pod: ServerPod) -> ServerPod:
        """Return the Pod with the environment variables and volumes that only its topology has."""
        return pod

    def _pod_labels(self) -> list[Labels]:
        """Return the labels of each of the instance's Pod templates."""
        labels = template_labels(self._template())
        return [labels | selector(self.instance, shard) for shard in range(self.shards)]

    def _pod_templates(self) -> tuple[PodTemplate, ...]:
        """Return the `pod_templates` input of `Preflight`."""
        return (PodTemplate(workload_name(self.instance, 0), "", self._template()),)
