"""Tests of waiting for terminating objects before they are created again."""

from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from valkeyctl.dataplane.operation import SILENT
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiError
from valkeyctl.kube.ownership import ObjectRef, terminating_objects, wait_for_deletion

TERMINATING: dict[str, Any] = {
    "metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["foregroundDeletion"]}
}
LIVE: dict[str, Any] = {"metadata": {}}
WORKLOAD, SERVICE = ObjectRef("apps/v1", "StatefulSet", "sessions-s3"), ObjectRef("v1", "Service", "sessions")
CLAIM = ObjectRef("v1", "PersistentVolumeClaim", "data-sessions-s3-0")
PATH = "/apis/apps/v1/namespaces/valkey/statefulsets/sessions-s3"


def test_pvc_is_awaited_only_after_its_statefulset_is_gone() -> None:
    # A PVC is deleted only after its Pod, which lives as long as its StatefulSet. Waiting would deadlock.
    assert terminating_objects({CLAIM: TERMINATING, WORKLOAD: LIVE}) == []
    assert terminating_objects({CLAIM: TERMINATING, WORKLOAD: TERMINATING}) == [WORKLOAD]
    assert terminating_objects({CLAIM: TERMINATING}) == [CLAIM]


def test_timeout_suggests_fix(api: Api, fake: FakeApi) -> None:
    fake.put(PATH, TERMINATING)
    with pytest.raises(ApiError, match=r"still terminating.*StatefulSet sessions-s3") as raised:
        wait_for_deletion(api, "valkey", {WORKLOAD: TERMINATING}, SILENT, timeout_s=0)
    assert "kubectl -n valkey get pods" in str(raised.value)
