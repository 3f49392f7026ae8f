"""The counters that the agent's parts increment. They are in the default registry, and restart from 0 with the process.

Every labeled series is created in advance, because `increase()` misses the first increment of a new series.
"""

from __future__ import annotations

from enum import StrEnum

from prometheus_client import Counter, Gauge, Histogram, disable_created_metrics

disable_created_metrics()


class Drift(StrEnum):
    """The kinds of manual changes that the agent reverts."""

    CONFIG = "config"
    ACL = "acl"


DRIFT_REVERTED = Counter(
    "valkey_agent_drift_reverted_total", "Manual changes to the local server that the agent reverted.", ["kind"]
)
for _kind in Drift:
    DRIFT_REVERTED.labels(_kind)

RECONCILES = Counter("valkey_agent_reconciles_total", "Reconciles that this agent attempted.", ["outcome"])
RECONCILE_ERRORS = Counter(
    "valkey_agent_reconcile_errors_total", "Reconciles in which this agent could not repair the instance."
)

FAILOVERS = Counter("valkey_agent_failovers_total", "Promotions of the local server after its primary failed.")
SWITCHOVERS = Counter("valkey_agent_switchovers_total", "Promotions of the local server while its primary was running.")
FAILOVER_DURATION = Histogram(
    "valkey_agent_failover_duration_seconds",
    "Time from the last contact with the failed primary to the promotion of the local server.",
    buckets=(0.5, 1, 2.5, 5, 10, 15, 30, 60, 120),
)

LEASE_RENEWALS = Counter("valkey_agent_lease_renewals_total", "Attempts to renew the primary Lease.")
LEASE_RENEWAL_ERRORS = Counter("valkey_agent_lease_renewal_errors_total", "Failed attempts to renew the primary Lease.")

WRITE_THROTTLE = Counter("valkey_agent_write_throttle_seconds_total", "Time for which the memory guard delayed writes.")
CHILDREN_ENDED = Counter("valkey_agent_children_ended_total", "Child processes that the memory guard ended.")
MEMORY_USAGE = Gauge("valkey_agent_memory_usage_bytes", "Memory of the server container, without clean page cache.")
MEMORY_LIMIT = Gauge("valkey_agent_memory_limit_bytes", "Memory limit of the server container; 0 if it has none.")
