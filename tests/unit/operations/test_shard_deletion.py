"""Tests of the deletion guard that decides whether a shard may be deleted."""

import copy
from collections.abc import Callable
from dataclasses import replace
from unittest.mock import Mock

import pytest

from tests.support.desired_states import cluster_state, group_state
from tests.support.operation import ProgressLog
from tests.unit.dataplane.cluster.scenarios import finish, target
from tests.unit.dataplane.cluster.scenarios import formed as world_with_keys
from tests.unit.dataplane.cluster.views import absent, add_peer, change, foreign_peer, unreachable
from tests.unit.dataplane.cluster.views import formed as formed_world
from tests.unit.dataplane.cluster.world import World
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.ownership import owned
from tests.unit.kube.pod_builders import PODS, SETS, pod, workload
from tests.unit.operations.node_views import node
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.slots.layout import SlotSet, planned_layout
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import ClusterSpec, Endpoint, Member
from valkeyctl.dataplane.operation import SILENT
from valkeyctl.dataplane.reconcile.plan import Done, Steps
from valkeyctl.dataplane.view import ClusterView, Role
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiUnreachableError
from valkeyctl.kube.records.desired_state import (
    KEY,
    ReplicationSection,
    SourceConfig,
    desired_state_path,
    write_desired_state,
)
from valkeyctl.kube.records.status import InstanceStatus, mark_destroying, write_finished, write_status
from valkeyctl.operations.inputs.props import InstanceRef
from valkeyctl.operations.observe.live_instance import find_group
from valkeyctl.operations.steps.scale_in.replicas import departing_members
from valkeyctl.operations.steps.scale_in.shards import (
    ShardState,
    ShardStillNeededError,
    deletion_blocker,
    require_shard_drained,
    shard_state_of,
    status_permits_deletion,
)

S2_0, S2_1 = Member(2, 0), Member(2, 1)


@pytest.mark.parametrize(
    ("status", "permitted"),
    [
        (None, True),
        (InstanceStatus("Failed"), True),
        (InstanceStatus("Ready", formed=True, finished=True, destroying=True), True),
        (InstanceStatus("Ready", formed=True, finished=True), False),
        (InstanceStatus("Ready", formed=True), True),
        (InstanceStatus("Unreachable", formed=True, finished=True), False),
    ],
    ids=["no status", "never Ready", "being destroyed", "Ready", "formed by agents alone", "once Ready"],
)
def test_status_alone_permits_deletion(status: InstanceStatus | None, permitted: bool) -> None:  # noqa: FBT001
    assert status_permits_deletion(status) is permitted


def test_shard_is_kept_if_any_member_owns_slots() -> None:
    message = deletion_blocker(2, ShardState({S2_0: node(S2_0, ""), S2_1: node(S2_1, "0-99")}))
    assert message == "shard s2 still holds data: s2-1 owns 100 slots"


def test_shard_with_unreachable_member_is_kept() -> None:
    assert "s2-1 did not respond" in deletion_blocker(2, ShardState({S2_0: node(S2_0, "")}, unreachable=(S2_1,)))


@pytest.fixture(scope="module")
def three() -> ClusterView:
    """Return the view of three shards that own all slots."""
    return formed_world(ClusterSpec("sessions", 3, 1, planned_layout(3))).view()


def test_unstarted_pod_does_not_block_if_other_shards_own_all_slots(three: ClusterView) -> None:
    s3_0 = Member(3, 0)
    assert deletion_blocker(3, shard_state_of(3, {s3_0}, three)) == ""
    assert "s3-0 did not respond" in deletion_blocker(3, shard_state_of(3, {s3_0}, absent(three, Member(1, 0))))


@pytest.mark.parametrize("disconnect", [absent, unreachable])
def test_unreachable_slot_owner_is_named_and_awaited(
    three: ClusterView, disconnect: Callable[[ClusterView, Member], ClusterView]
) -> None:
    """An unreachable replica is not named, because its reply cannot change the result."""
    state = shard_state_of(3, {Member(3, 0)}, disconnect(disconnect(three, Member(1, 0)), S2_1))
    assert deletion_blocker(3, state).endswith("s3-0 did not respond, and neither did the other slot owners s1-0")
    assert state.inconclusive


