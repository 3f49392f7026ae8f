"""Generator of the Grafana dashboard, valkey_components/manifests/monitoring/dashboard.json.

Run `python -m dev.tools.generate_dashboard` after changing a panel; a test fails if the file is outdated. The file is
committed so that Pulumi programs do not depend on the Grafana Foundation SDK.
"""

import re
from collections.abc import Mapping
from itertools import count

from grafana_foundation_sdk.builders import common, dashboard, prometheus, stat, timeseries
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models import common as common_models
from grafana_foundation_sdk.models import dashboard as models

from valkey_components.children.monitoring import DASHBOARD_FILE
from valkey_components.manifests.monitoring.alerts import INSTANCE_TARGET_LABEL

DATASOURCE = models.DataSourceRef(type_val="prometheus", uid="${datasource}")
_INSTANCE = f'namespace="$namespace", {INSTANCE_TARGET_LABEL}="${INSTANCE_TARGET_LABEL}"'
_METRIC = re.compile(r"\b((?:redis|valkey_agent)_\w+)(?:\{([^}]*)\})?")
_POD = "{{pod}}"
#: Keeps the series of primaries, so that replicated keys count once.
_OF_PRIMARIES = 'and on (pod) valkey_agent_role{role="primary"} == 1'


def scoped(expression: str) -> str:
    """Restrict each metric to the selected instance's server Pods, or to its Sentinels if it is a Sentinel metric."""

    def restrict(found: re.Match[str]) -> str:
        servers = "" if found[1].startswith("redis_sentinel_") else 'shard!=""'
        return f"{found[1]}{{{', '.join(filter(None, (_INSTANCE, servers, found[2])))}}}"

    return _METRIC.sub(restrict, expression)


def rate(metric: str, by: str = "") -> str:
    """Return the per-second rate of a counter, summed by the labels `by`."""
    return f"sum{f' by ({by}) ' if by else ''}(rate({metric}[$__rate_interval]))"


def increase(metric: str, by: str = "") -> str:
    """Return the recent increase of a counter of rare events, summed by the labels `by`."""
    return f"round({rate(metric, by).replace('rate(', 'increase(')})"


def number(title: str, expression: str, *, unit: str = "short", label: str = "") -> stat.Panel:
    """Return a panel with the current value of an expression, or with the value of its `label`."""
    query = prometheus.Dataquery().ref_id("A").expr(scoped(expression)).instant()
    text = common_models.BigValueTextMode.NAME if label else common_models.BigValueTextMode.VALUE
    return (
        stat.Panel()
        .title(title)
        .datasource(DATASOURCE)
        .with_target(query.legend_format(f"{{{{{label}}}}}" if label else title))
        .reduce_options(common.ReduceDataOptions().calcs(["lastNotNull"]))
        .text_mode(text)
        .color_mode(common_models.BigValueColorMode.NONE)
        .unit(unit)
        .span(4)
        .height(4)
    )


def graph(title: str, unit: str, queries: Mapping[str, str], description: str = "") -> timeseries.Panel:
    """Return a time series panel. `queries` maps each legend template to its expression."""
    legend = common.VizLegendOptions().show_legend(True).placement(common_models.LegendPlacement.BOTTOM)  # noqa: FBT003
    panel = (
        timeseries.Panel()
        .title(title)
        .description(description)
        .datasource(DATASOURCE)
        .legend(legend.display_mode(common_models.LegendDisplayMode.LIST))
        .tooltip(common.VizTooltipOptions().mode(common_models.TooltipDisplayMode.MULTI))
        .unit(unit)
        .min(0)
        .span(8)
        .height(8)
    )
    for index, (name, expression) in enumerate(queries.items()):
        query = prometheus.Dataquery().ref_id(chr(ord("A") + index)).expr(scoped(expression)).legend_format(name)
        panel.with_target(query.range())
    return panel


def skew(series: str) -> str:
    """Return the ratio of the highest primary to their mean. `series` has one series for each Pod."""
    return f"max(({series}) {_OF_PRIMARIES}) / avg(({series}) {_OF_PRIMARIES})"


