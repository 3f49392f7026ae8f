"""When a shard's guard lets it go."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster.test_properties import finish
from tests.unit.dataplane.cluster.test_rebalance import formed as world_with_keys
from tests.unit.dataplane.cluster.test_rebalance import target
from tests.unit.dataplane.cluster.views import absent, add_peer, change, foreign_peer, unreachable
from tests.unit.dataplane.cluster.views import formed as formed_world
from tests.unit.dataplane.cluster.world import World
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, workload
from tests.unit.kube.test_objects import owned
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, Member, Spec
from valkeyctl.dataplane.plan import Done, Steps
from valkeyctl.dataplane.slots import SlotSet, planned_layout
from valkeyctl.dataplane.view import NodeView, Role, View
from valkeyctl.kube.errors import ApiUnreachableError
from valkeyctl.kube.status import InstanceStatus
from valkeyctl.operations.props import InstanceRef
from valkeyctl.operations.scale_in import (
    ShardState,
    ShardStillNeededError,
    deletion_blocker,
    require_shard_drained,
    shard_state_of,
    status_permits_deletion,
)

S2_0, S2_1 = Member(2, 0), Member(2, 1)


def node(member: Member, slots: str) -> NodeView:
    return NodeView(
        endpoint=Endpoint(member, f"i-{member}", "host", "10.0.0.1"),
        node_id=str(member),
        role=Role.PRIMARY if slots else Role.REPLICA,
        primary_id="",
        slots=SlotSet.parse(slots) if slots else SlotSet(),
        config_epoch=1,
        current_epoch=1,
        state_ok=True,
        version="9.1.2",
        keys=0,
        offset=0,
        replication_id="x",
    )


@pytest.mark.parametrize(
    ("status", "decides"),
    [
        (None, True),
        (InstanceStatus("Failed"), True),
        (InstanceStatus("Ready", formed=True, finished=True, destroying=True), True),
        (InstanceStatus("Ready", formed=True, finished=True), False),
        (InstanceStatus("Ready", formed=True), True),
        (InstanceStatus("Unreachable", formed=True, finished=True), False),
    ],
    ids=["never heard of", "never Ready", "being destroyed", "Ready", "formed by agents alone", "once Ready"],
)
def test_what_the_status_alone_decides(status: InstanceStatus | None, decides: bool) -> None:  # noqa: FBT001
    assert status_permits_deletion(status) is decides


def test_a_shard_that_owns_slots_stays_whichever_member_has_them() -> None:
    told = deletion_blocker(2, ShardState({S2_0: node(S2_0, ""), S2_1: node(S2_1, "0-99")}))
    assert told == "shard s2 still holds data: s2-1 owns 100 slots"


def test_a_shard_that_does_not_answer_stays() -> None:
    assert "s2-1 did not respond" in deletion_blocker(2, ShardState({S2_0: node(S2_0, "")}, unreachable=(S2_1,)))


@pytest.fixture(scope="module")
def three() -> View:
    """Three shards that own every slot."""
    return formed_world(Spec("sessions", 3, 1, planned_layout(3))).view()


def test_a_pod_that_never_started_keeps_no_shard_whose_slots_are_all_elsewhere(three: View) -> None:
    s3_0 = Member(3, 0)
    assert deletion_blocker(3, shard_state_of(3, {s3_0}, three)) == ""
    assert "s3-0 did not respond" in deletion_blocker(3, shard_state_of(3, {s3_0}, absent(three, Member(1, 0))))


@pytest.mark.parametrize("silence", [absent, unreachable])
def test_the_owner_whose_answer_is_missing_is_named_and_waited_for(
    three: View, silence: Callable[[View, Member], View]
) -> None:
    """A replica's would change nothing."""
    facts = shard_state_of(3, {Member(3, 0)}, silence(silence(three, Member(1, 0)), S2_1))
    assert deletion_blocker(3, facts).endswith("s3-0 did not respond, and neither did the other slot owners s1-0")
    assert facts.inconclusive


def test_a_silent_shard_that_others_know_as_an_owner_is_refused_at_once(three: View) -> None:
    facts = shard_state_of(2, {S2_0, S2_1}, absent(three, S2_0, S2_1, Member(1, 0)))
    assert deletion_blocker(2, facts) == "shard s2 may still hold data: s2-0, s2-1 did not respond"
    assert not facts.inconclusive


