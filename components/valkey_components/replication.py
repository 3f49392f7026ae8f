"""The base classes that `ValkeyReplica` and `ValkeyFailover` share: one primary with its replicas."""

from collections.abc import Mapping, Sequence
from typing import Any

import pulumi
from pulumi import Alias, ResourceOptions

from valkeyctl.kube.labels import FAILOVER, REPLICA, primary_service_name, replicas_service_name
from valkeyctl.kube.records.desired_state import ReplicationSection, SourceConfig
from valkeyctl.operations.inputs.props import GroupInputs, SwitchoverSpec
from valkeyctl.providers.resources.assignment import PrimaryAssignment
from valkeyctl.providers.resources.base import ResourceArgs, args_of

from .args.replication import FailoverArgs, ReplicaArgs
from .base import ValkeyInstance, component_type
from .children.monitoring import create_monitoring
from .children.prerequisites import create_certificate, create_role_services
from .children.workloads import create_workloads
from .manifests.jobs.bootstrap import source_config
from .manifests.network.tls import CertificateNames
from .manifests.rbac import Rule, replication_rules
from .sentinel import ValkeySentinel
from .servers import Servers

#: A replication group is modeled as a single shard with this number.
SHARD = 0


class ValkeyReplicationGroup(ValkeyInstance):
    """A replication group: one primary with its replicas. Base class of `ValkeyReplica` and `ValkeyFailover`.

    Both subclasses give their children the same names, and each has an alias to the other's type, so an instance can
    change between them in place. Child resources are created in this order, and deleted in reverse:

    1. `Preflight`, which refuses unsafe changes, and then prepares the instance: it switches primaries before a
       scale-in, pauses or resumes, resizes PVCs, and deletes replaced PodDisruptionBudgets.
    2. The password, ConfigMaps, Services, PodDisruptionBudget, NetworkPolicy and RBAC objects, their
       `PrerequisiteGuard`, the PVCs and any Sentinels.
    3. The StatefulSet of the servers.
    4. `PrimaryAssignment`, which reconciles the roles and the Sentinel monitoring.

    Between updates, the agent in each Pod fails over and repairs; see `valkeyctl/agent/main.py`.

    See `ValkeyInstance` for the outputs that all topologies share.

    Attributes:
        primary: Name of the primary Pod after the last `pulumi up`.
        promotion_token: Set by the update that turns this instance into a standby, and otherwise "". Copy it to
            `standby.promotionToken` of the other instance to promote that instance.
        sentinels: The instance's own `ValkeySentinel`, or None if it has no Sentinels or references shared ones.
    """

    primary: pulumi.Output[str]
    promotion_token: pulumi.Output[str]

    def __init__(self, servers: GroupServers[ReplicaArgs | FailoverArgs], opts: ResourceOptions | None) -> None:
        """Create the child resources."""
        super().__init__(servers, _with_type_alias(opts, servers.architecture))
        children = self._children
        with children.preflight.collecting_objects():
            certificate = create_certificate(children, servers.args.tls)
            prerequisites = self._create_prerequisites(certificate, *create_role_services(children, servers))
            self.sentinels = self._create_sentinels([*certificate, *self._downtime])
            sentinel_workloads = [self.sentinels.workload] if self.sentinels else []
            sentinel_monitors = [self.sentinels.monitor] if self.sentinels else []
            # The servers' StatefulSet depends on that of the Sentinels, so that a pause stops the Sentinels first.
            # This only orders the two writes. Pulumi does not wait for the Sentinels' Pods here.
            workloads = create_workloads(children, servers, self._code, SHARD, prerequisites, *sentinel_workloads)
            last = children.options(children.preflight, *workloads.values(), *sentinel_monitors)
            assignment = PrimaryAssignment(
                servers.component, children.access.connection, self._resource_args, workloads, last
            )
            create_monitoring(children, servers, assignment)

        self._set_outputs(assignment)
        self.primary = assignment.primary
        self.promotion_token = assignment.issued_token.apply(lambda token: token or "")
        self.register_outputs(self.summary)

    @property
    def summary(self) -> Mapping[str, pulumi.Output[Any]]:
        """All outputs, keyed by their stack export names. They include the password's Secret, never the password."""
        token = {"promotionToken": self.promotion_token} if self._servers.args.is_standby else {}
        return {**super().summary, "primary": self.primary, **token}

    def _create_sentinels(self, after: Sequence[pulumi.Resource]) -> ValkeySentinel | None:  # noqa: ARG002
        """Create the instance's own Sentinels, if it has any. Their StatefulSet depends on `after`."""
        return None


def _with_type_alias(opts: ResourceOptions | None, architecture: str) -> ResourceOptions:
    """Return `opts` with an alias to the component type of the other replication topology.

    Children inherit the alias, so a change between `replica` and `failover` replaces none of the shared ones.
    """
    other = REPLICA if architecture == FAILOVER else FAILOVER
    return ResourceOptions.merge(opts, ResourceOptions(aliases=[Alias(type_=component_type(other))]))


class GroupServers[GroupArgsT: ReplicaArgs | FailoverArgs](Servers[GroupArgsT]):
    """The servers of a replication group."""

    def _topology_rules(self) -> Sequence[Rule]:
        return replication_rules(self.instance)

    def resource_args(self) -> ResourceArgs:
        """Return the common inputs, plus the settings for the primary and for a source that the instance replicates."""
        args = self.args
        field = self.inputs.field
        section = args_of(ReplicationSection)(
            primary_ordinal=field(lambda: args.primary),
            automatic_failover_s=field(lambda: args.lease_duration_s),
            min_replicas_to_write=field(lambda: args.min_replicas_to_write or 0),
            source=field(self._source),
            zone_hints=field(lambda: bool(args.networking.access.traffic_distribution) or None),
        )
        own = args_of(GroupInputs)(
            architecture=self.architecture,
            switchover=field(self._switchover),
            promotion_token=field(lambda: args.standby and args.standby.promotion_token),
        )
        return {**super().resource_args(), **section, **own}

    def _source(self) -> SourceConfig | None:
        standby = self.args.standby
        return source_config(standby.source, standby=True) if standby is not None and standby.enabled else None

    def _switchover(self) -> SwitchoverSpec | None:
        request = self.args.switchover
        if request is None:
            return None
        return SwitchoverSpec(None if request.to == "any" else int(request.to), request.token)

    def _certificate_names(self) -> CertificateNames:
        role_services = [primary_service_name(self.instance), replicas_service_name(self.instance)]
        return super()._certificate_names().extended_with(CertificateNames(services=role_services))
