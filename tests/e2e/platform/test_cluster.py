"""A healthy local cluster: nodes, DNS, Services, authorization, and the idempotence of `local up`."""

import subprocess
import sys
from pathlib import Path

import yaml

from tests.e2e.harness import direct
from tests.e2e.harness.environment import environment
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.platform.platform import Namespace, local


def test_three_nodes_are_ready_in_three_zones(kube: Kube) -> None:
    nodes = {item["metadata"]["name"]: item for item in kube.request("GET", "/api/v1/nodes")["items"]}
    assert set(nodes) == {"node1", "node2", "node3"}
    for name, item in nodes.items():
        labels = item["metadata"]["labels"]
        assert labels["kubernetes.io/hostname"] == name
        assert labels["topology.kubernetes.io/zone"] == f"zone{name[-1]}"
        assert {each["type"]: each["status"] for each in item["status"]["conditions"]}["Ready"] == "True"
        minor = int(item["status"]["nodeInfo"]["kubeletVersion"].split(".")[1])
        assert minor >= 34


def test_up_is_idempotent(kube: Kube) -> None:
    before = [item["metadata"]["uid"] for item in kube.request("GET", "/api/v1/nodes")["items"]]
    result = local("up")
    assert result.code == 0, result.err
    assert "repairing" not in result.err
    assert "recreating" not in result.err
    assert before == [item["metadata"]["uid"] for item in kube.request("GET", "/api/v1/nodes")["items"]]
    assert local("status").code == 0
    # The bound allows for a busy machine.
    assert result.seconds < 10


def test_pods_reach_each_other_by_dns_name_and_service(kube: Kube, namespace: Namespace) -> None:
    for number in (1, 2, 3):
        namespace.server(
            f"on{number}", nodeName=f"node{number}", hostname=f"on{number}", subdomain="peers", labels={"set": "x"}
        )
    ports = [{"name": "valkey", "port": 6379}]
    headless = {"clusterIP": "None", "publishNotReadyAddresses": True, "selector": {"set": "x"}, "ports": ports}
    kube.create("services", namespace.name, {"metadata": {"name": "peers"}, "spec": headless})
    kube.create(
        "services", namespace.name, {"metadata": {"name": "any"}, "spec": {"selector": {"set": "x"}, "ports": ports}}
    )
    for number in (1, 2, 3):
        namespace.ready(f"on{number}")
    for source in (1, 2, 3):
        for target in (1, 2, 3):
            name = f"on{target}.peers.{namespace.name}.svc"
            _await_pong(namespace, f"on{source}", name)
            _await_pong(namespace, f"on{source}", f"{name}.cluster.local")
        # Repeat, so that the Service is likely to route the Pod to itself too (hairpin traffic).
        for _ in range(6):
            _await_pong(namespace, f"on{source}", f"any.{namespace.name}.svc")


def _await_pong(namespace: Namespace, pod: str, host: str) -> None:
    eventually(f"{pod} reaches {host}", lambda: namespace.reply(pod, host) == "PONG", timeout_s=15)


def test_headless_service_resolves_to_all_pod_ips(kube: Kube, namespace: Namespace) -> None:
    for number in (1, 2, 3):
        namespace.server(f"on{number}", nodeName=f"node{number}", labels={"set": "x"})
    spec = {"clusterIP": "None", "selector": {"set": "x"}, "ports": [{"name": "valkey", "port": 6379}]}
    kube.create("services", namespace.name, {"metadata": {"name": "peers"}, "spec": spec})
    addresses = {namespace.address(f"on{number}") for number in (1, 2, 3)}

    def resolves_to_all_pods() -> bool:
        result = kube.execute(namespace.name, "on1", ["getent", "ahostsv4", f"peers.{namespace.name}.svc"])
        return {line.split()[0] for line in result.out.splitlines()} == addresses

    eventually("DNS returns all three Pod IPs", resolves_to_all_pods, timeout_s=20)


_CONNECT = """
import errno, select, socket, sys, time
with socket.socket() as client, select.epoll() as poller:
    client.setblocking(False)
    client.connect_ex((sys.argv[1], 6379))
    poller.register(client, select.EPOLLOUT)
    started, wakeups = time.monotonic(), 0
    while (code := client.connect_ex((sys.argv[1], 6379))) in (errno.EALREADY, errno.EINPROGRESS):
        assert poller.poll(5), "connect timed out"
        wakeups += 1
    print(errno.errorcode[code], wakeups, time.monotonic() - started)
"""


def test_connect_to_unused_pod_ip_fails_fast(namespace: Namespace) -> None:
    """The connect must fail after few epoll wakeups, because repeated wakeups make Sentinels spin."""
    namespace.server("on1", nodeName="node1")
    pod = namespace.ready("on1")
    network, _, _ = pod["status"]["podIP"].rpartition(".")[0].rpartition(".")
    pid = str(direct.processes(direct.SERVER)[pod["metadata"]["uid"]])
    for node in (1, 2, 3):
        unused_ip = f"{network}.{node}.250"
        command = ["nsenter", "-t", pid, "-n", sys.executable, "-c", _CONNECT, unused_ip]
        error, wakeups, seconds = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
        assert error == "EHOSTUNREACH"
        assert int(wakeups) < 5
        assert float(seconds) < 1


def test_default_service_account_cannot_read_secrets(kube: Kube, namespace: Namespace) -> None:
    review = {
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SubjectAccessReview",
        "spec": {
            "user": f"system:serviceaccount:{namespace.name}:default",
            "resourceAttributes": {"namespace": namespace.name, "verb": "get", "resource": "secrets"},
        },
    }
    response = kube.request("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", review)
    assert response["status"]["allowed"] is False


def test_kubelet_cannot_modify_another_node(kube: Kube) -> None:
    folder = Path(kube.kubeconfig).parent / "machines" / "node1" / "etc"
    admin_config = yaml.safe_load(Path(kube.kubeconfig).read_text())
    kubelet = ["kubectl", "--kubeconfig", str(folder / "kubelet.kubeconfig")]
    # The server address in the kubelet's kubeconfig is reachable only from the nodes.
    kubelet += ["--server", admin_config["clusters"][0]["cluster"]["server"]]
    outcomes = {
        node: subprocess.run(
            [*kubelet, "annotate", "--overwrite", "node", node, "tried=yes"],
            capture_output=True,
            text=True,
            check=False,
            env=environment(),
        )
        for node in ("node1", "node2")
    }
    assert outcomes["node1"].returncode == 0, outcomes["node1"].stderr
    assert outcomes["node2"].returncode != 0
    assert "Forbidden" in outcomes["node2"].stderr
