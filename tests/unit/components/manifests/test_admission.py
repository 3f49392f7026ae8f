"""Tests of the agents' admission policies. The API server evaluates their rules in `tests/e2e/security`."""

import pytest

from tests.unit.components.recording import declare, declare_once

KINDS = ("ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding")


def test_policies_are_optional_and_replace_no_pod() -> None:
    before, after = declare_once("failover"), declare("failover", agent={"admissionPolicy": True})
    assert [one for one in before if one.kind in KINDS] == []
    assert before["StatefulSet sessions-s0"].inputs == after["StatefulSet sessions-s0"].inputs


@pytest.mark.parametrize(
    ("architecture", "resources"),
    [("cluster", {"pods", "secrets"}), ("replica", {"pods", "secrets", "endpointslices"})],
)
def test_each_policy_is_bound_and_applies_only_to_the_agents(architecture: str, resources: set[str]) -> None:
    result = declare(architecture, agent={"admissionPolicy": True})
    names = {f"valkey.valkey.sessions.{resource}" for resource in resources}
    policies, bindings = map(result.of, KINDS)
    assert {one.inputs["metadata"]["name"] for one in policies} == names
    assert {one.inputs["spec"]["policyName"] for one in bindings} == names
    for policy in policies:
        (condition,) = policy.inputs["spec"]["matchConditions"]
        assert condition["expression"] == "request.userInfo.username == 'system:serviceaccount:valkey:sessions-agent'"
    checked = {(one["kind"], one["name"]) for one in result["Preflight sessions"].inputs["objects"]}
    assert {(kind, name) for kind in KINDS for name in names} <= checked
    assert {one.label for one in (*policies, *bindings)} <= result.below("StatefulSet sessions-s0")