def rows() -> dict[str, list[stat.Panel | timeseries.Panel]]:
    """Return the panels by the title of their row."""
    hits = rate("redis_keyspace_hits_total")
    misses = rate("redis_keyspace_misses_total")
    acknowledged = 'min by (pod) (redis_connected_slave_offset_bytes{slave_state="online"})'
    failover_s = "sum(increase(valkey_agent_failover_duration_seconds_{}[$__rate_interval]))"
    cpu = f"{rate('redis_cpu_user_seconds_total', 'pod')} + {rate('redis_cpu_sys_seconds_total', 'pod')}"
    return {
        "Overview": [
            number("Phase", "max by (phase) (valkey_agent_instance_phase) == 1", label="phase").span(3),
            number("Primaries", 'sum(valkey_agent_role{role="primary"})').span(3),
            number("Replicas in sync", "sum(valkey_agent_replica_in_sync)").span(3),
            number("Keys", f"sum(redis_db_keys {_OF_PRIMARIES})").span(3),
            number(
                "Highest use of maxmemory",
                "max(redis_memory_used_bytes / (redis_memory_max_bytes > 0))",
                unit="percentunit",
            ),
            number(
                "Certificate expires in",
                "min(valkey_agent_certificate_expiration_timestamp_seconds) - time()",
                unit="s",
            ).no_value("No TLS"),
            number(
                "Age of the last backup", "time() - (max(valkey_agent_last_backup_timestamp_seconds) > 0)", unit="s"
            ).no_value("No backup"),
        ],
        "Traffic": [
            graph("Commands", "ops", {_POD: rate("redis_commands_processed_total", "pod")}),
            graph(
                "Mean execution time",
                "s",
                {
                    "{{cmd}}": f"topk(10, {rate('redis_commands_duration_seconds_total', 'cmd')} / "
                    f"({rate('redis_commands_total', 'cmd')} > 0))"
                },
                "The ten slowest commands, without network and queueing time.",
            ),
            graph("Hit ratio", "percentunit", {"hits": f"{hits} / ({hits} + {misses} > 0)"}),
            graph("Clients", "short", {_POD: "redis_connected_clients"}),
            graph(
                "Errors",
                "ops",
                {
                    "error replies": rate("redis_total_error_replies"),
                    "rejected connections": rate("redis_rejected_connections_total"),
                },
            ),
            graph(
                "Network",
                "Bps",
                {"received": rate("redis_net_input_bytes_total"), "sent": rate("redis_net_output_bytes_total")},
            ),
        ],
        "Resources": [
            graph(
                "Used memory", "bytes", {_POD: "redis_memory_used_bytes", "maxmemory": "max(redis_memory_max_bytes)"}
            ),
            graph(
                "Resident memory",
                "bytes",
                {_POD: "redis_memory_used_rss_bytes"},
                "Includes fragmentation, and counts toward the container's memory limit.",
            ),
            graph(
                "Use of the memory limit",
                "percentunit",
                {_POD: "valkey_agent_memory_usage_bytes / (valkey_agent_memory_limit_bytes > 0)"},
                "The server's container, including forks and without clean page cache.",
            ),
            graph(
                "Write throttling",
                "percentunit",
                {_POD: rate("valkey_agent_write_throttle_seconds_total", "pod")},
                "The share of the time for which the agent delays writes to stay within the memory limit.",
            ),
            graph(
                "Ended forks",
                "short",
                {_POD: increase("valkey_agent_children_ended_total", "pod")},
                "Full syncs, AOF rewrites and snapshots that the agent ended to prevent an OOM kill.",
            ),
            graph("CPU", "percentunit", {_POD: cpu}, "Relative to one core."),
            graph("Keys", "short", {"shard {{shard}}": f"sum by (shard) (redis_db_keys {_OF_PRIMARIES})"}),
            graph(
                "Removed keys",
                "ops",
                {"evicted": rate("redis_evicted_keys_total"), "expired": rate("redis_expired_keys_total")},
            ),
            graph(
                "Servers with failed disk writes",
                "short",
                {
                    "AOF write": "sum(1 - redis_aof_last_write_status)",
                    "AOF rewrite": "sum(1 - redis_aof_last_bgrewrite_status)",
                    "RDB save": "sum(1 - redis_rdb_last_bgsave_status)",
                },
            ),
            graph(
                "Skew between shards",
                "none",
                {
                    "memory": skew("redis_memory_used_bytes"),
                    "CPU": skew(cpu),
                    "keys": skew("sum by (pod) (redis_db_keys)"),
                },
                "The busiest primary relative to the mean, where 1 is even. `valkeyctl rebalance` lowers it.",
            ).span(24),
        ],
        "Replication and failover": [
            graph("Primaries", "short", {_POD: 'valkey_agent_role{role="primary"} == 1'}),
            graph(
                "Replication lag",
                "bytes",
                {_POD: f"max by (pod) (redis_master_repl_offset) - {acknowledged}"},
                "Bytes that the slowest replica of each primary has not acknowledged.",
            ),
            graph(
                "Link to the source",
                "short",
                {"up": "max(valkey_agent_source_link_up or valkey_agent_follow_link_up)"},
                "Whether a standby, or an instance before its cutover, replicates its source.",
            ),
            graph(
                "Lag behind the source",
                "s",
                {"lag": "min(valkey_agent_source_lag_seconds or valkey_agent_follow_lag_seconds)"},
                "The writes that a forced promotion would lose now. It grows while the link is down.",
            ),
            graph("Backlog at the source", "bytes", {"not applied": "min(valkey_agent_source_lag_bytes)"}),
            graph(
                "Promotions",
                "short",
                {
                    "failovers": increase("valkey_agent_failovers_total"),
                    "switchovers": increase("valkey_agent_switchovers_total"),
                },
            ),
            graph(
                "Failover duration",
                "s",
                {"mean": f"{failover_s.format('sum')} / ({failover_s.format('count')} > 0)"},
                "From the last contact with the failed primary to the promotion of a replica.",
            ).draw_style(common_models.GraphDrawStyle.POINTS),
            graph("Slots served", "none", {_POD: "redis_cluster_slots_ok"}).no_value("Only in the cluster topology"),
            graph("Reachable Sentinels", "short", {_POD: "min by (pod) (redis_sentinel_master_ok_sentinels)"}).no_value(
                "Only with the instance's own Sentinels"
            ),
        ],
        "Agents": [
            graph(
                "Unhealthy conditions",
                "short",
                {
                    "{{condition}}": "max by (condition) "
                    '(valkey_agent_instance_condition{status!="true", condition!="PodsOutdated"}) == 1'
                },
            ).no_value("None"),
            graph("Reconciles", "short", {"{{outcome}}": increase("valkey_agent_reconciles_total", "outcome")}),
            graph("Reverted drift", "short", {"{{kind}}": increase("valkey_agent_drift_reverted_total", "kind")}),
            graph("Held starts", "s", {_POD: "valkey_agent_startup_gate_held_seconds"}).span(12),
            graph(
                "Lease renewals",
                "ops",
                {
                    "attempts": rate("valkey_agent_lease_renewals_total"),
                    "errors": rate("valkey_agent_lease_renewal_errors_total"),
                },
                "Only in the replica topology with automatic failover.",
            ).span(12),
        ],
    }


