"""The `ValkeyFailover` component: one primary with replicas, and failover by Sentinel."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, cast

import pulumi
from pulumi import ResourceOptions

from valkeyctl.dataplane.auth import acl
from valkeyctl.dataplane.sentinel.model import SENTINEL_PORT
from valkeyctl.kube.labels import (
    FAILOVER,
    SENTINEL,
    monitored_name,
    sentinel_host,
    sentinel_set_name,
    system_credentials,
    system_secret_name,
)
from valkeyctl.kube.pods.selectors import Labels
from valkeyctl.kube.records.desired_state import ReplicationSection, SentinelConfig
from valkeyctl.kube.records.sentinel_tls import sentinel_tls_settings
from valkeyctl.kube.records.storage import Storage
from valkeyctl.operations.inputs.instance import CheckInputs, PodTemplate, SentinelStart
from valkeyctl.providers.resources.base import ResourceArgs, args_of, as_field

from .args.deferred import lazy
from .args.instance import Persistence
from .args.pod import inherit_pod_settings
from .args.replication import FailoverArgs
from .args.sentinel import MIN_SENTINELS, SentinelArgs, quorum_problems
from .config.versions import is_supported_release
from .input_types import FailoverArgsDict
from .inputs import Inputs
from .manifests.network.tls import CertificateNames
from .manifests.pod.scheduling import dry_run_placement
from .manifests.pod.template import ServerPod
from .manifests.rbac import Rule, sentinel_rule
from .manifests.sentinel import SECRETS_DIR, SentinelPods, pod_template, sentinel_id
from .manifests.workloads import volumes_of
from .names import sentinel_name_problem
from .replication import GroupServers, ValkeyReplicationGroup
from .sentinel import InstanceContext, ValkeySentinel, sentinel_certificate_names

_SENTINEL_VOLUME = "sentinel"
#: Default size of a Sentinel's volume. Its state takes only a few kilobytes.
STATE_SIZE = "64Mi"


class ValkeyFailover(ValkeyReplicationGroup):
    """One primary with `args.replicas` replicas, and failover by Sentinel.

    The component creates its own Sentinels unless `args.sentinel.reference` names an existing set. Clients write
    through the Service `<name>-rw` and read through `<name>-ro`. Sentinel-aware clients can instead query the
    Sentinels for the primary. Its name is `args.sentinel.primary_name`, by default `<namespace>.<name>`. The instance's
    own Sentinels have the Service `<name>-sentinel`.

    An instance can change to `ValkeyReplica` in place. See `ValkeyReplicationGroup` and `ValkeyInstance` for the
    outputs.
    """

    def __init__(
        self, name: str, args: FailoverArgs | FailoverArgsDict | None = None, opts: ResourceOptions | None = None
    ) -> None:
        """Declare the replication group and its Sentinels.

        Args:
            name: Resource name, and the default of `args.name`, which is a DNS label of at most 43 characters, or 47
                with referenced Sentinels.
            args: The spec, which may contain Outputs. It must set `persistence`, unless it declares a cache.
            opts: Pulumi resource options. A Kubernetes provider among them is used for the Kubernetes objects.

        Raises:
            pulumi.RunError: `name` or an argument is invalid, or the Kubernetes provider has an unsupported setting.
        """
        inputs = Inputs(f"instance {name}", FailoverArgs, args, opts)
        settings = inputs.spec.sentinel
        if settings.reference is None and (problem := sentinel_name_problem(inputs.spec.name or name)):
            raise pulumi.RunError(f"instance {name}: {problem}")
        inputs.refuse(lambda: quorum_problems(settings, "sentinel"))
        self._failover = FailoverServers(name, inputs)
        super().__init__(self._failover, opts)

    @property
    def summary(self) -> Mapping[str, pulumi.Output[Any]]:
        """All outputs, keyed by their stack export names. They include the Secrets' names, never a password."""
        secret_name = self._failover.inputs.output(lambda: self._failover.sentinel_set)
        return {**super().summary, "sentinelSecretName": secret_name}

    def _create_sentinels(self, after: Sequence[pulumi.Resource]) -> ValkeySentinel | None:
        servers = self._failover
        args = self._failover.args
        if args.sentinel.reference is not None:
            return None
        context = InstanceContext(
            self._children, args.paused, servers.derive(lambda: args.timeout_s), after, args.sentinel
        )
        return ValkeySentinel(servers.component, servers.sentinel_args(), ResourceOptions(parent=self), context=context)


