"""A deployer of whose requests the API server admits about three at a time, and rejects the rest with 429."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.e2e.harness.kube import Kube, Object, eventually
from tests.e2e.harness.rbac import DEPLOYER, write_deployer_kubeconfig
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from valkeyctl.kube.api.client import connect

FLOW_CONTROL = "/apis/flowcontrol.apiserver.k8s.io/v1"
ACTIVATION_TIMEOUT_S = 30
PARALLEL_WRITES = 12


def priority_level(name: str) -> Object:
    limited = {"nominalConcurrencyShares": 1, "borrowingLimitPercent": 0, "limitResponse": {"type": "Reject"}}
    return {"metadata": {"name": name}, "spec": {"type": "Limited", "limited": limited}}


def flow_schema(namespace: str) -> Object:
    """Return the FlowSchema that assigns the deployer of `namespace`, and no other user, to the level of that name."""
    rule = {
        "subjects": [{"kind": "ServiceAccount", "serviceAccount": {"name": DEPLOYER, "namespace": namespace}}],
        "resourceRules": [
            {"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"], "clusterScope": True}
        ],
        "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
    }
    spec = {"priorityLevelConfiguration": {"name": namespace}, "matchingPrecedence": 500, "rules": [rule]}
    return {"metadata": {"name": namespace}, "spec": spec}


def rejections(kube: Kube, level: str) -> int:
    """Return the number of requests that the API server has rejected in a priority level."""
    pattern = rf'^apiserver_flowcontrol_rejected_requests_total{{.*priority_level="{level}".*}} (\d+)$'
    return sum(map(int, re.findall(pattern, kube.text("/metrics"), re.MULTILINE)))


@pytest.fixture
def kubeconfig(sandbox: Sandbox, kube: Kube) -> Iterator[Path]:
    """Provide the kubeconfig of the throttled deployer."""
    name = sandbox.namespace
    kube.create_namespace(name)
    path = sandbox.folder / "kubeconfig"
    write_deployer_kubeconfig(kube, name, path)
    kube.request("POST", f"{FLOW_CONTROL}/prioritylevelconfigurations", priority_level(name))
    kube.request("POST", f"{FLOW_CONTROL}/flowschemas", flow_schema(name))
    try:
        eventually(
            "the API server to process the FlowSchema",
            lambda: kube.request("GET", f"{FLOW_CONTROL}/flowschemas/{name}")["status"].get("conditions"),
            timeout_s=ACTIVATION_TIMEOUT_S,
        )
        yield path
    finally:
        kube.request("DELETE", f"{FLOW_CONTROL}/flowschemas/{name}")
        kube.request("DELETE", f"{FLOW_CONTROL}/prioritylevelconfigurations/{name}")


def test_commands_succeed_although_their_requests_are_throttled(sandbox: Sandbox, kube: Kube, kubeconfig: Path) -> None:
    namespace = sandbox.namespace
    api = connect(str(kubeconfig), None)

    def create(number: int) -> None:
        """Raise a conflict if a request that is repeated had been executed."""
        api.create(kube.path("configmaps", namespace), {"metadata": {"name": f"burst-{number}"}})

    with ThreadPoolExecutor(PARALLEL_WRITES) as pool:
        list(pool.map(create, range(PARALLEL_WRITES)))
    before_up = rejections(kube, namespace)

    stack = sandbox.stack(config=tiny())
    stack.env["KUBECONFIG"] = str(kubeconfig)
    assert "skipped the dry run" not in stack.up().output
    assert "Ready" in stack.valkeyctl("status", INSTANCE, "-n", namespace, "--exit-code")
    assert stack.run("preview", "--expect-no-changes").changes() == {}
    stack.destroy()
    assert kube.items("statefulsets", namespace) == []
    assert rejections(kube, namespace) > before_up, "no command was throttled"
