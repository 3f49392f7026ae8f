"""The `ValkeyReplica` and `ValkeyFailover` components: one primary with replicas, without or with Sentinel."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import pulumi
import pulumi_kubernetes as kubernetes
from pulumi import Alias, ResourceOptions

from valkeyctl.dataplane.model import CLIENT_PORT
from valkeyctl.dataplane.sentinel.model import OPERATOR_KEY, SENTINEL, SENTINEL_PORT
from valkeyctl.kube.labels import FAILOVER, REPLICA, monitored_name, sentinel_host
from valkeyctl.providers import Preflight, PrimaryAssignment

from .args.instance import Persistence
from .args.replication import FailoverArgs, ReplicaArgs
from .args.scheduling import own_or
from .args.sentinel import SentinelArgs, quorum_problems
from .base import ValkeyInstance, component_type
from .config.render import keeps_data, settings_input
from .config.versions import version_label
from .manifests.metadata import NO_WAIT
from .manifests.network import role_spec
from .manifests.rbac import Rule, dataset_rules
from .manifests.sentinel import SECRETS_DIR, sentinel_id
from .manifests.statefulset import storage_of
from .manifests.tls import Certified
from .names import SentinelNames, sentinel_name_problem
from .sentinel import OfInstance, ValkeySentinel, certified, operator_of, sentinel_objects

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import VolumeArgsDict, VolumeMountArgsDict

# ----------------------------------------------------------------------------------------------------------------------
# One dataset: what `ValkeyReplica` and `ValkeyFailover` have in common, so that one can become the other in place.

#: The number of its only shard.
SHARD = 0


class ValkeyDataset(ValkeyInstance):
    """The base of the two. Their children have the same names, and each component is aliased to the other's type.

    Order: `Preflight` refuses what belongs to others before anything is written; then password, files, Services,
    policies, the agents' account and claims; then the StatefulSet; last the dataset, which returns when Valkey itself
    is right. Destroyed in reverse.
    """

    primary: pulumi.Output[str]

    def __init__(
        self, architecture: str, name: str, args: ReplicaArgs | FailoverArgs, opts: ResourceOptions | None
    ) -> None:
        """Raises pulumi.RunError when `name` can't name an instance."""
        self._args = args
        self._architecture = architecture
        super().__init__(architecture, name, args, _also_known(opts, architecture), shards=1)
        prepare = self._prepare(
            opts, architecture=architecture, sentinels=self._sentinel(), sentinel_storage=self._sentinel_storage()
        )
        surroundings = [*self._surroundings(prepare), *self._role_services(prepare)]
        #: The Sentinels of its own; None where it has none.
        self.watchers = watchers = self._watchers(prepare)
        # Neither waits for the other to run; but where all are to rest, the Sentinels stop before the servers do.
        workload = self._workload(SHARD, prepare, [*surroundings, *([watchers.workload] if watchers else [])])
        dataset = self._dataset(prepare, workload, *([watchers.pods_run] if watchers else []))

        self._tell(dataset)
        self.primary = dataset.primary
        self.register_outputs(self.summary)

    @property
    def summary(self) -> Mapping[str, pulumi.Output[Any]]:
        """All outputs under the names that a stack exports. No password is among them, only where it is."""
        return {**super().summary, "primary": self.primary}

    def _sentinel(self) -> Mapping[str, Any] | None:
        """What is declared to the Sentinels; None where there are none."""
        return None

    def _sentinel_storage(self) -> Mapping[str, Any] | bool | None:
        """What each of its own Sentinels has of a volume: False for none; None where it has no Sentinels."""
        return None

    def _watchers(self, prepare: Preflight) -> ValkeySentinel | None:  # noqa: ARG002
        """The Sentinels that belong to the instance."""
        return None

    def _environment(self) -> Mapping[str, str]:
        """What agents and scripts are told beside what all are told."""
        return {**super()._environment(), "VALKEY_ARCHITECTURE": self._architecture}

    def _certified(self) -> Certified:
        return super()._certified().beside(Certified(services=[self._names.primary, self._names.replicas]))

    def _objects(self) -> list[tuple[str, str, str]]:
        services = [("v1", "Service", name) for name in (self._names.primary, self._names.replicas)]
        return [*super()._objects(), *services]

    def _allowed(self) -> Sequence[Rule]:
        return dataset_rules(
            self._instance,
            replicas=self._args.replicas,
            config_map=self._names.config_map,
            secret=self._password.name,
        )

    def _role_services(self, prepare: Preflight) -> list[pulumi.Resource]:
        """Where the primary is, and where the replicas are. Whom they lead to is written once it is known."""
        return [
            kubernetes.core.v1.Service(
                name,
                metadata=self._identity.metadata(name, annotations=NO_WAIT),
                spec=role_spec(),
                opts=self._below(prepare, provider=self._access.objects),
            )
            for name in (self._names.primary, self._names.replicas)
        ]

    def _dataset(self, prepare: Preflight, *after: pulumi.Resource) -> PrimaryAssignment:
        args = self._args
        handover = args.handover
        return PrimaryAssignment(
            self._instance,
            connection=self._access.connection,
            owner=self._owner,
            namespace=args.namespace,
            instance=self._instance,
            architecture=self._architecture,
            replicas=args.replicas,
            port=CLIENT_PORT,
            credentials=self._credentials,
            timeout_s=args.timeout_s,
            allow_data_loss=args.allow_data_loss,
            persistent=keeps_data(args),
            heal=args.agent.heal,
            settings=settings_input(args),
            workload_revision=self._revision(),
            version=version_label(args.server_image),
            primary_ordinal=args.primary,
            handover={"to": str(handover.to), "token": handover.token} if handover else None,
            automatic_failover_s=args.lease_duration_s,
            sentinel=self._sentinel(),
            paused=args.paused,
            opts=self._below(prepare, *after),
        )


