"""Tests of the inputs of `Preflight`, and of its checks of the Kubernetes version and of custom kinds."""

from typing import Any

import pytest

from tests.unit.components.recording import declare
from tests.unit.kube.fake_api import DISCOVERY, FakeApi
from tests.unit.operations.changes import assignment, change
from tests.unit.operations.preflight.inputs import storage_inputs
from tests.unit.providers.instance import OBJECTS, props
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.labels import WorkloadKind
from valkeyctl.kube.ownership import ObjectRef, delete_owned
from valkeyctl.kube.records.desired_state import write_desired_state
from valkeyctl.kube.records.storage import NO_STORAGE, Storage
from valkeyctl.operations.check import checks
from valkeyctl.operations.check.checks import (
    KubernetesTooOldError,
    check_kubernetes_version,
)
from valkeyctl.operations.inputs.change import parse_preflight
from valkeyctl.operations.inputs.props import UNKNOWN
from valkeyctl.providers.preflight import PreflightProvider


def serve_version(fake: FakeApi, version: dict[str, Any]) -> None:
    """Make the fake API server return `version` for `GET /version`."""
    original_serve = fake.serve

    def serve(method: str, target: str, body: Any) -> tuple[int, Any]:
        return (200, version) if target == "/version" else original_serve(method, target, body)

    fake.serve = serve  # pyright: ignore[reportAttributeAccessIssue]


@pytest.mark.parametrize("version", ["v1.29.0-eks-db838b0", "v2.0.0-alpha.1", "own", None])
def test_supported_or_unknown_version_is_accepted(fake: FakeApi, api: Api, version: str | None) -> None:
    serve_version(fake, {"gitVersion": version})
    fake.fault = lambda _method, _path: None if version else 403
    check_kubernetes_version(api)


@pytest.mark.parametrize("version", [{"gitVersion": "v1.28.15"}, {"major": "1", "minor": "28+"}])
def test_old_version_is_refused_in_check_create_and_update(fake: FakeApi, version: dict[str, str]) -> None:
    serve_version(fake, version)
    news = props(fake, objects=OBJECTS)
    (failure,) = PreflightProvider().check({}, news).failures
    assert "Kubernetes 1.28 is not supported" in failure.reason
    assert "Upgrade the Kubernetes cluster" in failure.reason
    for attempt in (lambda: PreflightProvider().create(news), lambda: PreflightProvider().update("id", news, news)):
        with pytest.raises(KubernetesTooOldError):
            attempt()
    assert {method for method, _ in fake.seen} == {"GET"}


CERTIFICATE = {"apiVersion": "cert-manager.io/v1", "kind": "Certificate", "name": "sessions-cert"}


def test_missing_crd_is_a_warning_in_the_preview_and_refused_by_the_update(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(checks, "CRD_TIMEOUT_S", 0.0)
    inputs = {**storage_inputs(fake, 1), "objects": [CERTIFICATE]}
    assert PreflightProvider().check({}, inputs).failures == []
    assert "networking.tls.certificate.issuerRef" in capsys.readouterr().err
    with pytest.raises(ChangeRefusedError, match=r"Certificate in cert-manager\.io/v1.*Install cert-manager"):
        PreflightProvider().create(inputs)
    monkeypatch.setitem(DISCOVERY, "cert-manager.io/v1", [("certificates", "Certificate")])
    checks.check_platform(change({}, inputs))


def test_primary_name_changes_only_with_the_sentinels(fake: FakeApi, api: Api) -> None:
    own = {"name": "mymaster", "set": "sessions-sentinel", "replicas": 3, "quorum": 2}
    write_desired_state(
        api, "valkey", assignment(props(fake, sentinel=own, architecture="failover")).published(formed=True)
    )

    def failures(**changes: str) -> str:
        inputs = props(fake, objects=[], architecture="failover", sentinels=own | changes)
        return "".join(failure.reason for failure in PreflightProvider().check({}, inputs).failures)

    assert failures() == ""
    assert failures(name="valkey.sessions", set="shared-sentinel") == ""
    assert "from mymaster to valkey.sessions" in failures(name="valkey.sessions")


def test_instance_can_be_deleted_after_the_crd_was_removed(api: Api) -> None:
    assert delete_owned(api, "valkey", [ObjectRef(*CERTIFICATE.values())], ["owner"]) == []


@pytest.mark.parametrize(
    ("value", "expected"), [(None, None), (False, NO_STORAGE), ({"size": "1Gi"}, Storage("1Gi"))], ids=str
)
def test_sentinels_without_volumes_differ_from_no_sentinels(value: object, expected: Storage | None) -> None:
    assert parse_preflight({"sentinel_storage": value}).sentinel_storage == expected


def test_any_property_may_be_unknown() -> None:
    inputs = declare("cluster", workloadType="Deployment")["Preflight sessions"].inputs
    inputs["objects"] = [{**item, "name": UNKNOWN} for item in inputs["objects"]]
    for key in inputs.keys() - {"objects"}:
        parsed = parse_preflight({**inputs, key: UNKNOWN})
        assert parsed.unknown == {key, "objects"} - {"spec_digest"}, "the digest postpones no check"
        assert parsed.workload_kind is WorkloadKind.DEPLOYMENT
