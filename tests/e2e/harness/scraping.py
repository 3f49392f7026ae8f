"""Scrapes from inside the Pod network, and a real Prometheus that runs there.

Both use the network namespace of a client Pod, so NetworkPolicies apply to them as to any other Pod.
"""

import json
import re
import subprocess
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from dev.local.toolchain import prometheus
from tests.e2e.harness import direct
from tests.e2e.harness.kube import Kube, Object, eventually
from tests.support.metrics import Scrape, http_get

EXPORTER_PORT, AGENT_PORT = 9121, 9380
SCRAPE_INTERVAL = "5s"
TIMEOUT_S = 120


class Scraper:
    """An HTTP client in the network namespace of a Pod that `Client` created."""

    def __init__(self, kube: Kube, namespace: str, client_pod: str) -> None:
        pod = kube.get("pods", namespace, client_pod)
        assert pod is not None
        self.pid = eventually(
            "the client Pod has started", lambda: direct.pids_by_pod("sleep").get(pod["metadata"]["uid"]), timeout_s=60
        )

    def get(self, address: str, port: int, path: str) -> str:
        """Return the body of a successful response. Raises OSError."""
        # `setns` changes the namespace of the calling thread, so use a throwaway thread.
        with ThreadPoolExecutor(1, initializer=direct.enter_network_of, initargs=(self.pid,)) as thread:
            return thread.submit(http_get, address, port, path).result()

    def scrape(self, pod: Object, port: int) -> Scrape:
        """Scrape a port of a Pod. Raises OSError."""
        return Scrape(self.get(pod["status"]["podIP"], port, "/metrics"))


class Prometheus:
    """A running Prometheus."""

    def __init__(self, scraper: Scraper) -> None:
        self._scraper = scraper

    def query(self, expression: str) -> list[Object]:
        """Evaluate an instant query, and return its series. Raises OSError, also if the query is invalid."""
        return self.api(f"query?{urlencode({'query': expression})}")["result"]

    def alerts(self) -> dict[tuple[str, str], Object]:
        """Return the pending and firing alerts by instance and name."""
        found = self.api("alerts")["alerts"]
        return {(one["labels"]["valkey_instance"], one["labels"]["alertname"]): one for one in found}

    def api(self, path: str) -> Any:
        return json.loads(self._scraper.get("127.0.0.1", 9090, f"/api/v1/{path}"))["data"]


@contextmanager
def run_prometheus(kube: Kube, namespace: str, scraper: Scraper, folder: Path) -> Generator[Prometheus]:
    """Run Prometheus with the namespace's PodMonitors and PrometheusRules, for the Pods that exist now.

    The local cluster has no Prometheus Operator, so this function translates the objects as the operator does.
    """
    folder.mkdir()
    groups = [group for rule in custom_objects(kube, namespace, "prometheusrules") for group in rule["spec"]["groups"]]
    (folder / "rules.yaml").write_text(json.dumps({"groups": groups}))
    config = {
        "global": {"scrape_interval": SCRAPE_INTERVAL, "evaluation_interval": SCRAPE_INTERVAL},
        "rule_files": ["rules.yaml"],
        "scrape_configs": list(_scrape_configs(kube, namespace)),
    }
    (folder / "prometheus.yml").write_text(json.dumps(config))
    command = ["nsenter", f"--target={scraper.pid}", "--net", prometheus.ensure()["prometheus"]]
    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data"]
    with (folder / "log").open("w") as log, subprocess.Popen([*command, *options], cwd=folder, stderr=log) as process:

        def is_ready() -> bool:
            assert process.poll() is None, (folder / "log").read_text()
            try:
                return bool(scraper.get("127.0.0.1", 9090, "/-/ready"))
            except OSError:
                return False

        try:
            eventually("Prometheus is ready", is_ready, timeout_s=TIMEOUT_S)
            yield Prometheus(scraper)
        finally:
            process.kill()


def custom_objects(kube: Kube, namespace: str, plural: str) -> list[Object]:
    """List objects of the Prometheus Operator's API group."""
    return kube.request("GET", f"/apis/monitoring.coreos.com/v1/namespaces/{namespace}/{plural}")["items"]


def _scrape_configs(kube: Kube, namespace: str) -> Iterator[Object]:
    for monitor in custom_objects(kube, namespace, "podmonitors"):
        selector = ",".join(f"{key}={value}" for key, value in monitor["spec"]["selector"]["matchLabels"].items())
        pods = kube.items("pods", namespace, selector)
        for endpoint in monitor["spec"]["podMetricsEndpoints"]:
            yield {
                "job_name": f"{monitor['metadata']['name']}/{endpoint['port']}",
                "metrics_path": endpoint["path"],
                "static_configs": [target for pod in pods for target in _targets(pod, endpoint["port"])],
                "relabel_configs": [
                    {"action": one["action"], "source_labels": one["sourceLabels"], "target_label": one["targetLabel"]}
                    for one in endpoint["relabelings"]
                ],
            }


def _targets(pod: Object, port_name: str) -> Iterator[Object]:
    """Yield the targets that Kubernetes service discovery finds for a named port, with the operator's labels."""
    metadata = pod["metadata"]
    labels = {
        "__meta_kubernetes_pod_label_" + re.sub(r"\W", "_", key): value for key, value in metadata["labels"].items()
    }
    for container in (*pod["spec"]["containers"], *pod["spec"]["initContainers"]):
        for port in container.get("ports", ()):
            if port["name"] == port_name:
                own = {"namespace": metadata["namespace"], "pod": metadata["name"], "container": container["name"]}
                yield {"targets": [f"{pod['status']['podIP']}:{port['containerPort']}"], "labels": labels | own}
