"""The agent sidecar: RBAC permissions, hardening, and resource usage."""

import time

import pytest

from tests.e2e.conftest import FormedCluster
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE

pytestmark = pytest.mark.xdist_group("agent_sidecar")

PODS = [f"{INSTANCE}-s{shard}-{ordinal}" for shard in range(3) for ordinal in range(2)]
"""Bytes per mebibyte."""
# The CPU time of the loop in `cpu_slowdown` on a typical machine.
REFERENCE_CPU_S = 0.05


def in_agent(kube: Kube, formed: FormedCluster, pod: str, script: str) -> str:
    """Run a Python script in the agent container, and return its output."""
    result = kube.execute_with_retry(formed.namespace, pod, ["python", "-c", script], container="agent", timeout_s=60)
    assert result.code == 0, result.err
    return result.out


@pytest.mark.parametrize(
    ("verb", "resource", "name"),
    [
        ("list", "pods", ""),
        ("get", "secrets", "another"),
        ("list", "secrets", ""),
        ("patch", "pods", "client"),
        ("delete", "pods", PODS[0]),
        ("create", "pods/exec", PODS[0]),
        ("update", "secrets", f"{INSTANCE}-auth"),
        ("create", "secrets", f"{INSTANCE}-connection"),
        ("update", "secrets", f"{INSTANCE}-system"),
        ("patch", "configmaps", f"{INSTANCE}-declared"),
        ("patch", "configmaps", f"{INSTANCE}-config"),
        ("create", "configmaps", ""),
        ("patch", "statefulsets.apps", f"{INSTANCE}-s0"),
        ("create", "leases.coordination.k8s.io", ""),
        ("patch", "roles.rbac.authorization.k8s.io", f"{INSTANCE}-agent"),
        ("create", "serviceaccounts/token", f"{INSTANCE}-agent"),
    ],
)
def test_rbac_denies_request(formed: FormedCluster, kube: Kube, verb: str, resource: str, name: str) -> None:
    kind, _, part = resource.partition("/")
    plural, _, group = kind.partition(".")
    attributes = {"namespace": formed.namespace, "verb": verb, "group": group, "resource": plural, "subresource": part}
    account = f"system:serviceaccount:{formed.namespace}:{INSTANCE}-agent"
    review = {"spec": {"user": account, "resourceAttributes": {**attributes, "name": name}}}
    response = kube.request("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", review)
    assert response["status"]["allowed"] is False


@pytest.mark.parametrize("pod", [PODS[0], PODS[5]])
def test_only_agent_container_has_api_token(formed: FormedCluster, kube: Kube, pod: str) -> None:
    mounts = {
        container: kube.execute_with_retry(formed.namespace, pod, ["cat", "/proc/mounts"], container=container).out
        for container in ("server", "agent")
    }
    assert "kubernetes.io/serviceaccount" in mounts["agent"]
    assert "kubernetes.io" not in mounts["server"]
    search = [
        "find",
        "/",
        "-path",
        "/proc",
        "-prune",
        "-o",
        "-name",
        "token*",
        "-print",
        "-o",
        "-name",
        "cli.sh",
        "-print",
    ]
    found = kube.execute_with_retry(formed.namespace, pod, search)
    assert "/etc/valkey/cli.sh" in found.out, found.err
    assert "serviceaccount" not in found.out


def test_agent_container_is_hardened(formed: FormedCluster, kube: Kube) -> None:
    status = in_agent(kube, formed, PODS[1], "print(open('/proc/1/status').read())")
    facts = {line.partition(":")[0]: line.partition(":")[2].split() for line in status.splitlines()}
    assert facts["Uid"] == ["999"] * 4
    assert int(facts["CapEff"][0], 16) == 0
    assert facts["NoNewPrivs"] == ["1"]
    assert facts["Seccomp"] == ["2"]
    tries = (
        "for path in ('/x', '/tmp/x', '/opt/valkey-source/x', '/data/x', '/etc/valkey/x', '/etc/valkey-secret/x',\n"
        "             '/etc/valkey-system/x'):\n"
        "    try:\n        open(path, 'w')\n        print('wrote', path)\n"
        "    except OSError as error:\n        print(error.strerror)\n"
    )
    assert set(in_agent(kube, formed, PODS[1], tries).splitlines()) <= {
        "Read-only file system",
        "No such file or directory",
    }


def cpu_slowdown() -> float:
    """Return how many times slower this CPU is than a typical one, and at least 1."""
    took: list[float] = []
    for _ in range(5):
        started = time.process_time()
        sum(number & 1 for number in range(1_000_000))
        took.append(time.process_time() - started)
    return max(1.0, min(took) / REFERENCE_CPU_S)


def test_agent_port_is_open_only_within_instance(formed: FormedCluster, kube: Kube) -> None:
    target = formed.nodes[PODS[3]].ip
    assert formed.client.connects(target, 6379)
    assert not formed.client.connects(target, 9379)
    script = f"import urllib.request; print(urllib.request.urlopen('http://{target}:9379/ready', timeout=5).status)"
    assert in_agent(kube, formed, PODS[0], script).strip() == "200"
