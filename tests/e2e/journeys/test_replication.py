"""Journey: a `replica` and a `failover` instance in one stack, from the first `pulumi up` to `pulumi destroy`.

The `failover` instance has two writers: one uses the `-rw` Service, the other finds the primary through Sentinel.
"""

import json
from pathlib import Path

import pytest

from tests.e2e.harness import pod_processes, probe, replication_probe
from tests.e2e.harness.client import service
from tests.e2e.harness.full_cache import deploy_full_cache
from tests.e2e.harness.group_pair import GroupPair, deploy_group_pair
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.journeys import commands, steps


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox) -> GroupPair:
    """Both instances with one replica each. They have two from the scale-out until the scale-in."""
    return deploy_group_pair(
        module_sandbox,
        replicas=1,
        version="8.1",
        exporter={},
        persistence=steps.RETAINED_VOLUMES,
        config={"hz": 20},
        containers=steps.OWN_AGENT_USER,
    )


def primaries(deployment: GroupPair) -> dict[str, str]:
    """Assert that both instances are Ready now, and return the Pod of each primary by instance name."""
    return {name: state.primary.pod for name, state in deployment.ready().items()}


def test_first_up(deployment: GroupPair) -> None:
    stack, outputs = deployment.stack, deployment.stack.outputs()
    assert {name: output["primary"] for name, output in outputs.items()} == primaries(deployment)
    statuses = json.loads(stack.valkeyctl("status", "--namespace", stack.namespace, "--exit-code", "--json"))
    assert {status["instance"]: status["phase"] for status in statuses} == {"cache": "Ready", "orders": "Ready"}

    # A replica can follow the Lease before its holder has promoted itself, and so before it may log in (ADR 12).
    steps.assert_system_users_were_never_denied(deployment, after_restarts=True)
    steps.on_every_server(deployment, "ACL LOG RESET")
    steps.assert_agents_have_own_user(deployment)
    deployment.write(1000)
    deployment.assert_nothing_lost()
    for instance in deployment.instances:
        client, read_only = instance.client, service(instance.ro)
        assert client.lost(service(instance.rw), [999, 1000]) == [1000], "the check must notice a missing key"
        eventually(
            "the replica has every key",
            lambda client=client, read_only=read_only: client.count(read_only) == 1000,
            timeout_s=steps.TIMEOUT_S,
        )
        with pytest.raises(AssertionError, match="ReadOnlyError"):
            client.write(read_only, 1, first=1000)


def test_valkeyctl_commands(deployment: GroupPair, kube: Kube, tmp_path: Path) -> None:
    stack, pods = deployment.stack, primaries(deployment)
    commands.connect_and_follow_logs(stack, "orders", pods["orders"], tmp_path)
    commands.run_doctor(kube, stack, tmp_path)


def test_exporters_and_agents_serve_metrics(deployment: GroupPair) -> None:
    steps.scrape_metrics(deployment)


def test_second_up_changes_nothing(deployment: GroupPair) -> None:
    assert deployment.stack.up("--expect-no-changes").changes() == {}


def test_settings_change_without_a_restart(deployment: GroupPair) -> None:
    steps.change_settings(deployment)
    deployment.assert_nothing_lost()


def test_users_follow_the_spec_and_their_secret(deployment: GroupPair) -> None:
    steps.exercise_users(deployment)


def test_password_changes_without_a_restart(deployment: GroupPair) -> None:
    steps.assert_application_is_unprivileged(deployment)
    steps.change_password(deployment)
    deployment.healed()
    deployment.assert_nothing_lost()
    steps.assert_system_users_were_never_denied(deployment)


def test_report_has_no_password(deployment: GroupPair, kube: Kube, tmp_path: Path) -> None:
    """This step writes a password to a server's log, so it must follow the previous step's search for leaks."""
    commands.collect_report(kube, deployment.stack, "cache", primaries(deployment)["cache"], tmp_path)


def test_agents_revert_drift(deployment: GroupPair, kube: Kube) -> None:
    namespace, before = deployment.stack.namespace, deployment.ready()
    with deployment.writing(must_recover=True):
        for name, state in before.items():
            probe.command(kube, namespace, state.replicas[0].pod, "REPLICAOF NO ONE")
            kube.kubectl(namespace, "label", "pod", state.primary.pod, f"{replication_probe.ROLE}-")
            for sentinel in list(state.sentinels)[:1]:
                replication_probe.command_to_sentinel(kube, namespace, sentinel, f"SENTINEL REMOVE {namespace}.{name}")
        deployment.healed()
    assert primaries(deployment) == {name: state.primary.pod for name, state in before.items()}
    deployment.assert_nothing_lost()


