"""The preview and the update agree on a rollout that a transform causes, and on one that a quota constrains."""

import re
from typing import Any

from tests.e2e.harness import probe, replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.quota import allow_cpu_requests, allow_memory_requests
from tests.e2e.harness.sandbox import INSTANCE, Sandbox
from tests.e2e.harness.stages import assert_ran_as_previewed

TRANSFORM = """
import os

import pulumi


def add_label(args):
    if args.type_ == "kubernetes:apps/v1:StatefulSet":
        template = pulumi.Output.from_input(args.props["spec"]["template"]).apply(labeled)
        spec = {**args.props["spec"], "template": template}
        return pulumi.ResourceTransformationResult({**args.props, "spec": spec}, args.opts)


def labeled(template):
    return {**template, "metadata": {**template["metadata"], "labels": {**template["metadata"]["labels"], "team": "a"}}}


if "ADD_LABEL" in os.environ:
    pulumi.runtime.register_stack_transformation(add_label)
"""


def resources(limit: str) -> dict[str, Any]:
    return {"requests": {"cpu": "10m", "memory": limit}, "limits": {"memory": limit}}


def test_update_runs_the_stages_of_its_preview(sandbox: Sandbox, kube: Kube) -> None:
    spec = replication.small(replication.REPLICA, replicas=1, resources=resources("128Mi"))
    stack = sandbox.stack(config=spec)
    main = stack.project / "__main__.py"
    main.write_text(TRANSFORM + main.read_text())
    stack.up()
    pods = [f"{INSTANCE}-s0-{ordinal}" for ordinal in range(2)]
    probe.command(kube, stack.namespace, stack.outputs()[INSTANCE]["primary"], "SET key kept")

    stack.env["ADD_LABEL"] = "true"
    preview = stack.run("preview")
    assert_ran_as_previewed(
        preview,
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S),
        "add temporary replicas",
        "replace Pods",
        "remove temporary replicas",
    )

    # The quota fits two larger Pods, but no third.
    allow_memory_requests(kube, stack.namespace, "768Mi")
    stack.merge(INSTANCE, resources=resources("256Mi"), restart="now")
    preview = stack.run("preview")
    assert "without an extra copy (ResourceQuota" in preview.log.diagnostics()
    assert_ran_as_previewed(preview, stack.up(timeout_s=ROLLOUT_TIMEOUT_S), "resize Pods", "replace Pods")
    assert [probe.command(kube, stack.namespace, pod, "GET key").strip() for pod in pods] == ["kept", "kept"]

    stack.run("preview", "--expect-no-changes")

    # This changes the StatefulSet, but replaces no Pod.
    stack.merge(INSTANCE, replicas=0)
    assert not re.search("stages:|may be replaced", stack.run("preview").log.diagnostics())


def test_extra_copy_gives_way_under_a_quota_that_appears_during_the_rollout(sandbox: Sandbox, kube: Kube) -> None:
    """Each agent requests 50m, so the quota fits one old Pod and two new ones."""
    spec = replication.small(replication.REPLICA, replicas=1)
    stack = sandbox.stack(config=spec)
    stack.up()
    larger = {**spec["resources"], "requests": {"cpu": "150m", "memory": "32Mi"}}
    stack.merge(INSTANCE, resources=larger, restart="now")
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(lambda mark: "added temporary replica s0-2" in mark)
    allow_cpu_requests(kube, stack.namespace, "500m")
    output = stack.finish(running, timeout_s=ROLLOUT_TIMEOUT_S).output
    assert "exceeded quota" in output
    assert kube.get("pods", stack.namespace, f"{INSTANCE}-s0-2") is None
