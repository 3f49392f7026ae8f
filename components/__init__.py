"""Pulumi components that run Valkey on Kubernetes, for use in any Pulumi program. Installed as `valkey_components`.

`ValkeyCluster` is a sharded cluster. `ValkeyReplica` and `ValkeyFailover` are one primary with its replicas, with Lease
failover and Sentinel failover respectively. `ValkeySentinel` is a set of Sentinels that several instances can share.

Each component takes a frozen pydantic model of arguments, such as `ClusterArgs(shards=3)`, which raises
`pydantic.ValidationError` if a value is invalid. See docs/how-to/use-components.md for examples, and
docs/reference/stack-config.md for all fields.
"""

from collections.abc import Callable, Mapping

from pulumi import ResourceOptions

from valkeyctl.providers import Connection, Namespace

from .args.access import Access, Hostnames
from .args.backup import S3, Backup, CaSecret, Destination, JobResources, Pvc, Retention, S3Credentials
from .args.cluster import ClusterArgs, Migration, Rollout, Takeover
from .args.instance import Agent, AgentResources, Auth, Exporter, ExporterResources, Persistence
from .args.modules import Module
from .args.monitoring import Monitoring, SentinelMonitoring
from .args.networking import (
    ApiServerEgress,
    Certificate,
    IssuerReference,
    Networking,
    NetworkPolicy,
    NetworkPolicyPeer,
    Tls,
)
from .args.pod import ImagePullSecret, PodDisruptionBudget
from .args.replication import AutomaticFailover, FailoverArgs, Handover, ReplicaArgs, referenced_sentinel_owner
from .args.resources import Amounts, Resources
from .args.scheduling import NodeScheduling, Scheduling, Spread, SpreadRule, Toleration, ZonePinning, ZoneScheduling
from .args.sentinel import Sentinel, SentinelArgs, SentinelReference, SentinelResources
from .args.users import User, UserChannels, UserCommands, UserKeys, UserPasswords
from .args.validation import SecretKey
from .base import Args
from .cluster import ValkeyCluster
from .provider import ManagedProvider
from .replication import ValkeyFailover, ValkeyReplica, ValkeyReplicationGroup
from .sentinel import ValkeySentinel

__all__ = [
    "S3",
    "Access",
    "Agent",
    "AgentResources",
    "Amounts",
    "ApiServerEgress",
    "Auth",
    "AutomaticFailover",
    "Backup",
    "CaSecret",
    "Certificate",
    "ClusterArgs",
    "Connection",
    "Destination",
    "Exporter",
    "ExporterResources",
    "FailoverArgs",
    "Handover",
    "Hostnames",
    "ImagePullSecret",
    "IssuerReference",
    "JobResources",
    "ManagedProvider",
    "Migration",
    "Module",
    "Monitoring",
    "Namespace",
    "NetworkPolicy",
    "NetworkPolicyPeer",
    "Networking",
    "NodeScheduling",
    "Persistence",
    "PodDisruptionBudget",
    "Pvc",
    "ReplicaArgs",
    "Resources",
    "Retention",
    "Rollout",
    "S3Credentials",
    "Scheduling",
    "SecretKey",
    "Sentinel",
    "SentinelArgs",
    "SentinelMonitoring",
    "SentinelReference",
    "SentinelResources",
    "Spread",
    "SpreadRule",
    "Takeover",
    "Tls",
    "Toleration",
    "User",
    "UserChannels",
    "UserCommands",
    "UserKeys",
    "UserPasswords",
    "ValkeyCluster",
    "ValkeyFailover",
    "ValkeyReplica",
    "ValkeySentinel",
    "ZonePinning",
    "ZoneScheduling",
    "create_instance",
    "create_instances",
]


Instance = ValkeyCluster | ValkeyFailover | ValkeyReplica


def create_instance(name: str, args: Args, opts: ResourceOptions | None = None) -> Instance:
    """Create a `ValkeyCluster`, `ValkeyFailover` or `ValkeyReplica`, depending on the type of `args`.

    Raises pulumi.RunError in the same cases as the component's constructor.
    """
    if isinstance(args, ClusterArgs):
        return ValkeyCluster(name, args, opts)
    return ValkeyFailover(name, args, opts) if isinstance(args, FailoverArgs) else ValkeyReplica(name, args, opts)


def create_instances(instances: Mapping[str, Args], options: Callable[[str], ResourceOptions]) -> dict[str, Instance]:
    """Create a component for each instance, and return the components by name in the order of `instances`.

    An instance that references the Sentinels of another one in `instances` depends on those Sentinels, so Pulumi
    creates it after them and deletes it before them.

    Args:
        instances: Map from instance name to its arguments.
        options: Function that returns the resource options for an instance name.

    Raises:
        pulumi.RunError: See `create_instance`.
    """
    components: dict[str, Instance] = {}
    for name in sorted(instances, key=lambda name: referenced_sentinel_owner(instances[name]) in instances):
        owner, opts = components.get(referenced_sentinel_owner(instances[name])), options(name)
        if isinstance(owner, ValkeyReplicationGroup) and owner.sentinels is not None:
            opts = ResourceOptions.merge(opts, ResourceOptions(depends_on=[owner.sentinels]))
        components[name] = create_instance(name, instances[name], opts)
    return {name: components[name] for name in instances}
