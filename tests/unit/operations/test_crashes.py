"""Which exits of a container stop or delay an update, and which belong to an ordinary day."""

from dataclasses import replace
from typing import Any

import pytest

from tests.unit.kube.pod_builders import terminating
from tests.unit.operations.templated_pods import (
    VARIABLE,
    Object,
    Shard,
    check,
    restarted,
    rolled_out_to_replicas,
    template,
)
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError
from valkeyctl.dataplane.operation import SILENT
from valkeyctl.kube.labels import CONTROLLER_REVISION_LABEL
from valkeyctl.kube.pods.state import VolumeChange
from valkeyctl.kube.pods.workloads import ChangedImage
from valkeyctl.operations.plan.rollout_model import Hold, Refuse
from valkeyctl.operations.steps.rollout.canary import Canary

EXITED = {"name": "server", "state": restarted()["lastState"]}
BACKING_OFF = {**restarted(), "state": {"waiting": {"reason": "CrashLoopBackOff"}}}


def in_rollout() -> Shard:
    return rolled_out_to_replicas(template(**VARIABLE), age_s=3600)


def verdict(shard: Shard, canary: Canary) -> Hold | Refuse | None:
    return canary.state(shard.observe()).waits().crash


@pytest.mark.parametrize(
    "container",
    [*map(restarted, ("server", "agent", "sentinel")), restarted(code=0, reason="Completed"), EXITED, BACKING_OFF],
    ids=["server", "agent", "sentinel", "failed liveness probe", "not restarted yet", "backing off"],
)
def test_crash_of_a_new_pod_fails_the_update_and_names_its_exit(container: Object) -> None:
    shard = in_rollout()
    canary = shard.begin()
    shard.crash(2, container)
    shard.manifests[2]["status"]["conditions"][0]["status"] = "False"
    with pytest.raises(BlockedError, match="new Pod sessions-s0-2 has crashed") as failure:
        canary.wait(shard.members, SILENT)
    for fact in ("after 40 s", f"container {container['name']} exited with", "bad module"):
        assert fact in failure.value.cause
    assert "run for 80 s" in failure.value.remedy


def test_restart_counts_although_the_kubelet_has_lost_the_exit() -> None:
    shard = in_rollout()
    canary = shard.begin()
    shard.crash(2, {**restarted(), "lastState": {}})
    with pytest.raises(BlockedError, match="new Pod sessions-s0-2 has crashed") as failure:
        canary.wait(shard.members, SILENT)
    assert failure.value.cause.startswith("at 20")
    assert failure.value.cause.endswith("its container server was restarted, and the kubelet has no record of its exit")
    assert isinstance(verdict(shard, shard.begin()), Hold), "the next update only waits"
    shard.crash(2, {**restarted(ago_s=60), "lastState": {}})
    assert verdict(shard, shard.begin()) is None


def test_good_rollout_does_not_wait_at_its_end() -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE))
    assert not shard.begin().wait(shard.members, SILENT)


def test_new_release_must_stay_ready_even_without_a_rollout() -> None:
    shard = Shard(size=1)
    shard.create(0, 5)
    canary = shard.begin()
    canary.deadline.stall_timeout_s = 0
    with pytest.raises(DeadlineExceededError, match=r"timed out .* Ready for 135 s .* the previous release"):
        canary.wait(shard.members, SILENT, proves_code=True)
    shard.crash(0, restarted())
    with pytest.raises(BlockedError, match="sessions-s0-0 has crashed"):
        canary.wait(shard.members, SILENT, proves_code=True)
    shard.create(0, 135)
    assert not canary.wait(shard.members, SILENT, proves_code=True)


def transformed() -> Object:
    declared = template()
    declared["metadata"]["labels"]["team"] = "shop"
    return declared


@pytest.mark.parametrize("change", ["containers", "restart", "transform"])
@pytest.mark.parametrize("has_old_pod", [True, False], ids=["an old Pod remains", "all Pods are new"])
def test_next_update_waits_for_the_crashed_container_and_fails_if_it_crashes_again(
    change: str, *, has_old_pod: bool
) -> None:
    declared = {"containers": template(**VARIABLE), "restart": template(restart="now"), "transform": transformed()}
    shard = rolled_out_to_replicas(declared[change], age_s=3600)
    if not has_old_pod:
        shard.create(0, 1)
    shard.crash(2, restarted(ago_s=30))
    canary = shard.begin()
    hold = verdict(shard, canary)
    assert isinstance(hold, Hold)
    assert "container server of Pod sessions-s0-2 to run for 80 s" in hold.reason
    canary.record_hold(hold)
    assert not canary.deadline.has_passed
    shard.crash(2, restarted(ago_s=0))
    assert isinstance(verdict(shard, canary), Refuse)


