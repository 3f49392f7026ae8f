"""SIGKILL of pulumi or of the dynamic provider process at each step of an update. The next update must finish."""

import re
import time
from collections.abc import Callable
from typing import Any

import pytest

from tests.e2e.conftest import Formed
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.processes import all_processes, command_line, session_of
from tests.e2e.harness.program import PROVIDER, PulumiError, Running, Stack
from tests.e2e.harness.quota import allow_pods
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small, tiny, unattended

FORMED = unattended()
# The kill points of a first `pulumi up`, in order: a mark pattern, and which occurrence of it to wait for.
POINTS: dict[str, tuple[str, int]] = {
    "namespace made": (r"end (create|same) Namespace", 1),
    "before the first resource": (r"start (create|same) .*Preflight", 1),
    "prepared": (r"end (create|same) .*Preflight", 1),
    "password made": (r"end (create|same) Password", 1),
    "first object begun": (r"start (create|same) (Service|ConfigMap|PodDisruptionBudget|NetworkPolicy)", 1),
    "some objects made": (r"end (create|same) (Service|ConfigMap|PodDisruptionBudget|NetworkPolicy)", 3),
    "first shard begun": (r"start (create|same) StatefulSet", 1),
    "first shard made": (r"end (create|same) StatefulSet", 1),
    "all shards made": (r"end (create|same) StatefulSet", 3),
    "guards made": (r"end (create|same) ShardGuard", 3),
    "topology begun": (r"start (create|same) SlotAssignment", 1),
    "topology says its 1st word": (r"say SlotAssignment", 1),
    "topology says its 2nd word": (r"say SlotAssignment", 2),
    "topology says its 3rd word": (r"say SlotAssignment", 3),
    "topology says its 4th word": (r"say SlotAssignment", 4),
    "topology made": (r"end (create|same) SlotAssignment", 1),
}
# Before the SlotAssignment starts, a kill only leaves some Kubernetes objects uncreated, and the next update resumes
# there. So one instance without replicas serves for all these points, with each update killed later than the last.
ON_THE_WAY = list(POINTS)[: list(POINTS).index("topology begun")]
# The provider process exists only from the first dynamic resource on.
ROWS = {"pulumi": ON_THE_WAY, "provider": ON_THE_WAY[ON_THE_WAY.index("before the first resource") :]}
WORDS = [point for point in POINTS if point.startswith("topology says")]
IN_TOPOLOGY = ["topology begun", *WORDS]


def _nth(pattern: str, number: int) -> Callable[[str], bool]:
    seen = 0

    def wanted(mark: str) -> bool:
        nonlocal seen
        seen += bool(re.match(pattern, mark))
        return seen >= number

    return wanted


def _killed(stack: Stack, victim: str, point: str) -> bool:
    return killed(stack, victim, *POINTS[point])


def killed(stack: Stack, victim: str, mark: str, number: int) -> bool:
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


def test_pulumi_is_killed_again_and_again_on_the_way(sandbox: Sandbox, kube: Kube) -> None:
    kill_on_the_way(sandbox, kube, "pulumi")


def kill_on_the_way(sandbox: Sandbox, kube: Kube, victim: str) -> None:
    """Kill one update at each of the victim's points in `ROWS`, then let one finish."""
    stack = sandbox.stack(config=small(replicas=0))
    reached = {point: _killed(stack, victim, point) for point in ROWS[victim]}
    assert all(reached.values()), reached
    _assert_next_up_finishes(stack, kube, sandbox, replicas=0)


@pytest.mark.parametrize(
    ("victim", "row"),
    [
        pytest.param("provider", IN_TOPOLOGY[::2], id="provider at the 1st, 3rd, 5th"),
        pytest.param("pulumi", IN_TOPOLOGY[1::2], id="pulumi at the 2nd, 4th, last"),
    ],
)
def test_killed_in_the_topology(sandbox: Sandbox, kube: Kube, victim: str, row: list[str]) -> None:
    kill_in_the_topology(sandbox, kube, victim, row)


def kill_in_the_topology(sandbox: Sandbox, kube: Kube, victim: str, row: list[str]) -> None:
    """Kill one update at each point in `row`, during cluster formation, then let one finish."""
    stack = sandbox.stack(config=small())
    # Completed steps are not repeated, so a later update may finish before it reaches its kill point.
    reached = [_killed(stack, victim, point) for point in row]
    assert reached[0]
    if victim == "pulumi":
        assert _killed(stack, victim, "topology made")
    _assert_next_up_finishes(stack, kube, sandbox, replicas=1)


@pytest.mark.xdist_group("killed_while_it_heals")
@pytest.mark.parametrize(("victim", "point"), list(zip(["pulumi", "provider"], WORDS, strict=False)))
def test_killed_while_it_heals_a_cluster_with_data(formed: Formed, kube: Kube, victim: str, point: str) -> None:
    nodes = formed.emptied()
    stack, client = formed.stack, formed.client
    written = client.write(INSTANCE, 1500)
    for node in nodes.values():
        probe.command(kube, formed.namespace, node.pod, "CLUSTER DELSLOTSRANGE 0 99 5500 5999 16000 16383")
    probe.command(kube, formed.namespace, probe.replica_of(nodes, 1).pod, "CLUSTER RESET SOFT")

    assert _killed(stack, victim, point)
    stack.up()
    after = probe.assert_ready(kube, formed.namespace, INSTANCE)
    assert probe.layout(after) == probe.layout(nodes)
    assert {pod: node.node_id for pod, node in after.items()} == {pod: node.node_id for pod, node in nodes.items()}
    assert client.lost(INSTANCE, written) == []


def test_converge_of_a_killed_pulumi_stops(sandbox: Sandbox, kube: Kube) -> None:
    # One Pod can never be created, so an orphaned reconcile would run until its timeout, alongside the next update.
    kube.create_namespace(sandbox.namespace)
    allow_pods(kube, sandbox.namespace, 5)
    stack = sandbox.stack(config=small())
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(_nth(r"start create SlotAssignment", 1))
    time.sleep(2)
    assert _providers(running)
    running.kill()
    eventually("the orphaned provider ends", lambda: not _providers(running), timeout_s=15)


def _providers(running: Running) -> list[int]:
    return [pid for pid in all_processes() if session_of(pid) == running.process.pid and PROVIDER in command_line(pid)]


def test_a_killed_ups_name_keeps_no_field_that_is_taken_out_later(sandbox: Sandbox, kube: Kube) -> None:
    """Check that a StatefulSet missing from the state, as after a kill, keeps no fields of its old field manager."""

    def declared(**limits: str) -> dict[str, Any]:
        light = {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "64Mi", **limits}}
        return tiny(replicas=0, allowDataLoss=True, resources=light)

    stack = sandbox.stack(config=declared(cpu="2"))
    stack.up()
    urn = next(item["urn"] for item in stack.resources() if item["type"].endswith(":StatefulSet"))
    stack.run("state", "delete", urn, "--target-dependents", "--yes")
    stack.up()
    stack.configure({INSTANCE: declared()})
    stack.up()
    (workload,) = kube.items("statefulsets", sandbox.namespace)
    (server,) = workload["spec"]["template"]["spec"]["containers"]
    assert server["resources"]["limits"] == {"memory": "64Mi"}
    stack.up("--expect-no-changes")
