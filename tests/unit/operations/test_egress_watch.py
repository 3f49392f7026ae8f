"""Tests of the detection of blocked egress: the agent's route, and the watch of `pulumi up`."""

import json
import socket
from collections.abc import Callable
from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, pod
from valkeyctl.agent.connectivity import PATH, Destination, connectivity_route
from valkeyctl.agent.http import Request
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.operations.steps.pods import egress
from valkeyctl.operations.steps.pods.egress import EGRESS_TIMEOUT_S, EgressWatch

API, PEER, DNS = Destination.API_SERVER, Destination.PEER, Destination.DNS
Result = set[Destination] | None


def test_agent_reports_the_destinations_that_it_cannot_reach(monkeypatch: pytest.MonkeyPatch) -> None:
    resolve = socket.getaddrinfo

    def fake_dns(host: str, *arguments: Any) -> Any:
        if host == "kubernetes.default.svc.wrong":
            raise socket.gaierror
        return resolve("127.0.0.1" if host == "kubernetes.default.svc" else host, *arguments)

    monkeypatch.setattr(socket, "getaddrinfo", fake_dns)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]

        def unreachable(address: str, **more: str) -> list[str]:
            variables = {"KUBERNETES_SERVICE_HOST": address, "KUBERNETES_SERVICE_PORT": str(port), **more}
            response = connectivity_route(variables, port)(Request("POST", PATH, body=address.encode()))
            return json.loads(response.body)

        assert unreachable("127.0.0.1") == []
        assert unreachable("127.0.0.2") == [API, PEER]
        assert unreachable("127.0.0.2", HTTPS_PROXY="http://proxy") == [PEER]
        assert unreachable("127.0.0.1", CLUSTER_DOMAIN="wrong") == [DNS]


def test_agent_connects_only_to_an_ip_address() -> None:
    route = connectivity_route({"KUBERNETES_SERVICE_HOST": "127.0.0.1"}, 1)
    assert route(Request("POST", PATH, body=b"example.com")).status == 400


@pytest.fixture
def failure(fake: FakeApi, api: Api, monkeypatch: pytest.MonkeyPatch) -> Callable[..., str]:
    """Return a function that runs a watch on two Pods, and returns its error or "".

    The first Pod's agent gives `results` in turn, one per half timeout. The other Pod is ready.
    """

    def run(*results: Result, formed: bool = False, ready: bool = False, peer_responds: bool = True) -> str:
        agent = [{"name": "agent", "state": {"running": {}}}]
        for ordinal, is_ready in enumerate((ready, True)):
            conditions = [{"type": "Ready", "status": str(is_ready)}]
            fake.put(
                f"{PODS}/sessions-s0-{ordinal}", pod(0, ordinal, initContainerStatuses=agent, conditions=conditions)
            )
        members = [Member(0, 0), Member(0, 1)]
        watch = EgressWatch(MemberDiscovery(api, "valkey", "sessions"), members, formed=formed)
        for index, result in enumerate(results):

            def respond(_api: Api, tested: dict[str, Any], _peer: str = "", result: Result = result) -> Result:
                if tested["metadata"]["name"] == "sessions-s0-1":
                    return set() if peer_responds else None
                return None if result is None else set(result)

            monkeypatch.setattr(egress, "request_connectivity_test", respond)
            watch.test_once(index * EGRESS_TIMEOUT_S / 2)
        try:
            watch.check()
        except BlockedError as error:
            return error.render()
        return ""

    return run


@pytest.mark.parametrize("formed", [False, True])
def test_lasting_failure_names_the_destinations_and_the_key(failure: Callable[..., str], *, formed: bool) -> None:
    error = failure(*[{API, PEER}] * 3, formed=formed)
    for fact in ("the Kubernetes API server or their peers", "sessions-s0-0", "networking.policy.egress"):
        assert fact in error


@pytest.mark.parametrize("results", [[{API}] * 2, [{API}, set(), {API}], [{API}, None, {API}], [{API}, {PEER}, {API}]])
def test_short_failure_is_tolerated(failure: Callable[..., str], results: list[Result]) -> None:
    assert failure(*results) == ""


def test_peer_that_is_down_is_not_blamed_on_egress(failure: Callable[..., str]) -> None:
    assert failure(*[{PEER}] * 3, peer_responds=False) == ""


def test_ready_pod_of_a_formed_instance_is_not_tested(failure: Callable[..., str]) -> None:
    assert failure(*[{API}] * 3, formed=True, ready=True) == ""


def test_dns_failure_stops_only_a_new_instance(failure: Callable[..., str]) -> None:
    assert "networking.clusterDomain" in failure(*[{DNS}] * 3)
    assert failure(*[{DNS}] * 3, formed=True) == ""