def test_unreachable_shard_known_to_own_slots_is_refused_immediately(three: ClusterView) -> None:
    state = shard_state_of(2, {S2_0, S2_1}, absent(three, S2_0, S2_1, Member(1, 0)))
    assert deletion_blocker(2, state) == "shard s2 may still hold data: s2-0, s2-1 did not respond"
    assert not state.inconclusive


@pytest.mark.parametrize(
    "state",
    [
        ShardState({S2_0: node(S2_0, "0-99")}, unreachable=(S2_1,)),
        ShardState({}, unreachable=(S2_0, S2_1), paused=True),
    ],
    ids=["holds data", "paused"],
)
def test_shard_with_data_or_paused_is_refused_without_waiting(state: ShardState) -> None:
    assert deletion_blocker(2, state)
    assert not state.inconclusive


def test_shard_is_kept_if_any_peer_reports_it_as_slot_owner(three: ClusterView) -> None:
    """The shard took the slots with a higher config epoch, which has not reached the former owner yet."""
    importer = foreign_peer(7, slots=SlotSet.span(0, 9), host="sessions-s3-0.x")
    view = add_peer(three, importer, [Member(2, 1)])
    assert "s3-0 did not respond" in deletion_blocker(3, shard_state_of(3, {Member(3, 0)}, view))


NEW = (Member(3, 0), Member(3, 1))


def interrupted_scale_out(*, atomic: bool) -> World:
    """Return a scale-out from three to four shards that was interrupted during its first slot migration."""
    three = ClusterSpec("t", 3, 1, planned_layout(3), formed=True)
    world = world_with_keys(three, atomic=atomic)
    world.change_spec(target(4, 1, three.layout))
    world.phases = lambda: 3  # slots are importing and their keys are sent, but ownership has not moved
    while True:
        next_plan = plan(world.spec, world.view())
        assert isinstance(next_plan, Steps)
        for step in next_plan.actions:
            world.apply(step)
        if any(node.importing or node.is_migrating_slots for node in world.view().nodes.values()):
            return world
        world.settle()


@pytest.mark.parametrize("atomic", [False, True], ids=["key migration", "atomic migration"])
def test_shard_importing_its_first_slots_is_kept(atomic: bool) -> None:  # noqa: FBT001
    """The shard owns no slots yet, but has the only copy of the migrated keys."""
    observed = interrupted_scale_out(atomic=atomic).view()
    assert not any(observed.nodes[member].slots for member in NEW)
    assert "shard s3 still holds data: it is importing " in deletion_blocker(3, shard_state_of(3, NEW, observed))
    unreachable_view = absent(observed, *NEW)
    assert "s3-0, s3-1 did not respond" in deletion_blocker(3, shard_state_of(3, NEW, unreachable_view)), (
        "the source still owns the migrating slots"
    )


def test_target_of_migrating_slot_is_kept(three: ClusterView) -> None:
    """Even if IMPORTING was cleared on the target by hand, the source still redirects new keys there with ASK."""
    importer = replace(
        three.nodes[Member(2, 0)], endpoint=Endpoint(NEW[0], "t-s3-0", "h", "a"), node_id="new", peers={}
    )
    observed = ClusterView({**three.outcomes, NEW[0]: replace(importer, slots=SlotSet(), keys=0)})
    assert deletion_blocker(3, shard_state_of(3, NEW[:1], observed)) == ""
    message = deletion_blocker(3, shard_state_of(3, NEW[:1], change(observed, Member(0, 0), migrating={7: "new"})))
    assert message == "shard s3 still holds data: it is importing slot 7"


def test_keys_on_primary_without_slots_block_deletion() -> None:
    primary = replace(node(S2_0, ""), role=Role.PRIMARY, keys=12)
    copy = replace(node(S2_1, ""), keys=12)
    assert (
        deletion_blocker(2, ShardState({S2_0: primary, S2_1: copy})) == "shard s2 still holds data: s2-0 holds 12 keys"
    )
    assert deletion_blocker(2, ShardState({S2_1: copy})) == ""


@pytest.mark.parametrize("atomic", [False, True], ids=["key migration", "atomic migration"])
def test_drained_shard_can_be_deleted(atomic: bool) -> None:  # noqa: FBT001
    world = world_with_keys(ClusterSpec("t", 4, 1, planned_layout(4), formed=True), atomic=atomic)
    world.change_spec(target(3, 1, world.spec.layout))
    assert finish(world) == Done()
    state = shard_state_of(3, NEW, world.view())
    assert set(state.reachable) == set(NEW)
    assert state.is_drained
    assert deletion_blocker(3, state) == ""


