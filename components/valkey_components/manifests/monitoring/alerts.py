"""The Prometheus alerting rules of one instance. docs/runbook.md has a section for each alert.

The rules contain the instance's size, so they also fire when Pods are gone and report nothing. The rules for
availability use the agents' metrics, which exist even if the exporter is disabled or fails.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Literal

from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.connection.tls import EXPIRY_WARNING_FRACTION, EXPIRY_WARNING_S
from valkeyctl.dataplane.placement.tolerance import FAULT_TOLERANT
from valkeyctl.dataplane.sentinel.conditions import QUORUM
from valkeyctl.kube.labels import CLUSTER, FAILOVER, monitored_name

#: The target label with the instance's name. Prometheus uses `instance` for the target's address.
INSTANCE_TARGET_LABEL = "valkey_instance"
#: The labels that identify the instance in every alert.
RULE_LABELS = ("namespace", INSTANCE_TARGET_LABEL)
ALERT_NAMES = (
    "ValkeyNoPrimary",
    "ValkeySlotsUncovered",
    "ValkeySentinelQuorumLost",
    "ValkeySourceLinkDown",
    "ValkeySourceLagging",
    "ValkeyReplicaDown",
    "ValkeyReplicaLagging",
    "ValkeyNotFaultTolerant",
    "ValkeyNotFailoverReady",
    "ValkeyMemoryNearMaxmemory",
    "ValkeyMemoryNearLimit",
    "ValkeyWritesThrottled",
    "ValkeyOverrideExpired",
    "ValkeyEvictingKeys",
    "ValkeyRejectingConnections",
    "ValkeyPersistenceFailing",
    "ValkeyAgentCannotRepair",
    "ValkeyClientsLockedOut",
    "ValkeyStartupHeld",
    "ValkeyCertificateExpiring",
    "ValkeyExporterDown",
    "ValkeyBackupTooOld",
    "ValkeyBackupMissing",
    "ValkeyBackupShrank",
    "ValkeyRestoreDrillTooOld",
    "ValkeyRestoreDrillMissing",
)

_SLOTS = len(SlotSet.all())
_POD = "{{ $labels.pod }}"


@dataclass(frozen=True)
class AlertScope:
    """The facts about an instance that its rules depend on.

    Attributes:
        replicas: The number of replicas per shard.
        exporter: Whether the exporter is enabled. Without it, the alerts on its metrics are omitted.
        is_cache: Whether the eviction policy can evict any key, so that reaching `maxmemory` is normal.
        has_source: Whether the instance replicates a source, so that all its members are replicas.
        awaits_cutover: Whether the instance follows a source, so that it has no clients yet.
        max_backup_age_s: The age beyond which a scheduled backup is overdue, or None without a schedule.
        max_drill_age_s: The same for a restore drill.
        primary_name: The key `sentinel.primaryName`.
    """

    namespace: str
    instance: str
    architecture: str
    shards: int
    replicas: int
    exporter: bool = True
    tls: bool = False
    is_cache: bool = False
    has_source: bool = False
    awaits_cutover: bool = False
    has_backup: bool = False
    max_backup_age_s: int | None = None
    max_drill_age_s: int | None = None
    primary_name: str | None = None

    def series(self, metric: str, *matchers: str) -> str:
        """Return a selector for a metric of the instance's server Pods. Sentinel Pods have no `shard` label."""
        own = (f'namespace="{self.namespace}"', f'{INSTANCE_TARGET_LABEL}="{self.instance}"', 'shard!=""')
        return f"{metric}{{{', '.join((*own, *matchers))}}}"


@dataclass(frozen=True)
class _Alert:
    name: str
    severity: Literal["critical", "warning", "info"]
    expression: str
    pending: str
    summary: str
    description: str


