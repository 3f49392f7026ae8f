"""Queries on rendered NetworkPolicies."""

from typing import Any


def rules_for(policy: dict[str, Any], direction: str, port: int) -> list[dict[str, Any]]:
    """Return the rules that allow a TCP port."""
    allowed = {"port": port, "protocol": "TCP"}
    return [rule for rule in policy["spec"].get(direction, []) if allowed in rule.get("ports", [allowed])]


def selects(peer: dict[str, Any], workload: dict[str, Any]) -> bool:
    labels = workload["spec"]["template"]["metadata"]["labels"]
    return "podSelector" in peer and peer["podSelector"]["matchLabels"].items() <= labels.items()