@pytest.mark.parametrize(
    "facts",
    [
        ShardState({S2_0: node(S2_0, "0-99")}, unreachable=(S2_1,)),
        ShardState({}, unreachable=(S2_0, S2_1), paused=True),
    ],
    ids=["it holds data", "paused"],
)
def test_no_answer_is_waited_for_that_would_change_nothing_or_cannot_come(facts: ShardState) -> None:
    assert deletion_blocker(2, facts)
    assert not facts.inconclusive


def test_one_that_others_believe_to_own_slots_keeps_it(three: View) -> None:
    """It took them with a newer epoch, and the former owner hasn't heard."""
    taker = foreign_peer(7, slots=SlotSet.span(0, 9), host="sessions-s3-0.x")
    heard = add_peer(three, taker, [Member(2, 1)])
    assert "s3-0 did not respond" in deletion_blocker(3, shard_state_of(3, {Member(3, 0)}, heard))


NEW = (Member(3, 0), Member(3, 1))


def cut_short(*, since_9: bool) -> World:
    """A scale-out from three shards to four that stopped while the new shard was given its first slots."""
    three = Spec("t", 3, 1, planned_layout(3), formed=True)
    world = world_with_keys(three, atomic=since_9)
    world.change_spec(target(4, 1, three.layout))
    world.phases = lambda: 3  # slots are opened and their keys sent, and none is given over
    while True:
        what = plan(world.spec, world.view())
        assert isinstance(what, Steps)
        for step in what.actions:
            world.apply(step)
        if any(node.importing or node.is_migrating_slots for node in world.view().nodes.values()):
            return world
        world.settle()


@pytest.mark.parametrize("since_9", [False, True], ids=["by keys", "by servers"])
def test_a_shard_that_is_being_given_its_first_slots_stays(since_9: bool) -> None:  # noqa: FBT001
    """It owns none yet, and is the only one that has the keys which were sent."""
    seen = cut_short(since_9=since_9).view()
    assert not any(seen.nodes[member].slots for member in NEW)
    assert "shard s3 still holds data: it is importing " in deletion_blocker(3, shard_state_of(3, NEW, seen))
    silent = absent(seen, *NEW)
    assert "s3-0, s3-1 did not respond" in deletion_blocker(3, shard_state_of(3, NEW, silent)), (
        "the giver owns them, and all others"
    )


def test_one_to_which_another_shard_sends_clients_stays(three: View) -> None:
    """Its own end may have been closed by hand: whoever asks the giver for a new key is sent there to write it."""
    taker = replace(three.nodes[Member(2, 0)], endpoint=Endpoint(NEW[0], "t-s3-0", "h", "a"), node_id="new", peers={})
    seen = View({**three.outcomes, NEW[0]: replace(taker, slots=SlotSet(), keys=0)})
    assert deletion_blocker(3, shard_state_of(3, NEW[:1], seen)) == ""
    told = deletion_blocker(3, shard_state_of(3, NEW[:1], change(seen, Member(0, 0), migrating={7: "new"})))
    assert told == "shard s3 still holds data: it is importing slot 7"


def test_keys_without_a_slot_keep_a_shard_where_they_are_no_copies() -> None:
    primary = replace(node(S2_0, ""), role=Role.PRIMARY, keys=12)
    copy = replace(node(S2_1, ""), keys=12)
    assert (
        deletion_blocker(2, ShardState({S2_0: primary, S2_1: copy})) == "shard s2 still holds data: s2-0 holds 12 keys"
    )
    assert deletion_blocker(2, ShardState({S2_1: copy})) == ""


@pytest.mark.parametrize("since_9", [False, True], ids=["by keys", "by servers"])
def test_one_that_has_given_all_it_had_goes(since_9: bool) -> None:  # noqa: FBT001
    world = world_with_keys(Spec("t", 4, 1, planned_layout(4), formed=True), atomic=since_9)
    world.change_spec(target(3, 1, world.spec.layout))
    assert finish(world) == Done()
    facts = shard_state_of(3, NEW, world.view())
    assert set(facts.reachable) == set(NEW)
    assert facts.is_drained
    assert deletion_blocker(3, facts) == ""


def test_an_empty_shard_goes() -> None:
    assert deletion_blocker(2, ShardState({S2_0: node(S2_0, ""), S2_1: node(S2_1, "")})) == ""
    assert deletion_blocker(2, ShardState({})) == ""


