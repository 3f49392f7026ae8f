"""Removal of a shard: its disks end up empty, and its unreachable members are forgotten."""

from __future__ import annotations

import time
from dataclasses import replace

import pytest
import valkey

from tests.core import core_on
from tests.dataplane import cluster_helpers
from tests.dataplane.background import Background
from tests.dataplane.servers import NODE_TIMEOUT_MS, Fleet
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.slots import parse_layout


def formed_spec(shards: int, layout: dict[int, str]) -> Spec:
    """Return the spec of a formed cluster with an explicit layout and one replica per shard."""
    return Spec("t", shards, 1, parse_layout(layout), explicit=True, formed=True, node_timeout_ms=NODE_TIMEOUT_MS)


#: The leaving shard has few slots, because their number affects only the duration of the test.
THREE = formed_spec(3, {0: "0-8191", 1: "8192-16283", 2: "16284-16383"})
TWO = formed_spec(2, {0: "0-8191,16284-16333", 1: "8192-16283,16334-16383"})
LONG_TIMEOUT_S = 120.0


@pytest.mark.parametrize("unreachable", [Member(2, 0), Member(2, 1)], ids=["primary", "replica"])
@pytest.mark.parametrize("fault", ["killed", "frozen"])
def test_unreachable_member_of_removed_shard_is_forgotten(version: str, unreachable: Member, fault: str) -> None:
    # Before 9.0, `CLUSTER SETSLOT` waits up to 2 s for replicas while the server still considers them connected.
    options = {"repl-timeout": "6", "repl-ping-replica-period": "2"} if fault == "frozen" else {}
    with Fleet(THREE, version, options) as fleet:
        cluster_helpers.run_fresh(fleet)
        keys = cluster_helpers.write(fleet, Member(2, 0), THREE.layout[2])
        unreachable_id = fleet.ids()[unreachable]
        if fault == "killed":
            fleet.stop(unreachable)
        else:
            fleet.servers[unreachable].freeze()
        spec = replace(TWO, leaving=THREE.shard_members(2))
        view = cluster_helpers.run(fleet, spec, deadline_s=LONG_TIMEOUT_S)
        cluster_helpers.assert_ready(fleet, view, spec)
        for member in spec.members:
            assert unreachable_id not in str(fleet.execute(member, "CLUSTER", "NODES"))
        assert cluster_helpers.read(fleet, list(keys)) == keys


@pytest.mark.parametrize(
    "options",
    [{"appendonly": "yes", "appendfsync": "always"}, {"save": "3600 1"}],
    ids=["AOF", "RDB"],
)
def test_disks_of_removed_members_are_empty(version: str, options: dict[str, str]) -> None:
    """Retained volumes are reused if the shard is added again, so they must not contain stale keys."""
    with Fleet(THREE, version, options) as fleet:
        cluster_helpers.run_fresh(fleet)
        keys = cluster_helpers.write(fleet, Member(2, 0), THREE.layout[2])
        if "save" in options:
            for member in THREE.shard_members(2):
                fleet.execute(member, "SAVE")
        spec = replace(TWO, leaving=THREE.shard_members(2))
        cluster_helpers.assert_ready(fleet, cluster_helpers.run(fleet, spec, deadline_s=LONG_TIMEOUT_S), spec)
        fleet.restart(*spec.leaving)
        assert [fleet.execute(member, "DBSIZE") for member in spec.leaving] == [0, 0]
        view = cluster_helpers.run(fleet, deadline_s=LONG_TIMEOUT_S)
        cluster_helpers.assert_ready(fleet, view)
        assert cluster_helpers.read(fleet, list(keys)) == keys


class KeyPoller(Background):
    """A client that polls one key on one server. `replies` lists the time and the value or error code of each reply."""

    def __init__(self, fleet: Fleet, member: Member, key: str) -> None:
        super().__init__()
        self._client, self._key = fleet.client(member), key
        self.replies: list[tuple[float, str]] = []

    def _run(self) -> None:
        with self._client as client:
            while not self._ending.is_set():
                try:
                    reply = str(client.get(self._key))
                except valkey.ResponseError as error:
                    reply = str(error).split(" ")[0]
                self.replies.append((time.monotonic(), reply))
                time.sleep(0.005)


@core_on("9.1")
def test_leaving_node_redirects_clients_before_reset(version: str) -> None:
    """After leaving, it replies CLUSTERDOWN, which makes client libraries back off or fail the request."""
    with Fleet(THREE, version) as fleet:
        cluster_helpers.run_fresh(fleet)
        (key,) = cluster_helpers.write(fleet, Member(2, 0), THREE.layout[2], 1)
        spec = replace(TWO, leaving=THREE.shard_members(2))
        with KeyPoller(fleet, Member(2, 0), key) as poller:
            cluster_helpers.assert_ready(fleet, cluster_helpers.run(fleet, spec, deadline_s=LONG_TIMEOUT_S), spec)
        redirected_at = [at for at, reply in poller.replies if reply == "MOVED"]
        assert redirected_at[-1] - redirected_at[0] > 0.5, [reply for _, reply in poller.replies][-20:]
        assert poller.replies[-1][1] == "CLUSTERDOWN"
