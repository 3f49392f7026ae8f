"""The `ValkeyReplica` and `ValkeyFailover` components: one primary with replicas, without or with Sentinel."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import pulumi
import pulumi_kubernetes as kubernetes
from pulumi import Alias, ResourceOptions

from valkeyctl.dataplane.auth.acl import SENTINEL
from valkeyctl.dataplane.sentinel.model import SENTINEL_PORT
from valkeyctl.kube.labels import FAILOVER, REPLICA, monitored_name, sentinel_host, system_credentials
from valkeyctl.kube.records.serialization import encode
from valkeyctl.providers import Preflight, PrimaryAssignment

from .args.deferred import lazy
from .args.instance import Persistence
from .args.pod import inherit_pod_settings
from .args.replication import FailoverArgs, ReplicaArgs
from .args.sentinel import Sentinel, SentinelArgs, quorum_problems
from .base import ValkeyInstance, component_type
from .config.versions import is_official_release
from .input_types import FailoverArgsDict, ReplicaArgsDict
from .inputs import Inputs
from .manifests.jobs.bootstrap import source_config
from .manifests.network.services import role_service_spec
from .manifests.network.tls import CertificateNames
from .manifests.pod.scheduling import Labels, dry_run_placement
from .manifests.rbac import Rule, replication_rules
from .manifests.sentinel import SECRETS_DIR, pod_template, sentinel_id, sentinel_labels
from .manifests.workloads.statefulset import storage_of
from .names import SentinelNames, sentinel_name_problem
from .sentinel import (
    InstanceContext,
    ValkeySentinel,
    operator_credentials,
    sentinel_certificate_names,
    sentinel_objects,
    sentinel_pod_template,
    sentinel_pods,
)
from .source import create_source_access, source_objects

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import VolumeArgsDict, VolumeMountArgsDict

# ----------------------------------------------------------------------------------------------------------------------
# Base class of `ValkeyReplica` and `ValkeyFailover`.

#: A replication group is modeled as a single shard with this number.
SHARD = 0


class ValkeyReplicationGroup(ValkeyInstance):
    """A replication group: one primary with its replicas. Base class of `ValkeyReplica` and `ValkeyFailover`.

    Both subclasses give their children the same names, and each has an alias to the other's type, so an instance can
    change between them in place. Child resources are created in this order, and deleted in reverse:

    1. `Preflight`, which rejects objects of other owners before anything is written.
    2. The password, ConfigMaps, Services, PodDisruptionBudget, NetworkPolicy and RBAC objects, their
       `PrerequisiteGuard`, the PVCs and any Sentinels.
    3. The StatefulSet of the servers.
    4. `PrimaryAssignment`, which reconciles the roles and the Sentinel monitoring.

    See `ValkeyInstance` for the outputs that all topologies share.

    Attributes:
        primary: Name of the primary Pod after the last `pulumi up`.
        sentinels: The instance's own `ValkeySentinel`, or None if it has no Sentinels or references shared ones.
    """

    primary: pulumi.Output[str]

    def __init__(
        self, architecture: str, name: str, inputs: Inputs[ReplicaArgs | FailoverArgs], opts: ResourceOptions | None
    ) -> None:
        """Create the child resources. Raises pulumi.RunError if `name` or the password Secret's name is invalid."""
        self._args = inputs.spec
        self._architecture = architecture
        super().__init__(architecture, name, inputs, _with_type_alias(opts, architecture), shards=1)
        preflight = self._create_preflight(
            opts,
            architecture=architecture,
            sentinels=self._derive(self._sentinel),
            sentinel_storage=self._derive(self._sentinel_storage),
            sentinel_start=self._derive(self._sentinel_start),
            source=self._derive(self._source),
        )
        source_opts = self._child_options(preflight, provider=self._access.objects)
        prerequisites = self._create_prerequisites(
            preflight,
            *self._create_role_services(preflight),
            *create_source_access(self._args, self._identity, self._derive, source_opts),
        )
        self.sentinels = sentinels = self._create_sentinels(preflight)
        # The StatefulSets do not wait for each other's Pods. The dependency makes a pause stop the Sentinels first.
        workload = self._create_statefulset(
            SHARD, preflight, [prerequisites, *([sentinels.workload] if sentinels else [])]
        )
        assignment = self._create_primary_assignment(preflight, workload, *([sentinels.monitor] if sentinels else []))
        self._create_monitoring(preflight, assignment)

        self._set_outputs(assignment)
        self.primary = assignment.primary
        self.register_outputs(self.summary)

    @property
    def summary(self) -> Mapping[str, pulumi.Output[Any]]:
        """All outputs, keyed by their stack export names. They include the password's Secret, never the password."""
        return {**super().summary, "primary": self.primary}

    def _source(self) -> Mapping[str, Any] | None:
        """Return the `source` input of `PrimaryAssignment`, or None if the instance follows no source."""
        source = self._args.followed_source
        return None if source is None else encode(source_config(source))

    def _sentinel(self) -> Mapping[str, Any] | None:
        """Return the `sentinel` input of `PrimaryAssignment`, or None if the instance uses no Sentinels."""
        return None

    def _sentinel_storage(self) -> Mapping[str, Any] | bool | None:
        """Return the storage of the instance's own Sentinels: False if they have no PVCs, None if there are none."""
        return None

    def _sentinel_start(self) -> Mapping[str, Any] | None:
        """Return the `sentinel_start` input of `Preflight`, or None if the Sentinels' image needs no dry run."""
        return None

    def _create_sentinels(self, preflight: Preflight) -> ValkeySentinel | None:  # noqa: ARG002
        """Create the instance's own Sentinels, if it has any."""
        return None

    def _environment(self) -> Mapping[str, str]:
        """Return the additional environment variables of the server and agent containers."""
        return {**super()._environment(), "VALKEY_ARCHITECTURE": self._architecture}

    def _certificate_names(self) -> CertificateNames:
        return (
            super()
            ._certificate_names()
            .extended_with(CertificateNames(services=[self._names.primary, self._names.replicas]))
        )

    def _objects(self) -> list[tuple[str, str, str]]:
        services = [("v1", "Service", name) for name in (self._names.primary, self._names.replicas)]
        # The two Services may also be among the exposed ones.
        return list(dict.fromkeys([*super()._objects(), *services, *source_objects(self._names, self._args)]))

    def _rbac_rules(self) -> Sequence[Rule]:
        return replication_rules(
            self._instance,
            replicas=self._args.replicas,
            config_map=self._names.config_map,
            secret=self._password.name,
        )

    def _create_role_services(self, preflight: Preflight) -> list[pulumi.Resource]:
        """Create the Services of the primary and the replicas. `pulumi up` and the agents write the EndpointSlices."""
        access = self._args.networking.access
        return [
            kubernetes.core.v1.Service(
                name,
                metadata=self._service_metadata(name),
                spec=self._derive(partial(role_service_spec, access, suffix)),
                opts=self._child_options(preflight, provider=self._access.objects),
            )
            for suffix, name in (("rw", self._names.primary), ("ro", self._names.replicas))
        ]

    def _create_primary_assignment(self, preflight: Preflight, *after: pulumi.Resource) -> PrimaryAssignment:
        args, derive = self._args, self._derive
        return PrimaryAssignment(
            self._instance,
            connection=self._access.connection,
            **self._desired_state(),
            architecture=self._architecture,
            primary_ordinal=derive(lambda: args.primary),
            switchover=derive(
                lambda: args.switchover and {"to": str(args.switchover.to), "token": args.switchover.token}
            ),
            automatic_failover_s=derive(lambda: args.lease_duration_s),
            sentinel=derive(self._sentinel),
            source=derive(self._source),
            opts=self._child_options(preflight, *after),
        )


