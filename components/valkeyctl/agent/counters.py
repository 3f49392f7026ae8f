"""The metrics that the agent's parts record as they work. They restart from 0 with the process.

`metrics.collector` serves them, together with the metrics that it derives from the current state.
"""

from collections.abc import Iterator, Mapping

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram
from prometheus_client.metrics_core import GaugeMetricFamily
from prometheus_client.registry import Collector

REGISTRY = CollectorRegistry()


class SourceGauges(Collector):
    """The state of the link to the source. Unlike a `Gauge`, each metric has no sample while its value is unknown."""

    def __init__(self) -> None:
        self.values: Mapping[str, float] = {}

    def collect(self) -> Iterator[GaugeMetricFamily]:
        """Yield the current values."""
        for name, description in (
            ("link_up", "Whether the source responds, and the local server is linked to it."),
            ("lag_bytes", "Bytes of the source's replication stream that the local server has not applied."),
            ("lag_seconds", "Time since the last moment up to which the instance has all writes of the source."),
        ):
            yield GaugeMetricFamily(f"valkey_agent_source_{name}", description, self.values.get(name))


def _counter(name: str, description: str, *labels: str) -> Counter:
    return Counter(f"valkey_agent_{name}", description, labels, registry=REGISTRY)


def _gauge(name: str, description: str) -> Gauge:
    return Gauge(f"valkey_agent_{name}", description, registry=REGISTRY)


_DRIFT_REVERTED = _counter("drift_reverted", "Manual changes to the server that the agent reverted.", "kind")
CONFIG_DRIFT_REVERTED = _DRIFT_REVERTED.labels("config")
ACL_DRIFT_REVERTED = _DRIFT_REVERTED.labels("acl")
OVERRIDES_WAITING = _gauge("overrides_waiting", "Expired overrides that the server keeps, so that it loses no data.")
RECONCILES = _counter("reconciles", "Reconciles that this agent attempted.", "outcome")
RECONCILE_ERRORS = _counter("reconcile_errors", "Reconciles that could not repair the instance.")

FAILOVERS = _counter("failovers", "Promotions of the local server after its primary failed.")
FAILOVER_DURATION = Histogram(
    "valkey_agent_failover_duration_seconds",
    "Time from the last contact with the failed primary to the promotion of the local server.",
    buckets=(0.5, 1, 2.5, 5, 10, 15, 30, 60, 120),
    registry=REGISTRY,
)
SWITCHOVERS = _counter("switchovers", "Promotions of the local server while its primary was running.")
LEASE_RENEWALS = _counter("lease_renewals", "Attempts to renew the primary Lease.")
LEASE_RENEWAL_ERRORS = _counter("lease_renewal_errors", "Failed attempts to renew the primary Lease.")

WRITE_THROTTLE = _counter("write_throttle_seconds", "Time for which the memory guard delayed writes.")
CHILDREN_ENDED = _counter("children_ended", "Child processes that the memory guard ended.")
MEMORY_USAGE = _gauge("memory_usage_bytes", "Memory of the server container, without clean page cache.")
MEMORY_LIMIT = _gauge("memory_limit_bytes", "Memory limit of the server container; 0 if it has none.")

SOURCE = SourceGauges()
REGISTRY.register(SOURCE)
