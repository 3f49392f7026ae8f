"""Tests of an update's watched view: when it saves a list request, and when it must not."""

import threading
import time
from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.support.timeouts import wait_until
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, workload
from valkeyctl.dataplane.model import CLIENT_PORT
from valkeyctl.kube.api import view
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.api.errors import ApiBusyError, ApiUnreachableError
from valkeyctl.kube.pods.eviction import evict
from valkeyctl.kube.pods.workloads import name_of, scale
from valkeyctl.operations.observe.watched import WatchedDiscovery, WatchedSentinels

FIRST, SECOND = "sessions-s0-0", "sessions-s0-1"


@pytest.fixture
def watched(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Iterator[WatchedDiscovery]:
    monkeypatch.setattr(view, "CONFIRMATION_TTL_S", float("inf"))
    fake.put(f"{SETS}/sessions-s0", workload(0))
    fake.put(f"{PODS}/{FIRST}", pod(0))
    with closing(WatchedDiscovery(connect(fake.kubeconfig, None), "valkey", "sessions", CLIENT_PORT)) as discovery:
        yield discovery


def names(watched: WatchedDiscovery) -> list[str]:
    return list(map(name_of, watched.pods()))


def list_count(fake: FakeApi) -> int:
    return sum("limit=" in path for _, path in fake.seen)


def await_view(fake: FakeApi, watched: WatchedDiscovery | WatchedSentinels) -> None:
    def reads_without_request() -> bool:
        before = list_count(fake)
        watched.existing_members()
        return list_count(fake) == before

    wait_until(reads_without_request)


def test_changes_arrive_without_list_requests(fake: FakeApi, watched: WatchedDiscovery) -> None:
    await_view(fake, watched)
    before = list_count(fake)
    watched.api.create("/api/v1/namespaces/valkey/events", {"metadata": {"name": "unrelated"}})
    fake.put(f"{PODS}/{SECOND}", pod(0, 1))
    fake.remove(f"{PODS}/{FIRST}")
    wait_until(lambda: names(watched) == [SECOND])
    assert list_count(fake) == before


def test_evicted_pod_is_remembered_after_its_deletion(fake: FakeApi, watched: WatchedDiscovery) -> None:
    await_view(fake, watched)
    fake.put(f"{PODS}/{SECOND}", pod(0, 1, phase="Failed", reason="Evicted"))
    fake.remove(f"{PODS}/{SECOND}")
    evict(watched.api, "valkey", FIRST, uid=watched.pods()[0]["metadata"]["uid"])
    fake.stop_deleted_pods()
    await_view(fake, watched)
    assert names(watched) == []
    assert list(map(name_of, watched.evicted_pods())) == [SECOND]


@pytest.mark.usefixtures("watched")
def test_sentinels_have_a_view_of_their_own_statefulset(fake: FakeApi) -> None:
    name = "sessions-sentinel"
    fake.put(f"{SETS}/{name}", {"metadata": {"name": name}, "spec": {"replicas": 3}})
    with closing(WatchedSentinels(connect(fake.kubeconfig, None), "valkey", name, CLIENT_PORT)) as sentinels:
        await_view(fake, sentinels)
        before = list_count(fake)
        assert list(map(name_of, sentinels.workloads())) == [name]
        fake.remove(f"{SETS}/{name}")
        wait_until(lambda: sentinels.workload() is None)
        assert list_count(fake) == before


def test_reads_include_the_writes_of_this_process(fake: FakeApi, watched: WatchedDiscovery) -> None:
    await_view(fake, watched)
    fake.stalled = True
    api = watched.api.with_retries(1)
    evict(api, "valkey", FIRST, uid=watched.pods()[0]["metadata"]["uid"])
    for _ in range(2):
        assert "deletionTimestamp" in watched.pods()[0]["metadata"]
    scale(api, "valkey", watched.workloads()[0], 3)
    assert len(watched.existing_members()) == 3


def test_failed_write_may_have_taken_effect(fake: FakeApi, watched: WatchedDiscovery) -> None:
    await_view(fake, watched)
    fake.stalled = True
    fake.remove(f"{PODS}/{FIRST}")
    fake.fault = lambda method, _path: 504 if method == "DELETE" else None
    with pytest.raises(ApiBusyError):
        watched.api.delete(f"{PODS}/{FIRST}")
    assert names(watched) == []


def test_expire_bypasses_a_stalled_watch(fake: FakeApi, watched: WatchedDiscovery) -> None:
    await_view(fake, watched)
    fake.stalled = True
    fake.remove(f"{PODS}/{FIRST}")
    assert names(watched) == [FIRST]
    watched.expire()
    assert [names(watched), names(watched)] == [[], []]


def test_stalled_watch_is_noticed(fake: FakeApi, watched: WatchedDiscovery, monkeypatch: pytest.MonkeyPatch) -> None:
    await_view(fake, watched)
    fake.stalled = True
    fake.remove(f"{PODS}/{FIRST}")
    monkeypatch.setattr(view, "CONFIRMATION_TTL_S", 0.01)
    time.sleep(0.02)
    assert names(watched) == []


@pytest.mark.parametrize("status", [403, 410, 503])
def test_refused_watch_falls_back_to_lists(fake: FakeApi, watched: WatchedDiscovery, status: int) -> None:
    fake.fault = lambda _method, path: status if "watch=true" in path else None
    fake.remove(f"{PODS}/{FIRST}")
    assert [names(watched), names(watched)] == [[], []]
    fake.put(f"{PODS}/{SECOND}", pod(0, 1))
    assert names(watched) == [SECOND]


def test_view_recovers_from_lost_events_and_a_compaction(fake: FakeApi, watched: WatchedDiscovery) -> None:
    await_view(fake, watched)
    fake.stalled = True
    fake.remove(f"{PODS}/{FIRST}")
    fake.compacted = fake.now
    fake.cut += 1
    wait_until(lambda: not names(watched))
    await_view(fake, watched)
    assert names(watched) == []


def test_outage_is_an_error(fake: FakeApi, watched: WatchedDiscovery) -> None:
    await_view(fake, watched)
    fake.close()
    with pytest.raises(ApiUnreachableError):
        wait_until(lambda: not names(watched))


def test_close_ends_the_threads(fake: FakeApi, watched: WatchedDiscovery) -> None:
    before = set(threading.enumerate())
    await_view(fake, watched)
    threads = [thread for thread in set(threading.enumerate()) - before if thread.name.startswith("watch /")]
    assert len(threads) == 2
    watched.close()
    wait_until(lambda: not any(thread.is_alive() for thread in threads))
