"""The commands of an incident in which some keys are lost, on all topologies, with only a kubeconfig."""

import json
from hashlib import sha256
from typing import Any

import pytest

from tests.e2e.harness import dataset, leaks, probe, replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import Sandbox, tiny
from valkeyctl.dataplane.auth.system_secret import HASH_SEED_KEY

BACKUP = {"schedule": "never", "destination": {"pvc": {"size": "64Mi"}}}
SPECS = {
    "sessions": tiny(shards=2, replicas=0, version="9.1", backup=BACKUP),
    "orders": replication.small(replication.FAILOVER, replicas=1, version="9.1", backup=BACKUP),
    "cache": replication.small(replication.REPLICA, replicas=0, version="9.1", backup=BACKUP),
}


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox) -> Stack:
    created = module_sandbox.stack()
    created.configure(SPECS)
    created.up(timeout_s=ROLLOUT_TIMEOUT_S)
    return created


def backup(stack: Stack, command: str, instance: str, *options: str) -> dict[str, Any]:
    return json.loads(stack.valkeyctl("backup", command, instance, "-n", stack.namespace, "--json", *options))


def test_members_share_a_hash_seed_that_is_only_in_the_secret(stack: Stack, kube: Kube) -> None:
    """It runs first, because the search for leaks cannot enter the Pod of a finished Job."""
    secret = leaks.secret_of(kube, stack.namespace, "orders-system", HASH_SEED_KEY)
    seed = sha256(secret.encode()).hexdigest()
    for pod in ("orders-s0-0", "orders-s0-1"):
        assert seed in probe.command(kube, stack.namespace, pod, "CONFIG GET hash-seed")
    assert leaks.leaks(kube, stack, stack.namespace, [secret, seed]) == []


@pytest.mark.parametrize("instance", SPECS)
def test_deleted_keys_come_back(stack: Stack, kube: Kube, instance: str) -> None:
    with dataset.primaries(kube, stack.namespace, instance) as servers:
        count, fixed = dataset.write_fixed(servers), dataset.read_fixed(servers)
        created = backup(stack, "create", instance)
        for server in servers:
            server.execute("FLUSHALL")
        result = backup(stack, "restore-keys", instance, "--match", f"{dataset.PREFIX}*", "--yes")
        assert (result["backup"], result["matched"], result["restored"]) == (created["name"], count, count)
        assert dataset.read_fixed(servers) == fixed
    assert created["kind"] == "OnDemand"
    status = kube.get("configmaps", stack.namespace, f"{instance}-status") or {}
    assert any(f"{count} restored" in entry for entry in status["data"].values())


def test_job_from_kubectl_is_on_demand_and_its_backup_can_be_deleted(stack: Stack, kube: Kube) -> None:
    kube.kubectl(stack.namespace, "create", "job", "by-hand", "--from=cronjob/cache-backup")
    kube.kubectl(stack.namespace, "wait", "job/by-hand", "--for=condition=Complete", "--timeout=120s")
    *_, previous, newest = backup(stack, "list", "cache")["backups"]
    assert (newest["kind"], bool(newest["keepUntil"])) == ("OnDemand", True)
    stack.valkeyctl("backup", "delete", "cache", newest["name"], "-n", stack.namespace, "--yes")
    status = kube.get("configmaps", stack.namespace, "cache-backup-status") or {}
    assert json.loads(status["data"]["lastBackup"])["name"] == previous["name"]
