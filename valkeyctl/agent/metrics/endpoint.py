"""The HTTP endpoint that Prometheus scrapes.

It has its own port and connection limit. The NetworkPolicy can therefore admit scrapers without exposing the peer API,
and scrapers cannot use up the connections of the kubelet's probes. The first scrape imports prometheus_client, so that
the server's start does not wait for it.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

from valkeyctl.agent.http import AgentHttpServer, Request, Response
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.startup.gate import StartupGate
from valkeyctl.kube.labels import status_name

if TYPE_CHECKING:
    from valkeyctl.kube.api.objects import Object
    from valkeyctl.kube.records.status import InstanceStatus

SOURCE = "metrics"
PATH = "/metrics"


def metrics_server(local: LocalMember, gate: StartupGate, status: StatusWatch) -> AgentHttpServer | None:
    """Return a server for the metrics, or None if the port is taken, which must not stop the agent."""
    environment, log = local.environment, local.log

    def scrape(request: Request) -> Response:
        from prometheus_client import CONTENT_TYPE_PLAIN_0_0_4, REGISTRY, generate_latest  # noqa: PLC0415

        from valkeyctl.agent.metrics.collector import AgentCollector  # noqa: PLC0415

        if request.method not in ("GET", "HEAD"):
            return Response(405, b"method not allowed: use GET\n", {"Allow": "GET"})
        body = generate_latest(REGISTRY) + generate_latest(AgentCollector(local, gate, status))
        return Response(200, body, {"Content-Type": CONTENT_TYPE_PLAIN_0_0_4})

    try:
        return AgentHttpServer(environment.address, environment.metrics_port, {PATH: scrape}, log)
    except OSError as error:
        log.warning(SOURCE, f"cannot serve metrics on port {environment.metrics_port}: {error}")
        return None


class StatusWatch:
    """The instance's status, from a watch that the first scrape starts. Unscraped agents send no request for it."""

    def __init__(self, local: LocalMember) -> None:
        self._local = local
        self._running = threading.Lock()
        self._status: InstanceStatus | None = None

    def current(self) -> InstanceStatus | None:
        """Return the latest status, or None if none was received. Never blocks. Starts the watch unless it runs."""
        if self._running.acquire(blocking=False):
            threading.Thread(target=self._run, name="status-watch", daemon=True).start()
        return self._status

    def _run(self) -> None:
        from valkeyctl.kube.api.errors import KubeError  # noqa: PLC0415
        from valkeyctl.kube.api.objects import path_of  # noqa: PLC0415 - slow import
        from valkeyctl.kube.api.watch import ObjectWatch  # noqa: PLC0415 - slow import
        from valkeyctl.kube.records.status import parse_status  # noqa: PLC0415

        def on_change(config_map: Object | None) -> None:
            self._status = None if config_map is None else parse_status(config_map)

        def on_error(error: KubeError) -> None:
            self._local.log.warning(SOURCE, f"cannot watch the instance's status: {error.problem}")

        env = self._local.environment
        try:
            collection = path_of("v1", "configmaps", env.namespace)
            ObjectWatch(
                self._local.api(), collection, status_name(env.instance), on_change=on_change, on_error=on_error
            ).run()
        except KubeError as error:
            on_error(error)
        finally:
            self._running.release()
