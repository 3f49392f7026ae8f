"""The alerting rules under `promtool test rules`: each alert fires for its fault, and nothing else does."""

import json
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest
import yaml

from dev.local.toolchain import prometheus
from tests.support.metrics import dashboard_queries
from valkey_components import Monitoring
from valkey_components.children.monitoring import prometheus_rule_spec
from valkey_components.manifests.monitoring.alerts import ALERT_NAMES, AlertScope

MIB, DAY_S = 2**20, 86400
CLUSTER = AlertScope("shop", "carts", "cluster", shards=2, replicas=1, tls=True)
FAILOVER = replace(CLUSTER, architecture="failover", shards=1)
REPLICA = replace(FAILOVER, architecture="replica")
#: One sample per 30 s for 20 minutes.
STEPS = 40
GONE = "_"
END, START = (f"valkey_agent_certificate_{name}_timestamp_seconds" for name in ("expiration", "not_before"))
PRIMARY = 'valkey_agent_role role="primary"'
OFFSET = 'redis_connected_slave_offset_bytes slave_state="online"'
BACKUP = "valkey_agent_last_backup_timestamp_seconds"
USAGE, THROTTLE = "valkey_agent_memory_usage_bytes", "valkey_agent_write_throttle_seconds_total"
DRILL, HELD = "valkey_agent_last_backup_verification_timestamp_seconds", "valkey_agent_held_backups"
DRILLED = replace(REPLICA, has_backup=True, max_drill_age_s=600)
BACKED_UP = replace(REPLICA, max_backup_age_s=600)
AT_RISK = 'valkey_agent_instance_condition condition="FaultTolerant",status="false"'
QUORUM = 'valkey_agent_instance_condition condition="Quorum",status="true"'
READY = "valkey_agent_failover_ready"
STANDBY = replace(FAILOVER, has_source=True)
LINK, SOURCE_LAG = "valkey_agent_source_link_up", "valkey_agent_source_lag_seconds"
LINKED = {PRIMARY: 0, "valkey_agent_replica_in_sync": 1, LINK: 1, SOURCE_LAG: 1}

#: `<metric> <labels>` → a constant, or values in promtool's notation.
Series = Mapping[str, float | str]


@dataclass(frozen=True)
class Case:
    """Deviations from a healthy instance, and the alerts that fire at `at` with a fact of their descriptions.

    `pods` maps `<shard>-<ordinal>` or `*` to changed series, or to None if the Pod is gone. Ordinal 0 is the primary.
    """

    scope: AlertScope
    pods: Mapping[str, Series | None]
    firing: Mapping[str, str] = field(default_factory=dict[str, str])
    at: str = "19m"
    sentinels: tuple[int, ...] = (1, 1, 1)


def healthy(*, primary: bool) -> Series:
    return {
        "valkey_agent_server_up": 1,
        PRIMARY: int(primary),
        "valkey_agent_replica_in_sync": int(not primary),
        "valkey_agent_clients_locked_out": 0,
        "valkey_agent_startup_gate_held_seconds": 0,
        "valkey_agent_reconcile_errors_total": 3,
        f'{START} file="tls.crt"': -30 * DAY_S,
        f'{END} file="tls.crt"': 60 * DAY_S,
        QUORUM: 1,
        AT_RISK: 0,
        BACKUP: 0,
        DRILL: 0,
        HELD: 0,
        USAGE: 120 * MIB,
        "valkey_agent_memory_limit_bytes": 200 * MIB,
        THROTTLE: 30,
        "valkey_agent_overrides_waiting": 0,
        "valkey_agent_children_ended_total": 1,
        "redis_up": 1,
        "redis_cluster_slots_ok": 16384,
        "redis_master_repl_offset": f"{100 * MIB}+{1000 * MIB}x{STEPS}",
        **({OFFSET: f"0+{1000 * MIB}x{STEPS}"} if primary else {}),
        "redis_memory_used_bytes": 80 * MIB,
        "redis_memory_max_bytes": 100 * MIB,
        "redis_evicted_keys_total": 7,
        "redis_rejected_connections_total": 7,
        "redis_aof_last_write_status": 1,
        "redis_aof_last_bgrewrite_status": 1,
        "redis_rdb_last_bgsave_status": 1,
    }


