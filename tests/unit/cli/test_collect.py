"""Tests for `python -m valkeyctl status`, run against an in-process fake API server."""

import base64
import datetime
import json
import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import (
    PODS,
    SETS,
    labels,
    out_of_memory,
    pod,
    unschedulable,
    waiting,
    with_memory_limit,
    workload,
)
from valkeyctl.agent.files import USERS
from valkeyctl.cli.collect import Overview
from valkeyctl.cli.lookup import find_instances
from valkeyctl.cli.main import app
from valkeyctl.cli.tables import _detail_lines, exit_code_of
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.plan import Blocked, Steps, lines_of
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
#: Nothing listens on the port of these.
SINGLE, PAIR, SHARDED = (DesiredState(shards=s, replicas=r, port=1) for s, r in ((1, 0), (1, 1), (2, 1)))

Run = Callable[..., Result]


@pytest.fixture
def run(fake: FakeApi) -> Run:
    """Return a function that runs `status` for the namespace `valkey`, unless its arguments name another."""
    options = ("--kubeconfig", fake.kubeconfig, "-n", "valkey", "--transport", "direct")
    return lambda *arguments: CliRunner().invoke(app, ["status", *options, *arguments], env={"COLUMNS": "200"})


def record(api: Api, phase: str, desired: DesiredState | None, **fields: Any) -> None:
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus(phase, desired=desired, **fields))


def create_failed_instance(api: Api, fake: FakeApi) -> None:
    """Create a failed two-shard instance with unreachable servers and one unschedulable Pod."""
    record(api, "Failed", SHARDED, formed=True, failure="it did not work", failed_process="up of x")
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
    record(api, "Ready", replace(PAIR, credentials={"user": None, "secretName": "payments", "key": "password"}))
    assert [one.desired.credentials for one in find_instances(api, "valkey", None)] == [mounted]


def test_status_shows_members_problems_and_last_failure(api: Api, fake: FakeApi, run: Run) -> None:
    create_failed_instance(api, fake)
    result = run()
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


def test_deleted_code_config_map_is_reported(api: Api, fake: FakeApi, run: Run) -> None:
    create_failed_instance(api, fake)
    manifest = fake.objects[f"{SETS}/sessions-s0"]
    volumes = [{"name": "code-source", "configMap": {"name": "v1"}}, {"name": "own", "configMap": {"name": "own"}}]
    manifest["spec"]["template"]["spec"] = {"volumes": volumes}
    assert "ConfigMap v1 is missing" in run().output
    fake.put("/api/v1/namespaces/valkey/configmaps/v1", {"metadata": {"labels": manifest["metadata"]["labels"]}})
    assert "CodePresent" not in run().output


@pytest.mark.parametrize("formed", [False, True])
def test_missing_workload_is_a_loss_only_after_the_first_up(api: Api, fake: FakeApi, run: Run, *, formed: bool) -> None:
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("", formed=formed))
    output = run().output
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
    api: Api, fake: FakeApi, run: Run, user: str, value: bytes, *, warned: bool
) -> None:
    create_failed_instance(api, fake)
    secret = "sessions-auth" if user == "default" else "app"
    users = json.dumps([{"name": "app", "secret": "app", "keys": ["missing", "password"]}])
    fake.put(f"/api/v1/namespaces/valkey/configmaps/{config_name('sessions')}", {"data": {USERS: users}})
    fake.put(f"/api/v1/namespaces/valkey/secrets/{secret}", {"data": {"password": base64.b64encode(value).decode()}})
    output = run().output
    assert (f"the password of user {user} ends in a newline" in output) is warned


def test_outdated_pods_are_listed_as_pending_work(api: Api, fake: FakeApi, run: Run) -> None:
    record(api, "Ready", PAIR, formed=True)
    fake.put(f"{SETS}/sessions-s0", workload(0, revision="r1"))
    for ordinal, revision in enumerate(("r0", "r1")):
        fake.put(f"{PODS}/sessions-s0-{ordinal}", pod(0, ordinal, revision=revision, podIP="127.0.0.1"))
    output = run().output
    todo = output.partition("`pulumi up` would:")[2]
    assert "replace outdated Pods: sessions-s0-0\n" in todo