def alerting_rules(
    scope: AlertScope, *, runbook_url: str, labels: Mapping[str, str], disabled: Collection[str] = ()
) -> list[dict[str, Any]]:
    """Return the rules that apply to the instance, in the format of a Prometheus rule group's `rules`."""
    alerts = [*_availability(scope), *_agent(scope), *_memory(scope)]
    if scope.exporter:
        alerts.extend(_server(scope))
    alerts.extend(_backups(scope))
    identity = dict(zip(RULE_LABELS, (scope.namespace, scope.instance), strict=True))
    return [
        {
            "alert": alert.name,
            "expr": alert.expression,
            "for": alert.pending,
            "labels": {"severity": alert.severity, **labels, **identity},
            "annotations": {
                "summary": alert.summary,
                "description": f"{scope.namespace}/{scope.instance}: {alert.description}",
                "runbook_url": f"{runbook_url}#{alert.name.lower()}",
            },
        }
        for alert in sorted(alerts, key=lambda alert: ALERT_NAMES.index(alert.name))
        if alert.name not in disabled
    ]


def _availability(scope: AlertScope) -> Iterator[_Alert]:
    primaries = scope.series("valkey_agent_role", 'role="primary"')
    no_primary = f"{scope.shards} - (count(count by (shard) ({primaries} == 1)) or vector(0)) > 0"
    if scope.architecture == CLUSTER and scope.exporter:
        # The best view counts, because a node that has just restarted knows no slots.
        served = f"max({scope.series('redis_cluster_slots_ok')})"
        # During a scale-in, a shard leaves before these rules are updated.
        no_primary += f" unless {served} == {_SLOTS}"
        yield _Alert(
            "ValkeySlotsUncovered",
            "critical",
            f"{_SLOTS} - {served} > 0",
            "1m",
            "Some hash slots are not served.",
            "{{ $value }} slots are unassigned or belong to a failed node.",
        )
    if scope.has_source or scope.awaits_cutover:
        yield from _source(scope)
    else:
        yield _Alert(
            "ValkeyNoPrimary",
            "critical",
            no_primary,
            "1m",
            "A shard has no primary.",
            f"{{{{ $value }}}} of {scope.shards} primaries are down or not scraped.",
        )
    if replicas := scope.shards * scope.replicas + scope.has_source:
        yield _Alert(
            "ValkeyReplicaDown",
            "warning",
            f"{replicas} - (sum({scope.series('valkey_agent_replica_in_sync')}) or vector(0)) > 0",
            "5m",
            "A replica is down or not in sync.",
            f"{{{{ $value }}}} of {replicas} replicas are down or not in sync.",
        )
    if scope.replicas:
        at_risk = scope.series("valkey_agent_instance_condition", f'condition="{FAULT_TOLERANT}"', 'status="false"')
        yield _Alert(
            "ValkeyNotFaultTolerant",
            "warning",
            f"max({at_risk}) == 1",
            "15m",
            "The instance would not survive the loss of one node or zone.",
            "too many copies, primaries or Sentinels share a node or zone; `valkeyctl status` names it.",
        )
    if scope.architecture == FAILOVER and not (scope.has_source or scope.awaits_cutover):
        # Shared Sentinels carry their owner's labels. If none is scraped, the agents' condition still applies.
        name = scope.primary_name or monitored_name(scope.instance, scope.namespace)
        group = f'namespace="{scope.namespace}", master_name="{name}"'
        if scope.primary_name:  # Other sets in the namespace may use the same name.
            group += f', {INSTANCE_TARGET_LABEL}="{scope.instance}"'
        condition = scope.series("valkey_agent_instance_condition", f'condition="{QUORUM}"', 'status="true"')
        yield _Alert(
            "ValkeySentinelQuorumLost",
            "critical",
            f"(max(redis_sentinel_master_ckquorum_status{{{group}}}) or max({condition})) == 0",
            "2m",
            "The Sentinels cannot fail over.",
            "too few Sentinels are reachable to authorize a failover.",
        )


