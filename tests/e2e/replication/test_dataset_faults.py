"""Servers that are killed, Pods that are deleted, and wrong things made by hand: nobody runs `up`, and all is healed.

How long writes stop is measured in `bench/`; here it is only bounded loosely.
"""

import time
from contextlib import ExitStack

import pytest

from tests.e2e.harness import dataset_probe, inside, probe
from tests.e2e.harness.both import Both, make_both
from tests.e2e.harness.client import service
from tests.e2e.harness.dataset import RECOVERY_TIMEOUT_S, REPLICA, Dataset, uids
from tests.e2e.harness.dataset_probe import ROLE
from tests.e2e.harness.inside import AGENT, SERVER
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.harness.writer import side_by_side

pytestmark = [pytest.mark.xdist_group("dataset_faults"), pytest.mark.timeout(900)]
#: Long enough for each way of failing over.
WATCHED_S = 20


# --- by hand --------------------------------------------------------------------------------------------------------


def test_what_was_done_by_hand_is_put_right(both: Both) -> None:
    """A replica promoted, a role label taken away, endpoints emptied, and a Sentinel told to forget."""
    seen = both.healed()
    with both.writing():
        for dataset in both.each:
            was, namespace = seen[dataset.name], dataset.namespace
            probe.command(dataset.kube, namespace, was.replicas[0].pod, "REPLICAOF NO ONE")
            dataset.kube.by_hand(namespace, "label", "pod", was.primary.pod, f"{ROLE}-")
            for watcher in list(was.sentinels)[:1]:
                forget = f"SENTINEL REMOVE {namespace}.{dataset.name}"
                dataset_probe.command_to_sentinel(dataset.kube, namespace, watcher, forget)
        time.sleep(5)
        after = both.healed()
    assert {name: one.primary.pod for name, one in after.items()} == {
        name: one.primary.pod for name, one in seen.items()
    }
    both.assert_nothing_lost()

    for dataset in both.each:
        for name in (dataset.rw, dataset.ro):
            dataset.kube.patch("endpointslices", dataset.namespace, name, {"endpoints": [], "ports": []})
    both.healed()
    both.write(100, first=7_000_000)
    both.assert_nothing_lost()


# --- pulumi is killed -----------------------------------------------------------------------------------------------


def test_a_roll_whose_pulumi_is_killed_is_finished_by_the_next(both: Both) -> None:
    seen = both.ready()
    both.configure(restart="killed")
    with both.writing():
        running = both.stack.start("up", "--yes", "--skip-preview")
        running.until(lambda mark: "replace its Pod" in mark)
        running.kill()
        both.stack.cancel()
        both.stack.up(timeout_s=4 * RECOVERY_TIMEOUT_S)
        after = both.ready()
    assert all(uids(one).isdisjoint(uids(seen[name])) for name, one in after.items())
    both.assert_nothing_lost()


# --- killed and deleted ---------------------------------------------------------------------------------------------


def test_a_killed_primary_is_followed_by_a_replica_with_all_the_data(both: Both) -> None:
    both.write(1000)
    was = both.ready()
    seen = both.kill_primaries(was, WATCHED_S)
    assert all(seen[name].primary.pod != one.primary.pod for name, one in was.items()), "it came back empty"
    both.assert_nothing_lost()


@pytest.mark.parametrize("dataset", [REPLICA], indirect=True)
@pytest.mark.parametrize("frozen", [[AGENT], [SERVER], [AGENT, SERVER]], ids=["agent", "server", "both"])
def test_a_primary_that_freezes_takes_no_write_beside_its_successor(
    dataset: Dataset, thaw: list[inside.Process], frozen: list[str]
) -> None:
    """By the Lease, whoever may take writes no more is ended before another one takes them."""
    was = dataset.ready()
    former, at = was.primary, [server.ip for server in was.servers.values()]
    server = inside.one(dataset.namespace, former.pod, SERVER)
    with dataset.client.rivalling(at) as rivals:
        time.sleep(3)
        thaw += [inside.one(dataset.namespace, former.pod, word) for word in frozen]
        for process in thaw:
            process.freeze()
        time.sleep(WATCHED_S)
        assert not server.alive, "what it was sent meanwhile it never takes"
        for process in thaw:
            process.thaw()
        seen = dataset.healed()
    assert seen.primary.pod != former.pod
    assert side_by_side([rivals]) == []
    taken = [each.number for each in rivals.taken[seen.primary.ip]]
    assert dataset.client.lost(service(dataset.rw), taken) == []


def test_a_primary_of_8_1_that_has_to_go_hands_over_first(sandbox: Sandbox) -> None:
    """Its server doesn't do it by itself."""
    older = make_both(sandbox, version="8.1")
    for way in ("deleted", "evicted"):
        hands_over_first(older, way)


@pytest.mark.parametrize("way", ["deleted", "evicted"])
def test_a_primary_that_has_to_go_hands_over_first(both: Both, way: str) -> None:
    hands_over_first(both, way)


def hands_over_first(both: Both, way: str) -> None:
    """The primaries' Pods are deleted, or evicted, under writers."""
    was = both.ready()
    with both.writing():
        time.sleep(2)
        for dataset in both.each:
            pod = was[dataset.name].primary.pod
            dataset.delete([pod]) if way == "deleted" else dataset.evict(pod)
        time.sleep(5)
    seen = both.healed()
    assert all(seen[name].primary.pod != one.primary.pod for name, one in was.items())
    both.assert_nothing_lost()


def test_all_pods_deleted_at_once_are_a_dataset_again(both: Both) -> None:
    # Without volumes the data is gone with them; what there is must serve all the same.
    seen = both.ready()
    with ExitStack() as stack:
        told = [stack.enter_context(dataset.writing(most_gap_ms=None)) for dataset in both.each]
        time.sleep(2)
        for dataset in both.each:
            dataset.delete([*seen[dataset.name].servers, *seen[dataset.name].sentinels], grace_s=0)
        after = both.healed()
    assert all(record.gap_ms < RECOVERY_TIMEOUT_S * 1000 for records in told for record in records), told
    for dataset in both.each:
        before, now = seen[dataset.name], after[dataset.name]
        assert uids(now).isdisjoint(uids(before))
        assert {pod: one.my_id for pod, one in now.sentinels.items()} == {
            pod: one.my_id for pod, one in before.sentinels.items()
        }
        for way in dataset.endpoints:
            written = dataset.client.write(way, 300)
            assert dataset.client.lost(way, written) == []
    assert both.stack.run("preview", "--expect-no-changes").changes() == {}
