"""`force_full_sync` with real servers: it discards a replica's own writes, but never a primary's data."""

from __future__ import annotations

import pytest

from tests.dataplane.replication_group import FIRST, SECOND, ReplicationGroup, spec_of
from tests.dataplane.servers import PORT, VERSIONS
from valkeyctl.agent.client import ServerConnection
from valkeyctl.agent.config.sync import force_full_sync


@pytest.mark.parametrize("version", VERSIONS)
def test_full_sync_discards_writes_made_on_replica(version: str) -> None:
    with ReplicationGroup(spec_of(1), version) as dataset:
        dataset.start(FIRST, replicaof=None)
        dataset.start(SECOND)
        connection = ServerConnection(dataset.servers[SECOND].address, PORT, 5.0)
        assert not force_full_sync(connection), "an unlinked replica may hold the only copy"
        dataset.follow(SECOND, FIRST)
        dataset.await_link(SECOND, to=FIRST)
        dataset.write(FIRST, "kept", 3)
        dataset.ask(SECOND, "CONFIG", "SET", "replica-read-only", "no")
        dataset.ask(SECOND, "SET", "stray", "1")
        dataset.ask(SECOND, "CONFIG", "SET", "replica-read-only", "yes")
        assert force_full_sync(connection)
        connection.close()
        dataset.await_link(SECOND, to=FIRST)
        assert dataset.ask(SECOND, "GET", "stray") is None
        assert dataset.ask(SECOND, "GET", "kept:0") == "0"


def test_full_sync_request_keeps_data_of_primary() -> None:
    with ReplicationGroup(spec_of(0), "9.1") as dataset:
        dataset.start(FIRST, replicaof=None)
        dataset.write(FIRST, "kept", 3)
        connection = ServerConnection(dataset.servers[FIRST].address, PORT, 5.0)
        assert force_full_sync(connection)
        connection.close()
        assert dataset.ask(FIRST, "GET", "kept:0") == "0"
