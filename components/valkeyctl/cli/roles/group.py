"""The observation of a replication group with its Lease or Sentinels, for `status` and `replace`."""

from dataclasses import replace

from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.dataplane.connection.client import Dialer
from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S
from valkeyctl.kube.records.desired_state import DesiredGroup, ReplicationSection
from valkeyctl.kube.records.status import recorded_primary, replication_spec
from valkeyctl.kube.replication import ReplicationObservation, observe_replication_group
from valkeyctl.kube.sentinels import SentinelAccess, sentinel_access_of, trusted_sentinel_config


def desired_group(found: FoundInstance) -> DesiredGroup:
    """Return the desired state of an instance whose workloads are a group's, also if its status lacks that section."""
    return replace(found.desired, replication=found.desired.replication or ReplicationSection()).as_group


def observe_group(
    found: FoundInstance, dialer: Dialer, transport: str
) -> tuple[ReplicationObservation, SentinelAccess | None]:
    """Query a replication group's servers, and its Lease or Sentinels. Also returns the access to the latter."""
    desired = desired_group(found)
    watch = trusted_sentinel_config(desired.replication.monitored_by, found.namespace, found.instance)
    members = desired.members_in(found.namespace, found.instance)
    access = None if watch is None else sentinel_access_of(watch, members, found.api, transport, dialer.credentials)
    observed = observe_replication_group(
        replication_spec(desired, found.instance, found.status),
        found.discovery,
        dialer,
        timeout_s=STATUS_TIMEOUT_S,
        sentinel_access=access,
        uses_lease=desired.replication.automatic_failover_s is not None,
        recorded=recorded_primary(found.status),
    )
    return observed, access
