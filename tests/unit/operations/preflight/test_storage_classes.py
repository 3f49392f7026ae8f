"""A preview warns of new volumes whose class the Kubernetes cluster hasn't, before `up` waits for them."""

from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.preflight.test_storage import declared, made
from valkeyctl.providers.preflight import PreflightProvider

CLASSES = "/apis/storage.k8s.io/v1/storageclasses"
DEFAULT = {"storageclass.kubernetes.io/is-default-class": "true"}


def warned(capsys: pytest.CaptureFixture[str], news: dict[str, Any], olds: dict[str, Any] | None = None) -> list[str]:
    assert PreflightProvider().check(olds or {}, news).failures == []
    return [line for line in capsys.readouterr().err.splitlines() if "StorageClass" in line]


@pytest.mark.parametrize(("key", "where"), [("storage", "persistence"), ("sentinel_storage", "sentinel.persistence")])
def test_a_class_that_is_not_there_is_told_with_those_that_are(
    fake: FakeApi, capsys: pytest.CaptureFixture[str], key: str, where: str
) -> None:
    fake.put(f"{CLASSES}/gp2", {"metadata": {"annotations": DEFAULT}})
    fake.put(f"{CLASSES}/fast", {})
    (line,) = warned(capsys, declared(fake, 1, key=key, storage_class="gp3"))
    assert line.startswith(
        f"{where}.storageClassName: the Kubernetes cluster has no StorageClass 'gp3' (available: fast, gp2)"
    )
    assert warned(capsys, declared(fake, 1, key=key, storage_class="fast")) == []
    assert warned(capsys, declared(fake, 1, key=key)) == []


def test_without_a_name_it_takes_a_default_one(fake: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    assert "no default StorageClass, and none is specified (available: none)" in warned(capsys, declared(fake, 1))[0]
    fake.put(f"{CLASSES}/fast", {"metadata": {"annotations": dict.fromkeys(DEFAULT, "false")}})
    assert "no default StorageClass, and none is specified (available: fast)" in warned(capsys, declared(fake, 1))[0]


def test_who_may_not_list_classes_is_told_nothing(fake: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    fake.fault = lambda _method, path: 403 if "storageclasses" in path else None
    assert warned(capsys, declared(fake, 1, storage_class="gp3")) == []


def test_volumes_that_are_there_need_no_class_any_more(fake: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    made(fake, [1, 1])
    inputs = declared(fake, 1, storage_class="gp3")
    assert warned(capsys, inputs, olds=inputs) == []
    assert not any("storageclasses" in path for _, path in fake.seen)
