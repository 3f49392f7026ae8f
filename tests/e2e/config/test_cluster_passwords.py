"""Password rotation in a cluster: a changed Secret takes effect within seconds and restarts no Pod."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest

from tests.e2e.config.test_live_settings import pod_identities, pods_of
from tests.e2e.harness import direct, probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.leaks import leaks
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny

# The time allowed from the Secret update until every server accepts the new password.
ROTATION_TIMEOUT_S = 15
# The grace period of the old password, plus a margin for a busy machine, in seconds.
OLD_PASSWORD_GONE_S = 240


@pytest.mark.timeout(900)
def test_password_rotation_is_live_and_keeps_replication(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=tiny())
    stack.up()
    namespace, client = sandbox.namespace, sandbox.client(stack)
    secret = stack.outputs()[INSTANCE]["secretName"]
    before, synced = pod_identities(kube, namespace), full_resyncs(kube, namespace)
    first = current_password(kube, namespace)
    second = "another-Pässwört $(id) \\x"
    with client.writing(INSTANCE, wait=1) as record:
        time.sleep(1)
        kube.patch("secrets", namespace, secret, {"stringData": {"password": second}})
        eventually(
            "all servers accept the new password", all_accept(kube, namespace, second), timeout_s=ROTATION_TIMEOUT_S
        )
        assert all_accept(kube, namespace, first)(), "the old password stays valid for a grace period"
        stack.up()
        probe.assert_ready(kube, namespace, INSTANCE, shards=1)
        eventually(
            "no server accepts the old password",
            lambda: not any(accepts(kube, namespace, pod, first) for pod in pod_names(kube, namespace)),
            timeout_s=OLD_PASSWORD_GONE_S,
            pause_s=5,
        )
    assert record.errors == {}
    assert client.lost(INSTANCE, record.acknowledged) == []
    assert full_resyncs(kube, namespace) == synced, "no replica needed a full resync"
    assert pod_identities(kube, namespace) == before
    assert leaks(kube, stack, namespace, [first, second]) == []
    # Force the replicas to reconnect, to prove that they can still authenticate to their primary.
    for pod in pod_names(kube, namespace):
        probe.command(kube, namespace, pod, "CLIENT KILL TYPE replica")
    probe.eventually_ready(kube, namespace, INSTANCE, shards=1, timeout_s=60)


def pod_names(kube: Kube, namespace: str) -> list[str]:
    return [str(pod["metadata"]["name"]) for pod in pods_of(kube, namespace)]


def full_resyncs(kube: Kube, namespace: str) -> dict[str, str]:
    """Return each server's `sync_full` line of `INFO stats`, which counts the full resyncs that it has served."""
    found = {pod: probe.command(kube, namespace, pod, "INFO stats") for pod in pod_names(kube, namespace)}
    return {pod: next(line for line in text.splitlines() if "sync_full" in line) for pod, text in found.items()}


def accepts(kube: Kube, namespace: str, pod: str, password: str) -> bool:
    """Return whether a new connection to the server can authenticate with this password."""
    found = kube.get("pods", namespace, pod)
    assert found is not None
    try:
        with direct.connect(found, password=password) as server:
            return server.execute("PING").strip() == "PONG"
    except direct.UnreachableError as error:
        if "invalid username-password pair" not in str(error):
            raise
        return False


def all_accept(kube: Kube, namespace: str, password: str) -> Callable[[], bool]:
    return lambda: all(accepts(kube, namespace, pod, password) for pod in pod_names(kube, namespace))


def current_password(kube: Kube, namespace: str) -> str:
    return kube.execute(namespace, f"{INSTANCE}-s0-0", ["cat", "/run/valkey/default.password"]).out
