"""The planners of `valkeyctl switchover` and `replace`, and the rule for cordoned nodes in every planned change."""

from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

import pytest

from tests.support.desired_states import group_state
from tests.support.operation import ProgressLog
from tests.unit.dataplane.cluster import views as cluster_views
from tests.unit.dataplane.replication.views import DOWN, SPEC, A, B, C, change, formed, unreachable
from tests.unit.operations.rollout_world import pod_of, spec_of
from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.cli.roles.switchover import require_no_obstacle
from valkeyctl.dataplane.errors import BlockedError, ChangeRefusedError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.placement.primaries import majority_switchovers
from valkeyctl.dataplane.placement.spread import ShardRoles, spread
from valkeyctl.dataplane.placement.tolerance import Placement
from valkeyctl.kube.avoided_nodes import read_avoided_nodes
from valkeyctl.kube.records.compatibility import RELEASE
from valkeyctl.kube.records.desired_state import write_desired_state
from valkeyctl.kube.records.overrides import OverrideKind, add_overrides, new_override
from valkeyctl.operations.inputs.props import SwitchoverSpec
from valkeyctl.operations.plan.replacement import replacement_obstacle
from valkeyctl.operations.plan.rollout import plan_rollout
from valkeyctl.operations.plan.rollout_model import (
    Hold,
    ObservedGroup,
    RolloutOptions,
    SpreadOptions,
    SwitchPrimaries,
)
from valkeyctl.operations.plan.switchover import Move, TargetPlanner
from valkeyctl.operations.steps.primary.placement import with_placed_primaries
from valkeyctl.operations.topology import replication

REQUEST_ID = "1"
NODES = {A: "a", B: "b", C: "c"}
FULL_DISK = "the last AOF write failed"


@pytest.fixture(scope="module")
def view():
    observed = formed().view()
    for member, node in NODES.items():
        observed = change(observed, member, endpoint=replace(observed.nodes[member].endpoint, node_name=node))
    return observed


def pods(nodes=NODES, **changed):
    """Return healthy Pods. `changed` has the fields of those of A, B or C."""
    fields = {member: changed.get(name, {}) for name, member in zip("ABC", NODES, strict=True)}
    return {member: replace(pod_of(member), node=node, **fields[member]) for member, node in nodes.items()}


def planner(view, nodes=NODES, avoided=""):
    return TargetPlanner(ObservedGroup(SPEC, view), pods(nodes), Placement(nodes, avoided=frozenset(avoided)))


def cordon(fake, *names):
    for name in "abc":
        fake.put(f"/api/v1/nodes/{name}", {"spec": {"unschedulable": True} if name in names else {}})


def test_switchover_goes_to_the_named_replica_or_the_best_one(view):
    assert planner(view).to_member(C).moves == (Move(A, C),)
    assert planner(view).from_primaries([0]).moves == (Move(A, B),)
    assert planner(view, avoided="b").from_primaries([0]).moves == (Move(A, C),)
    unchanged = planner(view).to_member(A)
    assert (unchanged.moves, unchanged.obstacles) == ((), {})


@pytest.mark.parametrize(
    ("fields", "reason"),
    [({"link": DOWN}, "s0-1"), ({"disk_problem": FULL_DISK}, FULL_DISK), ({"version": "10.0.0"}, "10.0.0")],
)
def test_switchover_to_an_unfit_replica_is_refused(view, fields, reason):
    plan = planner(change(view, B, **fields)).to_member(B)
    assert not plan.moves
    assert reason in plan.obstacles[0]


def test_switchover_off_a_node_skips_the_replicas_there(view):
    assert planner(view, {A: "a", B: "a", C: "c"}, "a").off_node("a").moves == (Move(A, C),)
    assert "same node" in planner(view, dict.fromkeys(NODES, "a"), "a").off_node("a").obstacles[0]
    assert planner(view).off_node("b").moves == ()
    assert "primary" in planner(unreachable(view, A)).off_node("a").obstacles[0]


def test_refusal_says_how_to_lift_the_avoidance_of_a_node(view):
    found = FoundInstance(None, "shop", "cache", None, None, "replica", "", RELEASE)
    session = SimpleNamespace(is_cluster=False, found=found)

    def remedy(plan):
        with pytest.raises(ChangeRefusedError) as raised:
            require_no_obstacle(session, plan)
        return raised.value.remedy

    assert "override end cache -n shop node/b`" in remedy(planner(view, avoided="b").to_member(B))
    assert "override end cache -n shop node/b`" in remedy(planner(view, avoided="bc").from_primaries([0]))
    assert "override" not in remedy(planner(change(view, B, link=DOWN), avoided="b").to_member(B))
    assert "override" not in remedy(planner(view, dict.fromkeys(NODES, "a"), "a").off_node("a"))


def obstacle(view, member, states=None, **options):
    return replacement_obstacle(ObservedGroup(SPEC, view), states or pods(), member, **options)


