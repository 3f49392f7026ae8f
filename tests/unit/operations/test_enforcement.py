"""Tests of the detection of a network plugin that does not enforce NetworkPolicy."""

import socket
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.clock import Clock
from tests.unit.components.recording import declare_once
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, pod
from valkeyctl.agent import http
from valkeyctl.agent.env import AGENT_PORT, CLOSED_PORT
from valkeyctl.agent.peers.enforcement import Enforcement, probe_peer
from valkeyctl.dataplane import wait
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.labels import bus_port
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.operations.apply import completion
from valkeyctl.operations.steps.pods import enforcement
from valkeyctl.operations.steps.pods.enforcement import enforcement_conditions, require_enforcement

ENFORCED, NOT_ENFORCED, PENDING, UNKNOWN = Enforcement
POLICIES = "/apis/networking.k8s.io/v1/namespaces/valkey/networkpolicies"
TLS = {"tls": {"certificate": {"secretName": "tls"}}}
Cluster = Callable[..., MemberDiscovery]


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(wait, "time", clock)
    return clock


@pytest.fixture
def cluster(fake: FakeApi, api: Api, monkeypatch: pytest.MonkeyPatch, clock: Clock) -> Cluster:
    """Return a function that creates Pods with their rendered policy. The agents respond with `results` in turn."""

    def create(*results: Enforcement | Exception, pods: int = 2) -> MemberDiscovery:
        agent = [{"name": "agent", "state": {"running": {}}}]
        for ordinal in range(pods):
            fake.put(f"{PODS}/sessions-s0-{ordinal}", pod(0, ordinal, initContainerStatuses=agent))
        fake.put(f"{POLICIES}/sessions", {"spec": declare_once("cluster")["NetworkPolicy sessions"].inputs["spec"]})
        responses = [result if isinstance(result, Exception) else result.value for result in results]
        monkeypatch.setattr(enforcement, "open_tunnel", Mock())
        monkeypatch.setattr(enforcement, "request_agent", Mock(side_effect=responses))
        return MemberDiscovery(api, "valkey", "sessions")

    return create


def warnings(discovery: MemberDiscovery) -> str:
    operation = Mock()
    require_enforcement(discovery, operation)
    return " ".join(call.args[0] for call in operation.warn.call_args_list)


def test_enforced_policy_costs_one_request_and_no_wait(cluster: Cluster, clock: Clock) -> None:
    started_at = clock.now
    assert warnings(cluster(ENFORCED)) == ""
    assert clock.now == started_at


def test_plugin_that_is_slow_is_awaited(cluster: Cluster) -> None:
    assert warnings(cluster(*[PENDING] * 190, ENFORCED)) == ""


def test_plugin_that_does_not_enforce_stops_the_update(cluster: Cluster) -> None:
    with pytest.raises(BlockedError) as raised:
        warnings(cluster(PENDING, NOT_ENFORCED))
    assert all(offer in raised.value.remedy for offer in ("networking.tls", "{enabled: false}"))


def test_agent_without_a_result_proves_nothing(cluster: Cluster) -> None:
    assert warnings(cluster(OSError(), ENFORCED)) == ""
    assert "no agent" in warnings(cluster(OSError(), OSError()))
    assert "no agent" in warnings(cluster(*[UNKNOWN] * 100))


def test_agents_that_do_not_know_their_peers_yet_are_queried_again(cluster: Cluster) -> None:
    with pytest.raises(BlockedError):
        warnings(cluster(UNKNOWN, UNKNOWN, PENDING, UNKNOWN, UNKNOWN, NOT_ENFORCED))


def test_single_pod_cannot_be_tested(cluster: Cluster) -> None:
    assert "two Pods" in warnings(cluster(pods=1))


@pytest.mark.parametrize(
    ("rule", "is_testable"),
    [
        ({}, False),
        ({"from": [{"podSelector": {}}]}, False),
        ({"from": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]}, False),
        ({"from": [{"namespaceSelector": {"matchLabels": {"team": "a"}}}]}, False),
        ({"from": [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}]}, True),
        ({"from": [{"podSelector": {"matchLabels": {"app": "web"}}}]}, True),
        ({"ports": [{"port": 8080}]}, True),
    ],
)
def test_connection_that_another_policy_admits_is_no_evidence(
    cluster: Cluster, fake: FakeApi, rule: dict[str, Any], *, is_testable: bool
) -> None:
    fake.put(f"{POLICIES}/theirs", {"spec": {"podSelector": {}, "ingress": [rule]}})
    assert bool(enforcement_conditions(cluster(NOT_ENFORCED))) is is_testable
    assert ("NetworkPolicy theirs" not in warnings(cluster(ENFORCED))) is is_testable


