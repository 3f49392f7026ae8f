"""A scale-out of a cluster with a key whose transfer would exceed the memory limit."""

import re
from typing import Any

import pytest
from valkey.crc import key_slot

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

pytestmark = pytest.mark.timeout(900)
SCALE_TIMEOUT_S = 400
KEY, SIZE_MB = "jobs10", 90
#: Appends 1,000 elements of 1,000 bytes that do not compress.
PUSH_ONE_MB = (
    "local bytes = {} for i = 1, 1000 do for j = 1, 1000 do bytes[j] = math.random(0, 255) end "
    "server.call('RPUSH', KEYS[1], string.char(unpack(bytes))) end return 1"
)


def spec(shards: int, limit: str) -> dict[str, Any]:
    resources = {**small()["resources"], "limits": {"memory": limit}}
    return small(version="8.1", shards=shards, resources=resources)


def test_large_key_stops_the_scale_out_until_the_limit_is_raised(sandbox: Sandbox, kube: Kube) -> None:
    namespace, slot = sandbox.namespace, key_slot(KEY.encode())

    def owner(shards: int) -> tuple[int, str]:
        nodes = probe.assert_ready(kube, namespace, INSTANCE, shards=shards)
        shard = next(shard for shard, slots in probe.layout(nodes).items() if slot in slots)
        return shard, probe.primary_of(nodes, shard).pod

    stack = sandbox.stack(config=spec(3, "256Mi"))
    stack.up()
    _, source = owner(3)
    for _ in range(SIZE_MB):
        probe.command(kube, namespace, source, f'EVAL "{PUSH_ONE_MB}" 1 {KEY}')

    stack.configure({INSTANCE: spec(4, "256Mi")})
    output = " ".join(stack.up(expect=-1, timeout_s=SCALE_TIMEOUT_S).output.split())
    assert re.search(rf"slot {slot} has a key of about 9\d MB", output)
    pods = kube.items("pods", namespace)
    assert {status["restartCount"] for pod in pods for status in pod["status"].get("containerStatuses", ())} == {0}
    assert int(probe.command(kube, namespace, source, f"LLEN {KEY}")) == SIZE_MB * 1000
    assert "[" not in probe.command(kube, namespace, source, "CLUSTER NODES"), "no slot is open"

    stack.configure({INSTANCE: spec(4, re.findall(r"to at least (\d+Mi)", output)[0])})
    stack.up(timeout_s=SCALE_TIMEOUT_S)
    shard, target = owner(4)
    assert shard == 3
    assert int(probe.command(kube, namespace, target, f"LLEN {KEY}")) == SIZE_MB * 1000
    pods = kube.items("pods", namespace)
    assert {status["restartCount"] for pod in pods for status in pod["status"].get("containerStatuses", ())} == {0}
