"""A `replica` instance that follows a source until the cutover, with TLS on both sides and restricted egress.

`tests/agent/test_source.py` covers Redis 7.0, incompatible sources and a killed cutover.
"""

from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.certificates import Authority
from tests.e2e.harness import replication, replication_probe
from tests.e2e.harness.certificates import SECRET, TlsSecret
from tests.e2e.harness.client import service
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.leaks import leaks
from tests.e2e.harness.program import Result
from tests.e2e.harness.replication import RECOVERY_TIMEOUT_S, REPLICA, ReplicationGroup
from tests.e2e.harness.sandbox import INSTANCE, Sandbox
from tests.e2e.journeys.commands import status
from valkey_components.config.versions import image_of

pytestmark = pytest.mark.xdist_group("replicate")

SOURCE, SOURCE_PORT = "legacy", 6390
PASSWORD = "password-of-the-source"  # noqa: S105 - only for the test server
KEYS = 5000
SOURCE_CONFIG = f"""
port 0
tls-port {SOURCE_PORT}
tls-cert-file /source/tls.crt
tls-key-file /source/tls.key
tls-ca-cert-file /source/ca.crt
unixsocket /data/source.sock
dir /data
save ""
enable-debug-command yes
user default on nopass ~* &* +@all
user mover on >{PASSWORD} +info +replconf +psync
"""
FOLLOW = {
    "host": SOURCE,
    "port": SOURCE_PORT,
    "username": "mover",
    "passwordSecret": {"name": SOURCE, "key": "password"},
    "tls": {"caSecret": {"name": SOURCE}, "certificateSecret": SOURCE},
    "follow": True,
}


@dataclass(frozen=True)
class Following:
    """The instance after its first `pulumi up`, with the output of that update and of its preview."""

    group: ReplicationGroup
    preview: Result
    first: Result


def on_source(kube: Kube, namespace: str, *command: str) -> str:
    return kube.execute(namespace, SOURCE, ["valkey-cli", "-s", "/data/source.sock", *command], container="source").out


def deploy_source(kube: Kube, namespace: str, folder: Path) -> None:
    """Run a Valkey 8.1 with `KEYS` keys, which has a CA of its own and requires a client certificate."""
    files = {**Authority(folder).secret(SOURCE), "valkey.conf": SOURCE_CONFIG, "password": PASSWORD}
    metadata = {"name": SOURCE, "labels": {"app": SOURCE}}
    container = {
        "name": "source",
        "image": image_of("8.1"),
        "imagePullPolicy": "IfNotPresent",
        "command": ["valkey-server", "/source/valkey.conf", "--protected-mode", "no"],
        "volumeMounts": [{"name": "source", "mountPath": "/source"}, {"name": "data", "mountPath": "/data"}],
    }
    volumes = [{"name": "source", "secret": {"secretName": SOURCE}}, {"name": "data", "emptyDir": {}}]
    kube.create("secrets", namespace, {"metadata": metadata, "stringData": files})
    kube.create("pods", namespace, {"metadata": metadata, "spec": {"containers": [container], "volumes": volumes}})
    ports = [{"port": SOURCE_PORT}]
    kube.create("services", namespace, {"metadata": metadata, "spec": {"selector": {"app": SOURCE}, "ports": ports}})
    eventually(
        "the source has its keys",
        lambda: "OK" in on_source(kube, namespace, "DEBUG", "POPULATE", str(KEYS)),
        timeout_s=RECOVERY_TIMEOUT_S,
        pause_s=1,
    )


@pytest.fixture(scope="module")
def following(module_sandbox: Sandbox, kube: Kube) -> Following:
    TlsSecret(module_sandbox, kube, module_sandbox.folder / "instance-ca")
    deploy_source(kube, module_sandbox.namespace, module_sandbox.folder / "source-ca")
    networking = {"tls": {"certificate": {"secretName": SECRET}}, "policy": {"egress": True}}
    spec = replication.small(REPLICA, replicas=2, networking=networking, bootstrap={"source": FOLLOW})
    stack = module_sandbox.stack(config=spec)
    preview, first = stack.run("preview"), stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    client = replication.client_of(module_sandbox, stack, tls=SECRET)
    return Following(ReplicationGroup(module_sandbox, stack, client, REPLICA), preview, first)


def roles_and_keys(group: ReplicationGroup) -> list[tuple[str, int]]:
    return [(member["role"], member["keys"]) for member in status(group.stack, INSTANCE)["members"]]


def test_first_up_returns_a_read_only_copy(following: Following) -> None:
    group = following.group
    assert f"replicate {SOURCE}:{SOURCE_PORT} (Valkey 8.1" in following.preview.output
    assert "it fits into `maxmemory`" in following.preview.output
    assert f"synchronized with {SOURCE}:{SOURCE_PORT}" in following.first.output
    assert roles_and_keys(group) == [("replica", KEYS)] * 3
    assert group.client.count(service(group.rw)) == KEYS
    assert f"read-only copy of {SOURCE}:{SOURCE_PORT}: link up, lag 0 B" in group.stack.valkeyctl(
        "status", INSTANCE, "-n", group.namespace
    )
    assert leaks(group.kube, group.stack, group.namespace, [PASSWORD]) == []


def test_scale_in_and_rollout_keep_replicating(following: Following) -> None:
    group = following.group
    group.stack.merge(INSTANCE, replicas=1, restart="once")
    assert "replaced 2 Pods" in group.stack.up(timeout_s=ROLLOUT_TIMEOUT_S).output
    on_source(group.kube, group.namespace, "SET", "after the rollout", "value")
    eventually("the key arrives", lambda: roles_and_keys(group) == [("replica", KEYS + 1)] * 2, timeout_s=30)


def test_cutover_replaces_no_pod_and_enables_failover(following: Following) -> None:
    group = following.group.with_replicas(1)
    kube, namespace = group.kube, group.namespace
    uids = {name: pod["metadata"]["uid"] for name, pod in group.pods().items()}
    group.stack.merge(INSTANCE, bootstrap=None)
    on_source(kube, namespace, "SET", "the last write", "value")
    result = group.stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    assert f"cut over from {SOURCE}:{SOURCE_PORT}" in result.output
    assert {name: pod["metadata"]["uid"] for name, pod in group.pods().items()} == uids
    assert group.client.count(service(group.rw)) == KEYS + 2
    assert "connected_slaves:0" in on_source(kube, namespace, "INFO", "replication")
    assert [kube.get(kind, namespace, f"{INSTANCE}-source") for kind in ("roles", "networkpolicies")] == [None, None]

    written, primary = group.client.write(service(group.rw), 100), group.ready().primary.pod
    group.kill_server(primary)
    replication_probe.wait_for_failover(kube, namespace, INSTANCE, primary)
    group.healed()
    assert group.client.lost(service(group.rw), written) == []
