"""Interrupted pause and resume, and a cluster that is created paused."""

import re

import pytest

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.storage.test_pause import PAUSE_TIMEOUT_S, VOLUMES, assert_paused, ids, roles

pytestmark = pytest.mark.timeout(900)


def test_killed_pause_and_resume_are_finished_by_next_up(sandbox: Sandbox, kube: Kube) -> None:
    # On Valkey 8.1, the agents perform the switchover at shutdown.
    config = tiny(version="8.1", shards=2, **VOLUMES)
    stack = sandbox.stack(config=config)
    stack.up()
    namespace, client = sandbox.namespace, sandbox.client(stack)
    first = probe.assert_ready(kube, namespace, INSTANCE, shards=2)
    written = client.write(INSTANCE, 600)

    stack.configure({INSTANCE: {**config, "paused": True}})
    _kill_update(stack, r"end update StatefulSet")
    # Reverting a partial pause restores service, and the cluster can be paused again.
    stack.configure({INSTANCE: config})
    stack.up(timeout_s=PAUSE_TIMEOUT_S)
    nodes = probe.assert_ready(kube, namespace, INSTANCE, shards=2)
    assert ids(nodes) == ids(first)
    assert client.lost(INSTANCE, written) == []
    written += client.write(INSTANCE, 600, first=600)

    stack.configure({INSTANCE: {**config, "paused": True}})
    _kill_update(stack, r"end update Preflight")
    stack.up(timeout_s=PAUSE_TIMEOUT_S)
    assert_paused(stack, kube)

    stack.configure({INSTANCE: config})
    _kill_update(stack, r"start update SlotAssignment")
    stack.up(timeout_s=PAUSE_TIMEOUT_S)
    after = probe.assert_ready(kube, namespace, INSTANCE, shards=2)
    assert (ids(after), roles(after)) == (ids(nodes), roles(nodes))
    assert client.lost(INSTANCE, written) == []


def test_cluster_created_paused_can_resume_pause_and_be_destroyed(sandbox: Sandbox, kube: Kube) -> None:
    config = tiny(replicas=0, persistence={"size": "64Mi", "reclaimPolicy": "Delete"})
    stack = sandbox.stack(config={**config, "paused": True})
    stack.up()
    assert_paused(stack, kube)
    stack.configure({INSTANCE: config})
    stack.up()
    probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1, replicas=0)
    stack.configure({INSTANCE: {**config, "paused": True}})
    stack.up(timeout_s=PAUSE_TIMEOUT_S)
    assert_paused(stack, kube)

    # A manually started Pod is detected, and stopped with the same safety checks.
    kube.patch("statefulsets", sandbox.namespace, f"{INSTANCE}-s0", {"spec": {"replicas": 1}})
    eventually("the server responds", lambda: _responds(kube, sandbox.namespace), timeout_s=60, pause_s=1)
    result = stack.up(timeout_s=PAUSE_TIMEOUT_S)
    assert "stop the Pod; the data stays on its volume" in result.output
    assert_paused(stack, kube)
    stack.destroy()
    assert stack.resources() == []
    eventually("the namespace is gone", lambda: kube.namespace(sandbox.namespace) is None, timeout_s=60)


def _responds(kube: Kube, namespace: str) -> bool:
    return bool(probe.observe_reachable(kube, namespace, INSTANCE))


def _kill_update(stack: Stack, pattern: str) -> None:
    """Run `pulumi up`, kill it at the first mark that matches `pattern`, and release the backend lock."""
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(lambda mark: bool(re.match(pattern, mark)), timeout_s=PAUSE_TIMEOUT_S)
    running.kill()
    stack.cancel()
