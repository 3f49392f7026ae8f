"""`networking` on all topologies, in a namespace that denies all traffic except DNS. The tests run in order."""

from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from typing import Any

import pytest

from tests.e2e.harness import direct, replication
from tests.e2e.harness.cert_manager import cert_manager, create_ca_issuer, renew
from tests.e2e.harness.certificates import await_renewed, served_certificates
from tests.e2e.harness.client import Client, sentinels, service
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.journeys.steps import delete_pods

pytestmark = pytest.mark.xdist_group("networking")

DOMAIN = "cluster.local"
NAMES = ("sessions", "cache", "orders")
KEYS = list(range(50))
ALLOWED = {"key": "app", "operator": "In", "values": [f"{name}-client" for name in NAMES]}
#: Prints the reply to PING over TLS without a client certificate, or the type of the error.
PING = """
import socket, ssl, sys
try:
    context = ssl.create_default_context(cafile="/tls/ca.crt")
    connection = context.wrap_socket(socket.create_connection(sys.argv[1:], 5), server_hostname=sys.argv[1])
    connection.sendall(b"PING\\r\\n")
    print(connection.recv(100) or "closed")
except OSError as error:
    print(type(error).__name__)
"""


def specs(*, egress: bool = True, **more: Any) -> Any:
    def common(name: str) -> dict[str, Any]:
        client = {"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": f"{name}-client"}}}
        networking = {
            "tls": {"certificate": {"issuerRef": {"name": "test"}}, "clientAuth": "required"},
            "policy": {"clients": [client], "scrapers": [], "egress": egress},
            "clusterDomain": DOMAIN,
        }
        persistence = {"size": "64Mi", "reclaimPolicy": "Delete"}
        return {"replicas": 1, "persistence": persistence, "networking": networking, **more}

    return {
        "sessions": tiny(**common("sessions")),
        "cache": replication.small(replication.REPLICA, **common("cache")),
        "orders": replication.small(replication.FAILOVER, **common("orders")),
    }


def hosts(namespace: str) -> dict[str, str]:
    """Return the address through which each instance's client writes."""
    return {
        "sessions": f"sessions.{namespace}.svc.{DOMAIN}",
        "cache": service(f"cache-rw.{namespace}.svc.{DOMAIN}"),
        "orders": sentinels(f"orders-sentinel.{namespace}.svc.{DOMAIN}", f"{namespace}.orders"),
    }


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox, kube: Kube) -> Stack:
    kube.create_namespace(module_sandbox.namespace)
    dns = [{"ports": [{"port": 53, "protocol": protocol} for protocol in ("UDP", "TCP")]}]
    for name, spec in {
        "default-deny": {"podSelector": {}, "policyTypes": ["Ingress", "Egress"], "egress": dns},
        "test-clients": {"podSelector": {"matchExpressions": [ALLOWED]}, "policyTypes": ["Egress"], "egress": [{}]},
    }.items():
        kube.create("networkpolicies", module_sandbox.namespace, {"metadata": {"name": name}, "spec": spec})
    stack = module_sandbox.stack()
    stack.configure(specs(egress=False))
    return stack


@pytest.fixture(scope="module")
def controller(kube: Kube, stack: Stack) -> Iterator[None]:
    with cert_manager(kube, stack.namespace):
        yield


@pytest.fixture(scope="module")
def issuer(kube: Kube, stack: Stack, controller: None) -> None:
    create_ca_issuer(kube, stack.namespace, "test")


@pytest.fixture(scope="module")
def clients(module_sandbox: Sandbox, stack: Stack, issuer: None) -> dict[str, Client]:
    """The client of each instance, after the instances are Ready and it has written `KEYS`."""
    stack.configure(specs())
    stack.up()
    created = {
        name: replication.client_of(
            module_sandbox, stack, instance=name, name=f"{name}-client", tls=f"{name}-cert", present_certificate=True
        )
        for name in NAMES
    }
    for name, host in hosts(stack.namespace).items():
        assert created[name].write(host, len(KEYS)) == KEYS
    return created


def replies_without_certificate(kube: Kube, namespace: str) -> list[str]:
    targets = (*((name, name, 6379) for name in NAMES), ("orders", "orders-sentinel", 26379))
    return [
        kube.execute_with_retry(
            namespace,
            f"{name}-client",
            ["python", "-c", PING, f"{host}.{namespace}.svc", str(port)],
            container="client",
        ).out.strip()
        for name, host, port in targets
    ]


def test_preview_warns_of_the_missing_crd(stack: Stack) -> None:
    output = " ".join(stack.run("preview").output.split())
    assert "networking.tls.certificate.issuerRef" in output
    assert "cert-manager is not installed" in output


@pytest.mark.usefixtures("controller")
def test_update_reports_the_missing_issuer_and_starts_no_pod(stack: Stack, kube: Kube) -> None:
    stack.configure({"cache": specs(egress=False, timeoutSeconds=15)["cache"]})
    assert 'Referenced "Issuer" not found' in " ".join(stack.up(expect=-1).output.split())
    assert kube.items("statefulsets", stack.namespace) == []


