"""Factory that creates the right component for the arguments of each instance."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from pulumi import ResourceOptions

from .args.instance import ClusterArgs
from .args.references import watched_by
from .args.replication import FailoverArgs, ReplicaArgs
from .cluster import ValkeyCluster
from .replication import ValkeyDataset, ValkeyFailover, ValkeyReplica

Args = ClusterArgs | FailoverArgs | ReplicaArgs
Made = ValkeyCluster | ValkeyFailover | ValkeyReplica


def make(name: str, args: Args, opts: ResourceOptions | None = None) -> Made:
    """A `ValkeyCluster`, `ValkeyFailover` or `ValkeyReplica`. Raises as they do."""
    if isinstance(args, ClusterArgs):
        return ValkeyCluster(name, args, opts)
    return ValkeyFailover(name, args, opts) if isinstance(args, FailoverArgs) else ValkeyReplica(name, args, opts)


def make_all(instances: Mapping[str, Args], options: Callable[[str], ResourceOptions]) -> dict[str, Made]:
    """One component for each of them, with its `options`. Raises as `make`.

    Whoever is watched by Sentinels of another instance comes after these, and goes before them.
    """
    made: dict[str, Made] = {}
    for name in sorted(instances, key=lambda name: watched_by(instances[name]) in instances):
        owner, opts = made.get(watched_by(instances[name])), options(name)
        if isinstance(owner, ValkeyDataset) and owner.watchers is not None:
            opts = ResourceOptions.merge(opts, ResourceOptions(depends_on=[owner.watchers]))
        made[name] = make(name, instances[name], opts)
    return {name: made[name] for name in instances}
