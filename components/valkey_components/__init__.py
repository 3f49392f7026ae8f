"""Pulumi components that run Valkey on Kubernetes, for use in any Pulumi program.

`ValkeyCluster` is a sharded cluster. `ValkeyReplica` and `ValkeyFailover` are one primary with its replicas, with Lease
failover and Sentinel failover respectively. `ValkeySentinel` is a set of Sentinels that several instances can share.
`Namespace` creates their namespace, and keeps it in a destroy while it contains retained data.

Each component takes its arguments as a typed dict, or as a frozen pydantic model such as `ClusterArgs`. Both
raise `pulumi.RunError` if a plain value is invalid. An argument may be an Output, unless it decides which
resources exist, as `shards` does.

See docs/how-to/use-components.md for examples, and docs/reference/stack-config.md for all fields.
"""

from collections.abc import Callable, Mapping

from pulumi import ResourceOptions

from valkeyctl.providers import Connection

from . import input_types
from .args.cluster import ClusterSettings
from .args.replication import FailoverSettings, referenced_sentinel_owner
from .cluster import ValkeyCluster
from .failover import ValkeyFailover
from .input_types import *  # noqa: F403 - the argument models and their typed dicts
from .namespace import Namespace
from .provider import ManagedProvider
from .replica import ValkeyReplica
from .replication import ValkeyReplicationGroup
from .sentinel import ValkeySentinel
from .servers import Args

__all__ = [
    "Connection",
    "ManagedProvider",
    "Namespace",
    "ValkeyCluster",
    "ValkeyFailover",
    "ValkeyReplica",
    "ValkeySentinel",
    "create_instance",
    "create_instances",
]
__all__ += input_types.__all__


Instance = ValkeyCluster | ValkeyFailover | ValkeyReplica


def create_instance(name: str, args: Args, opts: ResourceOptions | None = None) -> Instance:
    """Create a `ValkeyCluster`, `ValkeyFailover` or `ValkeyReplica`, depending on the type of `args`.

    Raises pulumi.RunError in the same cases as the component's constructor.
    """
    if isinstance(args, ClusterSettings):
        return ValkeyCluster(name, args, opts)
    if isinstance(args, FailoverSettings):
        return ValkeyFailover(name, args, opts)
    return ValkeyReplica(name, args, opts)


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
        owner = components.get(referenced_sentinel_owner(instances[name]))
        opts = options(name)
        if isinstance(owner, ValkeyReplicationGroup) and owner.sentinels is not None:
            opts = ResourceOptions.merge(opts, ResourceOptions(depends_on=[owner.sentinels]))
        components[name] = create_instance(name, instances[name], opts)
    return {name: components[name] for name in instances}
