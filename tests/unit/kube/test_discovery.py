"""Tests of Pod discovery by label, and of the diagnosis of Pod problems."""

from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import (
    PODS,
    SETS,
    Object,
    in_seconds,
    out_of_memory,
    pod,
    store,
    terminating,
    unschedulable,
    waiting,
    with_metadata,
    without_owner,
    workload,
)
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.view import Status
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiBusyError
from valkeyctl.kube.labels import INSTANCE_LABEL, SHARD_LABEL, STILL_SERVING_ANNOTATION, bus_port
from valkeyctl.kube.pods.diagnosis import describe_pod_problems, pod_conditions, pod_remarks, suggest_fixes
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.orphans import mark_orphans
from valkeyctl.kube.pods.state import mark_lost_nodes, pod_state_of, read_pod_states

MEMBERS = [Member(shard, ordinal) for shard in range(2) for ordinal in range(2)]


@pytest.fixture
def discovery(api: Api) -> MemberDiscovery:
    return MemberDiscovery(api, "valkey", "sessions")


def test_running_pods_are_found_with_address_and_host(discovery: MemberDiscovery, fake: FakeApi) -> None:
    store(fake, pod(0), pod(1, 1))
    found = discovery()
    assert {str(member): endpoint.address for member, endpoint in found.items()} == {
        "s0-0": "10.0.0.1",
        "s1-1": "10.0.1.2",
    }
    first = found[Member(0, 0)]
    assert (first.pod, first.host) == ("sessions-s0-0", "sessions-s0-0.sessions-headless.valkey.svc")
    assert (first.port, first.bus_port) == (6379, bus_port("sessions", "valkey"))


OTHER_SET = {"kind": "StatefulSet", "name": "other-s0", "controller": True}
NOT_ENDPOINTS: dict[str, dict[str, Any]] = {
    "terminating": terminating(pod(0)),
    "without address": pod(0, podIP=None),
    "not started": pod(0, containerStatuses=waiting("ContainerCreating")),
    "sidecar only": pod(0, containerStatuses=[{"name": "exporter", "state": {"running": {}}}]),
    "orphan with matching labels": without_owner(pod(0), {}),
    "owned by another StatefulSet": with_metadata(pod(0), ownerReferences=[OTHER_SET]),
    "name is not a member's": with_metadata(pod(0), name="sessions-s0-0-debug"),
}


@pytest.mark.parametrize("case", NOT_ENDPOINTS)
def test_foreign_or_not_running_pod_is_not_an_endpoint(discovery: MemberDiscovery, fake: FakeApi, case: str) -> None:
    store(fake, NOT_ENDPOINTS[case])
    assert discovery() == {}


@pytest.mark.parametrize(("marked", "left_s", "found"), [("yes", 60, 1), (None, 60, 0), ("yes", -1, 0)])
def test_terminating_pod_is_found_while_still_serving(
    discovery: MemberDiscovery, fake: FakeApi, marked: str | None, left_s: int, found: int
) -> None:
    manifest = with_metadata(pod(0), annotations={STILL_SERVING_ANNOTATION: marked} if marked else {})
    store(fake, terminating(manifest, in_seconds(left_s)))
    assert [endpoint.terminating for endpoint in discovery().values()] == [True] * found


def test_api_error_is_not_an_empty_result(discovery: MemberDiscovery, fake: FakeApi) -> None:
    store(fake, pod(0))
    fake.fault = lambda _method, _path: 503
    with pytest.raises(ApiBusyError):
        discovery()


def with_statuses(statuses: list[Object], **status: Any) -> Object:
    return pod(0, containerStatuses=statuses, **status)


LOG = """\
1:C 23 Dec 2026 13:50:32.101 * Configuration loaded
1:M 23 Dec 2026 13:50:32.102 # Failed to configure LOCALE.
"""
CRASHED = waiting("CrashLoopBackOff", "back-off 10s", lastState={"terminated": {"exitCode": 1, "message": LOG}})
KILLED = [{"name": "server", "state": {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}}]
CONFIG_ERROR = "CreateContainerConfigError"


@pytest.mark.parametrize(
    ("manifest", "reason", "message", "stuck"),
    [
        (pod(0), "", "", False),
        (with_statuses(waiting("ContainerCreating")), "", "", False),
        (unschedulable(0, 0, "3 Insufficient cpu."), "PodUnschedulable", "3 Insufficient cpu.", False),
        (with_statuses(waiting("ImagePullBackOff", "Back-off\n  x")), "ImagePullBackOff", "Back-off x", True),
        (with_statuses(CRASHED), "CrashLoopBackOff", "back-off 10s; exited with 1: Failed to configure LOCALE.", True),
        (with_statuses(KILLED), "OOMKilled", "exited with 137 OOMKilled", False),
        (with_statuses(waiting(CONFIG_ERROR, "not found")), CONFIG_ERROR, "not found", True),
        (with_statuses([], phase="Failed", reason="Evicted", message="no memory"), "Evicted", "no memory", False),
        (terminating(pod(0)), "Terminating", "", False),
    ],
)
def test_pod_diagnosis(manifest: Object, reason: str, message: str, *, stuck: bool) -> None:
    state = pod_state_of(Member(0, 0), manifest, workload(0))
    assert (state.reason, state.message, state.stuck) == (reason, message, stuck)


