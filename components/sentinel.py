"""The `ValkeySentinel` component: a set of Sentinels that monitors replication groups."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, cast

import pulumi
import pulumi_kubernetes as kubernetes
from pulumi import ResourceOptions

from valkeyctl.dataplane.sentinel.model import CRASHES_ON_SWITCHOVER, SENTINEL_PORT
from valkeyctl.kube.labels import PASSWORD_KEY, SENTINEL, system_credentials
from valkeyctl.providers import Password, Preflight, SentinelMonitor, SystemPasswords

from .args.access import Access
from .args.instance import Location
from .args.sentinel import SentinelArgs
from .base import component_type, owner_of, revision_of
from .certificate import certificate_objects, create_certificate
from .config.render import CLIENT_PORT
from .config.versions import is_official_release, version_label
from .input_types import SentinelArgsDict
from .inputs import Inputs
from .manifests import sentinel
from .manifests.metadata import NO_WAIT, selector, template_labels
from .manifests.monitoring import objects as monitoring
from .manifests.network.external_access import service_annotations
from .manifests.network.policy import sentinel_policy_spec
from .manifests.network.tls import CertificateNames, credentials_with_tls, preflight_input
from .manifests.pod import exporter
from .manifests.pod.scheduling import dry_run_placement, selector_warnings
from .manifests.sentinel import SentinelIdentity, SentinelPods, config_data, start_hash
from .manifests.workloads import statefulset
from .monitoring import create_pod_monitor, has_sentinel_pod_monitor
from .names import SentinelNames, sentinel_name_problem
from .provider import KubernetesAccess, access_of, child_options


@dataclass(frozen=True)
class InstanceContext:
    """The context that a `ValkeyFailover` passes to its own Sentinels.

    Attributes:
        inputs: The instance's arguments, from which those of the Sentinels are derived.
        preflight: The instance's `Preflight`, which also checks the objects of the Sentinels.
        access: The instance's providers and connection.
        paused: Whether the instance is paused, which also stops its Sentinels.
        timeout_s: Seconds for which an update of the instance may make no progress.
        certificate: The resources that provide the instance's certificate, which its Sentinels share.
    """

    inputs: Inputs[Location]
    preflight: Preflight
    access: KubernetesAccess
    paused: bool
    timeout_s: pulumi.Input[int]
    certificate: Sequence[pulumi.Resource]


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
            name: Name by which instances reference the set, a DNS label of at most 43 characters.
            args: The spec, which may contain Outputs. Defaults to `SentinelArgs()`: three Sentinels without volumes.
            opts: Pulumi resource options. A Kubernetes provider among them is used for the Kubernetes objects.
            context: Internal. `ValkeyFailover` sets it for its own Sentinels.

        Raises:
            pulumi.RunError: `name` or an argument is invalid, `args.networking.access` is set, or the Kubernetes
                provider has an unsupported setting.
        """
        if problem := sentinel_name_problem(name):
            raise pulumi.RunError(f"invalid Sentinel set name {name!r}: {problem}")
        if context is None:
            inputs = Inputs(f"Sentinel set {name}", SentinelArgs, args)
            inputs.check(partial(_refuse_access, name, inputs.spec))
            self._inputs, self._args, opts = inputs, inputs.spec, inputs.component_options(opts)
        else:
            self._inputs, self._args = context.inputs, cast("SentinelArgs", args)
        super().__init__(component_type(SENTINEL), name, {}, opts)
        self._name = name
        self._owned = context is not None
        self._paused = context is not None and context.paused
        self._derive = self._inputs.derive
        self._names = SentinelNames(name)
        self._owner = owner_of(name)
        self._timeout_s = context.timeout_s if context else TIMEOUT_S
        self._access = context.access if context else access_of(self, self._names.set_name, self._args.connection)
        self._identity = SentinelIdentity(self._names, self._args.namespace, self._owner)
        self._inputs.warn(self, self._warnings)
        preflight = context.preflight if context else self._create_preflight(opts)
        certificate = context.certificate if context else self._create_certificate(preflight)
        self.workload = self._create_statefulset(preflight, certificate)
        self.monitor = self._create_monitor(self.workload)
        self._create_pod_monitor(preflight)

        self.namespace = self._inputs.output(lambda: self._args.namespace)
        self.service = pulumi.Output.from_input(self._names.set_name)
        self.port = pulumi.Output.from_input(SENTINEL_PORT)
        self.secret_name = pulumi.Output.from_input(self._names.set_name)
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

    _child_options = child_options

    def _current_pods(self) -> SentinelPods:
        """Return the inputs of the Pod template, with the revision that identifies up-to-date Pods."""
        pods = sentinel_pods(self._name, self._args, owned=self._owned)
        return replace(pods, revision=revision_of(sentinel.pod_template(pods)))

    def _warnings(self) -> Iterator[str]:
        if (version := version_label(self._args.server_image)) in CRASHES_ON_SWITCHOVER:
            yield (
                f"Sentinels of Valkey {version} may crash at SENTINEL FAILOVER ... COORDINATED. `pulumi up` and the "
                "agents avoid that command on this version. Do not run it manually, and upgrade to a newer release."
            )
        own = template_labels(sentinel.pod_template(self._current_pods()))
        # A Sentinel may also be placed relative to the servers of the instance that owns it.
        pod_labels = [own, *([selector(self._name)] if self._owned else [])]
        for warning in selector_warnings(self._args.scheduling, pod_labels, self._identity.selector):
            yield f"Sentinels of {self._name}: {warning}"

    def _create_preflight(self, opts: ResourceOptions | None) -> Preflight:
        """Create the `Preflight` of a standalone set."""
        args, derive = self._args, self._derive
        objects = sentinel_objects(self._names, args)
        objects += certificate_objects(args.tls, self._names.set_name)
        return Preflight(
            self._names.set_name,
            connection=self._access.connection,
            provider_id=self._access.provider_id,
            owner=self._owner,
            namespace=args.namespace,
            instance=self._names.set_name,
            objects=[{"apiVersion": version, "kind": kind, "name": name} for version, kind, name in objects],
            pod_templates=derive(lambda: [sentinel_pod_template(self._current_pods())]),
            start=derive(lambda: None if is_official_release(args.server_image) else {"image": args.server_image}),
            dry_run_placement=derive(
                lambda: dry_run_placement(args.scheduling, sentinel.pod_template(self._current_pods()))
            ),
            storage=derive(lambda: statefulset.storage_of(args.persistence)),
            version=derive(lambda: version_label(args.server_image)),
            port=CLIENT_PORT,
            architecture=SENTINEL,
            tls=derive(self._tls_input),
            cluster_domain=derive(lambda: args.networking.cluster_domain),
            opts=self._inputs.preflight_options(self, opts),
        )

    def _tls_input(self) -> dict[str, Any] | None:
        names = sentinel_certificate_names(self._names, self._args.replicas)
        return preflight_input(self._args.networking, self._names.set_name, names)

    def _create_certificate(self, preflight: Preflight) -> list[pulumi.Resource]:
        """Create the cert-manager Certificate of a standalone set if the spec has an issuer."""
        if self._args.tls is None or self._args.tls.certificate.issuer_ref is None:
            return []
        name = self._args.tls.secret_of(self._names.set_name)
        issued = create_certificate(
            self,
            preflight,
            self._access,
            self._inputs,
            name=name,
            tls=self._tls_input,
            metadata=self._identity.metadata(name, NO_WAIT),
            instance=self._names.set_name,
            architecture=SENTINEL,
            timeout_s=self._timeout_s,
        )
        return [issued]

    def _create_network_policy(self, preflight: Preflight) -> list[pulumi.Resource]:
        name, policy = self._names.set_name, self._args.networking.policy
        if not policy.enabled:
            return []
        return [
            kubernetes.networking.v1.NetworkPolicy(
                name,
                metadata=self._identity.metadata(name),
                spec=self._derive(
                    lambda: sentinel_policy_spec(
                        self._identity.selector, self._args.networking, exporter=self._args.exporter.enabled
                    )
                ),
                opts=self._child_options(preflight, provider=self._access.objects),
            )
        ]

    def _create_pod_monitor(self, preflight: Preflight) -> None:
        name, identity, settings = self._names.set_name, self._identity, self._args.monitoring
        if has_sentinel_pod_monitor(settings, self._args.exporter):
            opts = self._child_options(preflight, provider=self._access.objects)
            metadata = self._inputs.with_metadata(identity.metadata(name), "labels", lambda: settings.labels)
            create_pod_monitor(name, metadata, pod_labels=identity.selector, ports=[exporter.PORT_NAME], opts=opts)

    def _create_statefulset(
        self, preflight: Preflight, certificate: Sequence[pulumi.Resource]
    ) -> kubernetes.apps.v1.StatefulSet:
        """Create the StatefulSet, and the resources that must exist before its first Pod."""
        name, identity = self._names.set_name, self._identity
        child_opts = self._child_options(preflight, provider=self._access.objects)
        before: Sequence[pulumi.Resource] = [
            kubernetes.core.v1.ConfigMap(
                name,
                metadata=identity.metadata(name),
                data=self._derive(lambda: _config_files(self._args)),
                opts=child_opts,
            ),
            kubernetes.core.v1.Service(
                name,
                metadata=identity.metadata(name, NO_WAIT),
                spec=sentinel.headless_spec(identity),
                opts=child_opts,
            ),
            *self._create_budgets(child_opts),
            *self._create_network_policy(preflight),
            *certificate,
            *self._create_external_services(child_opts),
            *self._create_passwords(preflight),
            *self._create_claims(preflight),
        ]
        template = self._derive(lambda: sentinel.pod_template(self._current_pods()))
        claim = self._args.persistence and statefulset.claim_spec(self._args.persistence, self._derive)
        return kubernetes.apps.v1.StatefulSet(
            name,
            metadata=identity.metadata(name, NO_WAIT),
            spec=sentinel.workload_spec(
                identity, template, replicas=0 if self._paused else self._args.replicas, claim=claim
            ),
            opts=self._child_options(
                *before, provider=self._access.objects, ignore_changes=statefulset.IGNORED_CHANGES
            ),
        )

    def _create_budgets(self, opts: ResourceOptions) -> list[pulumi.Resource]:
        if self._args.budget_mode == "Disabled":
            return []
        name, spec = self._names.set_name, statefulset.budget_spec(self._identity.selector)
        return [
            kubernetes.policy.v1.PodDisruptionBudget(name, metadata=self._identity.metadata(name), spec=spec, opts=opts)
        ]

    def _create_external_services(self, opts: ResourceOptions) -> list[pulumi.Resource]:
        """Create a Service for each Sentinel, if the instance that owns them serves outside Sentinel clients."""
        access, identity = self._args.networking.access, self._identity
        names = [f"{self._names.set_name}-{ordinal}" for ordinal in range(self._args.replicas)]
        return [
            kubernetes.core.v1.Service(
                name,
                metadata=self._inputs.with_metadata(
                    identity.metadata(name), "annotations", partial(service_annotations, access, name)
                ),
                spec=self._derive(partial(sentinel.external_spec, identity, access, ordinal)),
                opts=opts,
            )
            for ordinal, name in enumerate(names if access.sentinels else ())
        ]

    def _create_passwords(self, preflight: Preflight) -> list[pulumi.Resource]:
        """Generate the password of the Sentinels' clients, and those of the system users in a second Secret."""
        name = self._names.set_name
        shared: dict[str, Any] = {
            "connection": self._access.connection,
            "namespace": self._args.namespace,
            "owner": self._owner,
            "labels": self._identity.labels,
        }
        clients = Password(name, secret_name=name, **shared, opts=self._child_options(preflight))
        system = SystemPasswords(
            self._names.system_secret,
            target=name,
            sentinels=True,
            client_secret=name,
            rotate=self._derive(lambda: self._args.rotate),
            **shared,
            opts=self._child_options(preflight, clients),
        )
        return [clients, system]

    def _create_claims(self, preflight: Preflight) -> list[pulumi.Resource]:
        persistence = self._args.persistence
        if persistence is None:
            return []
        return [
            statefulset.claim(
                name,
                self._identity.metadata(name, statefulset.claim_annotations(persistence)),
                persistence,
                self._derive,
                preflight=preflight,
                opts=self._child_options(preflight, provider=self._access.objects),
            )
            for name in map(self._names.claim, range(self._args.replicas))
        ]

    def _create_monitor(self, workload: pulumi.Resource) -> SentinelMonitor:
        return SentinelMonitor(
            self._names.set_name,
            connection=self._access.connection,
            owner=self._owner,
            namespace=self._args.namespace,
            set_name=self._names.set_name,
            replicas=self._args.replicas,
            port=SENTINEL_PORT,
            credentials=self._derive(
                lambda: operator_credentials(self._names, _tls_secret(self._name, self._args, owned=self._owned))
            ),
            workload_revision=self._derive(lambda: self._current_pods().revision),
            paused=self._paused,
            timeout_s=self._timeout_s,
            opts=self._child_options(workload),
        )


