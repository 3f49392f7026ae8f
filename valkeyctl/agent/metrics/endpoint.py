"""The HTTP endpoint that Prometheus scrapes.

It has its own port and connection limit. The NetworkPolicy can therefore admit scrapers without exposing the peer API,
and scrapers cannot use up the connections of the kubelet's probes.
"""

from __future__ import annotations

from prometheus_client import REGISTRY, generate_latest
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4
from prometheus_client.registry import Collector

from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.http import AgentHttpServer, Request, Response
from valkeyctl.agent.metrics.gauges import SOURCE

PATH = "/metrics"


def metrics_server(environment: Environment, gauges: Collector, log: Log) -> AgentHttpServer | None:
    """Return a server for the counters and `gauges`, or None if the port is taken, which must not stop the agent."""

    def scrape(request: Request) -> Response:
        if request.method not in ("GET", "HEAD"):
            return Response(405, b"method not allowed: use GET\n", {"Allow": "GET"})
        body = generate_latest(REGISTRY) + generate_latest(gauges)
        return Response(200, body, {"Content-Type": CONTENT_TYPE_PLAIN_0_0_4})

    try:
        return AgentHttpServer(environment.address, environment.metrics_port, {PATH: scrape}, log)
    except OSError as error:
        log.warning(SOURCE, f"cannot serve metrics on port {environment.metrics_port}: {error}")
        return None
