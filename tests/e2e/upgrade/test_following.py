"""The upgrade and cutover of an instance that the previous release has made follow a source over TLS.

`tests/agent/test_source.py` covers Redis 7.0, incompatible sources and a killed cutover.
"""

from pathlib import Path

from tests.e2e.harness import replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.leaks import leaks
from tests.e2e.harness.program import sources
from tests.e2e.harness.replication import RECOVERY_TIMEOUT_S, REPLICA
from tests.e2e.harness.sandbox import INSTANCE, Sandbox
from tests.e2e.journeys.commands import status
from tests.releases import commits
from tests.releases.checkout import checkout
from tests.support.certificates import Authority
from valkey_components.config.versions import image_of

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


def test_copy_keeps_replicating_and_cuts_over(sandbox: Sandbox, kube: Kube) -> None:
    spec = replication.small(REPLICA, replicas=1, networking={"policy": {"egress": True}}, bootstrap={"source": FOLLOW})
    stack, namespace = sandbox.stack(config=spec), sandbox.namespace
    kube.create_namespace(namespace)
    deploy_source(kube, namespace, sandbox.folder / "source-ca")
    with checkout(commits().popitem()[1]) as old:
        stack.switch_to(old)
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
        stack.switch_to(sources())
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)

    def roles_and_keys() -> list[tuple[str, int]]:
        return sorted((member["role"], member["keys"]) for member in status(stack, INSTANCE)["members"])

    on_source(kube, namespace, "SET", "after the upgrade", "value")
    eventually("the key arrives", lambda: roles_and_keys() == [("replica", KEYS + 1)] * 2, timeout_s=RECOVERY_TIMEOUT_S)
    assert leaks(kube, stack, namespace, [PASSWORD]) == []
    stack.merge(INSTANCE, bootstrap=None)
    assert f"cut over from {SOURCE}:{SOURCE_PORT}" in stack.up(timeout_s=ROLLOUT_TIMEOUT_S).output
    assert roles_and_keys() == [("primary", KEYS + 1), ("replica", KEYS + 1)]
    assert "connected_slaves:0" in on_source(kube, namespace, "INFO", "replication")
    assert [kube.get(kind, namespace, f"{INSTANCE}-source") for kind in ("roles", "networkpolicies")] == [None, None]
