"""Code reaches Pods only through a rollout: changed ConfigMaps, broken releases, and the deletion of old versions."""

from base64 import b64encode
from typing import Any

import pytest

from tests.e2e.harness import pod_processes
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S, Deployment
from tests.e2e.harness.kube import KubeError, Object, eventually
from tests.e2e.harness.releases import PROBE, copy_sources, release
from tests.e2e.harness.replication import FAILOVER, RECOVERY_TIMEOUT_S, REPLICA, small, wrap_deployed
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.journeys import backups

pytestmark = pytest.mark.xdist_group("code")

SENTINEL_PROBE = "valkey_components/scripts/sentinel_probe.sh"
AGENT = "valkeyctl/agent/main.py"


def code_maps(sandbox: Sandbox) -> dict[str, Object]:
    found = sandbox.kube.items("configmaps", sandbox.namespace, "valkeyctl/code-family")
    return {item["metadata"]["name"]: item for item in found}


def pods(sandbox: Sandbox) -> dict[str, Object]:
    found = sandbox.kube.items("pods", sandbox.namespace, "app.kubernetes.io/name in (valkey,valkey-sentinel)")
    return {pod["metadata"]["name"]: pod for pod in found}


def runs(sandbox: Sandbox) -> dict[str, tuple[str, int]]:
    """Return the UID of each Pod, and the restart count of its server or Sentinel."""
    return {
        name: (pod["metadata"]["uid"], sum(one["restartCount"] for one in pod["status"].get("containerStatuses", ())))
        for name, pod in pods(sandbox).items()
    }


def disturbed(sandbox: Sandbox, before: dict[str, tuple[str, int]]) -> list[str]:
    """Return the shard or Sentinel set of each Pod that has been replaced or restarted."""
    return sorted("-".join(name.split("-")[:2]) for name, _ in before.items() - runs(sandbox).items())


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox) -> Deployment[Any]:
    """All topologies and both kinds of workloads with a private copy of the sources. The steps run in order."""
    sandbox, stack = module_sandbox, module_sandbox.stack()
    copy_sources(stack)
    backups.create_volume(sandbox.kube, sandbox.namespace)
    groups = {"cache": small(REPLICA, replicas=1, backup=backups.SPEC), "orders": small(FAILOVER, replicas=1)}
    stack.configure({**groups, "sessions": tiny(workloadType="Deployment")})
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    wrapped = (wrap_deployed(sandbox, stack, spec["architecture"], 1, name=name) for name, spec in groups.items())
    deployment = Deployment[Any](stack, (*wrapped, Cluster(sandbox.kube, stack, sandbox.client(stack))))
    deployment.write(100)
    return deployment


@pytest.fixture(scope="module")
def originals(deployment: Deployment[Any], module_sandbox: Sandbox) -> dict[str, Object]:
    """The ConfigMaps with the code of the first update."""
    return code_maps(module_sandbox)


