"""A healthy local cluster: nodes, unused addresses, authorization, and the idempotence of `local up`."""

import subprocess
import sys
import time
from pathlib import Path

import yaml

from tests.e2e.harness import direct
from tests.e2e.harness.environment import environment
from tests.e2e.harness.kube import Kube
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


def test_service_without_endpoints_refuses_connections(kube: Kube, namespace: Namespace) -> None:
    manifest = {"metadata": {"name": "empty"}, "spec": {"ports": [{"port": 6379}]}}
    address = kube.create("services", namespace.name, manifest)["spec"]["clusterIP"]
    namespace.server("client")
    namespace.ready("client")
    for _ in range(3):  # Until kube-router has the rules for a new Pod, kube-proxy refuses the connection by itself.
        assert "Connection refused" in namespace.reply("client", address)
        time.sleep(1)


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
