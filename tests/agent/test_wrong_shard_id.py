"""The restart of a node that was killed while it had a wrong shard ID for a replica."""

from tests.agent.pods import NODE_TIMEOUT_MS, Pods, eventually
from tests.agent.shard_ids import SHARD_ID
from tests.dataplane import cluster_helpers
from tests.support.core import each_version
from valkeyctl.dataplane.model import Member

SPEC = cluster_helpers.spec_of(1, 1, node_timeout_ms=NODE_TIMEOUT_MS)
PRIMARY, REPLICA = Member(0, 0), Member(0, 1)


@each_version
def test_node_starts_with_a_wrong_shard_id_in_its_table(version: str) -> None:
    """The newest server corrects the ID itself. For 8.1, this tests `align_shard_ids`."""
    with Pods(SPEC, version, {}) as pods:
        pods.start()
        cluster_helpers.run(pods)
        pod = pods.pods[REPLICA]
        pod.stop()
        table = pod.folder / "data" / "nodes.conf"
        lines = table.read_text().splitlines(keepends=True)
        table.write_text("".join(SHARD_ID.sub(f"shard-id={'0' * 40}", one) if "slave" in one else one for one in lines))
        pod.start()
        shard_id = pods.execute(PRIMARY, "CLUSTER", "MYSHARDID")
        eventually(lambda: pods.execute(REPLICA, "CLUSTER", "MYSHARDID") == shard_id, pods, timeout_s=20)
