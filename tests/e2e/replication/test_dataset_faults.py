"""Recovery of replication groups from manual changes, a killed rollout, killed or frozen servers and deleted Pods.

The write gap has only a loose bound here; `bench/` measures it.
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
# Long enough for a failover in either mode.
WATCHED_S = 20


# --- Manual changes ---


def test_what_was_done_by_hand_is_put_right(both: Both) -> None:
    """Check the repair of a promoted replica, a removed role label, `SENTINEL REMOVE` and emptied EndpointSlices."""
    observed = both.healed()
    with both.writing():
        for dataset in both.each:
            before, namespace = observed[dataset.name], dataset.namespace
            probe.command(dataset.kube, namespace, before.replicas[0].pod, "REPLICAOF NO ONE")
            dataset.kube.by_hand(namespace, "label", "pod", before.primary.pod, f"{ROLE}-")
            for sentinel in list(before.sentinels)[:1]:
                forget = f"SENTINEL REMOVE {namespace}.{dataset.name}"
                dataset_probe.command_to_sentinel(dataset.kube, namespace, sentinel, forget)
        time.sleep(5)
        after = both.healed()
    assert {name: state.primary.pod for name, state in after.items()} == {
        name: state.primary.pod for name, state in observed.items()
    }
    both.assert_nothing_lost()

    for dataset in both.each:
        for name in (dataset.rw, dataset.ro):
            dataset.kube.patch("endpointslices", dataset.namespace, name, {"endpoints": [], "ports": []})
    both.healed()
    both.write(100, first=7_000_000)
    both.assert_nothing_lost()


# --- Killed pulumi ---


def test_a_roll_whose_pulumi_is_killed_is_finished_by_the_next(both: Both) -> None:
    observed = both.ready()
    both.configure(restart="killed")
    with both.writing():
        running = both.stack.start("up", "--yes", "--skip-preview")
        running.until(lambda mark: "replaced Pod" in mark)
        running.kill()
        both.stack.cancel()
        both.stack.up(timeout_s=4 * RECOVERY_TIMEOUT_S)
        after = both.ready()
    assert all(uids(state).isdisjoint(uids(observed[name])) for name, state in after.items())
    both.assert_nothing_lost()


# --- Killed servers and deleted Pods ---


def test_a_killed_primary_is_followed_by_a_replica_with_all_the_data(both: Both) -> None:
    both.write(1000)
    before = both.ready()
    observed = both.kill_primaries(before, WATCHED_S)
    assert all(observed[name].primary.pod != state.primary.pod for name, state in before.items()), "it came back empty"
    both.assert_nothing_lost()


@pytest.mark.parametrize("dataset", [REPLICA], indirect=True)
@pytest.mark.parametrize("frozen", [[AGENT], [SERVER], [AGENT, SERVER]], ids=["agent", "server", "both"])
def test_a_primary_that_freezes_takes_no_write_beside_its_successor(
    dataset: Dataset, thaw: list[inside.Process], frozen: list[str]
) -> None:
    """Check that Lease failover kills the old primary's server before its successor accepts writes."""
    before = dataset.ready()
    former, addresses = before.primary, [server.ip for server in before.servers.values()]
    server = inside.one(dataset.namespace, former.pod, SERVER)
    with dataset.client.rivalling(addresses) as rivals:
        time.sleep(3)
        thaw += [inside.one(dataset.namespace, former.pod, program) for program in frozen]
        for process in thaw:
            process.freeze()
        time.sleep(WATCHED_S)
        assert not server.alive, "what it was sent meanwhile it never takes"
        for process in thaw:
            process.thaw()
        observed = dataset.healed()
    assert observed.primary.pod != former.pod
    assert side_by_side([rivals]) == []
    accepted = [each.number for each in rivals.taken[observed.primary.ip]]
    assert dataset.client.lost(service(dataset.rw), accepted) == []


def test_a_primary_of_8_1_that_has_to_go_hands_over_first(sandbox: Sandbox) -> None:
    """Check the agent's switchover on Valkey 8.1, which has no failover on shutdown of its own."""
    older = make_both(sandbox, version="8.1")
    for way in ("deleted", "evicted"):
        hands_over_first(older, way)


@pytest.mark.parametrize("way", ["deleted", "evicted"])
def test_a_primary_that_has_to_go_hands_over_first(both: Both, way: str) -> None:
    hands_over_first(both, way)


def hands_over_first(both: Both, way: str) -> None:
    """Delete or evict the primaries' Pods under write load, and assert a switchover without data loss."""
    before = both.ready()
    with both.writing():
        time.sleep(2)
        for dataset in both.each:
            pod = before[dataset.name].primary.pod
            dataset.delete([pod]) if way == "deleted" else dataset.evict(pod)
        time.sleep(5)
    observed = both.healed()
    assert all(observed[name].primary.pod != state.primary.pod for name, state in before.items())
    both.assert_nothing_lost()


def test_all_pods_deleted_at_once_are_a_dataset_again(both: Both) -> None:
    # Without volumes the data is lost, but the instances must serve again.
    observed = both.ready()
    with ExitStack() as stack:
        by_instance = [stack.enter_context(dataset.writing(most_gap_ms=None)) for dataset in both.each]
        time.sleep(2)
        for dataset in both.each:
            dataset.delete([*observed[dataset.name].servers, *observed[dataset.name].sentinels], grace_s=0)
        after = both.healed()
    assert all(record.gap_ms < RECOVERY_TIMEOUT_S * 1000 for records in by_instance for record in records), by_instance
    for dataset in both.each:
        before, now = observed[dataset.name], after[dataset.name]
        assert uids(now).isdisjoint(uids(before))
        assert {pod: state.my_id for pod, state in now.sentinels.items()} == {
            pod: state.my_id for pod, state in before.sentinels.items()
        }
        for way in dataset.endpoints:
            written = dataset.client.write(way, 300)
            assert dataset.client.lost(way, written) == []
    assert both.stack.run("preview", "--expect-no-changes").changes() == {}