def _source(scope: AlertScope) -> Iterator[_Alert]:
    def series(name: str) -> str:
        relayed = scope.series(f"valkey_agent_source_{name}")
        # An instance that began to follow before release 0.10 still has a relay.
        return f"{scope.series(f'valkey_agent_follow_{name}')} or {relayed}" if scope.awaits_cutover else relayed

    yield _Alert(
        "ValkeySourceLinkDown",
        "critical",
        f"(max({series('link_up')}) or vector(0)) == 0",
        "2m",
        "The instance does not replicate its source.",
        "its data is getting older; `valkeyctl status` shows the cause.",
    )
    yield _Alert(
        "ValkeySourceLagging",
        "warning",
        f"min({series('lag_seconds')}) > 30",
        "2m",
        "The instance is lagging behind its source.",
        "a promotion would lose up to {{ $value | humanizeDuration }} of writes.",
    )


def _agent(scope: AlertScope) -> Iterator[_Alert]:
    yield _Alert(
        "ValkeyNotFailoverReady",
        "warning",
        f"count({scope.series('valkey_agent_failover_ready')} == 0)",
        "5m",
        "A failover may not work.",
        "{{ $value }} agents could not do their part in a failover; `valkeyctl status` shows the cause.",
    )
    yield _Alert(
        "ValkeyAgentCannotRepair",
        "warning",
        # The agents take turns, and each retries within three minutes.
        f"sum(increase({scope.series('valkey_agent_reconcile_errors_total')}[5m])) > 0",
        "10m",
        "The agents cannot repair the instance.",
        "reconciles keep failing; `valkeyctl status` shows the cause.",
    )
    yield _Alert(
        "ValkeyClientsLockedOut",
        "critical",
        f"max({scope.series('valkey_agent_clients_locked_out')}) == 1",
        "10m",
        "A restore locks clients out.",
        "a restore is not complete; if no `pulumi up` is running, start one.",
    )
    yield _Alert(
        "ValkeyStartupHeld",
        "warning",
        f"{scope.series('valkey_agent_startup_gate_held_seconds')} > 300",
        "1m",
        "An agent does not let its server start.",
        f"the start of {_POD} has been held for {{{{ $value | humanizeDuration }}}}.",
    )
    if scope.tls:
        end, start = (
            scope.series(f"valkey_agent_certificate_{name}_timestamp_seconds") for name in ("expiration", "not_before")
        )
        # The same thresholds as in the preview, so that short-lived certificates do not alert all the time.
        threshold = f"clamp_max(({end} - {start}) * {EXPIRY_WARNING_FRACTION}, {EXPIRY_WARNING_S:.0f})"
        yield _Alert(
            "ValkeyCertificateExpiring",
            "warning",
            f"min by (file) ({end} - time() < {threshold})",
            "5m",
            "A TLS certificate expires soon, or has expired.",
            "{{ $labels.file }} expires in {{ $value | humanizeDuration }}.",
        )


def _memory(scope: AlertScope) -> Iterator[_Alert]:
    """Yield the alerts on the container's actual limit, which may differ from the spec or come from a LimitRange."""
    series = scope.series
    yield _Alert(
        "ValkeyMemoryNearLimit",
        "warning",
        f"{series('valkey_agent_memory_usage_bytes')} / ({series('valkey_agent_memory_limit_bytes')} > 0) > 0.9",
        "5m",
        "A server is close to its container's memory limit.",
        f"{_POD} uses {{{{ $value | humanizePercentage }}}} of its container's memory limit.",
    )
    yield _Alert(
        "ValkeyOverrideExpired",
        "warning",
        f"max({series('valkey_agent_overrides_waiting')}) > 0",
        "5m",
        "An expired override stays in force.",
        "the value in the spec would evict keys or reject writes; `valkeyctl status` names the setting.",
    )
    yield _Alert(
        "ValkeyWritesThrottled",
        "warning",
        # A few seconds during a full sync are expected, and need no action.
        f"increase({series('valkey_agent_write_throttle_seconds_total')}[10m]) > 10 "
        f"or increase({series('valkey_agent_children_ended_total')}[10m]) > 0",
        "1m",
        "An agent delays writes to keep its server within the memory limit.",
        f"the agent of {_POD} has delayed writes for more than 10 seconds in 10 minutes, or ended a fork.",
    )