@pytest.mark.parametrize("result", Enforcement)
def test_status_names_only_a_policy_that_is_shown_to_have_no_effect(cluster: Cluster, result: Enforcement) -> None:
    conditions = enforcement_conditions(cluster(result, result))
    assert [one.type for one in conditions if not one.is_healthy] == ["NetworkPolicyEnforced"] * (
        result is NOT_ENFORCED
    )


def test_status_accepts_a_cluster_without_a_policy(cluster: Cluster, fake: FakeApi) -> None:
    discovery = cluster(NOT_ENFORCED)
    fake.remove(f"{POLICIES}/sessions")
    assert enforcement_conditions(discovery) == []


@pytest.mark.parametrize(
    ("architecture", "networking", "formed", "is_tested"),
    [
        ("cluster", {}, False, True),
        ("cluster", {}, True, False),
        ("cluster", TLS, False, False),
        ("cluster", {"policy": {"enabled": False}}, False, False),
        ("replica", {}, False, False),
    ],
)
def test_only_a_new_cluster_that_relies_on_its_policy_is_stopped(
    monkeypatch: pytest.MonkeyPatch, architecture: str, networking: dict[str, Any], *, formed: bool, is_tested: bool
) -> None:
    program = declare_once(architecture, networking=networking)
    (resource,) = (*program.of("SlotAssignment"), *program.of("PrimaryAssignment"))
    assert is_isolation_tested(monkeypatch, resource.inputs, formed=formed) is is_tested


def is_isolation_tested(monkeypatch: pytest.MonkeyPatch, inputs: dict[str, Any], *, formed: bool) -> bool:
    desired = Mock(relies_on_policy=inputs.get("relies_on_policy"), credentials=inputs["credentials"])
    monkeypatch.setattr(completion, "require_enforcement", required := Mock())
    completion.Completion(Mock(desired=desired), Mock(formed=formed)).verify_isolation()
    return required.called


def test_every_update_with_client_certificates_tests_the_policy(monkeypatch: pytest.MonkeyPatch) -> None:
    tls = {"certificate": {"generate": True}, "clientAuth": "optional"}
    (resource,) = declare_once("cluster", networking={"tls": tls}).of("SlotAssignment")
    assert is_isolation_tested(monkeypatch, resource.inputs, formed=True)


def test_members_stay_connected_if_the_plugin_ignores_port_ranges() -> None:
    search = {"modules": [{"path": "/libsearch.so"}], "config": {"search.use-coordinator": "yes"}}
    policy = declare_once("cluster", **search)["NetworkPolicy sessions"].inputs
    open_ports = [entry["port"] for rule in policy["spec"]["ingress"] if "from" not in rule for entry in rule["ports"]]
    (members,) = (rule for rule in policy["spec"]["ingress"] if "from" in rule)
    needed = {AGENT_PORT, bus_port("sessions", policy["metadata"]["namespace"]), 26673}
    assert needed <= {entry["port"] for entry in members["ports"]}
    assert needed.isdisjoint(open_ports)


@pytest.mark.parametrize(
    ("connection", "status", "expected"),
    [
        pytest.param(TimeoutError(), None, ENFORCED, id="dropped"),
        pytest.param(ConnectionRefusedError(), None, ENFORCED, id="rejected"),
        pytest.param(None, None, UNKNOWN, id="accepted by a proxy"),
        pytest.param(None, 503, PENDING, id="new Pod"),
        pytest.param(None, 200, NOT_ENFORCED, id="settled Pod"),
    ],
)
def test_agent_probes_only_a_member_that_has_signed_a_response(
    monkeypatch: pytest.MonkeyPatch, connection: OSError | None, status: int | None, expected: Enforcement
) -> None:
    silent, responding = Member(0, 1), Member(1, 0)
    peers = Mock(addresses=lambda: {silent: "127.0.0.2", responding: "127.0.0.3"})
    target = ("127.0.0.3", CLOSED_PORT)
    monkeypatch.setattr(socket, "create_connection", connect := Mock(side_effect=connection))
    monkeypatch.setattr(http, "send_all", lambda *_: {target: http.Response(status, b"")} if status else {})
    peers.query.return_value = {}
    assert probe_peer(peers) is UNKNOWN
    peers.query.return_value = {responding: Mock()}
    assert probe_peer(peers) is expected
    assert [call.args[0] for call in connect.call_args_list] == [target]
