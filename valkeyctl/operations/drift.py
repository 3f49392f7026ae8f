"""Read-only, time-bounded observation of an instance for `diff`, refresh and the preflight checks."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace

from valkeyctl.dataplane.client import Credentials, Dialer
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import MAX_REPLICAS, Endpoint, Member, Spec
from valkeyctl.dataplane.pool import STATUS_TIMEOUT_S, fan_out
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.dataplane.replication.observe import observe as observe_group
from valkeyctl.dataplane.slots import planned_layout
from valkeyctl.dataplane.view import Condition, Phase, Status, View
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_state import GroupMembers, read_desired_state
from valkeyctl.kube.discovery import MemberDiscovery, running_pods, shard_of
from valkeyctl.kube.errors import DesiredStateError
from valkeyctl.kube.pod_diagnosis import paused_condition
from valkeyctl.kube.portforward import dialer_for
from valkeyctl.kube.replication import (
    ReplicationObservation,
    SentinelAccess,
    observe_replication_group,
    previous_sentinel_access_of,
)
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.kube.status import InstanceStatus, read_status, recorded_primary
from valkeyctl.operations.props import InstanceRef, endpoint_outputs
from valkeyctl.operations.rollout_plan import VersionedServer
from valkeyctl.operations.session import kube_client
from valkeyctl.operations.switchover import SwitchoverStrategy, open_failover_mode
from valkeyctl.operations.teardown import recorded_sentinels
from valkeyctl.operations.topology.base import REPLY_TIMEOUT_S, DriftQuery, Observation, Topology, health_outputs

# ----------------------------------------------------------------------------------------------------------------------
# Comparison with the desired state. An unreachable instance is a result, not an exception.

#: Seconds before the retry in `read_drift`.
RETRY_DELAY_S = 1.0
#: Total seconds that `read_drift_briefly` may take.
BRIEF_TIMEOUT_S = 5.0


def read_drift(topology: Topology, query: DriftQuery, *, was_ready: bool = False) -> Observation:
    """Compare the instance with its desired state. A failed request yields an Unreachable observation.

    `was_ready` is whether the instance was Ready with this desired state when it was last observed. Drift is then
    confirmed by one retry with a longer timeout, so that a briefly overloaded machine does not fail a drift check.
    """
    observation = _compare(topology, query)
    if observation.up_to_date or not was_ready or topology.desired.paused:
        return observation
    time.sleep(RETRY_DELAY_S)
    return _compare(topology, replace(query, timeout_s=STATUS_TIMEOUT_S))


def read_drift_briefly(topology: Topology, query: DriftQuery) -> Observation:
    """Like `read_drift`, but give up after `BRIEF_TIMEOUT_S` seconds. For results that are only informational."""

    def timed_out(_: None) -> Observation:
        return Observation(up_to_date=False, problem=f"not all members responded within {BRIEF_TIMEOUT_S:g} s")

    results = fan_out(
        (None,), lambda _: _compare(topology, query), max_parallel=1, timeout_s=BRIEF_TIMEOUT_S, on_timeout=timed_out
    )
    return results[None]


def _compare(topology: Topology, query: DriftQuery) -> Observation:
    ref = topology.desired.ref
    try:
        api = kube_client(ref)
        status = read_status(api, ref.namespace, ref.instance)
        query = replace(query, formed=query.formed or bool(status and status.formed))
        published = False
        with suppress(DesiredStateError):
            current = read_desired_state(api, ref.namespace, ref.instance)
            published = current == topology.desired.published(formed=query.formed)
        observation = _compare_paused(topology, api) if topology.desired.paused else topology.compare(status, query)
    except ValkeyctlError as error:
        # All other outputs keep their last known values.
        outputs = health_outputs(Phase.UNREACHABLE, [Condition("Reachable", Status.FALSE, "Unreachable", str(error))])
        return Observation(up_to_date=False, problem=str(error), outputs=outputs)
    return replace(observation, published=published)


def _compare_paused(topology: Topology, api: Api) -> Observation:
    """Observe a paused instance without connecting to any server. A running Pod counts as drift."""
    ref = topology.desired.ref
    running = running_pods(MemberDiscovery(api, ref.namespace, ref.instance, topology.desired.port))
    health = health_outputs(Phase.DEGRADED if running else Phase.PAUSED, [paused_condition(running)])
    # There is no step to list: the Kubernetes provider scales the StatefulSet to zero, and `Preflight` previews that.
    return Observation(up_to_date=not running, outputs={**health, **endpoint_outputs(topology.desired)})


# ----------------------------------------------------------------------------------------------------------------------
# The instance as it currently exists, regardless of the desired state. Used by the steps that precede any write.

SecretReference = Mapping[str, str | None] | None


@dataclass(frozen=True)
class LiveCluster:
    """A spec derived from an instance's existing StatefulSets, with the clients that reach their Pods."""

    api: Api
    directory: MemberDiscovery
    dialer: Dialer
    spec: Spec

    def observe(self) -> View:
        """Observe all existing members as cluster nodes."""
        return observe(self.spec, self.directory(), self.dialer, timeout_s=REPLY_TIMEOUT_S)

    def servers(self, shards: int | None) -> Collection[VersionedServer]:
        """Return the reachable servers. `shards` is the desired shard count, or None for a replication group.

        Shards that are being removed and have no slots or keys are omitted, because they hold no data.
        """
        if shards is not None:
            nodes = self.observe().nodes
            kept = {*range(shards), *(member.shard for member, node in nodes.items() if node.slots or node.keys)}
            return [node for member, node in nodes.items() if member.shard in kept]
        spec = ReplicationSpec(self.spec.instance, self.spec.replicas)
        return observe_group(spec, self.directory(), self.dialer, timeout_s=REPLY_TIMEOUT_S).nodes.values()


