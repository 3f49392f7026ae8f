"""A real Prometheus with the instances' PodMonitors and rules. The tests share one deployment, and run in order."""

import json
import os
import signal
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.e2e.harness import direct, replication
from tests.e2e.harness.certificates import SECRET, TlsSecret
from tests.e2e.harness.client import Client
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube, Object, eventually
from tests.e2e.harness.program import Result, Stack
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.harness.scraping import AGENT_PORT, EXPORTER_PORT, Prometheus, Scraper, custom_objects, run_prometheus
from tests.support.metrics import dashboard_queries, metric_names

pytestmark = pytest.mark.xdist_group("prometheus")

TIMEOUT_S = 240
CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
MONITORING = {"podMonitor": True, "prometheusRule": True, "grafanaDashboard": True, "labels": {"release": "stack"}}
POLICY = {"scrapers": [{"podSelector": {"matchLabels": {"app": "prometheus"}}}]}
SPECS = {
    "sessions": tiny(
        shards=2,
        exporter={"args": ["-ping-on-connect"]},
        monitoring=MONITORING,
        networking={"policy": POLICY, "tls": {"certificate": {"secretName": SECRET}, "clientAuth": "required"}},
    ),
    "orders": replication.small(
        replication.FAILOVER, replicas=1, exporter={}, monitoring=MONITORING, networking={"policy": POLICY}
    ),
}
SERVERS, SENTINELS = 6, 3
PROMOTIONS = "valkey_agent_failovers_total + valkey_agent_switchovers_total"


@dataclass(frozen=True)
class Monitored:
    """The deployment, its Prometheus, and the result of a preview before the CRDs were installed."""

    kube: Kube
    stack: Stack
    without_crds: Result
    scraper: Scraper
    prometheus: Prometheus

    def pods(self, selector: str = "app.kubernetes.io/part-of=valkey") -> dict[str, Object]:
        return {pod["metadata"]["name"]: pod for pod in self.kube.items("pods", self.stack.namespace, selector)}

    def total(self, expression: str) -> float:
        return sum(float(series["value"][1]) for series in self.prometheus.query(expression))

    def await_total(self, expression: str, expected: float) -> None:
        eventually(
            f"{expression} adds up to {expected}",
            lambda: self.total(expression) == expected,
            timeout_s=TIMEOUT_S,
            pause_s=1,
        )


def crd(kind: str) -> Object:
    """Return a CRD of the Prometheus Operator, without its schema."""
    plural, schema = f"{kind.lower()}s", {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    return {
        "metadata": {"name": f"{plural}.monitoring.coreos.com"},
        "spec": {
            "group": "monitoring.coreos.com",
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}],
        },
    }


@pytest.fixture(scope="module")
def monitored(module_sandbox: Sandbox, kube: Kube) -> Iterator[Monitored]:
    TlsSecret(module_sandbox, kube, module_sandbox.folder)
    stack = module_sandbox.stack()
    stack.configure(SPECS)
    without_crds = stack.run("preview", expect=None)
    installed = [kube.request("POST", CRDS, crd(kind)) for kind in ("PodMonitor", "PrometheusRule")]
    try:
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
        Client(kube, stack.namespace, {"secretName": "orders-auth"}, name="prometheus")
        scraper = Scraper(kube, stack.namespace, "prometheus")
        with run_prometheus(kube, stack.namespace, scraper, module_sandbox.folder / "prometheus") as prometheus:
            yield Monitored(kube, stack, without_crds, scraper, prometheus)
    finally:
        for definition in installed:
            kube.request("DELETE", f"{CRDS}/{definition['metadata']['name']}")


def test_preview_warns_of_the_missing_crd(monitored: Monitored) -> None:
    result = monitored.without_crds
    assert result.code == 0, result.output
    assert all(fact in result.output for fact in ("monitoring.podMonitor", "Prometheus Operator")), result.output
    result.assert_no_own_traceback()


def test_objects_have_the_extra_labels(monitored: Monitored) -> None:
    kube, namespace = monitored.kube, monitored.stack.namespace
    dashboards = kube.items("configmaps", namespace, "grafana_dashboard=1")
    custom = [item for plural in ("podmonitors", "prometheusrules") for item in custom_objects(kube, namespace, plural)]
    assert [item["metadata"]["labels"]["release"] for item in (*dashboards, *custom)] == ["stack"] * 7
    assert len({json.loads(text)["uid"] for item in dashboards for text in item["data"].values()}) == 2


