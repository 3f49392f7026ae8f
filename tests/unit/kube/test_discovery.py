"""Which Pods are the instance's, and what Kubernetes says is wrong with them."""

import datetime
from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, unschedulable, waiting, without_owner, workload
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.view import Status
from valkeyctl.kube.client import Api
from valkeyctl.kube.discovery import MemberDiscovery
from valkeyctl.kube.errors import ApiBusyError
from valkeyctl.kube.labels import INSTANCE_LABEL, NAME_LABEL, SHARD_LABEL, STILL_SERVING_ANNOTATION, bus_port
from valkeyctl.kube.pod_diagnosis import describe_pod_problems, pod_conditions, pod_remarks, suggest_fixes
from valkeyctl.kube.pods import PodState, mark_lost_nodes, mark_orphans, pod_state_of, read_pod_states

MEMBERS = [Member(shard, ordinal) for shard in range(2) for ordinal in range(2)]


@pytest.fixture
def directory(api: Api) -> MemberDiscovery:
    return MemberDiscovery(api, "valkey", "sessions")


def put(fake: FakeApi, *made: dict[str, Any]) -> None:
    for one in made:
        fake.put(f"{PODS}/{one['metadata']['name']}", one)


def test_running_pods_are_found_with_address_and_announced_name(directory: MemberDiscovery, fake: FakeApi) -> None:
    put(fake, pod(0), pod(1, 1))
    found = directory()
    assert {str(member): endpoint.address for member, endpoint in found.items()} == {
        "s0-0": "10.0.0.1",
        "s1-1": "10.0.1.2",
    }
    first = found[Member(0, 0)]
    assert (first.pod, first.host) == ("sessions-s0-0", "sessions-s0-0.sessions-headless.valkey.svc")
    assert (first.port, first.bus_port) == (6379, bus_port("sessions", "valkey"))


def test_each_call_asks_again(directory: MemberDiscovery, fake: FakeApi) -> None:
    put(fake, pod(0))
    assert len(directory()) == 1
    put(fake, pod(0, podIP="10.9.9.9"), pod(0, 1))
    found = directory()
    assert found[Member(0, 0)].address == "10.9.9.9"
    assert len(found) == 2


