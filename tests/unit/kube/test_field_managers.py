"""Tests of pruning stale Pulumi field managers from StatefulSets."""

from typing import Any

import pytest

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.ownership import prune_stale_managed_fields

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
