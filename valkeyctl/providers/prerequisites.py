"""The dynamic resource between an instance's workloads and the objects that their Pods need."""

from __future__ import annotations

import pulumi
from pulumi import dynamic

from valkeyctl.operations.props import CONNECTION_KEYS, instance_ref_of
from valkeyctl.providers.base import Connection, Props, Provider, with_secret_outputs
from valkeyctl.providers.deferred import operations
from valkeyctl.providers.pulumi_compat import engine


class PrerequisiteGuardProvider(Provider):
    """The provider of PrerequisiteGuard. Pulumi pickles it by reference, so its import path must not change."""

    replace_keys = ("namespace", "instance")
    update_keys = CONNECTION_KEYS

    def on_delete(self, props: Props) -> None:
        """Wait for the Pods of a destroyed instance to stop, as long as they make progress. Idempotent."""
        operations().teardown.wait_for_pods_to_stop(instance_ref_of(props), engine())


class PrerequisiteGuard(dynamic.Resource, module="valkey", name="PrerequisiteGuard"):
    """A deletion guard for the ConfigMaps, Secrets, Services, NetworkPolicy and RBAC objects of an instance.

    The guard depends on those objects, and the workloads depend on the guard. That has two effects:

    - A destroy deletes the objects only after the Pods. The preStop hook needs the agent's ServiceAccount and Role to
      read that the instance is being destroyed.
    - Pulumi's state grows linearly. With a Service for each member or a PodDisruptionBudget for each shard, direct
      dependencies would make every workload list the objects of all shards.
    """

    def __init__(
        self,
        name: str,
        *,
        connection: Connection,
        namespace: pulumi.Input[str],
        instance: pulumi.Input[str],
        opts: pulumi.ResourceOptions | None = None,
    ) -> None:
        """Declare the guard. `opts.depends_on` lists the objects that it guards."""
        props = {**connection.props(), "namespace": namespace, "instance": instance}
        super().__init__(PrerequisiteGuardProvider(), name, props, with_secret_outputs(opts))
