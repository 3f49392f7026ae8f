"""Selection of the topology and failover mode. Only the selected module is imported."""

# ruff: noqa: PLC0415

from __future__ import annotations

from valkeyctl.agent.env import Environment
from valkeyctl.agent.log import Log
from valkeyctl.agent.topology.base import AgentTopology
from valkeyctl.kube.labels import CLUSTER, FAILOVER


def create_topology(environment: Environment, log: Log) -> AgentTopology:
    """Create the parts for the instance's topology. Raises OSError if the shared volume cannot be used."""
    if environment.architecture == CLUSTER:
        from valkeyctl.agent.topology.cluster import ClusterTopology

        return ClusterTopology(environment, log)
    from valkeyctl.agent.topology.replication import ReplicationTopology

    if environment.architecture == FAILOVER:
        from valkeyctl.agent.failover.sentinel.mode import SentinelMode

        return ReplicationTopology(environment, log, SentinelMode)
    if environment.automatic_failover_s is not None:
        from valkeyctl.agent.failover.lease.mode import LeaseFailover

        return ReplicationTopology(environment, log, LeaseFailover)
    from valkeyctl.agent.failover.manual import ManualMode

    return ReplicationTopology(environment, log, ManualMode)
