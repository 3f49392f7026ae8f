"""The loops that `tests/clients/workload.py` describes, with valkey-py or redis-py."""

import threading
from typing import Any

import redis
import valkey
from loops import LIBRARY, PAUSE_S, TARGETS, Target
from valkey.backoff import ExponentialBackoff
from valkey.retry import Retry


# begin valkey-py
def connect_valkey(secret: dict[str, str], **options: Any) -> Any:
    options |= {"username": secret["username"], "password": secret["password"]}
    if "cluster.nodes" in secret:
        return valkey.ValkeyCluster(secret["host"], int(secret["port"]), **options)
    if "sentinel.nodes" in secret:
        nodes = [node.split(":") for node in secret["sentinel.nodes"].split(",")]
        for_sentinels = {"password": secret["sentinel.password"], "socket_timeout": options.get("socket_timeout")}
        sentinel = valkey.Sentinel(nodes, sentinel_kwargs=for_sentinels)
        return sentinel.master_for(secret["sentinel.master"], **options)
    return valkey.Valkey(secret["host"], int(secret["port"]), **options)
    # end


# begin valkey-py+
SETTINGS = {
    "socket_timeout": 5,
    "retry": Retry(ExponentialBackoff(cap=1), 10),
    "retry_on_error": [valkey.ConnectionError, valkey.TimeoutError, OSError],
}
CLUSTER_SETTINGS = {"socket_timeout": 5, "dynamic_startup_nodes": False, "cluster_error_retry_attempts": 30}
# end


# begin redis-py
def connect_redis(secret: dict[str, str]) -> Any:
    options = {"username": secret["username"], "password": secret["password"]}
    if "cluster.nodes" in secret:
        return redis.RedisCluster(secret["host"], int(secret["port"]), **options)
    if "sentinel.nodes" in secret:
        nodes = [node.split(":") for node in secret["sentinel.nodes"].split(",")]
        sentinel = redis.Sentinel(nodes, sentinel_kwargs={"password": secret["sentinel.password"]})
        return sentinel.master_for(secret["sentinel.master"], **options)
    return redis.Redis(secret["host"], int(secret["port"]), **options)
    # end


def start(target: Target, client: Any) -> None:
    def subscribe(_: int) -> None:
        with client.pubsub(ignore_subscribe_messages=True) as subscription:
            subscription.subscribe(key)
            for _message in subscription.listen():
                target.report("subscribe", "ok 0")

    key = target.key
    target.repeat("write", PAUSE_S, lambda number: client.sadd(f"{key}:written:{number % 16}", number))
    target.repeat("send", 10 * PAUSE_S, lambda number: (client.rpush(key, number), client.publish(key, number)))
    target.repeat("read", PAUSE_S, lambda _: client.blpop([key], 1))
    target.repeat("subscribe", PAUSE_S, subscribe)


for each in TARGETS:
    if LIBRARY == "redis-py":
        start(each, connect_redis(each.secret))
    else:
        settings = CLUSTER_SETTINGS if "cluster.nodes" in each.secret else SETTINGS
        start(each, connect_valkey(each.secret, **(settings if LIBRARY.endswith("+") else {})))
# Thread pools, which the libraries use, reject work once the main thread has ended.
threading.Event().wait()
