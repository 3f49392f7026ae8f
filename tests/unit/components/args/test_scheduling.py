"""Tests of the scheduling and image pull settings, which apply to all Pods of an instance."""

from itertools import combinations
from typing import Any

import pulumi
import pytest
from pydantic import ValidationError

from tests.unit.components.recording import Program, record
from valkey_components import FailoverArgs, Scheduling, SentinelArgs, ValkeySentinel, create_instance
from valkey_components.args.defaults import INSTANCE_MODELS, to_args

NODE_SELECTION = {
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [
        {"key": "dedicated", "value": "valkey", "effect": "NoExecute", "tolerationSeconds": 30},
        {"operator": "Exists"},
    ],
    "priorityClassName": "databases",
}
SCHEDULING = {"scheduling": NODE_SELECTION, "imagePullSecrets": [{"name": "registry"}]}
POD_FIELDS = {
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [
        {"key": "dedicated", "operator": "Equal", "value": "valkey", "effect": "NoExecute", "tolerationSeconds": 30},
        {"operator": "Exists"},
    ],
    "priorityClassName": "databases",
    "imagePullSecrets": [{"name": "registry"}],
}


def program(architecture: str, **config: Any) -> Program:
    instance = INSTANCE_MODELS[architecture].model_validate({"architecture": architecture, **config})
    return record(lambda: dict(create_instance("sessions", to_args(instance)).summary))


def placements(result: Program) -> dict[str, dict[str, Any]]:
    """Return the scheduling fields of each StatefulSet's Pod template."""
    specs = {one.name: one.inputs["spec"]["template"]["spec"] for one in result.of("StatefulSet")}
    return {name: {key: spec[key] for key in POD_FIELDS if key in spec} for name, spec in specs.items()}


@pytest.mark.parametrize("architecture", INSTANCE_MODELS)
def test_scheduling_applies_to_all_pods_and_is_absent_by_default(architecture: str) -> None:
    before, after = program(architecture), program(architecture, **SCHEDULING)
    assert all(one == {} for one in placements(before).values())
    assert all(one == POD_FIELDS for one in placements(after).values())
    assert ("sessions-sentinel" in placements(after)) == (architecture == "failover")
    revisions = [one["Preflight sessions"].inputs["workload_revision"] for one in (before, after)]
    assert revisions[0] != revisions[1], "the preview needs a new revision to list the Pods to replace"


def test_sentinels_can_override_scheduling() -> None:
    own = {"scheduling": {"nodeSelector": {}, "priorityClassName": "voters"}}
    result = placements(program("failover", **SCHEDULING, sentinel=own))
    assert result["sessions-s0"] == POD_FIELDS
    rest = {key: POD_FIELDS[key] for key in ("tolerations", "imagePullSecrets")}
    assert result["sessions-sentinel"] == {**rest, "priorityClassName": "voters"}


def test_standalone_sentinel_set_accepts_scheduling() -> None:
    def run() -> dict[str, pulumi.Output[Any]]:
        return dict(ValkeySentinel("shared", SentinelArgs.model_validate(SCHEDULING)).summary)

    assert placements(record(run)) == {"shared-sentinel": POD_FIELDS}


def test_dry_run_pod_gets_same_placement() -> None:
    placement = program("replica", **SCHEDULING, config={"hz": 20})["Preflight sessions"].inputs["dry_run_placement"]
    first = {"key": "dedicated", "operator": "Equal", "value": "valkey", "effect": "NoExecute"}
    # The priority class is omitted, so that the dry run preempts no Pod.
    assert placement.pop("securityContext")["runAsUser"] == 999
    assert placement == {
        "nodeSelector": POD_FIELDS["nodeSelector"],
        "tolerations": [first, {"operator": "Exists"}],
        "imagePullSecrets": POD_FIELDS["imagePullSecrets"],
    }
    default = program("replica", config={"hz": 20})["Preflight sessions"].inputs["dry_run_placement"]
    assert default.keys() == {"securityContext"}