@pytest.mark.parametrize(("lease_age_s", "is_held"), [(1, True), (3600, False)])
def test_expired_lease_is_not_shown_as_reconcile_in_progress(
    api: Api, fake: FakeApi, run: Run, lease_age_s: int, *, is_held: bool
) -> None:
    """A killed `pulumi up` remains the Lease holder. Pending work is hidden only while the Lease is current."""
    create_failed_instance(api, fake)
    renewed = datetime.datetime.now(tz=datetime.UTC) - datetime.timedelta(seconds=lease_age_s)
    at = renewed.strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    holder = Holder("ci", "runner", 7, "`pulumi up`", "a")
    spec = {"holderIdentity": holder.identity, "leaseDurationSeconds": 10, "renewTime": at}
    metadata = {"annotations": {HOLDER_ANNOTATION: holder.as_json()}}
    fake.put("/apis/coordination.k8s.io/v1/namespaces/valkey/leases/sessions", {"metadata": metadata, "spec": spec})
    output = run().output
    assert ("`pulumi up` (ci@runner, pid 7) is working on the instance" in output) is is_held
    assert ("`pulumi up` would:" in output) is not is_held


def test_image_pull_error_is_shown_once_with_fix(api: Api, fake: FakeApi, run: Run) -> None:
    text = "failed to resolve reference docker.io/valkey/valkey:9.9.9: not found"
    problem = f"sessions-s0-0, sessions-s0-1, sessions-s1-0, sessions-s1-1: ErrImagePull ({text})"
    details = FailureDetails(pod_problems=(problem,), summary="any text")
    record(api, "Failed", SHARDED, failure=f"{problem}, so any text", failure_details=details)
    for shard in range(2):
        fake.put(f"{SETS}/sessions-s{shard}", workload(shard))
        for ordinal in range(2):
            manifest = pod(shard, ordinal, podIP=None, containerStatuses=waiting("ErrImagePull", text))
            manifest["spec"]["containers"] = [{"name": "server", "image": "valkey/valkey:9.9.9"}]
            fake.put(f"{PODS}/sessions-s{shard}-{ordinal}", manifest)
    result = run()
    assert result.output.count(text) == 1, result.output
    assert "sessions-s0-0, sessions-s0-1, sessions-s1-0, sessions-s1-1: ErrImagePull" in result.output
    assert "suggested fixes:" in result.output
    assert "check `image`: valkey/valkey:9.9.9" in result.output
    # Waiting would not help, so no plan is shown.
    assert "`pulumi up` would:" not in result.output


def test_leaving_shard_is_shown_until_deleted(api: Api, fake: FakeApi, run: Run) -> None:
    create_failed_instance(api, fake)
    fake.put(f"{SETS}/sessions-s2", workload(2, replicas=1))
    fake.put(f"{PODS}/sessions-s2-0", pod(2, podIP="127.0.0.1"))
    output = run().output
    (line,) = (line for line in output.splitlines() if line.strip().startswith("sessions-s2-0 "))
    assert "no longer in the spec" in line


@pytest.mark.parametrize("architecture", ["cluster", "replica"])
def test_stopped_server_is_shown_with_log_command(api: Api, fake: FakeApi, run: Run, architecture: str) -> None:
    desired = DesiredState(shards=1, replicas=1, port=1, architecture=architecture)
    record(api, "Ready", desired, formed=True)
    fake.put(f"{SETS}/sessions-s0", workload(0))
    for ordinal in range(2):
        fake.put(f"{PODS}/sessions-s0-{ordinal}", pod(0, ordinal, podIP="127.0.0.1"))
    output = run().output
    reason = "connection refused: the server is not running or not listening yet"
    (line,) = (line for line in output.splitlines() if line.startswith("sessions-s0-1 "))
    assert line.rstrip().endswith("  not listening")
    assert f"MembersPresent is False (NotListening): sessions-s0-0, sessions-s0-1: {reason}\n" in output
    assert output.count(reason) == 1
    assert "check the log: `kubectl -n valkey logs sessions-s0-0 -c server`\n" in output
    assert "check the log: `kubectl -n valkey logs sessions-s0-1 -c server`\n" in output