@pytest.mark.usefixtures("issuer")
def test_update_reports_denied_egress_long_before_its_timeout(stack: Stack, kube: Kube) -> None:
    stack.configure(specs(egress=False))
    output = " ".join(stack.up("--continue-on-error", expect=-1).output.split())
    ended = datetime.now(UTC)
    assert "networking.policy.egress" in output
    for name in NAMES:
        status = kube.get("configmaps", stack.namespace, f"{name}-status") or {}
        assert "the agents cannot reach the Kubernetes API server" in str(status["data"])
    # An instance names its peers only if a second agent of it responds by then, which depends on the start of its Pods.
    assert "the Kubernetes API server or their peers" in output
    # The time limit starts when the last Pod runs, because the start of Pods does not depend on the update.
    # It still includes the start of all agents, which share two cores.
    started = max(
        datetime.fromisoformat(container["state"]["running"]["startedAt"])
        for pod in kube.items("pods", stack.namespace)
        for container in pod["status"]["containerStatuses"]
    )
    assert (ended - started).total_seconds() < 90


@pytest.mark.usefixtures("clients")
def test_servers_and_sentinels_require_a_client_certificate(stack: Stack, kube: Kube) -> None:
    replies = replies_without_certificate(kube, stack.namespace)
    assert set(replies) <= {"SSLError", "SSLEOFError", "ConnectionResetError", "closed"}
    # A Sentinel whose mounted certificate is unusable must not be restarted by its probe.
    script = "for i in 1 2 3 4 5 6 7 8 9 10; do VALKEY_TLS=/missing sh /etc/valkey/sentinel_probe.sh || exit; done"
    probe = kube.execute(stack.namespace, "orders-sentinel-0", ["sh", "-c", script], container="sentinel")
    assert probe.code == 0, probe.out


@pytest.mark.usefixtures("clients")
def test_announced_names_and_outputs_are_fully_qualified(stack: Stack, kube: Kube) -> None:
    announced = [str(output["endpoints"]) for output in stack.outputs().values() if isinstance(output, dict)]
    for pod, process, command in (
        ("sessions-s0-0", direct.SERVER, ("CLUSTER", "SLOTS")),
        ("cache-s0-0", direct.SERVER, ("INFO", "replication")),
        ("orders-sentinel-0", direct.SENTINEL, ("SENTINEL", "MASTER", f"{stack.namespace}.orders")),
        ("orders-sentinel-0", direct.SENTINEL, ("SENTINEL", "SENTINELS", f"{stack.namespace}.orders")),
    ):
        with direct.connect(kube.get("pods", stack.namespace, pod) or {}, process) as session:
            announced.append(session.execute(*command))
    for text in announced:
        assert text.count(".svc") == text.count(f".svc.{DOMAIN}") > 0, text


def test_renewal_reaches_every_pod_without_a_failed_write(stack: Stack, kube: Kube, clients: dict[str, Client]) -> None:
    namespace = stack.namespace

    def containers() -> set[str]:
        pods = kube.items("pods", namespace, "app.kubernetes.io/name=valkey")
        return {status["containerID"] for pod in pods for status in pod["status"]["containerStatuses"]}

    before, running = served_certificates(kube, namespace), containers()
    assert len(before) == 9, "six servers and three Sentinels"
    with ExitStack() as writers:
        records = {
            name: writers.enter_context(clients[name].writing(host, every_ms=100))
            for name, host in hosts(namespace).items()
        }
        for name in NAMES:
            renew(kube, namespace, f"{name}-cert")
        await_renewed(kube, namespace, before)
    for name, host in hosts(namespace).items():
        assert records[name].errors == {}, name
        assert clients[name].lost(host, records[name].acknowledged) == []
    assert containers() == running


def test_instances_fail_over_and_show_no_drift(stack: Stack, kube: Kube, clients: dict[str, Client]) -> None:
    outputs = stack.outputs()
    primaries = [*outputs["sessions"]["primaries"].values(), outputs["cache"]["primary"], outputs["orders"]["primary"]]
    stack.run("preview", "--expect-no-changes")
    delete_pods(kube, stack.namespace, primaries)
    kube.kubectl(stack.namespace, "wait", "pod", *primaries, "--for=condition=Ready", "--timeout=120s", timeout_s=130)
    for name, host in hosts(stack.namespace).items():
        assert clients[name].lost(host, KEYS) == []
        assert clients[name].write(host, 1) == [0]


@pytest.mark.usefixtures("clients")
def test_destroy_deletes_the_issued_keys(stack: Stack, kube: Kube) -> None:
    stack.destroy()
    assert [name for name in NAMES if kube.get("secrets", stack.namespace, f"{name}-cert")] == []
