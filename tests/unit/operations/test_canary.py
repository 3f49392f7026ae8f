"""What a rollout waits for, what it does not wait for, and what stops it besides a crash."""

import time
from copy import deepcopy
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.kube.pod_builders import in_seconds, terminating
from tests.unit.operations.templated_pods import (
    DAY_S,
    VARIABLE,
    Object,
    Servers,
    Shard,
    check,
    restarted,
    rolled_out_to_replicas,
    template,
)
from valkeyctl.dataplane.errors import BlockedError, ReconcileInterruptedError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.operation import SILENT
from valkeyctl.kube.field_paths import FieldPath, field_path
from valkeyctl.kube.labels import CODE_ANNOTATION
from valkeyctl.kube.pods.state import PodState, VolumeChange
from valkeyctl.kube.pods.workloads import ChangedImage, revision_of
from valkeyctl.operations.inputs.props import GroupInputs
from valkeyctl.operations.inputs.templates import PlannedTemplate
from valkeyctl.operations.observe.canaries import observe_canaries
from valkeyctl.operations.observe.instance import ObservedPods
from valkeyctl.operations.observe.pending import PendingWrites
from valkeyctl.operations.plan.canary import RESPONSIVE_S
from valkeyctl.operations.plan.model import Observed, UpdatePlan
from valkeyctl.operations.plan.rollout import plan_rollout
from valkeyctl.operations.plan.rollout_model import (
    Hold,
    Replace,
    RolloutOptions,
    RolloutStep,
    SwitchPrimaries,
    rollout_pods,
)
from valkeyctl.operations.plan.rollout_preview import preview_rollout
from valkeyctl.operations.plan.update import plan_update
from valkeyctl.operations.plan.waits import wait_before
from valkeyctl.operations.report.waits import describe_waits
from valkeyctl.operations.steps.rollout.canary import Canary

REPLACE_LAST = Replace((Member(0, 0),))
SWITCH_OVER = SwitchPrimaries({0: 2})
SERVERS: Any = Servers()
MORE_MEMORY: Object = {"resources": {"requests": {"cpu": "200m", "memory": "2Gi"}, "limits": {"memory": "2Gi"}}}
UNPROVEN: dict[str, Object] = {
    "variable": VARIABLE,
    "image": {"version": "9.1.1"},
    "configuration": {"config": {"databases": 32}},
    "volume": {"volumes": [{"name": "scratch", "emptyDir": {}}]},
    "user": {"podSecurityContext": {"runAsUser": 1000}},
    "agent": {"agent": {"resources": {"limits": {"memory": "128Mi"}}}},
}
PROVEN: dict[str, Object] = {
    "restart": {"restart": "now"},
    "label": {"podLabels": {"team": "shop"}},
    "toleration": {"scheduling": {"tolerations": [{"key": "dedicated", "operator": "Exists"}]}},
    "resize": MORE_MEMORY,
}


def pending(
    shard: Shard,
    step: RolloutStep = REPLACE_LAST,
    canary: Canary | None = None,
    servers: Any = SERVERS,
    pods: list[PodState] | None = None,
) -> str:
    """Return what an update waits for before `step`, or ""."""
    canary = canary or shard.begin()
    observed = observe_canaries(shard, pods or shard.states())
    check(canary, observed)
    canary.record_results(observed)
    hold = wait_before(step, servers, rollout_pods(observed.pods), canary.state(observed).waits())
    if hold is None:
        return ""
    assert isinstance(hold, Hold)
    canary.record_hold(hold)
    return hold.reason


def next_step(shard: Shard, primary: int) -> RolloutStep:
    servers: Any = Servers(primary=primary)
    observed = shard.observe()
    return plan_rollout(servers, rollout_pods(observed.pods), RolloutOptions(), shard.begin().state(observed).waits())


