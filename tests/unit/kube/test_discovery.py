"""Tests of Pod discovery by label, and of the diagnosis of Pod problems."""

import datetime
from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, unschedulable, waiting, without_owner, workload
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.view import Status
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiBusyError
from valkeyctl.kube.labels import INSTANCE_LABEL, NAME_LABEL, SHARD_LABEL, STILL_SERVING_ANNOTATION, bus_port
from valkeyctl.kube.pods.diagnosis import describe_pod_problems, pod_conditions, pod_remarks, suggest_fixes
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.orphans import mark_orphans
from valkeyctl.kube.pods.state import PodState, mark_lost_nodes, pod_state_of, read_pod_states

MEMBERS = [Member(shard, ordinal) for shard in range(2) for ordinal in range(2)]


@pytest.fixture
def discovery(api: Api) -> MemberDiscovery:
    return MemberDiscovery(api, "valkey", "sessions")


def put(fake: FakeApi, *manifest: dict[str, Any]) -> None:
    for one in manifest:
        fake.put(f"{PODS}/{one['metadata']['name']}", one)


def test_running_pods_are_found_with_address_and_host(discovery: MemberDiscovery, fake: FakeApi) -> None:
    put(fake, pod(0), pod(1, 1))
    found = discovery()
    assert {str(member): endpoint.address for member, endpoint in found.items()} == {
        "s0-0": "10.0.0.1",
        "s1-1": "10.0.1.2",
    }
    first = found[Member(0, 0)]
    assert (first.pod, first.host) == ("sessions-s0-0", "sessions-s0-0.sessions-headless.valkey.svc")
    assert (first.port, first.bus_port) == (6379, bus_port("sessions", "valkey"))


