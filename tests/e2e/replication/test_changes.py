"""Changes to replication groups under write load: label drift and Sentinel passwords."""

import time

import pytest

from tests.e2e.harness.group_pair import GroupPair
from tests.e2e.harness.replication import FAILOVER, STEADY_GAP_MS, ReplicationGroup, uids

pytestmark = [pytest.mark.xdist_group("replication_changes"), pytest.mark.timeout(900)]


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