def preview(shard: Shard, planned: Object, min_ready_s: int = 60, taken_back: tuple[FieldPath, ...] = ()) -> list[str]:
    """Return the waits for the result of Pulumi's dry run, which keeps the fields that the update has `taken_back`."""
    written = PlannedTemplate.of({"generation": 1}, planned)
    if taken_back:
        written = replace(written, additions=taken_back, reverts="1")
    writes = PendingWrites(revision_of(planned), {"sessions-s0": written})
    pods = list(writes.applied_to(shard.states(), shard).values())
    plan = UpdatePlan(replaced=tuple(pod for pod in pods if pod.needs_replacement))
    assert plan.replaced
    desired = GroupInputs(instance="sessions", replicas=len(pods) - 1, min_ready_s=min_ready_s)
    return list(describe_waits(desired, plan, observe_canaries(shard, pods, writes)))


def with_new_code() -> Object:
    declared = template(restart="now")
    declared["metadata"]["annotations"][CODE_ANNOTATION] = "new"
    return declared


@pytest.mark.parametrize("change", UNPROVEN)
def test_last_old_pod_stays_until_a_new_one_has_run_as_the_preview_says(change: str) -> None:
    declared = template(**UNPROVEN[change])
    assert preview(Shard(), declared) == [
        "keep an old Pod until a new one has run for 60 s (`rollout.minReadySeconds`)"
    ]
    shard = rolled_out_to_replicas(declared, age_s=25)
    canary = shard.begin()
    assert pending(shard, canary=canary).endswith(
        "sessions-s0-2 to run for 60 s (`rollout.minReadySeconds`): 40 s left"
    )
    assert not canary.deadline.has_passed
    assert pending(rolled_out_to_replicas(declared, age_s=60)) == ""


@pytest.mark.parametrize("change", PROVEN)
@pytest.mark.parametrize("is_mutated", [False, True], ids=["plain", "mutating admission"])
def test_same_containers_do_not_wait(change: str, *, is_mutated: bool) -> None:
    declared = template(**PROVEN[change])
    before = Shard()
    shard = rolled_out_to_replicas(declared)
    for pod in (*before.pods(), *shard.pods()) if is_mutated else ():
        pod["spec"]["containers"][0]["env"].append({"name": "INJECTED", "value": pod["metadata"]["name"]})
    assert preview(before, declared) == []
    assert pending(shard) == ""


def test_transform_waits_only_if_it_changes_the_containers() -> None:
    labeled, changed = template(), template()
    labeled["metadata"]["labels"]["team"] = "shop"
    changed["spec"]["containers"][0]["image"] = "other"
    assert (preview(Shard(), labeled), pending(rolled_out_to_replicas(labeled))) == ([], "")
    assert preview(Shard(), changed)
    assert pending(rolled_out_to_replicas(changed))


@pytest.mark.parametrize(
    ("name", "is_default", "waits"),
    [("securityContext", False, True), ("securityContext", True, False), ("nodeSelector", False, False)],
)
def test_preview_names_the_wait_for_a_removed_field_that_another_manager_shares(
    name: str, *, is_default: bool, waits: bool
) -> None:
    shard = Shard()
    shard.statefulset["spec"]["template"]["spec"]["nodeSelector"] = {"pool": "a"}
    after_removal = deepcopy(shard.statefulset)
    if not is_default:
        del after_removal["spec"]["template"]["spec"][name]
    shard.api.merge = Mock(return_value=after_removal)
    shared = (field_path("spec", "template", "spec", name),)
    assert bool(preview(shard, template(restart="now"), taken_back=shared)) is waits


def test_only_the_last_old_pod_waits_and_only_once() -> None:
    shard = Shard()
    shard.declare(template(**VARIABLE))
    canary = shard.begin()
    shard.create(2, 1)
    assert pending(shard, Replace((Member(0, 1),)), canary) == ""
    shard.create(1, 60)
    assert pending(shard, canary=canary) == ""
    shard.create(1, 0)  # A drain has replaced the Pod that proved the template.
    assert pending(shard, canary=canary) == ""


