"""The arguments of `SlotAssignment` and `PrimaryAssignment`.

Each field is one input in Pulumi's state, so its name is permanent. The provider decodes the inputs into
`AssignmentInputs`, whose fields have the same names and describe them in full. None selects the default there.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from pulumi import Input

from valkeyctl.kube.pods.size import Size
from valkeyctl.kube.records.desired_state import SecretReference

#: A record in the form that `encode` returns, because Pulumi stores only JSON values.
Encoded = Mapping[str, Any]


@dataclass(frozen=True, kw_only=True)
class ServerArgs:
    """The desired state that the servers of every topology have."""

    # The instance, and the connection to its servers.
    owner: str
    namespace: Input[str]
    instance: str
    port: int
    cluster_domain: Input[str | None]
    credentials: Input[SecretReference]

    # The Pods.
    replicas: int
    paused: bool
    version: Input[str | None]
    workload_revision: Input[str]
    memory_limit: Input[int | None]
    size: Input[Size]
    volumes: Input[Encoded]  # Storage
    persistent: Input[bool]

    # The configuration.
    settings: Input[Mapping[str, Mapping[str, str]]]
    modules: Input[Sequence[str] | None]
    warnings: Input[Mapping[str, str] | None]

    # The clients.
    users: Input[Sequence[Encoded]]  # UserSpec
    connection_secrets: Input[Sequence[Encoded]]  # ConnectionSecretSpec
    rotate: Input[str | None]
    access: Input[Encoded | None]  # ExternalAccess

    # The data.
    bootstrap: Input[Encoded | None]  # BootstrapSpec
    backup_location: Input[str | None]

    # The limits of updates and agents.
    timeout_s: Input[float]
    allow_data_loss: Input[bool]
    may_add_replica: Input[bool]
    extra_copy: Input[str]
    heal: Input[bool]


@dataclass(frozen=True, kw_only=True)
class _AssignmentArgs:
    servers: ServerArgs

    def props(self) -> dict[str, Any]:
        """Return the fields, including those of `servers`, as the flat inputs of a dynamic resource."""
        own = {name: value for name, value in vars(self).items() if name != "servers"}
        return {**vars(self.servers), **own}


@dataclass(frozen=True, kw_only=True)
class SlotAssignmentArgs(_AssignmentArgs):
    """The desired state of a cluster. See also `ClusterSection`."""

    # The slots.
    shards: int
    slots: Input[Mapping[str, str] | None]
    migration: Input[Encoded]  # Migration

    # The placement of the primaries.
    primary_ordinals: Input[Mapping[str, int] | None]
    spread_primaries: Input[Sequence[str] | None]
    prefer_ordinal_zero: Input[bool]
    automatic_switchover: Input[bool]

    # Failover.
    node_timeout_ms: Input[int | None]
    takeover_after_s: Input[float | None]

    # Rollouts.
    code_version: Input[str]
    parallel_shards: Input[int | None]


@dataclass(frozen=True, kw_only=True)
class PrimaryAssignmentArgs(_AssignmentArgs):
    """The desired state of a replication group. See also `ReplicationSection`."""

    # The choice of the primary.
    primary_ordinal: Input[int | None]
    switchover: Input[Encoded | None]  # SwitchoverSpec

    # Failover.
    architecture: str
    automatic_failover_s: Input[int | None]
    sentinel: Input[Encoded | None] = None  # SentinelConfig

    # The clients.
    min_replicas_to_write: Input[int]
    zone_hints: Input[bool | None]

    # Replication from outside the instance.
    source: Input[Encoded | None]  # SourceConfig
    promotion_token: Input[str | None]
