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
from graphlib import CycleError, TopologicalSorter

from pulumi import ResourceOptions, RunError

from valkeyctl.providers import Connection

from . import input_types
from .args.cluster import ClusterSettings
from .args.deferred import UnresolvedError
from .args.replication import FailoverSettings, referenced_sentinel_owner
from .args.source_instance import source_instance_of, source_instance_problems, with_source_instance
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
    creates it after them and deletes it before them. One with `bootstrap.source.instance` depends on its source.

    Args:
        instances: Map from instance name to its arguments.
        options: Function that returns the resource options for an instance name.

    Raises:
        pulumi.RunError: See `create_instance`.
    """
    resolved = {name: _with_resolved_source(name, instances) for name in instances}
    components: dict[str, Instance] = {}
    for name in _in_creation_order(instances):
        owner = components.get(referenced_sentinel_owner(instances[name]))
        opts = options(name)
        if isinstance(owner, ValkeyReplicationGroup) and owner.sentinels is not None:
            opts = ResourceOptions.merge(opts, ResourceOptions(depends_on=[owner.sentinels]))
        if source := components.get(source_instance_of(instances[name])):
            opts = ResourceOptions.merge(opts, ResourceOptions(depends_on=[source]))
        components[name] = create_instance(name, resolved[name], opts)
    return {name: components[name] for name in instances}


def _with_resolved_source(name: str, instances: Mapping[str, Args]) -> Args:
    prefix = f"instance {name}: bootstrap.source.instance"
    try:
        for problem in source_instance_problems(name, instances):
            raise RunError(f"{prefix}: {problem.value} {problem.reason}")
        return with_source_instance(instances[name], instances)
    except UnresolvedError:
        raise RunError(f"{prefix} requires a source whose name and networking are no Outputs") from None


def _in_creation_order(instances: Mapping[str, Args]) -> list[str]:
    """Return the names, each after the owner of its Sentinels and after its source."""
    needs = {
        name: sorted((instances.keys() - {name}) & {referenced_sentinel_owner(args), source_instance_of(args)})
        for name, args in instances.items()
    }
    try:
        return list(TopologicalSorter(needs).static_order())
    except CycleError as error:
        names = " and ".join(sorted(set(error.args[1])))
        raise RunError(f"instances {names} need each other, as a source or for their Sentinels") from None