def test_update_does_not_succeed_early_if_the_last_old_pod_is_deleted() -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE))
    canary = shard.begin()
    assert pending(shard, canary=canary)
    shard.create(0, 0)
    with pytest.raises(ReconcileInterruptedError):
        canary.wait(shard.members, Mock(check_interrupted=Mock(side_effect=ReconcileInterruptedError("still waiting"))))
    shard.create(2, 60)
    assert not canary.wait(shard.members, SILENT)


def test_wait_is_off_with_zero_and_for_an_only_member() -> None:
    declared = template(**VARIABLE)
    shard = rolled_out_to_replicas(declared)
    assert pending(shard, canary=shard.begin(min_ready_s=0)) == ""
    assert preview(Shard(), declared, min_ready_s=0) == []
    alone = Shard(size=1)
    assert preview(alone, declared) == []
    alone.declare(declared)
    assert pending(alone) == ""


@pytest.mark.parametrize("flaw", ["agent restarted", "sidecar restarted", "server starting", "terminating"])
def test_pod_proves_nothing_unless_all_its_containers_have_run(flaw: str) -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE), age_s=100)
    status = shard.manifests[2]["status"]
    if flaw == "agent restarted":
        status["initContainerStatuses"][0]["state"]["running"]["startedAt"] = in_seconds(-5)
    elif flaw == "sidecar restarted":
        status["containerStatuses"].append({"name": "logger", "state": {"running": {"startedAt": in_seconds(-30)}}})
    elif flaw == "server starting":
        status["containerStatuses"][0]["started"] = False
    else:
        shard.manifests[2] = terminating(shard.manifests[2], in_seconds(30))
    assert pending(shard)


def test_wait_names_a_sidecar_that_keeps_exiting_and_its_restarts_are_no_progress() -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE))
    canary = shard.begin()
    deadlines: list[float] = []
    for restarts in (1, 2):
        running = {"running": {"startedAt": in_seconds(-1)}}
        sidecar = {"name": "cron", "state": running, "restartCount": restarts}
        for ordinal in (1, 2):
            shard.manifests[ordinal]["status"]["containerStatuses"][1:] = [sidecar]
        assert "s left, counted from the last restart of its container cron" in pending(shard, canary=canary)
        deadlines.append(canary.deadline.at)
    assert deadlines[0] == deadlines[1]


def test_init_container_that_has_completed_is_no_exit() -> None:
    shard = rolled_out_to_replicas(template(initContainers=[{"name": "setup", "image": "busybox"}]), age_s=100)
    completed = {"name": "setup", "started": False, "state": {"terminated": {"exitCode": 0}}}
    shard.manifests[2]["status"]["initContainerStatuses"].append(completed)
    assert pending(shard) == ""


@pytest.mark.parametrize("second_change", [PROVEN["label"], UNPROVEN["image"]], ids=["label", "image"])
def test_second_change_during_an_unfinished_rollout_keeps_the_pod_from_before_it(second_change: Object) -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE))
    declared = template(**VARIABLE, **second_change)
    assert preview(shard, declared)
    shard.declare(declared)
    demoted: Any = Servers(primary=2)
    (announced,) = preview_rollout(demoted, rollout_pods(shard.observe().pods), RolloutOptions())
    assert announced.startswith("replace Pods: s0-1, then switch over from s0-2 to s0-0, then s0-2, then switch over")
    assert announced.endswith("then s0-0")

    assert next_step(shard, primary=2) == Replace((Member(0, 1),))
    shard.create(1, 1)
    assert next_step(shard, primary=2) == SwitchPrimaries({0: 0})
    assert next_step(shard, primary=0) == Replace((Member(0, 2),))
    shard.create(2, 0)
    assert next_step(shard, primary=0) == SwitchPrimaries({0: 1})
    assert isinstance(next_step(shard, primary=1), Hold)
    shard.create(1, 60)
    assert next_step(shard, primary=1) == REPLACE_LAST