def find_cluster(
    ref: InstanceRef, *, port: int, credentials: SecretReference, retry_s: float = 0.0
) -> LiveCluster | None:
    """Return the existing instance, or None if it has no StatefulSet.

    Raises SecretMissingError or another KubeError.
    """
    api = kube_client(ref, retry_s=retry_s)
    directory = MemberDiscovery(api, ref.namespace, ref.instance, port)
    sizes = statefulset_sizes(ref, directory)
    if not sizes:
        return None
    resolved = read_credentials(api, ref.namespace, credentials, instance=ref.instance)
    dialer = dialer_for(ref.transport, api, ref.namespace, resolved)
    shards = len(sizes)
    # A StatefulSet may have been scaled by hand beyond the supported number of replicas.
    replicas = min(MAX_REPLICAS, max(0, max(sizes) - 1))
    spec = Spec(ref.instance, shards, replicas, planned_layout(shards), formed=True)
    return LiveCluster(api, directory, dialer, spec)


def statefulset_sizes(ref: InstanceRef, directory: MemberDiscovery, shards: int | None = None) -> Sequence[int]:
    """Return `spec.replicas` of each shard's StatefulSet, indexed by shard, with 0 for a missing StatefulSet.

    `shards` limits the result to the first shards, which excludes those that only await deletion.
    """
    replicas = {
        shard: int((workload.get("spec") or {}).get("replicas") or 0)
        for workload in directory.workloads()
        if (shard := shard_of(str(workload["metadata"]["name"]), ref.instance)) is not None
    }
    return [replicas.get(shard, 0) for shard in range(1 + max(replicas, default=-1))][:shards]


@dataclass(frozen=True)
class LiveGroup:
    """An existing replication group, with the clients that reach it. `spec` has the StatefulSet's current size."""

    api: Api
    ref: InstanceRef
    status: InstanceStatus | None
    credentials: Credentials
    directory: MemberDiscovery
    dialer: Dialer
    spec: ReplicationSpec
    sentinels: SentinelAccess | None
    uses_lease: bool

    @property
    def endpoints(self) -> Mapping[Member, Endpoint]:
        """Return the members' current endpoints. Raises KubeError."""
        return self.directory()

    @property
    def last_primary(self) -> int | None:
        """Return the ordinal of the last primary according to the status, if it has one."""
        return recorded_primary(self.status)

    def observe(self) -> ReplicationObservation:
        """Observe the servers and any Sentinels. Raises KubeError."""
        return observe_replication_group(
            self.spec,
            self.directory,
            self.dialer,
            timeout_s=REPLY_TIMEOUT_S,
            sentinel_access=self.sentinels,
            uses_lease=self.uses_lease,
            recorded=self.last_primary,
        )

    def failover_mode(self, stack: ExitStack) -> SwitchoverStrategy:
        """Return the group's current failover mode. Its connections close with `stack`."""
        return open_failover_mode(
            self.directory,
            self.ref,
            self.dialer,
            self.spec.members,
            stack,
            access=self.sentinels,
            uses_lease=self.uses_lease,
            recorded=self.last_primary,
        )


def find_group(ref: InstanceRef, *, port: int, credentials: SecretReference, retry_s: float = 0.0) -> LiveGroup | None:
    """Return the existing replication group, or None if its StatefulSet is missing or scaled to zero.

    Raises SecretMissingError, UntrustedStatusError or another KubeError.
    """
    api = kube_client(ref, retry_s=retry_s)
    directory = MemberDiscovery(api, ref.namespace, ref.instance, port)
    # The StatefulSet may have been scaled by hand beyond the supported number of replicas.
    size = min(1 + MAX_REPLICAS, next(iter(statefulset_sizes(ref, directory)), 0))
    if size == 0:
        return None
    resolved = read_credentials(api, ref.namespace, credentials, instance=ref.instance)
    status = read_status(api, ref.namespace, ref.instance)
    recorded_spec = status.desired if status else None
    members = GroupMembers(ref.namespace, ref.instance, size - 1, port)
    return LiveGroup(
        api=api,
        ref=ref,
        status=status,
        credentials=resolved,
        directory=directory,
        dialer=dialer_for(ref.transport, api, ref.namespace, resolved),
        spec=ReplicationSpec(
            ref.instance,
            size - 1,
            formed=bool(status and status.formed),
            empty=bool(status and status.empty),
        ),
        sentinels=previous_sentinel_access_of(recorded_sentinels(status, ref), members, api, ref.transport, resolved),
        uses_lease=bool(recorded_spec and recorded_spec.automatic_failover_s),
    )
