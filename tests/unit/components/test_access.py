"""Tests for `networking.access`: the Services that it renders, and the specs that it refuses."""

from typing import Any

import pulumi
import pytest
from pydantic import ValidationError

from tests.support.specs import INTERNAL_BALANCER
from tests.unit.components.recording import Program, declare
from valkey_components import Access, Networking, SentinelArgs, ValkeySentinel

TLS = {"certificate": {"secretName": "tls"}}
NODE_PORT, BALANCER = {"type": "NodePort", "privateNodes": True}, INTERNAL_BALANCER
DOMAIN = {"hostnames": {"domain": "example.com"}}


def deploy(architecture: str, access: dict[str, Any], *, tls: object = None, **more: object) -> Program:
    return declare(architecture, "t", networking={"access": access, "tls": tls}, **more)


def exposed(program: Program) -> dict[str, dict[str, Any]]:
    return {one.name: one.inputs for one in program.of("Service") if one.inputs["spec"]["type"] != "ClusterIP"}


def test_cluster_gets_a_service_for_each_member() -> None:
    access = {
        **BALANCER,
        **DOMAIN,
        "annotations": {"example.com/address": "ip-{service}"},
        "ports": {"s1-1": 30011},
        "ipFamilies": ["IPv6", "IPv4"],
        "sourceRanges": ["10.0.0.0/8"],
    }
    program = deploy("cluster", access, tls=TLS)
    services = exposed(program)
    assert sorted(services) == [f"t-s{shard}-{ordinal}" for shard in range(3) for ordinal in range(3)]
    annotations, spec = services["t-s1-1"]["metadata"]["annotations"], services["t-s1-1"]["spec"]
    assert annotations["example.com/address"] == "ip-t-s1-1"
    assert annotations["external-dns.alpha.kubernetes.io/hostname"] == "t-s1-1.example.com"
    assert (spec["selector"]["valkeyctl/shard"], spec["selector"]["apps.kubernetes.io/pod-index"]) == ("1", "1")
    assert [(port["port"], port["nodePort"]) for port in spec["ports"]] == [(6379, 30011)]
    assert (spec["ipFamilies"], spec["ipFamilyPolicy"]) == (["IPv6", "IPv4"], "RequireDualStack")
    assert (spec["loadBalancerSourceRanges"], spec["publishNotReadyAddresses"]) == (["10.0.0.0/8"], True)
    assert "nodePort" not in services["t-s0-0"]["spec"]["ports"][0]
    assert spec["allocateLoadBalancerNodePorts"] is False
    preflight = program["Preflight t"].inputs
    assert set(services) <= {entry["name"] for entry in preflight["objects"] if entry["kind"] == "Service"}
    assert preflight["tls"]["external"] == [f"{name}.example.com" for name in sorted(services)]


def test_outside_sentinel_clients_get_a_service_for_each_pod() -> None:
    program = deploy("failover", {**BALANCER, "sentinels": True}, replicas=1)
    services = exposed(program)
    assert sorted(services) == ["t-ro", "t-rw", "t-s0-0", "t-s0-1", "t-sentinel-0", "t-sentinel-1", "t-sentinel-2"]
    assert services["t-sentinel-2"]["spec"]["selector"]["apps.kubernetes.io/pod-index"] == "2"
    assert services["t-sentinel-2"]["spec"]["ports"][0]["port"] == 26379
    assert {f"t-{name}" for name in program["PrimaryAssignment t"].inputs["access"]["services"]} == set(services)


@pytest.mark.parametrize(
    ("architecture", "access"), [("cluster", {**NODE_PORT, **DOMAIN}), ("failover", {**BALANCER, "sentinels": True})]
)
def test_exposing_an_instance_replaces_no_pod(architecture: str, access: dict[str, Any]) -> None:
    before, after = ([one.inputs for one in deploy(architecture, a).of("StatefulSet")] for a in ({}, access))
    assert before == after


@pytest.mark.parametrize(("hostnames", "preferred"), [(True, "hostname"), (False, "ip")])
def test_hostnames_select_the_endpoint_type(*, hostnames: bool, preferred: str) -> None:
    settings = deploy("cluster", {"hostnames": hostnames})["SlotAssignment t"].inputs["settings"]
    assert settings["live"]["cluster-preferred-endpoint-type"] == preferred


SENTINELS = {**BALANCER, "sentinels": True}


