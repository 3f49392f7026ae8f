"""Delivery of a rotated password to the metrics exporter, without restarting it.

The exporter starts with the password from its environment, so it does not depend on the agent. An entry in its password
file takes precedence, but it reads that file only on `GET /-/reload`. The file is on a memory volume that only these
two containers mount.
"""

from __future__ import annotations

import json
from http import HTTPStatus
from pathlib import Path

from valkeyctl.agent.env import EXPORTER_PORT, Environment
from valkeyctl.agent.files import AppliedConfig, replace_file
from valkeyctl.agent.http import Request, send_all
from valkeyctl.agent.log import Log
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.auth.acl import EXPORTER

SOURCE = "exporter"
INTERVAL_S = 5.0
"""Seconds between checks of the password. The previous one stays valid much longer."""
RELOAD_TIMEOUT_S = 2.0


def server_uri(port: int, *, tls: bool, user: str = "") -> str:
    """Return the URI of the server in the exporter's Pod. With `user`, it is the key in the password file."""
    scheme = "rediss" if tls else "redis"
    userinfo = f"{user}@" if user else ""
    return f"{scheme}://{userinfo}127.0.0.1:{port}"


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
        reload = ((env.address, EXPORTER_PORT), Request("GET", "/-/reload"))
        response = send_all({SOURCE: reload}, RELOAD_TIMEOUT_S).get(SOURCE)
        if response is None or response.status != HTTPStatus.OK:
            cause = "no response" if response is None else f"HTTP status {response.status}"
            self._log.warning(SOURCE, f"cannot make the exporter reload its password file: {cause}")
            return
        if self._delivered:
            self._log.info(SOURCE, "the exporter uses the new password")
        self._delivered = password
