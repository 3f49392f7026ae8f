"""Tests of how `Preflight` validates storage changes against the existing PVCs at preview."""

from unittest.mock import Mock

import pytest

from tests.support.consent import new_code, printed_code
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.ownership import owned
from tests.unit.operations.changes import change
from tests.unit.operations.preflight.inputs import SENTINELS, SERVERS, Object, storage_inputs
from tests.unit.providers.instance import NAMESPACE, OWNER, STATUS, props
from valkeyctl.kube.labels import INSTANCE_LABEL, NAME_LABEL, OUTDATED_ANNOTATION, SHARD_LABEL
from valkeyctl.operations.apply.preparation.objects import mark_outdated
from valkeyctl.operations.check import chain
from valkeyctl.operations.check.persistence.storage import warn_of_missing_classes
from valkeyctl.operations.check.persistence.volumes import plan_volumes
from valkeyctl.providers.preflight import PreflightProvider

SETS, CLAIMS = "/apis/apps/v1/namespaces/valkey/statefulsets", f"{NAMESPACE}/persistentvolumeclaims"
GI = 2**30


def spec(size: int | str, **more: str) -> Object:
    return {"resources": {"requests": {"storage": size if isinstance(size, str) else f"{size}Gi"}}, **more}


def create_volumes(fake: FakeApi, sizes: list[int], *, statefulset: str = SERVERS, template: int | None = None) -> None:
    """Create a formed instance: PVCs of `sizes` Gi, and a StatefulSet whose claim template has `template` Gi."""
    fake.put(STATUS, owned(OWNER, data={"formed": "true"}))
    claims = [{"metadata": {"name": "data"}, "spec": spec(template or sizes[0])}]
    fake.put(f"{SETS}/{statefulset}", owned(OWNER, spec={"volumeClaimTemplates": claims}))
    for ordinal, size in enumerate(sizes):
        fake.put(f"{CLAIMS}/data-{statefulset}-{ordinal}", owned(OWNER, spec=spec(size)))


def size_of(claim: Object) -> int:
    size = str(claim["spec"]["resources"]["requests"]["storage"])
    return int(size.removesuffix("Gi")) * (GI if size.endswith("Gi") else 1)


def deny_expansion(current: Object, changed: Object) -> str:
    """Simulate API server admission for a StorageClass without volume expansion."""
    if "volumeClaimTemplates" in current["spec"]:
        return "" if current["spec"] == changed["spec"] else "updates to statefulset spec are forbidden"
    if current["spec"].get("storageClassName") != changed["spec"].get("storageClassName"):
        return "spec is immutable after creation"
    if size_of(changed) < size_of(current):
        return "field can not be less than status.capacity"
    return "the storageclass must support resize" if size_of(changed) > size_of(current) else ""


def allow_expansion(current: Object, changed: Object) -> str:
    """Simulate API server admission for a StorageClass with volume expansion."""
    return deny_expansion(current, changed).replace("the storageclass must support resize", "")


def outdated(olds: Object, news: Object) -> list[int]:
    """Return the ordinals of the PVCs that the update would replace."""
    return [int(claim.name[-1]) for plan in plan_volumes(change(olds, news)) for claim in plan.outdated]


def check_failures(olds: Object, news: Object) -> str:
    return "\n".join(failure.reason for failure in PreflightProvider().check(olds, news).failures)


@pytest.mark.parametrize(("key", "statefulset"), [("storage", SERVERS), ("sentinel_storage", SENTINELS)])
def test_expansion_rejected_by_api_server_fails_preview(fake: FakeApi, key: str, statefulset: str) -> None:
    create_volumes(fake, [10, 10], statefulset=statefulset)
    fake.admission = deny_expansion
    message = check_failures(storage_inputs(fake, 10, key=key), storage_inputs(fake, 20, key=key))
    assert "cannot expand the volumes from 10Gi to 20Gi" in message
    assert "must support resize" in message
    fake.admission = allow_expansion
    assert check_failures(storage_inputs(fake, 10, key=key), storage_inputs(fake, 20, key=key)) == ""
    assert size_of(fake.objects[f"{CLAIMS}/data-{statefulset}-0"]) == 10 * GI, "a preview writes nothing"


