"""Tests of the resources that `networking` declares: NetworkPolicies, the Certificate, and host names."""

from typing import Any

import pulumi
import pytest

from tests.support.budget import variants
from tests.unit.components.network_policies import rules_for, selects
from tests.unit.components.recording import ARCHITECTURES, Program, declare, declare_once
from valkey_components.args.sentinel import SentinelArgs
from valkey_components.manifests.sentinel import CONFIG, config_data
from valkeyctl.kube.labels import ROLE_LABEL
from valkeyctl.kube.records.sentinel_tls import recorded_tls_settings

WEB = {"namespaceSelector": {}, "podSelector": {"matchLabels": {"app_name": "web"}}}
ISSUED = {"certificate": {"issuerRef": {"name": "ca"}}}


def with_networking(architecture: str, **networking: Any) -> Program:
    return declare_once(architecture, networking=networking)


@pytest.mark.parametrize("architecture", variants([*ARCHITECTURES, "sentinel"], quick=["cluster", "failover"]))
@pytest.mark.parametrize("clients", [None, [], [WEB]])
def test_client_port_is_open_only_to_clients(architecture: str, clients: list[Any] | None) -> None:
    policies = with_networking(architecture, policy={"clients": clients}).of("NetworkPolicy")
    assert policies
    for policy in policies:
        rules = rules_for(policy.inputs, "ingress", 26379 if policy.name.endswith("sentinel") else 6379)
        assert any(not rule.get("from") for rule in rules) == (clients is None)
        assert any(rule.get("from") == [WEB] for rule in rules) == bool(clients)
        assert policy.inputs["spec"]["policyTypes"] == ["Ingress"]


def test_servers_and_sentinels_reach_each_other_under_the_strictest_policy() -> None:
    stack = with_networking("failover", policy={"clients": [], "egress": True})
    groups = [
        (stack[f"StatefulSet {workload}"].inputs, stack[f"NetworkPolicy {policy}"].inputs, port)
        for workload, policy, port in (("sessions-s0", "sessions", 6379), ("sessions-sentinel",) * 2 + (26379,))
    ]
    for source, source_policy, _ in groups:
        for target, target_policy, port in groups:
            assert any(selects(p, target) for rule in rules_for(source_policy, "egress", port) for p in rule["to"])
            assert any(selects(p, source) for rule in rules_for(target_policy, "ingress", port) for p in rule["from"])


@pytest.mark.parametrize("architecture", variants([*ARCHITECTURES, "sentinel"], quick=["cluster", "failover"]))
def test_policies_do_not_select_the_role_label(architecture: str) -> None:
    """The label changes in a failover, and docs/platforms.md removes it from Cilium's identities."""
    policies = with_networking(architecture, policy={"clients": [], "scrapers": [], "egress": True}).of("NetworkPolicy")
    specs = str([policy.inputs["spec"] for policy in policies])
    assert "matchLabels" in specs
    assert ROLE_LABEL not in specs


def test_api_server_rule_can_be_narrowed() -> None:
    to = [{"ipBlock": {"cidr": "10.0.0.0/28"}}]
    stack = with_networking("cluster", policy={"egress": True, "apiServer": {"to": to, "ports": [8443]}})
    egress = stack["NetworkPolicy sessions"].inputs["spec"]["egress"]
    assert {"to": to, "ports": [{"port": 8443, "protocol": "TCP"}]} in egress
    assert {port["port"] for rule in egress if "to" not in rule for port in rule["ports"]} == {53}


@pytest.mark.parametrize("architecture", variants([*ARCHITECTURES, "sentinel"], quick=["cluster", "failover"]))
def test_disabled_policy_is_neither_created_nor_claimed(architecture: str) -> None:
    stack = with_networking(architecture, policy={"enabled": False})
    assert stack.of("NetworkPolicy") == []
    assert "NetworkPolicy" not in {item["kind"] for item in stack.of("Preflight")[0].inputs["objects"]}


