"""Tests of the preview warning about new PVCs whose StorageClass does not exist."""

from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.preflight.test_storage import create_volumes, storage_inputs
from valkeyctl.providers.preflight import PreflightProvider

CLASSES = "/apis/storage.k8s.io/v1/storageclasses"
DEFAULT = {"storageclass.kubernetes.io/is-default-class": "true"}


def class_warnings(
    capsys: pytest.CaptureFixture[str], news: dict[str, Any], olds: dict[str, Any] | None = None
) -> list[str]:
    assert PreflightProvider().check(olds or {}, news).failures == []
    return [line for line in capsys.readouterr().err.splitlines() if "StorageClass" in line]


@pytest.mark.parametrize(("key", "where"), [("storage", "persistence"), ("sentinel_storage", "sentinel.persistence")])
def test_missing_class_warning_lists_available_classes(
    fake: FakeApi, capsys: pytest.CaptureFixture[str], key: str, where: str
) -> None:
    fake.put(f"{CLASSES}/gp2", {"metadata": {"annotations": DEFAULT}})
    fake.put(f"{CLASSES}/fast", {})
    (line,) = class_warnings(capsys, storage_inputs(fake, 1, key=key, storage_class="gp3"))
    assert line.startswith(
        f"{where}.storageClassName: the Kubernetes cluster has no StorageClass 'gp3' (available: fast, gp2)"
    )
    assert class_warnings(capsys, storage_inputs(fake, 1, key=key, storage_class="fast")) == []
    assert class_warnings(capsys, storage_inputs(fake, 1, key=key)) == []


def test_missing_default_class_causes_warning(fake: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    assert (
        "no default StorageClass, and none is specified (available: none)"
        in class_warnings(capsys, storage_inputs(fake, 1))[0]
    )
    fake.put(f"{CLASSES}/fast", {"metadata": {"annotations": dict.fromkeys(DEFAULT, "false")}})
    assert (
        "no default StorageClass, and none is specified (available: fast)"
        in class_warnings(capsys, storage_inputs(fake, 1))[0]
    )


def test_no_warning_without_permission_to_list_classes(fake: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    fake.fault = lambda _method, path: 403 if "storageclasses" in path else None
    assert class_warnings(capsys, storage_inputs(fake, 1, storage_class="gp3")) == []


def test_class_is_not_checked_for_existing_pvcs(fake: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    create_volumes(fake, [1, 1])
    inputs = storage_inputs(fake, 1, storage_class="gp3")
    assert class_warnings(capsys, inputs, olds=inputs) == []
    assert not any("storageclasses" in path for _, path in fake.seen)
