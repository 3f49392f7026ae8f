"""Tests of evicting and deleting a Pod with a UID precondition."""

from unittest.mock import Mock

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, pod
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiBusyError, ApiError, ApiForbiddenError
from valkeyctl.kube.pods.eviction import delete_pod, evict

PATH = f"{PODS}/sessions-s0-1"


@pytest.fixture
def uid(fake: FakeApi) -> str:
    return str(fake.put(PATH, pod(0, 1))["metadata"]["uid"])


def test_eviction_deletes_pod_and_is_idempotent(api: Api, fake: FakeApi, uid: str) -> None:
    assert evict(api, "valkey", "sessions-s0-1", uid=uid) == ""
    assert "deletionTimestamp" in fake.objects[PATH]["metadata"]
    assert evict(api, "valkey", "sessions-s0-1", uid=uid) == "", "already terminating"
    fake.stop_deleted_pods()
    assert PATH not in fake.objects
    assert ("POST", f"{PATH}/eviction") in fake.seen
    assert evict(api, "valkey", "sessions-s0-1", uid=uid) == "", "already deleted"


def test_pod_with_another_uid_is_not_deleted(api: Api, fake: FakeApi, uid: str) -> None:
    assert evict(api, "valkey", "sessions-s0-1", uid="another") == ""
    delete_pod(api, "valkey", "sessions-s0-1", uid="another")
    assert fake.is_alive(PATH)
    delete_pod(api, "valkey", "sessions-s0-1", uid=uid)
    fake.stop_deleted_pods()
    assert PATH not in fake.objects
    delete_pod(api, "valkey", "sessions-s0-1", uid=uid)


def test_second_budget_is_reported_with_a_fix() -> None:
    cause = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support."
    api = Mock()
    api.without_throttle_wait().create.side_effect = ApiBusyError("POST failed", cause=cause, status=500)
    with pytest.raises(ApiError, match="cannot evict Pod sessions-s0-1") as raised:
        evict(api, "valkey", "sessions-s0-1", uid="1")
    assert raised.value.cause == cause
    assert "kubectl -n valkey get pdb" in raised.value.remedy


@pytest.mark.parametrize(("status", "kind"), [(403, ApiForbiddenError), (500, ApiBusyError)])
def test_other_eviction_failures_raise(api: Api, fake: FakeApi, uid: str, status: int, kind: type[Exception]) -> None:
    fake.fault = lambda method, _path: status if method == "POST" else None
    with pytest.raises(kind):
        evict(api, "valkey", "sessions-s0-1", uid=uid)
