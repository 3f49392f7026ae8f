"""SIGKILL of pulumi and of the dynamic provider in turn, while they create, scale and update a cluster.

The steps share one stack and run in order. After each series of kills, one update must finish the change.
"""

import pytest

from tests.e2e.changes.steps import lossless
from tests.e2e.harness import probe
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.events import WORK_MESSAGE
from tests.e2e.harness.kills import PROVIDER, PULUMI, kill_at
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox
from tests.e2e.journeys.steps import config_values

pytestmark = pytest.mark.xdist_group("kills")

#: The kill points of a first update, in order: the victim, a mark pattern, and which occurrence of it to wait for.
BEFORE_FORMATION = [
    (PULUMI, r"end create Namespace", 1),
    (PROVIDER, r"start (create|same) Preflight", 1),
    (PROVIDER, r"end (create|same) Password", 1),
    (PULUMI, r"start (create|same) StatefulSet", 1),
    (PROVIDER, r"end (create|same) StatefulSet", 3),
    (PROVIDER, r"start (create|same) SlotAssignment", 1),
]
MORE_MEMORY = {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "72Mi"}}


def kill_during_the_work(stack: Stack) -> list[bool]:
    """Run `pulumi up` three times, each until a later message of the SlotAssignment. Return which runs were killed."""
    points = ((2, PULUMI), (4, PROVIDER), (6, PULUMI))
    return [kill_at(stack, WORK_MESSAGE, number, victim=victim) for number, victim in points]


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox) -> Stack:
    return module_sandbox.stack()


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox, kube: Kube, stack: Stack) -> Deployment[Cluster]:
    deployment = Deployment(stack, (Cluster(kube, stack, module_sandbox.client(stack)),))
    deployment.write(1500)
    return deployment


def test_first_up(stack: Stack, kube: Kube) -> None:
    for victim, pattern, number in BEFORE_FORMATION:
        assert kill_at(stack, pattern, number, victim=victim), pattern
    kill_at(stack, WORK_MESSAGE)  # The agents may already have formed the cluster.
    assert "Traceback" not in stack.up().output
    assert probe.spread(probe.assert_ready(kube, stack.namespace, INSTANCE)) == [5461, 5461, 5462]


def test_scale_out_with_a_rollout_and_a_new_setting(deployment: Deployment[Cluster], stack: Stack) -> None:
    deployment.change(shards=4, resources=MORE_MEMORY, restart="again", config={"hz": 20})
    with lossless(deployment):
        assert kill_at(stack, r"end update ConfigMap")
        assert kill_at(stack, r"start create StatefulSet", victim=PROVIDER)
        assert kill_during_the_work(stack)[:2] == [True, True]
        # Those kills can all fall into the start of the extra copies, before any Pod is replaced.
        assert kill_at(stack, r"say SlotAssignment .*replaced Pod")
        deployment.apply()
    assert probe.spread(deployment.instances[0].ready()) == [4096] * 4
    assert config_values(deployment, "hz") == {"20"}


def test_scale_in_is_reverted_and_then_completed(deployment: Deployment[Cluster], stack: Stack, kube: Kube) -> None:
    (cluster,) = deployment.instances
    with deployment.writing(must_recover=True):
        deployment.change(shards=3)
        assert kill_at(stack, r"say SlotAssignment .*migrated")
        deployment.apply(shards=4)
        assert probe.spread(cluster.ready()) == [4096] * 4

    with lossless(deployment):
        deployment.change(shards=3)
        assert kill_at(stack, WORK_MESSAGE, 2, victim=PROVIDER)
        assert kill_at(stack, r"start delete ShardGuard", victim=PROVIDER)
        assert kill_at(stack, r"start delete StatefulSet")
        deployment.apply()
    assert probe.spread(cluster.ready()) == [5461, 5461, 5462]
    eventually("the shard is deleted", lambda: len(kube.items("statefulsets", stack.namespace)) == 3, timeout_s=120)
