"""Changes to replication groups under write load: switchover, a stuck rollout, label drift, Sentinel passwords."""

import time
from contextlib import ExitStack

import pytest

from tests.e2e.harness.client import persistent_connection
from tests.e2e.harness.group_pair import GroupPair
from tests.e2e.harness.replication import FAILOVER, STEADY_GAP_MS, ReplicationGroup, uids
from tests.e2e.rollouts.test_rolling_update import REPAIR_TIMEOUT_S, ROLLOUT_TIMEOUT_S
from tests.e2e.rollouts.test_triggers_and_placement import UNSCHEDULABLE

pytestmark = [pytest.mark.xdist_group("replication_changes"), pytest.mark.timeout(900)]
# The longest time until a client of the old primary is disconnected.
DISCONNECT_TIMEOUT_S = 10


def test_switchover_follows_spec_and_runs_once_per_token(groups: GroupPair) -> None:
    # The initial primary is not guaranteed, so set it explicitly.
    groups.deploy(primary=0)
    assert {observed.primary.pod for observed in groups.ready().values()} == {
        group.pod(0) for group in groups.instances
    }
    groups.write(500)
    with groups.writing():
        groups.configure(primary=1)
        groups.assert_planned("switch over from s0-0 to s0-1")
        with ExitStack() as clients:
            persistent = [
                clients.enter_context(group.client.writing(persistent_connection(group.rw)))
                for group in groups.instances
            ]
            result = groups.stack.up()
            time.sleep(DISCONNECT_TIMEOUT_S)
        # These clients never reconnect on an error, so they would get READONLY forever unless disconnected.
        assert all(record.gap_ms < DISCONNECT_TIMEOUT_S * 1000 for record in persistent), persistent
        # The dynamic provider receives the stack config, so it is updated on every config change.
        changed = {f"PrimaryAssignment {group.name}" for group in groups.instances}
        assert set(result.changes()) - {"pulumi-python default"} == changed
        assert {observed.primary.pod for observed in groups.ready().values()} == {
            group.pod(1) for group in groups.instances
        }

        groups.deploy(switchover={"to": "any", "token": "one"})
        elsewhere = {name: observed.primary.pod for name, observed in groups.ready().items()}
        assert all(elsewhere[group.name] != group.pod(1) for group in groups.instances)
        assert groups.stack.up("--expect-no-changes").changes() == {}
        assert {name: observed.primary.pod for name, observed in groups.ready().items()} == elsewhere
    groups.assert_nothing_lost()
    groups.healed()


def test_stuck_rollout_stops_at_first_pod_and_is_reverted(groups: GroupPair) -> None:
    before = groups.ready()
    with groups.writing():
        groups.configure(resources=UNSCHEDULABLE, timeoutSeconds=30)
        failed = groups.stack.up(expect=-1, timeout_s=ROLLOUT_TIMEOUT_S)
        for group in groups.instances:
            assert f"{group.name} is Failed" in failed.output or f"{group.name} is Degraded" in failed.output
            assert len(_uids(group) - uids(before[group.name])) == 1, "the rollout stops at its first Pod"
        assert "nsufficient cpu" in failed.output
        assert "will fail to start if they restart before this is fixed" in failed.output
        groups.configure()
        groups.stack.up(timeout_s=2 * REPAIR_TIMEOUT_S)
        groups.ready()
    groups.assert_nothing_lost()


def test_removed_pod_labels_are_restored(groups: GroupPair) -> None:
    observed = groups.ready()
    # New clients cannot resolve a Pod without this label, but existing connections keep working.
    with groups.writing():
        for group in groups.instances:
            for pod in (observed[group.name].primary.pod, *list(observed[group.name].sentinels)[:1]):
                group.kube.kubectl(group.namespace, "label", "pod", pod, "app.kubernetes.io/instance-")
        time.sleep(5)  # give the controllers and agents time to react
        groups.stack.up()
    groups.assert_nothing_lost()
    assert {name: uids(after) for name, after in groups.ready().items()} == {
        name: uids(before) for name, before in observed.items()
    }


@pytest.mark.parametrize("group", [FAILOVER], indirect=True)
def test_sentinel_password_rotation_restarts_only_sentinels(group: ReplicationGroup) -> None:
    observed = group.ready()
    secret = group.stack.outputs()[group.name]["sentinelSecretName"]
    changed = {"_operator": "another for operators", "_sentinel": "another for Sentinels"}
    # Start the writers first: a new one would read the edited password, which the Sentinels do not accept yet.
    with group.writing() as records:
        group.kube.patch("secrets", group.namespace, f"{secret}-system", {"stringData": changed})
        group.kube.patch("secrets", group.namespace, secret, {"stringData": {"password": "another for clients"}})
        assert "restart Sentinels" in group.stack.run("preview").output
        group.stack.up(timeout_s=360)
    assert group.missing(records) == []
    assert all(record.gap_ms < STEADY_GAP_MS for record in records), records
    after = group.ready()
    assert uids(after) == uids(observed)
    assert after.primary.pod == observed.primary.pod
    group.stack.run("preview", "--expect-no-changes")


def _uids(group: ReplicationGroup) -> set[str]:
    """Return the UIDs of the server Pods, including those that are not running."""
    pods = (group.kube.get("pods", group.namespace, group.pod(n)) for n in range(group.replicas + 1))
    return {pod["metadata"]["uid"] for pod in pods if pod}
