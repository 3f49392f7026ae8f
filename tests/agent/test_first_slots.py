"""Failure of the target primary during key-by-key migration of a shard's first slots, without volumes."""

from __future__ import annotations

import threading
import time
from dataclasses import replace

import pytest

from tests.agent.pods import NODE_TIMEOUT_MS, Pods, eventually
from tests.dataplane import cluster_helpers
from tests.dataplane.servers import PORT
from valkeyctl.dataplane.model import Member, Migration, Spec
from valkeyctl.dataplane.slots import SlotSet, parse_layout

GIVER, TAKER, REPLICA = Member(0, 0), Member(2, 0), Member(2, 1)
MOVED = SlotSet.span(0, 15)
BEFORE = Spec(
    "t",
    3,
    1,
    parse_layout({0: "0-8191", 1: "8192-16383", 2: ""}),
    explicit=True,
    formed=True,
    node_timeout_ms=NODE_TIMEOUT_MS,
    migration=Migration(method="keys"),
)
AFTER = replace(BEFORE, layout=parse_layout({0: "16-8191", 1: "8192-16383", 2: "0-15"}))


def test_its_primary_is_killed_when_it_has_some_of_their_keys(version: str) -> None:
    """The source has deleted the migrated keys. The target's replica has them, and must take over."""
    with Pods(BEFORE, version, {}) as pods:
        pods.start()
        cluster_helpers.run(pods)
        keys = [cluster_helpers.key_in(MOVED, number) for number in range(400)]
        with pods.client(GIVER) as client:
            for key in keys:
                client.set(key, key + "x" * 100_000)
            assert client.wait(1, 20_000) == 1
        moving = threading.Thread(target=cluster_helpers.run, args=(pods, AFTER))
        moving.start()
        while int(str(pods.ask(TAKER, "DBSIZE"))) <= len(keys) // len(MOVED):
            assert moving.is_alive()
            time.sleep(0.001)
        pods.pods[TAKER].kill_server()
        moving.join()
        cluster_helpers.run(pods, AFTER)
        for shard in range(3):
            eventually(lambda shard=shard: _size(pods, Member(shard, 0)) == _size(pods, Member(shard, 1)), pods)
        assert sum(_size(pods, Member(shard, 0)) for shard in range(3)) == len(keys)


@pytest.mark.parametrize("comes_back", ["restarted", "as another node"])
def test_its_primary_is_killed_when_it_has_keys_and_owns_no_slot_yet(version: str, comes_back: str) -> None:
    """Between `MIGRATE` and the assignment of the first slot, the target's replica holds the only other copy."""
    with Pods(BEFORE, version, {}) as pods:
        pods.start()
        cluster_helpers.run(pods)
        slot = min(MOVED)
        keys = [cluster_helpers.key_in(MOVED, number) for number in range(200)]
        with pods.client(GIVER) as client:
            for key in keys:
                client.set(key, key)
        sent = [key for key in keys if pods.ask(GIVER, "CLUSTER", "KEYSLOT", key) == slot]
        pods.ask(TAKER, "CLUSTER", "SETSLOT", slot, "IMPORTING", _node_id(pods, GIVER))
        pods.ask(GIVER, "CLUSTER", "SETSLOT", slot, "MIGRATING", _node_id(pods, TAKER))
        to = (pods.pods[TAKER].address, PORT, "", 0, 5000, "AUTH", pods.password, "KEYS")
        assert pods.ask(GIVER, "MIGRATE", *to, *sent) == "OK"
        eventually(lambda: _size(pods, REPLICA) == len(sent), pods)
        if comes_back == "restarted":
            pods.pods[TAKER].kill_server()
        else:
            pods.replace(TAKER)
        cluster_helpers.run(pods, AFTER)
        assert sum(_size(pods, Member(shard, 0)) for shard in range(3)) == len(keys)
        assert _size(pods, TAKER) == _size(pods, REPLICA) == len(keys)


def _node_id(pods: Pods, member: Member) -> str:
    return str(pods.ask(member, "CLUSTER", "MYID"))


def _size(pods: Pods, member: Member) -> int:
    return int(str(pods.ask(member, "DBSIZE")))
