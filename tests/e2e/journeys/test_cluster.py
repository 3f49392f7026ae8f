"""Journey: a cluster from its first `pulumi up` to `pulumi destroy`, without losing an acknowledged write."""

import json
import re
from collections.abc import Mapping

import pytest

from tests.e2e.harness import manual_edits, pod_processes, probe
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from tests.e2e.harness.stages import assert_ran_as_previewed
from tests.e2e.journeys import backups, commands, steps

SPEC = small(
    version="8.1",
    exporter={},
    persistence=steps.RETAINED_VOLUMES,
    config={"hz": 20},
    containers=steps.OWN_AGENT_USER,
    backup=backups.SPEC,
)

Nodes = Mapping[str, probe.Node]


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox, kube: Kube) -> Deployment[Cluster]:
    stack = module_sandbox.stack(config=SPEC)
    backups.create_volume(kube, stack.namespace)
    assert "tested the backup destination" in stack.up().output
    # `up` returns only when the cluster is Ready. Check that before the client Pod gives it more time.
    probe.assert_ready(kube, stack.namespace, INSTANCE)
    return Deployment(stack, (Cluster(kube, stack, module_sandbox.client(stack)),))


@pytest.fixture
def cluster(deployment: Deployment[Cluster]) -> Cluster:
    return deployment.instances[0]


def node_ids(nodes: Nodes) -> dict[str, str]:
    return {pod: node.node_id for pod, node in nodes.items()}


def primaries(nodes: Nodes) -> dict[int, str]:
    return {node.shard: pod for pod, node in nodes.items() if node.is_primary}


def slots_moved(before: Nodes, after: Nodes) -> int:
    """Return the number of slots that belong to a different shard."""
    new_layout = probe.layout(after)
    return sum(len(slots - new_layout.get(shard, frozenset())) for shard, slots in probe.layout(before).items())


