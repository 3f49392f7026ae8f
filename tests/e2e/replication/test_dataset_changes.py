"""What changes of a dataset while its Pods stay: who is the primary, and the passwords. Under clients that write."""

import time
from contextlib import ExitStack

import pytest

from tests.e2e.harness import probe
from tests.e2e.harness.both import Both
from tests.e2e.harness.client import kept
from tests.e2e.harness.dataset import FAILOVER, STEADY_MS, Dataset, uids
from tests.e2e.harness.kube import eventually
from tests.e2e.rollouts.test_cluster_rolls import NO_ROOM
from tests.e2e.rollouts.test_roll import REPAIR_TIMEOUT_S, ROLL_S

pytestmark = [pytest.mark.xdist_group("dataset_changes"), pytest.mark.timeout(900)]
#: How long it takes at most until a client of the former primary is sent away from there.
SENT_AWAY_S = 10
ANOTHER = "another-Pässwört $(id) \\x"


def test_the_role_is_handed_over_as_declared_and_once_for_each_token(both: Both) -> None:
    # Which one has begun is nobody's promise, and what is declared is.
    both.configured(primary=0)
    assert {seen.primary.pod for seen in both.ready().values()} == {dataset.pod(0) for dataset in both.each}
    both.write(500)
    with both.writing():
        both.configure(primary=1)
        both.previewed("primary: s0-0 → s0-1")
        with ExitStack() as clients:
            faithful = [clients.enter_context(dataset.client.writing(kept(dataset.rw))) for dataset in both.each]
            done = both.stack.up()
            time.sleep(SENT_AWAY_S)
        # They never connect anew by themselves, and would be told READONLY until their end.
        assert all(record.gap_ms < SENT_AWAY_S * 1000 for record in faithful), faithful
        # The provider of dynamic resources is told the stack's config, and so any change of it.
        changed = {f"PrimaryAssignment {dataset.name}" for dataset in both.each}
        assert set(done.changes()) - {"pulumi-python default"} == changed
        assert {seen.primary.pod for seen in both.ready().values()} == {dataset.pod(1) for dataset in both.each}

        both.configured(handover={"to": "any", "token": "one"})
        elsewhere = {name: seen.primary.pod for name, seen in both.ready().items()}
        assert all(elsewhere[dataset.name] != dataset.pod(1) for dataset in both.each)
        assert both.stack.up("--expect-no-changes").changes() == {}
        assert {name: seen.primary.pod for name, seen in both.ready().items()} == elsewhere
    both.assert_nothing_lost()
    both.healed()


def test_a_stuck_roll_stops_at_the_first_pod_and_is_mended(both: Both) -> None:
    before = both.ready()
    with both.writing():
        both.configure(resources=NO_ROOM, timeoutSeconds=30)
        failed = both.stack.up(expect=-1, timeout_s=ROLL_S)
        for dataset in both.each:
            assert f"{dataset.name} is Failed" in failed.output or f"{dataset.name} is Degraded" in failed.output
            assert len(_uids(dataset) - uids(before[dataset.name])) == 1, "it stopped at the first"
        assert "nsufficient cpu" in failed.output
        assert "won't come up again if they restart before this is mended" in failed.output
        both.configure()
        both.stack.up(timeout_s=2 * REPAIR_TIMEOUT_S)
        both.ready()
    both.assert_nothing_lost()


def test_labels_taken_from_pods_are_put_back(both: Both) -> None:
    seen = both.ready()
    # Whoever comes anew doesn't find such a Pod: its name is no member's any more. Clients that are there stay.
    with both.writing():
        for dataset in both.each:
            for pod in (seen[dataset.name].primary.pod, *list(seen[dataset.name].sentinels)[:1]):
                dataset.kube.by_hand(dataset.namespace, "label", "pod", pod, "app.kubernetes.io/instance-")
        time.sleep(5)  # for all who could act on it
        both.stack.up()
    both.assert_nothing_lost()
    assert {name: uids(after) for name, after in both.ready().items()} == {
        name: uids(before) for name, before in seen.items()
    }


def test_a_changed_password_is_taken_and_replication_goes_on(both: Both) -> None:
    seen, outputs = both.ready(), both.stack.outputs()
    with both.writing(wait=1) as records:
        time.sleep(1)
        for dataset in both.each:
            secret = outputs[dataset.name]["secretName"]
            dataset.kube.patch("secrets", dataset.namespace, secret, {"stringData": {"password": ANOTHER}})
        eventually("all servers take it", lambda: all(map(_took_it, both.each)), timeout_s=60)
        both.stack.up()
        both.ready()
    assert all(not record.errors for record in records), records
    both.assert_nothing_lost()
    # Whoever has to sign in again can: a replica to its primary, after both have been parted.
    for dataset in both.each:
        primary = seen[dataset.name].primary.pod
        probe.command(dataset.kube, dataset.namespace, primary, "CLIENT KILL TYPE replica")
    assert {name: uids(after) for name, after in both.healed().items()} == {
        name: uids(before) for name, before in seen.items()
    }


@pytest.mark.parametrize("dataset", [FAILOVER], indirect=True)
def test_changed_passwords_of_sentinels_start_them_anew_and_nothing_else(dataset: Dataset) -> None:
    seen = dataset.ready()
    secret = dataset.stack.outputs()[dataset.name]["sentinelSecretName"]
    changed = {"operator": "another for operators", "password": "another for clients"}
    dataset.kube.patch("secrets", dataset.namespace, secret, {"stringData": changed})
    assert "start Sentinels anew" in dataset.stack.run("preview").output
    with dataset.writing() as records:
        dataset.stack.up(timeout_s=360)
    assert dataset.missing(records) == []
    assert all(record.gap_ms < STEADY_MS for record in records), records
    after = dataset.ready()
    assert uids(after) == uids(seen)
    assert after.primary.pod == seen.primary.pod
    dataset.stack.run("preview", "--expect-no-changes")


def _uids(dataset: Dataset) -> set[str]:
    """The uids of the servers' Pods, whether or not they run."""
    pods = (dataset.kube.get("pods", dataset.namespace, dataset.pod(n)) for n in range(dataset.replicas + 1))
    return {pod["metadata"]["uid"] for pod in pods if pod}


def _took_it(dataset: Dataset) -> bool:
    """A client that comes anew reads the Secret from its volume a minute late, so this asks inside the Pods."""
    script = f"export VALKEYCLI_AUTH='{ANOTHER}' REDISCLI_AUTH='{ANOTHER}'; valkey-cli PING"
    asked = [
        dataset.kube.execute(dataset.namespace, dataset.pod(ordinal), ["sh", "-c", script])
        for ordinal in range(dataset.replicas + 1)
    ]
    return all(done.out.strip().endswith("PONG") for done in asked)
