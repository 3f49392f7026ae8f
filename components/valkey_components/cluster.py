"""The `ValkeyCluster` component: the Kubernetes objects and dynamic resources of a sharded cluster."""

from collections.abc import Mapping
from typing import Any

import pulumi
from pulumi import ResourceOptions

from valkeyctl.dataplane.cluster.slots.layout import describe_layout, planned_layout
from valkeyctl.dataplane.model import Migration
from valkeyctl.kube.labels import CLUSTER, workload_name
from valkeyctl.kube.records.desired_state import ClusterSection, layout_of
from valkeyctl.operations.inputs.props import ClusterInputs
from valkeyctl.providers.resources.assignment import SlotAssignment
from valkeyctl.providers.resources.base import ResourceArgs, args_of
from valkeyctl.providers.resources.steps import ShardGuard

from .args.cluster import ClusterArgs
from .base import ValkeyInstance
from .children.monitoring import create_monitoring
from .children.prerequisites import create_certificate
from .children.workloads import Workloads, create_workloads
from .config.render import node_timeout_ms
from .input_types import ClusterArgsDict
from .inputs import Inputs
from .servers import Servers


class ValkeyCluster(ValkeyInstance):
    """A Valkey cluster of `args.shards` shards. Creation completes when the cluster is formed and healthy.

    Child resources are created in this order, and deleted in reverse:

    1. `Preflight`, which refuses unsafe changes, and then prepares the instance: it switches primaries before a
       scale-in, pauses or resumes, resizes PVCs, and deletes replaced PodDisruptionBudgets.
    2. The password, ConfigMaps, Services, PodDisruptionBudget, NetworkPolicy and RBAC objects, their
       `PrerequisiteGuard`, and the PVCs.
    3. For each shard, a StatefulSet or one Deployment per member, and a `ShardGuard`.
    4. `SlotAssignment`, which reconciles membership, slots and roles.

    Between updates, the agent in each Pod fails over and repairs; see `valkeyctl/agent/main.py`.

    See `ValkeyInstance` for the outputs that all topologies share.

    Attributes:
        layout: Map from shard to its slot ranges.
        primaries: Map from shard to the name of its primary Pod.
    """

    layout: pulumi.Output[dict[str, str]]
    primaries: pulumi.Output[dict[str, str]]

    def __init__(
        self, name: str, args: ClusterArgs | ClusterArgsDict | None = None, opts: ResourceOptions | None = None
    ) -> None:
        """Declare the cluster.

        Args:
            name: Resource name, and the default of `args.name`, which is a DNS label of at most 47 characters.
            args: The spec, which may contain Outputs. It must set `persistence`, unless it declares a cache.
            opts: Pulumi resource options. A Kubernetes provider among them is used for the Kubernetes objects.

        Raises:
            pulumi.RunError: `name` or an argument is invalid, or the Kubernetes provider has an unsupported setting.
        """
        inputs = Inputs(f"instance {name}", ClusterArgs, args, opts)
        servers = ClusterServers(name, inputs, shards=inputs.spec.shards)
        super().__init__(servers, opts)
        children = self._children
        with children.preflight.collecting_objects():
            prerequisites = self._create_prerequisites(create_certificate(children, servers.args.tls))
            workloads: Workloads = {}
            guards: list[ShardGuard] = []
            for shard in range(servers.shards):
                created = create_workloads(children, servers, self._code, shard, prerequisites)
                workloads.update(created)
                after = children.options(*created.values())
                guards.append(ShardGuard(workload_name(name, shard), children.preflight, after, shard=shard))
            assignment = SlotAssignment(
                name,
                children.access.connection,
                self._resource_args,
                workloads,
                children.options(children.preflight, *workloads.values(), *guards),
            )
            create_monitoring(children, servers, assignment)

        self._set_outputs(assignment)
        self.layout = assignment.layout.apply(
            lambda layout: inputs.output(servers.initial_layout) if layout is None else layout
        )
        self.primaries = assignment.primaries
        self.register_outputs(self.summary)

    @property
    def summary(self) -> Mapping[str, pulumi.Output[Any]]:
        """All outputs, keyed by their stack export names. They include the password's Secret, never the password."""
        return {**super().summary, "layout": self.layout, "primaries": self.primaries}


class ClusterServers(Servers[ClusterArgs]):
    """The servers of a cluster."""

    architecture = CLUSTER

    def resource_args(self) -> ResourceArgs:
        """Return the common inputs, plus the shards, their slots and the placement of their primaries."""
        args = self.args
        field = self.inputs.field
        section = args_of(ClusterSection)(
            layout={},  # The provider of `SlotAssignment` fills this in, in its `check` method.
            slots=field(self._slots),
            node_timeout_ms=field(lambda: node_timeout_ms(args)),
            takeover_after_s=field(lambda: args.takeover.after_s if args.takeover else None),
            primary_ordinals=field(lambda: args.primary_ordinals or None),
            spread_primaries=field(lambda: tuple(args.scheduling.primary_axes) or None),
            automatic_switchover=field(lambda: args.automatic_switchover),
        )
        own = args_of(ClusterInputs)(
            shards=self.shards,
            code_version=self.code.version,
            migration=field(lambda: Migration(**dict(args.migration))),
            prefer_ordinal_zero=field(lambda: bool(args.scheduling.primary_axes) and args.prefer_ordinal_zero),
            parallel_shards=field(lambda: args.rollout.max_parallel_shards),
        )
        return {**super().resource_args(), **section, **own}

    def initial_layout(self) -> dict[str, str]:
        """Return the slot layout of a new cluster.

        This is the output `layout` in a unit test with Pulumi's mocks, where no provider runs.
        """
        slots = self._slots()
        return dict(describe_layout(planned_layout(self.shards, None, layout_of(slots) if slots else None)))

    def _slots(self) -> dict[str, str] | None:
        """Return the explicit slot layout, or None if the spec has none."""
        return {str(shard): slots for shard, slots in sorted(self.args.slots.items())} if self.args.slots else None
