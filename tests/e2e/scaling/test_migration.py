"""Slot migration over TLS under write load: the preview, an explicit layout, a lost source, and reverted scale-outs.

The steps share one cluster and run in order.
"""

import re
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from threading import Event

import pytest
from valkey.crc import key_slot

from tests.e2e.harness import probe
from tests.e2e.harness.certificates import SECRET, TlsSecret
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S, Deployment
from tests.e2e.harness.kills import kill_at, nth
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.replication import IN_FLIGHT
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from tests.e2e.journeys.steps import assert_refused

pytestmark = pytest.mark.xdist_group("migration")

KEYS = 3000
#: A loose bound for the write gap during slot migration. `dev/bench/` measures about 0.1 s on an idle machine.
WRITE_GAP_TIMEOUT_MS = 10_000
MIGRATED = r"say SlotAssignment .*\b[1-9]\d* of \d+ slots migrated"
LOCK_HOLDER = "somebody@elsewhere"


@pytest.fixture(scope="module")
def certificate(module_sandbox: Sandbox, kube: Kube) -> TlsSecret:
    return TlsSecret(module_sandbox, kube, module_sandbox.folder)


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox, kube: Kube, certificate: TlsSecret) -> Deployment[Cluster]:
    stack = module_sandbox.stack(config=small(networking={"tls": {"certificate": {"secretName": SECRET}}}))
    stack.up()
    deployment = Deployment(stack, (Cluster(kube, stack, module_sandbox.client(stack, tls=SECRET)),))
    deployment.write(KEYS)
    return deployment


@pytest.fixture
def cluster(deployment: Deployment[Cluster]) -> Cluster:
    return deployment.instances[0]


def shard_count(cluster: Cluster) -> int:
    """Return the number of StatefulSets that are not being deleted."""
    workloads = cluster.kube.items("statefulsets", cluster.stack.namespace)
    return sum("deletionTimestamp" not in workload["metadata"] for workload in workloads)


@contextmanager
def locked(cluster: Cluster) -> Generator[None]:
    """Hold and renew the instance's reconcile Lease during the block, as another update would."""
    done = Event()

    def hold(**spec: object) -> None:
        cluster.kube.patch("leases", cluster.stack.namespace, INSTANCE, {"spec": spec})

    def renew() -> None:
        for renewal in count(1):
            hold(holderIdentity=LOCK_HOLDER, leaseDurationSeconds=30, leaseTransitions=renewal)
            if done.wait(1):
                break
        hold(holderIdentity="")

    with ThreadPoolExecutor(1) as pool:
        renewing = pool.submit(renew)
        try:
            yield
        finally:
            done.set()
        renewing.result()


def test_scale_out_does_what_the_preview_shows(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    deployment.change(shards=4)
    preview = deployment.stack.run("preview", "--diff").output
    assert re.search(r's0\s*: "0-5460" => "0-4095"', preview), preview
    moving = frozenset(range(4096, 5461)) | frozenset(range(9557, 10922)) | frozenset(range(15018, 16384))
    keys = sum(key_slot(f"k{number}".encode()) in moving for number in range(KEYS))
    assert f"scale out 3 -> 4 shards: migrate 4,096 slots ({keys:,} keys, less than 1 MB)" in preview

    with deployment.writing(max_gap_ms=WRITE_GAP_TIMEOUT_MS) as (record,):
        assert "migrated 4,096 slots to shard 3" in deployment.apply().output
        assert probe.layout(cluster.ready())[3] == moving
    assert not record.errors
    deployment.assert_nothing_lost()


def test_scale_in_survives_the_loss_of_its_source(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    """Migrate many keys one by one, which leaves several seconds in which to delete the source primary."""
    stack, victim = deployment.stack, probe.primary_of(cluster.ready(), 3).pod
    cluster.client.fill(INSTANCE, 40_000, 100)
    deployment.change(shards=3, migration={"method": "keys"})
    with deployment.writing(in_flight=IN_FLIGHT):
        scaling = stack.start("up", "--yes", "--skip-preview")
        scaling.until(nth(MIGRATED))
        cluster.kube.delete("pods", stack.namespace, victim, grace_s=0)
        stack.finish(scaling, expect=None, timeout_s=ROLLOUT_TIMEOUT_S)
        deployment.apply(migration=None)
    assert probe.spread(cluster.ready()) == [5461, 5461, 5462]
    assert shard_count(cluster) == 3
    deployment.assert_nothing_lost()


def test_killed_scale_out_is_reverted_without_a_refresh(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    """The inputs are the old ones, but the new shard owns slots, so the diff must query Valkey.

    Once the shard's Pods have stopped, only the other nodes can confirm that it is drained. One is busy at that moment.
    """
    stack, before = deployment.stack, cluster.ready()
    deployment.change(shards=4)
    with deployment.writing(must_recover=True):
        assert kill_at(stack, MIGRATED)
        deployment.change(shards=3)
        running = stack.start("up", "--yes", "--skip-preview", "--refresh=false")
        running.until(lambda mark: f"{INSTANCE}-s3 to 0: its shard is drained" in mark)
        probe.command(cluster.kube, stack.namespace, probe.primary_of(before, 1).pod, "CLIENT PAUSE 6000 ALL")
        stack.finish(running)
    assert probe.layout(cluster.healed()) == probe.layout(before)
    assert shard_count(cluster) == 3
    deployment.assert_nothing_lost()


def test_shard_guard_keeps_a_shard_that_was_not_drained(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    """With `--continue-on-error`, Pulumi deletes a shard even after its drain has failed."""
    deployment.change(shards=4)
    assert kill_at(deployment.stack, MIGRATED)
    deployment.change(shards=3)
    with locked(cluster):
        refused = deployment.stack.up("--continue-on-error", expect=None)
    assert_refused(refused, LOCK_HOLDER, "shard s3 still holds data")
    assert shard_count(cluster) == 4


def test_explicit_layout_is_applied(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    """The same update drains the shard that the previous step has left."""
    deployment.apply(slots={0: "0-4999", 1: "5000-10921", 2: "10922-16383"})
    ranges = {shard: (min(owned), max(owned)) for shard, owned in probe.layout(cluster.ready()).items()}
    assert ranges == {0: (0, 4999), 1: (5000, 10921), 2: (10922, 16383)}
    assert shard_count(cluster) == 3
    deployment.assert_nothing_lost()
    deployment.stack.run("preview", "--expect-no-changes")


def test_broken_renewal_is_reported_and_not_loaded(deployment: Deployment[Cluster], certificate: TlsSecret) -> None:
    certificate.corrupt()
    status = " ".join(deployment.stack.valkeyctl("status", "-n", deployment.stack.namespace).split())
    assert "the private key does not match the certificate" in status
    assert "unreachable" not in status.lower()
