"""Tests for `python -m valkeyctl status`, run against an in-process fake API server."""

import base64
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
from tests.unit.kube.pod_builders import PODS, SETS, pod, unschedulable, waiting, with_memory_limit, workload
from tests.unit.kube.test_discovery import out_of_memory
from valkeyctl.agent.files import USERS
from valkeyctl.cli.collect import Overview, find_instances, unhealthy_conditions
from valkeyctl.cli.main import app
from valkeyctl.cli.tables import _condition_lines, _detail_lines, exit_code_of
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.plan import Blocked, Done, PlanLine, Steps, lines_of
from valkeyctl.dataplane.reconcile.steps import Wait
from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.labels import config_name
from valkeyctl.kube.leases.holder import Holder
from valkeyctl.kube.leases.reconcile import HOLDER_ANNOTATION
from valkeyctl.kube.records.desired_state import DesiredState, write_desired_state
from valkeyctl.kube.records.status import FailureDetails, InstanceStatus, write_status

OWNER = "acme/valkey/prod/sessions"


def run(fake: FakeApi, tmp_path: Path, *arguments: str) -> Result:
    path = tmp_path / "kubeconfig"
    path.write_text(fake.kubeconfig)
    return CliRunner().invoke(app, ["status", "--kubeconfig", str(path), *arguments], env={"COLUMNS": "200"})


def create_failed_instance(api: Api, fake: FakeApi) -> None:
    """Create a failed two-shard instance with unreachable servers and one unschedulable Pod."""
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


def test_instances_are_found_by_status_and_statefulset(api: Api, fake: FakeApi) -> None:
    create_failed_instance(api, fake)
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


def test_credentials_come_from_secret_mounted_by_pods(api: Api, fake: FakeApi) -> None:
    """The status ConfigMap is not trusted: agents can write it, and it may have been deleted."""
    manifest = workload(0)
    secret = {"secretName": "sessions-system"}
    manifest["spec"]["template"]["spec"] = {"volumes": [{"name": "config"}, {"name": "system", "secret": secret}]}
    fake.put(f"{SETS}/sessions-s0", manifest)
    mounted = {"user": "_operator", "secretName": "sessions-system", "key": "_operator"}
    assert [one.desired.credentials for one in find_instances(api, "valkey", None)] == [mounted]
    desired = DesiredState(
        shards=1, replicas=1, credentials={"user": None, "secretName": "payments", "key": "password"}
    )
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", desired=desired))
    assert [one.desired.credentials for one in find_instances(api, "valkey", None)] == [mounted]


