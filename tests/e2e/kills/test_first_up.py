"""SIGKILL of pulumi or of the dynamic provider process at each step of an update. The next update must finish."""

import re
import time
from collections.abc import Callable
from typing import Any

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.processes import all_processes, command_line, session_of
from tests.e2e.harness.program import PROVIDER, PulumiError, Running, Stack
from tests.e2e.harness.quota import allow_pods
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small, tiny

# The kill points of a first `pulumi up`, in order: a mark pattern, and which occurrence of it to wait for.
POINTS: dict[str, tuple[str, int]] = {
    "namespace created": (r"end (create|same) Namespace", 1),
    "Preflight started": (r"start (create|same) .*Preflight", 1),
    "Preflight finished": (r"end (create|same) .*Preflight", 1),
    "password created": (r"end (create|same) Password", 1),
    "system passwords created": (r"end (create|same) SystemPasswords", 1),
    "first object started": (r"start (create|same) (Service|ConfigMap|PodDisruptionBudget|NetworkPolicy)", 1),
    "some objects created": (r"end (create|same) (Service|ConfigMap|PodDisruptionBudget|NetworkPolicy)", 3),
    "first shard started": (r"start (create|same) StatefulSet", 1),
    "first shard created": (r"end (create|same) StatefulSet", 1),
    "all shards created": (r"end (create|same) StatefulSet", 3),
    "ShardGuards created": (r"end (create|same) ShardGuard", 3),
    "SlotAssignment started": (r"start (create|same) SlotAssignment", 1),
    "SlotAssignment message 1": (r"say SlotAssignment", 1),
    "SlotAssignment message 2": (r"say SlotAssignment", 2),
    "SlotAssignment message 3": (r"say SlotAssignment", 3),
    "SlotAssignment message 4": (r"say SlotAssignment", 4),
    "SlotAssignment finished": (r"end (create|same) SlotAssignment", 1),
}
# Before the SlotAssignment starts, a kill only leaves some Kubernetes objects uncreated, and the next update resumes
# there. So one instance without replicas serves for all these points, with each update killed later than the last.
BEFORE_FORMATION = list(POINTS)[: list(POINTS).index("SlotAssignment started")]
# The provider process exists only from the first dynamic resource on.
POINTS_BY_VICTIM = {
    "pulumi": BEFORE_FORMATION,
    "provider": BEFORE_FORMATION[BEFORE_FORMATION.index("Preflight started") :],
}


def _nth(pattern: str, number: int) -> Callable[[str], bool]:
    seen = 0

    def wanted(mark: str) -> bool:
        nonlocal seen
        seen += bool(re.match(pattern, mark))
        return seen >= number

    return wanted


def _kill_at(stack: Stack, victim: str, point: str) -> bool:
    return kill_update(stack, victim, *POINTS[point])


def kill_update(stack: Stack, victim: str, mark: str, number: int) -> bool:
    """Run `pulumi up`, and kill `victim` ("pulumi" or "provider") at the `number`th match of the pattern `mark`.

    Returns without a delay, so that leftover processes get no extra time before the next update. Returns False if
    the update succeeded, either before it reached the mark or despite the kill.
    """
    started = time.monotonic()
    running = stack.start("up", "--yes", "--skip-preview")
    try:
        running.until(_nth(mark, number))
        if victim == "provider":
            running.kill_provider()
    except PulumiError:
        stack.finish(running)
        return False
    if victim == "provider":
        # `finish` measures its timeout from the start of the command.
        return stack.finish(running, expect=None, timeout_s=time.monotonic() - started + 60).code != 0
    running.kill()
    # A killed pulumi leaves its lock in the file backend.
    stack.cancel()
    return True


def _assert_next_up_finishes(stack: Stack, kube: Kube, sandbox: Sandbox, replicas: int) -> None:
    """Assert that the next `pulumi up` produces a Ready, balanced cluster and prints no traceback."""
    result = stack.up()
    assert "Traceback" not in result.output
    nodes = probe.assert_ready(kube, sandbox.namespace, INSTANCE, replicas=replicas)
    assert probe.spread(nodes) == [5461, 5461, 5462]


def kill_before_formation(sandbox: Sandbox, kube: Kube, victim: str) -> None:
    """Kill one update at each of the victim's points in `POINTS_BY_VICTIM`, then let one finish."""
    stack = sandbox.stack(config=small(replicas=0))
    reached = {point: _kill_at(stack, victim, point) for point in POINTS_BY_VICTIM[victim]}
    assert all(reached.values()), reached
    _assert_next_up_finishes(stack, kube, sandbox, replicas=0)


def test_orphaned_provider_exits_after_pulumi_is_killed(sandbox: Sandbox, kube: Kube) -> None:
    # One Pod can never be created, so an orphaned reconcile would run until its timeout, alongside the next update.
    kube.create_namespace(sandbox.namespace)
    allow_pods(kube, sandbox.namespace, 5)
    stack = sandbox.stack(config=small())
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(_nth(r"start create SlotAssignment", 1))
    time.sleep(2)
    assert _providers(running)
    running.kill()
    eventually("the orphaned provider exits", lambda: not _providers(running), timeout_s=15)


def _providers(running: Running) -> list[int]:
    return [pid for pid in all_processes() if session_of(pid) == running.process.pid and PROVIDER in command_line(pid)]


def test_stale_field_manager_does_not_keep_removed_field(sandbox: Sandbox, kube: Kube) -> None:
    """Check that a StatefulSet missing from the state, as after a kill, keeps no fields of its old field manager."""

    def spec(**limits: str) -> dict[str, Any]:
        light = {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "64Mi", **limits}}
        return tiny(replicas=0, allowDataLoss=True, resources=light)

    stack = sandbox.stack(config=spec(cpu="2"))
    stack.up()
    urn = next(item["urn"] for item in stack.resources() if item["type"].endswith(":StatefulSet"))
    stack.run("state", "delete", urn, "--target-dependents", "--yes")
    stack.up()
    stack.configure({INSTANCE: spec()})
    stack.up()
    (workload,) = kube.items("statefulsets", sandbox.namespace)
    (server,) = workload["spec"]["template"]["spec"]["containers"]
    assert server["resources"]["limits"] == {"memory": "64Mi"}
    stack.up("--expect-no-changes")
