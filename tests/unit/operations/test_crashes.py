"""Which exits of a container stop or delay an update, and which belong to an ordinary day."""

from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.kube.pod_builders import in_seconds, pod, terminating, with_metadata, workload
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.pods.state import PodState, VolumeChange, pod_state_of
from valkeyctl.kube.pods.workloads import ChangedImage
from valkeyctl.operations.plan.rollout_model import Finished
from valkeyctl.operations.steps.rollout.canary import Canary

Object = dict[str, Any]
PREVIOUS = "r1"
NEW = "r2"
DAY_S = 86_400


def restarted(name: str = "server", *, ago_s: int = 5, ran_s: int = 40, code: int = 1, reason: str = "Error") -> Object:
    """Return the status of a container that has been running since it exited `ago_s` seconds ago."""
    times = {"startedAt": in_seconds(-ago_s - ran_s), "finishedAt": in_seconds(-ago_s)}
    return {
        "name": name,
        "restartCount": 1,
        "state": {"running": {"startedAt": in_seconds(-ago_s)}},
        "lastState": {"terminated": {"exitCode": code, "reason": reason, "message": "bad module", **times}},
    }


def manifest(ordinal: int, revision: str, age_s: int, *containers: Object, **status: Any) -> Object:
    built = pod(0, ordinal, revision=revision, containerStatuses=list(containers), **status)
    return with_metadata(built, uid=f"{ordinal}-{age_s}", creationTimestamp=in_seconds(-age_s))


def state(found: Object, template: str = NEW) -> PodState:
    return pod_state_of(Member(0, int(found["metadata"]["name"][-1])), found, workload(0, revision=template))


def new_pod(*containers: Object) -> PodState:
    return state(manifest(1, NEW, 3600, *containers))


def begun(*pods: PodState, previous: str = PREVIOUS) -> Canary:
    canary = Canary(Mock(evicted_pods=list), Deadline(0, 30), previous)
    canary.begin(pods)
    return canary


OLD = state(manifest(0, PREVIOUS, DAY_S))
EXITED = {"name": "server", "state": restarted()["lastState"]}
BACKING_OFF = {**restarted(), "state": {"waiting": {"reason": "CrashLoopBackOff"}}}


@pytest.mark.parametrize(
    "container",
    [*map(restarted, ("server", "agent", "sentinel")), restarted(code=0, reason="Completed"), EXITED, BACKING_OFF],
    ids=["server", "agent", "sentinel", "failed liveness probe", "not restarted yet", "backing off"],
)
def test_crash_of_a_new_pod_fails_the_update_and_names_its_exit(container: Object) -> None:
    with pytest.raises(BlockedError, match="new Pod sessions-s0-1 has crashed") as failure:
        begun(OLD).pending(Finished(), [OLD, new_pod(container)])
    for fact in ("after 40 s", f"container {container['name']} exited with", "bad module"):
        assert fact in failure.value.cause
    assert "run for 80 s" in failure.value.remedy


def test_good_rollout_does_not_wait_at_its_end() -> None:
    started = {"name": "server", "state": {"running": {"startedAt": in_seconds(0)}}}
    assert begun(OLD).pending(Finished(), [OLD, new_pod(started)]) == ""


@pytest.mark.parametrize(
    ("others", "previous"),
    [([OLD], PREVIOUS), ([], PREVIOUS), ([OLD], NEW)],
    ids=["old Pods remain", "all Pods are new", "a transform changed the template"],
)
def test_next_update_waits_for_the_crashed_container_and_fails_if_it_crashes_again(
    others: list[PodState], previous: str
) -> None:
    crashed = new_pod(restarted(ago_s=30))
    canary = begun(*others, crashed, previous=previous)
    assert "container server of Pod sessions-s0-1 to run for 80 s" in canary.pending(Finished(), [*others, crashed])
    assert not canary.deadline.has_passed
    with pytest.raises(BlockedError):
        canary.pending(Finished(), [*others, new_pod(restarted(ago_s=0))])


@pytest.mark.parametrize(("ran_s", "required_s"), [(1, 60), (40, 80), (3000, 300)])
def test_next_update_continues_after_an_unrelated_restart(ran_s: int, required_s: int) -> None:
    recent, settled = (new_pod(restarted(ran_s=ran_s, ago_s=ago_s)) for ago_s in (required_s - 20, required_s))
    assert begun(OLD, recent).pending(Finished(), [OLD, recent])
    assert begun(OLD, settled).pending(Finished(), [OLD, settled]) == ""


@pytest.mark.parametrize(
    "found",
    [
        manifest(1, NEW, 60, restarted("exporter")),
        manifest(1, NEW, 60, restarted(code=255, reason="Unknown")),
        manifest(1, NEW, 60, restarted(code=137, reason="ContainerStatusUnknown")),
        manifest(1, NEW, 60, EXITED, phase="Failed"),
        manifest(1, NEW, 60, EXITED, conditions=[{"type": "DisruptionTarget", "status": "True"}]),
        terminating(manifest(1, NEW, 60, EXITED)),
        manifest(1, PREVIOUS, 60, restarted()),
    ],
    ids=["sidecar", "node reboot", "lost container", "failed Pod", "node shutdown", "drain", "old template"],
)
def test_other_exits_are_left_alone(found: Object) -> None:
    assert begun(OLD).pending(Finished(), [OLD, state(found)]) == ""


def test_pod_that_is_resized_after_an_oom_kill_is_not_new() -> None:
    killed = restarted(code=137, reason="OOMKilled")
    canary = begun(OLD, state(manifest(1, PREVIOUS, 3600, killed)))
    assert canary.pending(Finished(), [OLD, new_pod(killed)]) == ""


def test_revert_ignores_the_crashes_of_the_pods_that_it_replaces_and_of_those_that_it_keeps() -> None:
    kept = state(manifest(0, PREVIOUS, DAY_S, restarted()), PREVIOUS)
    broken = state(manifest(1, NEW, 60, restarted()), PREVIOUS)
    assert begun(kept, broken).pending(Finished(), [kept, broken]) == ""


@pytest.mark.parametrize("previous", [NEW, ""], ids=["same template", "first update"])
def test_update_without_a_rollout_ignores_restarts(previous: str) -> None:
    assert begun(new_pod(), previous=previous).pending(Finished(), [new_pod(restarted())]) == ""


@pytest.mark.parametrize(
    "flaw",
    [
        {"volume_change": VolumeChange.REPLACE},
        {"outdated": True, "changed_images": (ChangedImage("server", "a", "b"),)},
    ],
    ids=["deleted PVC", "edited image"],
)
def test_repair_of_one_pod_watches_only_its_replacement(flaw: Any) -> None:
    damaged = replace(state(manifest(0, NEW, DAY_S)), **flaw)
    bystander = new_pod(restarted())
    canary = begun(damaged, bystander, previous=NEW)
    assert canary.pending(Finished(), [damaged, bystander]) == ""
    with pytest.raises(BlockedError, match="sessions-s0-0"):
        canary.pending(Finished(), [state(manifest(0, NEW, 50, restarted())), bystander])