def label_variable(name: str, title: str, matchers: str = "") -> dashboard.QueryVariable:
    """Return a dashboard variable that offers the values of the target label `name`."""
    return (
        dashboard.QueryVariable(name)
        .label(title)
        .datasource(DATASOURCE)
        .query(f"label_values(valkey_agent_server_up{matchers}, {name})")
        .refresh(models.VariableRefresh.ON_TIME_RANGE_CHANGED)
        .sort(models.VariableSort.ALPHABETICAL_ASC)
    )


def render() -> str:
    """Return the dashboard as JSON."""
    builder = (
        dashboard.Dashboard("Valkey")
        .uid("valkey")
        .tags(["valkey"])
        .time("now-1h", "now")
        .refresh("30s")
        .tooltip(models.DashboardCursorSync.CROSSHAIR)
        .with_variable(dashboard.DatasourceVariable("datasource").label("Data source").type("prometheus"))
        .with_variable(label_variable("namespace", "Namespace"))
        .with_variable(label_variable(INSTANCE_TARGET_LABEL, "Instance", '{namespace="$namespace"}'))
    )
    ids = count(1)
    for title, panels in rows().items():
        builder.with_row(dashboard.Row(title).id(next(ids)))
        for panel in panels:
            builder.with_panel(panel.id(next(ids)))
    return JSONEncoder(sort_keys=True, indent=1).encode(builder.build()) + "\n"


if __name__ == "__main__":
    DASHBOARD_FILE.write_text(render(), "utf-8")