def _terminating() -> dict[str, Any]:
    manifest = pod(0)
    manifest["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    return manifest


def _orphan() -> dict[str, Any]:
    manifest = pod(0)
    manifest["metadata"]["ownerReferences"] = []
    return manifest


def _of_another_set() -> dict[str, Any]:
    manifest = pod(0)
    manifest["metadata"]["ownerReferences"][0]["name"] = "other-s0"
    return manifest


def _another_name() -> dict[str, Any]:
    manifest = pod(0)
    manifest["metadata"]["name"] = "sessions-s0-0-debug"
    return manifest


NOT_ENDPOINTS: dict[str, dict[str, Any]] = {
    "terminating": _terminating(),
    "without address": pod(0, podIP=None),
    "not started": pod(0, containerStatuses=waiting("ContainerCreating")),
    "sidecar only": pod(0, containerStatuses=[{"name": "exporter", "state": {"running": {}}}]),
    "orphan with matching labels": _orphan(),
    "owned by another StatefulSet": _of_another_set(),
    "name is not a member's": _another_name(),
}


@pytest.mark.parametrize("case", NOT_ENDPOINTS)
def test_foreign_or_not_running_pod_is_not_an_endpoint(discovery: MemberDiscovery, fake: FakeApi, case: str) -> None:
    put(fake, NOT_ENDPOINTS[case])
    assert discovery() == {}


@pytest.mark.parametrize(("marked", "left_s", "found"), [("yes", 60, 1), (None, 60, 0), ("yes", -1, 0)])
def test_terminating_pod_is_found_while_still_serving(
    discovery: MemberDiscovery,
    fake: FakeApi,
    marked: str | None,
    left_s: int,
    found: int,
) -> None:
    manifest = pod(0)
    deadline = datetime.datetime.now(tz=datetime.UTC) + datetime.timedelta(seconds=left_s)
    manifest["metadata"]["annotations"] = {STILL_SERVING_ANNOTATION: marked} if marked else {}
    manifest["metadata"]["deletionTimestamp"] = f"{deadline:%Y-%m-%dT%H:%M:%SZ}"
    put(fake, manifest)
    assert [endpoint.terminating for endpoint in discovery().values()] == [True] * found


def test_api_error_is_not_an_empty_result(discovery: MemberDiscovery, fake: FakeApi) -> None:
    put(fake, pod(0))
    fake.fault = lambda _method, _path: 503
    with pytest.raises(ApiBusyError):
        discovery()


LOG = """\
1:C 23 Dec 2026 13:50:32.101 # WARNING Memory overcommit must be enabled! Without it, a background save or replication \
may fail under low memory condition. To fix this issue add 'vm.overcommit_memory = 1' to /etc/sysctl.conf and then \
reboot or run the command 'sysctl vm.overcommit_memory=1' for this to take effect.
1:C 23 Dec 2026 13:50:32.101 * oO0OoO0OoO0Oo Valkey is starting oO0OoO0OoO0Oo
1:C 23 Dec 2026 13:50:32.101 * Configuration loaded
1:M 23 Dec 2026 13:50:32.102 # Failed to configure LOCALE for invalid locale name.
"""
DIAGNOSES: dict[str, tuple[dict[str, Any], str, str, bool]] = {
    "healthy": (pod(0), "", "", False),
    "unschedulable": (
        unschedulable(0, 0, "0/3 nodes are available: 3 Insufficient cpu."),
        "PodUnschedulable",
        "0/3 nodes are available: 3 Insufficient cpu.",
        False,
    ),
    "image missing": (
        pod(0, containerStatuses=waiting("ImagePullBackOff", "Back-off pulling image\n  x")),
        "ImagePullBackOff",
        "Back-off pulling image x",
        True,
    ),
    "crashing": (
        pod(
            0,
            containerStatuses=waiting(
                "CrashLoopBackOff",
                "back-off 10s",
                lastState={"terminated": {"exitCode": 1, "reason": "Error", "message": "Bad directive"}},
            ),
        ),
        "CrashLoopBackOff",
        "back-off 10s; exited with 1 Error: Bad directive",
        True,
    ),
    "crashing with startup log": (
        pod(
            0,
            containerStatuses=waiting(
                "CrashLoopBackOff",
                "back-off 10s",
                lastState={"terminated": {"exitCode": 1, "reason": "Error", "message": LOG}},
            ),
        ),
        "CrashLoopBackOff",
        "back-off 10s; exited with 1 Error: Failed to configure LOCALE for invalid locale name.",
        True,
    ),
    "OOM killed": (
        pod(
            0, containerStatuses=[{"name": "server", "state": {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}}]
        ),
        "OOMKilled",
        "exited with 137 OOMKilled",
        False,
    ),
    "being created": (pod(0, containerStatuses=waiting("ContainerCreating")), "", "", False),
    "secret missing": (
        pod(0, containerStatuses=waiting("CreateContainerConfigError", 'secret "x" not found')),
        "CreateContainerConfigError",
        'secret "x" not found',
        True,
    ),
    "evicted": (
        pod(0, phase="Failed", reason="Evicted", message="low on memory", containerStatuses=[]),
        "Evicted",
        "low on memory",
        False,
    ),
    "terminating": (_terminating(), "Terminating", "", False),
}


@pytest.mark.parametrize("case", DIAGNOSES)
def test_pod_diagnosis(case: str) -> None:
    manifest, reason, message, stuck = DIAGNOSES[case]
    states = pod_state_of(Member(0, 0), manifest, workload(0))
    assert (states.reason, states.message, states.stuck) == (reason, message, stuck)


def test_missing_pods_report_the_cause(discovery: MemberDiscovery, fake: FakeApi) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0))
    put(fake, pod(0))
    fake.put(
        "/api/v1/namespaces/valkey/events/e1",
        {
            "involvedObject": {"kind": "StatefulSet", "name": "sessions-s0"},
            "reason": "FailedCreate",
            "message": "exceeded quota: few",
            "lastTimestamp": "2026-01-01T00:00:00Z",
        },
    )
    states = {str(state.member): state for state in read_pod_states(discovery, MEMBERS)}
    assert states["s0-0"].reason == ""
    assert (states["s0-1"].reason, states["s0-1"].message) == ("FailedCreate", "exceeded quota: few")
    assert states["s0-1"].stuck
    assert states["s1-0"].reason == "NoStatefulSet"
    assert "restart empty, which requires `allowDataLoss: true`" in suggest_fixes([states["s1-0"]])[1]
    assert describe_pod_problems(list(states.values())) == [
        "sessions-s0-1: FailedCreate (exceeded quota: few)",
        "sessions-s1-0, sessions-s1-1: NoStatefulSet (StatefulSet sessions-s1 does not exist)",
    ]


def pod_state(ordinal: int, **kwargs: Any) -> PodState:
    return PodState(Member(0, ordinal), f"sessions-s0-{ordinal}", "Running", **kwargs)


def test_conditions_name_pods_and_reason() -> None:
    states = [
        pod_state(0, reason="PodUnschedulable", message="Insufficient cpu"),
        pod_state(1, scheduled=True, reason="ImagePullBackOff", message="no such image"),
        pod_state(2, scheduled=True, started=True, outdated=True),
    ]
    conditions = {c.type: c for c in pod_conditions(states)}
    scheduled, started, outdated = (conditions[t] for t in ("PodsScheduled", "PodsStarted", "PodsOutdated"))
    assert (scheduled.status, scheduled.reason) == (Status.FALSE, "PodUnschedulable")
    assert scheduled.message == "sessions-s0-0: PodUnschedulable (Insufficient cpu)"
    assert (started.status, started.reason) == (Status.FALSE, "ImagePullBackOff")
    assert "sessions-s0-1" in started.message
    assert (outdated.status, outdated.reason) == (Status.TRUE, "RevisionBehind")
    assert "sessions-s0-2" in outdated.message


