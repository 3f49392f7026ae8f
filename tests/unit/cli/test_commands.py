"""The `connect`, `logs`, `doctor` and `report` commands, without a Kubernetes cluster."""

import re
from collections.abc import Iterator, Mapping
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, pod
from valkey_components.manifests.rbac import replication_rules, rules
from valkeyctl.cli import doctor, logs
from valkeyctl.cli.connect import Replies, primary_among, select_pod
from valkeyctl.cli.doctor import Level, diagnose
from valkeyctl.cli.logs import Container, InstanceLogs, LogLine, print_log
from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.cli.report import REDACTED, redact, sanitized, secret_names
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiBusyError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.records.desired_state import DesiredState
from valkeyctl.kube.records.status import (
    ShardAges,
)

A, B = Container("a", "server"), Container("b", "agent")
RUNNING: Object = {"state": {"running": {}}}


def instance(api: Api, **desired: Any) -> FoundInstance:
    return FoundInstance(api, "valkey", "sessions", None, DesiredState(replicas=1, **desired), "replica", "", "")


def replies(*roles: str) -> Replies:
    return {f"pod{number}": ServerInfo({"role": role, "loading": "0"}) for number, role in enumerate(roles)}


def test_connect_selects_the_current_primary_or_the_named_member(api: Api, fake: FakeApi) -> None:
    assert primary_among(instance(api), 0, replies("slave", "master")) == "pod1"
    fake.put(f"{PODS}/sessions-s0-1", pod(0, 1))
    assert select_pod(instance(api), "direct", shard=0, pod="sessions-s0-1") == "sessions-s0-1"
    with pytest.raises(ValkeyctlError, match="not a member"):
        select_pod(instance(api), "direct", shard=0, pod="other")
    with pytest.raises(ValkeyctlError, match="paused"):
        select_pod(instance(api, paused=True), "direct", shard=0, pod=None)


@pytest.mark.parametrize(
    ("shard", "found", "expected"),
    [
        (0, {**replies("slave"), "pod1": ValkeyctlError("timed out")}, "(?s)no reachable primary.*timed out"),
        (0, replies("master", "master"), "2 reachable primaries"),
        (1, {}, "no shard 1"),
    ],
)
def test_connect_does_not_guess_a_member(api: Api, shard: int, found: Replies, expected: str) -> None:
    with pytest.raises(ValkeyctlError, match=expected):
        primary_among(instance(api, shards=1), shard, found)


def test_suggested_commands_name_the_namespace_of_their_instance() -> None:
    """The Role for on-call cannot search all namespaces, and two of them may have an instance of the same name."""
    sources = "".join(path.read_text() for path in Path(doctor.__file__).parent.rglob("*.py"))
    commands = re.findall(r"valkeyctl [a-z -]+ \{[\w.]*instance\}[^`\n]*", sources)
    assert commands
    assert [command for command in commands if " -n " not in command] == []


