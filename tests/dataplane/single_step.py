"""Execution of one plan step at a time, for tests that interrupt a reconcile."""

from collections.abc import Mapping

from valkeyctl.dataplane.cluster import apply as cluster
from valkeyctl.dataplane.cluster.steps import Action as ClusterAction
from valkeyctl.dataplane.connection.client import Dialer
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.replication import apply as replication
from valkeyctl.dataplane.replication.steps import Action as ReplicationAction


def apply(step: ClusterAction | ReplicationAction, endpoints: Mapping[Member, Endpoint], dialer: Dialer) -> None:
    """Apply one step, and raise its error if it fails."""
    topology = cluster if isinstance(step, ClusterAction) else replication
    with ConnectionPool(dialer, timeout_s=TIMEOUT_S) as pool:
        for error in topology.apply_all(pool, [step], endpoints).values():
            raise error
