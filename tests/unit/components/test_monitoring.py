"""The exporter sidecar, the `monitoring` objects, and the documents that describe them."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pulumi
import pytest
from pydantic import ValidationError

from tests.unit.components.recording import Program, record
from tools import generate_dashboard
from valkey_components import ClusterArgs, FailoverArgs, Monitoring, ReplicaArgs, create_instance
from valkey_components.children.monitoring import DASHBOARD_FILE
from valkey_components.manifests.monitoring.alerts import ALERT_NAMES

DOCS = Path(__file__).parents[3] / "docs"
ALL = {"podMonitor": True, "prometheusRule": True, "grafanaDashboard": True}
TLS = {"certificate": {"secretName": "tls"}}


def declare(model: type[ClusterArgs | FailoverArgs | ReplicaArgs], **spec: Any) -> Program:
    def program() -> None:
        create_instance("carts", model.model_validate({"namespace": pulumi.Output.from_input("shop"), **spec}))

    return record(program)


def pod_spec(program: Program, name: str = "carts-s0") -> dict[str, Any]:
    return program[f"StatefulSet {name}"].inputs["spec"]["template"]["spec"]


def exporter_of(pod: dict[str, Any]) -> dict[str, Any]:
    return next(container for container in pod["containers"] if container["name"] == "metrics-exporter")


def rules_of(program: Program) -> dict[str, dict[str, Any]]:
    (group,) = program["PrometheusRule carts"].inputs["spec"]["groups"]
    return {rule["alert"]: rule for rule in group["rules"]}


@pytest.fixture(scope="module")
def failover() -> Program:
    return declare(
        FailoverArgs,
        networking={"tls": TLS},
        backup={
            "schedule": "0 3 * * *",
            "verify": {"schedule": "@weekly"},
            "destination": {"pvc": {"claimName": "backups"}},
        },
        exporter={
            "args": ["-ping-on-connect"],
            "securityContext": {"runAsUser": 59000, "readOnlyRootFilesystem": False},
        },
        monitoring={**ALL, "labels": {"release": "stack"}, "alertLabels": {"team": "a"}, "runbookUrl": "https://r/b"},
    )


@pytest.mark.parametrize(("workload", "port"), [("carts-s0", 6379), ("carts-sentinel", 26379)])
def test_exporter_has_no_probe_and_only_its_own_password(failover: Program, workload: str, port: int) -> None:
    pod = pod_spec(failover, workload)
    container = exporter_of(pod)
    assert pod["containers"][0] is not container, "the kubelet starts containers in order"
    assert not [field for field in container if field.endswith("Probe")]
    assert container["args"] == ["-ping-on-connect"]
    context = container["securityContext"]
    assert (context["runAsUser"], context["readOnlyRootFilesystem"], context["capabilities"]) == (
        59000,
        False,
        {"drop": ["ALL"]},
    )
    env = {variable["name"]: variable.get("value") or variable["valueFrom"] for variable in container["env"]}
    assert (env["REDIS_ADDR"], env["REDIS_USER"]) == (f"rediss://127.0.0.1:{port}", "_exporter")
    assert env["REDIS_PASSWORD"]["secretKeyRef"]["key"] == "_exporter"
    assert {mount["name"] for mount in container.get("volumeMounts", ())} <= {"exporter", "tls"}


@pytest.mark.parametrize("scrapers", [None, [], [{"podSelector": {"matchLabels": {"app": "prometheus"}}}]])
def test_network_policies_admit_scrapers_to_the_metrics_ports_only(scrapers: list[Any] | None) -> None:
    program = declare(FailoverArgs, networking={"policy": {"clients": [], "scrapers": scrapers}})
    for name, ports in (("carts", [9121, 9380]), ("carts-sentinel", [9121])):
        rules = [
            rule for rule in program[f"NetworkPolicy {name}"].inputs["spec"]["ingress"] if rule.get("from") == scrapers
        ]
        assert [[port["port"] for port in rule["ports"]] for rule in rules] == ([] if scrapers == [] else [ports])


def test_disabled_exporter_leaves_only_the_agent_metrics() -> None:
    program = declare(FailoverArgs, exporter={"enabled": False}, monitoring=ALL)
    for workload in ("carts-s0", "carts-sentinel"):
        assert "exporter" not in json.dumps(pod_spec(program, workload)).lower()
    assert "9121" not in json.dumps([policy.inputs["spec"] for policy in program.of("NetworkPolicy")])
    (monitor,) = program.of("PodMonitor")
    assert [endpoint["port"] for endpoint in monitor.inputs["spec"]["podMetricsEndpoints"]] == ["agent-metrics"]
    assert all("valkey_agent_" in rule["expr"] for rule in rules_of(program).values())


def test_monitoring_is_off_by_default_and_replaces_no_pod() -> None:
    plain, monitored = declare(ReplicaArgs), declare(ReplicaArgs, monitoring=ALL)
    added = {one.label for one in monitored} - {one.label for one in plain}
    assert added == {"PodMonitor carts", "PrometheusRule carts", "ConfigMap carts-dashboard"}
    assert monitored["StatefulSet carts-s0"].inputs == plain["StatefulSet carts-s0"].inputs


def test_rules_follow_the_assignment_and_carry_the_settings(failover: Program) -> None:
    assert "PrimaryAssignment carts" in failover["PrometheusRule carts"].depends_on
    rules = rules_of(failover)
    assert set(ALERT_NAMES) - set(rules) == {"ValkeySlotsUncovered", "ValkeySourceLinkDown", "ValkeySourceLagging"}
    rule = rules["ValkeyNoPrimary"]
    assert rule["labels"] == {"severity": "critical", "team": "a", "namespace": "shop", "valkey_instance": "carts"}
    assert rule["annotations"]["runbook_url"] == "https://r/b#valkeynoprimary"
    assert rules["ValkeyBackupTooOld"]["expr"].endswith(f"> {25 * 3600}"), "one day, and the Job's time limit"
    assert rules["ValkeyRestoreDrillTooOld"]["expr"].endswith(f"> {169 * 3600}")


def test_rules_depend_on_the_spec() -> None:
    monitoring = {"prometheusRule": True, "disabledAlerts": ["ValkeyStartupHeld"]}
    rules = rules_of(
        declare(ClusterArgs, replicas=0, config={"maxmemory-policy": "allkeys-lru"}, monitoring=monitoring)
    )
    assert rules["ValkeyNoPrimary"]["expr"].startswith("3 - ")
    assert rules["ValkeyEvictingKeys"]["labels"]["severity"] == "info"
    omitted = {"StartupHeld", "ReplicaDown", "ReplicaLagging", "MemoryNearMaxmemory", "CertificateExpiring"}
    omitted |= {"BackupShrank", "RestoreDrillTooOld", "RestoreDrillMissing", "NotFaultTolerant"}
    omitted |= {"SourceLinkDown", "SourceLagging"}
    assert set(ALERT_NAMES) - set(rules) == {
        f"Valkey{name}" for name in (*omitted, "SentinelQuorumLost", "BackupTooOld", "BackupMissing")
    }


def test_paused_instance_has_no_alerts() -> None:
    assert not declare(ReplicaArgs, paused=True, persistence={"size": "1Gi"}, monitoring=ALL).of("PrometheusRule")


def test_dashboard_is_labeled_and_preselects_the_instance(failover: Program) -> None:
    config_map = failover["ConfigMap carts-dashboard"].inputs
    assert config_map["metadata"]["labels"]["grafana_dashboard"] == "1"
    dashboard = json.loads(config_map["data"]["valkey.shop.carts.json"])
    selected = {one["name"]: one["current"]["value"] for one in dashboard["templating"]["list"] if "current" in one}
    assert selected == {"namespace": "shop", "valkey_instance": "carts"}
    assert dashboard["uid"] != json.loads(DASHBOARD_FILE.read_text())["uid"]


@pytest.mark.parametrize(
    ("spec", "fact"),
    [
        ({"exporter": {"image": "oliver006/redis_exporter"}}, "tag"),
        ({"exporter": {"args": ["--redis.password=x"]}}, "must not set a password"),
        ({"exporter": {"resources": {"limits": {"memory": "8Mi"}}}}, "16Mi"),
        ({"monitoring": {"labels": {"app.kubernetes.io/instance": "x"}}}, "reserved"),
        ({"monitoring": {"labels": {"grafana_dashboard": 1}}}, "quotes"),
        ({"monitoring": {"alertLabels": {"my-team": "x"}}}, "Prometheus label name"),
        ({"monitoring": {"alertLabels": {"namespace": "x"}}}, "reserved"),
        ({"monitoring": {"disabledAlerts": ["ValkeyNoPrimry"]}}, "did you mean ValkeyNoPrimary"),
        ({"monitoring": {"runbookUrl": "https://r/b#top"}}, "fragment"),
    ],
)
def test_invalid_settings_are_refused(spec: dict[str, Any], fact: str) -> None:
    with pytest.raises(ValidationError, match=fact):
        ReplicaArgs.model_validate(spec)


def test_dashboard_file_is_current() -> None:
    assert DASHBOARD_FILE.read_text() == generate_dashboard.render(), "run `python -m tools.generate_dashboard`"


def test_runbook_has_a_section_for_each_alert() -> None:
    runbook = (DOCS.parent / Monitoring().runbook_url).read_text()
    assert tuple(re.findall(r"^## (.+)$", runbook, re.MULTILINE)) == ALERT_NAMES