def test_every_metric_of_the_alerts_and_the_dashboard_exists(monitored: Monitored) -> None:
    prometheus, namespace = monitored.prometheus, monitored.stack.namespace
    monitored.await_total("up", 2 * SERVERS + SENTINELS)
    monitored.await_total("redis_up", SERVERS + SENTINELS)
    monitored.await_total('valkey_agent_instance_phase{phase="Ready"}', SERVERS)
    monitored.await_total("count(valkey_agent_reconciles_total{outcome='failed'})", SERVERS)
    rules = [rule for group in prometheus.api("rules")["groups"] for rule in group["rules"]]
    assert [rule["name"] for rule in rules if rule["health"] == "err"] == []
    queries = [query for instance in SPECS for query in dashboard_queries(namespace, instance)]
    names = {name for query in (*queries, *(rule["query"] for rule in rules)) for name in metric_names(query)}
    # Only a standby has these. tests/agent/test_standby.py scrapes them.
    of_source = {f"valkey_agent_source_{name}" for name in ("link_up", "lag_bytes", "lag_seconds")}
    of_source |= {f"valkey_agent_follow_{name}" for name in ("link_up", "lag_seconds")}  # Or an instance that moves in.
    assert names - set(prometheus.api("label/__name__/values")) == of_source

    # A panel may be empty for one topology, or while nothing happens.
    empty = {
        frozenset(metric_names(first))
        for first, second in zip(*(dashboard_queries(namespace, instance) for instance in SPECS), strict=True)
        if not prometheus.query(first) and not prometheus.query(second)
    }
    rare = (
        "redis_keyspace_",
        "valkey_agent_failover_duration_",
        "valkey_agent_follow_",
        "valkey_agent_instance_condition",
        "valkey_agent_last_backup_",
        "valkey_agent_source_",
    )
    assert [names for names in empty if not all(name.startswith(rare) for name in names)] == []
    assert prometheus.query("redis_exporter_last_scrape_ping_time_seconds"), "exporter.args reach the exporter"


def test_healthy_instances_raise_no_alert(monitored: Monitored) -> None:
    eventually("no alert is pending", lambda: not monitored.prometheus.alerts(), timeout_s=45)


def test_only_scrapers_reach_the_metrics_ports_and_nothing_else(monitored: Monitored) -> None:
    kube, namespace, pods = monitored.kube, monitored.stack.namespace, monitored.pods()
    other = Client(kube, namespace, {"secretName": "orders-auth"}, name="other")
    server, sentinel = (pods[name]["status"]["podIP"] for name in ("orders-s0-0", "orders-sentinel-0"))
    assert other.connects(server, 6379)
    assert not any(
        other.connects(*to) for to in ((server, EXPORTER_PORT), (server, AGENT_PORT), (sentinel, EXPORTER_PORT))
    )
    with pytest.raises(OSError, match=r"refused|timed out"):
        monitored.scraper.get(server, 9379, "/alive")
    # This endpoint would send the exporter's password to any target.
    with pytest.raises(OSError, match="404"):
        monitored.scraper.get(server, EXPORTER_PORT, "/scrape?target=127.0.0.1:1")


def test_crashing_exporter_makes_its_pod_unready_but_causes_no_failover(monitored: Monitored) -> None:
    (name,) = monitored.pods("app.kubernetes.io/instance=orders,valkeyctl/role=primary")
    # The creation of the cluster includes a switchover if one of its Pods started late.
    promotions = monitored.total(PROMOTIONS)

    def crash_until_backoff() -> bool:
        pod = monitored.pods()[name]
        if any(
            one["state"].get("waiting", {}).get("reason") == "CrashLoopBackOff"
            for one in pod["status"]["containerStatuses"]
        ):
            return {"type": "Ready", "status": "False"}.items() <= next(
                one for one in pod["status"]["conditions"] if one["type"] == "Ready"
            ).items()
        if pid := direct.pids_by_pod("/redis_exporter").get(pod["metadata"]["uid"]):
            os.kill(pid, signal.SIGKILL)
        return False

    eventually("the exporter is in CrashLoopBackOff", crash_until_backoff, timeout_s=TIMEOUT_S)
    routed = monitored.kube.get("endpointslices", monitored.stack.namespace, "orders-rw") or {}
    assert [(one["targetRef"]["name"], one["conditions"]["ready"]) for one in routed["endpoints"]] == [(name, True)]
    monitored.await_total(f'redis_up{{pod="{name}"}}', 1)
    assert monitored.total(f'valkey_agent_role{{pod="{name}", role="primary"}}') == 1
    assert monitored.total(PROMOTIONS) == promotions
