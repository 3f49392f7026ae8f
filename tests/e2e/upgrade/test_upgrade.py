"""Journey: an earlier release deploys all three topologies, and the working tree upgrades them under writes.

It runs from the oldest release that upgrades in one step, and from the last one. `-k 0.7.0` selects one of them.
"""

import json
import re
import shutil
import statistics
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.harness import pod_processes, probe, replication
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S, Deployment, Instance
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.program import Stack, sources
from tests.e2e.harness.replication import FAILOVER, REPLICA, ReplicationGroup
from tests.e2e.harness.sandbox import Sandbox, small, tiny
from tests.e2e.journeys import backups, steps
from tests.releases import upgrade_origins
from tests.releases.checkout import checkout
from valkeyctl.kube.records.compatibility import RELEASE, is_newer
from valkeyctl.version import VERSION

KEYS = 1000
#: The test has budgets of its own, and Kubernetes evicts no Pod that has two.
NO_BUDGET = {"podDisruptionBudget": {"mode": "Disabled"}}
VOLUMES = {"persistence": {"size": "256Mi"}}
#: `extra` has no volumes, so it rolls out with an extra copy.
SPECS = {
    "sessions": small(backup=backups.SPEC, **VOLUMES, **NO_BUDGET),
    "cache": replication.small(REPLICA, **VOLUMES, **NO_BUDGET),
    "orders": replication.small(FAILOVER, replicas=1, **VOLUMES, **NO_BUDGET),
    "extra": tiny(**NO_BUDGET),
}
#: These have one replica, so each failover is one between an old and a new agent.
PAIRS = ("sessions", "orders")
ORIGINS = upgrade_origins()

# A parameter gives each journey a sandbox of its own.
pytestmark = pytest.mark.parametrize(
    ("old", "module_sandbox"), [(one, one) for one in ORIGINS], ids=ORIGINS, indirect=True, scope="module"
)


@dataclass(frozen=True)
class Release:
    version: str
    folder: Path


@pytest.fixture(scope="module")
def old(request: pytest.FixtureRequest) -> Iterator[Release]:
    with checkout(request.param) as folder:
        yield Release(request.param, folder)


@pytest.fixture(scope="module")
def new(old: Release, tmp_path_factory: pytest.TempPathFactory) -> Release:
    """Return the working tree as the next minor release, so that its agents differ even if nothing else has changed."""
    if is_newer(VERSION, old.version):
        return Release(VERSION, sources())
    folder = shutil.copytree(sources(), tmp_path_factory.mktemp("next") / "checkout")
    major, minor = RELEASE.split(".")
    following = f"{major}.{int(minor) + 1}"
    for path, name, value in (
        ("valkeyctl/version.py", "VERSION", f"{following}.0"),
        ("valkeyctl/kube/records/compatibility.py", "RELEASE", following),
    ):
        (folder / path).write_text(re.sub(f"(?m)^{name} = .*", f'{name} = "{value}"', (folder / path).read_text()))
    return Release(f"{following}.0", folder)


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox, kube: Kube, old: Release) -> Deployment[Any]:
    sandbox, stack = module_sandbox, module_sandbox.stack()
    stack.switch_to(old.folder)
    kube.create_namespace(stack.namespace)
    backups.create_volume(kube, stack.namespace)
    stack.configure(SPECS)
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    clients = {name: replication.client_of(sandbox, stack, instance=name, name=f"{name}-client") for name in SPECS}
    instances = (
        Cluster(kube, stack, clients["sessions"]),
        ReplicationGroup(sandbox, stack, clients["cache"], REPLICA, name="cache"),
        ReplicationGroup(sandbox, stack, clients["orders"], FAILOVER, replicas=1, sentinels=3, name="orders"),
        Cluster(kube, stack, clients["extra"], "extra"),
    )
    return Deployment(stack, instances)


def releases(stack: Stack) -> dict[str, str]:
    """Return the release of each instance according to `valkeyctl status`."""
    listed = json.loads(stack.valkeyctl("status", "-n", stack.namespace, "--json"))
    return {instance["instance"]: instance["release"] for instance in listed}


def agents(instance: Instance) -> dict[str, str]:
    """Return the digest of the agent's code, by Pod."""
    return {
        name: volume["configMap"]["name"].rpartition("-")[2]
        for name, pod in instance.pods().items()
        for volume in pod["spec"]["volumes"]
        if volume["name"] == "code-source"
    }


def mixed_shard(instance: Instance) -> set[str]:
    """Return the Pods of the shards whose members run different agents."""
    code = agents(instance)
    return {pod for pod in code for peer in code if pod[:-1] == peer[:-1] and code[pod] != code[peer]}


def primaries(instance: Instance, pods: set[str]) -> list[str]:
    namespace = instance.stack.namespace
    return [pod for pod in pods if probe.command(instance.kube, namespace, pod, "ROLE").startswith("master")]


def has_primary(instance: Instance, pods: set[str]) -> bool:
    """Return whether one of `pods` replies as a primary. A Sentinel's promotion closes the connection of that query."""
    with suppress(AssertionError):
        return bool(primaries(instance, pods))
    return False