def test_status_shows_members_problems_and_last_failure(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    create_failed_instance(api, fake)
    result = run(fake, tmp_path, "-n", "valkey", "--transport", "direct")
    assert result.exit_code == 0, result.output
    assert "valkey/sessions  Unreachable" in result.output
    for text in (
        "sessions-s0-0",
        "north",
        "sessions-s0-1: PodUnschedulable (Insufficient cpu)",
        "absent",
        "the last `pulumi up` failed: it did not work",
    ):
        assert text in result.output, result.output


def test_deleted_code_config_map_is_reported(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    create_failed_instance(api, fake)
    manifest, arguments = fake.objects[f"{SETS}/sessions-s0"], ("-n", "valkey", "--transport", "direct")
    volumes = [{"name": "code-source", "configMap": {"name": "v1"}}, {"name": "own", "configMap": {"name": "own"}}]
    manifest["spec"]["template"]["spec"] = {"volumes": volumes}
    assert "ConfigMap v1 is missing" in run(fake, tmp_path, *arguments).output
    fake.put("/api/v1/namespaces/valkey/configmaps/v1", {"metadata": {"labels": manifest["metadata"]["labels"]}})
    assert "CodePresent" not in run(fake, tmp_path, *arguments).output


@pytest.mark.parametrize("formed", [False, True])
def test_missing_workload_is_a_loss_only_after_the_first_up(
    api: Api, fake: FakeApi, tmp_path: Path, *, formed: bool
) -> None:
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("", formed=formed))
    output = run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output
    assert ("allowDataLoss" in output, "restore the" in output) == (formed, formed)
    assert ("the first `pulumi up` has not" in output) is not formed


@pytest.mark.parametrize(
    ("user", "value", "warned"),
    [
        ("default", b"secret\n", True),
        ("default", b"secret", False),
        ("app", b"secret\r\n", True),
        ("app", b"#" + b"a" * 64 + b"\n", False),
    ],
)
def test_password_with_trailing_newline_is_reported(
    api: Api, fake: FakeApi, tmp_path: Path, user: str, value: bytes, *, warned: bool
) -> None:
    create_failed_instance(api, fake)
    secret = "sessions-auth" if user == "default" else "app"
    users = json.dumps([{"name": "app", "secret": "app", "keys": ["missing", "password"]}])
    fake.put(f"/api/v1/namespaces/valkey/configmaps/{config_name('sessions')}", {"data": {USERS: users}})
    fake.put(f"/api/v1/namespaces/valkey/secrets/{secret}", {"data": {"password": base64.b64encode(value).decode()}})
    output = run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output
    assert (f"the password of user {user} ends in a newline" in output) is warned


def test_outdated_pods_are_listed_as_pending_work(api: Api, fake: FakeApi, tmp_path: Path) -> None:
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
    output = run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output
    todo = output.partition("`pulumi up` would:")[2]
    assert "replace outdated Pods: sessions-s0-0\n" in todo


@pytest.mark.parametrize(("lease_age_s", "is_held"), [(1, True), (3600, False)])
def test_expired_lease_is_not_shown_as_reconcile_in_progress(
    api: Api,
    fake: FakeApi,
    tmp_path: Path,
    lease_age_s: int,
    is_held: bool,  # noqa: FBT001
) -> None:
    """A killed `pulumi up` remains the Lease holder. Pending work is hidden only while the Lease is current."""
    create_failed_instance(api, fake)
    renewed = datetime.datetime.now(tz=datetime.UTC) - datetime.timedelta(seconds=lease_age_s)
    at = renewed.strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    holder = Holder("ci", "runner", 7, "`pulumi up`", "a")
    spec = {"holderIdentity": holder.identity, "leaseDurationSeconds": 10, "renewTime": at}
    metadata = {"annotations": {HOLDER_ANNOTATION: holder.as_json()}}
    fake.put("/apis/coordination.k8s.io/v1/namespaces/valkey/leases/sessions", {"metadata": metadata, "spec": spec})
    output = run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output
    assert ("`pulumi up` (ci@runner, pid 7) is working on the instance" in output) is is_held
    assert ("`pulumi up` would:" in output) is not is_held


def test_failure_is_attributed_to_pulumi_or_agent(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    for process, by_agent, expected in (
        ("any text", False, "the last `pulumi up` failed: no"),
        ("up north", True, "up north could not repair the instance: no"),
    ):
        details = FailureDetails(by_agent=by_agent)
        status = InstanceStatus(
            "Failed",
            failure="no",
            failed_process=process,
            failure_details=details,
            desired=DesiredState(shards=1, replicas=0, port=1),
        )
        write_status(api, "valkey", "sessions", OWNER, status)
        assert expected in run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output


def test_image_pull_error_is_shown_once_with_fix(api: Api, fake: FakeApi, tmp_path: Path) -> None:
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
            manifest = pod(shard, ordinal, podIP=None, containerStatuses=waiting("ErrImagePull", text))
            manifest["spec"]["containers"] = [{"name": "server", "image": "valkey/valkey:9.9.9"}]
            fake.put(f"{PODS}/sessions-s{shard}-{ordinal}", manifest)
    result = run(fake, tmp_path, "-n", "valkey", "--transport", "direct")
    assert result.output.count(text) == 1, result.output
    assert "sessions-s0-0, sessions-s0-1, sessions-s1-0, sessions-s1-1: ErrImagePull" in result.output
    assert "suggested fixes:" in result.output
    assert "check `image`: valkey/valkey:9.9.9" in result.output
    # Waiting would not help, so no plan is shown.
    assert "`pulumi up` would:" not in result.output


@pytest.mark.parametrize("pods", ["recovered", "same problems", "some problems"])
def test_failure_omits_pod_problems_only_if_conditions_show_them(
    api: Api, fake: FakeApi, tmp_path: Path, pods: str
) -> None:
    """The rest of the failure message is always kept."""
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
    crashes = {} if pods == "recovered" else {"containerStatuses": waiting("CrashLoopBackOff")}
    fake.put(f"{PODS}/sessions-s0-0", pod(0, podIP="127.0.0.1", **crashes))
    second = pod(0, 1, podIP="127.0.0.1")
    if pods == "same problems":
        second["metadata"]["deletionTimestamp"] = "2026-11-30T12:00:00Z"
    fake.put(f"{PODS}/sessions-s0-1", second)
    output = run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output
    expected = "the engine has ended. Run it again." if pods == "same problems" else failure
    assert f"the last `pulumi up` failed: {expected}\n" in output, output


def test_leaving_shard_is_shown_until_deleted(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    create_failed_instance(api, fake)
    fake.put(f"{SETS}/sessions-s2", workload(2, replicas=1))
    fake.put(f"{PODS}/sessions-s2-0", pod(2, podIP="127.0.0.1"))
    output = run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output
    (line,) = (line for line in output.splitlines() if line.strip().startswith("sessions-s2-0 "))
    assert "no longer in the spec" in line


@pytest.mark.parametrize("architecture", ["cluster", "replica"])
def test_slow_server_is_awaited(api: Api, fake: FakeApi, tmp_path: Path, architecture: str) -> None:
    def slow_reply(_: bytes) -> bytes:
        time.sleep(2.5)
        return b"-LOADING Valkey is loading the dataset in memory\r\n"

    server = Scripted(slow_reply)
    try:
        desired = DesiredState(shards=1, replicas=0, port=server.port, architecture=architecture)
        write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", formed=True, desired=desired))
        fake.put(f"{SETS}/sessions-s0", workload(0, replicas=1))
        fake.put(f"{PODS}/sessions-s0-0", pod(0, podIP="127.0.0.1"))
        output = run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output
    finally:
        server.close()
    assert "still loading its dataset" in output, output


@pytest.mark.parametrize("architecture", ["cluster", "replica"])
def test_stopped_server_is_shown_with_log_command(api: Api, fake: FakeApi, tmp_path: Path, architecture: str) -> None:
    desired = DesiredState(shards=1, replicas=1, port=1, architecture=architecture)
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", formed=True, desired=desired))
    fake.put(f"{SETS}/sessions-s0", workload(0))
    for ordinal in range(2):
        fake.put(f"{PODS}/sessions-s0-{ordinal}", pod(0, ordinal, podIP="127.0.0.1"))
    output = run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output
    reason = "connection refused: the server is not running or not listening yet"
    (line,) = (line for line in output.splitlines() if line.startswith("sessions-s0-1 "))
    assert line.endswith(f"  {reason}"), "the table has the Pod's name already"
    assert f"MembersPresent is False (NotListening): sessions-s0-0 (127.0.0.1:1): {reason}; " in output
    assert "check the log: `kubectl -n valkey logs sessions-s0-0 -c server`\n" in output
    assert "check the log: `kubectl -n valkey logs sessions-s0-1 -c server`\n" in output


def test_blocked_plan_is_rendered_as_fail_line() -> None:
    gone = Blocked("shard 1: s1-0 is gone", "Bring it back.")
    stop = PlanLine("fail: shard 1: s1-0 is gone. Bring it back.", blocked=gone)
    assert lines_of(gone) == (stop,)
    wait = Wait(Member(0, 0), "any text", WaitReason.POD_MISSING)
    assert lines_of(Steps[Wait]((), (wait,), gone)) == (
        PlanLine(wait.describe(), wait_reason=WaitReason.POD_MISSING),
        stop,
    )
    assert lines_of(Done()) == ()


def test_fail_line_survives_truncation_of_long_plan() -> None:
    """The Ready condition, which has the same message, is not shown as well."""
    waits = tuple(Wait(Member(shard, 0), "it answers") for shard in range(12))
    todo = lines_of(Steps[Wait]((), waits, Blocked("the data of shard 1 is gone", "Bring it back.")))
    output = [line for line, _ in _detail_lines(Overview("valkey", "sessions", "Failed", todo=todo))]
    assert output[-2:] == ["  fail: the data of shard 1 is gone. Bring it back.", "  … and 4 more"]


def test_not_ready_kubernetes_node_is_named(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    create_failed_instance(api, fake)
    condition = {"type": "Ready", "status": "Unknown", "message": "Kubelet stopped posting node status."}
    fake.put("/api/v1/nodes/node2", {"status": {"conditions": [condition]}})
    result = run(fake, tmp_path, "-n", "valkey", "--transport", "direct")
    assert "sessions-s1-0: NodeNotReady (node node2 is NotReady: Kubelet stopped posting node status)" in result.output
    assert "PodsStarted is False (NodeNotReady)" in result.output
    assert "restore node node2" in result.output


def test_conditions_list_causes_first_without_duplicates() -> None:
    unknown = [Condition(kind, Status.UNKNOWN, "MembersMissing", "not known of s0-1") for kind in ("Serving", "Known")]
    conditions = (
        Condition("Ready", Status.FALSE, "Reconciling", "s0-1: wait until it answers"),
        Condition("MembersPresent", Status.FALSE, "NoReply", "s0-1: no answer"),
        *unknown,
        Condition("PodsStarted", Status.FALSE, "NodeNotReady", "node2 is lost"),
    )
    observed = Overview("valkey", "sessions", "Degraded", conditions, todo=(PlanLine("s0-1: wait until it answers"),))
    lines = [
        "PodsStarted is False (NodeNotReady): node2 is lost",
        "MembersPresent is False (NoReply): s0-1: no answer",
        "Serving, Known are Unknown (MembersMissing): not known of s0-1",
    ]
    assert list(_condition_lines(observed)) == lines
    # While another process reconciles, only the Ready condition shows why it is blocked.
    blocked = Condition("Ready", Status.FALSE, "Blocked", "its data is gone")
    assert "Ready is False (Blocked): its data is gone" in _condition_lines(
        replace(observed, conditions=(blocked,), busy="ann")
    )
    assert list(_condition_lines(replace(observed, conditions=(blocked,)))) == []
    assert list(_condition_lines(replace(observed, conditions=(blocked,), todo=()))) == [
        "Ready is False (Blocked): its data is gone"
    ]


def test_exit_code_reflects_health(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    options = ("-n", "valkey", "--transport", "direct", "--exit-code")
    assert run(fake, tmp_path, *options).exit_code == 2
    create_failed_instance(api, fake)
    assert run(fake, tmp_path, *options).exit_code == 1
    assert run(fake, tmp_path, *options, "--json").exit_code == 1
    assert run(fake, tmp_path, *options, "--stack", "prdo").exit_code == 2
    assert run(fake, tmp_path, *options, "sesions").exit_code == 2
    assert run(fake, tmp_path, *options[2:], "-n", "valkye").exit_code == 2
    assert run(fake, tmp_path, *options, "--context", "nope").exit_code == 2
    ready = Overview("valkey", "sessions", "Ready")
    assert [exit_code_of(observed) for observed in ([], [ready], [ready, replace(ready, phase="Degraded")])] == [
        2,
        0,
        1,
    ]


def test_status_shows_the_release_and_whether_it_is_newer(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    desired = DesiredState(instance="sessions", replicas=1, paused=True, release="99.1.2")
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Paused", desired=desired))
    write_desired_state(api, "valkey", desired)
    assert "valkey-pulumi 99.1.2 (update valkeyctl" in run(fake, tmp_path, "-n", "valkey").output


def test_paused_instance_reports_no_missing_members(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    status = InstanceStatus(
        "Paused", formed=True, server_version="9.1.2", desired=DesiredState(shards=2, replicas=1, port=1, paused=True)
    )
    write_status(api, "valkey", "sessions", OWNER, status)
    for shard in range(2):
        fake.put(f"{SETS}/sessions-s{shard}", workload(shard, replicas=0))
    result = run(fake, tmp_path, "-n", "valkey", "--exit-code")
    assert result.exit_code == 0, result.output
    assert "valkey/sessions  Paused  cluster  Valkey 9.1.2" in result.output
    assert "Paused is" not in result.output
    for text in ("absent", "ScaledDown", "pulumi up", "sessions-s0"):
        assert text not in result.output
    (observed,) = json.loads(run(fake, tmp_path, "-n", "valkey", "--json").output)
    assert (observed["phase"], observed["members"]) == ("Paused", [])
    assert observed["conditions"][0]["message"] == "all Pods are stopped; their volumes are retained"


@pytest.mark.parametrize("leftover", ["a Pod", "a StatefulSet that was scaled up"])
def test_incomplete_pause_is_degraded(api: Api, fake: FakeApi, tmp_path: Path, leftover: str) -> None:
    write_status(
        api,
        "valkey",
        "sessions",
        OWNER,
        InstanceStatus("Paused", desired=DesiredState(shards=1, replicas=0, port=1, paused=True)),
    )
    fake.put(f"{SETS}/sessions-s0", workload(0, replicas=0 if leftover == "a Pod" else 1))
    if leftover == "a Pod":
        fake.put(f"{PODS}/sessions-s0-0", pod(0))
    result = run(fake, tmp_path, "-n", "valkey", "--exit-code")
    assert result.exit_code == 1, result.output
    assert "valkey/sessions  Degraded" in result.output
    assert "Paused is False (PodsRunning)" in result.output
    assert "have not stopped: sessions-s0-0" in result.output
    assert "stop 1 Pod, because `paused`" in result.output


def test_vulnerable_version_is_only_a_warning(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    desired = DesiredState(shards=1, replicas=0, paused=True)
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Paused", server_version="9.1.3", desired=desired))
    result = run(fake, tmp_path, "-n", "valkey", "--exit-code")
    assert (result.exit_code, result.output.count("CVE-2026-130822")) == (0, 1)
    assert "valkey/sessions  Paused" in result.output


def test_mistyped_stack_lists_existing_stacks(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", desired=DesiredState(shards=1, replicas=0)))
    result = run(fake, tmp_path, "-n", "valkey", "--stack", "prdo")
    assert "No instance of stack prdo in namespace valkey" in result.output
    assert "belong to acme/valkey/prod." in result.output
    assert "namespace does not exist" in run(fake, tmp_path, "-n", "valkye").output


def test_json_output_has_stable_keys(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    create_failed_instance(api, fake)
    result = run(fake, tmp_path, "--json", "-n", "valkey", "--transport", "direct")
    observed = json.loads(result.output)
    assert [(one["namespace"], one["instance"], one["phase"]) for one in observed] == [
        ("valkey", "sessions", "Unreachable")
    ]
    assert [member["pod"] for member in observed[0]["members"]] == [f"sessions-{m}" for m in _members()]
    assert observed[0]["members"][0]["zone"] == "north"
    # The keys are camelCase, like the stack outputs.
    assert set(observed[0]) == {
        *("namespace", "instance", "phase", "conditions", "members", "advice", "todo", "failure", "failureOf", "busy"),
        "release",
        *("problem", "serverVersion", "architecture", "owner", "sentinels", "observedAt", "lastFailover", "source"),
        *("backup", "advisories"),
    }
    keys = {
        "pod",
        "role",
        "slots",
        "lag",
        "keys",
        "node",
        "zone",
        "version",
        "problem",
        "shard",
        "usedMemory",
        "maxMemory",
        "residentMemory",
        "memoryLimit",
        "specMemoryLimit",
    }
    assert set(observed[0]["members"][0]) == keys
    assert set(observed[0]["conditions"][0]) == {"type", "status", "reason", "message"}


def _members() -> list[Member]:
    return [Member(shard, ordinal) for shard in range(2) for ordinal in range(2)]


def test_missing_secret_is_reported(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    desired = DesiredState(shards=1, replicas=0, credentials={"user": None, "secretName": "gone", "key": "password"})
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", desired=desired))
    result = run(fake, tmp_path, "-n", "valkey")
    assert result.exit_code == 0
    assert "namespace valkey has no Secret 'gone'" in result.output


def test_pod_problems_are_shown_without_secret_access(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    """The `view` ClusterRole cannot read Secrets. Transient API errors are retried."""
    desired = DesiredState(
        shards=1, replicas=0, credentials={"user": None, "secretName": "sessions-auth", "key": "password"}
    )
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", desired=desired))
    fake.put(f"{SETS}/sessions-s0", workload(0, replicas=1))
    fake.put(
        f"{PODS}/sessions-s0-0", pod(0, containerStatuses=waiting("ImagePullBackOff", "not found", image="valkey:0"))
    )
    transient_errors = [429, 503]
    fake.fault = lambda _method, path: (
        403 if "/secrets/" in path else transient_errors.pop() if transient_errors else None
    )
    result = run(fake, tmp_path, "-n", "valkey", "--exit-code")
    assert result.exit_code == 2, "the instance's health is unknown"
    assert "sessions-s0-0" in result.output
    assert "ImagePullBackOff" in result.output
    assert "suggested fixes:" in result.output


def test_blocker_is_shown_during_reconcile() -> None:
    todo = (PlanLine("come to a stop"), PlanLine("any text", blocked=Blocked("its data is gone", "")))
    lines = [text for text, _ in _detail_lines(Overview("valkey", "sessions", "Degraded", todo=todo, busy="ann"))]
    assert lines == [
        "ann is working on the instance",
        "it will any text",
    ]


@pytest.mark.parametrize("paused", [False, True])
def test_stored_conditions_are_shown_with_their_timestamp(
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
    result = run(fake, tmp_path, "-n", "valkey")
    assert "valkey/sessions  Unreachable" in result.output
    assert "Ready" not in result.output
    assert f"  as of {at}: Serving is False (Down)\n" in result.output
    (observed,) = json.loads(run(fake, tmp_path, "-n", "valkey", "--json").output)
    assert observed["observedAt"] == at


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--transport", "foo"), "'foo' is not one of 'portForward', 'direct'"),
        (("--stack", ""), "'' is not a valid stack name: use prod, valkey/prod or acme/valkey/prod."),
        (("--stack", "a b"), "'a b' is not a valid stack name"),
        (("x=y,z",), "'x=y,z' is not a valid name"),
        (("",), "'' is not a valid name"),
        (("-n", "a/b"), "'a/b' is not a valid name"),
        (("-n", "a" * 64), "is not a valid name"),
    ],
)
def test_invalid_option_is_rejected(fake: FakeApi, tmp_path: Path, arguments: tuple[str, ...], message: str) -> None:
    result = run(fake, tmp_path, *arguments)
    assert result.exit_code == 2
    assert message in result.output
    assert arguments[0] in result.output


@pytest.mark.parametrize("arguments", [("--help",), (), ("--json",)])
def test_output_write_error_has_no_traceback(fake: FakeApi, tmp_path: Path, arguments: tuple[str, ...]) -> None:
    path = tmp_path / "kubeconfig"
    path.write_text(fake.kubeconfig)
    command = [sys.executable, "-m", "valkeyctl", "status", "--kubeconfig", str(path), "-n", "valkey", *arguments]
    with Path("/dev/full").open("w") as full:
        result = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert (result.returncode, result.stderr) == (
        2,
        "error: cannot write to standard output: No space left on device\n",
    )


def test_unknown_instance_is_reported(fake: FakeApi, tmp_path: Path) -> None:
    result = run(fake, tmp_path, "-n", "valkey", "cache")
    assert result.exit_code == 0
    assert "No instance cache in namespace valkey (context 'fake' of" in result.output


@pytest.mark.parametrize("arguments", [(), ("--json",), ("--context", "nope")])
def test_unreachable_api_server_is_error_without_traceback(
    fake: FakeApi, tmp_path: Path, arguments: tuple[str, ...]
) -> None:
    fake.close()
    result = run(fake, tmp_path, *arguments)
    assert result.exit_code == 1
    assert "error: " in result.output
    assert "Traceback" not in result.output
    assert "not-so-secret-token" not in result.output


def test_forbidden_cluster_wide_list_falls_back_to_context_namespace(api: Api, fake: FakeApi) -> None:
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


def test_unhealthy_conditions_respect_polarity() -> None:
    conditions = [
        Condition("SlotsCovered", Status.TRUE, "AllSlots"),
        Condition("ReplicasInSync", Status.FALSE, "LinkDown"),
        Condition("Agreed", Status.UNKNOWN, "NobodyAnswers"),
        Condition("PodsOutdated", Status.FALSE, "AllCurrent"),
        Condition("PodsOutdated", Status.TRUE, "RevisionBehind"),
    ]
    assert [c.reason for c in unhealthy_conditions(conditions)] == ["LinkDown", "NobodyAnswers", "RevisionBehind"]


def test_status_shows_architecture_and_only_unhealthy_conditions(api: Api, fake: FakeApi, tmp_path: Path) -> None:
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
    result = run(fake, tmp_path, "-n", "valkey", "--transport", "direct")
    assert "valkey/cache  Degraded  later" in result.output
    assert "QuorumReachable" not in result.output
    assert "PodsOutdated" not in result.output
    assert "Ready is False (NoPrimary)" in result.output
    # An unknown architecture is reported instead of queried.
    assert "does not support the architecture later" in result.output
    observed = json.loads(run(fake, tmp_path, "-n", "valkey", "--json").output)
    assert (observed[0]["architecture"], observed[0]["owner"]) == ("later", "acme/valkey/prod/cache")


@pytest.mark.parametrize(
    ("stack", "shown"),
    [("prod", True), ("valkey/prod", True), ("acme/valkey/prod", True), ("dev", False), ("other/prod", False)],
)
def test_stack_option_filters_instances(api: Api, fake: FakeApi, tmp_path: Path, stack: str, shown: bool) -> None:  # noqa: FBT001
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", desired=DesiredState(shards=1, replicas=0)))
    result = run(fake, tmp_path, "-n", "valkey", "--stack", stack, "--transport", "direct")
    assert ("valkey/sessions" in result.output) == shown
    assert (f"No instance of stack {stack} in namespace valkey" in result.output) != shown


def test_advice_after_an_oom_kill_is_given_once(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    desired = DesiredState(shards=1, replicas=0, port=1)
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", formed=True, desired=desired))
    fake.put(f"{SETS}/sessions-s0", workload(0, replicas=1))
    killed = pod(0, podIP="127.0.0.1", containerStatuses=[out_of_memory(state={"running": {}})])
    fake.put(f"{PODS}/sessions-s0-0", with_memory_limit(killed, spec=256 * 2**20, actual="256Mi"))
    output = " ".join(run(fake, tmp_path, "-n", "valkey", "--transport", "direct").output.lower().split())
    assert output.count("raise the memory limit") == 1
    assert "384mi" in output