def test_empty_shard_can_be_deleted() -> None:
    assert deletion_blocker(2, ShardState({S2_0: node(S2_0, ""), S2_1: node(S2_1, "")})) == ""
    assert deletion_blocker(2, ShardState({})) == ""


def test_paused_shard_can_be_deleted_only_if_all_members_report_empty() -> None:
    assert deletion_blocker(2, ShardState({S2_0: node(S2_0, "")}, paused=True)) == ""
    assert "the instance is paused" in deletion_blocker(
        2, ShardState({S2_0: node(S2_0, "")}, unreachable=(S2_1,), paused=True)
    )


def test_missing_shard_can_be_deleted() -> None:
    assert deletion_blocker(2, ShardState({S2_0: node(S2_0, "0-99")}, exists=False)) == ""


STATUS = "/api/v1/namespaces/valkey/configmaps/sessions-status"


def instance_ref(fake: FakeApi) -> InstanceRef:
    return InstanceRef("valkey", "sessions", "o", kubeconfig=fake.kubeconfig)


def run_guard(ref: InstanceRef) -> None:
    """Run the deletion guard of shard 2 once, without retries."""
    require_shard_drained(ref, 2, SILENT, timeout_s=0)


def put_formed_status(fake: FakeApi, **data: str) -> None:
    fake.put(STATUS, owned("o", data={"phase": "Ready", "formed": "true", "finished": "true", **data}))


def test_unreachable_shard_error_explains_override(fake: FakeApi) -> None:
    put_formed_status(fake)
    fake.put(f"{SETS}/sessions-s2", workload(2))
    fake.put(f"{PODS}/sessions-s2-0", pod(2, podIP=None))
    with pytest.raises(ShardStillNeededError) as raised:
        run_guard(instance_ref(fake))
    message = str(raised.value)
    assert message.startswith("valkey/sessions-s2: ")
    assert "shard s2 may still hold data: s2-0, s2-1 did not respond" in message
    assert "kubectl -n valkey patch configmap sessions-status" in message
    assert isinstance(raised.value, ValkeyctlError)


def test_guard_retries_unreachable_shard_and_reports_it(fake: FakeApi) -> None:
    put_formed_status(fake)
    fake.put(f"{SETS}/sessions-s2", workload(2))
    lines: list[str] = []
    with pytest.raises(ShardStillNeededError, match="s2-0, s2-1 did not respond"):
        require_shard_drained(instance_ref(fake), 2, SILENT, timeout_s=1)

    operation = ProgressLog(lambda: put_formed_status(fake, destroying="true"), messages=lines)
    require_shard_drained(instance_ref(fake), 2, operation)  # each retry reads the status again
    assert lines == ["waiting for up to 30 s: shard s2 may still hold data: s2-0, s2-1 did not respond"]


def test_shard_scaled_to_zero_is_kept(fake: FakeApi) -> None:
    put_formed_status(fake)
    fake.put(f"{SETS}/sessions-s2", workload(2, replicas=0))
    with pytest.raises(ShardStillNeededError, match="s2-0 did not respond"):
        run_guard(instance_ref(fake))


def test_shard_of_paused_instance_is_kept(fake: FakeApi) -> None:
    put_formed_status(fake, declared='{"shards": 3, "replicas": 1, "paused": true}')
    fake.put(f"{SETS}/sessions-s2", workload(2, replicas=0))
    with pytest.raises(ShardStillNeededError, match="shard s2 may still hold data: the instance is paused"):
        run_guard(instance_ref(fake))
    put_formed_status(fake, declared='{"shards": 3, "replicas": 1, "paused": true}', destroying="true")
    run_guard(instance_ref(fake))