@pytest.mark.parametrize(("ran_s", "required_s"), [(1, 60), (40, 80), (3000, 300)])
def test_next_update_continues_after_an_unrelated_restart(ran_s: int, required_s: int) -> None:
    shard = in_rollout()
    shard.crash(2, restarted(ran_s=ran_s, ago_s=required_s - 20))
    assert isinstance(verdict(shard, shard.begin()), Hold)
    shard.crash(2, restarted(ran_s=ran_s, ago_s=required_s))
    assert verdict(shard, shard.begin()) is None


@pytest.mark.parametrize(
    ("ordinal", "container", "status"),
    [
        pytest.param(2, restarted("exporter"), {}, id="sidecar"),
        pytest.param(2, restarted(code=255, reason="Unknown"), {}, id="node reboot"),
        pytest.param(2, restarted(code=137, reason="ContainerStatusUnknown"), {}, id="lost container"),
        pytest.param(2, EXITED, {"phase": "Failed"}, id="failed Pod"),
        pytest.param(2, EXITED, {"conditions": [{"type": "DisruptionTarget", "status": "True"}]}, id="node shutdown"),
        pytest.param(2, EXITED, None, id="drain"),
        pytest.param(0, restarted(), {}, id="old template"),
    ],
)
def test_other_exits_are_left_alone(ordinal: int, container: Object, status: Object | None) -> None:
    shard = in_rollout()
    canary = shard.begin()
    shard.crash(ordinal, container)
    if status is None:
        shard.manifests[ordinal] = terminating(shard.manifests[ordinal])
    else:
        shard.manifests[ordinal]["status"] |= status
    assert verdict(shard, canary) is None


def test_pod_that_is_resized_after_an_oom_kill_is_not_new() -> None:
    shard = Shard()
    shard.crash(1, restarted(code=137, reason="OOMKilled"))
    shard.declare(template(resources={"limits": {"memory": "2Gi"}}))
    canary = shard.begin()
    shard.manifests[1]["metadata"]["labels"][CONTROLLER_REVISION_LABEL] = shard.statefulset["status"]["updateRevision"]
    assert not shard.states()[1].outdated
    assert verdict(shard, canary) is None


def test_revert_ignores_the_crashes_of_the_pods_that_it_replaces_and_of_those_that_it_keeps() -> None:
    shard = in_rollout()
    shard.declare(template())
    canary = shard.begin()
    for ordinal in (0, 2):
        shard.crash(ordinal, restarted())
    assert verdict(shard, canary) is None


@pytest.mark.parametrize("is_recorded", [True, False], ids=["same template", "first update"])
def test_update_without_a_rollout_ignores_restarts(*, is_recorded: bool) -> None:
    shard = Shard(is_recorded=is_recorded)
    added = Shard(index=1, is_recorded=False)
    shard.others = [added]
    canary = shard.begin()
    for crashing in (shard, added):
        crashing.crash(1, restarted())
    assert verdict(shard, canary) is None


@pytest.mark.parametrize(
    "flaw",
    [
        {"volume_change": VolumeChange.REPLACE},
        {"outdated": True, "changed_images": (ChangedImage("server", "a", "b"),)},
    ],
    ids=["deleted PVC", "edited image"],
)
def test_repair_of_one_pod_watches_only_its_replacement(flaw: Any) -> None:
    shard = Shard()
    damaged, *others = shard.states()
    canary = Canary(shard, shard.begin().deadline)
    canary.begin([replace(damaged, **flaw), *others])
    shard.crash(1, restarted())
    assert verdict(shard, canary) is None
    canary.record_replaced(damaged)
    shard.create(0, 50)
    shard.crash(0, restarted())
    with pytest.raises(BlockedError, match="sessions-s0-0"):
        check(canary, shard.observe())
