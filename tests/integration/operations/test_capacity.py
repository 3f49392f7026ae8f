"""Slots that don't fit, from the preview to the end of an `up`: real servers, an API server in this process."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from tests.dataplane.test_capacity import fill
from tests.integration.operations.test_rollout import STATUS, RolloutEnv, rollout_envs
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.dataplane.cluster import capacity
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.slots import describe_layout
from valkeyctl.kube.client import connect, path_of
from valkeyctl.kube.labels import desired_state_name
from valkeyctl.kube.status import read_status
from valkeyctl.operations.preview import has_more_memory
from valkeyctl.operations.progress import UpdateFailedError
from valkeyctl.providers.assignment import SlotAssignmentProvider
from valkeyctl.providers.preflight import PreflightProvider

LITTLE, MUCH = "18000000", "90000000"
DECLARED = path_of("v1", "configmaps", "valkey", desired_state_name("sessions"))
FEW_TO_ONE = {"0": "0-5500", "1": "5501-10921", "2": "10922-16383"}
MOST_TO_ONE = {"0": "0-16000", "1": "16001-16200", "2": "16201-16383"}


@pytest.fixture
def env(fake: FakeApi) -> Iterator[RolloutEnv]:
    """Three shards, each with more than half of its `maxmemory` in use."""
    for one in rollout_envs(fake, 3, 1):
        for shard, slots in enumerate(one.fleet.spec.layout):
            fill(one.fleet, shard, slots, 500)
        for member in one.fleet.spec.members:
            one.fleet.ask(member, "CONFIG", "SET", "maxmemory", LITTLE)
        one.update(settings={"live": {"maxmemory": LITTLE}})
        yield one


def test_it_is_told_by_the_preview_refused_by_up_and_can_be_taken_back(
    env: RolloutEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    little = {"live": {"maxmemory": LITTLE}}
    before = env.outs
    capsys.readouterr()
    news = env.inputs(slots=MOST_TO_ONE, settings=little)
    assert SlotAssignmentProvider().diff("id", env.outs, news).changes
    why = r"shard 0 would need about 2\d of 18 MB of `maxmemory`, and `noeviction` would reject writes"
    assert re.search(f"will not migrate any slots: .*{why}", capsys.readouterr().err)
    told = env.fake.objects[DECLARED]
    with pytest.raises(UpdateFailedError, match=why):
        env.update(slots=MOST_TO_ONE, settings=little)
    assert env.fake.objects[DECLARED] == told, "the agents keep the instance as it was"
    status = read_status(connect(env.fake.kubeconfig, None), "valkey", "sessions")
    assert status is not None
    assert status.desired is not None
    assert describe_layout(status.desired.layout) == before["layout"], "and so does who is asked later what it is"
    assert env.update(settings=little)["layout"] == before["layout"]
    assert not any("migrate" in line for line in env.applied_steps())


@pytest.mark.core
def test_fewer_shards_are_refused_before_anything_is_written(env: RolloutEnv) -> None:
    """Pulumi had narrowed by then what the agents may touch: a shard that stayed had nobody to heal it."""
    objects = dict(env.fake.objects)
    olds = {**env.inputs(), "objects": [], "settings": {"maxmemory": LITTLE}}
    with pytest.raises(BlockedError, match=r"no shard was removed: the slots do not fit .* shard 0 would need"):
        PreflightProvider().update("id", olds, {**olds, "shards": 1.0})
    assert env.fake.objects == objects
    PreflightProvider().update("id", olds, {**olds, "shards": 1.0, "settings": {"maxmemory": MUCH}})
    # Back to as many as there were before an `up` that didn't get there, they may always go.
    env.fake.objects[STATUS]["data"]["shards"] = "1"
    PreflightProvider().update("id", olds, {**olds, "shards": 1.0})
    # A recreated status does not record the previous shard count.
    del env.fake.objects[STATUS]["data"]["shards"]
    PreflightProvider().update("id", olds, {**olds, "shards": 1.0})


@pytest.mark.parametrize(("slots", "pods_first"), [(MOST_TO_ONE, True), (FEW_TO_ONE, False)])
def test_slots_that_need_the_memory_of_new_pods_wait_for_these_and_others_make_room_first(
    env: RolloutEnv,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    slots: dict[str, str],
    *,
    pods_first: bool,
) -> None:
    # Who has the memory already waits for nobody to get more: that comes with the new Pods.
    monkeypatch.setattr(capacity, "SETTINGS_TIMEOUT_S", float("inf"))
    env.sets.declare("r2")
    env.fleet.options = {"maxmemory": MUCH}
    more = {"workload_revision": "r2", "slots": slots, "settings": {"live": {"maxmemory": MUCH}}}
    capsys.readouterr()
    SlotAssignmentProvider().diff("id", env.outs, env.inputs(**more))
    assert "would need" not in capsys.readouterr().err
    outs = env.update(**more)
    assert outs["phase"] == "Ready"
    assert outs["layout"] == {f"s{shard}": own for shard, own in slots.items()}
    done = env.applied_steps()
    moved = [number for number, line in enumerate(done) if "slots" in line and " to s0" in line]
    replaced = [number for number, line in enumerate(done) if "replaced Pod" in line]
    assert len(replaced) == 6
    assert moved
    assert max(replaced) < min(moved) if pods_first else max(moved) < min(replaced)
    assert sum(int(str(env.fleet.ask(Member(shard, 1), "DBSIZE"))) for shard in range(3)) == 1500


@pytest.mark.core
@pytest.mark.parametrize(
    ("had", "gets", "more"),
    [("1", "2", True), ("2", "1", False), ("1", "1", False), ("1", "0", True), ("0", "1", False), (None, "1", False)],
)
def test_knows_more_memory(had: str | None, gets: str, *, more: bool) -> None:
    olds = {"settings": {"live": {"maxmemory": had}}} if had is not None else {}
    assert has_more_memory(olds, {"settings": {"live": {"maxmemory": gets}}}) is more