def _refuse_access(name: str, args: SentinelArgs) -> None:
    if args.networking.access.model_dump() != Access().model_dump():
        raise pulumi.RunError(
            f"Sentinel set {name}: networking.access is supported only for an instance with its own Sentinels"
        )


def _config_files(args: SentinelArgs) -> dict[str, str]:
    client_auth = args.tls.client_auth if args.tls else "none"
    return config_data(tls=args.tls is not None, client_auth=client_auth, anonymous=args.anonymous_discovery)


def _tls_secret(name: str, args: SentinelArgs, *, owned: bool) -> str | None:
    return args.tls.secret_of(name if owned else SentinelNames(name).set_name) if args.tls else None


def sentinel_pods(name: str, args: SentinelArgs, *, owned: bool) -> SentinelPods:
    """Return the inputs of a set's Pod template. `owned` is whether the set belongs to the instance `name`."""
    names = SentinelNames(name)
    return SentinelPods(
        names=names,
        namespace=args.namespace,
        owner=owner_of(name),
        image=args.server_image,
        settings=args,
        config_hash=start_hash(_config_files(args)),
        tls=_tls_secret(name, args, owned=owned),
        cluster_domain=args.networking.cluster_domain,
        exporter=args.exporter,
        key="sentinel" if owned else "",
    )


