"""Tests of the changes under which data that is only on volumes might not load."""

import json
from typing import Any

import pytest

from tests.support.consent import new_code
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.ownership import owned
from tests.unit.providers.instance import NAMESPACE, OWNER, STATUS, props
from tests.unit.providers.preflight_checks import refusals
from valkey_components.config.validate import check
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.labels import RECLAIM_ANNOTATION
from valkeyctl.kube.records.load_requirements import LoadRequirements
from valkeyctl.operations.check.loadable import Reduction
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.steps.teardown import save_retained_state

CLAIM = "data-sessions-s0-0"
JSON, BLOOM = "/usr/lib/valkey/libjson.so", "/usr/lib/valkey/libvalkey_bloom.so"


def inputs(fake: FakeApi, databases: int = 32, **more: Any) -> dict[str, Any]:
    spec = {
        "architecture": "replica",
        "version": "9.1.2",
        "modules": [JSON],
        "objects": [{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "name": CLAIM}],
        "storage": {"size": "1Gi", "retain": True},
        "start": {"image": "valkey/valkey:9.1.2", "settings": {"databases": str(databases)}},
    }
    return props(fake, **{**spec, **more})


@pytest.fixture(params=["paused", "destroyed"])
def olds(fake: FakeApi, request: pytest.FixtureRequest) -> dict[str, Any]:
    """Create a formed instance that has a PVC but no Pod, and return its previous inputs."""
    requirements = json.dumps({"databases": 32, "modules": [JSON], "maxmemory": 2**28, "policy": "volatile-lru"})
    fake.put(STATUS, owned(OWNER, data={"formed": "true", "serverVersion": "9.1.2", "loadRequirements": requirements}))
    claim = owned(OWNER, spec={"resources": {"requests": {"storage": "1Gi"}}})
    claim["metadata"]["annotations"][RECLAIM_ANNOTATION] = "Retain"
    fake.put(f"{NAMESPACE}/persistentvolumeclaims/{CLAIM}", claim)
    if request.param == "paused":
        return inputs(fake, paused=True)
    save_retained_state(connect(fake.kubeconfig, None), "valkey", "sessions", OWNER, [CLAIM])
    fake.remove(STATUS)
    return {}


@pytest.mark.parametrize("olds", ["destroyed"], indirect=True)
def test_less_memory_for_retained_data_needs_consent_to_evict(fake: FakeApi, olds: dict[str, Any]) -> None:
    def with_memory(maxmemory: int, policy: str = "volatile-lru", **more: Any) -> dict[str, Any]:
        return inputs(fake, settings={"maxmemory": str(maxmemory), "maxmemory-policy": policy}, **more)

    refusal = refusals(olds, with_memory(2**27))
    assert "retained volumes" in refusal
    code = refusal.partition("allowDataLoss: ")[2].partition("`")[0]
    assert refusals(olds, with_memory(2**27, consent=code)) == ""
    assert refusals(olds, with_memory(2**28)) == ""
    assert refusals(olds, with_memory(2**27, "noeviction")) == ""


def test_data_on_volumes_keeps_its_databases_modules_and_version(fake: FakeApi, olds: dict[str, Any]) -> None:
    assert "cannot lower `databases` from 32 to 16" in refusals(
        olds, inputs(fake, 16, consent=new_code(Loss.UNCHECKED_DATABASES, "16"))
    )
    assert f"cannot remove module {JSON}" in refusals(olds, inputs(fake, modules=None))
    assert "9.1.2 to 8.1.4" in refusals(olds, inputs(fake, version="8.1.4"))
    assert refusals(olds, inputs(fake)) == ""
    assert refusals(olds, inputs(fake, 64, modules=[JSON, BLOOM])) == ""


def test_instance_without_volumes_or_pods_has_nothing_to_load(fake: FakeApi, olds: dict[str, Any]) -> None:
    fake.remove(f"{NAMESPACE}/persistentvolumeclaims/{CLAIM}")
    assert refusals(olds, inputs(fake, 16, modules=None)) == ""


@pytest.mark.parametrize(
    ("after", "removed"),
    [
        ((), ["ReJSON-RL", "bloomfltr", "example-t"]),
        ((JSON,), ["bloomfltr"]),
        ((BLOOM, "/modules/libjson-2.so"), []),
    ],
)
def test_type_counts_as_removed_only_if_no_module_can_have_it(after: tuple[str, ...], removed: list[str]) -> None:
    reduction = Reduction(LoadRequirements(16, (JSON, BLOOM)), LoadRequirements(16, after), "databases")
    assert list(filter(reduction.removes_type, ("ReJSON-RL", "bloomfltr", "example-t"))) == removed


@pytest.mark.parametrize("name", ["databases", "cluster-databases"])
def test_absurd_number_of_databases_is_refused(name: str) -> None:
    def problems(count: int) -> list[str]:
        return [str(problem) for problem in check({name: str(count)}, "valkey/valkey:9.1.2")]

    assert problems(16384) == []
    assert "must be 1 to 16384" in problems(2147483647)[0]
