"""The agent's parsing of `INFO` from a real server, when clients have injected arbitrary bytes into it."""

from __future__ import annotations

import io
import threading
import time

import pytest

from tests.dataplane.replication_group import FIRST, ReplicationGroup, spec_of
from tests.dataplane.servers import PORT
from valkeyctl.agent.log import Log
from valkeyctl.agent.server.client import ServerConnection
from valkeyctl.agent.server.monitor import REPLICATION_POLL, ServerPoller
from valkeyctl.agent.server.state import ServerPhase, replication_state
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.auth.acl import OPERATOR, server_rules
from valkeyctl.dataplane.model import Endpoint


@pytest.mark.parametrize("error", [b"B\xffD it is", b"B\x0cD it is", b"B\xc2\x85role:slave it is"])
def test_info_is_parsed_despite_arbitrary_bytes_in_errorstats(error: bytes) -> None:
    """`INFO errorstats` includes the first word of each error verbatim, and a script can choose that word."""
    with ReplicationGroup(spec_of(0), "9.1") as group:
        group.start(FIRST, replicaof=None)
        address = group.servers[FIRST].address
        connection = ServerConnection(address, PORT, 5.0)
        connection.execute(("EVAL", b"return redis.error_reply(ARGV[1])", "0", error))
        errorstats = connection.execute(("INFO", "errorstats"))[0]
        assert isinstance(errorstats, bytes)
        assert b"errorstat_" + error.split(b" ")[0].replace(b":", b"_") in errorstats
        connection.execute(("ACL", "SETUSER", OPERATOR, "on", ">x", *server_rules(cluster=False)[OPERATOR]))
        connection.close()
        poller, stopping = (
            ServerPoller(address, PORT, lambda: (b"x",), Log(to=io.StringIO()), REPLICATION_POLL),
            threading.Event(),
        )
        thread = threading.Thread(target=poller.run, args=(Worker(stopping),))
        thread.start()
        try:
            deadline = time.monotonic() + 10
            while poller.state.phase is not ServerPhase.SERVING and time.monotonic() < deadline:
                poller.wait(poller.state.number, 1.0)
            live = replication_state(poller.state)
            assert live is not None, poller.state
            assert live.is_primary
            assert live.view(Endpoint(FIRST, "", "", address, PORT)).upstream is None
        finally:
            stopping.set()
            poller.request_poll()
            thread.join(10)
