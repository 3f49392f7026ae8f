"""Cluster health checks. Each check queries the live component."""

import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .api import Api, ApiError
from .cluster import Cluster, Record
from .layout import CLUSTER_DOMAIN, Node, Subnets
from .machine import Machine

_ZONE, _HOSTNAME = "topology.kubernetes.io/zone", "kubernetes.io/hostname"
_PROBE = Path(__file__).with_name("dns_probe.py")
_PROBE_TIMEOUT_S = 15


@dataclass(frozen=True)
class Problem:
    """A failed health check.

    Attributes:
        message: The description, for display only.
        component: A machine name, or "API server".
        service_unreachable: Whether the node cannot reach a Service, which points to its kube-proxy.
    """

    message: str
    component: str
    service_unreachable: bool = False

    def __str__(self) -> str:
        return f"{self.component}: {self.message}"


def check(cluster: Cluster, record: Record, only: Node | None = None) -> list[Problem]:
    """Run all checks in parallel and return the problems found. Takes a few hundred milliseconds.

    If `only` is given, the other nodes are skipped. The control plane is always checked.
    """
    api = cluster.api(record)
    nodes = cluster.layout.nodes if only is None else (only,)
    machines = (cluster.control_plane, *(cluster.node_machine(node) for node in nodes))
    checks: list[Callable[[], list[Problem]]] = [
        lambda: [problem for machine in machines for problem in _check_services(machine)],
        lambda: _check_api_server(api),
        lambda: _check_nodes(nodes, api),
        *(_kubelet_check(node, api) for node in nodes),
        *(_dns_check(cluster.node_machine(node), node.subnets) for node in nodes),
    ]
    with ThreadPoolExecutor(len(checks)) as pool:
        results = [pool.submit(run) for run in checks]
        return [problem for result in results for problem in result.result()]


def wait(
    cluster: Cluster,
    record: Record,
    *,
    timeout_s: float,
    only: Node | None = None,
    on_problems: Callable[[list[Problem]], None] = lambda _: None,
) -> list[Problem]:
    """Poll until the cluster is healthy or `timeout_s` seconds have passed. Return the problems that remain.

    `on_problems` is called after each failed poll before the deadline.
    """
    deadline = time.monotonic() + timeout_s
    while True:
        problems = check(cluster, record, only)
        if not problems or time.monotonic() > deadline:
            return problems
        on_problems(problems)
        time.sleep(0.2)


def _check_services(machine: Machine) -> list[Problem]:
    if machine.pid() is None:
        return [Problem("is not running", machine.name)]
    services: dict[str, Any] = machine.status().get("services", {})
    stopped = [Problem(f"{name} is stopped", machine.name) for name, on in machine.enabled().items() if not on]
    down = {name: state["last_exit"] for name, state in services.items() if state["pid"] is None}
    return stopped + [Problem(_describe_down_service(machine, name, code), machine.name) for name, code in down.items()]


def _describe_down_service(machine: Machine, name: str, code: int | None) -> str:
    if code is None:
        return f"{name} is waiting for its dependencies"
    log = machine.log / f"{name}.log"
    lines = log.read_text(errors="replace").splitlines() if log.exists() else []
    return f"{name} exited with code {code}: {lines[-1][:200] if lines else 'no output'} (log: {log})"


def _check_api_server(api: Api) -> list[Problem]:
    try:
        response = api.get("/readyz")
    except ApiError as error:
        return [Problem(str(error), "API server")]
    return [] if response == "ok" else [Problem(f"is not ready: {response}", "API server")]


def _check_nodes(nodes: tuple[Node, ...], api: Api) -> list[Problem]:
    try:
        items: list[dict[str, Any]] = api.get("/api/v1/nodes")["items"]
    except ApiError:
        return []  # The API server check reports this.
    registered = {item["metadata"]["name"]: item for item in items}
    return [
        problem
        for node in nodes
        for problem in (
            [Problem("is not registered", node.name)]
            if node.name not in registered
            else node_problems(node, registered[node.name])
        )
    ]


def node_problems(node: Node, item: dict[str, Any]) -> list[Problem]:
    """Return the problems shown by a Node object: missing labels, not Ready, or a node condition taint."""
    labels: dict[str, str] = item["metadata"].get("labels", {})
    problems: list[Problem] = []
    if labels.get(_ZONE) != node.zone or labels.get(_HOSTNAME) != node.name:
        problems.append(Problem(f"is missing the labels {_ZONE}={node.zone}, {_HOSTNAME}={node.name}", node.name))
    ready = next((c for c in item["status"].get("conditions", []) if c["type"] == "Ready"), None)
    if ready is None or ready["status"] != "True":
        problems.append(Problem(f"is not Ready: {ready['message'] if ready else 'no status yet'}", node.name))
    # A node that just recovered keeps its taints for a moment, and Pods cannot be scheduled on it yet.
    if taints := [
        taint["key"] for taint in item["spec"].get("taints", []) if taint["key"].startswith("node.kubernetes.io/")
    ]:
        problems.append(Problem(f"has the taint {', '.join(taints)}", node.name))
    return problems


def _kubelet_check(node: Node, api: Api) -> Callable[[], list[Problem]]:
    """Return a check of the kubelet's /healthz through the API server proxy. The Node status alone may be stale."""

    def run() -> list[Problem]:
        try:
            response = api.get(f"/api/v1/nodes/{node.name}/proxy/healthz")
        except ApiError as error:
            return [Problem(f"kubelet is unreachable: {error}", node.name)]
        return [] if response == "ok" else [Problem(f"kubelet is unhealthy: {response}", node.name)]

    return run


def _dns_check(machine: Machine, subnets: Subnets) -> Callable[[], list[Problem]]:
    """Return a check that resolves a name from the node through the DNS Service.

    This exercises kube-proxy, the routes and CoreDNS.
    """

    def run() -> list[Problem]:
        pid = machine.pid()
        if pid is None:
            return []
        server = str(subnets.dns_service)
        name = f"kubernetes.default.svc.{CLUSTER_DOMAIN}"
        argv = ["nsenter", f"--net=/proc/{pid}/ns/net", sys.executable, "-I", "-S", str(_PROBE), server, name]
        try:
            result = subprocess.run(argv, capture_output=True, text=True, check=False, timeout=_PROBE_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            # The node is slow or just went down. Report a problem so that the caller keeps waiting.
            cause = f"no reply within {_PROBE_TIMEOUT_S} s"
        else:
            if result.stdout.strip() == str(subnets.api_service):
                return []
            cause = (result.stdout + result.stderr).strip()
        return [Problem(f"cannot resolve {name} via {server}: {cause}", machine.name, service_unreachable=True)]

    return run
