"""What the preview says about a move into a cluster, and how the Job judges a source that has changed its history."""

import pytest

from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.follow.rules import describe_loss
from valkeyctl.kube.records.follow import FollowReport
from valkeyctl.operations.steps.bootstrap.follow_preview import cluster_warnings

DATASET = Dataset(server="Redis 7.0.15", shards=1, databases={0: 900, 3: 1200, 5: 1}, memory_bytes=0)


def test_preview_names_what_a_cluster_cannot_take() -> None:
    databases, swap, slots = cluster_warnings(DATASET, {"get": 90, "mget": 5, "eval": 7, "swapdb": 1}, 1)
    assert ("3 (1,200 keys)" in databases, "5 (1 key)" in databases, "cluster-databases: 6" in databases) == (True,) * 3
    assert ("SWAPDB" in swap, "run EVAL, MGET," in slots) == (True, True)
    assert list(cluster_warnings(DATASET, {"get": 90}, 6)) == []


def server(history: str, keys: int, previous: str = "0") -> dict[str, str]:
    return {"master_replid": history, "master_replid2": previous, "db0": f"keys={keys},expires=0"}


@pytest.mark.parametrize(
    ("origin", "servers", "is_loss"),
    [
        pytest.param("old", [server("a", 0), server("b", 0)], False, id="flush"),
        pytest.param("old", [server("c", 990, "a"), server("b", 1000)], False, id="failover"),
        pytest.param("old", [server("c", 990), server("b", 1000)], False, id="restart from an AOF"),
        pytest.param("old", [server("b", 2000)], False, id="scale-in"),
        pytest.param("old", [server("c", 20), server("b", 1000)], True, id="one shard restarts empty"),
        pytest.param("old", [server("c", 20, "a"), server("b", 1000)], True, id="one shard restarts from an old RDB"),
        pytest.param("other", [server("a", 1000), server("b", 1000)], False, id="another address"),
        pytest.param("other", [server("c", 990, "a"), server("d", 990, "b")], False, id="address of the new primaries"),
        pytest.param("other", [server("c", 5000)], True, id="unrelated server"),
    ],
)
def test_only_a_source_that_has_lost_its_data_is_refused(
    origin: str, servers: list[dict[str, str]], *, is_loss: bool
) -> None:
    last = FollowReport(origin="old", histories={"a": 1000, "b": 1000})
    assert bool(describe_loss(last, origin, servers)) == is_loss