def _with_type_alias(opts: ResourceOptions | None, architecture: str) -> ResourceOptions:
    """Return `opts` with an alias to the component type of the other replication topology.

    Children inherit the alias, so a change between `replica` and `failover` replaces none of the shared ones.
    """
    other = REPLICA if architecture == FAILOVER else FAILOVER
    return ResourceOptions.merge(opts, ResourceOptions(aliases=[Alias(type_=component_type(other))]))


# ----------------------------------------------------------------------------------------------------------------------
# The `replica` topology: Lease failover.


class ValkeyReplica(ValkeyReplicationGroup):
    """One primary with `args.replicas` replicas, and failover by the agents through a Kubernetes Lease.

    With no replicas, it is a single server. Clients write through the Service `<name>-rw` and read through `<name>-ro`.
    An instance can change to `ValkeyFailover` in place. See `ValkeyReplicationGroup` and `ValkeyInstance` for the
    outputs.
    """

    def __init__(
        self, name: str, args: ReplicaArgs | ReplicaArgsDict | None = None, opts: ResourceOptions | None = None
    ) -> None:
        """Declare the replication group.

        Args:
            name: Instance name, a DNS label of at most 47 characters. It prefixes the Kubernetes object names.
            args: The spec, which may contain Outputs. Defaults to `ReplicaArgs()`: one replica, with Lease failover.
            opts: Pulumi resource options. A Kubernetes provider among them is used for the Kubernetes objects.

        Raises:
            pulumi.RunError: `name` or an argument is invalid, or the Kubernetes provider has an unsupported setting.
        """
        inputs = Inputs(f"instance {name}", ReplicaArgs, args)
        self._replica = inputs.spec
        super().__init__(REPLICA, name, inputs, opts)

    def _environment(self) -> Mapping[str, str]:
        lease_s = self._replica.lease_duration_s
        return {**super()._environment(), **({"VALKEY_AUTOMATIC_FAILOVER": str(lease_s)} if lease_s else {})}


