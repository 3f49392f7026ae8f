"""`force_full_sync` with real servers: it discards a replica's own writes, but never a primary's data."""

from tests.dataplane.replication_group import FIRST, SECOND, ReplicationGroup, spec_of
from tests.dataplane.servers import PORT
from valkeyctl.agent.config.sync import force_full_sync
from valkeyctl.dataplane.connection.wire import ServerConnection


def test_full_sync_discards_writes_made_on_replica(version: str) -> None:
    with ReplicationGroup(spec_of(1), version) as group:
        group.start(FIRST, replicaof=None)
        group.start(SECOND)
        connection = ServerConnection(group.servers[SECOND].address, PORT, 5.0)
        assert not force_full_sync(connection), "an unlinked replica may hold the only copy"
        group.follow(SECOND, FIRST)
        group.await_link(SECOND, to=FIRST)
        group.write(FIRST, "kept", 3)
        with ServerConnection(group.servers[FIRST].address, PORT, 5.0) as to_primary:
            assert force_full_sync(to_primary)
        group.execute(SECOND, "CONFIG", "SET", "replica-read-only", "no")
        group.execute(SECOND, "SET", "stray", "1")
        group.execute(SECOND, "CONFIG", "SET", "replica-read-only", "yes")
        assert force_full_sync(connection)
        connection.close()
        group.await_link(SECOND, to=FIRST)
        assert group.execute(SECOND, "GET", "stray") is None
        assert group.execute(SECOND, "GET", "kept:0") == "0"