def rising(step: int) -> str:
    return f"0+{step}x{STEPS}"


SHARD_LOST = {"1-0": None, "1-1": None, "*": {"redis_cluster_slots_ok": 8192}}
CASES = {
    **{f"healthy {scope.architecture}": Case(scope, {}) for scope in (CLUSTER, FAILOVER, REPLICA)},
    "shard lost": Case(
        CLUSTER,
        SHARD_LOST,
        {"ValkeyNoPrimary": "1 of 2", "ValkeySlotsUncovered": "8192", "ValkeyReplicaDown": "1 of 2"},
    ),
    "shard lost for 30 s": Case(CLUSTER, SHARD_LOST, at="30s"),
    "shard lost, no exporter": Case(
        replace(CLUSTER, exporter=False), SHARD_LOST, {"ValkeyNoPrimary": "1 of 2"}, at="2m"
    ),
    "shard scaled in": Case(CLUSTER, {"1-0": None, "1-1": None}, at="4m"),
    "node restarted empty": Case(CLUSTER, {"1-1": {"redis_cluster_slots_ok": 0}}),
    "all Pods gone": Case(REPLICA, {"0-0": None, "0-1": None}, {"ValkeyNoPrimary": "1 of 1"}, at="2m"),
    "no promotion": Case(REPLICA, {"0-0": {PRIMARY: 0}}, {"ValkeyNoPrimary": "shop/carts"}),
    "replica not in sync": Case(REPLICA, {"0-1": {"valkey_agent_replica_in_sync": 0}}, {"ValkeyReplicaDown": "1 of 1"}),
    "healthy standby": Case(STANDBY, {"0-0": LINKED}, sentinels=(0,)),
    "standby cut off": Case(
        STANDBY,
        {"0-0": {**LINKED, LINK: 0, SOURCE_LAG: rising(30)}},
        {"ValkeySourceLinkDown": "getting older", "ValkeySourceLagging": "19m"},
    ),
    "no member attached to the source": Case(STANDBY, {}, {"ValkeySourceLinkDown": "shop/carts"}, at="3m"),
    "moving in": Case(replace(CLUSTER, awaits_cutover=True), {"*": {"valkey_agent_follow_link_up": 1}}),
    "move has stopped": Case(
        replace(CLUSTER, awaits_cutover=True),
        {"*": {"valkey_agent_follow_link_up": 0, "valkey_agent_follow_lag_seconds": rising(30)}},
        {"ValkeySourceLinkDown": "getting older", "ValkeySourceLagging": "19m"},
    ),
    "single server": Case(replace(REPLICA, replicas=0), {}),
    "replica lagging": Case(REPLICA, {"0-0": {OFFSET: rising(500 * MIB)}}, {"ValkeyReplicaLagging": "carts-s0-0"}),
    "primaries colocated": Case(CLUSTER, {"*": {AT_RISK: 1}}, {"ValkeyNotFaultTolerant": "shop/carts"}),
    "primaries colocated briefly": Case(CLUSTER, {"*": {AT_RISK: "0x30 1x9"}}),
    "token rejected": Case(REPLICA, {"*": {READY: 0}}, {"ValkeyNotFailoverReady": "2 agents"}),
    "token rejected briefly": Case(REPLICA, {"0-0": {READY: "1x33 0x6"}, "0-1": {READY: 1}}),
    "one Sentinel isolated": Case(FAILOVER, {}, sentinels=(0, 1, 1)),
    "one Sentinel left": Case(FAILOVER, {}, {"ValkeySentinelQuorumLost": "shop/carts"}, sentinels=(0,)),
    "Sentinels not scraped": Case(FAILOVER, {}, sentinels=()),
    "all Sentinels gone": Case(FAILOVER, {"*": {QUORUM: 0}}, {"ValkeySentinelQuorumLost": "shop/carts"}, sentinels=()),
    "near maxmemory": Case(
        REPLICA, {"0-0": {"redis_memory_used_bytes": 95 * MIB}}, {"ValkeyMemoryNearMaxmemory": "95%"}
    ),
    "full cache": Case(replace(REPLICA, is_cache=True), {"*": {"redis_memory_used_bytes": 100 * MIB}}),
    "no maxmemory": Case(REPLICA, {"*": {"redis_memory_max_bytes": 0}}),
    "near the limit": Case(REPLICA, {"0-1": {USAGE: 190 * MIB}}, {"ValkeyMemoryNearLimit": "95%"}),
    "no limit": Case(REPLICA, {"*": {"valkey_agent_memory_limit_bytes": 0}}),
    "writes throttled": Case(REPLICA, {"0-0": {THROTTLE: rising(2)}}, {"ValkeyWritesThrottled": "carts-s0-0"}),
    "override expired": Case(
        REPLICA, {"0-1": {"valkey_agent_overrides_waiting": 1}}, {"ValkeyOverrideExpired": "would evict keys"}
    ),
    "writes throttled briefly": Case(REPLICA, {"0-0": {THROTTLE: "0x30 5x9"}}),
    "fork ended": Case(
        REPLICA, {"0-1": {"valkey_agent_children_ended_total": "0x30 1x9"}}, {"ValkeyWritesThrottled": "carts-s0-1"}
    ),
    "evictions": Case(REPLICA, {"0-0": {"redis_evicted_keys_total": rising(60)}}, {"ValkeyEvictingKeys": "2 keys"}),
    "maxclients": Case(
        REPLICA, {"0-1": {"redis_rejected_connections_total": rising(1)}}, {"ValkeyRejectingConnections": "carts-s0-1"}
    ),
    **{
        status: Case(REPLICA, {"0-1": {f"redis_{status}_status": 0}}, {"ValkeyPersistenceFailing": "carts-s0-1"})
        for status in ("aof_last_write", "aof_last_bgrewrite", "rdb_last_bgsave")
    },
    "reconciles fail": Case(
        REPLICA, {"0-1": {"valkey_agent_reconcile_errors_total": rising(1)}}, {"ValkeyAgentCannotRepair": "shop/carts"}
    ),
    "one reconcile fails": Case(REPLICA, {"0-1": {"valkey_agent_reconcile_errors_total": "0x18 1x21"}}, at="13m"),
    "locked out": Case(REPLICA, {"*": {"valkey_agent_clients_locked_out": 1}}, {"ValkeyClientsLockedOut": "restore"}),
    "start held": Case(
        REPLICA, {"0-1": {"valkey_agent_startup_gate_held_seconds": rising(30)}}, {"ValkeyStartupHeld": "19m"}
    ),
    "certificate expiring": Case(
        REPLICA, {"*": {f'{END} file="tls.crt"': 5 * DAY_S}}, {"ValkeyCertificateExpiring": "tls.crt expires in 4d"}
    ),
    "short-lived certificate": Case(REPLICA, {"*": {f'{START} file="tls.crt"': 0, f'{END} file="tls.crt"': DAY_S}}),
    "backups on schedule": Case(BACKED_UP, {"*": {BACKUP: rising(30)}}),
    "backups stopped": Case(BACKED_UP, {"*": {BACKUP: 60}}, {"ValkeyBackupTooOld": "18m"}),
    "first backup not yet due": Case(BACKED_UP, {}, at="9m"),
    "first backup overdue": Case(BACKED_UP, {}, {"ValkeyBackupMissing": "shop/carts"}),
    "backup shrank": Case(DRILLED, {"*": {DRILL: rising(30), HELD: 1}}, {"ValkeyBackupShrank": "held"}),
    "drills stopped": Case(DRILLED, {"*": {DRILL: 60}}, {"ValkeyRestoreDrillTooOld": "18m"}),
    "first drill overdue": Case(DRILLED, {}, {"ValkeyRestoreDrillMissing": "shop/carts"}),
    "exporter crashed": Case(REPLICA, {"0-1": {"redis_up": GONE}}, {"ValkeyExporterDown": "carts-s0-1"}),
}