@pytest.mark.parametrize(
    ("message", "keys"),
    [
        ("3 Insufficient cpu.", ["add node capacity"]),
        ("pod has unbound immediate PersistentVolumeClaims.", ["`persistence.storageClassName`"]),
        ("1 Insufficient cpu, 2 node(s) did not have enough free storage.", ["`persistence.size`", "node capacity"]),
        ("2 node(s) had volume node affinity conflict.", ["a node that can mount the volume"]),
        ("3 node(s) didn't match pod anti-affinity rules.", ["`scheduling`"]),
    ],
)
def test_unschedulable_pod_gets_a_fix_for_each_cause(message: str, keys: list[str]) -> None:
    fixes = suggest_fixes([pod_state_of(Member(0, 0), unschedulable(0, 0, message), workload(0))])
    assert all(key in fix for key, fix in zip(keys, fixes, strict=True))


def test_missing_pods_report_the_cause(discovery: MemberDiscovery, fake: FakeApi) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0))
    store(fake, pod(0))
    event = {"involvedObject": {"kind": "StatefulSet", "name": "sessions-s0"}, "reason": "FailedCreate"}
    fake.put("/api/v1/namespaces/valkey/events/e1", {**event, "message": "exceeded quota: few"})
    states = {str(state.member): state for state in read_pod_states(discovery, MEMBERS)}
    assert states["s0-0"].reason == ""
    assert (states["s0-1"].reason, states["s0-1"].message) == ("FailedCreate", "exceeded quota: few")
    assert states["s0-1"].stuck
    assert states["s1-0"].reason == "NoStatefulSet"
    assert "restart empty, which requires `allowDataLoss`" in suggest_fixes([states["s1-0"]])[1]
    assert describe_pod_problems(list(states.values())) == [
        "sessions-s0-1: FailedCreate (exceeded quota: few)",
        "sessions-s1-0, sessions-s1-1: NoStatefulSet (StatefulSet sessions-s1 does not exist)",
    ]


def test_recent_oom_kill_is_reported_after_restart() -> None:
    status = out_of_memory(state={"running": {}})
    state = pod_state_of(Member(0, 0), pod(0, containerStatuses=[status]), workload(0))
    assert (state.reason, state.stuck) == ("", False), "the container is running again"
    (remark,) = pod_remarks(state)
    assert remark.startswith("OOMKilled at 20")
    assert remark.endswith("Z, 7 restarts")
    assert suggest_fixes([state])[0].startswith("raise the memory limit")
    status["lastState"]["terminated"]["finishedAt"] = "2026-01-01T00:00:00Z"
    assert pod_remarks(pod_state_of(Member(0, 0), pod(0, containerStatuses=[status]), workload(0))) == []


def test_terminating_pod_gets_fix_only_after_grace_period() -> None:
    assert suggest_fixes([pod_state_of(Member(0, 0), terminating(pod(0), in_seconds(30)), workload(0))]) == []
    (fix,) = suggest_fixes([pod_state_of(Member(0, 0), terminating(pod(0)), workload(0))])
    assert "`kubectl -n valkey describe pod sessions-s0-0`" in fix


def test_manually_scaled_down_statefulset_is_reported(discovery: MemberDiscovery, fake: FakeApi) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0, replicas=1))
    fake.put(f"{SETS}/sessions-s1", workload(1))
    for shard, ordinal in ((0, 0), (1, 0), (1, 1)):
        store(fake, pod(shard, ordinal))
    states = read_pod_states(discovery, MEMBERS)
    assert describe_pod_problems(states) == [
        "sessions-s0-1: ScaledDown (StatefulSet sessions-s0 is scaled to 1 Pod instead of 2)"
    ]
    assert suggest_fixes(states) == ["run `pulumi up --refresh` to restore the StatefulSet"]
    scheduled = {c.type: c for c in pod_conditions(states)}["PodsScheduled"]
    assert scheduled.reason == "ScaledDown"
    # `pulumi up` has already applied the StatefulSet, so waiting does not help.
    assert [one.stuck for one in states] == [one.reason == "ScaledDown" for one in states]