def _also_known(opts: ResourceOptions | None, architecture: str) -> ResourceOptions:
    """The options, and the type that the component has after, or had before, an in-place move.

    The engine takes a child by its parent's former type too, so that nothing is replaced and nothing deleted.
    """
    other = REPLICA if architecture == FAILOVER else FAILOVER
    return ResourceOptions.merge(opts, ResourceOptions(aliases=[Alias(type_=component_type(other))]))


# ----------------------------------------------------------------------------------------------------------------------
# A primary with its replicas, that the agents fail over by themselves: a dataset without Sentinels.


class ValkeyReplica(ValkeyDataset):
    """One dataset with `args.replicas` replicas; with none it is a single server.

    `name` is the instance's. Its objects in Kubernetes are called `<name>-…`, so it is a DNS label of at most 47
    characters. Clients write through the Service `<name>-rw` and read through `<name>-ro`.
    """

    def __init__(self, name: str, args: ReplicaArgs | None = None, opts: ResourceOptions | None = None) -> None:
        """Raises pulumi.RunError when `name` can't name an instance."""
        self._replica = args or ReplicaArgs()
        super().__init__(REPLICA, name, self._replica, opts)

    def _environment(self) -> Mapping[str, str]:
        lease_s = self._replica.lease_duration_s
        return {**super()._environment(), **({"VALKEY_AUTOMATIC_FAILOVER": str(lease_s)} if lease_s else {})}


# ----------------------------------------------------------------------------------------------------------------------
# A primary with its replicas, that Sentinels fail over.

_VOLUME = "sentinel"
#: What a Sentinel remembers is a few kilobytes.
STATE_SIZE = "64Mi"
#: Of a set there are always so many. Pods are told of these alone, so that none is replaced when there are more or
#: fewer; the rest is declared to the agents.
ALWAYS_THERE = 3