def _backups(scope: AlertScope) -> Iterator[_Alert]:
    if scope.has_backup:
        yield _Alert(
            "ValkeyBackupShrank",
            "warning",
            f"max({scope.series('valkey_agent_held_backups')}) > 0",
            "1m",
            "A backup is far smaller than its predecessor.",
            "data may have been lost; the last backup before the drop is held until it is released.",
        )
    for prefix, work, metric, max_age_s in (
        ("ValkeyBackup", "backup", "valkey_agent_last_backup_timestamp_seconds", scope.max_backup_age_s),
        (
            "ValkeyRestoreDrill",
            "restore drill",
            "valkey_agent_last_backup_verification_timestamp_seconds",
            scope.max_drill_age_s,
        ),
    ):
        if max_age_s is None:
            continue
        last = f"max({scope.series(metric)})"
        yield _Alert(
            f"{prefix}TooOld",
            "warning",
            f"time() - ({last} > 0) > {max_age_s}",
            "5m",
            f"A scheduled {work} is overdue.",
            f"the last complete {work} is {{{{ $value | humanizeDuration }}}} old.",
        )
        yield _Alert(
            f"{prefix}Missing",
            "warning",
            f"{last} == 0",
            # A new instance has none until its schedule first comes due.
            f"{max_age_s}s",
            f"No {work} has ever completed.",
            f"the first scheduled {work} is overdue.",
        )


def _server(scope: AlertScope) -> Iterator[_Alert]:
    series = scope.series
    if scope.replicas:
        acknowledged = series("redis_connected_slave_offset_bytes", 'slave_state="online"')
        yield _Alert(
            "ValkeyReplicaLagging",
            "warning",
            # A threshold in seconds suits any write rate, unlike one in bytes.
            f"min by (pod) ({acknowledged}) < max by (pod) ({series('redis_master_repl_offset')} offset 30s)",
            "2m",
            "A replica is lagging.",
            f"a replica of {_POD} is more than 30 seconds behind.",
        )
    if not scope.is_cache:
        yield _Alert(
            "ValkeyMemoryNearMaxmemory",
            "warning",
            f"{series('redis_memory_used_bytes')} / ({series('redis_memory_max_bytes')} > 0) > 0.9",
            "5m",
            "A server is about to reject writes for lack of memory.",
            f"{_POD} uses {{{{ $value | humanizePercentage }}}} of maxmemory.",
        )
    yield _Alert(
        "ValkeyEvictingKeys",
        "info" if scope.is_cache else "warning",
        f"sum(rate({series('redis_evicted_keys_total')}[5m])) > 0",
        "10m",
        "Keys are being evicted.",
        "{{ $value | humanize }} keys per second are evicted.",
    )
    yield _Alert(
        "ValkeyRejectingConnections",
        "warning",
        f"increase({series('redis_rejected_connections_total')}[5m]) > 0",
        "1m",
        "A server rejects connections.",
        f"{_POD} has reached maxclients.",
    )
    statuses = ("redis_aof_last_write_status", "redis_aof_last_bgrewrite_status", "redis_rdb_last_bgsave_status")
    yield _Alert(
        "ValkeyPersistenceFailing",
        "critical",
        f"min by (pod) ({' or '.join(f'{series(name)} == 0' for name in statuses)})",
        "1m",
        "A server cannot write its AOF or RDB file.",
        f"the last AOF write, AOF rewrite or RDB save of {_POD} failed.",
    )
    yield _Alert(
        "ValkeyExporterDown",
        "warning",
        f"{series('valkey_agent_server_up')} == 1 unless on (pod) {series('redis_up')} == 1",
        "10m",
        "An exporter reports nothing about its running server.",
        f"the alerts on maxmemory, persistence and connections do not cover {_POD}.",
    )