def test_expansion_is_refused_if_total_exceeds_quota(fake: FakeApi) -> None:
    create_volumes(fake, [10, 10])

    def quota(current: Object, changed: Object) -> str:
        return "exceeded quota: small" if size_of(changed) - size_of(current) > 15 * GI else ""

    fake.admission = quota
    assert "exceeded quota" in check_failures(storage_inputs(fake, 10), storage_inputs(fake, 20))
    assert check_failures(storage_inputs(fake, 10), storage_inputs(fake, 17)) == ""


def test_size_that_was_never_applied_can_be_reverted(fake: FakeApi) -> None:
    # A previous update requested 20Gi, which the API server rejected.
    create_volumes(fake, [10, 10])
    fake.admission = deny_expansion
    assert check_failures(storage_inputs(fake, 20), storage_inputs(fake, 10)) == ""
    assert outdated(storage_inputs(fake, 20), storage_inputs(fake, 10)) == []
    assert outdated(storage_inputs(fake, 20), storage_inputs(fake, 5)) == [0, 1]
    create_volumes(fake, [20, 10])
    assert outdated(storage_inputs(fake, 20), storage_inputs(fake, 10)) == [0]


def test_expansion_check_is_skipped_without_patch_permission(fake: FakeApi) -> None:
    create_volumes(fake, [10, 10])
    fake.admission = lambda _known, _changed: 'User "ci" cannot patch resource "persistentvolumeclaims"'
    assert check_failures(storage_inputs(fake, 10), storage_inputs(fake, 20)) == ""
    assert outdated(storage_inputs(fake, 10), storage_inputs(fake, 5)) == [0, 1]


@pytest.mark.parametrize(("key", "statefulset"), [("storage", SERVERS), ("sentinel_storage", SENTINELS)])
def test_expanded_pvcs_without_state_require_new_statefulset(fake: FakeApi, key: str, statefulset: str) -> None:
    create_volumes(fake, [2, 2], statefulset=statefulset, template=1)
    fake.admission = allow_expansion
    news = storage_inputs(fake, 2, key=key)
    assert f"`kubectl -n valkey delete sts {statefulset} --cascade=orphan`" in check_failures({}, news)
    assert check_failures({}, storage_inputs(fake, 1, key=key)) == ""
    fake.remove(f"{SETS}/{statefulset}")
    assert check_failures({}, news) == ""