def _terminating() -> dict[str, Any]:
    made = pod(0)
    made["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    return made


def _orphan() -> dict[str, Any]:
    made = pod(0)
    made["metadata"]["ownerReferences"] = []
    return made


def _of_another_set() -> dict[str, Any]:
    made = pod(0)
    made["metadata"]["ownerReferences"][0]["name"] = "other-s0"
    return made


def _another_name() -> dict[str, Any]:
    made = pod(0)
    made["metadata"]["name"] = "sessions-s0-0-debug"
    return made


NOT_THERE: dict[str, dict[str, Any]] = {
    "terminating": _terminating(),
    "without address": pod(0, podIP=None),
    "not started": pod(0, containerStatuses=waiting("ContainerCreating")),
    "sidecar only": pod(0, containerStatuses=[{"name": "exporter", "state": {"running": {}}}]),
    "an orphan with our labels": _orphan(),
    "of another's StatefulSet with our labels": _of_another_set(),
    "of another name": _another_name(),
}


@pytest.mark.parametrize("case", NOT_THERE)
def test_what_is_no_endpoint(directory: MemberDiscovery, fake: FakeApi, case: str) -> None:
    put(fake, NOT_THERE[case])
    assert directory() == {}


@pytest.mark.parametrize(("marked", "left_s", "found"), [("yes", 60, 1), (None, 60, 0), ("yes", -1, 0)])
def test_a_pod_that_is_to_go_counts_while_its_server_serves_on(
    directory: MemberDiscovery,
    fake: FakeApi,
    marked: str | None,
    left_s: int,
    found: int,
) -> None:
    made = pod(0)
    gone_by = datetime.datetime.now(tz=datetime.UTC) + datetime.timedelta(seconds=left_s)
    made["metadata"]["annotations"] = {STILL_SERVING_ANNOTATION: marked} if marked else {}
    made["metadata"]["deletionTimestamp"] = f"{gone_by:%Y-%m-%dT%H:%M:%SZ}"
    put(fake, made)
    assert [endpoint.terminating for endpoint in directory().values()] == [True] * found


def test_an_api_that_does_not_answer_is_never_an_empty_directory(directory: MemberDiscovery, fake: FakeApi) -> None:
    put(fake, pod(0))
    fake.fault = lambda _method, _path: 503
    with pytest.raises(ApiBusyError):
        directory()


KILLED = {"exitCode": 137, "reason": "OOMKilled"}
LOG = """\
1:C 23 Dec 2026 13:50:32.101 # WARNING Memory overcommit must be enabled! Without it, a background save or replication \
may fail under low memory condition. To fix this issue add 'vm.overcommit_memory = 1' to /etc/sysctl.conf and then \
reboot or run the command 'sysctl vm.overcommit_memory=1' for this to take effect.
1:C 23 Dec 2026 13:50:32.101 * oO0OoO0OoO0Oo Valkey is starting oO0OoO0OoO0Oo
1:C 23 Dec 2026 13:50:32.101 * Configuration loaded
1:M 23 Dec 2026 13:50:32.102 # Failed to configure LOCALE for invalid locale name.
"""
FACTS: dict[str, tuple[dict[str, Any], str, str, bool]] = {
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
    "crashing, after all that a start says": (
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
    "killed for memory": (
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


@pytest.mark.parametrize("case", FACTS)
def test_what_is_wrong_with_a_pod(case: str) -> None:
    made, reason, message, stuck = FACTS[case]
    facts = pod_state_of(Member(0, 0), made, workload(0))
    assert (facts.reason, facts.message, facts.stuck) == (reason, message, stuck)


def test_an_outdated_pod_is_one_of_another_revision() -> None:
    assert pod_state_of(Member(0, 0), pod(0, revision="r0"), workload(0, revision="r1")).outdated
    assert not pod_state_of(Member(0, 0), pod(0, revision="r1"), workload(0, revision="r1")).outdated
    assert not pod_state_of(Member(0, 0), pod(0, revision="r0"), None).outdated


def test_pods_that_cannot_be_created_tell_why(directory: MemberDiscovery, fake: FakeApi) -> None:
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
    facts = {str(fact.member): fact for fact in read_pod_states(directory, MEMBERS)}
    assert facts["s0-0"].reason == ""
    assert (facts["s0-1"].reason, facts["s0-1"].message) == ("FailedCreate", "exceeded quota: few")
    assert facts["s0-1"].stuck
    assert facts["s1-0"].reason == "NoStatefulSet"
    assert "restart empty, which requires `allowDataLoss: true`" in suggest_fixes([facts["s1-0"]])[1]
    assert describe_pod_problems(list(facts.values())) == [
        "sessions-s0-1: FailedCreate (exceeded quota: few)",
        "sessions-s1-0, sessions-s1-1: NoStatefulSet (StatefulSet sessions-s1 does not exist)",
    ]


def fact(ordinal: int, **kwargs: Any) -> PodState:
    return PodState(Member(0, ordinal), f"sessions-s0-{ordinal}", "Running", **kwargs)


def test_conditions_of_healthy_pods() -> None:
    conditions = {c.type: c for c in pod_conditions([fact(0, scheduled=True, started=True, ready=True)])}
    assert conditions["PodsScheduled"].status is Status.TRUE
    assert conditions["PodsStarted"].status is Status.TRUE
    assert conditions["PodsOutdated"].status is Status.FALSE


def test_conditions_name_the_pods_and_the_reason() -> None:
    facts = [
        fact(0, reason="PodUnschedulable", message="Insufficient cpu"),
        fact(1, scheduled=True, reason="ImagePullBackOff", message="no such image"),
        fact(2, scheduled=True, started=True, outdated=True),
    ]
    conditions = {c.type: c for c in pod_conditions(facts)}
    scheduled, started, outdated = (conditions[t] for t in ("PodsScheduled", "PodsStarted", "PodsOutdated"))
    assert (scheduled.status, scheduled.reason) == (Status.FALSE, "PodUnschedulable")
    assert scheduled.message == "sessions-s0-0: PodUnschedulable (Insufficient cpu)"
    assert (started.status, started.reason) == (Status.FALSE, "ImagePullBackOff")
    assert "sessions-s0-1" in started.message
    assert (outdated.status, outdated.reason) == (Status.TRUE, "RevisionBehind")
    assert "sessions-s0-2" in outdated.message


# --- equal causes, and what to do about them -------------------------------------------------------------------------

REGISTRY = (
    'rpc error: code = NotFound desc = failed to pull and unpack image "docker.io/valkey/valkey:9.9.9": failed to '
    'resolve reference "docker.io/valkey/valkey:9.9.9": docker.io/valkey/valkey:9.9.9: not found'
)


def bad_image(shard: int, ordinal: int, reason: str, message: str, container: str = "server") -> PodState:
    made = pod(shard, ordinal, containerStatuses=[{**waiting(reason, message)[0], "name": container}])
    made["spec"] |= {"containers": [{"name": container, "image": "valkey/valkey:9.9.9"}]}
    return pod_state_of(Member(shard, ordinal), made, workload(shard))


def test_pods_that_share_a_cause_share_a_line_and_a_remedy() -> None:
    facts = [bad_image(shard, 0, "ErrImagePull", REGISTRY) for shard in range(3)]
    facts += [bad_image(n, 1, "ImagePullBackOff", 'Back-off pulling image "valkey/valkey:9.9.9"') for n in range(6)]
    (line,) = describe_pod_problems(facts)
    assert line == (
        "sessions-s0-0, sessions-s1-0, sessions-s2-0, sessions-s0-1, sessions-s1-1, sessions-s2-1 and 3 more: "
        f"ErrImagePull ({REGISTRY})"
    )
    (todo,) = suggest_fixes(facts)
    assert todo.startswith("check `image`: valkey/valkey:9.9.9 ")
    started = {c.type: c for c in pod_conditions(facts)}["PodsStarted"]
    assert (started.reason, started.message) == ("ErrImagePull", line)


def test_the_agents_image_is_another_setting() -> None:
    assert suggest_fixes([bad_image(0, 0, "ErrImagePull", "x", container="agent")])[0].startswith(
        "check `agent.image`: "
    )


@pytest.mark.parametrize(
    ("message", "volumes", "room"),
    [
        ("0/3 nodes are available: 3 Insufficient cpu.", False, True),
        ("0/3 nodes are available: pod has unbound immediate PersistentVolumeClaims.", True, False),
        ("0/3 nodes are available: 3 node(s) didn't find available persistent volumes to bind.", True, False),
        ("0/3 nodes are available: 1 Insufficient cpu, 2 node(s) did not have enough free storage.", True, True),
    ],
)
def test_a_pod_without_a_volume_takes_another_storage_class_or_size(message: str, volumes: bool, room: bool) -> None:  # noqa: FBT001
    told = "; ".join(suggest_fixes([fact(0, reason="PodUnschedulable", message=message)]))
    assert ("`persistence.storageClassName`" in told and "`persistence.size`" in told) is volumes
    assert ("add node capacity" in told) is room


@pytest.mark.parametrize(
    ("message", "room"),
    [
        ("0/3 nodes are available: 1 node(s) were unschedulable, 2 node(s) had volume node affinity conflict.", False),
        ("0/3 nodes are available: 3 node(s) didn't match PersistentVolume's node affinity.", False),
        ("0/3 nodes are available: 3 node(s) had no available volume zone.", False),
        ("0/3 nodes are available: 1 Insufficient memory, 2 node(s) had volume node affinity conflict.", True),
    ],
)
def test_a_pod_whose_volume_is_elsewhere_takes_a_node_there(message: str, *, room: bool) -> None:
    told = "; ".join(suggest_fixes([fact(0, reason="PodUnschedulable", message=message)]))
    assert "a node that can mount the volume" in told
    assert "storageClassName" not in told
    assert ("add node capacity" in told) is room


def test_crashes_are_one_cause_whatever_the_pods_are_called() -> None:
    facts = [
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
    (line,) = describe_pod_problems(facts)
    assert line.startswith("sessions-s0-0, sessions-s1-0: CrashLoopBackOff (back-off 10s ")
    assert suggest_fixes(facts) == ["check the log: `kubectl -n valkey logs sessions-s0-0 -c server --previous`"]


def out_of_memory(**more: Any) -> dict[str, Any]:
    at = datetime.datetime.now(tz=datetime.UTC) - datetime.timedelta(minutes=5)
    ended = {"exitCode": 137, "reason": "OOMKilled", "finishedAt": at.strftime("%Y-%m-%dT%H:%M:%SZ")}
    return {"name": "server", "restartCount": 7, "lastState": {"terminated": ended}, **more}


def test_one_that_is_killed_for_want_of_memory_takes_more_and_no_look_at_its_log() -> None:
    status = out_of_memory(state={"waiting": {"reason": "CrashLoopBackOff", "message": "back-off 40s"}})
    fact = pod_state_of(Member(0, 0), pod(0, containerStatuses=[status]), workload(0))
    (todo,) = suggest_fixes([fact])
    assert todo.startswith("raise the memory limit in `resources.limits`")


def test_one_that_was_killed_for_want_of_memory_is_told_while_it_runs_again() -> None:
    status = out_of_memory(state={"running": {}})
    fact = pod_state_of(Member(0, 0), pod(0, containerStatuses=[status]), workload(0))
    assert (fact.reason, fact.stuck) == ("", False), "nothing keeps it from running now"
    (told,) = pod_remarks(fact)
    assert told.startswith("OOMKilled at 20")
    assert told.endswith("Z, 7 restarts")
    assert suggest_fixes([fact])[0].startswith("raise the memory limit")
    status["lastState"]["terminated"]["finishedAt"] = "2026-01-01T00:00:00Z"
    assert pod_remarks(pod_state_of(Member(0, 0), pod(0, containerStatuses=[status]), workload(0))) == []


def test_a_pod_that_does_not_end_is_a_matter_for_a_person_once_its_time_is_over() -> None:
    going = pod(0)
    soon = datetime.datetime.now(tz=datetime.UTC) + datetime.timedelta(seconds=30)
    going["metadata"]["deletionTimestamp"] = soon.strftime("%Y-%m-%dT%H:%M:%SZ")
    facts = [pod_state_of(Member(0, 0), going, workload(0))]
    assert suggest_fixes(facts) == []
    (todo,) = suggest_fixes([*facts, pod_state_of(Member(0, 1), {**_terminating(), "status": {}}, workload(0))])
    assert "`kubectl -n valkey describe pod sessions-s0-0`" in todo


def test_a_quota_is_raised_or_kept_to() -> None:
    (todo,) = suggest_fixes([fact(0, reason="FailedCreate", message="exceeded quota: few", namespace="valkey")])
    assert "`kubectl -n valkey describe quota`" in todo


def test_different_causes_are_told_apart() -> None:
    facts = [bad_image(0, 0, "ErrImagePull", "x"), bad_image(0, 1, "CreateContainerConfigError", 'no secret "y"')]
    assert len(describe_pod_problems(facts)) == len(suggest_fixes(facts)) == 2


def test_a_long_text_ends_with_a_whole_word() -> None:
    (line,) = describe_pod_problems([bad_image(0, 0, "ErrImagePull", " ".join(["registry"] * 60))])
    assert line.endswith("registry registry …)")
    assert len(line) < 360


def test_a_shard_that_was_scaled_down_by_hand_says_so(directory: MemberDiscovery, fake: FakeApi) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0, replicas=1))
    fake.put(f"{SETS}/sessions-s1", workload(1))
    for shard, ordinal in ((0, 0), (1, 0), (1, 1)):
        put(fake, pod(shard, ordinal))
    facts = read_pod_states(directory, MEMBERS)
    assert describe_pod_problems(facts) == [
        "sessions-s0-1: ScaledDown (StatefulSet sessions-s0 is scaled to 1 Pod instead of 2)"
    ]
    assert suggest_fixes(facts) == ["run `pulumi up --refresh` to restore the StatefulSet"]
    scheduled = {c.type: c for c in pod_conditions(facts)}["PodsScheduled"]
    assert scheduled.reason == "ScaledDown"
    # An `up` has had its turn to scale it: waiting won't help.
    assert [one.stuck for one in facts] == [one.reason == "ScaledDown" for one in facts]


@pytest.mark.parametrize(
    ("changed", "lacks"),
    [
        ({INSTANCE_LABEL: None}, "app.kubernetes.io/instance=sessions"),
        ({NAME_LABEL: "redis"}, "app.kubernetes.io/name=valkey"),
        ({SHARD_LABEL: "0"}, "valkeyctl/shard=1"),
        ({INSTANCE_LABEL: None, SHARD_LABEL: None}, "app.kubernetes.io/instance=sessions valkeyctl/shard=1"),
    ],
)
def test_a_pod_that_lost_a_label_is_told_with_the_command_that_puts_it_back(
    directory: MemberDiscovery, fake: FakeApi, changed: dict[str, str | None], lacks: str
) -> None:
    fake.put(f"{SETS}/sessions-s1", workload(1))
    put(fake, pod(1, 0), without_owner(pod(1, 1), changed))
    facts = read_pod_states(directory, MEMBERS[2:])
    assert describe_pod_problems(facts) == [
        f"sessions-s1-1: NotSelected (the Pod lacks its StatefulSet's selector labels {lacks})"
    ]
    (todo,) = suggest_fixes(facts)
    assert f"`kubectl -n valkey label --overwrite pod sessions-s1-1 {lacks}`" in todo


def test_pods_that_lost_the_same_label_take_one_command(directory: MemberDiscovery, fake: FakeApi) -> None:
    for shard in range(2):
        fake.put(f"{SETS}/sessions-s{shard}", workload(shard))
        put(fake, pod(shard, 0), without_owner(pod(shard, 1)))
    (todo,) = suggest_fixes(read_pod_states(directory, MEMBERS))
    assert "pod sessions-s0-1 sessions-s1-1 app.kubernetes.io/instance=sessions`" in todo


def test_pods_whose_statefulset_was_deleted_around_them_are_not_told_to_be_gone(
    directory: MemberDiscovery, fake: FakeApi
) -> None:
    """`kubectl delete statefulset --cascade=orphan`: they run on, with their data."""
    put(fake, without_owner(pod(1, 0), {}), without_owner(pod(1, 1), {}))
    facts = mark_orphans(directory.api, "valkey", "sessions", read_pod_states(directory, MEMBERS[2:]))
    why = "StatefulSet sessions-s1 does not exist; the Pod is orphaned and is not queried"
    assert describe_pod_problems(facts) == [f"sessions-s1-0, sessions-s1-1: NoStatefulSet ({why})"]
    assert suggest_fixes(facts) == [
        "run `pulumi up --refresh` to restore the StatefulSet",
        "do not delete the orphaned Pods: the StatefulSet adopts them with their data",
    ]
    fake.remove(f"{PODS}/sessions-s1-1")
    facts = mark_orphans(directory.api, "valkey", "sessions", read_pod_states(directory, MEMBERS[2:]))
    assert "Pods without volumes restart empty" in suggest_fixes(facts)[-1]


def _made_by_hand() -> dict[str, Any]:
    made = without_owner(pod(0, 1))
    del made["metadata"]["generateName"]
    return made


def _on_its_way_out() -> dict[str, Any]:
    made = without_owner(pod(0, 1))
    made["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    return made


@pytest.mark.parametrize("made", [without_owner(pod(0, 1), {}), _made_by_hand(), _on_its_way_out()])
def test_no_label_is_missed_where_it_would_help_nothing(
    directory: MemberDiscovery, fake: FakeApi, made: dict[str, Any]
) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0))
    put(fake, made)
    (fact,) = read_pod_states(directory, [Member(0, 1)])
    assert (fact.phase, fact.reason) == ("Absent", "")


def test_who_may_not_read_a_pod_by_its_name_is_told_that_it_is_absent(
    directory: MemberDiscovery, fake: FakeApi
) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0))
    put(fake, without_owner(pod(0, 1)))
    fake.fault = lambda _method, path: 403 if path.endswith("/sessions-s0-1") else None
    (fact,) = read_pod_states(directory, [Member(0, 1)])
    assert (fact.phase, fact.reason) == ("Absent", "")