REGISTRY = (
    'rpc error: code = NotFound desc = failed to pull and unpack image "docker.io/valkey/valkey:9.9.9": failed to '
    'resolve reference "docker.io/valkey/valkey:9.9.9": docker.io/valkey/valkey:9.9.9: not found'
)


def bad_image(shard: int, ordinal: int, reason: str, message: str, container: str = "server") -> PodState:
    manifest = pod(shard, ordinal, containerStatuses=[{**waiting(reason, message)[0], "name": container}])
    manifest["spec"] |= {"containers": [{"name": container, "image": "valkey/valkey:9.9.9"}]}
    return pod_state_of(Member(shard, ordinal), manifest, workload(shard))


def test_pods_with_same_cause_share_line_and_fix() -> None:
    states = [bad_image(shard, 0, "ErrImagePull", REGISTRY) for shard in range(3)]
    states += [bad_image(n, 1, "ImagePullBackOff", 'Back-off pulling image "valkey/valkey:9.9.9"') for n in range(6)]
    (line,) = describe_pod_problems(states)
    assert line == (
        "sessions-s0-0, sessions-s1-0, sessions-s2-0, sessions-s0-1, sessions-s1-1, sessions-s2-1 and 3 more: "
        f"ErrImagePull ({REGISTRY})"
    )
    (fix,) = suggest_fixes(states)
    assert fix.startswith("check `image`: valkey/valkey:9.9.9 ")
    started = {c.type: c for c in pod_conditions(states)}["PodsStarted"]
    assert (started.reason, started.message) == ("ErrImagePull", line)


def test_agent_image_error_points_to_agent_image_setting() -> None:
    assert suggest_fixes([bad_image(0, 0, "ErrImagePull", "x", container="agent")])[0].startswith(
        "check `agent.image`: "
    )


@pytest.mark.parametrize(
    ("message", "volumes", "capacity"),
    [
        ("0/3 nodes are available: 3 Insufficient cpu.", False, True),
        ("0/3 nodes are available: pod has unbound immediate PersistentVolumeClaims.", True, False),
        ("0/3 nodes are available: 3 node(s) didn't find available persistent volumes to bind.", True, False),
        ("0/3 nodes are available: 1 Insufficient cpu, 2 node(s) did not have enough free storage.", True, True),
    ],
)
def test_unbound_volume_suggests_storage_class_or_size(message: str, volumes: bool, capacity: bool) -> None:  # noqa: FBT001
    fixes = "; ".join(suggest_fixes([pod_state(0, reason="PodUnschedulable", message=message)]))
    assert ("`persistence.storageClassName`" in fixes and "`persistence.size`" in fixes) is volumes
    assert ("add node capacity" in fixes) is capacity


@pytest.mark.parametrize(
    ("message", "capacity"),
    [
        ("0/3 nodes are available: 1 node(s) were unschedulable, 2 node(s) had volume node affinity conflict.", False),
        ("0/3 nodes are available: 3 node(s) didn't match PersistentVolume's node affinity.", False),
        ("0/3 nodes are available: 3 node(s) had no available volume zone.", False),
        ("0/3 nodes are available: 1 Insufficient memory, 2 node(s) had volume node affinity conflict.", True),
    ],
)
def test_volume_affinity_conflict_suggests_matching_node(message: str, *, capacity: bool) -> None:
    fixes = "; ".join(suggest_fixes([pod_state(0, reason="PodUnschedulable", message=message)]))
    assert "a node that can mount the volume" in fixes
    assert "storageClassName" not in fixes
    assert ("add node capacity" in fixes) is capacity


def test_crash_loops_are_grouped_across_pods() -> None:
    states = [
        pod_state_of(
            Member(shard, 0),
            pod(
                shard,
                containerStatuses=waiting(
                    "CrashLoopBackOff",
                    f"back-off {delay} restarting failed container=server pod=sessions-s{shard}-0_valkey({uid})",
                    lastState={"terminated": {"exitCode": 1, "reason": "Error", "message": "Bad directive"}},
                ),
            ),
            workload(shard),
        )
        for shard, delay, uid in ((0, "10s", "a1"), (1, "1m20s", "b2"))
    ]
    (line,) = describe_pod_problems(states)
    assert line.startswith("sessions-s0-0, sessions-s1-0: CrashLoopBackOff (back-off 10s ")
    assert suggest_fixes(states) == ["check the log: `kubectl -n valkey logs sessions-s0-0 -c server --previous`"]