def test_member_may_be_replaced_beside_a_good_copy(view):
    assert obstacle(view, A) == obstacle(view, B) == obstacle(unreachable(view, B), B) == ""
    assert obstacle(unreachable(unreachable(view, B), C), B) == "", "the primary has the data"


def test_last_good_copy_is_not_replaced(view):
    assert "last good copy" in obstacle(unreachable(change(view, B, link=DOWN), C), A)
    assert "newest data" in obstacle(unreachable(view, A), A)
    assert "newest data" in obstacle(unreachable(view, A), B)
    without_c = unreachable(view, C)
    assert "last good copy" in obstacle(without_c, B, pods(A={"volume_terminating": True}))
    assert "last good copy" in obstacle(without_c, B, pods(A={"terminating": True}))
    assert "last good copy" in obstacle(change(without_c, A, disk_problem=FULL_DISK), B)


def test_volume_beside_an_empty_primary_is_not_discarded(view):
    emptied = unreachable(change(view, A, keys=0), B)
    assert "may have lost them" in obstacle(emptied, B, pods(B={"has_claim": True}))
    assert obstacle(emptied, B, pods(B={"has_claim": False})) == ""


def test_replacement_keeps_the_replicas_that_writes_require(view):
    assert obstacle(view, B, min_replicas=1) == ""
    assert "minReplicasToWrite" in obstacle(view, B, min_replicas=2)
    assert obstacle(unreachable(view, B), B, min_replicas=2) == "", "that replica does not count now either"


def test_avoided_nodes_are_the_cordoned_and_the_recorded_ones(api, fake):
    write_desired_state(api, "valkey", replace(group_state("owner", "t", "replica", 2), release=RELEASE))
    cordon(fake, "a")
    override = new_override(api, OverrideKind.AVOID_NODE, subject="b", reason="ECC", duration=timedelta(hours=1))
    add_overrides(api, "valkey", "t", override)
    assert read_avoided_nodes(api, "valkey", "t") == {"a", "b"}
    fake.fault = lambda _method, path: 403 if "/nodes" in path else None
    assert read_avoided_nodes(api, "valkey", "t") == {"b"}


def test_rollout_promotes_no_replica_on_an_avoided_node(view):
    def step(avoided, nodes=NODES, spec=SPEC):
        options = RolloutOptions(spread=SpreadOptions(avoided=frozenset(avoided)))
        return plan_rollout(ObservedGroup(spec, view), pods(nodes, A={"outdated": True}), options)

    assert step("") == SwitchPrimaries({0: 1})
    assert step("b") == step("b", spec=replace(SPEC, primary=1)) == SwitchPrimaries({0: 2})
    assert isinstance(step("bc"), Hold)
    assert step("a", dict.fromkeys(NODES, "a")) == SwitchPrimaries({0: 1}), "the role is on that node already"


def test_spreading_brings_no_primary_back_to_an_avoided_node():
    nodes = {Member(shard, ordinal): "xyz"[(shard + ordinal) % 3] for shard in range(3) for ordinal in range(2)}
    roles = ShardRoles({0: 1, 1: 0, 2: 0}, dict.fromkeys(range(3), (0, 1)))
    assert majority_switchovers(roles, Placement(nodes)) == [Member(0, 0)]
    avoiding = Placement(nodes, avoided=frozenset("x"))
    assert majority_switchovers(roles, avoiding) == []
    assert spread(replace(roles, pinned={0: 0}), avoiding)[0] == 1


def test_update_of_a_group_postpones_a_pin_and_refuses_a_request(view, api, fake, monkeypatch):
    monkeypatch.setattr(replication, "kube_client", lambda *_, **__: api)
    cordon(fake, "b")
    log = ProgressLog()

    def target(pin=None, request=None):
        section = SimpleNamespace(primary_ordinal=pin)
        desired = SimpleNamespace(ref=None, namespace="valkey", instance="t", replication=section, extra_members=())
        return replication.allowed_primary(desired, request, None, SPEC, view, operation=log)

    assert target(pin=2) == target(request=SwitchoverSpec(to=None, token=REQUEST_ID)) == C
    assert target(pin=1) is None
    with pytest.raises(BlockedError, match="node b"):
        target(request=SwitchoverSpec(to=1, token=REQUEST_ID))


def test_update_of_a_cluster_postpones_a_pin(api, fake):
    spec = spec_of(3, 1)
    view = cluster_views.formed(spec).view()
    states = [replace(pod_of(member), node="b" if member == B else "a") for member in spec.members]
    section = SimpleNamespace(spread_primaries=())
    desired = SimpleNamespace(cluster=section, protects_majority=False, namespace="valkey", instance=spec.instance)
    session = SimpleNamespace(desired=desired, api=api, spec=replace(spec, primaries={0: 1, 1: 1}))
    assert with_placed_primaries(session, view, states).primaries == {0: 1, 1: 1}
    cordon(fake, "b")
    assert with_placed_primaries(session, view, states).primaries == {1: 1}