def input_series(case: Case) -> list[dict[str, str]]:
    """Return the series of the instance, and of an unhealthy neighbor that must not affect its alerts."""
    series: dict[str, float | str] = {}

    def add(instance: str, shard: int, ordinal: int, metrics: Series) -> None:
        target = f'namespace="shop",valkey_instance="{instance}",shard="{shard}",pod="{instance}-s{shard}-{ordinal}"'
        for key, values in metrics.items():
            name, _, labels = key.partition(" ")
            series[f"{name}{{{target},{labels}}}"] = values

    for shard in range(case.scope.shards):
        for ordinal in range(case.scope.replicas + 1):
            if (changes := case.pods.get(f"{shard}-{ordinal}", {})) is not None:
                add("carts", shard, ordinal, {**healthy(primary=ordinal == 0), **(case.pods.get("*") or {}), **changes})
    add("other", 1, 0, {**healthy(primary=True), "redis_aof_last_write_status": 0})
    for ordinal, status in enumerate(case.sentinels):
        series[
            f'redis_sentinel_master_ckquorum_status{{namespace="shop",master_name="shop.carts",pod="{ordinal}"}}'
        ] = status
    return [
        {"series": name, "values": values if isinstance(values, str) else f"{values}+0x{STEPS}"}
        for name, values in series.items()
    ]


