"""Tests of the dry run of Pod templates, and of the change between disruption budget modes.

The messages are those of a real API server.
"""

import json
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.operations.changes import change
from tests.unit.operations.preflight.inputs import storage_inputs
from tests.unit.providers.requests import first_request
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.kube.labels import OWNER_ANNOTATION, instance_labels
from valkeyctl.operations.apply.preparation import sequence
from valkeyctl.operations.apply.preparation.objects import delete_replaced_budgets
from valkeyctl.operations.check.pod_templates import PodRejectedError
from valkeyctl.providers.preflight import PreflightProvider

TEMPLATE: Object = {
    "metadata": {"labels": instance_labels("sessions")},
    "spec": {
        "serviceAccountName": "sessions-agent",
        "priorityClassName": "databases",
        "containers": [{"name": "server"}, {"name": "proxy", "ports": [{"containerPort": 0}]}],
        "volumes": [{"name": "config"}],
    },
}
FORBIDDEN = 'pods "sessions-s0-x7k2p" is forbidden: '
UNDECODABLE = 'Pod in version "v1" cannot be handled as a Pod: strict decoding error: '
Response = tuple[int, str] | None


class Admission:
    """Scripted responses to the dry runs. `respond` gets the path and the object, and returns None to admit it."""

    def __init__(self, fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
        self.respond: Callable[[str, Object], Response] = lambda _path, _body: None
        self.may_create = True
        self.received: list[Object] = []
        self._fake, self._serve = fake, fake.serve
        monkeypatch.setattr(fake, "serve", self._intercept)

    def _intercept(self, method: str, target: str, body: Any) -> tuple[int, Object]:
        if target.endswith("/selfsubjectaccessreviews"):
            return 201, {"status": {"allowed": self.may_create}}
        if method != "POST":
            return self._serve(method, target, body)
        if target.endswith("/statefulsets?dryRun=All"):
            return 201, body
        assert target.endswith("?dryRun=All&fieldValidation=Strict")
        self.received.append(body)
        response = self.respond(target, body)
        return (201, body) if response is None else (response[0], {"message": response[1]})

    def inputs(self, key: str = "") -> Object:
        return storage_inputs(self._fake, 1) | {"pod_templates": json.dumps([["sessions-s0", key, TEMPLATE]])}

    def refusal(self, key: str = "") -> PodRejectedError:
        with pytest.raises(PodRejectedError) as raised:
            PreflightProvider().on_check({}, self.inputs(key), first_request())
        return raised.value


@pytest.fixture
def admission(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Admission:
    return Admission(fake, monkeypatch)


def test_unchanged_instance_is_not_checked(admission: Admission) -> None:
    inputs = admission.inputs()
    PreflightProvider().check(inputs, inputs)
    assert admission.received == []


@pytest.mark.parametrize(
    ("key", "response", "cause"),
    [
        (
            "",
            (422, 'Pod "sessions-s0-x7k2p" is invalid: spec.containers[1].ports[0].containerPort: Required value'),
            "containers[proxy].ports[0].containerPort: Required value",
        ),
        (
            "sentinel",
            (
                400,
                f'{UNDECODABLE}unknown field "spec.affinity.node", unknown field "spec.securityContext.runAs"',
            ),
            'unknown field "sentinel.scheduling.affinity.node", unknown field "sentinel.podSecurityContext.runAs"',
        ),
        ("", (403, f'{FORBIDDEN}violates PodSecurity "restricted:latest"'), 'violates PodSecurity "restricted:latest"'),
    ],
)
def test_rejection_is_reported_with_spec_keys(admission: Admission, key: str, response: Response, cause: str) -> None:
    admission.respond = lambda _path, _body: response
    assert admission.refusal(key).cause == cause


def test_full_quota_is_a_warning_for_a_new_instance(admission: Admission, capsys: pytest.CaptureFixture[str]) -> None:
    cause = "exceeded quota: q, requested: limits.cpu=2, used: limits.cpu=0, limited: limits.cpu=1"
    admission.respond = lambda _path, _body: (403, f"{FORBIDDEN}{cause}")
    inputs = admission.inputs()
    PreflightProvider().on_check({}, inputs, first_request())
    assert f"`resources` is lowered: {cause}" in capsys.readouterr().err
    PreflightProvider().on_check(inputs | {"pod_templates": "[]"}, inputs, first_request())
    assert len(admission.received) == 2
    assert "quota" not in capsys.readouterr().err


def test_fields_are_validated_before_the_namespace_exists(admission: Admission) -> None:
    invalid = (
        'PodTemplate "a" is invalid: [template.labels: Invalid value, template.spec.containers[1].image: Required]'
    )
    admission.respond = lambda path, _body: (422, invalid) if "/default/podtemplates" in path else (404, "not found")
    assert admission.refusal().cause == "[podLabels: Invalid value, containers[proxy].image: Required]"


@pytest.mark.parametrize(
    ("response", "may_create"),
    [
        ((403, f"{FORBIDDEN}exceeded quota: q, requested: pods=1"), True),
        ((403, f"{FORBIDDEN}error looking up service account valkey/default"), True),
        ((403, 'pods is forbidden: User "me" cannot create resource "pods"'), False),
        ((404, 'namespaces "valkey" not found'), True),
        ((500, "failed calling webhook"), True),
    ],
)
def test_inconclusive_dry_run_passes(admission: Admission, response: Response, *, may_create: bool) -> None:
    admission.respond, admission.may_create = lambda _path, _body: response, may_create
    assert PreflightProvider().check({}, admission.inputs()).failures == []
    assert admission.received


def test_missing_priority_class_warns_and_the_rest_is_checked(
    admission: Admission, capsys: pytest.CaptureFixture[str]
) -> None:
    missing = f"{FORBIDDEN}no PriorityClass with name databases was found"
    admission.respond = lambda _path, pod: (403, missing if "priorityClassName" in pod["spec"] else "denied")
    assert admission.refusal().cause == "denied"
    assert "scheduling.priorityClassName: PriorityClass 'databases'" in capsys.readouterr().err


def test_update_refuses_a_priority_class_that_is_still_missing(admission: Admission) -> None:
    admission.respond = lambda _path, _pod: (403, f"{FORBIDDEN}no PriorityClass with name databases was found")
    news = admission.inputs()
    olds = news | {"pod_templates": news["pod_templates"].replace("databases", "former")}
    assert not PreflightProvider().diff("id", news, news).changes
    assert PreflightProvider().diff("id", olds, news).changes
    with pytest.raises(PodRejectedError, match="PriorityClass 'databases'"):
        PreflightProvider().update("id", olds, news)


@pytest.mark.parametrize(
    ("old", "new", "kept"),
    [
        (["sessions"], ["sessions-s0", "sessions-s1"], []),
        (["sessions-s0", "sessions-s1"], ["sessions"], []),
        (["sessions-s0", "sessions-s1"], ["sessions-s0"], ["sessions-s0", "sessions-s1"]),
        (["sessions-s0", "sessions-s1"], [], []),
        (["sessions", "sessions-sentinel"], ["sessions-sentinel"], ["sessions-sentinel"]),
    ],
    ids=["to Shard", "to Cluster", "scale-in", "Shard to Disabled", "Cluster to Disabled"],
)
def test_only_overlapping_budgets_are_deleted_early(
    fake: FakeApi, old: list[str], new: list[str], kept: list[str]
) -> None:
    olds, news = (
        storage_inputs(fake, 1)
        | {"objects": [{"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "name": name} for name in names]}
        for names in (old, new)
    )
    budgets = "/apis/policy/v1/namespaces/valkey/poddisruptionbudgets"
    for name in old:
        fake.put(f"{budgets}/{name}", {"metadata": {"annotations": {OWNER_ANNOTATION: news["owner"]}}})
    delete_replaced_budgets(change(olds, news))
    assert [path.rpartition("/")[2] for path in fake.objects if path.startswith(budgets)] == kept


@pytest.mark.parametrize("step", ["dry_run_config", "dry_run_capacity", "prepare_scale_in", "pause_or_resume"])
def test_refused_update_keeps_the_previous_budget(fake: FakeApi, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    news = storage_inputs(fake, 1)
    olds = news | {"objects": [{"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "name": "sessions"}]}
    budget = "/apis/policy/v1/namespaces/valkey/poddisruptionbudgets/sessions"
    fake.put(budget, {"metadata": {"annotations": {OWNER_ANNOTATION: news["owner"]}}})
    monkeypatch.setattr(sequence, step, Mock(side_effect=[BlockedError("refused"), None]))
    with pytest.raises(BlockedError):
        sequence.prepare_update(change(olds, news))
    assert budget in fake.objects
    sequence.prepare_update(change(olds, news))
    assert budget not in fake.objects
