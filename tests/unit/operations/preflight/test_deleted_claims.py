"""Tests of a PVC that was deleted while its Pod runs: the warnings, the refusals and its replacement."""

from typing import Any
from unittest.mock import Mock

import pytest

from tests.support.consent import new_code
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.ownership import owned
from tests.unit.kube.pod_builders import PODS, SETS, pod, store, terminating, workload
from tests.unit.operations.changes import change
from tests.unit.operations.preflight.inputs import storage_inputs
from tests.unit.providers.instance import NAMESPACE, OWNER, STATUS
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.operation import SILENT
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.pods.diagnosis import pending_rollout, pod_conditions
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import VolumeChange, read_pod_states
from valkeyctl.kube.records.storage import Storage
from valkeyctl.operations.apply.preparation.objects import retain_deleted_volumes, wait_for_terminating
from valkeyctl.operations.check.persistence.deleted_claims import refuse_unless_movable, warn_of_deleted_claims
from valkeyctl.operations.inputs.props import parse_inputs
from valkeyctl.operations.report.preflight import preview
from valkeyctl.operations.steps.rollout.volumes import VolumeReplacer
from valkeyctl.operations.steps.teardown import begin_deletion

NAME = "data-sessions-s0-0"
CLAIM = f"{NAMESPACE}/persistentvolumeclaims/{NAME}"
POD = f"{PODS}/sessions-s0-0"
VOLUME = "/api/v1/persistentvolumes/pv-1"
MEMBERS = [Member(0, 0)]


@pytest.fixture(autouse=True)
def server(fake: FakeApi) -> None:
    """Create a formed instance with one Pod, whose PVC has been expanded from 1Gi to 2Gi."""
    manifest = pod(0)
    manifest["spec"]["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": NAME}})
    store(fake, manifest)
    fake.put(STATUS, owned(OWNER, data={"formed": "true"}))
    fake.put(CLAIM, owned(OWNER, spec={**Storage("2Gi").claim_spec(), "volumeName": "pv-1"}))
    fake.put(VOLUME, {"spec": {"persistentVolumeReclaimPolicy": "Delete"}})


def delete(fake: FakeApi, path: str) -> None:
    fake.put(path, terminating(fake.objects[path]))


def inputs_with(fake: FakeApi, **more: Any) -> dict[str, Any]:
    return {**storage_inputs(fake, 1), "replicas": 1, **more}


def test_status_names_the_claim_until_its_pod_stops(fake: FakeApi, api: Api) -> None:
    def shown() -> str:
        states = read_pod_states(MemberDiscovery(api, "valkey", "sessions"), MEMBERS)
        return str((pod_conditions(states), pending_rollout(states)))

    assert NAME not in shown()
    delete(fake, CLAIM)
    assert NAME in shown()
    assert "new volumes" in shown()
    delete(fake, POD)
    assert NAME not in shown()


def test_unchanged_spec_warns_and_updates_without_waiting_for_the_claim(fake: FakeApi) -> None:
    inputs = inputs_with(fake)
    assert not preview(change(inputs, inputs))
    delete(fake, CLAIM)
    engine = Mock()
    update = change(inputs, inputs, engine)
    refuse_unless_movable(update)
    warn_of_deleted_claims(update)
    assert NAME in engine.warn.call_args.args[0]
    assert preview(update)
    wait_for_terminating(update)


@pytest.mark.parametrize(
    ("pods", "spec", "problem"),
    [
        (2, {"paused": True}, "cannot stop the Pods"),
        (3, {"replicas": 1}, "cannot remove replicas"),
        (1, {"replicas": 0}, "no temporary replica"),
    ],
)
def test_change_that_cannot_move_the_data_first_is_refused(
    fake: FakeApi, pods: int, spec: dict[str, Any], problem: str
) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0, replicas=pods))
    inputs = inputs_with(fake, consent=new_code(), **spec)
    refuse_unless_movable(change(inputs, inputs))
    delete(fake, CLAIM)
    with pytest.raises(ChangeRefusedError, match=problem):
        refuse_unless_movable(change(inputs, inputs))


@pytest.mark.parametrize("policy", ["Retain", "Delete"])
@pytest.mark.parametrize("command", ["up", "destroy"])
def test_volume_gets_the_reclaim_policy(fake: FakeApi, command: str, policy: str) -> None:
    delete(fake, CLAIM)
    storage = {"size": "1Gi", "retain": policy == "Retain"}
    if command == "up":
        retain_deleted_volumes(change({}, inputs_with(fake, storage=storage)))
    else:
        begin_deletion(parse_inputs(inputs_with(fake, volumes=storage)), Mock(), "")
    assert fake.objects[VOLUME]["spec"]["persistentVolumeReclaimPolicy"] == policy


def test_rollout_recreates_the_claim_even_if_it_may_not_retain_the_volume(fake: FakeApi, api: Api) -> None:
    fake.fault = lambda _method, path: 403 if path.startswith(VOLUME) else None
    volumes = VolumeReplacer(MemberDiscovery(api, "valkey", "sessions"), Storage("1Gi"), SILENT)
    assert volumes.read_pods(MEMBERS)[0].volume_change is None
    delete(fake, CLAIM)
    (state,) = volumes.read_pods(MEMBERS)
    assert state.volume_change is VolumeChange.REPLACE

    volumes.before_removal(state, [state])
    volumes.after_removal(state, may_hold_data=False)
    fake.remove(POD)
    fake.remove(CLAIM)
    volumes.repair(volumes.read_pods(MEMBERS))
    assert fake.objects[CLAIM]["spec"] == Storage("2Gi").claim_spec()
    assert OWNER in fake.objects[CLAIM]["metadata"]["annotations"].values()