def test_old_pods_that_differ_only_by_admission_or_a_label_need_no_switch_back() -> None:
    shard = Shard()
    shard.create(2, 100)["spec"]["containers"].append({"name": "injected"})
    shard.declare(template(**PROVEN["label"]))
    shard.create(1, 1)
    shard.declare(template(**VARIABLE))
    for primary in (1, 2):
        assert next_step(shard, primary) == REPLACE_LAST


@pytest.mark.parametrize("is_recorded", [True, False], ids=["recorded", "before 0.9"])
def test_only_a_pod_with_the_same_containers_proves_those_of_a_shard(*, is_recorded: bool) -> None:
    shard, transformed = (Shard(index=index, is_recorded=is_recorded) for index in (0, 1))
    shard.others = [transformed]
    transformed.declare(template(**VARIABLE))
    servers = Servers(primary=1, shard_count=2)
    step = Replace((Member(1, 0),))
    plan = UpdatePlan(replaced=tuple(transformed.states()))
    assert list(describe_waits(GroupInputs(replicas=2, min_ready_s=60), plan, shard.observe()))
    transformed.create(2, 10)
    transformed.create(1, 1)
    assert "sessions-s1-2 to run for 60 s" in pending(shard, step, servers=servers)

    shard.declare(template(**VARIABLE))
    shard.create(2, 60)
    assert pending(shard, step, servers=servers) == ""


def test_added_shard_proves_nothing_by_having_no_record() -> None:
    for is_recorded in (True, False):
        shard = rolled_out_to_replicas(template(**VARIABLE), is_recorded=is_recorded)
        added = Shard(index=1, is_recorded=False)
        added.declare(template(**VARIABLE))
        for ordinal in range(3):
            added.create(ordinal, 10)
        shard.others = [added]
        assert "s left" in pending(shard)


def test_revert_with_a_label_announces_no_wait() -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE))
    assert preview(shard, template(**PROVEN["label"])) == []


def test_revert_without_replicas_announces_no_replacement_of_the_temporary_ones() -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE))
    shard.declare(template())
    live = shard.states()
    state = Observed(formed=True, pods=live[:1], temporary_replicas=2)
    plan = plan_update(GroupInputs(replicas=0), state)
    pods = ObservedPods(state, live, rollout_pods(live), Mock(), [])
    assert preview_rollout(SERVERS, pods.after_resize, RolloutOptions())
    assert preview_rollout(SERVERS, pods.in_rollout(plan), RolloutOptions()) == ()


def test_completed_update_proves_its_containers_and_forgets_the_previous_ones() -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE))
    canary = shard.begin()
    shard.create(0, 0)
    canary.record_completed(shard.members)
    assert preview(shard, template(**VARIABLE, **PROVEN["restart"])) == []
    assert preview(shard, template())


def test_only_the_clock_of_the_api_server_counts() -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE), age_s=65)
    shard.api.now = lambda: datetime.now(tz=UTC) - timedelta(seconds=60)
    assert "60 s left" in pending(shard), "the deployer's clock is ahead"
    shard = rolled_out_to_replicas(template(**VARIABLE), age_s=65)
    shard.manifests[2]["metadata"]["creationTimestamp"] = in_seconds(-5)
    assert "60 s left" in pending(shard), "the node's clock is behind"


@pytest.mark.parametrize("step", [Replace((Member(0, 1),)), SWITCH_OVER])
def test_new_pod_that_stops_responding_holds_the_rollout_even_without_a_wait(
    step: RolloutStep, monkeypatch: pytest.MonkeyPatch
) -> None:
    shard = Shard()
    shard.declare(template(**VARIABLE))
    canary = shard.begin(min_ready_s=0)
    shard.create(2, 5)["status"]["conditions"][0]["status"] = "False"
    canary.record_responses(shard.states(), shard.members[:2])
    assert "sessions-s0-2 to be Ready" in pending(shard, step, canary)
    shard.manifests[2]["status"]["conditions"][0]["status"] = "True"
    canary.record_responses(shard.states(), shard.members)
    assert pending(shard, step, canary) == "", "a server need not respond while it starts"

    canary.record_responses(shard.states(), shard.members[:2])
    canary.record_responses(shard.states(), shard.members)
    assert "had stopped responding" in pending(shard, step, canary)
    later = time.monotonic() + RESPONSIVE_S
    monkeypatch.setattr(time, "monotonic", lambda: later)
    assert pending(shard, step, canary) == ""


