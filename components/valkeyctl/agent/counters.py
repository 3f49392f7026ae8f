"""The values that the agent's parts record for the metrics. They restart from 0 with the process.

They are plain numbers that `collector` exports, so that only a scrape imports prometheus_client.
"""

from collections.abc import Mapping


class Counters:
    """The recorded values. Each has one writing thread, so there is no lock.

    The maps are keyed by label value. Their keys are added in advance, because `increase()` misses the first increment
    of a new series.
    """

    def __init__(self) -> None:
        self.drift_reverted = {"config": 0, "acl": 0}
        self.reconciles: dict[str, int] = {}
        self.reconcile_errors = 0
        self.failover_durations_s: tuple[float, ...] = ()
        self.switchovers = 0
        self.lease_renewals = 0
        self.lease_renewal_errors = 0
        self.write_throttle_s = 0.0
        self.children_ended = 0
        self.memory_usage_bytes = 0
        self.memory_limit_bytes = 0
        self.source: Mapping[str, float] = {}
        """The state of the link to the source, by metric name. It is empty unless this member is attached to one."""


counters = Counters()
