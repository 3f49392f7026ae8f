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


def test_a_second_up_changes_nothing(kube: Kube) -> None:
    before = [item["metadata"]["uid"] for item in kube.request("GET", "/api/v1/nodes")["items"]]
    result = local("up")
    assert result.code == 0, result.err
    assert "repairing" not in result.err
    assert "recreating" not in result.err
    assert before == [item["metadata"]["uid"] for item in kube.request("GET", "/api/v1/nodes")["items"]]
    assert local("status").code == 0
    # The bound allows for a busy machine.
    assert result.seconds < 10


def test_a_pod_finds_others_by_name_and_through_a_service(kube: Kube, namespace: Namespace) -> None:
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
    for near in (1, 2, 3):
        for far in (1, 2, 3):
            name = f"on{far}.peers.{namespace.name}.svc"
            _await_pong(namespace, f"on{near}", name)
            _await_pong(namespace, f"on{near}", f"{name}.cluster.local")
        # Repeat, so that the Service is likely to route the Pod to itself too (hairpin traffic).
        for _ in range(6):
            _await_pong(namespace, f"on{near}", f"any.{namespace.name}.svc")


def _await_pong(namespace: Namespace, pod: str, host: str) -> None:
    eventually(f"{pod} reaches {host}", lambda: namespace.reply(pod, host) == "PONG", timeout_s=15)


def test_a_headless_name_lists_every_address(kube: Kube, namespace: Namespace) -> None:
    for number in (1, 2, 3):
        namespace.server(f"on{number}", nodeName=f"node{number}", labels={"set": "x"})
    spec = {"clusterIP": "None", "selector": {"set": "x"}, "ports": [{"name": "valkey", "port": 6379}]}
    kube.create("services", namespace.name, {"metadata": {"name": "peers"}, "spec": spec})
    addresses = {namespace.address(f"on{number}") for number in (1, 2, 3)}

    def found() -> bool:
        shown = kube.execute(namespace.name, "on1", ["getent", "ahostsv4", f"peers.{namespace.name}.svc"])
        return {line.split()[0] for line in shown.out.splitlines()} == addresses

    eventually("the name has all three addresses", found, timeout_s=20)


_CONNECT = """
import errno, select, socket, sys, time
with socket.socket() as client, select.epoll() as news:
    client.setblocking(False)
    client.connect_ex((sys.argv[1], 6379))
    news.register(client, select.EPOLLOUT)
    began, told = time.monotonic(), 0
    while (code := client.connect_ex((sys.argv[1], 6379))) in (errno.EALREADY, errno.EINPROGRESS):
        assert news.poll(5), "silence"
        told += 1
    print(errno.errorcode[code], told, time.monotonic() - began)
"""


def test_who_looks_for_a_pod_that_is_gone_is_told_so_once_and_soon(namespace: Namespace) -> None:
    """Check that a connect to an unused Pod IP fails once and fast. Repeated epoll wakeups make Sentinels spin."""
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


def test_an_account_without_rights_gets_nothing(kube: Kube, namespace: Namespace) -> None:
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


def test_a_node_has_no_rights_on_another(kube: Kube) -> None:
    folder = Path(kube.kubeconfig).parent / "machines" / "node1" / "etc"
    user = yaml.safe_load(Path(kube.kubeconfig).read_text())
    kubelet = ["kubectl", "--kubeconfig", str(folder / "kubelet.kubeconfig")]
    # The server address in the kubelet's kubeconfig is reachable only from the nodes.
    kubelet += ["--server", user["clusters"][0]["cluster"]["server"]]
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
