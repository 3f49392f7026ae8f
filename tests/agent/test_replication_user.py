"""The replication user, whose generated password prevents syncing from another instance's server."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.agent.group_pods import FIRST, INSTANCE, OWNER, SECOND, GroupPods, eventually, group_pods
from tests.agent.pods import PASSWORD
from tests.dataplane.servers import Server, new_address
from tests.desired_states import group_state
from valkeyctl.dataplane.auth.acl import REPLICATION


@pytest.fixture
def pods() -> Iterator[GroupPods]:
    with group_pods("9.1", group_state(OWNER, INSTANCE, "replica", 1)) as pods:
        pods.start()
        pods.up()
        eventually(lambda: pods.settled(FIRST), pods)
        yield pods


def test_replica_does_not_sync_from_server_of_another_instance(pods: GroupPods) -> None:
    """A foreign server gets the primary's old address, as can happen when a Kubernetes node restarts."""
    keys, hosts = pods.fill(), pods.root / "hosts"
    original, address, folder = hosts.read_text(), new_address(), pods.root / "foreign"
    folder.mkdir()
    foreign = Server("9.1", address, address, folder, {"requirepass": PASSWORD.decode()}, cluster_mode=False)
    foreign.start()
    try:
        foreign.await_ping()
        with foreign.client() as client:
            client.set("foreign", "key")
            client.execute_command("ACL", "SETUSER", REPLICATION, "on", ">its own", "+@all")
            hosts.write_text(original.replace(f"{pods.pods[FIRST].address} ", f"{address} "))
            pods.execute(FIRST, "CLIENT", "KILL", "TYPE", "replica")
            eventually(lambda: REPLICATION in [item["username"] for item in client.acl_log()], pods)
            assert pods.has_keys(SECOND, keys)
        hosts.write_text(original)
        eventually(lambda: pods.settled(FIRST), pods)
        assert pods.has_keys(SECOND, keys)
    finally:
        foreign.kill()


def test_deleted_replication_user_is_recreated_on_primary(pods: GroupPods) -> None:
    pods.execute(FIRST, "ACL", "DELUSER", REPLICATION)
    eventually(lambda: f"created user {REPLICATION}" in pods.pods[FIRST].log(), pods)
    eventually(lambda: pods.settled(FIRST), pods)
