"""Cluster scale-out and scale-in under write load: the preview, minimal slot movement, and interrupted updates."""

import re
from collections.abc import Callable

import pytest
from valkey.crc import key_slot

from tests.dataplane.background import Background
from tests.e2e.conftest import FormedCluster
from tests.e2e.harness import probe
from tests.e2e.harness.events import WORK_MESSAGE
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

pytestmark = pytest.mark.timeout(900)
# A loose bound for the write gap during slot migration. `bench/` measures about 0.1 s on an idle machine.
WRITE_GAP_TIMEOUT_MS = 10_000
# The scale-out tests share one cluster.
SCALE_OUT = pytest.mark.xdist_group("scale_out")


def shards(stack: Stack, number: int) -> None:
    stack.configure({INSTANCE: small(shards=number)})


def moved(before: dict[int, frozenset[int]], after: dict[int, frozenset[int]]) -> int:
    """Return the number of slots that changed shards."""
    return sum(len(slots - after.get(shard, frozenset())) for shard, slots in before.items())


def is_deleted(kube: Kube, namespace: str, shard: int) -> bool:
    """Return whether the shard's StatefulSet is deleted or terminating. Its Pods may outlast `pulumi up`."""
    workload = kube.get("statefulsets", namespace, f"{INSTANCE}-s{shard}")
    return workload is None or bool(workload["metadata"].get("deletionTimestamp"))


def test_scale_out_and_in_under_write_load(sandbox: Sandbox, kube: Kube) -> None:
    """Scale from three shards to four and back, and check the previews, the slot movement and the data."""
    stack = sandbox.stack()
    stack.up()
    namespace, client = sandbox.namespace, sandbox.client(stack)
    written = client.write(INSTANCE, 3000)
    before = probe.layout(probe.assert_ready(kube, namespace, INSTANCE))

    shards(stack, 4)
    preview = stack.run("preview", "--diff").output
    assert re.search(r's0\s*: "0-5460" => "0-4095"', preview), preview
    moving = frozenset(range(4096, 5461)) | frozenset(range(9557, 10922)) | frozenset(range(15018, 16384))
    keys = sum(key_slot(f"k{number}".encode()) in moving for number in written)
    summary = f"to do: scale out 3 -> 4 shards: migrate 4,096 slots ({keys:,} keys, less than 1 MB)"
    assert f"{summary}; slots per shard: s0 5461 -> 4096, s1 5461 -> 4096, s2 5462 -> 4096, s3 0 -> 4096" in preview
    with client.writing(INSTANCE) as record:
        marks = stack.up().log.marks
        assert any(re.match(r"say SlotAssignment .* 4096 of 4096 slots migrated", mark.text) for mark in marks), marks
        assert any("migrated 4,096 slots to shard 3" in mark.text for mark in marks), marks
        more = probe.layout(probe.assert_ready(kube, namespace, INSTANCE, shards=4))
        assert moved(before, more) == 4096, "only the minimum number of slots migrates"
        stack.run("preview", "--expect-no-changes")

        shards(stack, 3)
        preview = stack.run("preview", "--diff").output
        assert re.search(r"scale in 4 -> 3 shards: migrate 4,096 slots \([\d,]+ keys, .* s3 4096 -> 0", preview), (
            preview
        )
        stack.up()
    after = probe.layout(probe.assert_ready(kube, namespace, INSTANCE))
    assert moved(more, after) == 4096
    assert sorted(map(len, after.values())) == [5461, 5461, 5462]
    assert is_deleted(kube, namespace, 3)
    assert not record.errors
    assert client.lost(INSTANCE, written) == []
    assert client.lost(INSTANCE, record.acknowledged) == []
    assert record.gap_ms < WRITE_GAP_TIMEOUT_MS, record
    stack.run("preview", "--expect-no-changes")


