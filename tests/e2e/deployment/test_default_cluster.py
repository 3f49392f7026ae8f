"""A cluster with the default images, deployed through an inline kubeconfig: previews, idempotence and hardening."""

import base64
import re
from pathlib import Path

import pytest
import yaml

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.leaks import leaks
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from tests.e2e.harness.steady_state import wait_for_steady_state
from valkeyctl.kube.labels import bus_port

pytestmark = pytest.mark.xdist_group("default-cluster")

POD = f"{INSTANCE}-s0-0"
AGENT_PORT = 9379
#: Requests that the agents' ServiceAccount must not be allowed: the verb, the resource and the object's name.
FORBIDDEN = [
    ("list", "pods", ""),
    ("watch", "pods", ""),
    ("watch", "pods", "client"),
    ("patch", "pods/resize", POD),
    ("get", "secrets", "another"),
    ("list", "secrets", ""),
    ("patch", "pods", "client"),
    ("create", "pods", ""),
    ("create", "pods", POD),
    ("create", "pods/eviction", POD),
    ("delete", "pods", POD),
    ("create", "pods/exec", POD),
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
]
READ_ONLY = {
    "server": ("/", "/etc", "/etc/valkey", "/usr/local/bin", "/var"),
    "agent": ("/", "/tmp", "/opt/valkey-source", "/data", "/etc/valkey", "/etc/valkey-secret", "/etc/valkey-system"),  # noqa: S108
}


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox, kube: Kube) -> Stack:
    stack = module_sandbox.stack(config=small(agent={}, exporter={}))
    stack.env["KUBECONFIG"] = "/nonexistent"
    stack.run("config", "set", "--secret", "--path", "valkey:kubernetes.kubeconfig", Path(kube.kubeconfig).read_text())
    stack.up()
    return stack


def test_first_preview_shows_the_layout_of_128_shards_and_creates_nothing(sandbox: Sandbox, kube: Kube) -> None:
    preview = sandbox.stack(config=small(shards=128, replicas=0)).run("preview", "--diff")
    assert sum(name.startswith("StatefulSet ") for name in preview.log.operations()) == 128
    for shard in range(128):
        assert re.search(rf's{shard} *: "{128 * shard}-{128 * shard + 127}"', preview.output)
    assert kube.namespace(sandbox.namespace) is None


def test_outputs_and_events_report_ready(stack: Stack, kube: Kube) -> None:
    output, nodes = stack.outputs()[INSTANCE], probe.assert_ready(kube, stack.namespace, INSTANCE)
    assert (output["serverVersion"], output["conditions"]) == (nodes[POD].server["valkey_version"], [])
    assert f"{INSTANCE}.{stack.namespace}.svc:6379" in str(output["endpoints"])
    events = kube.items("events", stack.namespace)
    assert ("StatefulSet", "Ready") in {(event["involvedObject"]["kind"], event["reason"]) for event in events}


def test_second_up_writes_no_object(stack: Stack, kube: Kube) -> None:
    before = wait_for_steady_state(kube, stack.namespace)
    stack.up("--expect-no-changes")
    after = kube.snapshot(stack.namespace)
    changed = {name for name in before | after if before.get(name) != after.get(name)}
    assert changed <= {f"leases/{INSTANCE}", f"configmaps/{INSTANCE}-status"}


@pytest.mark.parametrize("container", READ_ONLY)
def test_container_is_hardened(stack: Stack, kube: Kube, container: str) -> None:
    def shell(script: str) -> str:
        return kube.execute_with_retry(stack.namespace, POD, ["sh", "-c", script], container=container).out

    labels = (kube.namespace(stack.namespace) or {})["metadata"]["labels"]
    assert labels["pod-security.kubernetes.io/enforce"] == "restricted"
    status = {key: value.split() for key, value in probe.parse_info(shell("cat /proc/1/status")).items()}
    assert (status["Uid"], int(status["CapEff"][0], 16)) == (["999"] * 4, 0)
    assert (status["NoNewPrivs"], status["Seccomp"]) == (["1"], ["2"])
    paths = " ".join(READ_ONLY[container])
    results = shell(f'for path in {paths}; do (: >"$path/x") 2>&1 && echo "wrote to $path"; done').splitlines()
    assert len(results) == len(READ_ONLY[container])
    assert [line for line in results if not re.search("Read-only file system|nonexistent|No such file", line)] == []
    assert ("kubernetes.io/serviceaccount" in shell("cat /proc/mounts")) == (container == "agent")


def test_agents_have_few_permissions(stack: Stack, kube: Kube) -> None:
    def allowed(verb: str, resource: str, name: str) -> bool:
        kind, _, part = resource.partition("/")
        plural, _, group = kind.partition(".")
        attributes = {"verb": verb, "group": group, "resource": plural, "subresource": part, "name": name}
        user = f"system:serviceaccount:{stack.namespace}:{INSTANCE}-agent"
        review = {"spec": {"user": user, "resourceAttributes": {**attributes, "namespace": stack.namespace}}}
        return kube.request("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", review)["status"]["allowed"]

    assert allowed("get", "secrets", f"{INSTANCE}-auth")
    assert [request for request in FORBIDDEN if allowed(*request)] == []


def test_bus_and_agent_ports_are_open_only_to_members(stack: Stack, module_sandbox: Sandbox, kube: Kube) -> None:
    client, target = module_sandbox.client(stack), probe.observe(kube, stack.namespace, INSTANCE)[f"{INSTANCE}-s1-1"].ip
    assert client.connects(target, 6379)
    for port in (bus_port(INSTANCE, stack.namespace), AGENT_PORT):
        assert not client.connects(target, port)
        connect = ["python", "-c", f"import socket; socket.create_connection(('{target}', {port}), 20)"]
        assert kube.execute(stack.namespace, POD, connect, container="agent").code == 0


def test_kubeconfig_is_not_leaked(stack: Stack, kube: Kube) -> None:
    key = yaml.safe_load(Path(kube.kubeconfig).read_text())["users"][0]["user"]["client-key-data"]
    assert leaks(kube, stack, stack.namespace, [key, base64.b64decode(key).decode()]) == []
    stack.destroy()