def sentinel_pod_template(pods: SentinelPods) -> tuple[str, str, Mapping[str, Any]]:
    """Return the entry of a set in the `pod_templates` input of `Preflight`."""
    return pods.names.set_name, pods.key, sentinel.pod_template(pods)


def operator_credentials(names: SentinelNames, tls_secret: str | None) -> dict[str, pulumi.Input[str] | None]:
    """Return the `credentials` input with which `pulumi up` authenticates to the Sentinels."""
    return credentials_with_tls(system_credentials(names.set_name), tls_secret)


def sentinel_certificate_names(names: SentinelNames, replicas: int) -> CertificateNames:
    """Return the DNS names that the TLS certificate of a set must cover (Pods) and should cover (the Service)."""
    return CertificateNames([f"{names.set_name}-{n}.{names.set_name}" for n in range(replicas)], [names.set_name])


def sentinel_objects(names: SentinelNames, args: SentinelArgs) -> list[tuple[str, str, str]]:
    """Return the API version, kind and name of each Kubernetes object of a set of Sentinels."""
    kinds = (
        ("v1", "ConfigMap"),
        ("v1", "Service"),
        *([("policy/v1", "PodDisruptionBudget")] if args.budget_mode != "Disabled" else []),
        *([("networking.k8s.io/v1", "NetworkPolicy")] if args.networking.policy.enabled else []),
        *(
            [(monitoring.API_VERSION, monitoring.POD_MONITOR)]
            if has_sentinel_pod_monitor(args.monitoring, args.exporter)
            else []
        ),
        ("v1", "Secret"),
        ("apps/v1", "StatefulSet"),
    )
    claims = [names.claim(ordinal) for ordinal in range(args.replicas)] if args.persistence else []
    return [
        *((version, kind, names.set_name) for version, kind in kinds),
        ("v1", "Secret", names.system_secret),
        *(("v1", "PersistentVolumeClaim", claim) for claim in claims),
    ]