def out_of_memory(**more: Any) -> dict[str, Any]:
    at = datetime.datetime.now(tz=datetime.UTC) - datetime.timedelta(minutes=5)
    ended = {"exitCode": 137, "reason": "OOMKilled", "finishedAt": at.strftime("%Y-%m-%dT%H:%M:%SZ")}
    return {"name": "server", "restartCount": 7, "lastState": {"terminated": ended}, **more}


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
    terminating = pod(0)
    soon = datetime.datetime.now(tz=datetime.UTC) + datetime.timedelta(seconds=30)
    terminating["metadata"]["deletionTimestamp"] = soon.strftime("%Y-%m-%dT%H:%M:%SZ")
    states = [pod_state_of(Member(0, 0), terminating, workload(0))]
    assert suggest_fixes(states) == []
    (fix,) = suggest_fixes([*states, pod_state_of(Member(0, 1), {**_terminating(), "status": {}}, workload(0))])
    assert "`kubectl -n valkey describe pod sessions-s0-0`" in fix


def test_manually_scaled_down_statefulset_is_reported(discovery: MemberDiscovery, fake: FakeApi) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0, replicas=1))
    fake.put(f"{SETS}/sessions-s1", workload(1))
    for shard, ordinal in ((0, 0), (1, 0), (1, 1)):
        put(fake, pod(shard, ordinal))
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
        ({INSTANCE_LABEL: None}, "app.kubernetes.io/instance=sessions"),
        ({NAME_LABEL: "redis"}, "app.kubernetes.io/name=valkey"),
        ({SHARD_LABEL: "0"}, "valkeyctl/shard=1"),
        ({INSTANCE_LABEL: None, SHARD_LABEL: None}, "app.kubernetes.io/instance=sessions valkeyctl/shard=1"),
    ],
)
def test_missing_selector_label_suggests_kubectl_label(
    discovery: MemberDiscovery, fake: FakeApi, changed: dict[str, str | None], missing: str
) -> None:
    fake.put(f"{SETS}/sessions-s1", workload(1))
    put(fake, pod(1, 0), without_owner(pod(1, 1), changed))
    states = read_pod_states(discovery, MEMBERS[2:])
    assert describe_pod_problems(states) == [
        f"sessions-s1-1: NotSelected (the Pod lacks its StatefulSet's selector labels {missing})"
    ]
    (fix,) = suggest_fixes(states)
    assert f"`kubectl -n valkey label --overwrite pod sessions-s1-1 {missing}`" in fix


def test_orphaned_pods_are_not_reported_as_deleted(discovery: MemberDiscovery, fake: FakeApi) -> None:
    """After `kubectl delete statefulset --cascade=orphan`, the Pods keep running with their data."""
    put(fake, without_owner(pod(1, 0), {}), without_owner(pod(1, 1), {}))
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


def _created_manually() -> dict[str, Any]:
    manifest = without_owner(pod(0, 1))
    del manifest["metadata"]["generateName"]
    return manifest


def _terminating_orphan() -> dict[str, Any]:
    manifest = without_owner(pod(0, 1))
    manifest["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    return manifest


@pytest.mark.parametrize("manifest", [without_owner(pod(0, 1), {}), _created_manually(), _terminating_orphan()])
def test_no_label_fix_if_relabeling_would_not_help(
    discovery: MemberDiscovery, fake: FakeApi, manifest: dict[str, Any]
) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0))
    put(fake, manifest)
    (state,) = read_pod_states(discovery, [Member(0, 1)])
    assert (state.phase, state.reason) == ("Absent", "")


def test_forbidden_pod_is_reported_as_absent(discovery: MemberDiscovery, fake: FakeApi) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0))
    put(fake, without_owner(pod(0, 1)))
    fake.fault = lambda _method, path: 403 if path.endswith("/sessions-s0-1") else None
    (state,) = read_pod_states(discovery, [Member(0, 1)])
    assert (state.phase, state.reason) == ("Absent", "")


@pytest.mark.parametrize(
    "reason",
    ["Pod's node affinity/selector", "pod anti-affinity rules", "pod topology spread constraints"],
)
def test_unsatisfied_scheduling_rule_suggests_scheduling_key(reason: str) -> None:
    message = f"0/3 nodes are available: 3 node(s) didn't match {reason}."
    (fix,) = suggest_fixes([pod_state(0, reason="PodUnschedulable", message=message)])
    assert "`scheduling`" in fix


def test_absent_pod_is_not_reported_as_unschedulable(discovery: MemberDiscovery, fake: FakeApi) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0))
    put(fake, pod(0))
    scheduled = {c.type: c for c in pod_conditions(read_pod_states(discovery, MEMBERS[:2]))}["PodsScheduled"]
    assert (scheduled.reason, scheduled.message) == ("PodAbsent", "sessions-s0-1")


def node(name: str, ready: str, message: str = "") -> dict[str, Any]:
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
