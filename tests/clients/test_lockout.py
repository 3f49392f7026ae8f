"""Long-lived clients of real libraries during the lockout of a restore."""

from __future__ import annotations

import os
import subprocess
import time

import pytest

from tests.agent.config_sync_env import eventually
from tests.clients.deployment import PASSWORD, Deployment, execute
from tests.clients.test_default_user import CLIENTS
from tests.dataplane.servers import PORT

#: Long enough for commands and several reconnects to fail.
LOCKOUT_S = 5


@pytest.mark.parametrize(("client", "topology"), [(client, one) for client in CLIENTS for one in CLIENTS[client]])
def test_client_reconnects_by_itself(
    request: pytest.FixtureRequest, deployment: Deployment, client: str, topology: str
) -> None:
    primary = deployment.entry_points["cluster" if topology == "cluster" else "standalone"]

    def writes() -> str:
        return execute(primary, "INFO", "persistence").partition("rdb_changes_since_last_save:")[2].split()[0]

    command = [*request.getfixturevalue(client), topology, deployment.entry_points[topology], str(PORT)]
    before = writes()
    with subprocess.Popen(command, env={**os.environ, "PASSWORD": PASSWORD, "COUNT_FOREVER": "{b}count"}) as process:
        try:
            eventually(lambda: writes() != before)
            with deployment.locked():
                before = writes()
                time.sleep(LOCKOUT_S)
                assert writes() == before
            eventually(lambda: writes() != before)
        finally:
            process.kill()
            deployment.take_denials()