def test_fail_line_survives_truncation_of_long_plan() -> None:
    """The Ready condition, which has the same message, is not shown as well."""
    waits = tuple(Wait(Member(shard, 0), "it answers") for shard in range(12))
    todo = lines_of(Steps[Wait]((), waits, Blocked("the data of shard 1 is gone", "Bring it back.")))
    output = [line for line, _ in _detail_lines(Overview("valkey", "sessions", "Failed", todo=todo))]
    assert output[-2:] == ["  fail: the data of shard 1 is gone. Bring it back.", "  … and 4 more"]


def test_not_ready_kubernetes_node_is_named(api: Api, fake: FakeApi, run: Run) -> None:
    create_failed_instance(api, fake)
    condition = {"type": "Ready", "status": "Unknown", "message": "Kubelet stopped posting node status."}
    fake.put("/api/v1/nodes/node2", {"status": {"conditions": [condition]}})
    result = run()
    assert "sessions-s1-0: NodeNotReady (node node2 is NotReady: Kubelet stopped posting node status)" in result.output
    assert "PodsStarted is False (NodeNotReady)" in result.output
    assert "restore node node2" in result.output


def test_exit_code_reflects_health(api: Api, fake: FakeApi, run: Run) -> None:
    assert run("--exit-code").exit_code == 2
    create_failed_instance(api, fake)
    assert run("--exit-code").exit_code == run("--exit-code", "--json").exit_code == 1
    for mistake in (("--stack", "prdo"), ("sesions",), ("-n", "valkye"), ("--context", "nope")):
        assert run("--exit-code", *mistake).exit_code == 2
    ready = Overview("valkey", "sessions", "Ready")
    assert (exit_code_of([ready]), exit_code_of([ready, replace(ready, phase="Degraded")])) == (0, 1)


def test_status_shows_the_release_and_whether_it_is_newer(api: Api, fake: FakeApi, run: Run) -> None:
    desired = DesiredState(instance="sessions", replicas=1, paused=True, release="99.1.2")
    record(api, "Paused", desired)
    write_desired_state(api, "valkey", desired)
    assert "valkey-pulumi 99.1.2 (update valkeyctl" in run().output


def test_paused_instance_reports_no_missing_members(api: Api, fake: FakeApi, run: Run) -> None:
    record(api, "Paused", replace(SHARDED, paused=True), formed=True, server_version="9.1.2")
    for shard in range(2):
        fake.put(f"{SETS}/sessions-s{shard}", workload(shard, replicas=0))
    result = run("--exit-code")
    assert result.exit_code == 0, result.output
    assert "valkey/sessions  Paused  cluster  Valkey 9.1.2" in result.output
    assert "Paused is" not in result.output
    for text in ("absent", "ScaledDown", "pulumi up", "sessions-s0"):
        assert text not in result.output
    (observed,) = json.loads(run("--json").output)
    assert (observed["phase"], observed["members"]) == ("Paused", [])
    assert observed["conditions"][0]["message"] == "all Pods are stopped; their volumes are retained"


@pytest.mark.parametrize("leftover", ["a Pod", "a StatefulSet that was scaled up"])
def test_incomplete_pause_is_degraded(api: Api, fake: FakeApi, run: Run, leftover: str) -> None:
    record(api, "Paused", replace(SINGLE, paused=True))
    fake.put(f"{SETS}/sessions-s0", workload(0, replicas=0 if leftover == "a Pod" else 1))
    if leftover == "a Pod":
        fake.put(f"{PODS}/sessions-s0-0", pod(0))
    result = run("--exit-code")
    assert result.exit_code == 1, result.output
    assert "valkey/sessions  Degraded" in result.output
    assert "Paused is False (PodsRunning)" in result.output
    assert "have not stopped: sessions-s0-0" in result.output
    assert "stop 1 Pod, because `paused`" in result.output