def test_first_up(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    stack, nodes = deployment.stack, cluster.ready()
    output = stack.outputs()[INSTANCE]
    assert output["phase"] == "Ready"
    assert output["layout"] == {"s0": "0-5460", "s1": "5461-10921", "s2": "10922-16383"}
    assert probe.spread(nodes) == [5461, 5461, 5462]
    assert output["primaries"] == {f"s{shard}": pod for shard, pod in primaries(nodes).items()}

    steps.assert_agents_have_own_user(deployment)
    deployment.write(2000)
    assert cluster.client.count(INSTANCE) == 2000
    deployment.assert_nothing_lost()
    assert cluster.client.lost(INSTANCE, [1999, 2000]) == [2000], "the check must notice a key that does not exist"

    (status,) = json.loads(stack.valkeyctl("status", "--namespace", stack.namespace, "--exit-code", "--json"))
    roles = {pod: "primary" if node.is_primary else "replica" for pod, node in nodes.items()}
    assert {member["pod"]: member["role"] for member in status["members"]} == roles
    assert all(0 < member["usedMemory"] < member["maxMemory"] for member in status["members"])
    # The creation may switch over to spread the primaries.
    assert status["lastFailover"] is None or status["lastFailover"]["kind"] == "Switchover"
    assert {"FaultTolerant", "FailoverReady"} <= {condition["type"] for condition in status["conditions"]}
    assert status["backup"]["name"] == "", "neither the first `up` nor a missing schedule takes a backup"


def test_exporters_and_agents_serve_metrics(deployment: Deployment[Cluster]) -> None:
    steps.scrape_metrics(deployment)


def test_second_up_changes_nothing(deployment: Deployment[Cluster]) -> None:
    assert deployment.stack.up("--expect-no-changes").changes() == {}


def test_diff_of_one_setting_fits_on_a_screen(deployment: Deployment[Cluster]) -> None:
    steps.preview_one_setting(deployment.stack, INSTANCE)


def test_settings_change_without_a_restart(deployment: Deployment[Cluster]) -> None:
    steps.change_settings(deployment)
    deployment.assert_nothing_lost()


def test_users_follow_the_spec_and_their_secret(deployment: Deployment[Cluster]) -> None:
    steps.exercise_users(deployment)


def test_password_changes_without_a_restart(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    steps.assert_application_is_unprivileged(deployment)
    steps.change_password(deployment)
    cluster.healed()
    deployment.assert_nothing_lost()
    steps.assert_system_users_were_never_denied(deployment)


def test_agents_revert_valkey_drift(deployment: Deployment[Cluster], cluster: Cluster, kube: Kube) -> None:
    namespace, before = deployment.stack.namespace, cluster.ready()
    replica, wrong_primary = probe.replica_of(before, 1), probe.primary_of(before, 2)
    with deployment.writing(must_recover=True):
        probe.command(kube, namespace, wrong_primary.pod, "CONFIG SET maxmemory-policy noeviction")
        probe.command(kube, namespace, replica.pod, f"CLUSTER REPLICATE {wrong_primary.node_id}")
        eventually(
            "the directive is reverted",
            lambda: steps.config_values(deployment, "maxmemory-policy") == {"volatile-ttl"},
            timeout_s=steps.TIMEOUT_S,
        )
        after = cluster.healed()
    assert probe.layout(after) == probe.layout(before)
    deployment.assert_nothing_lost()


def test_up_reverts_kubernetes_drift(deployment: Deployment[Cluster], cluster: Cluster, kube: Kube) -> None:
    stack, replica = deployment.stack, probe.replica_of(cluster.ready(), 0).pod
    kinds = ("Preflight", "PodDisruptionBudget", "NetworkPolicy", "SlotAssignment")
    expected = {f"{kind} {INSTANCE}": "update" for kind in kinds}
    manual_edits.append(kube, stack.namespace, f"networkpolicy/{INSTANCE}", "/spec/ingress", {})
    kube.kubectl(stack.namespace, "patch", "pdb", INSTANCE, "--type", "merge", "-p", '{"spec":{"maxUnavailable":3}}')
    as_agent = f"--as=system:serviceaccount:{stack.namespace}:{INSTANCE}-agent"
    kube.kubectl(stack.namespace, "set", "image", f"pod/{replica}", f"server={steps.MISSING_IMAGE}", as_agent)
    preview = stack.run("preview")
    assert preview.changes() == expected
    assert f"container server has image {steps.MISSING_IMAGE}" in preview.output
    update = stack.up()
    assert update.changes() == expected
    assert_ran_as_previewed(preview, update, "replace Pods")
    assert steps.MISSING_IMAGE not in json.dumps(cluster.pods()[replica]["spec"])
    (budget,) = kube.items("poddisruptionbudgets", stack.namespace)
    assert budget["spec"]["maxUnavailable"] == 1
    assert manual_edits.remaining_edits(kube, stack.namespace, INSTANCE) == []


def test_primary_is_killed(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    before = cluster.ready()
    victim = probe.primary_of(before, 0)
    # Replication is asynchronous: only writes that a replica has confirmed are certain to survive SIGKILL.
    with deployment.writing(wait=1, must_recover=True):
        pod_processes.one(deployment.stack.namespace, victim.pod, pod_processes.SERVER).kill()
        after = cluster.healed()
    assert after[victim.pod].server["run_id"] != victim.server["run_id"]
    assert probe.layout(after) == probe.layout(before)
    deployment.assert_nothing_lost()


def test_scale_out_is_killed_and_resumed(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    stack, before = deployment.stack, cluster.ready()
    deployment.change(shards=4)
    preview = stack.run("preview")
    assert re.search(r"4,?096 slots.* keys", preview.log.diagnostics())
    with deployment.writing(must_recover=True):
        # Valkey 8.1 migrates key by key, so the migration stops with the process that drives it.
        steps.kill_update(stack, lambda mark: re.search(r"^say .* \d+ of 4096 slots migrated", mark) is not None)
        nodes = probe.observe(cluster.kube, stack.namespace, INSTANCE).values()
        assert sum(len(node.slots) for node in nodes if node.shard == 3) < 4096, "the migration must be incomplete"
        assert_ran_as_previewed(preview, deployment.apply(), "migrate slots")
        after = cluster.ready()
    assert probe.spread(after) == [4096] * 4
    assert slots_moved(before, after) == 4096
    deployment.assert_nothing_lost()


def test_bad_image_stops_the_rollout_and_is_reverted(
    deployment: Deployment[Cluster], cluster: Cluster, kube: Kube
) -> None:
    steps.deploy_missing_image(deployment, kube)
    cluster.ready()
    deployment.assert_nothing_lost()


def test_upgrade_from_8_1(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    before = cluster.ready()
    keys = cluster.client.count(INSTANCE)
    result = steps.upgrade(deployment)
    after = cluster.ready()
    assert node_ids(after) == node_ids(before)
    assert probe.layout(after) == probe.layout(before)
    assert all(primaries(after)[shard] != pod for shard, pod in primaries(before).items()), "one switchover per shard"
    deployment.assert_nothing_lost()
    # The bad image was a change of version too, but its revert was not.
    backups.assert_taken_before_upgrade(cluster, result, min_keys=keys, earlier_backups=1)


def test_downgrade_is_refused(deployment: Deployment[Cluster]) -> None:
    steps.attempt_downgrade(deployment)


def test_scale_in(deployment: Deployment[Cluster], cluster: Cluster, kube: Kube) -> None:
    namespace, before = deployment.stack.namespace, cluster.ready()
    with deployment.writing(must_recover=True):
        deployment.apply(shards=3)
        after = cluster.ready()
    assert probe.spread(after) == [5461, 5461, 5462]
    assert slots_moved(before, after) == 4096
    eventually("the Pods of shard 3 are deleted", lambda: len(cluster.pods()) == 6, timeout_s=steps.TIMEOUT_S)
    eventually(
        "the StatefulSet of shard 3 is deleted",
        lambda: kube.get("statefulsets", namespace, f"{INSTANCE}-s3") is None,
        timeout_s=steps.TIMEOUT_S,
    )
    deployment.assert_nothing_lost()


def test_switchover(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    before, processes = cluster.ready(), steps.process_ids(deployment)
    candidate = probe.replica_of(before, 1).pod
    with deployment.writing(must_recover=True):
        deployment.apply(primaries={1: int(candidate[-1])})
        assert primaries(cluster.ready()) == {**primaries(before), 1: candidate}
    assert commands.status(deployment.stack, INSTANCE)["lastFailover"]["newPrimary"] == candidate
    assert steps.process_ids(deployment) == processes
    deployment.assert_nothing_lost()


def test_all_pods_are_deleted(deployment: Deployment[Cluster], cluster: Cluster, kube: Kube) -> None:
    steps.assert_system_users_were_never_denied(deployment)
    before = cluster.ready()
    # Every Pod IP changes, and valkey-py does not resolve the Service again, so the writer may never resume.
    with deployment.writing(max_gap_ms=None):
        steps.delete_pods(kube, deployment.stack.namespace, before)
        after = cluster.healed()
    assert node_ids(after) == node_ids(before)
    assert probe.layout(after) == probe.layout(before)
    deployment.assert_nothing_lost()


def test_pause_and_resume(deployment: Deployment[Cluster], cluster: Cluster, kube: Kube) -> None:
    """Each node starts in its former role. Valkey can still fail over afterward, if a primary's Pod started late."""
    before = cluster.ready()
    deployment.change(primaries=None)
    steps.pause_and_resume(deployment, kube)
    assert node_ids(cluster.ready()) == node_ids(before)
    for pod, node in before.items():
        log = kube.text(f"{kube.path('pods', cluster.stack.namespace, pod)}/log", container="agent")
        assert ("starting the server: it is a replica" in log) != node.is_primary, f"{pod}: {log}"
    deployment.assert_nothing_lost()


def test_destroy_retains_the_data(deployment: Deployment[Cluster], cluster: Cluster, kube: Kube) -> None:
    before = cluster.ready()
    steps.destroy_and_recreate(deployment, kube)
    assert node_ids(cluster.ready()) == node_ids(before)
    deployment.assert_nothing_lost()


def test_acl_log_has_no_entry_for_a_system_user(deployment: Deployment[Cluster]) -> None:
    steps.assert_system_users_were_never_denied(deployment)
