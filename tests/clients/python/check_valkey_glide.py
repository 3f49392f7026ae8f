"""Common uses of valkey-glide, which does not support Sentinel. Arguments: topology, hosts, port."""

import os
import sys
from typing import Any

import glide_sync as glide


def connect(*, cluster: bool, hosts: str, port: int) -> Any:
    config = glide.GlideClusterClientConfiguration if cluster else glide.GlideClientConfiguration
    patterns = {config.PubSubChannelModes.Pattern: {"news.*"}}
    return (glide.GlideClusterClient if cluster else glide.GlideClient).create(
        config(
            [glide.NodeAddress(host, port) for host in hosts.split(",")],
            credentials=glide.ServerCredentials(os.environ["PASSWORD"]),
            client_name="check",
            request_timeout=10_000,
            # This strategy queries the availability zone of each server.
            read_from=glide.ReadFrom.AZ_AFFINITY,
            client_az=os.environ.get("READ_IN_ZONE", "zone-a"),
            pubsub_subscriptions=config.PubSubSubscriptions(patterns, None, None),
        )
    )


def check(client: Any, *, cluster: bool) -> None:
    if "READ_IN_ZONE" in os.environ:
        for _ in range(20):
            client.get("{a}string")
        return
    assert client.set("{a}string", "value") == glide.OK
    client.mget(["{a}string", "{b}string", "{c}string"])
    batch = (glide.ClusterBatch if cluster else glide.Batch)(is_atomic=True).incr("{a}counter").expire("{a}counter", 60)
    assert client.exec(batch, raise_on_error=True)[1]
    assert client.invoke_script(glide.Script("return server.call('get', KEYS[1])"), keys=["{a}string"]) == b"value"
    client.scan(glide.ClusterScanCursor() if cluster else "0")
    assert client.info()
    client.publish("hello", "news.today")
    assert client.get_pubsub_message().message == b"hello"


if __name__ == "__main__":
    is_cluster = sys.argv[1] == "cluster"
    connected = connect(cluster=is_cluster, hosts=sys.argv[2], port=int(sys.argv[3]))
    check(connected, cluster=is_cluster)
    connected.close()
