"""The steps of docs/how-to/move-in.md that grow a `replica` instance into a cluster, while a client keeps writing."""

import base64
import json

import pytest

from tests.e2e.harness import direct, replication
from tests.e2e.harness.client import service
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.journeys.commands import status
from valkeyctl.kube.labels import desired_state_name

NEW = "grown"
FILLED = 5000
TIMEOUT_S = 120
#: Only the client is admitted, so the Job needs policies of its own on both sides, also during the cutover.
NETWORKING = {"policy": {"clients": [{"podSelector": {"matchLabels": {"app": "client"}}}], "egress": True}}


def test_replica_instance_grows_into_a_cluster(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=replication.small(replication.REPLICA, replicas=0, networking=NETWORKING))
    namespace = sandbox.namespace
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    client = sandbox.client(stack)
    old = service(f"{INSTANCE}-rw")
    client.fill(old, FILLED, 100)
    password = base64.b64decode((kube.get("secrets", namespace, f"{INSTANCE}-auth") or {})["data"]["password"]).decode()

    def assert_locked(pod: str) -> None:
        with (
            pytest.raises(direct.UnreachableError, match="user is disabled"),
            direct.connect(kube.get("pods", namespace, pod) or {}, password=password),
        ):
            pass

    def request() -> dict[str, str]:
        config_map = kube.get("configmaps", namespace, desired_state_name(NEW)) or {}
        return json.loads(config_map["data"].get("follow", "{}"))

    grown = tiny(shards=2, replicas=0, networking=NETWORKING, auth={"passwordSecret": {"name": f"{INSTANCE}-auth"}})
    with client.writing(old, max_gap_ms=None) as record:
        stack.change(NEW, {**grown, "bootstrap": {"source": {"instance": INSTANCE, "follow": True}}})
        output = stack.up(timeout_s=ROLLOUT_TIMEOUT_S).output
        assert f"keys from the instance {INSTANCE}; following it" in output
        assert_locked(f"{NEW}-s0-0")
        stack.run("preview", "--expect-no-changes")
        overview = status(stack, NEW)
        assert (overview["phase"], "backlog" in json.dumps(overview["conditions"])) == ("Ready", True)

        (job_pod,) = kube.items("pods", namespace, f"batch.kubernetes.io/job-name={NEW}-bootstrap")
        kube.delete("pods", namespace, job_pod["metadata"]["name"], grace_s=1)
        stack.merge(NEW, bootstrap=None)
        before = request()
        running = stack.start("up", "--yes", "--skip-preview")
        eventually("the cutover begins", lambda: request() != before, timeout_s=TIMEOUT_S, pause_s=0.05)
        running.kill_all()
        stack.cancel()
        output = stack.up(timeout_s=ROLLOUT_TIMEOUT_S).output
        assert (f"fenced {INSTANCE}" in output, f"cut over from the instance {INSTANCE}" in output) == (True, True)
    assert record.errors, "the forgotten client gets errors"
    assert client.lost(NEW, record.acknowledged) == []
    assert client.write(NEW, 10) == list(range(10))
    stack.run("preview", "--expect-no-changes")
    assert_locked(f"{INSTANCE}-s0-0")
    overview = status(stack, INSTANCE)
    assert overview["members"][0]["keys"] >= FILLED + len(record.acknowledged)
    assert "Moved" in json.dumps(overview["conditions"])
    assert kube.items("jobs", namespace) == []