@pytest.mark.parametrize("architecture", variants([*ARCHITECTURES, "sentinel"], quick=["cluster", "failover"]))
def test_all_pods_wait_for_one_issued_certificate(architecture: str) -> None:
    stack = with_networking(architecture, tls=ISSUED)
    name = "sessions-sentinel-cert" if architecture == "sentinel" else "sessions-cert"
    (certificate,) = stack.of("Certificate")
    assert certificate.inputs["spec"]["secretName"] == name
    claimed = {item["kind"] for item in stack.of("Preflight")[0].inputs["objects"] if item["name"] == name}
    assert claimed == {"Certificate", "Secret"}
    for workload in stack.of("StatefulSet"):
        assert {f"IssuedCertificate {name}", certificate.label} <= stack.below(workload.label)
        volumes = workload.inputs["spec"]["template"]["spec"]["volumes"]
        assert [volume["secret"]["secretName"] for volume in volumes if volume["name"] == "tls"] == [name]


@pytest.mark.parametrize("architecture", variants(ARCHITECTURES, quick=["failover"]))
def test_downtime_follows_the_certificate_and_precedes_the_new_settings_and_pods(architecture: str) -> None:
    stack = declare(architecture, networking={"tls": ISSUED}, persistence={"size": "1Gi"}, allowDowntime=True)
    assert "IssuedCertificate sessions-cert" in stack.below("Downtime sessions")
    for label in ("ConfigMap sessions-config", *(workload.label for workload in stack.of("StatefulSet"))):
        assert "Downtime sessions" in stack.below(label)
    assert with_networking(architecture, tls=ISSUED).of("Downtime") == []


@pytest.mark.parametrize(("client_auth", "value"), [("none", "no"), ("optional", "optional"), ("required", "yes")])
def test_client_auth_applies_to_servers_without_restart_and_to_sentinels(client_auth: str, value: str) -> None:
    stack, default = (with_networking("failover", tls={**ISSUED, **more}) for more in ({"clientAuth": client_auth}, {}))
    assert f'tls-auth-clients "{value}"\n' in stack["ConfigMap sessions-config"].inputs["data"]["live.conf"]
    assert f"tls-auth-clients {value}\n" in stack["PodCode sessions-sentinel"].inputs["texts"]["sentinel.conf"]
    assert stack["StatefulSet sessions-s0"].inputs == default["StatefulSet sessions-s0"].inputs


@pytest.mark.parametrize("architecture", variants([*ARCHITECTURES, "sentinel"], quick=["cluster", "failover"]))
def test_cluster_domain_qualifies_every_host_name(architecture: str) -> None:
    stack = with_networking(architecture, clusterDomain="k8s.example")
    # The scripts add the domain at run time.
    inputs = str([resource.inputs for resource in stack if not resource.inputs.keys() & {"data", "texts"}])
    assert inputs.count(".svc") == inputs.count(".svc.k8s.example") > 0


@pytest.mark.parametrize("architecture", variants(["failover", "sentinel"], quick=["failover"]))
def test_sentinels_get_the_tls_protocols_and_ciphers(architecture: str) -> None:
    config = {"tls-protocols": "TLSv1.2 TLSv1.3", "tls-ciphers": "ECDHE+AESGCM"}
    program = declare(architecture, networking={"tls": {"certificate": {"secretName": "tls"}}}, config=config)
    assert recorded_tls_settings(program["StatefulSet sessions-sentinel"].inputs["spec"]["template"]) == config
    lines = config_data(SentinelArgs.model_validate({"networking": {"tls": ISSUED}, "config": config}))[CONFIG]
    assert 'tls-protocols "TLSv1.2 TLSv1.3"\n' in lines
    assert "tls-" not in config_data(SentinelArgs(config=config))[CONFIG]


def test_sentinels_accept_no_other_setting() -> None:
    with pytest.raises(pulumi.RunError, match="cannot have port"):
        SentinelArgs(config={"port": "1"})
