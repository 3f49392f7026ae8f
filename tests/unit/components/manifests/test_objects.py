"""Tests of the Services, the PodDisruptionBudget and the NetworkPolicy."""

from typing import Any

from tests.unit.components.test_cluster import program


def spec(label: str) -> dict[str, Any]:
    return program()[label].inputs["spec"]


SELECTOR = {"app.kubernetes.io/name": "valkey", "app.kubernetes.io/instance": "sessions"}


def test_client_service_exposes_only_valkey_port_of_ready_pods() -> None:
    found = spec("Service sessions")
    assert found["selector"] == SELECTOR
    assert [(port["name"], port["port"]) for port in found["ports"]] == [("valkey", 6379)]
    # Clients must reach only ready members.
    assert "publishNotReadyAddresses" not in found


def test_headless_service_publishes_unready_pods() -> None:
    found = spec("Service sessions-headless")
    assert found["clusterIP"] == "None"
    assert found["publishNotReadyAddresses"] is True
    assert {port["name"]: port["port"] for port in found["ports"]} == {"valkey": 6379}


def test_services_skip_pulumi_await() -> None:
    stack = program()
    for label in ("Service sessions", "Service sessions-headless"):
        assert stack[label].inputs["metadata"]["annotations"]["pulumi.com/skipAwait"] == "true"


def test_disruption_budget_allows_one_unavailable_pod() -> None:
    assert spec("PodDisruptionBudget sessions") == {
        "maxUnavailable": 1,
        "unhealthyPodEvictionPolicy": "AlwaysAllow",
        "selector": {"matchLabels": SELECTOR},
    }


def test_network_policy_opens_only_client_and_metrics_ports_to_other_pods() -> None:
    assert spec("NetworkPolicy sessions") == {
        "podSelector": {"matchLabels": SELECTOR},
        "policyTypes": ["Ingress"],
        "ingress": [
            {"ports": [{"port": 6379, "protocol": "TCP"}]},
            {"from": [{"podSelector": {"matchLabels": SELECTOR}}]},
            {"ports": [{"port": 9121, "protocol": "TCP"}, {"port": 9380, "protocol": "TCP"}]},
        ],
    }