@pytest.mark.parametrize(
    ("architecture", "access", "more", "key", "fact"),
    [
        ("cluster", NODE_PORT, {"version": "8.1"}, "type", "Valkey 9.0"),
        ("cluster", NODE_PORT, {"image": "example.com/valkey:stable"}, "type", "Valkey 9.0"),
        ("cluster", BALANCER, {"tls": TLS}, "type", "hostnames.domain"),
        ("cluster", {**BALANCER, "hostnames": True}, {}, "type", "hostnames.domain"),
        ("cluster", {"type": "NodePort"}, {}, "type", "privateNodes: true"),
        ("replica", {"type": "NodePort"}, {}, "type", "privateNodes: true"),
        ("failover", {"type": "NodePort"}, {}, "type", "privateNodes: true"),
        ("replica", {**BALANCER, "allocateLoadBalancerNodePorts": True}, {}, "type", "bypass sourceRanges"),
        ("replica", {**BALANCER, "ports": {"rw": 30001}}, {}, "type", "bypass sourceRanges"),
        ("replica", {"type": "LoadBalancer", "privateNodes": True}, {}, "type", "internal load balancer"),
        ("cluster", {**NODE_PORT, "ports": {"s3-0": 30001}}, {}, "ports.s3-0", "no such Service"),
        ("cluster", {**BALANCER, "ports": {"s0-0": 30001, "s0-1": 30001}}, {}, "ports.s0-1", "port of s0-0"),
        ("cluster", {**BALANCER, "ports": {"s0-0": 70000}}, {}, "ports.s0-0", "node port range"),
        ("cluster", {"ports": {"s0-0": 30001}}, {}, "ports", "NodePort or LoadBalancer"),
        ("cluster", DOMAIN, {}, "hostnames.domain", "NodePort or LoadBalancer"),
        ("cluster", {**BALANCER, "hostnames": {"domain": "a.svc"}}, {}, "hostnames.domain", "label svc"),
        ("cluster", {**BALANCER, "hostnames": {"domain": "*.a.com"}}, {}, "hostnames.domain", "DNS domain"),
        ("cluster", {**NODE_PORT, "sourceRanges": ["10.0.0.0/8"]}, {}, "sourceRanges", "LoadBalancer"),
        ("cluster", {**BALANCER, "sourceRanges": ["10.0.0.1"]}, {}, "sourceRanges.0", "/32"),
        ("cluster", {**BALANCER, "ipFamilies": ["IPv4", "IPv4"]}, {}, "ipFamilies.1", "listed twice"),
        ("cluster", {"annotations": {"valkeyctl/owner": "x"}}, {}, "annotations.valkeyctl/owner.[key]", "reserved"),
        ("cluster", {"trafficDistribution": "PreferClose"}, {}, "trafficDistribution", "AZ affinity"),
        ("cluster", SENTINELS, {}, "sentinels", "architecture: failover"),
        ("replica", SENTINELS, {}, "sentinels", "architecture: failover"),
        ("replica", {**BALANCER, "ipFamilies": ["IPv4", "IPv6"]}, {}, "ipFamilies", "one entry"),
        ("failover", SENTINELS, {"sentinel": {"reference": {"name": "other"}}}, "sentinels", "sentinel.reference"),
        ("failover", SENTINELS, {"tls": TLS}, "type", "hostnames.domain"),
        ("failover", {**SENTINELS, **NODE_PORT}, {}, "type", "hostnames.domain"),
    ],
)
def test_refusals(architecture: str, access: dict[str, Any], more: dict[str, Any], key: str, fact: str) -> None:
    with pytest.raises(ValidationError) as raised:
        deploy(architecture, access, **more)
    (error,) = raised.value.errors()
    assert ".".join(map(str, error["loc"])) == f"networking.access.{key}"
    assert fact in error["msg"]


def test_node_ports_with_tls_need_no_private_nodes() -> None:
    assert sorted(exposed(deploy("replica", {"type": "NodePort"}, tls=TLS))) == ["t-ro", "t-rw"]


def test_private_nodes_alone_expose_nothing() -> None:
    assert exposed(deploy("replica", {"privateNodes": True})) == {}


def test_standalone_sentinels_cannot_be_exposed() -> None:
    with pytest.raises(pulumi.RunError, match=r"networking\.access"):
        ValkeySentinel("shared", SentinelArgs(networking=Networking(access=Access(type="NodePort"))))


def test_restricted_clients_must_include_the_addresses_of_outside_clients() -> None:
    pods, nodes = {"podSelector": {}}, {"ipBlock": {"cidr": "10.0.0.0/16"}}
    Networking.model_validate({"access": BALANCER, "policy": {"clients": [pods, nodes]}}, by_alias=True)
    with pytest.raises(ValidationError, match="add an ipBlock"):
        Networking.model_validate({"access": BALANCER, "policy": {"clients": [pods]}}, by_alias=True)


@pytest.mark.parametrize(("access", "port"), [(SENTINELS, 6379), ({**SENTINELS, **NODE_PORT, **DOMAIN}, 30000)])
def test_egress_allows_the_external_addresses_of_monitored_servers(access: dict[str, Any], port: int) -> None:
    policies = declare("failover", networking={"access": access, "policy": {"egress": True}}).of("NetworkPolicy")
    servers, sentinels = (policy.inputs["spec"]["egress"] for policy in policies)
    for rules in (servers, sentinels):
        assert any("to" not in rule and rule["ports"][0]["port"] == port for rule in rules)
