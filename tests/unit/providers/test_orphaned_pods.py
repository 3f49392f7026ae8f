"""Pods whose StatefulSet was deleted around them are taken up again before any goes, and go with the instance."""

from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, without_owner, workload
from tests.unit.kube.test_objects import owned
from tests.unit.providers.test_providers import OWNER, STATUS, props
from valkeyctl.kube.labels import INSTANCE_LABEL, NAME_LABEL, SENTINEL_NAME
from valkeyctl.providers.preflight import PreflightProvider

SENTINELS = "sessions-sentinel"


def declared(fake: FakeApi, shards: int = 2, *, sentinels: int = 0, **more: Any) -> dict[str, Any]:
    names = [*(f"sessions-s{shard}" for shard in range(shards)), *([SENTINELS] if sentinels else [])]
    objects = [{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": name} for name in names]
    watch = {"name": "valkey.sessions", "set": SENTINELS, "replicas": sentinels, "quorum": 2} if sentinels else None
    return props(fake, **{"objects": objects, "replicas": 1.0, "sentinels": watch, **more})


def orphan_shard(fake: FakeApi) -> None:
    for ordinal in range(2):
        fake.put(f"{PODS}/sessions-s1-{ordinal}", without_owner(pod(1, ordinal), {}))


def orphan_sentinels(fake: FakeApi) -> None:
    labels = {NAME_LABEL: SENTINEL_NAME, INSTANCE_LABEL: "sessions"}
    for ordinal in range(5):
        fake.put(f"{PODS}/{SENTINELS}-{ordinal}", {"metadata": {"generateName": f"{SENTINELS}-", "labels": labels}})


def refusals(olds: dict[str, Any], news: dict[str, Any]) -> str:
    return " ".join(failure.reason for failure in PreflightProvider().check(olds, news).failures)


def pods(fake: FakeApi) -> list[str]:
    return sorted(path.rpartition("/")[2] for path in fake.objects if path.startswith(PODS))


def test_declared_as_before_they_are_taken_up_and_that_is_told(
    fake: FakeApi, capsys: pytest.CaptureFixture[str]
) -> None:
    orphan_shard(fake)
    assert refusals(declared(fake), declared(fake, 3, replicas=2.0)) == ""
    assert "without a StatefulSet: sessions-s1-0, sessions-s1-1." in capsys.readouterr().err


@pytest.mark.parametrize(
    ("change", "dropped"),
    [
        ({"shards": 1}, "sessions-s1-0 sessions-s1-1"),
        ({"replicas": 0.0}, "sessions-s1-1"),
        ({"paused": True}, "sessions-s1-0 sessions-s1-1"),
    ],
    ids=["fewer shards", "fewer replicas", "a pause"],
)
def test_a_change_by_which_servers_go_waits_for_their_statefulset(
    fake: FakeApi, change: dict[str, Any], dropped: str
) -> None:
    orphan_shard(fake)
    told = refusals(declared(fake), declared(fake, **change))
    assert "cannot remove or pause orphaned Pods" in told
    assert f"`kubectl -n valkey delete pod {dropped}`" in told


@pytest.mark.parametrize(("left", "dropped"), [(3, (3, 4)), (0, (0, 1, 2, 3, 4))], ids=["fewer", "none"])
def test_so_does_one_by_which_sentinels_go(fake: FakeApi, left: int, dropped: tuple[int, ...]) -> None:
    orphan_sentinels(fake)
    assert refusals(declared(fake, sentinels=5), declared(fake, sentinels=5)) == ""
    named = " ".join(f"{SENTINELS}-{ordinal}" for ordinal in dropped)
    assert f"delete pod {named}`" in refusals(declared(fake, sentinels=5), declared(fake, sentinels=left))


def test_others_are_no_orphans(fake: FakeApi) -> None:
    """Who lost a label, who is being deleted, who was made by hand, and Sentinels that never were this instance's."""
    fake.put(f"{SETS}/sessions-s1", owned(OWNER, spec=workload(1)["spec"]))
    orphan_shard(fake)
    going, by_hand = without_owner(pod(2, 0), {}), without_owner(pod(2, 1), {})
    going["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    del by_hand["metadata"]["generateName"]
    for one in (going, by_hand, pod(3, 0)):
        fake.put(f"{PODS}/{one['metadata']['name']}", one)
    orphan_sentinels(fake)
    assert refusals(declared(fake, 4), declared(fake, 1)) == ""
    before = pods(fake)
    PreflightProvider().delete("id", declared(fake, 1))
    assert pods(fake) == before


def test_they_go_with_the_instance(fake: FakeApi) -> None:
    fake.put(STATUS, owned(OWNER))
    orphan_shard(fake)
    orphan_sentinels(fake)
    PreflightProvider().delete("id", declared(fake, sentinels=5))
    assert pods(fake) == []


def test_those_of_a_set_of_sentinels_by_itself_go_with_that(fake: FakeApi) -> None:
    orphan_shard(fake)
    orphan_sentinels(fake)
    PreflightProvider().delete("id", declared(fake, 0, sentinels=5, instance=SENTINELS, architecture="sentinel"))
    assert pods(fake) == ["sessions-s1-0", "sessions-s1-1"]


def test_they_stay_where_the_instance_is_another_stacks_by_now(fake: FakeApi) -> None:
    fake.put(STATUS, owned("acme/valkey/other/sessions"))
    orphan_shard(fake)
    PreflightProvider().delete("id", declared(fake))
    assert pods(fake) == ["sessions-s1-0", "sessions-s1-1"]