def test_primary_is_killed(deployment: GroupPair) -> None:
    before = deployment.ready()
    # Replication is asynchronous: only writes that a replica has confirmed are certain to survive SIGKILL.
    with deployment.writing(wait=1, must_recover=True):
        for state in before.values():
            pod_processes.one(deployment.stack.namespace, state.primary.pod, pod_processes.SERVER).kill()
        after = deployment.healed()
    for name, state in before.items():
        assert after[name].servers[state.primary.pod].server["run_id"] != state.primary.server["run_id"]
    deployment.assert_nothing_lost()


def test_scale_out_is_killed_and_resumed(deployment: GroupPair) -> None:
    before = deployment.pod_uids()
    deployment.change(replicas=2)
    with deployment.writing(must_recover=True):
        steps.kill_update(deployment.stack, lambda mark: mark.startswith("end update StatefulSet"))
        deployment.apply()
        deployment.with_replicas(2).ready()
    assert before.items() < deployment.pod_uids().items(), "no existing Pod is replaced"
    deployment.assert_nothing_lost()


def test_bad_image_stops_the_rollout_and_is_reverted(deployment: GroupPair, kube: Kube) -> None:
    steps.deploy_missing_image(deployment, kube)
    deployment.with_replicas(2).ready()
    deployment.assert_nothing_lost()


def test_upgrade_from_8_1(deployment: GroupPair, kube: Kube) -> None:
    scaled = deployment.with_replicas(2)
    before = primaries(scaled)
    steps.upgrade(deployment)
    after = primaries(scaled)
    for instance in deployment.instances:
        assert after[instance.name] != before[instance.name], "the primary switches over before its Pod is replaced"
        created = {name: pod["metadata"]["creationTimestamp"] for name, pod in instance.pods().items()}
        assert max(created, key=created.__getitem__) == before[instance.name], "the old primary is replaced last"
        # DNS still has the former address of that Pod.
        address = instance.pods()[before[instance.name]]["status"]["podIP"]
        hosts = kube.execute_with_retry(instance.stack.namespace, after[instance.name], ["cat", "/etc/hosts"])
        assert f"{address} {before[instance.name]}." in hosts.out
    deployment.assert_nothing_lost()


def test_downgrade_is_refused(deployment: GroupPair) -> None:
    steps.attempt_downgrade(deployment)


def test_switchover(deployment: GroupPair) -> None:
    scaled, processes = deployment.with_replicas(2), steps.process_ids(deployment)
    before = primaries(scaled)
    with deployment.writing(must_recover=True):
        deployment.apply(switchover={"to": "any", "token": "first"})
        assert all(pod != before[name] for name, pod in primaries(scaled).items())
        assert commands.status(deployment.stack, "cache")["lastFailover"]["oldPrimary"] == before["cache"]
        # Put both primaries on the Pod that the scale-in removes.
        deployment.apply(switchover=None, primary=2)
        assert primaries(scaled) == {instance.name: instance.pod(2) for instance in deployment.instances}
    assert steps.process_ids(deployment) == processes
    deployment.assert_nothing_lost()


def test_scale_in_removes_the_pod_of_the_primary(deployment: GroupPair) -> None:
    with deployment.writing(must_recover=True):
        deployment.apply(replicas=1, primary=None)
        deployment.ready()
    deployment.assert_nothing_lost()


def test_all_pods_are_deleted(deployment: GroupPair, kube: Kube) -> None:
    steps.assert_system_users_were_never_denied(deployment, after_restarts=True)
    pods = [pod for state in deployment.ready().values() for pod in (*state.servers, *state.sentinels)]
    with deployment.writing(max_gap_ms=None, must_recover=True):
        steps.delete_pods(kube, deployment.stack.namespace, pods)
        deployment.healed()
    deployment.assert_nothing_lost()


def test_pause_and_resume(deployment: GroupPair, kube: Kube) -> None:
    steps.pause_and_resume(deployment, kube)
    deployment.ready()
    deployment.assert_nothing_lost()


def test_destroy_retains_the_data(deployment: GroupPair, kube: Kube) -> None:
    steps.destroy_and_recreate(deployment, kube)
    deployment.ready()
    deployment.assert_nothing_lost()


def test_acl_log_has_no_entry_for_a_system_user(deployment: GroupPair) -> None:
    steps.assert_system_users_were_never_denied(deployment, after_restarts=True)


def test_full_cache_survives_a_full_sync_under_load(sandbox: Sandbox) -> None:
    """This step has its own instance, with the default memory limit. `tests/e2e/memory` has the other topologies."""
    deploy_full_cache(sandbox, "replica").resync_under_load()