class ValkeyFailover(ValkeyDataset):
    """One dataset with `args.replicas` replicas, and the Sentinels that watch it unless `args.sentinel` refers to some.

    `name` is the instance's. Its objects in Kubernetes are called `<name>-…`, so it is a DNS label of at most 43
    characters (47 where it refers to Sentinels of others). Clients write through the Service `<name>-rw` and read
    through `<name>-ro`, or ask the Sentinels at `<name>-sentinel` for `<namespace>.<name>`.
    """

    def __init__(self, name: str, args: FailoverArgs | None = None, opts: ResourceOptions | None = None) -> None:
        """Raises pulumi.RunError when `name` can't name an instance."""
        self._failover = args or FailoverArgs()
        settings = self._failover.sentinel
        if settings.reference is None and (problem := sentinel_name_problem(name)):
            raise pulumi.RunError(f"instance {name}: {problem}")
        for wrong in quorum_problems(settings):
            raise pulumi.RunError(f"instance {name}: sentinel.quorum = {wrong.value}: {wrong.reason}")
        self._watching = SentinelNames(settings.owner_of(name))
        super().__init__(FAILOVER, name, self._failover, opts)

    @property
    def summary(self) -> Mapping[str, pulumi.Output[Any]]:
        """All outputs under the names that a stack exports. No password is among them, only where it is."""
        return {**super().summary, "sentinelSecretName": pulumi.Output.from_input(self._watching.everything)}

    def _sentinel(self) -> Mapping[str, Any]:
        settings, name, namespace = self._failover.sentinel, self._instance, self._failover.namespace
        members = range(settings.members)
        return {
            "name": _there(namespace, partial(monitored_name, name)),
            "set": self._watching.everything,
            "namespace": None,
            "hosts": [_there(namespace, partial(self._address, ordinal)) for ordinal in members],
            "replicas": settings.members,
            "quorum": settings.votes,
            "any_quorum": settings.allow_small_quorum,
            "down_after_ms": settings.down_after_ms,
            "failover_timeout_ms": settings.failover_timeout_ms,
            "parallel_syncs": settings.parallel_syncs,
            "port": SENTINEL_PORT,
            "ids": {
                str(n): _there(namespace, partial(sentinel_id, f"{self._watching.everything}-{n}")) for n in members
            },
            "credentials": operator_of(self._watching, self._failover.tls),
            "monitor_as": {**operator_of(self._watching, None), "user": SENTINEL},
            "own": settings.reference is None,
        }

    def _address(self, ordinal: int, namespace: str) -> str:
        return f"{sentinel_host(self._watching.name, namespace, ordinal)}:{SENTINEL_PORT}"

    def _sentinel_storage(self) -> Mapping[str, Any] | bool | None:
        return None if self._failover.sentinel.reference else storage_of(self._sentinel_persistence()) or False

    def _watchers(self, prepare: Preflight) -> ValkeySentinel | None:
        if self._failover.sentinel.reference is not None:
            return None
        return ValkeySentinel(
            self._instance,
            self._sentinel_args(),
            ResourceOptions(parent=self),
            of=OfInstance(prepare, self._access, self._failover.paused, self._failover.timeout_s),
        )

    def _sentinel_args(self) -> SentinelArgs:
        """Sentinels of the servers' version, on volumes where the servers are, and on the same nodes."""
        args, own = self._failover, self._failover.sentinel
        return SentinelArgs(
            replicas=own.replicas,
            image=own.image or args.server_image,
            resources=own.resources,
            persistence=self._sentinel_persistence(),
            **own_or(own, args),
            tls=args.tls,
            namespace=args.namespace,
            connection=args.connection,
        )

    def _sentinel_persistence(self) -> Persistence | None:
        """What is said, and where nothing is, small volumes like those of the servers."""
        own, data = self._failover.sentinel, self._failover.persistence
        if "persistence" in own.model_fields_set or data is None:
            return own.persistence
        return data.model_copy(update={"size": STATE_SIZE})

    def _environment(self) -> Mapping[str, str]:
        hosts = (self._address(ordinal, "$(POD_NAMESPACE)") for ordinal in range(ALWAYS_THERE))
        return {
            **super()._environment(),
            "VALKEY_SENTINELS": ",".join(hosts),
            "VALKEY_SENTINEL_NAME": monitored_name(self._instance, "$(POD_NAMESPACE)"),
        }

    def _volumes(self) -> Sequence[VolumeArgsDict]:
        return [
            *super()._volumes(),
            {
                "name": _VOLUME,
                "secret": {
                    "secret_name": self._watching.everything,
                    "items": [{"key": OPERATOR_KEY, "path": "password"}],
                    "default_mode": 0o440,
                },
            },
        ]

    def _agent_mounts(self) -> Sequence[VolumeMountArgsDict]:
        return [*super()._agent_mounts(), {"name": _VOLUME, "mount_path": SECRETS_DIR, "read_only": True}]

    def _certified(self) -> Certified:
        own = self._failover.sentinel
        # Those that it refers to show their own certificate, which others see to.
        return (
            super()._certified()
            if own.reference
            else super()._certified().beside(certified(self._watching, own.replicas))
        )

    def _objects(self) -> list[tuple[str, str, str]]:
        if self._failover.sentinel.reference is not None:
            return super()._objects()
        persistent = self._sentinel_persistence() is not None
        own = sentinel_objects(self._watching, self._failover.sentinel.replicas, persistent=persistent)
        return [*super()._objects(), *own]


def _there(namespace: pulumi.Input[str], say: Callable[[str], str]) -> pulumi.Input[str]:
    """What follows from the namespace: at once where it is known, so that a preview shows it."""
    return say(namespace) if isinstance(namespace, str) else pulumi.Output.from_input(namespace).apply(say)