@pytest.mark.parametrize(
    ("changed", "missing"),
    [
        ({SHARD_LABEL: "0"}, "valkeyctl/shard=1"),
        ({INSTANCE_LABEL: None, SHARD_LABEL: None}, "app.kubernetes.io/instance=sessions valkeyctl/shard=1"),
    ],
)
def test_missing_selector_label_suggests_kubectl_label(
    discovery: MemberDiscovery, fake: FakeApi, changed: dict[str, str | None], missing: str
) -> None:
    fake.put(f"{SETS}/sessions-s1", workload(1))
    store(fake, pod(1, 0), without_owner(pod(1, 1), changed))
    states = read_pod_states(discovery, MEMBERS[2:])
    assert describe_pod_problems(states) == [
        f"sessions-s1-1: NotSelected (the Pod lacks its StatefulSet's selector labels {missing})"
    ]
    (fix,) = suggest_fixes(states)
    assert f"`kubectl -n valkey label --overwrite pod sessions-s1-1 {missing}`" in fix


def test_orphaned_pods_are_not_reported_as_deleted(discovery: MemberDiscovery, fake: FakeApi) -> None:
    """After `kubectl delete statefulset --cascade=orphan`, the Pods keep running with their data."""
    store(fake, without_owner(pod(1, 0), {}), without_owner(pod(1, 1), {}))
    states = mark_orphans(discovery.api, "valkey", "sessions", read_pod_states(discovery, MEMBERS[2:]))
    message = "StatefulSet sessions-s1 does not exist; the Pod is orphaned and is not queried"
    assert describe_pod_problems(states) == [f"sessions-s1-0, sessions-s1-1: NoStatefulSet ({message})"]
    assert suggest_fixes(states) == [
        "run `pulumi up --refresh` to restore the StatefulSet",
        "do not delete the orphaned Pods: the StatefulSet adopts them with their data",
    ]
    fake.remove(f"{PODS}/sessions-s1-1")
    states = mark_orphans(discovery.api, "valkey", "sessions", read_pod_states(discovery, MEMBERS[2:]))
    assert "Pods without volumes restart empty" in suggest_fixes(states)[-1]


@pytest.mark.parametrize(
    "manifest",
    [
        without_owner(pod(0, 1), {}),
        with_metadata(without_owner(pod(0, 1)), generateName=None),
        terminating(without_owner(pod(0, 1))),
    ],
)
def test_no_label_fix_if_relabeling_would_not_help(
    discovery: MemberDiscovery, fake: FakeApi, manifest: dict[str, Any]
) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0))
    store(fake, manifest)
    (state,) = read_pod_states(discovery, [Member(0, 1)])
    assert (state.phase, state.reason) == ("Absent", "")


def node(name: str, ready: str, message: str = "") -> Object:
    condition = {"type": "Ready", "status": ready, "message": message, "lastTransitionTime": "2026-01-01T00:00:00Z"}
    return {"metadata": {"name": name}, "status": {"conditions": [condition]}}


def test_not_ready_node_overrides_pod_status() -> None:
    healthy, gone = pod(0), pod(1)
    gone["metadata"]["deletionTimestamp"] = "2026-01-01T00:05:00Z"
    states = [pod_state_of(Member(0, 0), healthy, workload(0)), pod_state_of(Member(1, 0), gone, workload(1))]
    marked = mark_lost_nodes(
        states, [node("node1", "True"), node("node2", "Unknown", "Kubelet stopped posting status.")]
    )
    message = "node node2 is NotReady since 2026-01-01T00:00:00Z: Kubelet stopped posting status"
    assert describe_pod_problems(marked) == [f"sessions-s1-0: NodeNotReady ({message})"]
    assert "node node2" in suggest_fixes(marked)[0]
    started = {c.type: c for c in pod_conditions(marked)}["PodsStarted"]
    assert (started.status, started.reason) == (Status.FALSE, "NodeNotReady")


def test_lost_node_is_inferred_from_pod_conditions() -> None:
    # When the kubelet stops reporting, Kubernetes clears only the Pod's `Ready` condition.
    conditions = [{"type": "ContainersReady", "status": "True"}, {"type": "Ready", "status": "False"}]
    manifest = pod(1, conditions=conditions)
    states = pod_state_of(Member(1, 0), manifest, workload(1))
    assert (states.reason, states.message) == ("NodeNotReady", "node node2 is unreachable")
    manifest["spec"]["readinessGates"] = [{"conditionType": "a/gate"}]
    assert pod_state_of(Member(1, 0), manifest, workload(1)).reason == ""
    loading = [{"type": "ContainersReady", "status": "False"}, {"type": "Ready", "status": "False"}]
    assert pod_state_of(Member(1, 0), pod(1, conditions=loading), workload(1)).reason == ""