def promtool(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    command = [prometheus.ensure()["promtool"], *arguments]
    return subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, timeout=120
    )


def run_test(folder: Path, case: Case, expectations: Mapping[str, object]) -> subprocess.CompletedProcess[str]:
    (folder / "rules.yaml").write_text(yaml.safe_dump(prometheus_rule_spec(case.scope, Monitoring())))
    test = {"interval": "30s", "input_series": input_series(case), **expectations}
    suite = {"rule_files": ["rules.yaml"], "evaluation_interval": "30s", "tests": [test]}
    (folder / "test.yaml").write_text(yaml.safe_dump(suite))
    return promtool("test", "rules", folder / "test.yaml")


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_exactly_the_expected_alerts_fire(tmp_path: Path, case: Case) -> None:
    identity = 'namespace="shop",valkey_instance="carts"'
    query = {
        "expr": 'count by (alertname, namespace, valkey_instance) (ALERTS{alertstate="firing"})',
        "eval_time": case.at,
        "exp_samples": [{"labels": f'{{alertname="{name}",{identity}}}', "value": 1} for name in case.firing],
    }
    result = run_test(tmp_path, case, {"promql_expr_test": [query]})
    assert result.returncode == 0, result.stdout
    if case.firing:
        # promtool compares whole annotations. When no alert is expected, it prints the rendered ones instead.
        absent = [{"alertname": name, "eval_time": case.at} for name in case.firing]
        rendered = run_test(tmp_path, case, {"alert_rule_test": absent}).stdout
        assert all(fact in rendered for fact in case.firing.values()), rendered
        assert "error expanding template" not in rendered


def test_every_alert_has_a_case() -> None:
    assert {name for case in CASES.values() for name in case.firing} == set(ALERT_NAMES)


def test_dashboard_queries_are_valid_promql(tmp_path: Path) -> None:
    rules = [{"record": f"query_{n}", "expr": query} for n, query in enumerate(dashboard_queries("shop", "carts"))]
    (tmp_path / "rules.yaml").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    result = promtool("check", "rules", tmp_path / "rules.yaml")
    assert result.returncode == 0, result.stdout