def test_a_recreated_config_map_runs_no_code_and_restarts_no_server(
    deployment: Deployment[Any], module_sandbox: Sandbox, originals: dict[str, Object]
) -> None:
    sandbox, stack, cache = module_sandbox, deployment.stack, deployment.instances[0]
    kube, namespace, before = sandbox.kube, sandbox.namespace, runs(sandbox)

    kube.patch("configmaps", namespace, "cache-config", {"data": {"probe.sh": "exit 1"}})
    for name, original in originals.items():
        forged = {"binaryData": dict.fromkeys(original["binaryData"], b64encode(b"exit 1").decode())}
        with pytest.raises(KubeError, match="immutable"):
            kube.patch("configmaps", namespace, name, forged)
        kube.delete("configmaps", namespace, name)
        metadata = {key: original["metadata"][key] for key in ("name", "labels", "annotations")}
        kube.create("configmaps", namespace, {"metadata": metadata, **forged})

    # A kubelet caches an immutable ConfigMap while a Pod uses it, so only the Job is certain to get the forged files.
    kube.kubectl(namespace, "create", "job", "forged", "--from=cronjob/cache-backup")

    def job_is_refused() -> bool:
        statuses = [pod["status"] for pod in kube.items("pods", namespace, "job-name=forged")]
        return "does not match its digest" in str(statuses)

    eventually("the Job refuses the code", job_is_refused, timeout_s=RECOVERY_TIMEOUT_S)
    kube.kubectl(namespace, "delete", "job", "forged")
    replica = max(cache.pods().keys() - {cache.primary()})
    pod_processes.one(namespace, replica, pod_processes.AGENT).kill()

    def agent_is_back() -> bool:
        (agent,) = pods(sandbox)[replica]["status"]["initContainerStatuses"]
        return agent["restartCount"] == 1 and agent["ready"]

    eventually("the agent has restarted", agent_is_back, timeout_s=RECOVERY_TIMEOUT_S, pause_s=1)
    cache.healed()
    for name, pod in pods(sandbox).items():
        container = pod["spec"]["containers"][0]
        probe = container["livenessProbe"]["exec"]["command"]
        assert kube.execute(namespace, name, probe, container=container["name"]).code == 0

    kube.delete("configmaps", namespace, next(name for name in originals if name.startswith("cache-agent")))
    assert "CodePresent" in stack.valkeyctl("status", "cache", "-n", namespace)
    assert "restore ConfigMap cache-agent" in stack.up().output
    repaired = code_maps(sandbox)
    assert [name for name in originals if repaired[name]["binaryData"] != originals[name]["binaryData"]] == []
    kube.kubectl(namespace, "create", "job", "repaired", "--from=cronjob/cache-backup")
    kube.kubectl(namespace, "wait", "job/repaired", "--for=condition=Complete", "--timeout=90s", timeout_s=100)
    assert disturbed(sandbox, before) == []
    deployment.assert_nothing_lost()


def test_a_broken_release_costs_one_pod_and_reverting_repairs_it(
    deployment: Deployment[Any], module_sandbox: Sandbox, originals: dict[str, Object]
) -> None:
    sandbox, stack, before = module_sandbox, deployment.stack, runs(module_sandbox)

    with release(stack, "exit 1", PROBE, SENTINEL_PROBE):
        failed = stack.up("--continue-on-error", expect=-1, timeout_s=ROLLOUT_TIMEOUT_S)
    assert "its container server exited" in " ".join(failed.output.split())
    # In a StatefulSet of servers, the release reaches only the extra copy.
    assert "cache-s0-2" in pods(sandbox)
    one_of_each = ["orders-sentinel", "sessions-s0"]
    assert disturbed(sandbox, before) == one_of_each
    assert set(originals) < set(code_maps(sandbox))

    with release(stack, "raise SystemExit('broken agent')", AGENT):
        failed = stack.up("--continue-on-error", expect=-1, timeout_s=ROLLOUT_TIMEOUT_S)
    assert "broken agent" in failed.output
    assert disturbed(sandbox, before) == one_of_each

    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    assert disturbed(sandbox, before) == one_of_each
    assert {"cache-s0-2", "orders-s0-2"}.isdisjoint(pods(sandbox))
    # If the revert leaves an instance nothing to do, its next update deletes the broken code. See the next test.
    specs = str([pod["spec"] for pod in pods(sandbox).values()])
    assert [name for name in code_maps(sandbox).keys() - originals.keys() if name in specs] == []
    deployment.assert_nothing_lost()


def test_a_release_replaces_pods_only_if_their_code_changes(
    deployment: Deployment[Any], module_sandbox: Sandbox
) -> None:
    sandbox, stack, before = module_sandbox, deployment.stack, runs(module_sandbox)
    earlier_versions = code_maps(sandbox).keys()

    with (
        release(stack, "# A comment.", PROBE, SENTINEL_PROBE),
        release(stack, "CHANGED = True", "valkeyctl/operations/apply/update.py"),
    ):
        stack.run("preview", "--expect-no-changes")

    with release(stack, "CHANGED=1", SENTINEL_PROBE, AGENT), deployment.writing():
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    assert len(disturbed(sandbox, before)) == len(before)
    # A Deployment keeps its previous ReplicaSet.
    kept = {name.partition("-bytecode")[0].rpartition("-")[0] for name in earlier_versions & code_maps(sandbox)}
    assert kept - {"cache-backup"} == {"sessions-agent"}
    deployment.assert_nothing_lost()

    # The client Pods keep the namespace from being deleted.
    stack.destroy()
    assert code_maps(sandbox) == {}
