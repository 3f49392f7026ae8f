"""Tests of the check for selectors that overlap with those of other applications."""

import json
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.operations.changes import change
from tests.unit.providers.instance import OWNER, props
from tests.unit.providers.preflight_checks import refusals
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.labels import (
    INSTANCE_LABEL,
    JOB_NAME,
    NAME_LABEL,
    OWNER_ANNOTATION,
    REVISION_ANNOTATION,
    SENTINEL_NAME,
    SHARD_LABEL,
    instance_labels,
)
from valkeyctl.kube.ownership import kind_path
from valkeyctl.operations.check.neighbors import check_selectors

BUDGET = "PodDisruptionBudget"
VERSIONS = {BUDGET: "policy/v1", "StatefulSet": "apps/v1", "Deployment": "apps/v1"}
RELEASE = {NAME_LABEL: "valkey", INSTANCE_LABEL: "sessions"}
OWNED = {OWNER_ANNOTATION: OWNER}


def inputs(fake: FakeApi, budgets: tuple[str, ...] = ("sessions",), **pod_labels: str) -> Object:
    """Return the inputs of an instance with servers, Sentinels and backups."""

    def template(own: dict[str, str]) -> Object:
        return {"metadata": {"labels": instance_labels("sessions") | pod_labels | own}}

    pods = [
        ("sessions-s0", "", template({SHARD_LABEL: "0"})),
        ("sessions-sentinel", "sentinel", template({NAME_LABEL: SENTINEL_NAME})),
    ]
    jobs = [("sessions-backup", "", {"jobTemplate": {"spec": {"template": template({NAME_LABEL: JOB_NAME})}}})]
    names = [("StatefulSet", "sessions-s0"), *((BUDGET, name) for name in budgets)]
    objects = [{"apiVersion": VERSIONS[kind], "kind": kind, "name": name} for kind, name in names]
    return props(fake, objects=objects, pod_templates=json.dumps(pods), job_templates=json.dumps(jobs))


def put(fake: FakeApi, kind: str, name: str, spec: Object | None = None, **metadata: Any) -> Object:
    path = kind_path(VERSIONS.get(kind, "v1"), kind, "valkey", name)
    return fake.put(path, {"metadata": metadata, "spec": spec or {}})


def install_release(fake: FakeApi) -> None:
    put(fake, "Pod", "old-0", labels=RELEASE)
    put(fake, "Service", "old", {"selector": RELEASE})
    put(fake, BUDGET, "old", {"selector": {"matchLabels": RELEASE}})


def warnings(olds: Object, news: Object) -> str:
    engine = Mock()
    check_selectors(change(olds, news, engine))
    return " ".join(call.args[0] for call in engine.warn.call_args_list)


def cause(olds: Object, news: Object) -> str:
    with pytest.raises(ChangeRefusedError) as raised:
        warnings(olds, news)
    return raised.value.cause


def test_preview_refuses_the_name_of_a_helm_release(fake: FakeApi) -> None:
    install_release(fake)
    refusal = refusals({}, inputs(fake))
    for fact in ("Service old", f"{BUDGET} old", "Pod old-0", "another name"):
        assert fact in refusal


@pytest.mark.parametrize("kind", ["StatefulSet", "Deployment"])
def test_release_that_is_scaled_to_zero_counts(fake: FakeApi, kind: str) -> None:
    put(fake, kind, "old", {"template": {"metadata": {"labels": RELEASE}}}, labels=RELEASE)
    assert f"{kind} old" in cause({}, inputs(fake))


@pytest.mark.parametrize("name", ["valkey", SENTINEL_NAME, JOB_NAME])
def test_no_own_selector_may_match_a_foreign_pod(fake: FakeApi, name: str) -> None:
    put(fake, "Pod", "other", labels=RELEASE | {NAME_LABEL: name})
    assert "Pod other" in cause({}, inputs(fake))


def test_ordinary_neighbors_are_accepted(fake: FakeApi) -> None:
    application = RELEASE | {NAME_LABEL: "web"}
    put(fake, "Pod", "web", labels=application)
    put(fake, "Pod", "another-instance", labels=instance_labels("carts"))
    put(fake, "Pod", "lost-a-label", labels=RELEASE, annotations={REVISION_ANNOTATION: "1"})
    put(fake, "Pod", "uninstalled", labels=RELEASE, deletionTimestamp="2026-01-01T00:00:00Z")
    put(fake, "Pod", "helm-test", labels=RELEASE)["status"] = {"phase": "Succeeded"}
    put(fake, "Service", "web", {"selector": application})
    put(fake, "Service", "users-own", {"selector": RELEASE})
    put(fake, "Service", "all-instances", {"selector": {NAME_LABEL: "valkey"}})
    put(fake, "Service", "without-selector")
    put(fake, BUDGET, "web", {"selector": {"matchLabels": application}})
    put(fake, BUDGET, "without-selector")
    put(fake, BUDGET, "sessions", {"selector": {"matchLabels": RELEASE}}, annotations=OWNED)
    assert warnings({}, inputs(fake)) == ""


@pytest.mark.parametrize(
    ("selector", "conflicting", "unrelated"),
    [
        ({}, "sessions", ()),
        ({"matchLabels": {SHARD_LABEL: "2"}}, "sessions-s2", ("sessions-sentinel",)),
        (
            {"matchExpressions": [{"key": NAME_LABEL, "operator": "NotIn", "values": ["valkey"]}]},
            "sessions-sentinel",
            ("sessions",),
        ),
    ],
)
def test_users_budget_is_refused_only_as_a_second_one(
    fake: FakeApi, selector: Object, conflicting: str, unrelated: tuple[str, ...]
) -> None:
    put(fake, BUDGET, "team", {"selector": selector})
    assert f"{BUDGET} team" in cause({}, inputs(fake, (conflicting,)))
    assert warnings({}, inputs(fake, unrelated)) == ""


def test_running_instance_is_refused_only_a_new_overlap(fake: FakeApi) -> None:
    install_release(fake)
    put(fake, "StatefulSet", "sessions-s0", annotations=OWNED)
    put(fake, "Pod", "web", labels={"app": "web"})
    put(fake, "Service", "web", {"selector": {"app": "web"}})
    assert "Service old" in warnings(inputs(fake), inputs(fake, team="a"))
    assert "Service old" in warnings({}, inputs(fake)), "an adoption"
    assert f"{BUDGET} old" in warnings(inputs(fake, ()), inputs(fake))
    refused = cause(inputs(fake), inputs(fake, app="web"))
    assert "Service web" in refused
    assert "Service old" not in refused


def test_unchanged_instance_costs_no_request_unless_it_is_lost(fake: FakeApi) -> None:
    install_release(fake)
    assert warnings(inputs(fake), inputs(fake)) == ""
    assert fake.seen == []
    assert "Service old" in cause(inputs(fake) | {"lost": True}, inputs(fake))


def test_missing_permission_skips_only_its_kind(fake: FakeApi) -> None:
    fake.fault = lambda _, path: 403 if "/deployments" in path or "/poddisruptionbudgets" in path else None
    assert warnings({}, inputs(fake, ())) == ""
    install_release(fake)
    assert "Service old" in cause({}, inputs(fake, ()))
