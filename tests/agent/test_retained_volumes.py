"""Retained volumes of a removed shard: on scale-out, the stale data of a member that was down is set aside."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.agent import cluster
from tests.agent.pods import Pods, eventually
from tests.dataplane import test_shard_removal
from tests.dataplane.cluster_helpers import read, run
from tests.dataplane.servers import Fleet
from valkeyctl.dataplane.model import Member

THREE, TWO = (
    replace(spec, node_timeout_ms=cluster.SPEC.node_timeout_ms)
    for spec in (test_shard_removal.THREE, test_shard_removal.TWO)
)
RDB, AOF = {"save": "3600 1"}, {"appendonly": "yes", "appendfsync": "always"}


def scale_in(pods: Pods, unreachable: Member) -> None:
    """Remove shard 2 while one of its members is down, and stop its Pods. Their data directories remain."""
    pods.pods[unreachable].stop()
    spec = replace(TWO, leaving=THREE.shard_members(2))
    run(pods, spec)
    pods.spec = TWO
    for member in THREE.shard_members(2):
        if member != unreachable:
            pods.pods[member].stop()


@pytest.mark.parametrize("forgotten", [Member(2, 0), Member(2, 1)], ids=["primary", "replica"])
@pytest.mark.parametrize(("settings", "data"), [(RDB, "dump.rdb"), (AOF, "appendonlydir")], ids=["RDB", "AOF"])
def test_stale_volume_of_forgotten_node_is_set_aside_on_scale_out(
    version: str, settings: dict[str, str], data: str, forgotten: Member
) -> None:
    with Pods(THREE, version, settings) as pods:
        cluster.form(pods)
        keys = cluster.fill(pods, 2)
        if settings is RDB:
            pods.execute(forgotten, "SAVE")
        forgotten_id = str(pods.execute(forgotten, "CLUSTER", "MYID"))
        scale_in(pods, forgotten)
        # A key that is deleted now must not reappear from the old volume.
        deleted = next(key for key in keys if Fleet.slot(key) in TWO.layout[0])
        pods.execute(Member(0, 0), "DEL", deleted)
        del keys[deleted]
        pods.spec = THREE
        for member in THREE.shard_members(2):
            pods.pods[member].start()
        eventually(lambda: all(pods.execute(member, "PING") for member in THREE.shard_members(2)), pods)
        run(pods, THREE)
        eventually(lambda: cluster.ready(pods), pods)
        assert forgotten_id not in str(pods.execute(Member(0, 0), "CLUSTER", "NODES"))
        folders = list((pods.pods[forgotten].folder / "data").glob("set-aside-*"))
        assert [{data, "nodes.conf"} <= {left.name for left in folder.iterdir()} for folder in folders] == [True]
        assert forgotten_id in (folders[0] / "nodes.conf").read_text()
        for member in set(THREE.members) - {forgotten}:
            assert not list((pods.pods[member].folder / "data").glob("set-aside-*")), (
                f"{member} must have no set-aside data"
            )
        assert read(pods, [*keys, deleted]) == {**keys, deleted: None}
