"""What applications commonly do with valkey-py. Arguments: topology, host, port."""

import os
import sys
from typing import Any

import valkey
from valkey.sentinel import Sentinel


def connect(topology: str, host: str, port: int, protocol: int) -> Any:
    options: dict[str, Any] = {"password": os.environ["PASSWORD"], "client_name": "check", "protocol": protocol}
    if topology == "cluster":
        return valkey.ValkeyCluster(host, port, read_from_replicas=True, **options)
    if topology == "sentinel":
        # valkey-py cannot parse a Sentinel's RESP3 replies.
        sentinel = Sentinel([(host, port)], sentinel_kwargs={**options, "protocol": 2}, **options)
        assert sentinel.slave_for("primary").ping()
        return sentinel.master_for("primary")
    return valkey.Valkey(host, port, db=1, **options)


def check(client: Any, *, transactions: bool) -> None:
    assert client.set("{a}string", "value", ex=60)
    assert client.hset("{a}hash", mapping={"field": 1}) in (0, 1)
    assert client.pipeline(transaction=transactions).incr("{a}counter").expire("{a}counter", 60).execute()[1]
    assert client.eval("return server.call('get', KEYS[1])", 1, "{a}string") == b"value"
    assert client.xadd("{a}stream", {"field": 1})
    assert client.rpush("{a}list", 1)
    assert client.blpop("{a}list", 1)
    assert b"{a}string" in set(client.scan_iter())
    assert client.info()
    with client.lock("{a}lock", timeout=5):
        pass
    with client.pubsub() as subscription:
        subscription.psubscribe("news.*")
        assert subscription.get_message(timeout=10)["type"] == "psubscribe"
        client.publish("news.today", "hello")
        assert subscription.get_message(timeout=10)["data"] == b"hello"


if __name__ == "__main__":
    for version in (2, 3):
        check(connect(sys.argv[1], sys.argv[2], int(sys.argv[3]), version), transactions=sys.argv[1] != "cluster")
