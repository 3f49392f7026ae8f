"""The agent's test of its outgoing connections, by which `pulumi up` detects a NetworkPolicy that blocks them.

The test opens TCP connections and resolves one name. It sends no data, so its route needs no authentication.
"""

import json
import socket
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from enum import StrEnum
from ipaddress import ip_address

from valkeyctl.agent.http import Request, Response, Route
from valkeyctl.kube.labels import CLUSTER_DOMAIN_VARIABLE, service_host

PATH = "/connectivity"
TIMEOUT_S = 1.5
"""Seconds for the whole test."""
_MAX_ADDRESS_BYTES = 45


class Destination(StrEnum):
    """A destination that the Pods of an instance need to reach."""

    API_SERVER = "apiServer"
    PEER = "peer"
    DNS = "dns"


def connectivity_route(variables: Mapping[str, str], agent_port: int) -> Route:
    """Return the route that tests the connections of a Pod with the environment `variables`.

    The request body is the IP address of another member, or empty. The response is a JSON list of the unreachable
    destinations.
    """
    name = service_host("kubernetes", "default", variables.get(CLUSTER_DOMAIN_VARIABLE))
    api_server = (variables["KUBERNETES_SERVICE_HOST"], int(variables.get("KUBERNETES_SERVICE_PORT", "443")))

    def route(request: Request) -> Response:
        if len(request.body) > _MAX_ADDRESS_BYTES:
            return Response(400, b"the body is too long for an IP address\n")
        try:
            peer = str(ip_address(request.body.decode())) if request.body else ""
        except ValueError:
            return Response(400, b"the body must be an IP address\n")
        tests: dict[Destination, Callable[[], object]] = {Destination.DNS: lambda: socket.getaddrinfo(name, None)}
        # With a proxy, the API server may be reachable although a direct connection fails.
        if not (variables.get("HTTPS_PROXY") or variables.get("https_proxy")):
            tests[Destination.API_SERVER] = lambda: socket.create_connection(api_server, TIMEOUT_S).close()
        if peer:
            tests[Destination.PEER] = lambda: socket.create_connection((peer, agent_port), TIMEOUT_S).close()
        return Response(200, json.dumps(_failed(tests)).encode(), {"Content-Type": "application/json"})

    return route


def _failed(tests: Mapping[Destination, Callable[[], object]]) -> list[Destination]:
    """Run the tests concurrently, and return those that raise an error or exceed `TIMEOUT_S`."""
    pool = ThreadPoolExecutor(len(tests))
    futures = {destination: pool.submit(test) for destination, test in tests.items()}
    pool.shutdown(wait=False)  # A DNS lookup has no timeout argument, and cannot be canceled.
    done = wait(futures.values(), TIMEOUT_S).done
    return sorted(destination for destination, future in futures.items() if future not in done or future.exception())