def test_vulnerable_version_is_only_a_warning(api: Api, fake: FakeApi, run: Run) -> None:
    desired = DesiredState(shards=1, replicas=0, paused=True)
    record(api, "Paused", desired, server_version="9.1.3")
    result = run("--exit-code")
    assert (result.exit_code, result.output.count("CVE-2026-130822")) == (0, 1)
    assert "valkey/sessions  Paused" in result.output


def test_json_output_has_stable_keys(api: Api, fake: FakeApi, run: Run) -> None:
    create_failed_instance(api, fake)
    result = run("--json")
    observed = json.loads(result.output)
    assert [(one["namespace"], one["instance"], one["phase"]) for one in observed] == [
        ("valkey", "sessions", "Unreachable")
    ]
    assert [member["pod"] for member in observed[0]["members"]] == [f"sessions-{one}" for one in SHARDED.members]
    assert observed[0]["members"][0]["zone"] == "north"
    # The keys are camelCase, like the stack outputs.
    assert set(observed[0]) == {
        *("namespace", "instance", "phase", "conditions", "members", "advice", "todo", "failure", "failureOf", "busy"),
        "release",
        *("problem", "serverVersion", "architecture", "owner", "sentinels", "observedAt", "lastFailover", "source"),
        *("backup", "advisories", "emptyRestart", "lostWrites", "overrides"),
    }
    assert set(observed[0]["members"][0]) == {
        *("pod", "role", "slots", "lag", "keys", "node", "zone", "version", "problem", "shard"),
        *("usedMemory", "maxMemory", "residentMemory", "memoryLimit", "specMemoryLimit"),
    }
    assert set(observed[0]["conditions"][0]) == {"type", "status", "reason", "message"}


def test_pod_problems_are_shown_without_secret_access(api: Api, fake: FakeApi, run: Run) -> None:
    """The `view` ClusterRole cannot read Secrets. Transient API errors are retried."""
    record(api, "Ready", replace(SINGLE, credentials={"user": None, "secretName": "sessions-auth", "key": "password"}))
    fake.put(f"{SETS}/sessions-s0", workload(0, replicas=1))
    fake.put(
        f"{PODS}/sessions-s0-0", pod(0, containerStatuses=waiting("ImagePullBackOff", "not found", image="valkey:0"))
    )
    transient_errors = [429, 503]
    fake.fault = lambda _method, path: (
        403 if "/secrets/" in path else transient_errors.pop() if transient_errors else None
    )
    result = run("--exit-code")
    assert result.exit_code == 2, "the instance's health is unknown"
    assert "sessions-s0-0" in result.output
    assert "ImagePullBackOff" in result.output
    assert "suggested fixes:" in result.output


@pytest.mark.parametrize("paused", [False, True])
def test_stored_conditions_are_shown_with_their_timestamp(api: Api, fake: FakeApi, run: Run, *, paused: bool) -> None:
    conditions = [Condition("Ready", Status.TRUE, "Reconciled"), Condition("Serving", Status.FALSE, "Down")]
    at = "2026-11-30T12:00:00Z"
    record(api, "Ready", replace(SINGLE, paused=paused), conditions=conditions, observed_at=at)
    fake.fault = lambda _method, path: 403 if "/pods" in path else None
    result = run()
    assert "valkey/sessions  Unreachable" in result.output
    assert "Ready" not in result.output
    assert f"  as of {at}: Serving is False (Down)\n" in result.output
    (observed,) = json.loads(run("--json").output)
    assert observed["observedAt"] == at


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--transport", "foo"), "'foo' is not one of 'portForward', 'direct'"),
        (("--stack", ""), "'' is not a valid stack name: use prod, valkey/prod or acme/valkey/prod."),
        (("x=y,z",), "'x=y,z' is not a valid name"),
        (("",), "'' is not a valid name"),
        (("-n", "a/b"), "'a/b' is not a valid name"),
    ],
)
def test_invalid_option_is_rejected(fake: FakeApi, run: Run, arguments: tuple[str, ...], message: str) -> None:
    result = run(*arguments)
    assert result.exit_code == 2
    assert message in result.output
    assert arguments[0] in result.output


