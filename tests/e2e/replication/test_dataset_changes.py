"""Changes to replication groups under write load: switchover, a stuck rollout, label drift and password rotation."""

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
# The longest time until a client of the old primary is disconnected.
SENT_AWAY_S = 10
ANOTHER = "another-Pässwört $(id) \\x"


def test_the_role_is_handed_over_as_declared_and_once_for_each_token(both: Both) -> None:
    # The initial primary is not guaranteed, so set it explicitly.
    both.configured(primary=0)
    assert {observed.primary.pod for observed in both.ready().values()} == {dataset.pod(0) for dataset in both.each}
    both.write(500)
    with both.writing():
        both.configure(primary=1)
        both.previewed("switch over from s0-0 to s0-1")
        with ExitStack() as clients:
            persistent = [clients.enter_context(dataset.client.writing(kept(dataset.rw))) for dataset in both.each]
            result = both.stack.up()
            time.sleep(SENT_AWAY_S)
        # These clients never reconnect on an error, so they would get READONLY forever unless disconnected.
        assert all(record.gap_ms < SENT_AWAY_S * 1000 for record in persistent), persistent
        # The dynamic provider receives the stack config, so it is updated on every config change.
        changed = {f"PrimaryAssignment {dataset.name}" for dataset in both.each}
        assert set(result.changes()) - {"pulumi-python default"} == changed
        assert {observed.primary.pod for observed in both.ready().values()} == {dataset.pod(1) for dataset in both.each}

        both.configured(handover={"to": "any", "token": "one"})
        elsewhere = {name: observed.primary.pod for name, observed in both.ready().items()}
        assert all(elsewhere[dataset.name] != dataset.pod(1) for dataset in both.each)
        assert both.stack.up("--expect-no-changes").changes() == {}
        assert {name: observed.primary.pod for name, observed in both.ready().items()} == elsewhere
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
        assert "will fail to start if they restart before this is fixed" in failed.output
        both.configure()
        both.stack.up(timeout_s=2 * REPAIR_TIMEOUT_S)
        both.ready()
    both.assert_nothing_lost()


def test_labels_taken_from_pods_are_put_back(both: Both) -> None:
    observed = both.ready()
    # New clients cannot resolve a Pod without this label, but existing connections keep working.
    with both.writing():
        for dataset in both.each:
            for pod in (observed[dataset.name].primary.pod, *list(observed[dataset.name].sentinels)[:1]):
                dataset.kube.by_hand(dataset.namespace, "label", "pod", pod, "app.kubernetes.io/instance-")
        time.sleep(5)  # give the controllers and agents time to react
        both.stack.up()
    both.assert_nothing_lost()
    assert {name: uids(after) for name, after in both.ready().items()} == {
        name: uids(before) for name, before in observed.items()
    }


def test_a_changed_password_is_taken_and_replication_goes_on(both: Both) -> None:
    observed, outputs = both.ready(), both.stack.outputs()
    with both.writing(wait=1) as records:
        time.sleep(1)
        for dataset in both.each:
            secret = outputs[dataset.name]["secretName"]
            dataset.kube.patch("secrets", dataset.namespace, secret, {"stringData": {"password": ANOTHER}})
        eventually("all servers take it", lambda: all(map(_accepts_new_password, both.each)), timeout_s=60)
        both.stack.up()
        both.ready()
    assert all(not record.errors for record in records), records
    both.assert_nothing_lost()
    # Force the replicas to reconnect, to prove that they can still authenticate to their primary.
    for dataset in both.each:
        primary = observed[dataset.name].primary.pod
        probe.command(dataset.kube, dataset.namespace, primary, "CLIENT KILL TYPE replica")
    assert {name: uids(after) for name, after in both.healed().items()} == {
        name: uids(before) for name, before in observed.items()
    }


@pytest.mark.parametrize("dataset", [FAILOVER], indirect=True)
def test_changed_passwords_of_sentinels_start_them_anew_and_nothing_else(dataset: Dataset) -> None:
    observed = dataset.ready()
    secret = dataset.stack.outputs()[dataset.name]["sentinelSecretName"]
    changed = {"operator": "another for operators", "password": "another for clients"}
    dataset.kube.patch("secrets", dataset.namespace, secret, {"stringData": changed})
    assert "restart Sentinels" in dataset.stack.run("preview").output
    with dataset.writing() as records:
        dataset.stack.up(timeout_s=360)
    assert dataset.missing(records) == []
    assert all(record.gap_ms < STEADY_MS for record in records), records
    after = dataset.ready()
    assert uids(after) == uids(observed)
    assert after.primary.pod == observed.primary.pod
    dataset.stack.run("preview", "--expect-no-changes")


def _uids(dataset: Dataset) -> set[str]:
    """Return the UIDs of the server Pods, including those that are not running."""
    pods = (dataset.kube.get("pods", dataset.namespace, dataset.pod(n)) for n in range(dataset.replicas + 1))
    return {pod["metadata"]["uid"] for pod in pods if pod}


def _accepts_new_password(dataset: Dataset) -> bool:
    """Return whether every server accepts the new password.

    The check runs in the server Pods, because the client Pod's Secret volume is updated up to a minute later.
    """
    script = f"export VALKEYCLI_AUTH='{ANOTHER}' REDISCLI_AUTH='{ANOTHER}'; valkey-cli PING"
    results = [
        dataset.kube.execute(dataset.namespace, dataset.pod(ordinal), ["sh", "-c", script])
        for ordinal in range(dataset.replicas + 1)
    ]
    return all(result.out.strip().endswith("PONG") for result in results)
