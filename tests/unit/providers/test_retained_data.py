"""`bootstrap` on the retained PVCs of a destroyed instance, and the ordinary cases that resemble it."""

import json
from dataclasses import replace
from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.ownership import owned
from tests.unit.providers.instance import NAMESPACE, OWNER, SET, STATUS, props
from valkeyctl.kube.labels import INSTANCE_LABEL, NAME_LABEL, OWNER_ANNOTATION, RECLAIM_ANNOTATION, SHARD_LABEL
from valkeyctl.kube.records.bootstrap import BootstrapRecord, BootstrapState
from valkeyctl.kube.records.serialization import encode
from valkeyctl.providers.preflight import PreflightProvider

CLAIMS = ("data-sessions-s0-0", "data-sessions-s0-1")
REHEARSAL = BootstrapRecord(BootstrapState.COMPLETE, "the source old:6379", used_tokens=("used",))


def inputs(fake: FakeApi, claims: tuple[str, ...] = CLAIMS, **more: Any) -> dict[str, Any]:
    objects = [{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "name": claim} for claim in claims]
    return props(fake, architecture="replica", replicas=len(claims) - 1.0, objects=objects, **more)


def refusals(fake: FakeApi, claims: tuple[str, ...] = CLAIMS, **more: Any) -> list[str]:
    news = inputs(fake, claims, **{"has_bootstrap": True, **more})
    return [failure.reason for failure in PreflightProvider().check({}, news).failures]


def deploy(fake: FakeApi, record: BootstrapRecord | None, **status: str) -> None:
    """Create the PVCs and the status of an instance that has been Ready."""
    for claim in CLAIMS:
        annotations = {OWNER_ANNOTATION: OWNER, RECLAIM_ANNOTATION: "Retain"}
        fake.put(f"{NAMESPACE}/persistentvolumeclaims/{claim}", {"metadata": {"annotations": annotations}})
    bootstrap = {"bootstrap": json.dumps(encode(record))} if record else {}
    fake.put(STATUS, {**owned(OWNER), "data": {"formed": "true", **bootstrap, **status}})


def start_servers(fake: FakeApi) -> None:
    labels = {NAME_LABEL: "valkey", INSTANCE_LABEL: "sessions", SHARD_LABEL: "0"}
    metadata = {"annotations": {OWNER_ANNOTATION: OWNER}, "labels": labels}
    fake.put(SET, {"kind": "StatefulSet", "metadata": metadata, "spec": {"replicas": 2}})


def rehearse(fake: FakeApi, record: BootstrapRecord | None = REHEARSAL, **status: str) -> None:
    deploy(fake, record, finished="true", **status)
    PreflightProvider().delete("valkey/sessions", inputs(fake))
    assert STATUS not in fake.objects


@pytest.mark.parametrize("record", [REHEARSAL, replace(REHEARSAL, state=BootstrapState.VERIFIED), None])
def test_bootstrap_on_retained_data_is_refused_with_three_ways_out(
    fake: FakeApi, record: BootstrapRecord | None
) -> None:
    rehearse(fake, record)
    (reason,) = refusals(fake)
    assert f"kubectl -n valkey delete pvc {' '.join(CLAIMS)}" in reason
    assert all(option in reason for option in ("bootstrap.inPlace.token", "remove `bootstrap`"))

    assert refusals(fake, has_bootstrap=False) == []
    assert refusals(fake, restore_token="new") == []  # noqa: S106 - no secret
    for claim in CLAIMS:
        fake.remove(f"{NAMESPACE}/persistentvolumeclaims/{claim}")
    assert refusals(fake) == []


def test_token_of_the_rehearsal_is_refused(fake: FakeApi) -> None:
    rehearse(fake)
    assert refusals(fake, restore_token="used")  # noqa: S106 - no secret


def test_error_also_names_the_pvcs_of_former_members(fake: FakeApi) -> None:
    rehearse(fake)
    assert " ".join(CLAIMS) in refusals(fake, CLAIMS[:1])[0]


def test_following_a_source_is_refused(fake: FakeApi) -> None:
    rehearse(fake, None)
    (reason,) = refusals(fake, has_bootstrap=False, source={"host": "old", "port": 6379.0})
    assert " ".join(CLAIMS) in reason
    assert "inPlace" not in reason


def test_unfinished_destroy_is_refused_once_the_pods_are_gone(fake: FakeApi) -> None:
    deploy(fake, REHEARSAL, finished="true", destroying="true")
    assert "finish `pulumi destroy`" in refusals(fake)[0]
    start_servers(fake)
    assert refusals(fake) == []


def test_failed_update_does_not_end_the_refusal_unless_it_has_begun_to_restore(fake: FakeApi) -> None:
    rehearse(fake)
    PreflightProvider().create(inputs(fake))
    start_servers(fake)
    assert refusals(fake)
    again = replace(REHEARSAL, state=BootstrapState.STARTED, token="new", used_tokens=("used", "new"))  # noqa: S106
    fake.objects[STATUS]["data"]["bootstrap"] = json.dumps(encode(again))
    assert refusals(fake, restore_token=again.token) == []


@pytest.mark.parametrize("state", list(BootstrapState))
def test_killed_first_update_resumes(fake: FakeApi, state: BootstrapState) -> None:
    deploy(fake, replace(REHEARSAL, state=state))
    assert refusals(fake) == []


def test_instance_that_runs_on_retained_volumes_keeps_its_bootstrap(fake: FakeApi) -> None:
    rehearse(fake)
    PreflightProvider().create(inputs(fake))
    start_servers(fake)
    fake.objects[STATUS]["data"]["finished"] = "true"
    assert refusals(fake) == []
    fake.remove(STATUS)
    assert refusals(fake) == []


@pytest.mark.parametrize("state", [BootstrapState.PENDING, BootstrapState.STARTED])
def test_unfinished_bootstrap_of_a_destroyed_instance_is_left_to_resume(fake: FakeApi, state: BootstrapState) -> None:
    rehearse(fake, replace(REHEARSAL, state=state))
    assert refusals(fake) == []


def test_volumes_of_an_empty_instance_are_filled(fake: FakeApi) -> None:
    rehearse(fake, None, empty="true")
    assert refusals(fake) == []
