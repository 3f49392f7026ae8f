"""Enabling TLS on a paused instance with data, followed by slot migration (Valkey 8.1) or failover over TLS."""

from pathlib import Path

import pytest

from tests.e2e.harness import probe, replication
from tests.e2e.harness.certificates import SECRET, TlsSecret
from tests.e2e.harness.client import service
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.storage.test_pause import PAUSE_TIMEOUT_S, VOLUMES

pytestmark = pytest.mark.timeout(900)
TLS = {"networking": {"tls": {"certificate": {"secretName": SECRET}}}}


def test_paused_cluster_enables_tls_and_migrates_keys(sandbox: Sandbox, kube: Kube, tmp_path: Path) -> None:
    TlsSecret(sandbox, kube, tmp_path)
    config = tiny(version="8.1", shards=2, **VOLUMES)
    stack = sandbox.stack(config=config)
    stack.up()
    plain = sandbox.client(stack, name="plain")
    written = plain.write(INSTANCE, 1000)
    stack.configure({INSTANCE: {**config, "paused": True}})
    stack.up(timeout_s=PAUSE_TIMEOUT_S)

    stack.configure({INSTANCE: {**config, **TLS}})
    stack.up(timeout_s=PAUSE_TIMEOUT_S)
    probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=2)
    client = sandbox.client(stack, tls=SECRET)
    assert client.lost(INSTANCE, written) == []
    with client.writing(INSTANCE) as record:
        stack.configure({INSTANCE: {**config, **TLS, "shards": 3, "allowFewShards": False, "restart": "today"}})
        stack.up(timeout_s=PAUSE_TIMEOUT_S)
        probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=3)
    assert client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    stack.run("preview", "--expect-no-changes")


def test_paused_group_enables_tls_and_fails_over(sandbox: Sandbox, kube: Kube, tmp_path: Path) -> None:
    TlsSecret(sandbox, kube, tmp_path)
    config = replication.small(replication.REPLICA, **VOLUMES)
    stack = sandbox.stack(config=config)
    stack.up()
    written = replication.client_of(sandbox, stack, name="plain").write(service(f"{INSTANCE}-rw"), 1000)
    stack.configure({INSTANCE: {**config, "paused": True}})
    stack.up(timeout_s=PAUSE_TIMEOUT_S)

    stack.configure({INSTANCE: {**config, **TLS}})
    stack.up(timeout_s=PAUSE_TIMEOUT_S)
    client, primary = replication.client_of(sandbox, stack, tls=SECRET), stack.outputs()[INSTANCE]["primary"]
    with client.writing(service(f"{INSTANCE}-rw")) as record:
        kube.delete("pods", sandbox.namespace, primary, grace_s=0)
        stack.configure({INSTANCE: {**config, **TLS, "restart": "today"}})
        stack.up(timeout_s=PAUSE_TIMEOUT_S)
    lost = client.lost(service(f"{INSTANCE}-rw"), [*written, *record.acknowledged])
    assert len(lost) <= replication.IN_FLIGHT
