"""The loops that `tests/clients/workload.py` describes, with valkey-glide."""

import threading
from typing import Any

import glide_sync as glide
from loops import LIBRARY, PAUSE_S, TARGETS, Target


# begin valkey-glide
def connect(secret: dict[str, str], **options: Any) -> Any:
    options["addresses"] = [glide.NodeAddress(secret["host"], int(secret["port"]))]
    options["credentials"] = glide.ServerCredentials(secret["password"], secret["username"])
    if "cluster.nodes" in secret:
        return glide.GlideClusterClient.create(glide.GlideClusterClientConfiguration(**options))
    return glide.GlideClient.create(glide.GlideClientConfiguration(**options))
    # end


# begin valkey-glide+
SETTINGS = {"request_timeout": 10_000}
# end


def start(target: Target) -> None:
    options = SETTINGS if LIBRARY.endswith("+") else {}
    key, (client, reader, subscriber) = target.key, (connect(target.secret, **options) for _ in range(3))
    subscriber.subscribe_lazy({key})
    target.repeat("write", PAUSE_S, lambda number: client.sadd(f"{key}:written:{number % 16}", [str(number)]))
    target.repeat("send", 10 * PAUSE_S, lambda _: (client.rpush(key, ["job"]), client.publish("message", key)))
    target.repeat("read", PAUSE_S, lambda _: reader.blpop([key], 1))
    target.repeat("subscribe", PAUSE_S, lambda _: subscriber.get_pubsub_message())


for each in TARGETS:
    start(each)
threading.Event().wait()