@pytest.mark.parametrize("forged", [{"destroying": "true"}, {"finished": ""}, {"finished": "", "formed": ""}])
def test_only_a_destroy_releases_the_guard(api: Api, fake: FakeApi, forged: dict[str, str]) -> None:
    published = desired_state_path("valkey", "sessions"), {"data": {KEY: '{"formed": true}'}}
    put_formed_status(fake, **forged)
    fake.put(*copy.deepcopy(published))
    write_finished(api, "valkey", "sessions")
    fake.put(f"{SETS}/sessions-s2", workload(2))
    with pytest.raises(ShardStillNeededError, match="delete configmap sessions-declared"):
        run_guard(instance_ref(fake))
    mark_destroying(api, "valkey", "sessions", "o")
    run_guard(instance_ref(fake))
    # The destroy is interrupted, and an update fails. Pulumi's state then has no SlotAssignment to set the mark again.
    put_formed_status(fake, finished="")
    fake.put(*published)
    run_guard(instance_ref(fake))


def test_only_a_published_temporary_replica_needs_no_switchover(api: Api, fake: FakeApi) -> None:
    state = replace(group_state("o", "sessions", "replica", 1), has_temporary_replica=True)
    write_status(api, "valkey", "sessions", "o", InstanceStatus("Ready", formed=True, desired=state))
    fake.put(f"{SETS}/sessions-s0", workload(0))
    assert departing_members(instance_ref(fake), 0) == [Member(0, 1)]
    write_desired_state(api, "valkey", state)
    assert not departing_members(instance_ref(fake), 0)


def test_only_a_published_source_needs_no_switchover(api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("valkeyctl.operations.observe.live_instance.dialer_of", Mock())
    state = group_state("o", "sessions", "replica", 1)
    forged = state.with_source(SourceConfig(host="east"))
    write_status(api, "valkey", "sessions", "o", InstanceStatus("Ready", formed=True, desired=forged))
    write_desired_state(api, "valkey", state)
    fake.put(f"{SETS}/sessions-s0", workload(0))
    assert (group := find_group(instance_ref(fake)))
    assert not group.spec.has_source


def test_records_of_a_cluster_do_not_fail_the_preview_of_a_replication_group(
    api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The error must be the refusal of `Preflight`, which names `architecture`."""
    monkeypatch.setattr("valkeyctl.operations.observe.live_instance.dialer_of", Mock())
    state = cluster_state("o", ClusterSpec("sessions", 3, 1, planned_layout(3)))
    write_status(api, "valkey", "sessions", "o", InstanceStatus("Ready", formed=True, desired=state))
    write_desired_state(api, "valkey", state)
    fake.put(f"{SETS}/sessions-s0", workload(0))
    assert (group := find_group(instance_ref(fake)))
    assert (group.uses_lease, group.sentinels, group.spec.has_source) == (False, None, False)


def test_deletion_is_allowed_while_instance_is_destroyed(fake: FakeApi) -> None:
    put_formed_status(fake, destroying="true")
    fake.put(f"{SETS}/sessions-s2", workload(2))
    fake.put(f"{PODS}/sessions-s2-0", pod(2))
    run_guard(instance_ref(fake))
    assert [method for method, path in fake.seen if "pods" in path] == []


def test_deletion_is_allowed_without_statefulset(fake: FakeApi) -> None:
    put_formed_status(fake)
    ref = replace(instance_ref(fake), credentials={"secretName": "gone", "key": "password"})
    require_shard_drained(ref, 2, ProgressLog(pytest.fail))
    assert all(method == "GET" for method, _ in fake.seen)


def test_unreachable_api_server_blocks_deletion(fake: FakeApi) -> None:
    closed = instance_ref(fake)
    fake.close()
    with pytest.raises(ApiUnreachableError):
        run_guard(closed)


@pytest.mark.parametrize("is_recreated", [False, True])
def test_scale_in_switches_over_through_the_lease_although_the_status_was_deleted(
    api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch, *, is_recreated: bool
) -> None:
    monkeypatch.setattr("valkeyctl.operations.observe.live_instance.dialer_of", Mock())
    state = replace(group_state("o", "sessions", "replica", 1), replication=ReplicationSection(automatic_failover_s=5))
    fake.put(f"{SETS}/sessions-s0", workload(0))
    if is_recreated:
        write_status(api, "valkey", "sessions", "o", InstanceStatus("Initializing"))
    write_desired_state(api, "valkey", replace(state, formed=True))
    assert departing_members(instance_ref(fake), 0) == [Member(0, 1)]
    assert (group := find_group(instance_ref(fake)))
    assert group.uses_lease
    assert group.spec.formed
