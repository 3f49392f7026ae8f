"""Tests of the changes to objects that Pulumi also manages: stale field managers, and added metadata."""

from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.ownership import ObjectRef, prune_stale_managed_fields, replace_added_metadata

SET = "/apis/apps/v1/namespaces/valkey/statefulsets/sessions-s0"
REVISION = {"f:metadata": {"f:annotations": {"f:valkeyctl/revision": {}}}}
WHOLE = {"f:spec": {"f:selector": {}, "f:template": REVISION}}
STALE = {"f:spec": {"f:selector": {}, "f:template": {"f:spec": {"f:volumes": {}}}}}
PATCH = {"f:metadata": {"f:labels": {"f:theirs": {}}}}


@pytest.mark.parametrize(
    ("fields", "dropped"),
    [([STALE, WHOLE, PATCH], [0]), ([WHOLE, WHOLE], []), ([WHOLE], []), ([STALE], [])],
    ids=["stale, current and patch", "two current", "one current", "none has a revision"],
)
def test_manager_with_stale_template_is_pruned(
    api: Api, monkeypatch: pytest.MonkeyPatch, fields: list[dict[str, Any]], dropped: list[int]
) -> None:
    managers = [
        {"manager": f"pulumi-kubernetes-{n}", "operation": "Apply", "fieldsV1": each} for n, each in enumerate(fields)
    ]
    claims = {"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}
    workload = {"metadata": {"name": "sessions-s0", "managedFields": managers}, "spec": claims}
    applied = list[tuple[str, Any, str]]()
    monkeypatch.setattr(api, "apply", lambda path, body, manager: applied.append((path, body["spec"], manager)))
    prune_stale_managed_fields(api, "valkey", [workload])
    # volumeClaimTemplates is immutable, so the apply must keep it.
    assert applied == [(SET, claims, f"pulumi-kubernetes-{n}") for n in dropped]


@pytest.mark.parametrize(
    ("annotations", "before", "after"),
    [
        ({"pulumi.com/patchForce": "true"}, {"team": "a", "gone": "a"}, {"team": "b", "new": "b"}),
        ({"pulumi.com/patchForce": "true"}, {"team": "own", "gone": "own"}, {"team": "own", "gone": "own", "new": "b"}),
        ({}, {"team": "of a killed update", "theirs": "c"}, {"team": "b", "new": "b", "theirs": "c"}),
        ({"valkeyctl/owner": "another"}, {"team": "a"}, {"team": "a"}),
    ],
    ids=["Pulumi's", "more specific key", "written directly", "foreign"],
)
def test_added_labels_are_replaced(
    api: Api, fake: FakeApi, annotations: dict[str, str], before: Any, after: Any
) -> None:
    fake.put(SET, {"metadata": {"labels": before, "annotations": {"valkeyctl/owner": "me", **annotations}}})
    found, old = [ObjectRef("apps/v1", "StatefulSet", "sessions-s0")], {"labels": {"team": "a", "gone": "a"}}
    replace_added_metadata(api.with_metadata({"labels": {"team": "b", "new": "b"}}), "valkey", found, ["me"], old)
    assert api.get(SET)["metadata"]["labels"] == after


def test_added_metadata_needs_no_access_to_pvcs(api: Api, fake: FakeApi) -> None:
    fake.put(SET, {"metadata": {"annotations": {"valkeyctl/owner": "me"}}})
    fake.fault = lambda _, path: 403 if "/persistentvolumeclaims" in path else None
    found = [ObjectRef("apps/v1", "StatefulSet", "sessions-s0")]
    replace_added_metadata(api.with_metadata({"labels": {"team": "a"}}), "valkey", found, ["me"], None)
    assert api.get(SET)["metadata"]["labels"] == {"team": "a"}
