"""The `ValkeySentinel` component: a set of Sentinels that monitors replication groups."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, cast

import pulumi
from pulumi import ResourceOptions

from valkeyctl.dataplane.sentinel.model import SENTINEL_PORT
from valkeyctl.kube.labels import PASSWORD_KEY, SENTINEL, system_credentials
from valkeyctl.operations.inputs.instance import CheckInputs, PodTemplate, StartInputs
from valkeyctl.operations.inputs.props import SentinelInputs
from valkeyctl.providers.pulumi_compat import await_registrations_first
from valkeyctl.providers.resources.assignment import SentinelMonitor
from valkeyctl.providers.resources.base import ResourceArgs, args_of, as_field
from valkeyctl.providers.resources.preflight import Preflight

from .args.access import Access
from .args.instance import Location
from .args.sentinel import Sentinel, SentinelArgs
from .args.validation import Problem
from .base import component_type
from .children.context import Children, labeling
from .children.manual_changes import track_manual_changes
from .children.monitoring import create_pod_monitor
from .children.prerequisites import create_certificate
from .children.resource_names import ResourceNames, refuse_duplicate_urn
from .config.versions import image_warnings, is_supported_release, version_label
from .input_types import SentinelArgsDict
from .inputs import Inputs
from .manifests import sentinel, workloads
from .manifests.metadata import Identity, selector, template_labels
from .manifests.network.policy import sentinel_policy_spec
from .manifests.network.services import headless_spec
from .manifests.network.tls import CertificateNames, preflight_input
from .manifests.pod import exporter
from .manifests.pod.scheduling import dry_run_placement, selector_warnings
from .manifests.sentinel import SentinelPods
from .names import sentinel_name_problem
from .provider import access_of
from .servers import owner_of, revision_of


@dataclass(frozen=True)
class InstanceContext:
    """The context that a `ValkeyFailover` passes to its own Sentinels.

    Attributes:
        children: The factory of the instance's children. Its `Preflight` also checks the objects of the Sentinels.
        paused: Whether the instance is paused, which also stops its Sentinels.
        timeout_s: Seconds for which an update of the instance may make no progress.
        after: What the StatefulSet depends on: the certificate that the Sentinels share, and any `Downtime`.
        settings: The instance's key `sentinel`, or None for a standalone set.
    """

    children: Children
    paused: bool
    timeout_s: pulumi.Input[int]
    after: Sequence[pulumi.Resource]
    settings: Sentinel | None = None


#: Seconds for which an update of a standalone set of Sentinels may make no progress.
TIMEOUT_S = 600


class ValkeySentinel(pulumi.ComponentResource):
    """A set of `args.replicas` Sentinels that can monitor several `ValkeyFailover` instances in its namespace.

    The set monitors nothing by itself: each instance registers with it through `sentinel.reference`. Its Kubernetes
    objects are named `<name>-sentinel`.

    Attributes:
        namespace: Namespace of the Sentinels.
        service: Name of the headless Service that clients query for the address of a primary.
        port: Port of the Sentinels.
        secret_name: Name of the Secret that contains the password of the Sentinels' clients.
        secret_key: Key of the password in that Secret.
        workload: The StatefulSet.
        monitor: The `SentinelMonitor` resource, which completes when all Sentinels respond.
    """

    namespace: pulumi.Output[str]
    service: pulumi.Output[str]
    port: pulumi.Output[int]
    secret_name: pulumi.Output[str]
    secret_key: pulumi.Output[str]

    def __init__(
        self,
        name: str,
        args: SentinelArgs | SentinelArgsDict | None = None,
        opts: ResourceOptions | None = None,
        *,
        context: InstanceContext | None = None,
    ) -> None:
        """Declare the Sentinels.

        Args:
            name: Resource name, and the default of `args.name`. Instances reference the set by `args.name`, which is a
                DNS label of at most 43 characters.
            args: The spec, which may contain Outputs. Defaults to `SentinelArgs()`: three Sentinels without volumes.
            opts: Pulumi resource options. A Kubernetes provider among them is used for the Kubernetes objects.
            context: Internal. `ValkeyFailover` sets it for its own Sentinels.

        Raises:
            pulumi.RunError: `name` or an argument is invalid, `args.networking.access` is set, or the Kubernetes
                provider has an unsupported setting.
        """
        if context is None:
            inputs = Inputs(f"Sentinel set {name}", SentinelArgs, args, opts)
            names = ResourceNames.create(name, inputs.spec.name or name, opts)
            if problem := sentinel_name_problem(names.instance):
                raise pulumi.RunError(f"invalid Sentinel set name {names.instance!r}: {problem}")
            inputs.refuse(partial(_networking_problems, inputs.spec))
            self._args = inputs.spec
            opts = inputs.component_options(names.with_aliases(self, opts))
        else:
            inputs = context.children.inputs
            names = context.children.names
            self._args = cast("SentinelArgs", args)
        opts = refuse_duplicate_urn(component_type(SENTINEL), name, opts)
        super().__init__(component_type(SENTINEL), name, {}, opts)
        await_registrations_first()
        self._derive = inputs.derive
        self._identity = Identity(names.instance, self._args.namespace, owner_of(names.instance), SENTINEL)
        self._pods = SentinelPods(self._identity, self._args, context.settings if context else None)
        inputs.warn(self, self._warnings)
        if context is None:
            self._create_standalone(inputs, names, opts)
        else:
            self._create_children(context)

        self.namespace = inputs.output(lambda: self._args.namespace)
        self.service = pulumi.Output.from_input(self._pods.set_name)
        self.port = pulumi.Output.from_input(SENTINEL_PORT)
        self.secret_name = pulumi.Output.from_input(self._pods.set_name)
        self.secret_key = pulumi.Output.from_input(PASSWORD_KEY)
        self.register_outputs(self.summary)

    @property
    def summary(self) -> Mapping[str, pulumi.Output[Any]]:
        """All outputs, keyed by their stack export names. They include the password's Secret, never a password."""
        return {
            "namespace": self.namespace,
            "service": self.service,
            "port": self.port,
            "secretName": self.secret_name,
            "secretKey": self.secret_key,
        }

    def _revision(self) -> str:
        return revision_of(sentinel.pod_template(self._pods))

    def _template(self) -> Any:
        """Return the Pod template, with the revision that identifies up-to-date Pods."""
        return sentinel.pod_template(self._pods, self._revision())

    def _warnings(self) -> Iterator[str]:
        name = self._identity.instance
        owned = self._pods.owned
        if not owned:  # Otherwise the instance logs the warnings about both images.
            yield from (f"Sentinel set {name}: {text}" for text in image_warnings(self._args.server_image))
        # A Sentinel may also be placed relative to the servers of the instance that owns it.
        pod_labels = [template_labels(self._template())]
        if owned:
            pod_labels.append(selector(name))
        for warning in selector_warnings(self._args.scheduling, pod_labels, self._identity.selector):
            yield f"Sentinels of {name}: {warning}"

    def _create_standalone(self, inputs: Inputs[Location], names: ResourceNames, opts: ResourceOptions | None) -> None:
        """Create the children of a set that belongs to no instance.

        Such a set needs its own `Preflight` and certificate. The Sentinels of an instance share those of the instance.
        """
        name = names.of(self._pods.set_name)
        args = self._args
        added = inputs.read(lambda: args.added_metadata)
        access = labeling(access_of(self, name, args.connection), added)
        options = inputs.preflight_options(self, opts)
        preflight = Preflight(
            name,
            access.connection,
            self._preflight_args(inputs),
            component_names=names.preflight_input,
            provider_id=access.provider_id,
            pending_objects=inputs.pending_objects(opts),
            opts=options,
        )
        track_manual_changes(self, preflight)
        children = Children(self, inputs, access, self._identity, preflight, added, names)
        with preflight.collecting_objects():
            certificate = create_certificate(children, args.tls)
            self._create_children(InstanceContext(children, paused=False, timeout_s=TIMEOUT_S, after=certificate))

    def _preflight_args(self, inputs: Inputs[Location]) -> ResourceArgs:
        name = self._pods.set_name
        args = self._args
        field = inputs.field
        dns_names = sentinel_certificate_names(name, args.replicas)
        return args_of(CheckInputs)(
            owner=self._identity.owner,
            namespace=as_field(args.namespace),
            instance=name,
            architecture=SENTINEL,
            replicas=args.replicas,
            timeout_s=TIMEOUT_S,
            pod_templates=field(lambda: (PodTemplate(name, self._pods.key, self._template()),)),
            open_ingress=field(lambda: args.networking.policy.open_keys),
            start=field(lambda: None if is_supported_release(args.server_image) else StartInputs(args.server_image)),
            dry_run_placement=field(lambda: dry_run_placement(args.scheduling, self._template())),
            volumes=field(lambda: workloads.volumes_of(args.persistence)),
            version=field(lambda: version_label(args.server_image)),
            tls=field(lambda: preflight_input(args.networking, name, dns_names)),
            cluster_domain=field(lambda: args.networking.cluster_domain),
            paused=False,
            spec_digest=inputs.digest(),
        )

    def _create_children(self, context: InstanceContext) -> None:
        name = self._pods.set_name
        args = self._args
        identity = self._identity
        derive = self._derive
        children = replace(context.children, component=self, identity=identity)
        prerequisites = [*self._create_prerequisites(children), *context.after]
        template = children.preflight.admitted(name, derive(self._template))
        self.workload = children.statefulset(
            name, template, *prerequisites, size=args.replicas, paused=context.paused, persistence=args.persistence
        )
        field = children.inputs.field
        desired = args_of(SentinelInputs)(
            owner=identity.owner,
            namespace=as_field(args.namespace),
            set_name=name,
            replicas=args.replicas,
            port=SENTINEL_PORT,
            credentials=field(lambda: system_credentials(name, tls=self._pods.tls or "")),
            workload_revision=field(self._revision),
            paused=context.paused,
            timeout_s=as_field(context.timeout_s),
            volumes=field(lambda: workloads.volumes_of(args.persistence)),
        )
        self.monitor = SentinelMonitor(
            children.names.of(name), children.access.connection, desired, self.workload, children.options(self.workload)
        )
        # Sentinels have no agents, so only exporters can be scraped.
        if args.monitoring.pod_monitor and args.exporter.enabled:
            create_pod_monitor(children, name, args.monitoring, identity.selector, [exporter.PORT_NAME])

    def _create_prerequisites(self, children: Children) -> Iterator[pulumi.Resource]:
        """Create the resources that must exist before the first Pod."""
        name = self._pods.set_name
        args = self._args
        identity = self._identity
        derive = self._derive
        yield children.code(name, lambda: self._pods.code)
        yield children.service(name, headless_spec(identity.selector, sentinel.SERVICE_PORT))
        yield from children.passwords(name, name, derive(lambda: args.rotate))
        if args.budget_mode != "Disabled":
            yield children.disruption_budget(name, identity.selector)
        if args.networking.policy.enabled:
            policy = derive(
                lambda: sentinel_policy_spec(identity.selector, args.networking, exporter=args.exporter.enabled)
            )
            yield children.network_policy(name, policy)
        access = args.networking.access
        if access.sentinels:
            for ordinal in range(args.replicas):
                spec = derive(partial(sentinel.external_spec, identity, access, ordinal))
                yield children.service(f"{name}-{ordinal}", spec, access)


def _networking_problems(args: SentinelArgs) -> Iterator[Problem]:
    if args.networking.access.model_dump() != Access().model_dump():
        yield Problem(("networking", "access"), None, "is supported only for an instance with its own Sentinels")
    if args.tls and (field := args.tls.client_auth.certificate_user):
        yield Problem(("networking", "tls", "clientAuth", "certificateUser"), field, "has no effect on Sentinels")


def sentinel_certificate_names(set_name: str, replicas: int) -> CertificateNames:
    """Return the DNS names that the TLS certificate of a set must cover (Pods) and should cover (the Service)."""
    return CertificateNames([f"{set_name}-{n}.{set_name}" for n in range(replicas)], [set_name])
