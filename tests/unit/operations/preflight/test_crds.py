"""Tests of the preview check for missing CustomResourceDefinitions."""

import pytest

from tests.unit.kube.fake_api import DISCOVERY, FakeApi
from tests.unit.operations.preflight.test_storage import storage_inputs
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.ownership import ObjectRef, delete_owned
from valkeyctl.providers.preflight import PreflightProvider

CERTIFICATE = {"apiVersion": "cert-manager.io/v1", "kind": "Certificate", "name": "sessions-cert"}


def test_preview_fails_until_the_crd_is_installed(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    inputs = {**storage_inputs(fake, 1), "objects": [CERTIFICATE]}
    (failure,) = PreflightProvider().check({}, inputs).failures
    for fact in ("networking.tls.certificate.issuerRef", "Certificate in cert-manager.io/v1", "Install cert-manager"):
        assert fact in failure.reason
    monkeypatch.setitem(DISCOVERY, "cert-manager.io/v1", [("certificates", "Certificate")])
    assert PreflightProvider().check({}, inputs).failures == []


def test_instance_can_be_deleted_after_the_crd_was_removed(api: Api) -> None:
    assert delete_owned(api, "valkey", [ObjectRef(*CERTIFICATE.values())], ["owner"]) == []