def test_output_write_error_has_no_traceback(fake: FakeApi) -> None:
    command = [sys.executable, "-m", "valkeyctl", "status", "--kubeconfig", fake.kubeconfig, "-n", "valkey"]
    with Path("/dev/full").open("w") as full:
        result = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert result.returncode == 2
    assert result.stderr == "error: cannot write to standard output: No space left on device\n"


def test_unreachable_api_server_is_error_without_traceback(fake: FakeApi, run: Run) -> None:
    fake.close()
    result = run()
    assert (result.exit_code, "error: " in result.output) == (1, True)
    assert "Traceback" not in result.output
    assert "not-so-secret-token" not in result.output


def test_forbidden_cluster_wide_list_falls_back_to_context_namespace(api: Api, fake: FakeApi) -> None:
    fake.put("/api/v1/namespaces/default/configmaps/cache-status", {"metadata": {"labels": labels(0, "cache")}})
    fake.fault = lambda _method, path: None if "/namespaces/default/" in path else 403
    assert [(one.namespace, one.instance) for one in find_instances(api, None, None)] == [("default", "cache")]
    fake.fault = lambda _method, _path: 403
    with pytest.raises(ApiForbiddenError, match="--namespace"):
        find_instances(api, None, None)


def test_status_shows_architecture_and_only_unhealthy_conditions(api: Api, fake: FakeApi, run: Run) -> None:
    conditions = [
        Condition("QuorumReachable", Status.TRUE, "Majority"),
        Condition("PodsOutdated", Status.FALSE, "AllCurrent"),
        Condition("Ready", Status.FALSE, "NoPrimary"),
    ]
    write_status(api, "valkey", "cache", "acme/valkey/prod/cache", InstanceStatus("Degraded", conditions))
    stored = fake.objects["/api/v1/namespaces/valkey/configmaps/cache-status"]
    stored["metadata"]["labels"]["app.kubernetes.io/component"] = "later"
    result = run()
    assert "valkey/cache  Degraded  later" in result.output
    assert "QuorumReachable" not in result.output
    assert "PodsOutdated" not in result.output
    assert "Ready is False (NoPrimary)" in result.output
    # An unknown architecture is reported instead of queried.
    assert "does not support the architecture later" in result.output
    observed = json.loads(run("--json").output)
    assert (observed[0]["architecture"], observed[0]["owner"]) == ("later", "acme/valkey/prod/cache")


@pytest.mark.parametrize(
    ("stack", "shown"),
    [("prod", True), ("valkey/prod", True), ("acme/valkey/prod", True), ("dev", False), ("other/prod", False)],
)
def test_stack_option_filters_instances(api: Api, fake: FakeApi, run: Run, stack: str, *, shown: bool) -> None:
    record(api, "Ready", SINGLE)
    result = run("--stack", stack)
    assert ("valkey/sessions" in result.output) == shown
    assert (f"No instance of stack {stack} in namespace valkey" in result.output) != shown


def test_advice_after_an_oom_kill_is_given_once(api: Api, fake: FakeApi, run: Run) -> None:
    desired = DesiredState(shards=1, replicas=0, port=1)
    record(api, "Ready", desired, formed=True)
    fake.put(f"{SETS}/sessions-s0", workload(0, replicas=1))
    killed = pod(0, podIP="127.0.0.1", containerStatuses=[out_of_memory(state={"running": {}})])
    fake.put(f"{PODS}/sessions-s0-0", with_memory_limit(killed, spec=256 * 2**20, actual="256Mi"))
    output = " ".join(run().output.lower().split())
    assert output.count("raise the memory limit") == 1
    assert "512mi" in output


def test_instances_share_the_lists_of_their_namespace(run: Run, api: Api, fake: FakeApi) -> None:
    for name in ("one", "two", "three"):
        write_status(api, "valkey", name, f"acme/valkey/prod/{name}", InstanceStatus("Ready", desired=SINGLE))
    fake.seen.clear()
    run()
    paths = [path.partition("?")[0] for _, path in fake.seen]
    assert paths.count("/api/v1/namespaces/valkey/services") == 1
    assert paths.count("/api/v1/namespaces/valkey/persistentvolumeclaims") == 1