# ----------------------------------------------------------------------------------------------------------------------
# The `failover` topology: Sentinel failover.

_SENTINEL_VOLUME = "sentinel"
#: Default size of a Sentinel's volume. Its state takes only a few kilobytes.
STATE_SIZE = "64Mi"
#: Minimum size of a set of Sentinels. The Pod template lists only these Sentinels, so that scaling the set replaces no
#: server Pod. The agents read the full list from the desired state.
MIN_SENTINELS = 3


class ValkeyFailover(ValkeyReplicationGroup):
    """One primary with `args.replicas` replicas, and failover by Sentinel.

    The component creates its own Sentinels unless `args.sentinel.reference` names an existing set. Clients write
    through the Service `<name>-rw` and read through `<name>-ro`. Sentinel-aware clients can instead query the
    Sentinels' Service, `<name>-sentinel` for an own set, for the monitored name `<namespace>.<name>`.

    An instance can change to `ValkeyReplica` in place. See `ValkeyReplicationGroup` and `ValkeyInstance` for the
    outputs.
    """

    def __init__(
        self, name: str, args: FailoverArgs | FailoverArgsDict | None = None, opts: ResourceOptions | None = None
    ) -> None:
        """Declare the replication group and its Sentinels.

        Args:
            name: Instance name, a DNS label of at most 43 characters, or 47 with referenced Sentinels. It prefixes the
                Kubernetes object names.
            args: The spec, which may contain Outputs. Defaults to `FailoverArgs()`: two replicas and three Sentinels.
            opts: Pulumi resource options. A Kubernetes provider among them is used for the Kubernetes objects.

        Raises:
            pulumi.RunError: `name` or an argument is invalid, or the Kubernetes provider has an unsupported setting.
        """
        inputs = Inputs(f"instance {name}", FailoverArgs, args)
        self._failover = inputs.spec
        settings = self._failover.sentinel
        if settings.reference is None and (problem := sentinel_name_problem(name)):
            raise pulumi.RunError(f"instance {name}: {problem}")
        inputs.check(partial(_refuse_invalid_quorum, name, settings))
        super().__init__(FAILOVER, name, inputs, opts)

    @property
    def _sentinel_names(self) -> SentinelNames:
        return SentinelNames(self._failover.sentinel.owner_of(self._instance))

    @property
    def summary(self) -> Mapping[str, pulumi.Output[Any]]:
        """All outputs, keyed by their stack export names. They include the Secrets' names, never a password."""
        return {**super().summary, "sentinelSecretName": self._inputs.output(lambda: self._sentinel_names.set_name)}

    def _sentinel(self) -> Mapping[str, Any]:
        settings, name, namespace = self._failover.sentinel, self._instance, self._failover.namespace
        members = range(settings.members)
        return {
            "name": _from_namespace(namespace, partial(monitored_name, name)),
            "set": self._sentinel_names.set_name,
            "namespace": None,
            "hosts": [_from_namespace(namespace, partial(self._address, ordinal)) for ordinal in members],
            "replicas": settings.members,
            "quorum": settings.effective_quorum,
            "any_quorum": settings.allow_small_quorum,
            "down_after_ms": settings.down_after_ms,
            "failover_timeout_ms": settings.failover_timeout_ms,
            "parallel_syncs": settings.parallel_syncs,
            "port": SENTINEL_PORT,
            "ids": {
                str(n): _from_namespace(namespace, partial(sentinel_id, f"{self._sentinel_names.set_name}-{n}"))
                for n in members
            },
            "credentials": operator_credentials(self._sentinel_names, self._tls_secret),
            "monitor_as": system_credentials(self._sentinel_names.set_name, SENTINEL),
            "own": settings.reference is None,
        }

    def _address(self, ordinal: int, namespace: str) -> str:
        host = sentinel_host(self._sentinel_names.name, namespace, ordinal, self._failover.networking.cluster_domain)
        return f"{host}:{SENTINEL_PORT}"

    def _sentinel_storage(self) -> Mapping[str, Any] | bool | None:
        return None if self._failover.sentinel.reference else storage_of(self._sentinel_persistence()) or False

    def _sentinel_start(self) -> Mapping[str, Any] | None:
        image = self._failover.sentinel.image
        if image is None or is_official_release(image):
            return None
        args = self._sentinel_args()
        template = pod_template(sentinel_pods(self._instance, args, owned=True))
        return {"image": image, "placement": dry_run_placement(args.scheduling, template)}

    def _create_sentinels(self, preflight: Preflight) -> ValkeySentinel | None:
        if self._failover.sentinel.reference is not None:
            return None
        args, timeout_s = self._failover, self._derive(lambda: self._failover.timeout_s)
        return ValkeySentinel(
            self._instance,
            self._sentinel_args(),
            ResourceOptions(parent=self),
            context=InstanceContext(self._inputs, preflight, self._access, args.paused, timeout_s, self._certificate),
        )

    def _pod_labels(self) -> list[Labels]:
        added = self._sentinel_args().pod_labels or {}
        return [*super()._pod_labels(), {**sentinel_labels(self._sentinel_names.name), **added}]

    def _sentinel_args(self) -> SentinelArgs:
        """Return the arguments of the instance's Sentinels. Image, storage and Pod settings default to the servers'."""
        args, own = self._failover, self._failover.sentinel
        inherited = SentinelArgs(
            replicas=own.replicas,
            image=lazy(lambda: own.image or args.server_image),
            resources=lazy(lambda: own.resources),
            persistence=self._sentinel_persistence(),
            **inherit_pod_settings(own, args),
            anonymous_discovery=lazy(lambda: own.anonymous_discovery),
            rotate=lazy(lambda: args.auth.rotate),
            networking=args.networking,
            exporter=args.exporter,
            monitoring=args.monitoring,
            connection=args.connection,
        )
        # Validation would defer a namespace that is an Output, but the manifests use that Output directly.
        return inherited.model_copy(update={"namespace": args.namespace})

    def _sentinel_persistence(self) -> Persistence | None:
        """Return `sentinel.persistence` if it is set, and otherwise the servers' persistence with a small size."""
        own, data = self._failover.sentinel, self._failover.persistence
        if "persistence" in own.model_fields_set or data is None:
            return own.persistence
        return data.model_copy(update={"size": STATE_SIZE})

    def _environment(self) -> Mapping[str, str]:
        hosts = (self._address(ordinal, "$(POD_NAMESPACE)") for ordinal in range(MIN_SENTINELS))
        return {
            **super()._environment(),
            "VALKEY_SENTINELS": ",".join(hosts),
            "VALKEY_SENTINEL_NAME": monitored_name(self._instance, "$(POD_NAMESPACE)"),
        }

    def _volumes(self) -> Sequence[VolumeArgsDict]:
        return [
            *super()._volumes(),
            {
                "name": _SENTINEL_VOLUME,
                "secret": {
                    "secret_name": self._sentinel_names.system_secret,
                    "default_mode": 0o440,
                },
            },
        ]

    def _agent_mounts(self) -> Sequence[VolumeMountArgsDict]:
        return [*super()._agent_mounts(), {"name": _SENTINEL_VOLUME, "mount_path": SECRETS_DIR, "read_only": True}]

    def _certificate_names(self) -> CertificateNames:
        own = self._failover.sentinel
        # Referenced Sentinels have their own certificate, which their owner checks.
        return (
            super()._certificate_names()
            if own.reference
            else super()
            ._certificate_names()
            .extended_with(sentinel_certificate_names(self._sentinel_names, own.replicas))
        )

    def _objects(self) -> list[tuple[str, str, str]]:
        if self._failover.sentinel.reference is not None:
            return super()._objects()
        return [*super()._objects(), *sentinel_objects(self._sentinel_names, self._sentinel_args())]

    def _pod_templates(self) -> list[tuple[str, str, Mapping[str, Any]]]:
        if self._failover.sentinel.reference is not None:
            return super()._pod_templates()
        pods = sentinel_pods(self._instance, self._sentinel_args(), owned=True)
        return [*super()._pod_templates(), sentinel_pod_template(pods)]


def _refuse_invalid_quorum(name: str, settings: Sentinel) -> None:
    for violation in quorum_problems(settings):
        raise pulumi.RunError(f"instance {name}: sentinel.quorum = {violation.value}: {violation.reason}")


def _from_namespace(namespace: pulumi.Input[str], function: Callable[[str], str]) -> pulumi.Input[str]:
    """Apply `function` to the namespace. A plain string gives a plain result, so that a preview can show it."""
    return function(namespace) if isinstance(namespace, str) else pulumi.Output.from_input(namespace).apply(function)
