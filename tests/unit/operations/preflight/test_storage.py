"""What volumes that are there take of the declared storage, as `Preflight` judges it at preview."""

from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.test_objects import owned
from tests.unit.providers.test_providers import NAMESPACE, OWNER, STATUS, props
from valkeyctl.providers.preflight import PreflightProvider

Object = dict[str, Any]
SETS, CLAIMS = "/apis/apps/v1/namespaces/valkey/statefulsets", f"{NAMESPACE}/persistentvolumeclaims"
SERVERS, SENTINELS = "sessions-s0", "sessions-sentinel"
GI = 2**30


def declared(fake: FakeApi, size: int, *, key: str = "storage", storage_class: str | None = None) -> Object:
    """A primary with a replica, and its Sentinels, where one of the two has volumes of so many Gi."""
    named = {"storageClassName": storage_class} if storage_class else {}
    objects = [
        {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": SERVERS},
        {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": SENTINELS},
        *(
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "name": f"data-{of}-{ordinal}"}
            for of in (SERVERS, SENTINELS)
            for ordinal in range(2)
        ),
    ]
    storage = {"size": f"{size}Gi", "bytes": float(size * GI), **named}
    return props(fake, objects=objects, **{"sentinel_storage": False, key: storage})


def spec(size: int | str, **more: str) -> Object:
    return {"resources": {"requests": {"storage": size if isinstance(size, str) else f"{size}Gi"}}, **more}


def made(fake: FakeApi, sizes: list[int], *, of: str = SERVERS, template: int | None = None) -> None:
    """The claims of an instance that was Ready, and its StatefulSet with the size that they had at first."""
    fake.put(STATUS, owned(OWNER, data={"formed": "true"}))
    claims = [{"metadata": {"name": "data"}, "spec": spec(template or sizes[0])}]
    fake.put(f"{SETS}/{of}", owned(OWNER, spec={"volumeClaimTemplates": claims}))
    for ordinal, size in enumerate(sizes):
        fake.put(f"{CLAIMS}/data-{of}-{ordinal}", owned(OWNER, spec=spec(size)))


def size_of(claim: Object) -> int:
    told = str(claim["spec"]["resources"]["requests"]["storage"])
    return int(told.removesuffix("Gi")) * (GI if told.endswith("Gi") else 1)


def fixed(known: Object, changed: Object) -> str:
    """As the API server has it where the class allows no expansion."""
    if "volumeClaimTemplates" in known["spec"]:
        return "" if known["spec"] == changed["spec"] else "updates to statefulset spec are forbidden"
    if known["spec"].get("storageClassName") != changed["spec"].get("storageClassName"):
        return "spec is immutable after creation"
    if size_of(changed) < size_of(known):
        return "field can not be less than status.capacity"
    return "the storageclass must support resize" if size_of(changed) > size_of(known) else ""


def growing(known: Object, changed: Object) -> str:
    """The same where the class allows it."""
    return fixed(known, changed).replace("the storageclass must support resize", "")


def refused(olds: Object, news: Object) -> str:
    return "\n".join(failure.reason for failure in PreflightProvider().check(olds, news).failures)


@pytest.mark.parametrize(("key", "of"), [("storage", SERVERS), ("sentinel_storage", SENTINELS)])
def test_growth_that_the_api_server_refuses_is_refused_at_preview(fake: FakeApi, key: str, of: str) -> None:
    made(fake, [10, 10], of=of)
    fake.admission = fixed
    told = refused(declared(fake, 10, key=key), declared(fake, 20, key=key))
    assert "cannot expand the volumes from 10Gi to 20Gi" in told
    assert "must support resize" in told
    fake.admission = growing
    assert refused(declared(fake, 10, key=key), declared(fake, 20, key=key)) == ""
    assert size_of(fake.objects[f"{CLAIMS}/data-{of}-0"]) == 10 * GI, "a preview writes nothing"


def test_sentinels_whose_volumes_could_not_be_made_can_ask_for_larger_ones(fake: FakeApi) -> None:
    """Some classes make none as small as they ask for by themselves."""
    made(fake, [1, 1], of=SENTINELS)
    for path in [path for path in fake.objects if path.startswith(f"{CLAIMS}/")]:
        fake.objects[path]["status"] = {"phase": "Pending"}
    fake.admission = fixed
    told = refused(declared(fake, 1, key="sentinel_storage"), declared(fake, 4, key="sentinel_storage"))
    assert "all PVCs are Pending" in told
    assert f"delete sts/{SENTINELS} pvc/data-{SENTINELS}-0 pvc/data-{SENTINELS}-1`" in told


def test_volumes_that_only_together_exceed_a_quota_dont_begin_to_grow(fake: FakeApi) -> None:
    made(fake, [10, 10])

    def quota(known: Object, changed: Object) -> str:
        return "exceeded quota: small" if size_of(changed) - size_of(known) > 15 * GI else ""

    fake.admission = quota
    assert "exceeded quota" in refused(declared(fake, 10), declared(fake, 20))
    assert refused(declared(fake, 10), declared(fake, 17)) == ""


def test_a_size_that_the_volumes_never_had_can_be_taken_back(fake: FakeApi) -> None:
    # An `up` declared 20Gi, which the API server refused.
    made(fake, [10, 10])
    fake.admission = fixed
    assert refused(declared(fake, 20), declared(fake, 10)) == ""
    assert "cannot shrink the volumes" in refused(declared(fake, 20), declared(fake, 5))
    made(fake, [20, 10])
    assert "cannot shrink the volumes" in refused(declared(fake, 20), declared(fake, 10))


def test_who_may_not_write_is_told_nothing_of_a_growth(fake: FakeApi) -> None:
    made(fake, [10, 10])
    fake.admission = lambda _known, _changed: 'User "ci" cannot patch resource "persistentvolumeclaims"'
    assert refused(declared(fake, 10), declared(fake, 20)) == ""
    assert "cannot shrink the volumes" in refused(declared(fake, 10), declared(fake, 5))


@pytest.mark.parametrize(("key", "of"), [("storage", SERVERS), ("sentinel_storage", SENTINELS)])
def test_without_pulumis_state_grown_volumes_take_another_stateful_set(fake: FakeApi, key: str, of: str) -> None:
    made(fake, [2, 2], of=of, template=1)
    fake.admission = growing
    news = declared(fake, 2, key=key)
    assert f"`kubectl -n valkey delete sts {of} --cascade=orphan`" in refused({}, news)
    assert "get pvc" in refused({}, declared(fake, 1, key=key))
    fake.remove(f"{SETS}/{of}")
    assert refused({}, news) == ""


def test_without_pulumis_state_storage_stays_what_it_is(fake: FakeApi) -> None:
    made(fake, [1, 1])
    fake.admission = growing
    assert refused({}, declared(fake, 1)) == ""
    assert "get pvc" in refused({}, declared(fake, 1, storage_class="fast"))
    without = {**declared(fake, 1), "storage": None}
    assert "cannot remove persistence" in refused({}, without)
    # As after a `destroy` a moment ago.
    fake.objects[f"{SETS}/{SERVERS}"]["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    assert refused({}, without) == ""
