"""The agents' test of whether the network plugin enforces the NetworkPolicy of a cluster (ADR 9).

Each agent listens on a port that the policy opens to nobody, and on request tries to reach that port of another member.
The request names no address, and the result has no secret, so it needs no signature.
"""

import json
import socket
import time
from enum import StrEnum
from http import HTTPStatus

from valkeyctl.agent import http
from valkeyctl.agent.env import CLOSED_PORT, Environment
from valkeyctl.agent.log import Log
from valkeyctl.agent.peers.client import Peers

PATH = "/enforcement"
SETTLE_S = 60.0
"""Seconds that a network plugin may take to apply a policy to a new Pod. Many admit all traffic until then."""
CONNECT_TIMEOUT_S = 0.3
"""Seconds after which a connection counts as dropped. The peer's kernel accepts it, however busy its agent is."""
REPLY_TIMEOUT_S = 2.0
_MAX_CANDIDATES = 3
_SETTLED_PATH = "/settled"


class Enforcement(StrEnum):
    """The result of a test."""

    ENFORCED = "Enforced"
    NOT_ENFORCED = "NotEnforced"
    PENDING = "Pending"
    """The port is reachable, but its Pod is younger than `SETTLE_S`."""
    UNKNOWN = "Unknown"


def closed_port_server(environment: Environment, log: Log) -> http.AgentHttpServer | None:
    """Return the server of `CLOSED_PORT`, or None if the port is taken, which must not stop the agent."""
    started_at = time.monotonic()

    def is_settled() -> tuple[bool, str]:
        age_s = time.monotonic() - started_at
        return age_s >= SETTLE_S, f"listening for {age_s:.0f} s"

    routes = {_SETTLED_PATH: http.probe(is_settled)}
    try:
        return http.AgentHttpServer(environment.address, CLOSED_PORT, routes, log, http.SCRAPE_LIMITS)
    except OSError as error:
        log.warning("enforcement", f"cannot listen on port {CLOSED_PORT} to test the NetworkPolicy: {error}")
        return None


def enforcement_route(peers: Peers) -> http.Route:
    """Return the route that runs the test, and responds with the `Enforcement` as JSON."""

    def route(_request: http.Request) -> http.Response:
        return http.Response(200, json.dumps(probe_peer(peers)).encode(), {"Content-Type": "application/json"})

    return route


def probe_peer(peers: Peers) -> Enforcement:
    """Try to reach `CLOSED_PORT` of another member.

    The member must first respond on the peer API. Its signature shows that the address still belongs to this instance,
    and that a failure is not that of the whole network.
    """
    addresses = peers.addresses()
    responding = peers.query(sorted(addresses)[:_MAX_CANDIDATES], REPLY_TIMEOUT_S)
    if not responding:
        return Enforcement.UNKNOWN
    target = (addresses[min(responding)], CLOSED_PORT)
    try:
        socket.create_connection(target, CONNECT_TIMEOUT_S).close()
    except OSError:
        return Enforcement.ENFORCED  # Plugins either drop or reject the packet.
    # A connection alone proves nothing, because the proxy of a service mesh accepts any.
    request = http.Request("GET", _SETTLED_PATH, {}, b"")
    match http.send_all({target: (target, request)}, REPLY_TIMEOUT_S).get(target):
        case http.Response(status=HTTPStatus.OK):
            return Enforcement.NOT_ENFORCED
        case http.Response(status=HTTPStatus.SERVICE_UNAVAILABLE):
            return Enforcement.PENDING
        case _:
            return Enforcement.UNKNOWN