def test_replica_that_lags_does_not_restart_the_wait() -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE), age_s=100)
    shard.manifests[2]["status"]["conditions"][0]["lastTransitionTime"] = in_seconds(-1)
    assert pending(shard) == ""


def test_switchover_precedes_the_wait_if_the_old_primary_can_follow() -> None:
    assert pending(rolled_out_to_replicas(template(version="9.1.1", **VARIABLE)), SWITCH_OVER) == ""


@pytest.mark.parametrize("change", [UNPROVEN["configuration"], MORE_MEMORY, {"automaticFailover": False}])
def test_switchover_waits_if_the_old_primary_could_not_follow(change: Object) -> None:
    assert pending(rolled_out_to_replicas(template(**VARIABLE, **change)), SWITCH_OVER)


def test_switchover_waits_for_another_minor_version_and_with_modules() -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE))
    upgraded: Any = Servers(("8.1.8", "9.1.2", "9.1.2"))
    assert pending(shard, SWITCH_OVER, servers=upgraded)
    assert pending(shard, SWITCH_OVER, shard.begin(has_modules=True))


def test_revert_does_not_wait_even_if_no_good_pod_is_left() -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE))
    shard.create(0, 1)
    assert preview(shard, template()) == []
    shard.declare(template())
    shard.create(2, 1)
    shard.create(1, 1)
    assert pending(shard) == ""
    old, *new = shard.states()
    with_volume = replace(old, volume_change=VolumeChange.REMOVE)
    assert pending(shard, pods=[with_volume, *new]) == ""


@pytest.mark.parametrize(
    ("flaw", "waits"),
    [
        ({"volume_change": VolumeChange.REPLACE}, True),
        ({"volume_change": VolumeChange.REPLACE, "volume_terminating": True}, False),
        ({"outdated": True, "changed_images": (ChangedImage("server", "a", "b"),)}, False),
    ],
    ids=["another StorageClass", "deleted PVC", "edited image"],
)
def test_new_volume_waits_but_a_repair_does_not(flaw: Any, *, waits: bool) -> None:
    shard = Shard(size=2)
    shard.create(1, 1)
    shard.manifests[0]["spec"]["containers"][0]["image"] = "a"
    old, new = shard.states()
    old = replace(old, **{"outdated": False, "changed_images": (), **flaw})
    assert bool(pending(shard, pods=[old, new])) == waits


@pytest.mark.parametrize("step", [Replace((Member(0, 1),)), SWITCH_OVER])
def test_new_code_holds_every_ready_pod_until_a_liveness_probe_would_have_failed(step: RolloutStep) -> None:
    shard = Shard()
    expected = ["keep the other Pods until one has been Ready for 135 s with the new code"]
    assert preview(shard, with_new_code()) == expected
    shard.declare(with_new_code())
    canary = shard.begin(min_ready_s=0)
    assert pending(shard, step, canary) == "", "the first Pod"
    shard.create(2, 130)
    assert "sessions-s0-2 to stay Ready for 135 s with the new code: 10 s left" in pending(shard, step, canary)
    shard.create(2, 135)["status"]["conditions"][0]["status"] = "False"
    assert pending(shard, step, canary)
    shard.create(2, 135)
    assert pending(shard, step, canary) == ""


def test_new_code_does_not_hold_a_pod_that_is_not_ready() -> None:
    shard = Shard()
    shard.declare(with_new_code())
    shard.create(2, 1)
    shard.manifests[1]["status"]["conditions"][0]["status"] = "False"
    assert pending(shard, Replace((Member(0, 1),))) == ""


