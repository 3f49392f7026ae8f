"""Tests of the preflight check that refuses an unsupported Kubernetes version before any write."""

from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.providers.test_providers import OBJECTS, props
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiUnreachableError
from valkeyctl.operations.preflight.checks import (
    KubernetesTooOldError,
    check_kubernetes_version,
    parse_kubernetes_version,
)
from valkeyctl.providers.preflight import PreflightProvider


def serve_version(fake: FakeApi, version: dict[str, Any]) -> None:
    """Make the fake API server return `version` for `GET /version`."""
    original_serve = fake.serve

    def serve(method: str, target: str, body: Any) -> tuple[int, Any]:
        return (200, version) if target == "/version" else original_serve(method, target, body)

    fake.serve = serve  # pyright: ignore[reportAttributeAccessIssue]


@pytest.mark.parametrize(
    ("version", "numbers"),
    [
        ({"major": "1", "minor": "34", "gitVersion": "v1.34.2"}, (1, 34)),
        ({"major": "1", "minor": "29+", "gitVersion": "v1.29.6-eks-db838b0"}, (1, 29)),
        ({"major": "1", "minor": "28+"}, (1, 28)),
        ({"gitVersion": "v2.0.0-alpha.1"}, (2, 0)),
        ({"major": "", "minor": "", "gitVersion": "unknown"}, None),
        ({}, None),
    ],
)
def test_kubernetes_version_is_parsed(version: dict[str, str], numbers: tuple[int, int] | None) -> None:
    assert parse_kubernetes_version(version) == numbers


@pytest.mark.parametrize("version", [{"gitVersion": "v1.29.0"}, {"gitVersion": "v1.35.1"}, {"gitVersion": "own"}])
def test_supported_or_unparsable_version_is_accepted(fake: FakeApi, api: Api, version: dict[str, str]) -> None:
    serve_version(fake, version)
    check_kubernetes_version(api)


@pytest.mark.parametrize("status", [403, 404, 503])
def test_failed_version_request_is_ignored(fake: FakeApi, api: Api, status: int) -> None:
    fake.fault = lambda _method, path: status if path == "/version" else None
    check_kubernetes_version(api)


def test_unreachable_api_server_fails_version_check(fake: FakeApi, api: Api) -> None:
    fake.close()
    with pytest.raises(ApiUnreachableError):
        check_kubernetes_version(api)


def test_old_version_is_refused_in_check_create_and_update(fake: FakeApi) -> None:
    serve_version(fake, {"gitVersion": "v1.28.15"})
    news = props(fake, objects=OBJECTS)
    (failure,) = PreflightProvider().check({}, news).failures
    assert "Kubernetes 1.28 is not supported" in failure.reason
    assert "Upgrade the Kubernetes cluster" in failure.reason
    for attempt in (lambda: PreflightProvider().create(news), lambda: PreflightProvider().update("id", news, news)):
        with pytest.raises(KubernetesTooOldError):
            attempt()
    assert {method for method, _ in fake.seen} == {"GET"}


def test_delete_succeeds_on_old_version(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("valkeyctl.providers.base.requested_urn", lambda: "urn:pulumi:test::test::Preflight::test")
    serve_version(fake, {"gitVersion": "v1.28.15"})
    PreflightProvider().delete("valkey/sessions", props(fake, objects=OBJECTS))
