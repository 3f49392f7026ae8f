"""Tests of the refusals under the key `networking`."""

import json
from typing import Any

import pytest

from tests.support.specs import in_memory
from valkey_components.settings import parse

ISSUER = {"issuerRef": {"name": "ca"}}
GENERATED = {"certificate": {"generate": True}}
CLIENT_CAS = [{"secretName": "ca"}]


def errors(**instances: Any) -> str:
    return "\n".join(parse({"valkey:instances": json.dumps(in_memory(instances))})[0])


@pytest.mark.parametrize(
    ("networking", "path", "reason"),
    [
        ({"tls": {"certificate": {}}}, "tls.certificate", "requires generate: true, secretName, or issuerRef"),
        ({"tls": {"certificate": {"secretName": "a", **ISSUER}}}, "tls.certificate", "mutually exclusive"),
        (
            {"tls": {"certificate": {"secretName": "a", "dnsNames": ["a"]}}},
            "dnsNames",
            "requires generate or issuerRef",
        ),
        ({"tls": {"certificate": {"secretName": "a-generated-tls"}}}, "secretName", "reserved for generate"),
        ({"tls": {"certificate": {**ISSUER, "dnsNames": ["a b"]}}}, "dnsNames[0]", "DNS name"),
        ({"tls": {"certificate": {"issuerRef": {"name": "a", "kind": "issuer"}}}}, "kind", "Issuer or ClusterIssuer"),
        ({"tls": {"certificate": ISSUER, "clientAuth": "yes"}}, "clientAuth", "none, optional, required"),
        ({"policy": {"clients": {"podSelector": {}}}}, "policy.clients", "must be a list"),
        ({"policy": {"clients": [{}]}}, "clients[0]", "either ipBlock, or podSelector"),
        ({"policy": {"clients": [{"ipBlock": {}, "podSelector": {}}]}}, "clients[0]", "either ipBlock"),
        ({"policy": {"clients": [{"podselector": {}}]}}, "clients[0].podselector", "did you mean podSelector?"),
        ({"policy": {"enabled": False, "clients": []}}, "policy.clients", "no effect with enabled: false"),
        ({"policy": {"enabled": False, "egress": True}}, "policy.egress", "no effect with enabled: false"),
        ({"policy": {"apiServer": {"ports": [8443]}}}, "policy.apiServer", "requires egress"),
        ({"policy": {"egress": True, "apiServer": {"to": []}}}, "apiServer.to", "must not be empty"),
        ({"policy": {"egress": True, "apiServer": {"ports": [0]}}}, "ports[0]", "1 to 65535"),
        ({"clusterDomain": "cluster.local."}, "clusterDomain", "final dot"),
        ({"clusterDomain": "svc.cluster.local"}, "clusterDomain", "leading svc"),
    ],
)
def test_invalid_networking_is_refused_with_its_path(networking: dict[str, Any], path: str, reason: str) -> None:
    (line,) = errors(sessions={"networking": networking}).splitlines()
    assert f"{path} = " in line
    assert reason in line


def logging_in(field: str | None, *users: Any, certificate: Any = None, **client_auth: Any) -> dict[str, Any]:
    settings = {"mode": "optional", "certificateUser": field, **client_auth}
    tls = {"certificate": certificate or {"generate": True}, "clientAuth": settings}
    return {"networking": {"tls": tls}, "users": list(users)}


@pytest.mark.parametrize(
    "spec",
    [
        logging_in("CN", certificate={"secretName": "a"}),
        logging_in("URI", certificate=ISSUER),
        logging_in("CN", ca=CLIENT_CAS),
    ],
)
def test_login_is_refused_if_a_ca_could_sign_the_name_of_a_system_user(spec: dict[str, Any]) -> None:
    (line,) = errors(sessions=spec).splitlines()
    assert "certificateUser = " in line
    assert "system user" in line


@pytest.mark.parametrize(
    "tls",
    [
        {**GENERATED, "clientAuth": "optional"},
        {"certificate": ISSUER, "clientAuth": {"mode": "required", "ca": CLIENT_CAS}},
    ],
)
def test_cluster_with_client_certificates_needs_its_network_policy(tls: dict[str, Any]) -> None:
    networking = {"tls": tls, "policy": {"enabled": False}}
    assert "join the cluster" in errors(sessions={"architecture": "cluster", "networking": networking})
    assert errors(sessions={"architecture": "replica", "networking": networking}) == ""
    assert errors(sessions={"architecture": "cluster", "networking": {**networking, "tls": GENERATED}}) == ""


APP = {"name": "app", "certificate": True}
SHARING = {"architecture": "failover", "sentinel": {"reference": {"name": "other"}}}


@pytest.mark.parametrize(
    ("spec", "path", "reason"),
    [
        ({"users": [APP]}, "users[0].certificate", "requires networking.tls.clientAuth.certificateUser"),
        (logging_in("CN", {**APP, "nopass": True}), "nopass", "mutually exclusive"),
        (logging_in("CN", {**APP, "name": "default"}), "certificate", "not supported for default"),
        (logging_in("CN", {**APP, "name": "é" * 33}), "name", "at most 64 bytes"),
        (logging_in("URI", APP), "name", "must be the URI"),
        (logging_in("URI", {"name": "a://b", "resetpass": True}, ca=CLIENT_CAS), "name", "set certificate: true"),
        (logging_in("CN", mode="none"), "mode", "is none, which ignores client certificates"),
        (logging_in(None, ca=[{}]), "ca[0]", "either secretName or configMapName"),
        ({**logging_in("CN"), "version": "8.1"}, "certificateUser", "Valkey 9.0 or later"),
        ({**logging_in("URI"), "version": "9.0"}, "certificateUser", "9.1 or later for URI; set version"),
        ({**logging_in("CN"), **SHARING}, "certificateUser", "Sentinels of its own"),
        ({**logging_in(None, certificate={"generate": {"rotateCa": "a"}}), **SHARING}, "rotateCa", "on the owner"),
        (logging_in(None, certificate={"generate": "yes"}), "generate", "must be true, or a map"),
    ],
)
def test_invalid_client_authentication_is_refused_with_its_path(spec: dict[str, Any], path: str, reason: str) -> None:
    (line,) = errors(sessions=spec).splitlines()
    assert f"{path} = " in line
    assert reason in line