def evict(shard: Shard, ordinal: int, *, has_run: bool = True) -> None:
    """Let the kubelet evict a Pod, and the controller replace it."""
    status = shard.manifests[ordinal]["status"]
    status |= {"phase": "Failed", "reason": "Evicted", "message": "exceeded its local ephemeral storage limit"}
    status["containerStatuses"] = [{"name": "server", "state": {"terminated": {"exitCode": 137}}}] if has_run else []
    shard.evicted.append(shard.manifests[ordinal])
    shard.create(ordinal, 0)


def test_eviction_of_a_new_pod_by_its_kubelet_fails_only_the_update_that_sees_it() -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE))
    canary = shard.begin()
    evict(shard, 2)
    with pytest.raises(BlockedError, match="node1 has evicted the new Pod sessions-s0-2") as failure:
        check(canary, shard.observe())
    assert "ephemeral storage" in failure.value.cause
    check(shard.begin(), shard.observe())


@pytest.mark.parametrize(("ordinal", "has_run"), [(0, True), (2, False)], ids=["old Pod", "rejected by a full node"])
def test_other_evictions_do_not_stop_the_rollout(ordinal: int, *, has_run: bool) -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE))
    canary = shard.begin()
    evict(shard, ordinal, has_run=has_run)
    assert pending(shard, SWITCH_OVER, canary) == ""


def annotate_template(shard: Shard, value: str) -> None:
    declared = template()
    declared["metadata"]["annotations"]["reloaded"] = value
    shard.declare(declared)
    fields = {"f:spec": {"f:template": {"f:metadata": {"f:annotations": {"f:reloaded": {}}}}}}
    shard.statefulset["metadata"]["managedFields"] = [
        {"manager": "earlier", "time": in_seconds(-DAY_S), "fieldsV1": fields},
        {"manager": "Reloader", "time": in_seconds(0), "fieldsV1": fields},
        {"manager": "kube-controller-manager", "time": in_seconds(1), "fieldsV1": {"f:status": {}}},
    ]


def test_write_that_outdates_a_replaced_pod_stops_the_update_and_names_its_manager() -> None:
    shard = Shard()
    annotate_template(shard, "before the update")
    canary = shard.begin()
    canary.record_replaced(shard.states()[2])
    annotate_template(shard, "while the old Pod terminates")
    check(canary, shard.observe())
    shard.create(2, 1)
    check(canary, shard.observe())

    annotate_template(shard, "again")
    shard.statefulset["metadata"]["generation"] = 2
    check(canary, shard.observe())
    shard.statefulset["status"]["observedGeneration"] = 2
    with pytest.raises(BlockedError, match="sessions-s0-2 is outdated again") as failure:
        check(canary, shard.observe())
    assert failure.value.cause.startswith("field manager Reloader has changed the Pod template of StatefulSet")


def test_time_as_a_replica_proves_nothing_after_a_crash_has_failed_an_update(monkeypatch: pytest.MonkeyPatch) -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE))
    failed = shard.begin()
    shard.crash(2, restarted())
    failed.record_results(shard.observe())
    shard.crash(2, restarted(ago_s=DAY_S))  # It crashes only as the primary.
    shard.create(1, DAY_S)
    shard.manifests[2]["metadata"]["creationTimestamp"] = shard.manifests[1]["metadata"]["creationTimestamp"]
    assert "keep an old Pod" in preview(shard, template(**VARIABLE))[0]

    repeated = shard.begin()
    assert pending(shard, SWITCH_OVER, repeated) == ""
    assert "60 s left" in pending(shard, REPLACE_LAST, repeated)
    later = time.monotonic() + 60
    monkeypatch.setattr(time, "monotonic", lambda: later)
    assert pending(shard, REPLACE_LAST, repeated) == ""
    assert pending(shard) == "", "a resumed rollout does not start over"
