"""Factory that creates the right component for the arguments of each instance."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from pulumi import ResourceOptions

from .args.cluster import ClusterArgs
from .args.replication import FailoverArgs, ReplicaArgs, watched_by
from .cluster import ValkeyCluster
from .replication import ValkeyDataset, ValkeyFailover, ValkeyReplica

Args = ClusterArgs | FailoverArgs | ReplicaArgs
Made = ValkeyCluster | ValkeyFailover | ValkeyReplica


def make(name: str, args: Args, opts: ResourceOptions | None = None) -> Made:
    """Create a `ValkeyCluster`, `ValkeyFailover` or `ValkeyReplica`, depending on the type of `args`.

    Raises pulumi.RunError in the same cases as the component's constructor.
    """
    if isinstance(args, ClusterArgs):
        return ValkeyCluster(name, args, opts)
    return ValkeyFailover(name, args, opts) if isinstance(args, FailoverArgs) else ValkeyReplica(name, args, opts)


def make_all(instances: Mapping[str, Args], options: Callable[[str], ResourceOptions]) -> dict[str, Made]:
    """Create a component for each instance, and return the components by name in the order of `instances`.

    An instance that references the Sentinels of another one in `instances` depends on those Sentinels, so Pulumi
    creates it after them and deletes it before them.

    Args:
        instances: Map from instance name to its arguments.
        options: Function that returns the resource options for an instance name.

    Raises:
        pulumi.RunError: See `make`.
    """
    components: dict[str, Made] = {}
    for name in sorted(instances, key=lambda name: watched_by(instances[name]) in instances):
        owner, opts = components.get(watched_by(instances[name])), options(name)
        if isinstance(owner, ValkeyDataset) and owner.watchers is not None:
            opts = ResourceOptions.merge(opts, ResourceOptions(depends_on=[owner.watchers]))
        components[name] = make(name, instances[name], opts)
    return {name: components[name] for name in instances}
