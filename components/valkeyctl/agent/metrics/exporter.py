"""The proxy in front of the metrics exporter, and the delivery of a rotated password to it.

The exporter limits neither its connections nor their duration. Anyone who reaches it can get it OOM-killed, which makes
the whole Pod unready. It therefore listens on the loopback address, behind the agent's limits (ADR 11).

The exporter starts with the password from its environment, so it does not depend on the agent. An entry in its password
file takes precedence, but it reads that file only on `GET /-/reload`. The file is on a memory volume that only these
two containers mount.
"""

import json
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from valkeyctl.agent.env import EXPORTER_LOOPBACK, EXPORTER_PORT, Environment
from valkeyctl.agent.files import AppliedConfig, replace_file
from valkeyctl.agent.http import SCRAPE_LIMITS, AgentHttpServer, Request, Response, send_all, wildcard_address
from valkeyctl.agent.log import Log
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.auth.acl import EXPORTER

SOURCE = "exporter"
INTERVAL_S = 5.0
"""Seconds between checks of the password. The previous one stays valid much longer."""
RELOAD_TIMEOUT_S = 2.0
SCRAPE_TIMEOUT_S = 60.0
"""Seconds to wait for the exporter. It keeps working on an abandoned scrape, so a short timeout would pile them up."""
MAX_SCRAPE_BYTES = 8 << 20
"""The limit for the exporter's response, after the compression that the scraper has requested."""
_PATHS: tuple[str, ...] = ("/", "/discover-cluster-nodes", "/health", "/metrics")
_REQUEST_HEADERS = ("accept", "accept-encoding")
_RESPONSE_HEADERS = ("content-type", "content-encoding")


def server_uri(port: int, *, tls: bool, user: str = "") -> str:
    """Return the URI of the server in the exporter's Pod. With `user`, it is the key in the password file."""
    scheme = "rediss" if tls else "redis"
    userinfo = f"{user}@" if user else ""
    return f"{scheme}://{userinfo}127.0.0.1:{port}"


def exporter_proxy(environment: Environment, log: Log) -> AgentHttpServer | None:
    """Return the server for `EXPORTER_PORT`, or None if the Pod needs none or the port is taken."""
    if not environment.proxies_exporter:
        return None
    routes = dict.fromkeys(_PATHS, _forward)
    try:
        return AgentHttpServer(wildcard_address(environment.address), EXPORTER_PORT, routes, log, SCRAPE_LIMITS)
    except OSError as error:
        log.warning(SOURCE, f"cannot serve the exporter's metrics on port {EXPORTER_PORT}: {error}")
        return None


def _forward(request: Request) -> Response:
    """Return the exporter's response to a GET of the request's path, or the status 502."""
    headers = {name: value for name, value in request.headers.items() if name in _REQUEST_HEADERS}
    try:
        with closing(HTTPConnection(*EXPORTER_LOOPBACK, timeout=SCRAPE_TIMEOUT_S)) as connection:
            connection.request("GET", request.path, headers=headers)
            with connection.getresponse() as response:
                body = response.read(MAX_SCRAPE_BYTES + 1)
    except (OSError, HTTPException) as error:
        return Response(HTTPStatus.BAD_GATEWAY, f"cannot query the exporter: {error}\n".encode())
    if len(body) > MAX_SCRAPE_BYTES:
        return Response(HTTPStatus.BAD_GATEWAY, f"the exporter's response exceeds {MAX_SCRAPE_BYTES} bytes\n".encode())
    content_headers = {name: value for name, value in response.getheaders() if name.lower() in _RESPONSE_HEADERS}
    return Response(response.status, body, content_headers)


class ExporterPasswordSync:
    """The loop that passes the password of `_exporter` to the exporter. Failures are logged and retried."""

    def __init__(self, environment: Environment, file: Path, log: Log) -> None:
        """Create the loop. `file` is the exporter's password file."""
        self._environment = environment
        self._file = file
        self._log = log
        self._applied = AppliedConfig(environment.run)
        self._delivered = b""

    def run(self, worker: Worker) -> None:
        """Call `sync` periodically until the agent stops."""
        while worker.keep_running(INTERVAL_S):
            self.sync()

    def sync(self) -> None:
        """Write the password file and make the exporter reload it, unless it already has the password. Idempotent."""
        env = self._environment
        uri = server_uri(env.client_port, tls=env.tls is not None, user=EXPORTER)
        try:
            password = self._applied.passwords(EXPORTER).outgoing
            if password in (b"", self._delivered):
                return
            replace_file(self._file, json.dumps({uri: password.decode(errors="replace")}).encode())
        except OSError as error:
            self._log.warning(SOURCE, f"cannot write the exporter's password file: {error}")
            return
        address = EXPORTER_LOOPBACK if env.proxies_exporter else (env.address, EXPORTER_PORT)
        reload = (address, Request("GET", "/-/reload"))
        response = send_all({SOURCE: reload}, RELOAD_TIMEOUT_S).get(SOURCE)
        if response is None or response.status != HTTPStatus.OK:
            cause = "no response" if response is None else f"HTTP status {response.status}"
            self._log.warning(SOURCE, f"cannot make the exporter reload its password file: {cause}")
            return
        if self._delivered:
            self._log.info(SOURCE, "the exporter uses the new password")
        self._delivered = password
