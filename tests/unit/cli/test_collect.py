"""`python -m valkeyctl status`: what it finds and shows, on an API server in this process."""

import datetime
import json
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from tests.unit.agent.servers import Scripted
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, unschedulable, waiting, workload
from valkeyctl.cli.collect import Overview, find_instances, unhealthy_conditions
from valkeyctl.cli.main import _condition_lines, _detail_lines, app, exit_code_of
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Blocked, Done, PlanLine, Steps, lines_of
from valkeyctl.dataplane.steps import Wait
from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_state import DesiredState
from valkeyctl.kube.errors import ApiForbiddenError
from valkeyctl.kube.status import FailureDetails, InstanceStatus, write_status

OWNER = "acme/valkey/prod/sessions"


def run(fake: FakeApi, tmp_path: Path, *arguments: str) -> Result:
    path = tmp_path / "kubeconfig"
    path.write_text(fake.kubeconfig)
    return CliRunner().invoke(app, ["status", "--kubeconfig", str(path), *arguments], env={"COLUMNS": "200"})


def known(api: Api, fake: FakeApi) -> None:
    """Two shards that nobody can dial, one Pod of which fits nowhere."""
    status = InstanceStatus(
        "Failed",
        formed=True,
        failure="it did not work",
        failed_process="up of x",
        desired=DesiredState(shards=2, replicas=1, port=1),
    )
    write_status(api, "valkey", "sessions", OWNER, status)
    for shard in range(2):
        fake.put(f"{SETS}/sessions-s{shard}", workload(shard))
        fake.put(f"{PODS}/sessions-s{shard}-0", pod(shard, podIP="127.0.0.1"))
    fake.put(f"{PODS}/sessions-s0-1", unschedulable(0, 1, "Insufficient cpu"))
    zone = {"metadata": {"labels": {"topology.kubernetes.io/zone": "north"}}}
    fake.put("/api/v1/nodes/node1", zone)


def test_instances_are_found_by_status_and_by_statefulsets(api: Api, fake: FakeApi) -> None:
    known(api, fake)
    other = workload(0)
    other["metadata"] = {"name": "cache-s0", "labels": {**other["metadata"]["labels"]}}
    other["metadata"]["labels"]["app.kubernetes.io/instance"] = "cache"
    fake.put(f"{SETS}/cache-s0", other)
    found = find_instances(api, "valkey", None)
    assert [(one.instance, one.desired.shards, one.desired.replicas) for one in found] == [
        ("cache", 1, 1),
        ("sessions", 2, 1),
    ]
    assert found[0].status is None
    assert [one.instance for one in find_instances(api, "valkey", "cache")] == ["cache"]


def test_servers_are_signed_in_at_with_the_secret_that_their_pods_mount(api: Api, fake: FakeApi) -> None:
    """Whatever the status says, which agents may write, or where somebody has deleted it."""
    made = workload(0)
    secret = {"secretName": "mine", "items": [{"key": "word", "path": "password"}]}
    made["spec"]["template"]["spec"] = {"volumes": [{"name": "config"}, {"name": "secret", "secret": secret}]}
    fake.put(f"{SETS}/sessions-s0", made)
    mounted = {"user": None, "secretName": "mine", "key": "word"}
    assert [one.desired.credentials for one in find_instances(api, "valkey", None)] == [mounted]
    declared = DesiredState(
        shards=1, replicas=1, credentials={"user": None, "secretName": "payments", "key": "password"}
    )
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", desired=declared))
    assert [one.desired.credentials for one in find_instances(api, "valkey", None)] == [mounted]


