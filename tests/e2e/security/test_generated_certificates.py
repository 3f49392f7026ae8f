"""Generated certificates: login by certificate, a separate CA for clients, and a rotation while clients write."""

import base64
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.e2e.harness import direct, probe, replication, replication_probe
from tests.e2e.harness.certificates import served_certificates
from tests.e2e.harness.client import new_connections
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.leaks import leaks
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.support.certificates import Authority
from tests.support.logins import NOBODY, REJECTED, ask_user, whoami, wrap
from valkeyctl.kube.labels import bus_port

WEB = "spiffe://example.org/ns/shop/sa/web"
ALLOWED = {"commands": {"allow": ["acl|whoami", "@read"]}, "keys": {"readOnly": ["*"]}}
RELOAD_TIMEOUT_S = 120


class Instance:
    """The Secrets and Pods of a namespace, as a client sees them."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.kube, self.namespace = sandbox.kube, sandbox.namespace

    def secret(self, name: str) -> dict[str, str]:
        found = self.kube.get("secrets", self.namespace, name) or {}
        return {key: base64.b64decode(value).decode() for key, value in found.get("data", {}).items()}

    def connect(self, pod: str, process_type: direct.ProcessType = direct.SERVER) -> socket.socket:
        found = self.kube.get("pods", self.namespace, pod)
        assert found is not None
        pid = direct.processes(process_type)[found["metadata"]["uid"]]
        with ThreadPoolExecutor(1, initializer=direct.enter_network_of, initargs=(pid,)) as thread:
            return thread.submit(socket.create_connection, ("127.0.0.1", process_type.port), direct.TIMEOUT_S).result()

    def user(self, pod: str, files: dict[str, str], host: str = "") -> str:
        return whoami(self.connect(pod), files, host or files["host"])

    def refresh_mounts(self, *pods: str) -> None:
        """Spare the test the kubelet's periodic update, which any change of a Pod brings forward."""
        for pod in pods:
            version = (self.kube.get("pods", self.namespace, pod) or {})["metadata"]["resourceVersion"]
            self.kube.patch("pods", self.namespace, pod, {"metadata": {"annotations": {"refreshed": version}}})

    def containers(self) -> dict[str, list[str]]:
        pods = self.kube.items("pods", self.namespace, "app.kubernetes.io/part-of=valkey")
        return {pod["metadata"]["uid"]: [c["containerID"] for c in pod["status"]["containerStatuses"]] for pod in pods}


def test_clients_log_in_by_certificate_and_reach_no_bus(sandbox: Sandbox, kube: Kube, tmp_path: Path) -> None:
    namespace, instance, pod = sandbox.namespace, Instance(sandbox), "sessions-s0-0"
    spire, successor = Authority(tmp_path / "spire"), Authority(tmp_path / "successor")
    kube.create_namespace(namespace)
    kube.create("configmaps", namespace, {"metadata": {"name": "spire"}, "data": {"ca.crt": spire.pem}})
    client_auth = {"mode": "required", "certificateUser": "URI", "ca": [{"configMapName": "spire"}]}
    tls: dict[str, Any] = {"certificate": {"generate": True}, "clientAuth": client_auth}
    users = [{"name": WEB, "certificate": True, "connectionSecret": {}, **ALLOWED}]
    stack = sandbox.stack(config=tiny(networking={"tls": tls}, users=users, exporter={}))
    assert "cannot test whether the network plugin" not in stack.up().output
    probe.assert_ready(kube, namespace, "sessions", shards=1)
    assert "Ready" in stack.valkeyctl("status", "sessions", "-n", namespace)
    containers = instance.containers()

    web = instance.secret("sessions-connection-spiffe-example-org-ns-shop-sa-web")
    default = instance.secret("sessions-connection")
    assert not {"username", "password"} & web.keys()
    assert (instance.user(pod, web), instance.user(pod, default)) == (WEB, NOBODY)

    def signed(authority: Authority, uri: str) -> dict[str, str]:
        return {**web, **authority.secret("workload", uri=uri), "ca.crt": web["ca.crt"]}

    assert instance.user(pod, signed(spire, WEB)) == WEB
    assert instance.user(pod, signed(spire, "_admin")) == REJECTED
    assert instance.user(pod, signed(successor, WEB)) == REJECTED

    client = sandbox.client(stack, tls="sessions-connection", present_certificate=True)
    assert client.write("sessions", 10) == list(range(10))
    address = (kube.get("pods", namespace, pod) or {})["status"]["podIP"]
    assert client.connects(address, 6379)
    assert not client.connects(address, bus_port("sessions", namespace))
    client.remove()

    agent = f"system:serviceaccount:{namespace}:sessions-agent"
    assert (
        kube.kubectl(namespace, "auth", "can-i", "get", "secret/sessions-generated-tls", "--as", agent).strip() == "yes"
    )
    assert "sessions-generated-ca" not in str([kube.items(kind, namespace) for kind in ("roles", "pods")])

    kube.patch("configmaps", namespace, "spire", {"data": {"ca.crt": successor.pem}})
    instance.refresh_mounts(pod)
    renewed = signed(successor, WEB)
    eventually("the new CA is trusted", lambda: instance.user(pod, renewed) == WEB, timeout_s=RELOAD_TIMEOUT_S)
    assert instance.user(pod, signed(spire, WEB)) == REJECTED

    with wrap(instance.connect(pod), web, web["host"]) as open_connection:
        tls["certificate"] = {"generate": True, "dnsNames": ["sessions.example.com"]}
        stack.merge("sessions", users=None, networking={"tls": tls})
        stack.up()
        assert ask_user(open_connection) == REJECTED
    assert instance.user(pod, web, "sessions.example.com") == NOBODY

    keys = [instance.secret("sessions-generated-ca")["ca.key"], instance.secret("sessions-generated-tls")["tls.key"]]
    assert leaks(kube, stack, namespace, [key.splitlines()[2] for key in (*keys, web["tls.key"])]) == []

    kube.delete("secrets", namespace, "sessions-generated-tls")
    stack.up()
    assert instance.user(pod, instance.secret("sessions-connection"), "sessions.example.com") == NOBODY
    assert instance.containers() == containers
    stack.run("preview", "--expect-no-changes")
    stack.destroy()
    assert kube.items("secrets", namespace) == []


