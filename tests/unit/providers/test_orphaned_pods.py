"""Tests of Pods orphaned from their StatefulSet: adopted before any scale-in, and deleted with the instance."""

from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.ownership import owned
from tests.unit.kube.pod_builders import PODS, SETS, pod, without_owner, workload
from tests.unit.providers.instance import OWNER, STATUS
from tests.unit.providers.preflight_checks import SENTINELS, inputs, refusals
from valkeyctl.kube.labels import INSTANCE_LABEL, NAME_LABEL, SENTINEL_NAME
from valkeyctl.providers.preflight import PreflightProvider


def orphan_shard(fake: FakeApi) -> None:
    for ordinal in range(2):
        fake.put(f"{PODS}/sessions-s1-{ordinal}", without_owner(pod(1, ordinal), {}))


def orphan_sentinels(fake: FakeApi) -> None:
    labels = {NAME_LABEL: SENTINEL_NAME, INSTANCE_LABEL: "sessions"}
    for ordinal in range(5):
        fake.put(f"{PODS}/{SENTINELS}-{ordinal}", {"metadata": {"generateName": f"{SENTINELS}-", "labels": labels}})


def pods(fake: FakeApi) -> list[str]:
    fake.stop_deleted_pods()
    return sorted(path.rpartition("/")[2] for path in fake.objects if path.startswith(PODS))


def test_orphans_are_accepted_with_warning_if_no_pod_is_removed(
    fake: FakeApi, capsys: pytest.CaptureFixture[str]
) -> None:
    orphan_shard(fake)
    assert refusals(inputs(fake), inputs(fake, 3, replicas=2.0)) == ""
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
def test_removing_or_pausing_orphaned_servers_is_refused(fake: FakeApi, change: dict[str, Any], dropped: str) -> None:
    orphan_shard(fake)
    message = refusals(inputs(fake), inputs(fake, **change))
    assert "cannot remove or pause orphaned Pods" in message
    assert f"`kubectl -n valkey delete pod {dropped}`" in message


@pytest.mark.parametrize(("left", "dropped"), [(3, (3, 4)), (0, (0, 1, 2, 3, 4))], ids=["fewer", "none"])
def test_removing_orphaned_sentinels_is_refused(fake: FakeApi, left: int, dropped: tuple[int, ...]) -> None:
    orphan_sentinels(fake)
    assert refusals(inputs(fake, sentinels=5), inputs(fake, sentinels=5)) == ""
    named = " ".join(f"{SENTINELS}-{ordinal}" for ordinal in dropped)
    assert f"delete pod {named}`" in refusals(inputs(fake, sentinels=5), inputs(fake, sentinels=left))


def test_unrelated_pods_are_not_treated_as_orphans(fake: FakeApi) -> None:
    """Covers Pods that lost a label, are terminating or were created by hand, and Sentinels of another owner."""
    fake.put(f"{SETS}/sessions-s1", owned(OWNER, spec=workload(1)["spec"]))
    orphan_shard(fake)
    terminating, by_hand = without_owner(pod(2, 0), {}), without_owner(pod(2, 1), {})
    terminating["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    del by_hand["metadata"]["generateName"]
    for one in (terminating, by_hand, pod(3, 0)):
        fake.put(f"{PODS}/{one['metadata']['name']}", one)
    orphan_sentinels(fake)
    assert refusals(inputs(fake, 4), inputs(fake, 1)) == ""
    before = pods(fake)
    PreflightProvider().delete("id", inputs(fake, 1))
    assert pods(fake) == before


def test_orphans_are_deleted_with_instance(fake: FakeApi) -> None:
    fake.put(STATUS, owned(OWNER))
    orphan_shard(fake)
    orphan_sentinels(fake)
    PreflightProvider().delete("id", inputs(fake, sentinels=5))
    assert pods(fake) == []


def test_standalone_sentinel_set_deletes_only_its_own_orphans(fake: FakeApi) -> None:
    orphan_shard(fake)
    orphan_sentinels(fake)
    PreflightProvider().delete("id", inputs(fake, 0, sentinels=5, instance=SENTINELS, architecture="sentinel"))
    assert pods(fake) == ["sessions-s1-0", "sessions-s1-1"]


def test_orphans_are_kept_if_another_stack_owns_instance(fake: FakeApi) -> None:
    fake.put(STATUS, owned("acme/valkey/other/sessions"))
    orphan_shard(fake)
    PreflightProvider().delete("id", inputs(fake))
    assert pods(fake) == ["sessions-s1-0", "sessions-s1-1"]