@SCALE_OUT
# `message_number` is the number of the SlotAssignment message at which to kill. The later ones occur during migration.
@pytest.mark.parametrize(("message_number", "refresh", "busy_ms"), [(2, "true", 0), (6, "false", 6000)])
def test_killed_scale_out_is_reverted_without_data_loss(
    shared_cluster: Callable[..., FormedCluster], kube: Kube, message_number: int, refresh: str, busy_ms: int
) -> None:
    """Check a revert that restores the old inputs while the new shards already exist and may own slots.

    The diff must query Valkey, and the ShardGuards must block deletion until the shards are drained. Once their Pods
    have stopped, only the remaining nodes can confirm that. One of those is paused for `busy_ms` at that moment.
    """
    formed = shared_cluster()
    stack, client = formed.stack, formed.client
    written = client.write(INSTANCE, 1500)
    nodes = probe.assert_ready(kube, formed.namespace, INSTANCE)
    before, busy = probe.layout(nodes), probe.primary_of(nodes, 1).pod
    shards(stack, 5)
    with client.writing(INSTANCE) as record:
        _kill_at(stack, message_number)
        shards(stack, 3)
        running = stack.start("up", "--yes", "--skip-preview", f"--refresh={refresh}")
        if busy_ms:
            running.until(lambda mark: f"{INSTANCE}-s4 to 0: its shard is drained" in mark)
            probe.command(kube, formed.namespace, busy, f"CLIENT PAUSE {busy_ms} ALL")
        stack.finish(running)
    if busy_ms:  # the update may have finished before the pause ended
        eventually(f"{busy} responds", lambda: _responds(kube, formed.namespace, busy) or None, timeout_s=30)
    assert probe.layout(probe.assert_ready(kube, formed.namespace, INSTANCE)) == before
    assert is_deleted(kube, formed.namespace, 3)
    assert is_deleted(kube, formed.namespace, 4)
    assert client.lost(INSTANCE, written) == []
    assert client.lost(INSTANCE, record.acknowledged) == []


def test_killed_scale_in_is_reverted_and_rebalanced(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=small(shards=4))
    stack.up()
    client = sandbox.client(stack)
    written = client.write(INSTANCE, 1500)
    shards(stack, 3)
    _kill_at(stack, 4)
    shards(stack, 4)
    stack.up()
    nodes = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=4)
    assert max(map(len, probe.layout(nodes).values())) - min(map(len, probe.layout(nodes).values())) <= 1
    assert not is_deleted(kube, sandbox.namespace, 3)
    assert client.lost(INSTANCE, written) == []


@SCALE_OUT
def test_shard_guard_keeps_shard_that_was_not_drained(shared_cluster: Callable[..., FormedCluster], kube: Kube) -> None:
    """Check the ShardGuard with `--continue-on-error`, where Pulumi deletes shards even after a failed drain."""
    formed = shared_cluster()
    stack, client = formed.stack, formed.client
    written = client.write(INSTANCE, 1500)
    shards(stack, 4)
    # Once started, an atomic slot migration continues on the servers even if pulumi is killed.
    _kill_when(stack, lambda mark: re.search(r"^say SlotAssignment.* migrate .*slots?.* to s3-", mark) is not None)
    shards(stack, 3)
    with LockHolder(kube, formed.namespace):
        refused = stack.up("--continue-on-error", expect=-1).output
    assert f"is locked by {LockHolder.NAME}" in refused
    assert "shard s3 still holds data: " in refused
    assert not is_deleted(kube, formed.namespace, 3)
    stack.up()
    probe.assert_ready(kube, formed.namespace, INSTANCE)
    assert is_deleted(kube, formed.namespace, 3)
    assert client.lost(INSTANCE, written) == []


class LockHolder(Background):
    """A competing lock holder that keeps renewing the instance's Lease."""

    NAME = "somebody@elsewhere"

    def __init__(self, kube: Kube, namespace: str) -> None:
        super().__init__()
        self._kube, self._namespace = kube, namespace

    def _run(self) -> None:
        renewed = 0
        while not self._ending.is_set():
            renewed += 1
            self._hold({"holderIdentity": self.NAME, "leaseDurationSeconds": 30, "leaseTransitions": renewed})
            self._ending.wait(1.0)
        self._hold({"holderIdentity": ""})

    def _hold(self, spec: dict[str, object]) -> None:
        self._kube.patch("leases", self._namespace, INSTANCE, {"spec": spec})


def _responds(kube: Kube, namespace: str, pod: str) -> bool:
    return any(node.pod == pod for node in probe.observe_reachable(kube, namespace, INSTANCE).values())


def _kill_at(stack: Stack, message_number: int) -> None:
    _kill_when(stack, _nth_message(message_number))


def _kill_when(stack: Stack, wanted: Callable[[str], bool]) -> None:
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(wanted)
    running.kill()
    stack.cancel()


def _nth_message(message_number: int) -> Callable[[str], bool]:
    seen = 0

    def wanted(mark: str) -> bool:
        nonlocal seen
        seen += re.match(WORK_MESSAGE, mark) is not None
        return seen >= message_number

    return wanted