def test_logs_are_merged_by_time_and_survive_an_unreadable_one(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    lost = Container("c", "server")

    def stream(_self: object, container: Container, *_: object) -> Iterator[LogLine]:
        if container == lost:
            raise ApiBusyError("failed", cause="node is down", status=500)
        return (LogLine(time, container, time) for time in {A: "14", B: "23"}[container])

    monkeypatch.setattr(InstanceLogs, "containers", lambda _: dict.fromkeys((A, B, lost), RUNNING))
    monkeypatch.setattr(InstanceLogs, "_stream", stream)
    lines = InstanceLogs(api, "valkey", "sessions").merged({})
    assert [line.text for line in lines] == ["cannot read this log: node is down", "1", "2", "3", "4"]


def test_follow_reopens_a_log_without_repeating_lines(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    responses = iter(["12", "23", "34"])
    queries: list[Mapping[str, Any]] = []

    def stream(_self: object, container: Container, query: Mapping[str, Any], _timeout_s: float) -> Iterator[LogLine]:
        queries.append(query)
        return (LogLine(time, container, "") for time in next(responses, ""))

    monkeypatch.setattr(logs, "_DISCOVERY_INTERVAL_S", 0.01)
    monkeypatch.setattr(InstanceLogs, "containers", lambda _: {A: RUNNING})
    monkeypatch.setattr(InstanceLogs, "_stream", stream)
    followed = islice(InstanceLogs(api, "valkey", "sessions").follow({"tailLines": 2}), 4)
    assert [line.time for line in followed] == ["1", "2", "3", "4"]
    assert queries[:2] == [{"tailLines": 2}, {"sinceTime": "2", "follow": "true"}]


def test_log_cannot_send_escape_sequences_to_the_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    print_log([LogLine("2026-01-02T03:04:05.678901234Z", A, "\x1b[2J[red]x")])
    assert capsys.readouterr().out == "2026-01-02T03:04:05.678Z a/server ?[2J[red]x\n"


def test_doctor_names_what_is_missing(api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    get = Api.get
    monkeypatch.setattr(
        Api,
        "get",
        lambda self, path, *rest: {"gitVersion": "v1.28.3"} if path == "/version" else get(self, path, *rest),
    )
    monkeypatch.setattr(doctor, "_is_allowed", lambda _api, _namespace, _resource, verb: verb != "bind")
    quota = {"spec": {"hard": {"limits.cpu": "2", "pods": "4"}}, "status": {"used": {"pods": "4"}}}
    fake.put("/api/v1/namespaces/valkey/resourcequotas/team", {"metadata": {"name": "team"}, **quota})
    problems = [one for one in diagnose(api, "valkey", "gp3") if one.level in (Level.ERROR, Level.WARNING)]
    expected = [
        (Level.ERROR, "Kubernetes 1.28 is not supported"),
        (Level.ERROR, "roles.rbac.authorization.k8s.io: bind"),
        (Level.ERROR, "StorageClass 'gp3'"),
        (Level.WARNING, "no pods left"),
        (Level.WARNING, "requires a CPU limit"),
    ]
    for finding, (level, text) in zip(problems, expected, strict=True):
        assert (finding.level, text in finding.detail) == (level, True), finding
        assert finding.remedy


def test_doctor_checks_every_permission_that_the_deployer_grants_to_the_agents() -> None:
    """Kubernetes rejects a Role with a permission that its creator lacks."""
    for rule in (*rules("a", shards=1, replicas=1, secret="auth"), *replication_rules("a")):  # noqa: S106
        resource = ".".join(filter(None, (*rule["resources"], *rule["apiGroups"])))
        assert set(rule["verbs"]) <= set(doctor.DEPLOYER_PERMISSIONS[resource]), resource


def test_doctor_notes_missing_optional_permissions(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    get = Api.get
    monkeypatch.setattr(Api, "get", lambda self, path, *rest: {} if path == "/version" else get(self, path, *rest))
    monkeypatch.setattr(doctor, "_is_allowed", lambda _api, _namespace, resource, _verb: resource != "deployments.apps")
    required, optional = (one for one in diagnose(api, "valkey") if one.check == "RBAC")
    assert (required.level, optional.level) == (Level.OK, Level.NOTE)
    assert "`workloadType: Deployment` needs deployments.apps: get, list" in optional.detail


@pytest.mark.parametrize("served", ["/version", "/apis/security.openshift.io"])
def test_doctor_checks_the_permission_of_openshift_only_there(
    api: Api, monkeypatch: pytest.MonkeyPatch, served: str
) -> None:
    get, known = Api.get, ("/version", served)
    monkeypatch.setattr(Api, "get", lambda self, path, *rest: {} if path in known else get(self, path, *rest))
    monkeypatch.setattr(doctor, "_is_allowed", lambda _api, _namespace, resource, _verb: "/restricted" not in resource)
    assert any("/restricted: create" in one.detail for one in diagnose(api, "valkey")) == ("openshift" in served)


def test_doctor_stops_if_the_api_server_rejects_the_kubeconfig(api: Api, fake: FakeApi) -> None:
    fake.fault = lambda _method, _path: 401
    assert [(one.level, one.check) for one in diagnose(api, "valkey")] == [(Level.ERROR, "kubeconfig")]


def test_report_omits_literal_variables_and_finds_every_secret() -> None:
    variables = [{"name": "TOKEN", "value": "hunter2"}, {"name": "P", "valueFrom": {"secretKeyRef": {"name": "a"}}}]
    volumes = [{"secret": {"secretName": "b"}}, {"projected": {"sources": [{"secret": {"name": "c"}}]}}]
    pod = {
        "metadata": {"annotations": {"kubectl.kubernetes.io/last-applied-configuration": "hunter2"}},
        "spec": {"containers": [{"env": variables}], "volumes": volumes},
    }
    assert "hunter2" not in str(sanitized([pod]))
    assert "TOKEN" in str(sanitized([pod]))
    assert sorted(secret_names(pod)) == ["a", "b", "c"]
    assert redact("on hunter2-long hunter2", ["hunter2", "hunter2-long", "on"]) == f"on {REDACTED} {REDACTED}"


def test_status_keeps_the_age_of_a_shard_until_it_is_removed() -> None:
    both = ShardAges().after({"s0": "a"}, "1", is_ready=True).after({"s0": "b", "s1": "c"}, "2", is_ready=True)
    assert both.after({"s1": "c"}, "3", is_ready=False).since == {"s0": "1", "s1": "2"}
    assert both.after({"s0": "a"}, "3", is_ready=True).since == {"s0": "1"}
