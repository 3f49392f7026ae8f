"""The `ValkeySentinel` component: a set of Sentinels that monitors replication groups."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import pulumi
import pulumi_kubernetes as kubernetes
from pulumi import ResourceOptions

from valkeyctl.dataplane.sentinel.model import CRASHES_ON_SWITCHOVER, SENTINEL_PORT
from valkeyctl.kube.labels import PASSWORD_KEY, SENTINEL, system_credentials
from valkeyctl.providers import Password, Preflight, SentinelMonitor, SystemPasswords

from .args.access import Access
from .args.sentinel import SentinelArgs
from .base import component_type, owner_of, revision_of
from .certificate import certificate_objects, create_certificate
from .config.render import CLIENT_PORT
from .config.versions import version_label
from .manifests import exporter, monitoring, sentinel, statefulset
from .manifests.access import service_annotations
from .manifests.metadata import NO_WAIT, selector, template_labels
from .manifests.network_policy import sentinel_policy_spec
from .manifests.scheduling import selector_warnings
from .manifests.sentinel import SentinelPods, config_data, start_hash
from .manifests.tls import CertificateNames, credentials_with_tls, preflight_input
from .monitoring import create_pod_monitor, has_sentinel_pod_monitor
from .names import SentinelNames, sentinel_name_problem
from .provider import KubernetesAccess, access_of, child_options


@dataclass(frozen=True)
class InstanceContext:
    """The context that a `ValkeyFailover` passes to its own Sentinels.

    Attributes:
        preflight: The instance's `Preflight`, which also checks the objects of the Sentinels.
        access: The instance's providers and connection.
        paused: Whether the instance is paused, which also stops its Sentinels.
        timeout_s: Time limit in seconds for one `pulumi up` of the instance.
        certificate: The resources that provide the instance's certificate, which its Sentinels share.
    """

    preflight: Preflight
    access: KubernetesAccess
    paused: bool
    timeout_s: int
    certificate: Sequence[pulumi.Resource]


#: Time limit in seconds for one `pulumi up` of a standalone set of Sentinels.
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
        args: SentinelArgs | None = None,
        opts: ResourceOptions | None = None,
        *,
        context: InstanceContext | None = None,
    ) -> None:
        """Declare the Sentinels.

        Args:
            name: Name by which instances reference the set, a DNS label of at most 43 characters.
            args: The spec. Defaults to `SentinelArgs()`: three Sentinels without volumes.
            opts: Pulumi resource options. A Kubernetes provider among them is used for the Kubernetes objects.
            context: Internal. `ValkeyFailover` sets it for its own Sentinels.

        Raises:
            pulumi.RunError: `name` is invalid, `args.networking.access` is set, or the Kubernetes provider has an
                unsupported setting.
        """
        if problem := sentinel_name_problem(name):
            raise pulumi.RunError(f"invalid Sentinel set name {name!r}: {problem}")
        if context is None and args is not None and args.networking.access != Access():
            raise pulumi.RunError(
                f"Sentinel set {name}: networking.access is supported only for an instance with its own Sentinels"
            )
        super().__init__(component_type(SENTINEL), name, {}, opts)
        self._name = name
        self._args = args or SentinelArgs()
        self._names = SentinelNames(name)
        self._owner = owner_of(name)
        if (version := version_label(self._args.server_image)) in CRASHES_ON_SWITCHOVER:
            pulumi.log.warn(
                f"Sentinels of Valkey {version} may crash at SENTINEL FAILOVER ... COORDINATED. `pulumi up` and the "
                "agents avoid that command on this version. Do not run it manually, and upgrade to a newer release.",
                self,
            )
        self._timeout_s = context.timeout_s if context else TIMEOUT_S
        self._access = context.access if context else access_of(self, self._names.set_name, self._args.connection)
        self._files = _config_files(self._args)
        pods = sentinel_pods(name, self._args, owned=context is not None, paused=context is not None and context.paused)
        self._pods = replace(pods, revision=revision_of(sentinel.pod_template(pods)))
        # A Sentinel may also be placed relative to the servers of the instance that owns it.
        pod_labels = [template_labels(sentinel.pod_template(pods)), *([selector(name)] if context else [])]
        for warning in selector_warnings(self._args.scheduling, pod_labels, pods.selector):
            pulumi.log.warn(f"Sentinels of {name}: {warning}", self)
        preflight = context.preflight if context else self._create_preflight(opts)
        certificate = context.certificate if context else self._create_certificate(preflight)
        self.workload = self._create_statefulset(preflight, certificate)
        self.monitor = self._create_monitor(self.workload)
        self._create_pod_monitor(preflight)

        self.namespace = pulumi.Output.from_input(self._args.namespace)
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

    def _create_preflight(self, opts: ResourceOptions | None) -> Preflight:
        """Create the `Preflight` of a standalone set. It carries the component's `depends_on` for all children."""
        args = self._args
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
            pod_templates=[sentinel_pod_template(self._pods)],
            storage=statefulset.storage_of(args.persistence),
            version=version_label(args.server_image),
            port=CLIENT_PORT,
            architecture=SENTINEL,
            tls=self._tls_input(),
            cluster_domain=args.networking.cluster_domain,
            opts=ResourceOptions(parent=self, depends_on=opts.depends_on if opts else None),
        )

    def _tls_input(self) -> dict[str, Any] | None:
        names = sentinel_certificate_names(self._names, self._args.replicas)
        return preflight_input(self._args.networking, self._names.set_name, names)

    def _create_certificate(self, preflight: Preflight) -> list[pulumi.Resource]:
        """Create the cert-manager Certificate of a standalone set if the spec has an issuer."""
        tls_input = self._tls_input()
        if tls_input is None or tls_input["issuerRef"] is None:
            return []
        issued = create_certificate(
            self,
            preflight,
            self._access,
            tls=tls_input,
            metadata=self._pods.metadata(tls_input["secretName"], NO_WAIT),
            namespace=self._args.namespace,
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
                metadata=self._pods.metadata(name),
                spec=sentinel_policy_spec(
                    self._pods.selector, self._args.networking, exporter=self._args.exporter.enabled
                ),
                opts=self._child_options(preflight, provider=self._access.objects),
            )
        ]

    def _create_pod_monitor(self, preflight: Preflight) -> None:
        name, pods, settings = self._names.set_name, self._pods, self._args.monitoring
        if has_sentinel_pod_monitor(settings, self._args.exporter):
            opts = self._child_options(preflight, provider=self._access.objects)
            create_pod_monitor(
                name, pods.metadata(name), settings, pod_labels=pods.selector, ports=[exporter.PORT_NAME], opts=opts
            )

    def _create_statefulset(
        self, preflight: Preflight, certificate: Sequence[pulumi.Resource]
    ) -> kubernetes.apps.v1.StatefulSet:
        """Create the StatefulSet, and the resources that must exist before its first Pod."""
        name, pods = self._names.set_name, self._pods
        child_opts = self._child_options(preflight, provider=self._access.objects)
        before: Sequence[pulumi.Resource] = [
            kubernetes.core.v1.ConfigMap(
                name,
                metadata=pods.metadata(name),
                data=self._files,
                opts=child_opts,
            ),
            kubernetes.core.v1.Service(
                name,
                metadata=pods.metadata(name, NO_WAIT),
                spec=sentinel.headless_spec(pods),
                opts=child_opts,
            ),
            *self._create_budgets(child_opts),
            *self._create_network_policy(preflight),
            *certificate,
            *self._create_external_services(child_opts),
            *self._create_passwords(preflight),
            *self._create_claims(preflight),
        ]
        return kubernetes.apps.v1.StatefulSet(
            name,
            metadata=pods.metadata(name, NO_WAIT),
            spec=sentinel.workload_spec(pods),
            opts=self._child_options(
                *before, provider=self._access.objects, ignore_changes=statefulset.IGNORED_CHANGES
            ),
        )

    def _create_budgets(self, opts: ResourceOptions) -> list[pulumi.Resource]:
        if self._args.budget_mode == "Disabled":
            return []
        name, spec = self._names.set_name, statefulset.budget_spec(self._pods.selector)
        return [
            kubernetes.policy.v1.PodDisruptionBudget(name, metadata=self._pods.metadata(name), spec=spec, opts=opts)
        ]

    def _create_external_services(self, opts: ResourceOptions) -> list[pulumi.Resource]:
        """Create a Service for each Sentinel, if the instance that owns them serves outside Sentinel clients."""
        access, pods = self._args.networking.access, self._pods
        names = [f"{self._names.set_name}-{ordinal}" for ordinal in range(self._args.replicas)]
        return [
            kubernetes.core.v1.Service(
                name,
                metadata=pods.metadata(name, service_annotations(access, name)),
                spec=sentinel.external_spec(pods, access, ordinal),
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
            "labels": self._pods.labels,
        }
        clients = Password(name, secret_name=name, **shared, opts=self._child_options(preflight))
        system = SystemPasswords(
            self._names.system_secret,
            target=name,
            sentinels=True,
            client_secret=name,
            rotate=self._args.rotate,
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
                self._pods.metadata(name, statefulset.claim_annotations(persistence)),
                persistence,
                self._child_options(preflight, provider=self._access.objects),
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
            credentials=operator_credentials(self._names, self._pods.tls),
            workload_revision=self._pods.revision,
            paused=self._pods.paused,
            timeout_s=self._timeout_s,
            opts=self._child_options(workload),
        )


def _config_files(args: SentinelArgs) -> dict[str, str]:
    client_auth = args.tls.client_auth if args.tls else "none"
    return config_data(tls=args.tls is not None, client_auth=client_auth, anonymous=args.anonymous_discovery)


def sentinel_pods(name: str, args: SentinelArgs, *, owned: bool, paused: bool = False) -> SentinelPods:
    """Return the inputs of a set's Kubernetes objects. `owned` is whether the set belongs to the instance `name`."""
    names = SentinelNames(name)
    return SentinelPods(
        names=names,
        namespace=args.namespace,
        owner=owner_of(name),
        image=args.server_image,
        settings=args,
        config_hash=start_hash(_config_files(args)),
        tls=args.tls.secret_of(name if owned else names.set_name) if args.tls else None,
        cluster_domain=args.networking.cluster_domain,
        exporter=args.exporter,
        paused=paused,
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