def test_one_that_says_so_itself_goes_from_a_paused_instance_too() -> None:
    assert deletion_blocker(2, ShardState({S2_0: node(S2_0, "")}, paused=True)) == ""
    assert "the instance is paused" in deletion_blocker(
        2, ShardState({S2_0: node(S2_0, "")}, unreachable=(S2_1,), paused=True)
    )


def test_a_shard_that_is_gone_already_goes() -> None:
    assert deletion_blocker(2, ShardState({S2_0: node(S2_0, "0-99")}, exists=False)) == ""


STATUS = "/api/v1/namespaces/valkey/configmaps/sessions-status"


def place(fake: FakeApi) -> InstanceRef:
    return InstanceRef("valkey", "sessions", "o", kubeconfig=fake.kubeconfig)


def release(where: InstanceRef) -> None:
    """Of shard 2, by one look."""
    require_shard_drained(where, 2, None, on_retry=pytest.fail, timeout_s=0)


def formed(fake: FakeApi, **data: str) -> None:
    fake.put(STATUS, owned("o", data={"phase": "Ready", "formed": "true", "finished": "true", **data}))


def test_a_silent_shard_of_a_formed_instance_is_kept_with_the_way_out(fake: FakeApi) -> None:
    formed(fake)
    fake.put(f"{SETS}/sessions-s2", workload(2))
    fake.put(f"{PODS}/sessions-s2-0", pod(2, podIP=None))
    with pytest.raises(ShardStillNeededError) as raised:
        release(place(fake))
    told = str(raised.value)
    assert told.startswith("valkey/sessions-s2: ")
    assert "shard s2 may still hold data: s2-0, s2-1 did not respond" in told
    assert "kubectl -n valkey patch configmap sessions-status" in told
    assert isinstance(raised.value, ValkeyctlError)


def test_silence_is_waited_out_for_a_while_and_that_is_told(fake: FakeApi) -> None:
    formed(fake)
    fake.put(f"{SETS}/sessions-s2", workload(2))
    told: list[str] = []
    with pytest.raises(ShardStillNeededError, match="s2-0, s2-1 did not respond"):
        require_shard_drained(place(fake), 2, None, on_retry=lambda _: None, timeout_s=1)

    def give_up(line: str) -> None:
        told.append(line)
        formed(fake, destroying="true")

    require_shard_drained(place(fake), 2, None, on_retry=give_up)  # each look is a whole new one
    assert told == ["shard s2 may still hold data: s2-0, s2-1 did not respond; retrying for up to 30 s"]


def test_a_shard_that_somebody_scaled_to_nothing_is_kept(fake: FakeApi) -> None:
    formed(fake)
    fake.put(f"{SETS}/sessions-s2", workload(2, replicas=0))
    with pytest.raises(ShardStillNeededError, match="s2-0 did not respond"):
        release(place(fake))


def test_a_shard_of_a_paused_instance_is_kept_though_nobody_is_silent(fake: FakeApi) -> None:
    formed(fake, declared='{"shards": 3, "replicas": 1, "paused": true}')
    fake.put(f"{SETS}/sessions-s2", workload(2, replicas=0))
    with pytest.raises(ShardStillNeededError, match="shard s2 may still hold data: the instance is paused"):
        release(place(fake))
    formed(fake, declared='{"shards": 3, "replicas": 1, "paused": true}', destroying="true")
    release(place(fake))


def test_it_goes_when_the_instance_is_being_destroyed(fake: FakeApi) -> None:
    formed(fake, destroying="true")
    fake.put(f"{SETS}/sessions-s2", workload(2))
    fake.put(f"{PODS}/sessions-s2-0", pod(2))
    release(place(fake))
    assert [method for method, path in fake.seen if "pods" in path] == []


def test_it_goes_when_its_statefulset_is_gone(fake: FakeApi) -> None:
    formed(fake)
    require_shard_drained(place(fake), 2, {"secretName": "gone", "key": "password"}, on_retry=pytest.fail)
    assert all(method == "GET" for method, _ in fake.seen)


def test_an_api_that_does_not_answer_lets_nothing_go(fake: FakeApi) -> None:
    closed = place(fake)
    fake.close()
    with pytest.raises(ApiUnreachableError):
        release(closed)
