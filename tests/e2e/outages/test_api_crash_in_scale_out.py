"""An API server crash during a scale-out under write load. No write is lost, and the next update finishes."""

from collections.abc import Callable

from local.cluster.layout import Layout
from local.paths import state_dir
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from tests.e2e.platform.host import kill, running
from tests.e2e.platform.platform import local

# Valkey 8.1 migrates slots key by key, which leaves several seconds in which to kill the API server.
VERSION = "8.1"


def test_scale_out_resumes_after_api_server_crash(
    sandbox: Sandbox, deploy_cluster: Callable[..., Stack], kube: Kube
) -> None:
    scale_during_api_crash(sandbox, deploy_cluster(version=VERSION), kube, shards=4)


def scale_during_api_crash(sandbox: Sandbox, stack: Stack, kube: Kube, shards: int) -> None:
    """Scale to `shards`, kill the API server during slot migration, and verify that the next update recovers."""
    client = sandbox.client(stack)
    written = client.write(INSTANCE, 3000)
    client.fill(INSTANCE, 60_000, 300)
    stack.configure({INSTANCE: small(shards=shards, version=VERSION)})
    with client.writing(INSTANCE, detached=True) as record:
        scaling = stack.start("up", "--yes", "--skip-preview")
        scaling.until(lambda mark: mark.startswith("say SlotAssignment") and "slots migrated" in mark)
        kill(running(Layout(state_dir()).id, "kube-apiserver"))
        interrupted = stack.finish(scaling, expect=None)
        assert "Traceback" not in interrupted.output

        assert local("up").code == 0
        stack.up()
    nodes = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=shards)
    spread = probe.spread(nodes)
    assert (len(spread), max(spread) - min(spread) <= 1) == (shards, True)
    assert client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    stack.up("--expect-no-changes")
