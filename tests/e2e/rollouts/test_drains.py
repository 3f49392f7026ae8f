"""A drain spares the last old Pod for as long as the new containers are not proven, also after `pulumi up` has ended.

The steps run in order.
"""

import json
import time
from typing import Any

import pytest

from tests.e2e.changes.steps import deploy
from tests.e2e.harness import replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S, Deployment
from tests.e2e.harness.kube import KubeError, eventually
from tests.e2e.harness.replication import REPLICA, ReplicationGroup
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.journeys.steps import assert_refused
from tests.e2e.rollouts.broken_templates import exits_after, is_broken, old_uids

pytestmark = pytest.mark.xdist_group(__name__)

WAIT_S = 60
#: Covers two crashes of each new Pod, and the time between them in which all Pods are Ready.
DRAIN_S = 70
SPEC = replication.small(REPLICA, rollout={"minReadySeconds": WAIT_S})
VARIABLE = [{"name": "server", "env": [{"name": "GREETING", "value": "hello"}]}]
KEEP_VARIABLES = """
def keep_variables(args):
    if args.type_ == "kubernetes:apps/v1:StatefulSet":
        ignored = pulumi.ResourceOptions(ignore_changes=["spec.template.spec.containers[0].env"])
        return pulumi.ResourceTransformationResult(args.props, pulumi.ResourceOptions.merge(args.opts, ignored))
"""


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox) -> Deployment[Any]:
    return deploy(module_sandbox, {"cache": SPEC})


@pytest.fixture
def group(deployment: Deployment[Any]) -> ReplicationGroup:
    return deployment.instances[0]


def is_evicted(group: ReplicationGroup, pod: str, *, dry_run: bool = False) -> bool:
    try:
        group.kube.evict(group.namespace, pod, dry_run=dry_run)
    except KubeError as error:
        if error.status != 429:
            raise
        return False
    return True


def canary_messages(group: ReplicationGroup) -> list[str]:
    (status,) = json.loads(group.stack.valkeyctl("status", "-n", group.namespace, "--json"))
    return [one["message"] for one in status["conditions"] if one["type"] == "ContainersProven"]


def test_drain_spares_the_old_pod_of_a_failed_rollout(deployment: Deployment[Any], group: ReplicationGroup) -> None:
    deployment.change(containers=exits_after("server", 25))
    assert_refused(deployment.stack.up(expect=-1, timeout_s=ROLLOUT_TIMEOUT_S), "has crashed")
    old_pods = [name for name, pod in group.pods().items() if not is_broken(pod)]
    assert old_pods

    ends_at = time.monotonic() + DRAIN_S
    while time.monotonic() < ends_at:
        assert not any(is_evicted(group, pod) for pod in old_pods)
        time.sleep(0.5)
    (message,) = canary_messages(group)
    assert f"a drain cannot evict {old_pods[0]}" in message
    assert "Revert the change" in message


def test_revert_keeps_the_old_pod_and_admits_drains_again(deployment: Deployment[Any], group: ReplicationGroup) -> None:
    kept = old_uids(list(group.pods().values()))
    deployment.stack.change("cache", SPEC)
    assert "`rollout.minReadySeconds`" not in deployment.stack.run("up", "--yes", timeout_s=ROLLOUT_TIMEOUT_S).output
    assert kept <= set(deployment.pod_uids().values())
    deployment.assert_nothing_lost()
    assert canary_messages(group) == []
    primary = group.primary()
    eventually("a drain may evict the primary", lambda: is_evicted(group, primary, dry_run=True), timeout_s=30)


def test_good_rollout_refuses_a_drain_only_during_its_wait_even_if_it_is_killed(
    deployment: Deployment[Any], group: ReplicationGroup
) -> None:
    stack = deployment.stack
    old_pod = group.primary()
    deployment.change(containers=VARIABLE)
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(lambda mark: "2 of 3 Pods updated" in mark and "`rollout.minReadySeconds`" in mark)
    running.kill_all()
    assert not is_evicted(group, old_pod)
    stack.cancel()

    eventually("a drain may evict the old Pod", lambda: is_evicted(group, old_pod, dry_run=True), timeout_s=WAIT_S + 15)
    assert "`rollout.minReadySeconds`" not in stack.run("up", "--yes", timeout_s=ROLLOUT_TIMEOUT_S).output
    deployment.assert_nothing_lost()
    stack.run("preview", "--expect-no-changes")


def test_preview_announces_the_rollout_of_a_variable_that_the_option_transformations_keeps(
    deployment: Deployment[Any], group: ReplicationGroup
) -> None:
    stack = deployment.stack
    group.kube.kubectl(stack.namespace, "set", "env", "sts/cache-s0", "-c", "server", "A=1", "--field-manager=Reloader")
    main = stack.project / "__main__.py"
    program = main.read_text().replace("protect=protect", "protect=protect, transformations=[keep_variables]")
    main.write_text(KEEP_VARIABLES + program)

    for options in ((), ("--refresh=false",)):
        preview = stack.run("preview", *options).log.diagnostics()
        assert "replace Pods" in preview
        assert "keep an old Pod" in preview
        assert "revert manual changes" not in preview


def test_preview_announces_that_rollout_beside_a_revert(deployment: Deployment[Any], group: ReplicationGroup) -> None:
    stack = deployment.stack
    group.kube.kubectl(stack.namespace, "set", "env", "sts/cache-s0", "A=1", "--field-manager=Reloader")
    preview = stack.run("preview").log.diagnostics()
    assert "revert manual changes" in preview
    assert "replace Pods" in preview


def test_kept_variable_before_the_declared_is_refused(deployment: Deployment[Any], group: ReplicationGroup) -> None:
    stack = deployment.stack
    # A strategic merge patch puts a new item first.
    server = {"name": "server", "env": [{"name": "FIRST", "value": "1"}]}
    patch = json.dumps({"spec": {"template": {"spec": {"containers": [server]}}}})
    group.kube.kubectl(stack.namespace, "patch", "sts/cache-s0", "-p", patch, "--field-manager=Reloader")
    assert_refused(stack.run("preview", expect=-1), "env[name=FIRST] (by Reloader)")
