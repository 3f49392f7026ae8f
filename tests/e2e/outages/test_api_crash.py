"""An API server crash during slot migration under write load. No write is lost, and the next update finishes."""

from dev.local.cluster.layout import Layout
from dev.local.paths import state_dir
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from tests.e2e.platform.host import kill, running
from tests.e2e.platform.platform import local

# Valkey 8.1 migrates slots key by key, which leaves several seconds in which to kill the API server.
VERSION = "8.1"


def test_scale_in_resumes_after_api_server_crash(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=small(shards=4, version=VERSION))
    stack.up()
    client = sandbox.client(stack)
    written = client.write(INSTANCE, 3000)
    client.fill(INSTANCE, 60_000, 300)
    stack.configure({INSTANCE: small(version=VERSION)})
    with client.writing(INSTANCE, detached=True) as record:
        scaling = stack.start("up", "--yes", "--skip-preview")
        scaling.until(lambda mark: mark.startswith("say SlotAssignment") and "slots migrated" in mark)
        kill(running(Layout(state_dir()).id, "kube-apiserver"))
        interrupted = stack.finish(scaling, expect=None)
        interrupted.assert_no_own_traceback()

        assert local("up").code == 0
        stack.up()
    assert probe.spread(probe.assert_ready(kube, sandbox.namespace, INSTANCE)) == [5461, 5461, 5462]
    assert client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    stack.up("--expect-no-changes")
