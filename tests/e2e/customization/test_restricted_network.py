"""A network with an egress proxy, and load balancers that are the only way in."""

from contextlib import closing
from http.client import HTTPConnection

from tests.e2e.harness import replication
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.outside import outside
from tests.e2e.harness.s3 import s3_server
from tests.e2e.harness.sandbox import Sandbox
from tests.support.specs import INTERNAL_BALANCER
from valkeyctl.operations.inputs.agent_image import AGENT_IMAGE

TIMEOUT_S = 180
#: An HTTP proxy that logs each CONNECT request.
PROXY = """
import select, signal, socket, socketserver, os
class Tunnel(socketserver.BaseRequestHandler):
    def handle(self):
        host, port = self.request.recv(4096).decode().split()[1].split(":")
        print(host, flush=True)
        ends = [self.request, socket.create_connection((host, port))]
        self.request.sendall(b"HTTP/1.1 200 OK\\r\\n\\r\\n")
        while data := (source := select.select(ends, [], [])[0][0]).recv(65536):
            ends[1 - ends.index(source)].sendall(data)
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
socketserver.ThreadingTCPServer(("127.0.0.1", 3128), Tunnel).serve_forever()
"""


def test_only_the_bucket_is_reached_through_the_proxy(sandbox: Sandbox, kube: Kube) -> None:
    stack, namespace = sandbox.stack(), sandbox.namespace
    kube.create_namespace(namespace)
    proxy = {
        "name": "proxy",
        "image": AGENT_IMAGE,
        "restartPolicy": "Always",
        "command": ["python", "-c", PROXY],
    }
    job = {"name": "job", "env": [{"name": "HTTPS_PROXY", "value": "http://127.0.0.1:3128"}]}
    with s3_server(sandbox) as s3:
        s3.grant(namespace)
        backup = {"schedule": "never", "destination": s3.destination(), "containers": [job], "initContainers": [proxy]}
        stack.configure({"cache": replication.small(replication.REPLICA, replicas=0, backup=backup)})
        stack.up()
        for name in ("backup", "verify"):
            kube.kubectl(namespace, "create", "job", name, f"--from=cronjob/cache-{name}")
            eventually(
                f"Job {name} succeeds",
                lambda name=name: (kube.get("jobs", namespace, name) or {})["status"].get("succeeded"),
                timeout_s=TIMEOUT_S,
            )
            pod = kube.items("pods", namespace, f"job-name={name}")[0]["metadata"]["name"]
            hosts = kube.text(f"{kube.path('pods', namespace, pod)}/log?container=proxy").split()
            assert s3.host in hosts
            assert (kube.get("services", "default", "kubernetes") or {})["spec"]["clusterIP"] not in hosts


def test_load_balancer_releases_node_ports_and_routes_locally(sandbox: Sandbox, kube: Kube) -> None:
    stack, namespace = sandbox.stack(), sandbox.namespace
    access = {"type": "NodePort", "privateNodes": True}
    spec = replication.small(replication.REPLICA, replicas=1, networking={"access": access})
    stack.configure({"cache": spec})
    stack.up()
    stack.merge("cache", networking={"access": {**INTERNAL_BALANCER, "externalTrafficPolicy": "Local"}})
    stack.up()
    assert not any("nodePort" in port for one in kube.items("services", namespace) for port in one["spec"]["ports"])
    stack.run("preview", "--expect-no-changes")

    health_port = (kube.get("services", namespace, "cache-rw") or {})["spec"]["healthCheckNodePort"]

    def await_healthy_node(pod: str) -> None:
        """Wait until kube-proxy on the Pod's node passes the health check of a load balancer for `-rw`."""
        node = (kube.get("pods", namespace, pod) or {})["status"]["hostIP"]

        def is_healthy() -> bool:
            with closing(HTTPConnection(node, health_port, timeout=5)) as connection:
                connection.request("GET", "/")
                return connection.getresponse().status == 200

        eventually(f"the node of {pod} gets the traffic", lambda: outside(is_healthy), timeout_s=TIMEOUT_S)

    await_healthy_node("cache-s0-0")
    kube.delete("pods", namespace, "cache-s0-0")
    await_healthy_node("cache-s0-1")
