"""Tests of the refusal to open a port that another NetworkPolicy restricts."""

from typing import Any

import pytest

from tests.unit.components.recording import ARCHITECTURES, declare_once
from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.operations.changes import change
from tests.unit.providers.instance import OWNER, props
from tests.unit.providers.preflight_checks import refusals
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.labels import INSTANCE_LABEL, NAME_LABEL, OWNER_ANNOTATION, SENTINEL_NAME, SHARD_LABEL
from valkeyctl.operations.check.network.restricted_ingress import refuse_widening

POLICIES = "/apis/networking.k8s.io/v1/namespaces/valkey/networkpolicies"
BOTH = ["clients", "scrapers"]
WEB = [{"podSelector": {"matchLabels": {"app": "web"}}}]
THE_INSTANCE = {"matchLabels": {INSTANCE_LABEL: "sessions"}}


def inputs(fake: FakeApi, architecture: str = "failover", **policy: Any) -> Object:
    """Return the inputs that the component gives the check."""
    (preflight,) = declare_once(architecture, networking={"policy": policy}).of("Preflight")
    objects = [one for one in preflight.inputs["objects"] if one["kind"] == "NetworkPolicy"]
    return props(fake, objects=objects, **{key: preflight.inputs[key] for key in ("pod_templates", "open_ingress")})


def put_policy(fake: FakeApi, name: str, owner: str = "", **spec: Any) -> None:
    metadata = {"annotations": {OWNER_ANNOTATION: owner}} if owner else {}
    fake.put(f"{POLICIES}/{name}", {"metadata": metadata, "spec": {"podSelector": {}, **spec}})


def required_keys(news: Object) -> list[str]:
    """Return the keys for which the refusal prints a line."""
    try:
        refuse_widening(change({}, news))
    except ChangeRefusedError as error:
        return [line.strip().partition(":")[0] for line in error.remedy.splitlines()[1:]]
    return []


@pytest.mark.parametrize("architecture", [*ARCHITECTURES, "sentinel"])
def test_default_deny_requires_clients_and_scrapers(fake: FakeApi, architecture: str) -> None:
    put_policy(fake, "deny", policyTypes=["Ingress"])
    assert required_keys(inputs(fake, architecture)) == BOTH


@pytest.mark.parametrize(("owner", "required"), [(f"{OWNER.rpartition('/')[0]}/grown", []), ("a/b/other/grown", BOTH)])
def test_policy_of_a_move_within_the_stack_restricts_nothing(fake: FakeApi, owner: str, required: list[str]) -> None:
    put_policy(fake, "grown-bootstrap-source", owner, podSelector=THE_INSTANCE, ingress=[{"from": WEB}])
    assert required_keys(inputs(fake)) == required


def test_policy_that_comes_later_fails_the_preview_of_an_unchanged_spec(fake: FakeApi) -> None:
    put_policy(fake, "deny")
    refusal = refusals(inputs(fake), inputs(fake))
    assert all(fact in refusal for fact in ("NetworkPolicy deny", "networking.policy", "clients: [", "scrapers: ["))
    assert "`egress: true`" in refusal


@pytest.mark.parametrize(
    ("policy", "required"),
    [({"clients": WEB}, ["scrapers"]), ({"clients": WEB, "scrapers": []}, []), ({"enabled": False}, [])],
)
def test_only_the_missing_keys_are_required(fake: FakeApi, policy: Object, required: list[str]) -> None:
    put_policy(fake, "deny")
    assert required_keys(inputs(fake, **policy)) == required


@pytest.mark.parametrize(
    "spec",
    [
        pytest.param({"ingress": [{"from": [{"podSelector": {}}]}]}, id="the same namespace"),
        pytest.param({"ingress": [{"ports": [{"port": 8080}]}]}, id="another port of all Pods"),
        pytest.param({"ingress": [{"ports": [{"protocol": "UDP"}]}]}, id="another protocol"),
        pytest.param({"podSelector": THE_INSTANCE}, id="nothing to the instance"),
        pytest.param({"podSelector": THE_INSTANCE, "ingress": [{"from": WEB}]}, id="one application"),
        pytest.param(
            {"podSelector": THE_INSTANCE, "ingress": [{"from": WEB, "ports": [{"port": "valkey"}]}]}, id="named port"
        ),
        pytest.param({"podSelector": {"matchLabels": {NAME_LABEL: SENTINEL_NAME}}}, id="the Sentinels"),
        pytest.param({"podSelector": {"matchLabels": {SHARD_LABEL: "2"}}}, id="one shard"),
    ],
)
def test_any_restriction_of_its_pods_counts(fake: FakeApi, spec: Object) -> None:
    put_policy(fake, "theirs", **spec)
    assert required_keys(inputs(fake)) == BOTH


def test_port_that_another_policy_opens_to_everyone_is_not_widened(fake: FakeApi) -> None:
    put_policy(fake, "deny")
    put_policy(fake, "one-shard", podSelector={"matchLabels": {SHARD_LABEL: "0"}}, ingress=[{}])
    put_policy(fake, "metrics", ingress=[{"ports": [{"port": 9000, "endPort": 9999}]}])
    assert required_keys(inputs(fake, "cluster")) == ["clients"]
    put_policy(fake, "everything", ingress=[{}])
    assert required_keys(inputs(fake, "cluster")) == []


def test_policies_that_restrict_none_of_its_ports_change_nothing(fake: FakeApi) -> None:
    put_policy(fake, "sessions", OWNER, podSelector=THE_INSTANCE)
    put_policy(fake, "application", podSelector={"matchLabels": {"app": "web"}})
    put_policy(fake, "egress", policyTypes=["Egress"])
    put_policy(fake, "sidecar", podSelector=THE_INSTANCE, ingress=[{"from": WEB, "ports": [{"port": 8080}]}])
    backup = {"schedule": "never", "destination": {"pvc": {"size": "1Gi"}}}
    neighbor = declare_once("failover", name="carts", backup=backup, networking={"policy": {"clients": []}})
    for policy in neighbor.of("NetworkPolicy"):
        put_policy(fake, policy.name, "acme/valkey/prod/carts", **policy.inputs["spec"])
    assert len(neighbor.of("NetworkPolicy")) == 3
    assert required_keys(inputs(fake)) == []


def test_exposed_instance_is_also_asked_for_an_ip_block(fake: FakeApi) -> None:
    put_policy(fake, "deny")
    with pytest.raises(ChangeRefusedError, match="ipBlock"):
        refuse_widening(change({}, {**inputs(fake), "access": {"type": "NodePort", "services": ["rw"]}}))


def test_policies_that_cannot_be_listed_are_not_assumed_to_be_absent(fake: FakeApi) -> None:
    fake.fault = lambda _method, path: 403 if "networkpolicies" in path else None
    with pytest.raises(ApiForbiddenError):
        refuse_widening(change({}, inputs(fake)))


def test_egress_and_jobs_are_opened_only_on_request() -> None:
    backup = {"schedule": "never", "destination": {"pvc": {"size": "1Gi"}}}
    program = declare_once("failover", name="carts", backup=backup, networking={"policy": {"clients": []}})
    assert all(one.inputs["spec"]["policyTypes"] == ["Ingress"] for one in program.of("NetworkPolicy"))
    assert not program["NetworkPolicy carts-backup"].inputs["spec"].get("ingress")