def allow_one_eviction(instance: Instance) -> None:
    """Create a PodDisruptionBudget for the current Pods, so that no rollout gets far ahead of the others."""
    namespace, pods, labels = instance.stack.namespace, instance.pods(), {"held": instance.name}
    for pod in pods:
        instance.kube.patch("pods", namespace, pod, {"metadata": {"labels": labels}})
    spec = {"minAvailable": len(pods) - 1, "selector": {"matchLabels": labels}}
    instance.kube.create(
        "poddisruptionbudgets", namespace, {"metadata": {"name": f"hold-{instance.name}"}, "spec": spec}
    )


def only(*instances: str) -> list[str]:
    """Return the options of `pulumi up` that docs/how-to/upgrade.md gives for updating single instances."""
    return [*(f"--target=**::valkey:index:*::{name}" for name in instances), "--target-dependents", "--refresh=false"]


def test_old_release_deploys_and_backs_up(deployment: Deployment[Any]) -> None:
    deployment.write(KEYS)
    deployment.stack.valkeyctl("backup", "create", "sessions", "-n", deployment.stack.namespace)


def test_upgrade_is_killed_after_the_first_pod(deployment: Deployment[Any], old: Release, new: Release) -> None:
    stack, rolling = deployment.stack, set(SPECS)
    for instance in deployment.instances:
        allow_one_eviction(instance)

    def all_are_held(mark: str) -> bool:
        held = (one for one in deployment.instances if re.search(rf"Pod {one.name}-s\S+ to stay Ready", mark))
        rolling.difference_update(one.name for one in held if mixed_shard(one))
        return not rolling

    stack.switch_to(new.folder)
    with deployment.writing(must_recover=True):
        running = stack.start("up", "--yes", "--skip-preview")
        running.until(all_are_held, timeout_s=ROLLOUT_TIMEOUT_S)
        running.kill_all()
        stack.cancel()
    assert releases(stack) == dict.fromkeys(SPECS, old.version)
    deployment.assert_nothing_lost()


def test_mixed_agents_fail_over_twice(deployment: Deployment[Any]) -> None:
    """With one replica, the primary moves between an old and a new agent in both directions."""
    deployment.stack.merge("extra", replicas=2)  # The size that `healed` expects.
    for _ in range(2):
        with deployment.writing(in_flight=replication.IN_FLIGHT, must_recover=True):
            survivors: dict[str, set[str]] = {}
            for instance in deployment.instances:
                pods = mixed_shard(instance)
                assert pods, f"the agents are not mixed: {agents(instance)}"
                (primary,) = primaries(instance, pods)
                pod_processes.one(deployment.stack.namespace, primary, pod_processes.SERVER).kill()
                survivors[instance.name] = pods - {primary}
            eventually(
                "every killed primary has a successor",
                lambda pods=survivors: all(has_primary(one, pods[one.name]) for one in deployment.instances),
                timeout_s=steps.TIMEOUT_S,
            )
            for instance in deployment.instances:
                instance.healed()
    deployment.stack.merge("extra", replicas=1)
    deployment.assert_nothing_lost()


def test_only_an_incomplete_upgrade_can_be_reverted(
    deployment: Deployment[Any], kube: Kube, old: Release, new: Release
) -> None:
    stack, (_, cache, _, extra) = deployment.stack, deployment.instances
    old_code = statistics.mode(agents(cache).values())  # Two of its three Pods.
    for name in SPECS:
        kube.delete("poddisruptionbudgets", stack.namespace, f"hold-{name}")
    with deployment.writing(must_recover=True):
        stack.up(*only("sessions", "orders"), timeout_s=ROLLOUT_TIMEOUT_S)
        stack.switch_to(old.folder)
        assert_refused(stack, new, "up", "--yes")
        stack.up(*only("cache", "extra"), timeout_s=ROLLOUT_TIMEOUT_S)
    assert releases(stack) == {name: new.version if name in PAIRS else old.version for name in SPECS}
    extra.healed()
    assert set(agents(cache).values()) == {old_code}
    deployment.assert_nothing_lost()


def test_upgrade_completes_and_restores_the_old_backup(
    deployment: Deployment[Any], module_sandbox: Sandbox, new: Release
) -> None:
    stack = deployment.stack
    origin = {"pvc": {"claimName": backups.CLAIM, "path": f"{stack.namespace}/sessions"}}
    stack.switch_to(new.folder)
    # If the upgrade has changed the default image, the latest backup is from the new release.
    oldest = json.loads(stack.valkeyctl("backup", "list", "sessions", "-n", stack.namespace, "--json"))["backups"][0]
    stack.change("restored", small(replicas=0, bootstrap={"backup": {**origin, "name": oldest["name"]}}))
    with deployment.writing(must_recover=True):
        deployment.apply()
    assert set(releases(stack).values()) == {new.version}
    assert [len(set(agents(instance).values())) for instance in deployment.instances] == [1] * len(SPECS)
    assert module_sandbox.client(stack, "restored").lost("restored", list(range(KEYS))) == []
    deployment.assert_nothing_lost()


def test_old_release_cannot_destroy_the_stack(deployment: Deployment[Any], old: Release, new: Release) -> None:
    stack = deployment.stack
    stack.switch_to(old.folder)
    assert_refused(stack, new, "destroy", "--yes", "--skip-preview")
    stack.switch_to(new.folder)
    stack.run("preview", "--expect-no-changes")


def assert_refused(stack: Stack, needed: Release, *command: str) -> None:
    result = stack.run(*command, expect=-1)
    assert f"needs valkey-pulumi {'.'.join(needed.version.split('.')[:2])} or later" in result.output
    result.assert_no_own_traceback()
