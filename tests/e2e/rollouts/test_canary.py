"""What a rollout waits for, and what stops it besides a crash: the kubelet, and a controller that writes the template.

The steps run in order.
"""

import re
from datetime import datetime
from typing import Any

import pytest

from tests.e2e.changes.steps import deploy
from tests.e2e.harness import replication
from tests.e2e.harness.client import PYTHON
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S, Deployment
from tests.e2e.harness.kube import Object, eventually
from tests.e2e.harness.replication import REPLICA, ReplicationGroup
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.journeys.steps import assert_refused

pytestmark = pytest.mark.xdist_group(__name__)

WAIT_S = 40
#: Longer than any of these updates takes.
LONG_WAIT = {"minReadySeconds": 3600}
SPEC = replication.small(REPLICA, rollout={"minReadySeconds": WAIT_S})
VARIABLE = [{"name": "server", "env": [{"name": "GREETING", "value": "hello"}]}]
LOG_FLOOD = """
import signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
time.sleep(15)
print(("x" * 999 + "\\n") * 3000, flush=True)
signal.pause()
"""
COUNTDOWN = re.compile(r"the new Pod (\S+) to run for \d+ s .*: (\d+) s left")


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox) -> Deployment[Any]:
    return deploy(module_sandbox, {"cache": SPEC})


@pytest.fixture
def group(deployment: Deployment[Any]) -> ReplicationGroup:
    return deployment.instances[0]


def created_at(pod: Object) -> float:
    return datetime.fromisoformat(pod["metadata"]["creationTimestamp"]).timestamp()


def test_former_primary_stays_until_a_new_pod_has_run_also_through_a_drain(
    deployment: Deployment[Any], group: ReplicationGroup
) -> None:
    stack = deployment.stack
    former_primary = group.primary()
    old_uids = deployment.pod_uids()
    deployment.change(containers=VARIABLE)
    assert f"keep an old Pod until a new one has run for {WAIT_S} s" in stack.run("preview").output

    running = stack.start("up", "--yes", "--skip-preview")
    running.until(lambda mark: bool(COUNTDOWN.search(mark)))
    assert set(deployment.pod_uids().items()) & set(old_uids.items()) == {(former_primary, old_uids[former_primary])}
    new_primary = group.primary()
    assert new_primary != former_primary
    (new_replica,) = old_uids.keys() - {former_primary, new_primary}
    group.evict(new_replica)
    result = stack.finish(running)

    pods = group.pods()
    assert created_at(pods[former_primary]) - created_at(pods[new_primary]) >= WAIT_S
    seconds_left = [int(seconds) for _, seconds in COUNTDOWN.findall(result.output)]
    assert len(set(seconds_left)) > 1
    assert seconds_left == sorted(seconds_left, reverse=True)
    deployment.assert_nothing_lost()


def test_same_containers_do_not_wait(deployment: Deployment[Any]) -> None:
    before = deployment.pod_uids()
    deployment.change(
        rollout=LONG_WAIT,
        restart="now",
        podLabels={"team": "shop"},
        scheduling={"tolerations": [{"key": "dedicated", "operator": "Exists"}]},
        resources={"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "72Mi"}},
    )
    result = deployment.stack.run("up", "--yes")
    assert "replace Pods" in result.output
    assert "`rollout.minReadySeconds`" not in result.output
    assert not set(before.values()) & set(deployment.pod_uids().values())


def test_eviction_by_the_kubelet_stops_the_rollout_and_the_revert_does_not_wait(deployment: Deployment[Any]) -> None:
    stack = deployment.stack
    good = stack.spec("cache")
    before = set(deployment.pod_uids().values())
    logger = {
        "name": "logger",
        "image": PYTHON,
        "command": ["python3", "-c", LOG_FLOOD],
        "resources": {"limits": {"ephemeral-storage": "2Mi"}},
    }
    deployment.change(containers=[*VARIABLE, logger])
    assert_refused(stack.up(expect=-1), "has evicted the new Pod cache-s0-", "ephemeral")
    (kept,) = before & set(deployment.pod_uids().values())

    stack.change("cache", good)
    assert "`rollout.minReadySeconds`" not in stack.run("up", "--yes").output
    assert kept in deployment.pod_uids().values()
    deployment.assert_nothing_lost()


def test_second_change_during_the_wait_keeps_the_same_old_pod(
    deployment: Deployment[Any], group: ReplicationGroup
) -> None:
    stack = deployment.stack
    good = stack.spec("cache")
    former_primary = group.primary()
    uid = deployment.pod_uids()[former_primary]
    for changes in ({"containers": [{"name": "server", "env": [{"name": "UNTRIED"}]}]}, {"restart": "again"}):
        deployment.change(rollout=LONG_WAIT, **changes)
        running = stack.start("up", "--yes", "--skip-preview")
        running.until(lambda mark: "2 of 3 Pods updated" in mark and bool(COUNTDOWN.search(mark)))
        running.kill_all()
        stack.cancel()
        assert deployment.pod_uids()[former_primary] == uid

    stack.change("cache", good)
    stack.up()
    assert deployment.pod_uids()[former_primary] == uid
    deployment.assert_nothing_lost()


def test_controller_that_keeps_outdating_the_pods_stops_the_update(
    deployment: Deployment[Any], group: ReplicationGroup
) -> None:
    stack = deployment.stack
    kube = group.kube
    before = deployment.pod_uids()

    def annotate_template(value: str) -> None:
        patch = {"spec": {"template": {"metadata": {"annotations": {"example.com/reloaded": value}}}}}
        path = kube.path("statefulsets", stack.namespace, "cache-s0")
        kube.request("PATCH", path, patch, "application/merge-patch+json", fieldManager="Reloader")

    def follow_the_status() -> bool:
        status = kube.get("configmaps", stack.namespace, "cache-status") or {}
        annotate_template(status["metadata"]["resourceVersion"])
        return running.process.poll() is not None

    annotate_template("before the update")
    running = stack.start("up", "--yes", "--skip-preview")
    eventually("the update has ended", follow_the_status, timeout_s=ROLLOUT_TIMEOUT_S, pause_s=0.2)
    failed = stack.finish(running, expect=-1)
    assert_refused(failed, "is outdated again", "field manager Reloader", "StatefulSet cache-s0")
    replaced = re.findall(r"(s0-\d): replaced Pod", failed.output.partition("Diagnostics:")[2])
    assert replaced
    assert len(replaced) == len(set(replaced)), "no Pod is replaced twice"

    # The controller's last write now precedes the update.
    assert "replace Pods" in stack.run("preview").output
    stack.up()
    assert not set(before.values()) & set(deployment.pod_uids().values())
    deployment.assert_nothing_lost()
