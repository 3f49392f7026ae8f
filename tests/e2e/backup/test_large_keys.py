"""Lists of 100 MB are restored with the default memory limit, which has no room for a second copy of one."""

import os
import re
from hashlib import sha256
from typing import Any

from valkey.crc import key_slot

from tests.e2e.harness import dataset, direct, replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from valkeyctl.backup.names import NAME_PATTERN

#: Balanced but not contiguous, as after scaling. A new cluster would have both `KEYS` in its first shard.
SLOTS = {"0": "0-4095,8192-12287", "1": "4096-8191,12288-16383"}
KEYS = ("b", "c")
BATCHES, BATCH_ELEMENTS, ELEMENT_BYTES = 100, 1000, 1000
COMMON: dict[str, Any] = {
    "resources": {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "256Mi"}},
    "config": {"maxmemory-policy": "noeviction", "hash-max-listpack-value": "1kb"},
}
STORAGE = {"pvc": {"claimName": "backups", "path": "large"}}


def checksum(server: direct.Session, key: str) -> str:
    digest = sha256()
    for first in range(0, (BATCHES + 1) * BATCH_ELEMENTS, BATCH_ELEMENTS):
        digest.update(server.execute("LRANGE", key, str(first), str(first + BATCH_ELEMENTS - 1)).encode())
    return digest.hexdigest()


def test_large_lists_are_restored_into_all_topologies(sandbox: Sandbox, kube: Kube) -> None:
    assert [key_slot(key.encode()) // 4096 for key in KEYS] == [0, 1]
    namespace, cluster = sandbox.namespace, small(shards=2, allowFewShards=True, replicas=0, **COMMON)
    stack = sandbox.stack(config={**cluster, "slots": SLOTS, "backup": {"destination": STORAGE}})
    kube.create_namespace(namespace)
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    kube.create("persistentvolumeclaims", namespace, {"metadata": {"name": "backups"}, "spec": claim})
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    expected, backups = dict[str, str](), list[dict[str, Any]]()
    with dataset.primaries(kube, namespace, INSTANCE) as servers:
        for server, key in zip(servers, KEYS, strict=True):
            for _ in range(BATCHES):
                server.execute("RPUSH", key, *(os.urandom(ELEMENT_BYTES // 2).hex() for _ in range(BATCH_ELEMENTS)))
            expected[key] = checksum(server, key)
            output = stack.valkeyctl("backup", "create", INSTANCE, "--namespace", namespace)
            backups.append({"backup": {"name": re.findall(NAME_PATTERN, output)[-1], **STORAGE}})

    group = {"replicas": 1, "bootstrap": backups[0], **COMMON}
    stack.change("sharded", {**cluster, "bootstrap": backups[1]})
    stack.change("leased", replication.small(replication.REPLICA, persistence={"size": "1Gi"}, **group))
    stack.change("watched", replication.small(replication.FAILOVER, **group))
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)

    for instance, keys in {"sharded": KEYS, "leased": KEYS[:1] * 2, "watched": KEYS[:1] * 2}.items():
        pods = kube.items("pods", namespace, f"app.kubernetes.io/name=valkey,app.kubernetes.io/instance={instance}")
        for pod, key in zip(pods, keys, strict=True):
            assert {status["restartCount"] for status in pod["status"]["containerStatuses"]} == {0}
            with direct.connect(pod) as server:
                assert checksum(server, key) == expected[key]
    stack.run("preview", "--expect-no-changes")  # The cluster keeps the layout of the backup.