class FailoverServers(GroupServers[FailoverArgs]):
    """The servers of a replication group that Sentinels monitor."""

    architecture = FAILOVER

    @property
    def sentinel_set(self) -> str:
        """The name of the Sentinels' objects, whether the instance owns or references them."""
        return sentinel_set_name(self.args.sentinel.owner_of(self.instance))

    def _topology_rules(self) -> Sequence[Rule]:
        return (*super()._topology_rules(), sentinel_rule(self.sentinel_set, self.args.sentinel.members))

    def connection_sources(self) -> list[str]:
        """Return the common source Secrets, plus the Secret with the password of the Sentinels' clients."""
        return [*super().connection_sources(), self.sentinel_set]

    def resource_args(self) -> ResourceArgs:
        """Return the inputs of a replication group, plus the settings of its Sentinels."""
        field = self.inputs.field
        section = args_of(ReplicationSection)(sentinel=cast("SentinelConfig", self.derive(self._sentinel)))
        own = args_of(CheckInputs)(
            sentinel_storage=field(self._sentinel_storage), sentinel_start=field(self._sentinel_start)
        )
        return {**super().resource_args(), **section, **own}

    def sentinel_args(self) -> SentinelArgs:
        """Return the arguments of the instance's Sentinels. Image, storage and Pod settings default to the servers'."""
        args = self.args
        own = self.args.sentinel
        inherited = SentinelArgs(
            replicas=own.replicas,
            image=lazy(lambda: own.image or args.server_image),
            image_registry=lazy(lambda: args.image_registry),
            resources=lazy(lambda: own.resources),
            persistence=self._sentinel_persistence(),
            **inherit_pod_settings(own, args),
            anonymous_discovery=lazy(lambda: own.anonymous_discovery),
            config=lazy(lambda: sentinel_tls_settings(args.config)),
            rotate=lazy(lambda: args.auth.rotate),
            networking=args.networking,
            exporter=args.exporter,
            monitoring=args.monitoring,
            connection=args.connection,
        )
        # The constructor would wrap an Output in a `Deferred`, but the manifests need the namespace as an Output.
        # `model_copy` sets the field without that validation.
        return inherited.model_copy(update={"namespace": args.namespace})

    def _sentinel(self) -> ResourceArgs:
        """Return the encoded `SentinelConfig`. The fields that contain the namespace may be Outputs."""
        settings = self.args.sentinel
        name = self.instance
        namespace = self.args.namespace
        members = range(settings.members)
        return args_of(SentinelConfig)(
            name=settings.primary_name or _from_namespace(namespace, partial(monitored_name, name)),
            set_name=self.sentinel_set,
            hosts=tuple(_from_namespace(namespace, partial(self._address, ordinal)) for ordinal in members),
            replicas=settings.members,
            quorum=settings.effective_quorum,
            any_quorum=settings.allow_small_quorum,
            down_after_ms=settings.down_after_ms,
            failover_timeout_ms=settings.failover_timeout_ms,
            parallel_syncs=settings.parallel_syncs,
            port=SENTINEL_PORT,
            ids={n: _from_namespace(namespace, partial(sentinel_id, f"{self.sentinel_set}-{n}")) for n in members},
            credentials=system_credentials(self.sentinel_set, tls=self._tls_secret),
            monitor_as=system_credentials(self.sentinel_set, acl.SENTINEL),
            own=settings.reference is None,
        )

    def _address(self, ordinal: int, namespace: str) -> str:
        owner = self.args.sentinel.owner_of(self.instance)
        host = sentinel_host(owner, namespace, ordinal, self.args.networking.cluster_domain)
        return f"{host}:{SENTINEL_PORT}"

    def _sentinel_storage(self) -> Storage | None:
        """Return the Sentinels' storage, or None if another instance owns them."""
        if self.args.sentinel.reference:
            return None
        return volumes_of(self._sentinel_persistence())

    def _sentinel_start(self) -> SentinelStart | None:
        image = self.args.sentinel.image
        if image is None or is_supported_release(image):
            return None
        pods = self._sentinel_pods()
        return SentinelStart(pods.args.server_image, dry_run_placement(pods.args.scheduling, pod_template(pods)))

    def _sentinel_pods(self) -> SentinelPods:
        identity = replace(self.identity, instance=self.args.sentinel.owner_of(self.instance), architecture=SENTINEL)
        return SentinelPods(identity, self.sentinel_args(), owner_settings=self.args.sentinel)

    def _sentinel_persistence(self) -> Persistence | None:
        """Return `sentinel.persistence` if it is set, and otherwise the servers' persistence with a small size."""
        own = self.args.sentinel
        data = self.args.persistence
        if "persistence" in own.model_fields_set or data is None:
            return own.persistence
        return data.model_copy(update={"size": STATE_SIZE})

    def _valkey_images(self) -> list[str]:
        return [*super()._valkey_images(), *filter(None, [self.args.sentinel.image])]

    def _pod_labels(self) -> list[Labels]:
        pods = self._sentinel_pods()
        return [*super()._pod_labels(), {**pods.identity.labels(), **(pods.args.pod_labels or {})}]

    def _pod_templates(self) -> tuple[PodTemplate, ...]:
        if self.args.sentinel.reference is not None:
            return super()._pod_templates()
        pods = self._sentinel_pods()
        return (*super()._pod_templates(), PodTemplate(pods.set_name, pods.key, pod_template(pods)))

    def _with_topology(self, pod: ServerPod) -> ServerPod:
        # The Pod template lists only the first `MIN_SENTINELS` Sentinels, which every set has. Scaling the Sentinels
        # therefore replaces no server Pod. The agents read the full list from the desired state.
        hosts = (self._address(ordinal, "$(POD_NAMESPACE)") for ordinal in range(MIN_SENTINELS))
        secret = system_secret_name(self.sentinel_set)
        name = self.args.sentinel.primary_name or monitored_name(self.instance, "$(POD_NAMESPACE)")
        return replace(
            pod,
            environment={
                "VALKEY_SENTINELS": ",".join(hosts),
                "VALKEY_SENTINEL_NAME": name,
            },
            volumes=[{"name": _SENTINEL_VOLUME, "secret": {"secret_name": secret, "default_mode": 0o440}}],
            agent_mounts=[{"name": _SENTINEL_VOLUME, "mount_path": SECRETS_DIR, "read_only": True}],
        )

    def _shared_sentinels(self) -> str | None:
        return self.sentinel_set if self.args.sentinel.reference else None

    def _certificate_names(self) -> CertificateNames:
        names = super()._certificate_names()
        own = self.args.sentinel
        if own.reference:
            return names  # Referenced Sentinels have their own certificate, which their owner checks.
        return names.extended_with(sentinel_certificate_names(self.sentinel_set, own.replicas))


def _from_namespace(namespace: pulumi.Input[str], function: Callable[[str], str]) -> str:
    """Return `function(namespace)` as a field value for `args_of`.

    The result is an Output only if the namespace is one. Otherwise it is a string, which a preview can show.
    """
    if isinstance(namespace, str):
        return function(namespace)
    return as_field(pulumi.Output.from_input(namespace).apply(function))