def test_it_shows_members_what_is_wrong_and_what_to_do(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    known(api, fake)
    done = run(fake, tmp_path, "-n", "valkey", "--transport", "direct")
    assert done.exit_code == 0, done.output
    assert "valkey/sessions  Unreachable" in done.output
    for text in (
        "sessions-s0-0",
        "north",
        "sessions-s0-1: PodUnschedulable (Insufficient cpu)",
        "absent",
        "the last `pulumi up` failed: it did not work",
    ):
        assert text in done.output, done.output


def test_pods_that_are_yet_to_be_rolled_are_something_that_up_would_do(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    write_status(
        api,
        "valkey",
        "sessions",
        OWNER,
        InstanceStatus("Ready", formed=True, desired=DesiredState(shards=1, replicas=1)),
    )
    fake.put(f"{SETS}/sessions-s0", workload(0, revision="r1"))
    for ordinal, revision in enumerate(("r0", "r1")):
        fake.put(f"{PODS}/sessions-s0-{ordinal}", pod(0, ordinal, revision=revision, podIP="127.0.0.1"))
    told = run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output
    todo = told.partition("`pulumi up` would:")[2]
    assert "replace outdated Pods: sessions-s0-0\n" in todo


@pytest.mark.parametrize(("silent_s", "works"), [(1, True), (3600, False)])
def test_an_up_that_was_killed_elsewhere_is_not_waited_for(
    api: Api,
    fake: FakeApi,
    tmp_path: Path,
    silent_s: int,
    works: bool,  # noqa: FBT001
) -> None:
    """It stands in the Lease until somebody else wants that. What is to be done stays hidden as long as one works."""
    known(api, fake)
    renewed = datetime.datetime.now(tz=datetime.UTC) - datetime.timedelta(seconds=silent_s)
    at = renewed.strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    spec = {"holderIdentity": "ci@runner pid 7, up of x [a]", "leaseDurationSeconds": 10, "renewTime": at}
    fake.put("/apis/coordination.k8s.io/v1/namespaces/valkey/leases/sessions", {"spec": spec})
    told = run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output
    assert ("reconcile in progress by ci@runner pid 7" in told) is works
    assert ("`pulumi up` would:" in told) is not works


def test_the_failure_is_the_one_whose_it_was(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    for whose, by_agent, said in (
        ("any text", False, "the last `pulumi up` failed: no"),
        ("up north", True, "up north could not repair the instance: no"),
    ):
        details = FailureDetails(by_agent=by_agent)
        status = InstanceStatus(
            "Failed",
            failure="no",
            failed_process=whose,
            failure_details=details,
            desired=DesiredState(shards=1, replicas=0, port=1),
        )
        write_status(api, "valkey", "sessions", OWNER, status)
        assert said in run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output


def test_a_bad_image_is_told_once_with_its_remedy(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    text = "failed to resolve reference docker.io/valkey/valkey:9.9.9: not found"
    problem = f"sessions-s0-0, sessions-s0-1, sessions-s1-0, sessions-s1-1: ErrImagePull ({text})"
    details = FailureDetails(pod_problems=(problem,), summary="any text")
    status = InstanceStatus(
        "Failed",
        failure=f"{problem}, so any text",
        failure_details=details,
        desired=DesiredState(shards=2, replicas=1, port=1),
    )
    write_status(api, "valkey", "sessions", OWNER, status)
    for shard in range(2):
        fake.put(f"{SETS}/sessions-s{shard}", workload(shard))
        for ordinal in range(2):
            made = pod(shard, ordinal, podIP=None, containerStatuses=waiting("ErrImagePull", text))
            made["spec"]["containers"] = [{"name": "server", "image": "valkey/valkey:9.9.9"}]
            fake.put(f"{PODS}/sessions-s{shard}-{ordinal}", made)
    done = run(fake, tmp_path, "-n", "valkey", "--transport", "direct")
    assert done.output.count(text) == 1, done.output
    assert "sessions-s0-0, sessions-s0-1, sessions-s1-0, sessions-s1-1: ErrImagePull" in done.output
    assert "suggested fixes:" in done.output
    assert "check `image`: valkey/valkey:9.9.9" in done.output
    # Nothing comes of waiting: that is no advice.
    assert "`pulumi up` would:" not in done.output


@pytest.mark.parametrize("now", ["well", "worse", "otherwise"])
def test_what_was_wrong_with_pods_stays_a_sentence_of_the_failure(
    api: Api, fake: FakeApi, tmp_path: Path, now: str
) -> None:
    """It is left out only where the conditions say the same: all of it, and nothing else of the text."""
    failure = "the engine has ended. Pods: sessions-s0-0: CrashLoopBackOff; sessions-s0-1: Terminating. Run it again."
    problems = ("sessions-s0-0: CrashLoopBackOff", "sessions-s0-1: Terminating")
    details = FailureDetails(pod_problems=problems, summary="the engine has ended. Run it again.")
    status = InstanceStatus(
        "Failed",
        formed=True,
        failure=failure,
        failure_details=details,
        desired=DesiredState(shards=1, replicas=1, port=1),
    )
    write_status(api, "valkey", "sessions", OWNER, status)
    fake.put(f"{SETS}/sessions-s0", workload(0))
    crashes = {} if now == "well" else {"containerStatuses": waiting("CrashLoopBackOff")}
    fake.put(f"{PODS}/sessions-s0-0", pod(0, podIP="127.0.0.1", **crashes))
    second = pod(0, 1, podIP="127.0.0.1")
    if now == "worse":
        second["metadata"]["deletionTimestamp"] = "2026-11-30T12:00:00Z"
    fake.put(f"{PODS}/sessions-s0-1", second)
    told = run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output
    whole = "the engine has ended. Run it again." if now == "worse" else failure
    assert f"the last `pulumi up` failed: {whole}\n" in told, told


def test_a_shard_that_leaves_is_shown_until_it_is_gone(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    known(api, fake)
    fake.put(f"{SETS}/sessions-s2", workload(2, replicas=1))
    fake.put(f"{PODS}/sessions-s2-0", pod(2, podIP="127.0.0.1"))
    told = run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output
    (line,) = (line for line in told.splitlines() if line.strip().startswith("sessions-s2-0 "))
    assert "no longer in the spec" in line


@pytest.mark.parametrize("architecture", ["cluster", "replica"])
def test_a_server_that_is_busy_for_seconds_is_waited_for(
    api: Api, fake: FakeApi, tmp_path: Path, architecture: str
) -> None:
    def late(_: bytes) -> bytes:
        time.sleep(2.5)
        return b"-LOADING Valkey is loading the dataset in memory\r\n"

    server = Scripted(late)
    try:
        declared = DesiredState(shards=1, replicas=0, port=server.port, architecture=architecture)
        write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", formed=True, desired=declared))
        fake.put(f"{SETS}/sessions-s0", workload(0, replicas=1))
        fake.put(f"{PODS}/sessions-s0-0", pod(0, podIP="127.0.0.1"))
        told = run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output
    finally:
        server.close()
    assert "still loading its dataset" in told, told


@pytest.mark.parametrize("architecture", ["cluster", "replica"])
def test_a_server_that_is_not_running_is_told_with_where_to_see_why(
    api: Api, fake: FakeApi, tmp_path: Path, architecture: str
) -> None:
    declared = DesiredState(shards=1, replicas=1, port=1, architecture=architecture)
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", formed=True, desired=declared))
    fake.put(f"{SETS}/sessions-s0", workload(0))
    for ordinal in range(2):
        fake.put(f"{PODS}/sessions-s0-{ordinal}", pod(0, ordinal, podIP="127.0.0.1"))
    told = run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output
    why = "connection refused: the server is not running or not listening yet"
    (line,) = (line for line in told.splitlines() if line.startswith("sessions-s0-1 "))
    assert line.endswith(f"  {why}"), "the table has the Pod's name already"
    assert f"MembersPresent is False (NotListening): sessions-s0-0 (127.0.0.1:1): {why}; " in told
    assert "check the log: `kubectl -n valkey logs sessions-s0-0 -c server`\n" in told
    assert "check the log: `kubectl -n valkey logs sessions-s0-1 -c server`\n" in told


def test_what_ends_an_up_is_told_as_that() -> None:
    gone = Blocked("shard 1: s1-0 is gone", "Bring it back.")
    stop = PlanLine("fail: shard 1: s1-0 is gone. Bring it back.", blocked=gone)
    assert lines_of(gone) == (stop,)
    wait = Wait(Member(0, 0), "any text", WaitReason.POD_MISSING)
    assert lines_of(Steps[Wait]((), (wait,), gone)) == (
        PlanLine(wait.describe(), wait_reason=WaitReason.POD_MISSING),
        stop,
    )
    assert lines_of(Done()) == ()


def test_what_takes_a_person_is_told_behind_any_number_of_steps() -> None:
    """The condition Ready, which begins with it, isn't told besides."""
    waits = tuple(Wait(Member(shard, 0), "it answers") for shard in range(12))
    todo = lines_of(Steps[Wait]((), waits, Blocked("the data of shard 1 is gone", "Bring it back.")))
    told = [line for line, _ in _detail_lines(Overview("valkey", "sessions", "Failed", todo=todo))]
    assert told[-2:] == ["  fail: the data of shard 1 is gone. Bring it back.", "  … and 4 more"]


def test_a_lost_node_is_named(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    known(api, fake)
    condition = {"type": "Ready", "status": "Unknown", "message": "Kubelet stopped posting node status."}
    fake.put("/api/v1/nodes/node2", {"status": {"conditions": [condition]}})
    done = run(fake, tmp_path, "-n", "valkey", "--transport", "direct")
    assert "sessions-s1-0: NodeNotReady (node node2 is NotReady: Kubelet stopped posting node status)" in done.output
    assert "PodsStarted is False (NodeNotReady)" in done.output
    assert "restore node node2" in done.output


def test_causes_come_before_what_they_bring_about_and_nothing_is_said_twice() -> None:
    unknown = [Condition(kind, Status.UNKNOWN, "MembersMissing", "not known of s0-1") for kind in ("Serving", "Known")]
    conditions = (
        Condition("Ready", Status.FALSE, "Reconciling", "s0-1: wait until it answers"),
        Condition("MembersPresent", Status.FALSE, "NoReply", "s0-1: no answer"),
        *unknown,
        Condition("PodsStarted", Status.FALSE, "NodeNotReady", "node2 is lost"),
    )
    seen = Overview("valkey", "sessions", "Degraded", conditions, todo=(PlanLine("s0-1: wait until it answers"),))
    lines = [
        "PodsStarted is False (NodeNotReady): node2 is lost",
        "MembersPresent is False (NoReply): s0-1: no answer",
        "Serving, Known are Unknown (MembersMissing): not known of s0-1",
    ]
    assert list(_condition_lines(seen)) == lines
    # Why it is blocked stands nowhere else while somebody works on it.
    blocked = Condition("Ready", Status.FALSE, "Blocked", "its data is gone")
    assert "Ready is False (Blocked): its data is gone" in _condition_lines(
        replace(seen, conditions=(blocked,), busy="ann")
    )
    assert list(_condition_lines(replace(seen, conditions=(blocked,)))) == []
    assert list(_condition_lines(replace(seen, conditions=(blocked,), todo=()))) == [
        "Ready is False (Blocked): its data is gone"
    ]


def test_exit_codes_are_for_scripts(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    where = ("-n", "valkey", "--transport", "direct", "--exit-code")
    assert run(fake, tmp_path, *where).exit_code == 2
    known(api, fake)
    assert run(fake, tmp_path, *where).exit_code == 1
    assert run(fake, tmp_path, *where, "--json").exit_code == 1
    assert run(fake, tmp_path, *where, "--stack", "prdo").exit_code == 2
    assert run(fake, tmp_path, *where, "--instance", "sesions").exit_code == 2
    assert run(fake, tmp_path, *where[2:], "-n", "valkye").exit_code == 2
    assert run(fake, tmp_path, *where, "--context", "nope").exit_code == 2
    ready = Overview("valkey", "sessions", "Ready")
    assert [exit_code_of(seen) for seen in ([], [ready], [ready, replace(ready, phase="Degraded")])] == [2, 0, 1]


def test_a_paused_one_misses_nobody(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    status = InstanceStatus(
        "Paused", formed=True, server_version="9.1.2", desired=DesiredState(shards=2, replicas=1, port=1, paused=True)
    )
    write_status(api, "valkey", "sessions", OWNER, status)
    for shard in range(2):
        fake.put(f"{SETS}/sessions-s{shard}", workload(shard, replicas=0))
    done = run(fake, tmp_path, "-n", "valkey", "--exit-code")
    assert done.exit_code == 0, done.output
    assert "valkey/sessions  Paused  cluster  Valkey 9.1.2" in done.output
    assert "Paused is" not in done.output
    for word in ("absent", "ScaledDown", "pulumi up", "sessions-s0"):
        assert word not in done.output
    (seen,) = json.loads(run(fake, tmp_path, "-n", "valkey", "--json").output)
    assert (seen["phase"], seen["members"]) == ("Paused", [])
    assert seen["conditions"][0]["message"] == "all Pods are stopped; their volumes are retained"


@pytest.mark.parametrize("left", ["a Pod", "a StatefulSet that was scaled up"])
def test_a_pause_that_is_not_whole_is_said(api: Api, fake: FakeApi, tmp_path: Path, left: str) -> None:
    write_status(
        api,
        "valkey",
        "sessions",
        OWNER,
        InstanceStatus("Paused", desired=DesiredState(shards=1, replicas=0, port=1, paused=True)),
    )
    fake.put(f"{SETS}/sessions-s0", workload(0, replicas=0 if left == "a Pod" else 1))
    if left == "a Pod":
        fake.put(f"{PODS}/sessions-s0-0", pod(0))
    done = run(fake, tmp_path, "-n", "valkey", "--exit-code")
    assert done.exit_code == 1, done.output
    assert "valkey/sessions  Degraded" in done.output
    assert "Paused is False (PodsRunning)" in done.output
    assert "have not stopped: sessions-s0-0" in done.output
    assert "stop 1 Pod, because `paused`" in done.output


def test_a_name_that_is_mistyped_is_told_with_those_there_are(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", desired=DesiredState(shards=1, replicas=0)))
    done = run(fake, tmp_path, "-n", "valkey", "--stack", "prdo")
    assert "No instance of stack prdo in namespace valkey" in done.output
    assert "belong to acme/valkey/prod." in done.output
    assert "namespace does not exist" in run(fake, tmp_path, "-n", "valkye").output


def test_json_is_for_programs(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    known(api, fake)
    done = run(fake, tmp_path, "--json", "-n", "valkey", "--transport", "direct")
    seen = json.loads(done.output)
    assert [(one["namespace"], one["instance"], one["phase"]) for one in seen] == [
        ("valkey", "sessions", "Unreachable")
    ]
    assert [member["pod"] for member in seen[0]["members"]] == [f"sessions-{m}" for m in _members()]
    assert seen[0]["members"][0]["zone"] == "north"
    # The keys are written as those of a stack's outputs.
    assert set(seen[0]) == {
        *("namespace", "instance", "phase", "conditions", "members", "advice", "todo", "failure", "failureOf", "busy"),
        *("problem", "serverVersion", "architecture", "owner", "sentinels", "observedAt"),
    }
    keys = {"pod", "role", "slots", "lag", "keys", "node", "zone", "version", "problem"}
    assert set(seen[0]["members"][0]) == keys
    assert set(seen[0]["conditions"][0]) == {"type", "status", "reason", "message"}


def _members() -> list[Member]:
    return [Member(shard, ordinal) for shard in range(2) for ordinal in range(2)]


def test_a_missing_secret_is_said(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    declared = DesiredState(shards=1, replicas=0, credentials={"user": None, "secretName": "gone", "key": "password"})
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", desired=declared))
    done = run(fake, tmp_path, "-n", "valkey")
    assert done.exit_code == 0
    assert "namespace valkey has no Secret 'gone'" in done.output


def test_who_may_read_no_secrets_sees_what_is_wrong_with_the_pods(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    """As with Kubernetes' role `view`. And a busy API server refuses now and then."""
    declared = DesiredState(
        shards=1, replicas=0, credentials={"user": None, "secretName": "sessions-auth", "key": "password"}
    )
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", desired=declared))
    fake.put(f"{SETS}/sessions-s0", workload(0, replicas=1))
    fake.put(
        f"{PODS}/sessions-s0-0", pod(0, containerStatuses=waiting("ImagePullBackOff", "not found", image="valkey:0"))
    )
    refused = [429, 503]
    fake.fault = lambda _method, path: 403 if "/secrets/" in path else refused.pop() if refused else None
    done = run(fake, tmp_path, "-n", "valkey", "--exit-code")
    assert done.exit_code == 2, "nobody knows how it is"
    assert "sessions-s0-0" in done.output
    assert "ImagePullBackOff" in done.output
    assert "suggested fixes:" in done.output


def test_what_takes_a_person_is_told_though_somebody_works_on_it() -> None:
    todo = (PlanLine("come to a stop"), PlanLine("any text", blocked=Blocked("its data is gone", "")))
    lines = [text for text, _ in _detail_lines(Overview("valkey", "sessions", "Degraded", todo=todo, busy="ann"))]
    assert lines == [
        "reconcile in progress by ann",
        "that reconcile will any text",
    ]


@pytest.mark.parametrize("paused", [False, True])
def test_what_was_seen_before_is_not_told_as_if_it_held_now(
    api: Api,
    fake: FakeApi,
    tmp_path: Path,
    paused: bool,  # noqa: FBT001
) -> None:
    conditions = [Condition("Ready", Status.TRUE, "Reconciled"), Condition("Serving", Status.FALSE, "Down")]
    at = "2026-11-30T12:00:00Z"
    status = InstanceStatus(
        "Ready", conditions, desired=DesiredState(shards=1, replicas=0, paused=paused), observed_at=at
    )
    write_status(api, "valkey", "sessions", OWNER, status)
    fake.fault = lambda _method, path: 403 if "/pods" in path else None
    done = run(fake, tmp_path, "-n", "valkey")
    assert "valkey/sessions  Unreachable" in done.output
    assert "Ready" not in done.output
    assert f"  as of {at}: Serving is False (Down)\n" in done.output
    (seen,) = json.loads(run(fake, tmp_path, "-n", "valkey", "--json").output)
    assert seen["observedAt"] == at


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (("--transport", "foo"), "'foo' is not one of 'portForward', 'direct'"),
        (("--stack", ""), "'' is not a valid stack name: use prod, valkey/prod or acme/valkey/prod."),
        (("--stack", "a b"), "'a b' is not a valid stack name"),
        (("--instance", "x=y,z"), "'x=y,z' is not a valid name"),
        (("--instance", ""), "'' is not a valid name"),
        (("-n", "a/b"), "'a/b' is not a valid name"),
        (("-n", "a" * 64), "is not a valid name"),
    ],
)
def test_a_wrong_option_is_refused(fake: FakeApi, tmp_path: Path, arguments: tuple[str, ...], told: str) -> None:
    done = run(fake, tmp_path, *arguments)
    assert done.exit_code == 2
    assert told in done.output
    assert arguments[0] in done.output


@pytest.mark.parametrize("arguments", [("--help",), (), ("--json",)])
def test_a_full_disk_is_told_without_a_traceback(fake: FakeApi, tmp_path: Path, arguments: tuple[str, ...]) -> None:
    path = tmp_path / "kubeconfig"
    path.write_text(fake.kubeconfig)
    command = [sys.executable, "-m", "valkeyctl", "status", "--kubeconfig", str(path), "-n", "valkey", *arguments]
    with Path("/dev/full").open("w") as full:
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert (done.returncode, done.stderr) == (2, "error: cannot write to standard output: No space left on device\n")


def test_nothing_found_is_said(fake: FakeApi, tmp_path: Path) -> None:
    done = run(fake, tmp_path, "-n", "valkey", "--instance", "cache")
    assert done.exit_code == 0
    assert "No instance cache in namespace valkey (context 'fake' of" in done.output


@pytest.mark.parametrize("arguments", [(), ("--json",), ("--context", "nope")])
def test_what_cannot_be_reached_is_an_error_and_no_traceback(
    fake: FakeApi, tmp_path: Path, arguments: tuple[str, ...]
) -> None:
    fake.close()
    done = run(fake, tmp_path, *arguments)
    assert done.exit_code == 1
    assert "error: " in done.output
    assert "Traceback" not in done.output
    assert "not-so-secret-token" not in done.output


def test_who_may_not_list_everywhere_sees_the_contexts_namespace(api: Api, fake: FakeApi) -> None:
    fake.put(
        "/api/v1/namespaces/default/configmaps/cache-status",
        {"metadata": {"labels": workload(0)["metadata"]["labels"]}},
    )
    fake.objects["/api/v1/namespaces/default/configmaps/cache-status"]["metadata"]["labels"][
        "app.kubernetes.io/instance"
    ] = "cache"
    fake.fault = lambda _method, path: None if "/namespaces/default/" in path else 403
    assert [(one.namespace, one.instance) for one in find_instances(api, None, None)] == [("default", "cache")]
    fake.fault = lambda _method, _path: 403
    with pytest.raises(ApiForbiddenError, match="--namespace"):
        find_instances(api, None, None)


def test_what_counts_as_wrong() -> None:
    conditions = [
        Condition("SlotsCovered", Status.TRUE, "AllSlots"),
        Condition("ReplicasInSync", Status.FALSE, "LinkDown"),
        Condition("Agreed", Status.UNKNOWN, "NobodyAnswers"),
        Condition("PodsOutdated", Status.FALSE, "AllCurrent"),
        Condition("PodsOutdated", Status.TRUE, "RevisionBehind"),
    ]
    assert [c.reason for c in unhealthy_conditions(conditions)] == ["LinkDown", "NobodyAnswers", "RevisionBehind"]


def test_it_shows_the_architecture_and_only_unhealthy_conditions(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    conditions = [
        Condition("QuorumReachable", Status.TRUE, "Majority"),
        Condition("PodsOutdated", Status.FALSE, "AllCurrent"),
        Condition("Ready", Status.FALSE, "NoPrimary"),
    ]
    write_status(api, "valkey", "cache", "acme/valkey/prod/cache", InstanceStatus("Degraded", conditions))
    fake.objects["/api/v1/namespaces/valkey/configmaps/cache-status"]["metadata"]["labels"][
        "app.kubernetes.io/component"
    ] = "later"
    fake.objects["/api/v1/namespaces/valkey/configmaps/cache-status"]["metadata"]["labels"][
        "app.kubernetes.io/instance"
    ] = "cache"
    done = run(fake, tmp_path, "-n", "valkey", "--transport", "direct")
    assert "valkey/cache  Degraded  later" in done.output
    assert "QuorumReachable" not in done.output
    assert "PodsOutdated" not in done.output
    assert "Ready is False (NoPrimary)" in done.output
    # What it can't ask it doesn't make up.
    assert "does not support the architecture later" in done.output
    seen = json.loads(run(fake, tmp_path, "-n", "valkey", "--json").output)
    assert (seen[0]["architecture"], seen[0]["owner"]) == ("later", "acme/valkey/prod/cache")


@pytest.mark.parametrize(
    ("stack", "shown"),
    [("prod", True), ("valkey/prod", True), ("acme/valkey/prod", True), ("dev", False), ("other/prod", False)],
)
def test_the_instances_of_one_stack(api: Api, fake: FakeApi, tmp_path: Path, stack: str, shown: bool) -> None:  # noqa: FBT001
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", desired=DesiredState(shards=1, replicas=0)))
    done = run(fake, tmp_path, "-n", "valkey", "--stack", stack, "--transport", "direct")
    assert ("valkey/sessions" in done.output) == shown
    assert (f"No instance of stack {stack} in namespace valkey" in done.output) != shown