def test_storage_change_without_state_is_checked_against_live_objects(fake: FakeApi) -> None:
    create_volumes(fake, [1, 1])
    fake.admission = allow_expansion
    assert check_failures({}, storage_inputs(fake, 1)) == ""
    assert "get pvc" in check_failures({}, storage_inputs(fake, 1, storage_class="fast"))
    without = {**storage_inputs(fake, 1), "storage": None}
    assert "cannot remove persistence" in check_failures({}, without)
    # The StatefulSet is still terminating after a `pulumi destroy`.
    fake.objects[f"{SETS}/{SERVERS}"]["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    assert check_failures({}, without) == ""


def sizes_gi(fake: FakeApi, statefulset: str = SERVERS) -> list[int]:
    return [size_of(fake.objects[f"{CLAIMS}/data-{statefulset}-{ordinal}"]) // GI for ordinal in range(2)]


@pytest.mark.parametrize(("key", "statefulset"), [("storage", SERVERS), ("sentinel_storage", SENTINELS)])
@pytest.mark.parametrize(
    ("existing", "old", "new", "expected"),
    [
        pytest.param([30, 10], 10, 10, [30, 10], id="expanded by hand"),
        pytest.param([30, 10], 10, 20, [30, 20], id="spec grows less"),
        pytest.param([30, 10], 10, 40, [40, 40], id="spec grows more"),
        pytest.param([20, 10], 20, 20, [20, 20], id="recreated from the old claim template"),
    ],
)
def test_only_smaller_pvcs_are_resized(
    fake: FakeApi, key: str, statefulset: str, existing: list[int], old: int, new: int, expected: list[int]
) -> None:
    create_volumes(fake, existing, statefulset=statefulset, template=10)
    fake.admission = allow_expansion
    olds, news = storage_inputs(fake, old, key=key), storage_inputs(fake, new, key=key)
    provider = PreflightProvider()
    checked = provider.check(olds, news)
    assert checked.failures == []
    assert provider.diff("id", {**olds, "former_owners": []}, checked.inputs).changes is (existing != expected)
    assert sizes_gi(fake, statefulset) == existing
    fake.admission = lambda _current, _changed: ""
    provider.update("id", olds, checked.inputs)
    assert sizes_gi(fake, statefulset) == expected


def test_failed_expansion_is_reverted_if_the_api_server_allows_it(fake: FakeApi) -> None:
    create_volumes(fake, [1000, 1000])
    olds, news = storage_inputs(fake, 1000), storage_inputs(fake, 20)
    assert check_failures(olds, news) == ""
    PreflightProvider().update("id", olds, news)
    assert sizes_gi(fake) == [20, 20]


def test_unbound_pvc_is_not_resized(fake: FakeApi) -> None:
    create_volumes(fake, [10, 10])
    fake.objects[f"{CLAIMS}/data-{SERVERS}-0"]["status"] = {"phase": "Pending"}
    PreflightProvider().update("id", storage_inputs(fake, 20), storage_inputs(fake, 20))
    assert sizes_gi(fake) == [10, 20]


def test_larger_pvc_without_state_is_adopted_with_its_size(fake: FakeApi) -> None:
    create_volumes(fake, [1, 3])
    fake.admission = allow_expansion
    checked = PreflightProvider().check({}, storage_inputs(fake, 1))
    assert checked.failures == []
    assert checked.inputs["larger_claims"] == {f"data-{SERVERS}-1": "3Gi"}


def create_pods(fake: FakeApi, *, with_claims: tuple[bool, ...] = (True, True)) -> None:
    for ordinal, has_claim in enumerate(with_claims):
        metadata = {
            "labels": {NAME_LABEL: "valkey", INSTANCE_LABEL: "sessions", SHARD_LABEL: "0"},
            "ownerReferences": [{"kind": "StatefulSet", "name": SERVERS, "controller": True}],
        }
        volume = {"name": "data", "persistentVolumeClaim" if has_claim else "emptyDir": {}}
        status = {"phase": "Running", "containerStatuses": [{"name": "server", "state": {"running": {}}}]}
        fake.put(
            f"{NAMESPACE}/pods/{SERVERS}-{ordinal}",
            {"metadata": metadata, "spec": {"volumes": [volume]}, "status": status},
        )


def marks(fake: FakeApi) -> list[bool]:
    claims = (fake.objects[f"{CLAIMS}/data-{SERVERS}-{ordinal}"] for ordinal in range(2))
    return [OUTDATED_ANNOTATION in claim["metadata"]["annotations"] for claim in claims]


def without_storage(fake: FakeApi, **more: object) -> Object:
    objects = [{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": SERVERS}]
    return {**storage_inputs(fake, 1), "storage": None, "objects": objects, "replicas": 1, **more}


def test_revert_of_a_shrink_marks_only_the_pvc_that_was_replaced(fake: FakeApi) -> None:
    """The class cannot expand, so the small PVC must be replaced again."""
    create_volumes(fake, [10, 10])
    create_pods(fake)
    fake.admission = deny_expansion
    large, small = storage_inputs(fake, 10), storage_inputs(fake, 5)
    mark_outdated(change(large, small))
    assert marks(fake) == [True, True]
    fake.put(f"{CLAIMS}/data-{SERVERS}-1", owned(OWNER, spec=spec(5)))
    mark_outdated(change(small, large))
    assert marks(fake) == [False, True]


def test_removal_needs_consent_unless_it_reverts_an_unfinished_addition(fake: FakeApi) -> None:
    create_volumes(fake, [1, 1])
    create_pods(fake)
    code = printed_code(check_failures(storage_inputs(fake, 1), without_storage(fake)))
    assert check_failures(storage_inputs(fake, 1), without_storage(fake, consent=code)) == ""
    create_pods(fake, with_claims=(True, False))
    assert check_failures(storage_inputs(fake, 1), without_storage(fake)) == ""


def test_pvc_that_a_removal_has_left_is_not_reused(fake: FakeApi) -> None:
    create_volumes(fake, [1, 1])
    persistent, removed = {**storage_inputs(fake, 1), "replicas": 1}, without_storage(fake)
    mark_outdated(change(persistent, removed))
    create_pods(fake, with_claims=(True, False))
    assert check_failures(removed, persistent) == ""
    assert outdated(removed, persistent) == [1], "a revert replaces the PVC that its member has left"
    create_pods(fake, with_claims=(False, False))
    assert f"delete pvc data-{SERVERS}-0 data-{SERVERS}-1`" in check_failures(removed, persistent)
    for path in [path for path in fake.objects if "/pods/" in path or path.startswith(SETS)]:
        fake.remove(path)
    assert "stale data" in check_failures({}, persistent), "nor by a new instance of the same name"


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ({"paused": True}, "separate runs"),
        ({"replicas": 0}, "would lose all data"),
        ({"replicas": 0, "allow_downtime": True, "consent": new_code()}, "Remove `allowDowntime`"),
        (
            {"storage": {"size": "1Gi", "storageClassName": "fast", "retain": True}},
            "Grant `patch` on `persistentvolumes`",
        ),
    ],
)
def test_unsafe_replacement_is_refused(fake: FakeApi, more: Object, message: str) -> None:
    create_volumes(fake, [1, 1])
    create_pods(fake)
    fake.objects[f"{CLAIMS}/data-{SERVERS}-0"]["spec"]["volumeName"] = "pv-0"
    fake.fault = lambda _method, path: 403 if "/persistentvolumes/" in path else None
    news = {**storage_inputs(fake, 1, storage_class="fast"), "replicas": 1}
    assert check_failures(storage_inputs(fake, 1), news) == ""
    assert message in check_failures(storage_inputs(fake, 1), {**news, **more})


@pytest.mark.parametrize(
    ("wanted", "is_default", "status", "warning"),
    [
        ("gp3", "true", None, "StorageClass 'gp3' (available: gp2)"),
        ("gp2", "false", None, ""),
        (None, "true", None, ""),
        (None, "false", None, "no default StorageClass"),
        ("gp3", "true", 403, ""),
    ],
)
def test_missing_class_of_new_volumes_causes_a_warning(
    fake: FakeApi, wanted: str | None, is_default: str, status: int | None, warning: str
) -> None:
    annotations = {"storageclass.kubernetes.io/is-default-class": is_default}
    fake.put("/apis/storage.k8s.io/v1/storageclasses/gp2", {"metadata": {"annotations": annotations}})
    fake.fault = lambda _method, _path: status
    inputs, engine = storage_inputs(fake, 1, storage_class=wanted), Mock()
    for olds in ({}, inputs):
        warn_of_missing_classes(change(olds, inputs, engine))
    assert [warning in call.args[0] for call in engine.warn.mock_calls] == ([True] if warning else [])


def retain_claim(fake: FakeApi, name: str = f"data-{SERVERS}-0", owner: str = OWNER, **annotations: str) -> None:
    claim = owned(owner, spec=spec(1))
    claim["metadata"]["annotations"] |= annotations
    fake.put(f"{CLAIMS}/{name}", claim)


def warnings_of_retained_claims(olds: Object, news: Object) -> list[str]:
    engine = Mock()
    chain.check(change(olds, news, engine))
    return [call.args[0] for call in engine.warn.mock_calls if "retained" in call.args[0]]


def test_new_instance_without_volumes_warns_of_its_retained_claims(fake: FakeApi) -> None:
    retain_claim(fake)
    retain_claim(fake, f"data-{SERVERS}-1")
    in_memory = props(fake, storage=False)
    (warning,) = warnings_of_retained_claims({}, in_memory)
    assert f"without the data on the retained PVCs data-{SERVERS}-0, data-{SERVERS}-1" in warning
    assert warnings_of_retained_claims({}, storage_inputs(fake, 1)) == [], "an instance with volumes uses them"
    assert warnings_of_retained_claims(in_memory, in_memory) == [], "only the creation warns"
    create_pods(fake)
    assert warnings_of_retained_claims({}, in_memory) == [], "an adopted instance keeps its data"


def test_claims_that_an_instance_could_not_use_cause_no_warning(fake: FakeApi) -> None:
    retain_claim(fake, f"data-{SERVERS}-0", owner="other/project/stack")
    retain_claim(fake, f"data-{SERVERS}-1", **{OUTDATED_ANNOTATION: "no volume"})
    retain_claim(fake, f"data-{SENTINELS}-0")
    retain_claim(fake, "data-orders-s0-0")
    assert warnings_of_retained_claims({}, props(fake, storage=False)) == []


def test_instance_without_volumes_needs_no_permission_for_claims(fake: FakeApi) -> None:
    fake.fault = lambda _method, path: 403 if "/persistentvolumeclaims" in path else None
    assert check_failures({}, props(fake, storage=False)) == ""