HOST, ZONE = "kubernetes.io/hostname", "topology.kubernetes.io/zone"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
PODS = {"app.kubernetes.io/name": "valkey", "app.kubernetes.io/instance": "sessions"}
SHARD = {**PODS, "valkeyctl/shard": "0"}
PRIMARIES = {**PODS, "apps.kubernetes.io/pod-index": "0"}
SENTINELS = {**PODS, "app.kubernetes.io/name": "valkey-sentinel"}
NO_SPOT = {"key": "spot", "operator": "DoesNotExist"}
NODE_AFFINITY = {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [{"matchExpressions": [NO_SPOT]}]}}}


def spread(**modes: str) -> dict[str, Any]:
    return {"spread": {group: {"mode": mode} for group, mode in modes.items()}}


def term(key: str, labels: dict[str, str]) -> dict[str, Any]:
    return {"topologyKey": key, "labelSelector": {"matchLabels": labels}}


def soft(key: str, labels: dict[str, str]) -> dict[str, Any]:
    return {"maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway", **term(key, labels)}


def hard(key: str, labels: dict[str, str]) -> dict[str, Any]:
    return {**soft(key, labels), "whenUnsatisfiable": "DoNotSchedule", "nodeTaintsPolicy": "Honor"}


def rules(result: Program, workload: str = "s0") -> tuple[Any, Any]:
    """Return the affinity and the topology spread constraints of a StatefulSet's Pods."""
    spec = result[f"StatefulSet sessions-{workload}"].inputs["spec"]["template"]["spec"]
    return spec.get("affinity"), spec.get("topologySpreadConstraints")


@pytest.mark.parametrize(("mode", "constraint"), [("Preferred", soft), ("Required", hard)])
@pytest.mark.parametrize(
    ("axis", "group", "key", "labels"),
    [
        ("node", "primaries", HOST, PRIMARIES),
        ("node", "pods", HOST, PODS),
        ("zone", "shard", ZONE, SHARD),
        ("zone", "primaries", ZONE, PRIMARIES),
        ("zone", "pods", ZONE, PODS),
    ],
)
def test_spread_renders_one_constraint_and_replaces_default(
    *, axis: str, group: str, key: str, labels: dict[str, str], mode: str, constraint: Any
) -> None:
    assert rules(program("cluster", scheduling={axis: spread(**{group: mode})})) == (None, [constraint(key, labels)])


@pytest.mark.parametrize(
    "scheduling", [{"node": spread(shard="Disabled")}, {"affinity": {}}, {"topologySpreadConstraints": []}]
)
def test_disabled_or_empty_setting_removes_default_spread(scheduling: dict[str, Any]) -> None:
    assert rules(program("cluster", scheduling=scheduling)) == (None, None)


def test_replication_group_has_no_primaries_to_spread() -> None:
    scheduling = {"zone": spread(primaries="Required", pods="Preferred")}
    assert rules(program("replica", scheduling=scheduling)) == (None, [soft(ZONE, PODS)])