def test_killed_rotation_of_a_shared_ca_resumes_while_clients_write(sandbox: Sandbox, kube: Kube) -> None:
    namespace, instance, pod = sandbox.namespace, Instance(sandbox), "orders-s0-0"

    def orders(**generate: Any) -> dict[str, Any]:
        tls = {"certificate": {"generate": generate}, "clientAuth": {"mode": "required", "certificateUser": "CN"}}
        users = [{"name": "app", "certificate": True, "connectionSecret": {}, **ALLOWED}]
        networking = {"tls": tls, "access": {"type": "LoadBalancer"}}
        return replication.small(replication.FAILOVER, replicas=1, networking=networking, users=users)

    shared = {"sentinel": {"reference": {"name": "orders"}}, "networking": {"tls": {"certificate": {"generate": True}}}}
    stack = sandbox.stack()
    stack.configure({"orders": orders(), "carts": replication.small(replication.FAILOVER, replicas=1, **shared)})
    stack.up()
    old = instance.secret("orders-connection-app")
    balancer = stack.outputs()["orders"]["endpoints"]["external"]["rw"]["host"]
    assert instance.user(pod, old, balancer) == "app"
    assert whoami(instance.connect("orders-sentinel-0", direct.SENTINEL), old, "orders-sentinel") == NOBODY
    assert instance.secret("carts-connection")["ca.crt"] == old["ca.crt"]
    containers, presented = instance.containers(), served_certificates(kube, namespace)

    client = sandbox.client(stack, "orders", tls="orders-connection", present_certificate=True)
    host = new_connections("orders-rw")
    stack.change("orders", orders(rotateCa="first", overlapSeconds=10))
    with client.writing(host, every_ms=100, max_gap_ms=None) as record:
        running = stack.start("up", "--yes", "--skip-preview")
        eventually(
            "the applications have both CAs",
            lambda: instance.secret("orders-connection")["ca.crt"].count("BEGIN") == 2,
            timeout_s=RELOAD_TIMEOUT_S,
        )
        running.kill_all()
        stack.cancel()
        new = instance.secret("orders-connection-app")
        assert (instance.user(pod, old), instance.user(pod, new)) == ("app", "app")
        client_ca = instance.secret("orders-generated-ca")["ca.crt"]
        instance.refresh_mounts(client.name)
        stack.up()
    assert record.errors == {}
    assert client.lost(host, record.acknowledged) == []

    new = instance.secret("orders-connection-app")
    assert new["ca.crt"] == instance.secret("carts-connection")["ca.crt"] == client_ca
    assert (instance.user(pod, old), instance.user(pod, new, balancer)) == (REJECTED, "app")
    # An application that has read `ca.crt` only at its start still accepts the servers.
    assert instance.user("carts-s0-0", {"ca.crt": old["ca.crt"]}, "carts-rw") == NOBODY
    assert not set(presented.values()) & set(served_certificates(kube, namespace).values())
    assert instance.containers() == containers
    replication_probe.eventually_ready(kube, namespace, "orders", 1, 3)


def test_each_key_is_added_to_a_running_instance_and_reverted(sandbox: Sandbox, kube: Kube, tmp_path: Path) -> None:
    namespace, instance, pod = sandbox.namespace, Instance(sandbox), "sessions-s0-0"
    spire = Authority(tmp_path)
    kube.create_namespace(namespace)
    kube.create("secrets", namespace, {"metadata": {"name": "spire"}, "stringData": {"ca.crt": spire.pem}})
    stack = sandbox.stack(config=replication.small(replication.FAILOVER, replicas=1, persistence={"size": "64Mi"}))
    stack.up()
    primary = replication_probe.assert_ready(kube, namespace, "sessions", 1, 3).primary
    probe.command(kube, namespace, primary.pod, "SET kept value")

    client_auth = {"mode": "required", "certificateUser": "URI", "ca": [{"secretName": "spire"}]}
    tls = {"certificate": {"generate": True}, "clientAuth": client_auth}
    users = [{"name": WEB, "certificate": True, **ALLOWED}]
    stack.merge("sessions", networking={"tls": tls}, users=users, allowDowntime=True)
    stack.up()
    default = instance.secret("sessions-connection")
    web = {**default, **spire.secret("web", uri=WEB), "ca.crt": default["ca.crt"]}
    assert instance.user(pod, web) == WEB
    assert whoami(instance.connect("sessions-sentinel-0", direct.SENTINEL), web, "sessions-sentinel") == NOBODY

    stack.merge("sessions", networking={"tls": {"certificate": {"generate": True}}}, users=None, allowDowntime=None)
    stack.up()
    assert instance.user(pod, web) == NOBODY
    assert "tls.key" not in instance.secret("sessions-connection")

    stack.merge("sessions", networking=None, allowDowntime=True)
    stack.up()
    assert instance.secret("sessions-generated-ca") == instance.secret("sessions-generated-tls") == {}
    primary = replication_probe.eventually_ready(kube, namespace, "sessions", 1, 3).primary
    assert probe.command(kube, namespace, primary.pod, "GET kept").strip() == "value"
