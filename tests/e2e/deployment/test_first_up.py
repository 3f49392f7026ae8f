"""The first `pulumi up` of a cluster: outputs, idempotence, security and status."""

import json
import re

import pytest

from tests.e2e.conftest import FormedCluster
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, Object
from tests.e2e.harness.sandbox import INSTANCE, small
from tests.e2e.harness.steady_state import wait_for_steady_state
from valkeyctl.kube.labels import bus_port

# Use the default images and the exporter, as users do.
FORMED = small(agent={}, exporter={})
pytestmark = pytest.mark.xdist_group("first_up")

PODS = [f"{INSTANCE}-s{shard}-{ordinal}" for shard in range(3) for ordinal in range(2)]


def test_outputs_report_phase_layout_and_endpoints(formed: FormedCluster) -> None:
    output = formed.stack.outputs()[INSTANCE]
    assert output["phase"] == "Ready"
    assert output["primaries"] == {f"s{shard}": probe.primary_of(formed.nodes, shard).pod for shard in range(3)}
    layout = probe.layout(formed.nodes)
    assert output["layout"] == {f"s{shard}": f"{min(layout[shard])}-{max(layout[shard])}" for shard in range(3)}
    assert output["serverVersion"] == formed.nodes[PODS[0]].server["valkey_version"]
    endpoints = json.dumps(output["endpoints"])
    assert f"{INSTANCE}.{formed.namespace}.svc" in endpoints
    assert "6379" in endpoints
    assert output["conditions"] == []


def test_second_up_changes_nothing(formed: FormedCluster, kube: Kube) -> None:
    before = wait_for_steady_state(kube, formed.namespace)
    again = formed.stack.up("--expect-no-changes")
    assert again.changes() == {}
    after = kube.snapshot(formed.namespace)
    # Lease renewals and status timestamps do not count as changes.
    volatile = {f"leases/{INSTANCE}", f"configmaps/{INSTANCE}-status"}
    assert {name for name in before if before[name] != after.get(name)} <= volatile
    assert set(after) - set(before) <= volatile


def test_pods_meet_restricted_pod_security_standard(formed: FormedCluster, kube: Kube) -> None:
    namespace = kube.namespace(formed.namespace)
    assert namespace is not None
    # Admission enforces the standard, so the existence of the Pods proves that they comply.
    assert namespace["metadata"]["labels"]["pod-security.kubernetes.io/enforce"] == "restricted"
    assert sorted(formed.nodes) == PODS


@pytest.mark.parametrize("path", ["/", "/etc", "/etc/valkey", "/usr/local/bin", "/var"])
def test_root_file_system_is_read_only(formed: FormedCluster, kube: Kube, path: str) -> None:
    result = kube.execute(formed.namespace, PODS[0], ["sh", "-c", f"echo x > {path}/written"])
    assert result.code != 0
    assert "Read-only file system" in result.err


def test_server_runs_unprivileged_without_api_token(formed: FormedCluster, kube: Kube) -> None:
    result = kube.execute_with_retry(
        formed.namespace, PODS[0], ["sh", "-c", "id -u; grep CapEff /proc/1/status; ls /var/run/secrets 2>&1"]
    )
    user, capabilities, rest = result.out.split("\n", 2)
    assert int(user) > 0
    assert re.fullmatch(r"CapEff:\s+0+", capabilities)
    assert "kubernetes.io" not in rest


def test_bus_port_is_open_only_within_the_instance(formed: FormedCluster, kube: Kube) -> None:
    target = formed.nodes[PODS[3]].ip
    assert formed.client.connects(target, 6379)
    port = bus_port(INSTANCE, formed.namespace)
    assert not formed.client.connects(target, port)
    # Control: a member can reach the port, which closes the connection on a non-bus message. So it is the NetworkPolicy
    # that blocks the client.
    ping = ["timeout", "5", "valkey-cli", "-h", target, "-p", str(port), "PING"]
    peer = kube.execute_with_retry(formed.namespace, PODS[0], ping)
    assert "closed the connection" in peer.out + peer.err


def test_status_and_events_report_ready(formed: FormedCluster, kube: Kube) -> None:
    status = kube.get("configmaps", formed.namespace, f"{INSTANCE}-status")
    assert status is not None
    assert status["data"]["phase"] == "Ready"
    assert json.loads(status["data"]["primaries"]) == formed.stack.outputs()[INSTANCE]["primaries"]
    conditions = {item["type"]: item["status"] for item in json.loads(status["data"]["conditions"])}
    assert conditions["Ready"] == "True"
    events = [
        event
        for event in kube.items("events", formed.namespace)
        if event["involvedObject"]["kind"] == "StatefulSet" and event["source"].get("component") == "valkeyctl"
    ]
    assert events, "no StatefulSet has an Event from valkeyctl"
    assert any("Ready" in event["reason"] or "Ready" in event["message"] for event in events)


def test_status_command_shows_instance_and_members(formed: FormedCluster, kube: Kube) -> None:
    shown = formed.stack.valkeyctl("status")
    line = next(line for line in shown.splitlines() if f"{formed.namespace}/{INSTANCE}" in line)
    assert "Ready" in line
    instances = json.loads(formed.stack.valkeyctl("status", "--namespace", formed.namespace, "--json"))
    assert [(entry["instance"], entry["phase"]) for entry in instances] == [(INSTANCE, "Ready")]
    members = {member["pod"]: member for member in instances[0]["members"]}
    assert sorted(members) == PODS
    outputs = formed.stack.outputs()[INSTANCE]
    primaries = {name for name, member in members.items() if member["role"] == "primary"}
    assert primaries == set(outputs["primaries"].values())
    assert {members[name]["slots"] for name in primaries} == set(outputs["layout"].values())
    for pod in _pods(kube, formed):
        name = pod["metadata"]["name"]
        assert members[name]["node"] == pod["spec"]["nodeName"]
        assert members[name]["version"] == outputs["serverVersion"]
        assert name in primaries or (members[name]["role"] == "replica" and members[name]["lag"] >= 0)


def _pods(kube: Kube, formed: FormedCluster) -> list[Object]:
    return kube.items("pods", formed.namespace, f"app.kubernetes.io/instance={INSTANCE}")
