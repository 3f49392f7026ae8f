"""Pulumi components that run Valkey on Kubernetes, for use in any Pulumi program. Installed as `valkey_components`.

`ValkeyCluster` is a sharded cluster. `ValkeyReplica` and `ValkeyFailover` are one primary with its replicas, with Lease
failover and Sentinel failover respectively. `ValkeySentinel` is a set of Sentinels that several instances can share.

Each component takes a frozen pydantic model of arguments, such as `ClusterArgs(shards=3)`, which raises
`pydantic.ValidationError` if a value is invalid. See docs/how-to/use-components.md for examples, and
docs/reference/stack-config.md for all fields.
"""

from valkeyctl.providers import Connection, Namespace

from .args.cluster import ClusterArgs, Migration, Rollout, Takeover
from .args.instance import Agent, AgentResources, Amounts, Auth, Persistence, Resources, SecretKey
from .args.replication import AutomaticFailover, FailoverArgs, Handover, ReplicaArgs
from .args.scheduling import Toleration
from .args.sentinel import Sentinel, SentinelArgs, SentinelReference, SentinelResources
from .cluster import ValkeyCluster
from .factory import make, make_all
from .manifests.tls import Tls
from .provider import ManagedProvider
from .replication import ValkeyFailover, ValkeyReplica
from .sentinel import ValkeySentinel

__all__ = [
    "Agent",
    "AgentResources",
    "Amounts",
    "Auth",
    "AutomaticFailover",
    "ClusterArgs",
    "Connection",
    "FailoverArgs",
    "Handover",
    "ManagedProvider",
    "Migration",
    "Namespace",
    "Persistence",
    "ReplicaArgs",
    "Resources",
    "Rollout",
    "SecretKey",
    "Sentinel",
    "SentinelArgs",
    "SentinelReference",
    "SentinelResources",
    "Takeover",
    "Tls",
    "Toleration",
    "ValkeyCluster",
    "ValkeyFailover",
    "ValkeyReplica",
    "ValkeySentinel",
    "make",
    "make_all",
]
