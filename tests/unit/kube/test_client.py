"""Tests of the API client: error mapping, timeouts, retries and redaction of credentials."""

import socket
import time
from dataclasses import replace

import pytest

from tests.support.timeouts import LONG_WAIT_S, TIMEOUT_S
from tests.unit.kube.fake_api import FakeApi, kubeconfig_for
from valkeyctl.kube.api import client
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.api.errors import (
    ApiBusyError,
    ApiConflictError,
    ApiError,
    ApiForbiddenError,
    ApiInvalidError,
    ApiNotFoundError,
    ApiUnreachableError,
    KubeError,
)

PATH = "/api/v1/namespaces/valkey/configmaps/one"


@pytest.mark.parametrize(
    ("status", "kind"),
    [
        (400, ApiInvalidError),
        (401, ApiForbiddenError),
        (403, ApiForbiddenError),
        (404, ApiNotFoundError),
        (409, ApiConflictError),
        (418, ApiError),
        (422, ApiInvalidError),
        (429, ApiBusyError),
        (500, ApiBusyError),
        (503, ApiBusyError),
    ],
)
def test_http_status_maps_to_error_type(api: Api, fake: FakeApi, status: int, kind: type[ApiError]) -> None:
    fake.fault = lambda _method, _path: status
    with pytest.raises(ApiError) as raised:
        api.get(PATH)
    assert type(raised.value) is kind
    assert raised.value.status == status
    message = str(raised.value)
    assert "GET /api/v1/namespaces/valkey/configmaps/one" in message
    assert "context 'fake' of the given kubeconfig" in message
    assert "not-so-secret-token" not in message
    assert fake.headers[0]["authorization"] == "Bearer not-so-secret-token"


@pytest.mark.parametrize("status", [401, 403])
def test_agent_is_advised_of_its_service_account(api: Api, fake: FakeApi, status: int) -> None:
    fake.fault = lambda _method, _path: status
    with pytest.raises(ApiForbiddenError, match="ServiceAccount"):
        Api(replace(api.target, in_pod=True)).get(PATH)


@pytest.mark.parametrize("in_pod", [False, True])
def test_full_quota_is_not_called_a_missing_permission(api: Api, fake: FakeApi, *, in_pod: bool) -> None:
    fake.put(PATH, {})
    fake.admission = lambda _known, _changed: 'configmaps "one" is forbidden: exceeded quota: q'
    with pytest.raises(ApiForbiddenError) as raised:
        Api(replace(api.target, in_pod=in_pod)).merge(PATH, {"data": {"key": "value"}})
    assert "ResourceQuota" in raised.value.remedy


def test_find_returns_none_only_for_404(api: Api, fake: FakeApi) -> None:
    assert api.find(PATH) is None
    fake.fault = lambda _method, _path: 403
    with pytest.raises(ApiForbiddenError):
        api.find(PATH)


def test_refused_connection_fails_fast_and_names_server(
    api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "_RETRY_INTERVAL_S", LONG_WAIT_S)
    fake.close()
    began = time.monotonic()
    with pytest.raises(ApiUnreachableError) as raised:
        api.get(PATH)
    assert time.monotonic() - began < TIMEOUT_S
    assert fake.url in str(raised.value)
    assert "refused" in str(raised.value)
    assert isinstance(raised.value, KubeError)
    assert not isinstance(raised.value, ApiError)


def test_timeout_makes_next_request_fail_fast(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "READ_TIMEOUT_S", 0.5)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        api = connect(kubeconfig_for(f"http://127.0.0.1:{silent.getsockname()[1]}"), None)
        began = time.monotonic()
        with pytest.raises(ApiUnreachableError, match=r"did not respond within 0\.5 s"):
            api.get(PATH)
        assert 0.4 < time.monotonic() - began < TIMEOUT_S
        with pytest.raises(ApiUnreachableError, match="did not respond"):
            api.get(PATH)
        silent.settimeout(0)
        silent.accept()[0].close()
        with pytest.raises(BlockingIOError):  # The second request did not connect.
            silent.accept()


def test_read_with_retries_survives_503(api: Api, fake: FakeApi) -> None:
    fake.put(PATH, {})
    fake.fault = lambda _method, _path: 503
    with pytest.raises(ApiBusyError):
        api.get(PATH)
    failures = [503] * len(fake.seen)
    fake.fault = lambda _method, _path: failures.pop() if failures else None
    assert api.with_retries(TIMEOUT_S).get(PATH)["metadata"]["name"] == "one"


def test_writes_are_not_retried(api: Api, fake: FakeApi) -> None:
    fake.fault = lambda _method, _path: 503
    with pytest.raises(ApiBusyError):
        api.with_retries(5).merge(PATH, {})
    assert [method for method, _ in fake.seen] == ["PATCH"]


def test_collections_are_paginated(api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "PAGE_SIZE", 2)
    for number in range(5):
        fake.put(f"/api/v1/namespaces/valkey/configmaps/c{number}", {})
    found = api.items("/api/v1/namespaces/valkey/configmaps")
    assert [item["metadata"]["name"] for item in found] == [f"c{number}" for number in range(5)]
    assert len(fake.seen) == 3


def test_delete_is_idempotent_and_checks_uid(api: Api, fake: FakeApi) -> None:
    assert api.delete(PATH) is False
    first = fake.put(PATH, {})["metadata"]["uid"]
    fake.put(PATH, {"metadata": {"uid": "successor"}})
    with pytest.raises(ApiConflictError):
        api.delete(PATH, uid=first)
    assert PATH in fake.objects
    assert api.delete(PATH, uid="successor") is True


def test_repr_hides_token(api: Api) -> None:
    for shown in (repr(api), repr(api.target), str(api.target), repr(api.__dict__)):
        assert "not-so-secret-token" not in shown