def test_a_pod_that_is_not_there_was_refused_by_no_scheduler(directory: MemberDiscovery, fake: FakeApi) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0))
    put(fake, pod(0))
    scheduled = {c.type: c for c in pod_conditions(read_pod_states(directory, MEMBERS[:2]))}["PodsScheduled"]
    assert (scheduled.reason, scheduled.message) == ("PodAbsent", "sessions-s0-1")


def node(name: str, ready: str, message: str = "") -> dict[str, Any]:
    condition = {"type": "Ready", "status": ready, "message": message, "lastTransitionTime": "2026-01-01T00:00:00Z"}
    return {"metadata": {"name": name}, "status": {"conditions": [condition]}}


def test_a_lost_node_is_the_cause_whatever_its_pods_still_say() -> None:
    healthy, gone = pod(0), pod(1)
    gone["metadata"]["deletionTimestamp"] = "2026-01-01T00:05:00Z"
    facts = [pod_state_of(Member(0, 0), healthy, workload(0)), pod_state_of(Member(1, 0), gone, workload(1))]
    told = mark_lost_nodes(facts, [node("node1", "True"), node("node2", "Unknown", "Kubelet stopped posting status.")])
    why = "node node2 is NotReady since 2026-01-01T00:00:00Z: Kubelet stopped posting status"
    assert describe_pod_problems(told) == [f"sessions-s1-0: NodeNotReady ({why})"]
    assert "node node2" in suggest_fixes(told)[0]
    started = {c.type: c for c in pod_conditions(told)}["PodsStarted"]
    assert (started.status, started.reason) == (Status.FALSE, "NodeNotReady")


def test_a_lost_node_shows_in_its_pods_too_for_those_who_may_not_read_nodes() -> None:
    # The kubelet is silent: Kubernetes takes `Ready` from the Pod and leaves all else as it was.
    conditions = [{"type": "ContainersReady", "status": "True"}, {"type": "Ready", "status": "False"}]
    made = pod(1, conditions=conditions)
    facts = pod_state_of(Member(1, 0), made, workload(1))
    assert (facts.reason, facts.message) == ("NodeNotReady", "node node2 is unreachable")
    made["spec"]["readinessGates"] = [{"conditionType": "a/gate"}]
    assert pod_state_of(Member(1, 0), made, workload(1)).reason == ""
    loading = [{"type": "ContainersReady", "status": "False"}, {"type": "Ready", "status": "False"}]
    assert pod_state_of(Member(1, 0), pod(1, conditions=loading), workload(1)).reason == ""