def test_pinning_restricts_every_node_selector_term_and_spreads_shards() -> None:
    by_name = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}
    affinity = {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [{"matchExpressions": [NO_SPOT]}, by_name]}}}
    scheduling = {"affinity": affinity, "zone": {"pinning": {"zones": ["a", "b"]}}}
    result = program("cluster", scheduling=scheduling, config={"hz": 20})
    in_zones = {"key": ZONE, "operator": "In", "values": ["a", "b"]}
    terms = [{"matchExpressions": [NO_SPOT, in_zones]}, {**by_name, "matchExpressions": [in_zones]}]
    expected = {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": terms}}}
    assert rules(result) == (expected, [hard(ZONE, SHARD)])
    assert result["Preflight sessions"].inputs["dry_run_placement"]["affinity"] == expected


def test_explicit_shard_spread_overrides_default_of_pinning() -> None:
    zone = {"pinning": {"zones": ["a", "b"]}, **spread(shard="Preferred")}
    assert rules(program("replica", scheduling={"zone": zone}))[1] == [soft(ZONE, SHARD)]


def test_sentinels_inherit_spread_with_their_own_labels() -> None:
    scheduling = {"node": spread(shard="Required"), "zone": spread(shard="Required")}
    assert rules(program("failover", scheduling=scheduling), "sentinel") == (
        {"podAntiAffinity": {REQUIRED: [term(HOST, SENTINELS)]}},
        [hard(ZONE, SENTINELS)],
    )


def test_sentinels_do_not_inherit_selectors_of_server_pods() -> None:
    by_selector = {
        "affinity": {"podAntiAffinity": {REQUIRED: [term(HOST, PODS)]}},
        "topologySpreadConstraints": [soft("rack", PODS)],
    }
    assert rules(program("failover", scheduling=by_selector), "sentinel") == rules(program("failover"), "sentinel")


def test_sentinels_stay_apart_when_they_inherit_node_affinity() -> None:
    apart = {"podAntiAffinity": {PREFERRED: [{"weight": 100, "podAffinityTerm": term(HOST, SENTINELS)}]}}
    result = program("failover", scheduling={"affinity": NODE_AFFINITY})
    assert rules(result, "sentinel") == ({**NODE_AFFINITY, **apart}, [soft(ZONE, SENTINELS)])


@pytest.mark.parametrize(
    ("node", "zone", "axes"),
    [
        ("Disabled", "Disabled", ()),
        ("Preferred", "Disabled", ("node",)),
        ("Disabled", "Preferred", ("zone", "node")),
        ("Required", "Required", ("zone", "node")),
        ("Required", "Preferred", ("node", "zone")),
    ],
)
def test_current_primaries_are_spread_across_enabled_axes(node: str, zone: str, axes: tuple[str, ...]) -> None:
    scheduling = Scheduling.model_validate({"node": spread(primaries=node), "zone": spread(primaries=zone)})
    assert scheduling.primary_axes == axes


AS_CONSTRAINTS = {"node": ("primaries", "pods"), "zone": ("shard", "primaries", "pods")}


def refusal(scheduling: dict[str, Any]) -> tuple[Any, str]:
    with pytest.raises(ValidationError) as raised:
        Scheduling.model_validate(scheduling)
    (error,) = raised.value.errors()
    return error["loc"], error["msg"]


@pytest.mark.parametrize(("mode", "other"), [("Preferred", "Required"), ("Required", "Preferred")])
@pytest.mark.parametrize(
    ("axis", "first", "second"),
    [(axis, *pair) for axis, groups in AS_CONSTRAINTS.items() for pair in combinations(groups, 2)],
)
def test_two_spreads_of_one_strength_conflict(axis: str, first: str, second: str, mode: str, other: str) -> None:
    path, reason = refusal({axis: spread(**{first: mode, second: mode})})
    assert path == (axis, "spread", second, "mode")
    assert f"conflicts with {axis}.spread.{first}.mode: {mode}" in reason
    Scheduling.model_validate({axis: spread(**{first: mode, second: other})})


@pytest.mark.parametrize(("mode", "same", "other"), [("Preferred", soft, hard), ("Required", hard, soft)])
@pytest.mark.parametrize(("axis", "group"), [(axis, one) for axis, groups in AS_CONSTRAINTS.items() for one in groups])
def test_own_constraint_conflicts_with_spread(axis: str, group: str, mode: str, same: Any, other: Any) -> None:
    key, scheduling = HOST if axis == "node" else ZONE, {axis: spread(**{group: mode})}
    path, reason = refusal({**scheduling, "topologySpreadConstraints": [same(key, PODS)]})
    assert path == ("topologySpreadConstraints", 0)
    assert f"conflicts with {axis}.spread.{group}.mode: {mode}" in reason
    Scheduling.model_validate({**scheduling, "topologySpreadConstraints": [other(key, PODS), same("rack", PODS)]})


def test_shard_spread_across_nodes_conflicts_with_nothing() -> None:
    node = spread(shard="Required", primaries="Required")
    Scheduling.model_validate({"node": node, "zone": spread(primaries="Required")})
    Scheduling.model_validate({"node": spread(shard="Required"), "topologySpreadConstraints": [hard(HOST, PODS)]})


def test_duplicate_own_constraints_conflict() -> None:
    path, reason = refusal({"topologySpreadConstraints": [soft("rack", PODS), soft("rack", SHARD)]})
    assert path == ("topologySpreadConstraints", 1)
    assert "conflicts with topologySpreadConstraints[0]" in reason


def test_conflicts_with_pinning_name_it() -> None:
    zone = {"pinning": {"zones": ["a"]}}
    assert "the default with zone.pinning" in refusal({"zone": zone | spread(pods="Required")})[1]
    assert "is not in zone.pinning.zones" in refusal({"zone": zone, "nodeSelector": {ZONE: "b"}})[1]


def test_sentinel_constraint_conflicts_with_inherited_spread() -> None:
    own = {"scheduling": {"topologySpreadConstraints": [hard(ZONE, SENTINELS)]}}
    with pytest.raises(ValidationError, match=r"(?s)sentinel\.scheduling\.topologySpreadConstraints\.0.*inherit"):
        FailoverArgs.model_validate({"scheduling": {"zone": spread(shard="Required")}, "sentinel": own})


@pytest.fixture
def warnings(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    logged: list[str] = []

    def warn(message: str, *_: object) -> None:
        logged.append(message)

    monkeypatch.setattr(pulumi.log, "warn", warn)
    return logged


@pytest.mark.parametrize(
    ("selector", "matches"),
    [
        ({}, True),
        ({"matchLabels": PRIMARIES}, True),
        ({"matchLabels": {"valkeyctl/shard": "2"}}, True),
        ({"matchLabels": {"valkeyctl/shard": "3"}}, False),
        ({"matchLabels": {"valkey.io/cluster": "sessions"}}, False),
        ({"matchExpressions": [{"key": "valkeyctl/shard", "operator": "Exists"}]}, True),
        ({"matchExpressions": [{"key": "valkeyctl/shard", "operator": "DoesNotExist"}]}, False),
        ({"matchExpressions": [{"key": "app.kubernetes.io/name", "operator": "NotIn", "values": ["valkey"]}]}, False),
    ],
)
def test_selector_that_matches_no_pod_warns(selector: Any, matches: bool, warnings: list[str]) -> None:  # noqa: FBT001
    program("cluster", scheduling={"topologySpreadConstraints": [{**soft("rack", {}), "labelSelector": selector}]})
    expected = (
        "instance sessions: scheduling.topologySpreadConstraints[0].labelSelector matches none of the instance's Pods. "
        "To select them, use matchLabels: {app.kubernetes.io/name: valkey, app.kubernetes.io/instance: sessions}"
    )
    assert warnings == ([] if matches else [expected])


def test_affinity_selectors_are_checked_for_servers_and_sentinels(warnings: list[str]) -> None:
    typo = term(HOST, {"app": "valkey"})
    anti_affinity = {
        REQUIRED: [term(HOST, SENTINELS), term(HOST, PODS), {**typo, "namespaces": ["other"]}],
        PREFERRED: [{"weight": 1, "podAffinityTerm": typo}],
    }
    scheduling = {"affinity": {"podAntiAffinity": anti_affinity}}
    program("failover", scheduling=scheduling, sentinel={"scheduling": scheduling})
    servers, sentinels = warnings
    assert f"podAntiAffinity.{PREFERRED}[0].podAffinityTerm.labelSelector matches none" in servers
    assert "app.kubernetes.io/name: valkey-sentinel" in sentinels


@pytest.mark.parametrize(
    ("config", "warns"),
    [
        ({"scheduling": {"affinity": NODE_AFFINITY}}, True),
        ({"scheduling": {"zone": spread(primaries="Required")}}, True),
        ({"scheduling": {"affinity": NODE_AFFINITY}, "replicas": 0}, False),
        ({"scheduling": {"affinity": NODE_AFFINITY, "node": spread(shard="Disabled")}}, False),
        ({"scheduling": {"zone": spread(shard="Preferred")}}, False),
        (SCHEDULING, False),
    ],
)
def test_losing_separation_of_shard_warns(config: Any, warns: bool, warnings: list[str]) -> None:  # noqa: FBT001
    program("cluster", **config)
    assert ["scheduling.node.spread.shard.mode" in line for line in warnings] == [True] * warns
