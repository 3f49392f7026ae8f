"""Tests of the planned slot layout and of the changes that `check` refuses before any write."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from pulumi.runtime import rpc

from tests.support.consent import printed_code
from tests.unit.operations.changes import change
from valkeyctl.dataplane.errors import ChangeRefusedError, InvalidSlotsError
from valkeyctl.kube.records.desired_state import DesiredState
from valkeyctl.kube.records.status import ConsentRecord, InstanceStatus
from valkeyctl.operations.check.immutable import planned_inputs, refuse_move, refuse_unsafe
from valkeyctl.operations.inputs.props import owners

THREE = {"s0": "0-5460", "s1": "5461-10921", "s2": "10922-16383"}
FORMED = InstanceStatus("Ready", layout=THREE, formed=True)


def inputs(shards: float = 3.0, replicas: float = 1.0, **more: Any) -> dict[str, Any]:
    return {"shards": shards, "replicas": replicas, "owner": "o", "namespace": "n", "instance": "i", **more}


def test_balanced_layout_is_kept_when_slots_input_is_removed() -> None:
    rotated = {"0": "10923-16383", "1": "0-5461", "2": "5462-10922"}
    first = planned_inputs({}, inputs(slots=rotated), None)
    assert planned_inputs(first, inputs(), None)["layout"] == first["layout"]


@pytest.mark.parametrize(
    "live",
    [
        InstanceStatus("Initializing", layout={}),
        InstanceStatus("Failed", layout={"s0": "0-16383"}),
        InstanceStatus("Ready", layout=THREE, formed=True, destroying=True),
        InstanceStatus("Degraded", layout={**THREE, "s2": "10922-16000"}, formed=True),
    ],
    ids=["never formed", "partly formed", "being destroyed", "slots missing"],
)
def test_unreliable_status_does_not_constrain_layout(live: InstanceStatus) -> None:
    assert len(planned_inputs({}, inputs(shards=4.0), live)["layout"]) == 4


def test_replacing_only_in_memory_copy_requires_consent() -> None:
    no_replicas = inputs(replicas=0.0, workload_revision="a")
    refuse_unsafe(change(no_replicas, no_replicas), None)
    with pytest.raises(ChangeRefusedError, match="would lose all data") as raised:
        refuse_unsafe(change(no_replicas, {**no_replicas, "workload_revision": "b"}), None)
    # No Pods run, e.g. because the namespace was deleted, so there is no data to lose.
    refuse_unsafe(change(no_replicas, {**no_replicas, "workload_revision": "b"}), None, runs=False)
    consenting = {**no_replicas, "workload_revision": "b", "consent": printed_code(raised.value)}
    refuse_unsafe(change(no_replicas, consenting), FORMED)
    with pytest.raises(ChangeRefusedError, match="lose-data-2-"):
        refuse_unsafe(change(no_replicas, consenting), replace(FORMED, consent=ConsentRecord(1, 1)))
    with pytest.raises(ChangeRefusedError):
        refuse_unsafe(change(no_replicas, {**no_replicas, "workload_revision": "b"}), FORMED)
    # Fixing a failed first `pulumi up`, e.g. a wrong image, needs no consent.
    refuse_unsafe(change(no_replicas, {**no_replicas, "workload_revision": "b"}), InstanceStatus("Failed"))


@pytest.mark.parametrize("more", [{"replicas": 1.0}, {"may_add_replica": True}, {"persistent": True}])
def test_rollout_is_allowed_with_replica_or_persistence(more: dict[str, Any]) -> None:
    no_replicas = inputs(replicas=0.0, workload_revision="a")
    no_replicas["persistent"] = more.get("persistent", False)
    refuse_unsafe(change(no_replicas, {**no_replicas, "workload_revision": "b", **more}), None)


def test_persistence_enabled_in_same_update_does_not_protect_data() -> None:
    no_replicas = inputs(replicas=0.0, workload_revision="a", persistent=False)
    with pytest.raises(ChangeRefusedError, match="without replicas or persistence"):
        refuse_unsafe(change(no_replicas, {**no_replicas, "workload_revision": "b", "persistent": True}), None)
    refuse_unsafe(change(no_replicas, {**no_replicas, "persistent": True}), None)


@pytest.mark.parametrize(
    ("slots", "message"),
    [
        ({"0": "0-16383"}, "entries for 1 shard, but `shards` is 3"),
        ({"0": "0-1", "1": "2-3", "2": "5-16383"}, "slots 4 are not assigned"),
        ({"a": "0-16383"}, "must be shard numbers"),
    ],
)
def test_invalid_slots_are_refused(slots: dict[str, str], message: str) -> None:
    with pytest.raises(InvalidSlotsError, match=message):
        planned_inputs({}, inputs(slots=slots), None)


def live_status(*, paused: bool, architecture: str = "cluster", **more: Any) -> InstanceStatus:
    """Return the status of a formed instance."""
    shards = 3 if architecture == "cluster" else 1
    desired = DesiredState(shards=shards, replicas=1, paused=paused, architecture=architecture)
    layout = THREE if architecture == "cluster" else {}
    fields: dict[str, Any] = {"layout": layout, "server_version": "8.1.8", "formed": True, "desired": desired, **more}
    return InstanceStatus("Paused" if paused else "Ready", **fields)


def cluster_inputs(*, paused: bool, **more: Any) -> dict[str, Any]:
    return inputs(paused=paused, storage={"size": "1Gi"}, **{"version": "8.1.8", **more})


def group_inputs(*, paused: bool, **more: Any) -> dict[str, Any]:
    return {**cluster_inputs(paused=paused), "shards": None, "architecture": "failover", **more}


CLUSTER_CHANGES: dict[str, tuple[dict[str, Any], str, str]] = {
    "more shards": ({"shards": 4.0}, "shards", "`shards` from 3 to 4"),
    "fewer replicas": ({"replicas": 0.0}, "replicas", "`replicas` from 1 to 0"),
    "other slots": (
        {"slots": {"0": "0-5461", "1": "5462-10921", "2": "10922-16383"}},
        "slots",
        "the slot layout",
    ),
    "another version": ({"version": "9.1.2"}, "version", "the version from 8.1.8 to 9.1.2"),
}
GROUP_CHANGES: dict[str, tuple[dict[str, Any], str, str]] = {
    "more replicas": ({"replicas": 3.0}, "replicas", "`replicas` from 1 to 3"),
    "another architecture": (
        {"architecture": "replica"},
        "architecture",
        "`architecture` from failover to replica",
    ),
}
PAUSE_TRANSITIONS = pytest.mark.parametrize(
    ("before", "after", "when", "remedy"),
    [
        (
            False,
            True,
            "in the update that pauses the instance",
            "Apply this change first",
        ),
        (True, True, "while the instance is paused", "Revert the change and resume"),
        (True, False, "in the update that resumes the instance", "Revert the change and resume"),
    ],
    ids=["pausing", "paused", "resuming"],
)


@pytest.mark.parametrize("case", [*CLUSTER_CHANGES, *GROUP_CHANGES])
@PAUSE_TRANSITIONS
def test_topology_or_version_change_is_refused_with_pause(
    case: str,
    before: bool,  # noqa: FBT001
    after: bool,  # noqa: FBT001
    when: str,
    remedy: str,
) -> None:
    more, where, message = {**CLUSTER_CHANGES, **GROUP_CHANGES}[case]
    make_inputs, architecture = (group_inputs, "failover") if case in GROUP_CHANGES else (cluster_inputs, "cluster")
    with pytest.raises(ChangeRefusedError) as raised:
        refuse_unsafe(
            change(make_inputs(paused=before), make_inputs(paused=after, **more)),
            live_status(paused=before, architecture=architecture),
        )
    assert raised.value.where == where
    assert f"{message} {when}" in raised.value.problem
    assert remedy in raised.value.remedy


def test_pause_is_detected_after_interrupted_update() -> None:
    """Old inputs come from the last update that started; the status comes from the last one that was applied."""
    resumed, other = group_inputs(paused=False), group_inputs(paused=False, replicas=2.0)
    with pytest.raises(ChangeRefusedError, match="resumes the instance"):
        refuse_unsafe(change(resumed, other), live_status(paused=True, architecture="failover"))
    with pytest.raises(ChangeRefusedError, match="resumes the instance"):
        refuse_unsafe(change(group_inputs(paused=True), other), live_status(paused=False, architecture="failover"))
    # The servers are running, so the change is allowed.
    refuse_unsafe(change(resumed, other), live_status(paused=False, architecture="failover"))


def test_pause_comes_from_old_inputs_without_usable_status() -> None:
    for live in (None, InstanceStatus(""), live_status(paused=True, destroying=True)):
        with pytest.raises(ChangeRefusedError, match="`replicas` from 1 to 2"):
            refuse_unsafe(change(cluster_inputs(paused=True), cluster_inputs(paused=False, replicas=2.0)), live)


@pytest.mark.parametrize("before", [False, True])
@pytest.mark.parametrize("after", [False, True])
def test_pod_template_change_is_allowed_with_pause(before: bool, after: bool) -> None:  # noqa: FBT001
    slots = {str(shard): text for shard, text in enumerate(THREE.values())}
    news = cluster_inputs(paused=after, workload_revision="b", slots=slots, version="8.1.9")
    refuse_unsafe(change(cluster_inputs(paused=before, workload_revision="a"), news), live_status(paused=before))
    assert planned_inputs({}, news, live_status(paused=before))["layout"] == THREE
    if before or after:  # a pause saves the only copy to its volume, even with persistence disabled
        no_replicas = {"replicas": 0.0, "persistent": False}
        refuse_unsafe(
            change(cluster_inputs(paused=before, workload_revision="a", **no_replicas), {**news, **no_replicas}), None
        )


@pytest.mark.parametrize("make_inputs", [cluster_inputs, group_inputs], ids=["cluster", "replication group"])
def test_enabling_aof_is_refused_in_update_that_pauses(make_inputs: Callable[..., dict[str, Any]]) -> None:
    """The servers have no AOF yet, and would shut down without saving an RDB file."""
    without, with_aof = ({"settings": {"appendonly": value}} for value in ("no", "yes"))
    with pytest.raises(ChangeRefusedError, match="cannot enable `appendonly` in the update that pauses") as raised:
        refuse_unsafe(change(make_inputs(paused=False, **without), make_inputs(paused=True, **with_aof)), None)
    assert raised.value.where == "config.appendonly"
    # Paused servers load the RDB file that they saved. An AOF that is being disabled is complete until the pause.
    refuse_unsafe(change(make_inputs(paused=True, **without), make_inputs(paused=True, **with_aof)), None)
    refuse_unsafe(change(make_inputs(paused=True, **without), make_inputs(paused=False, **with_aof)), None)
    refuse_unsafe(change(make_inputs(paused=False, **with_aof), make_inputs(paused=True, **without)), None)
    refuse_unsafe(change(make_inputs(paused=False, **without), make_inputs(paused=False, **with_aof)), None)


def test_instance_can_be_created_paused() -> None:
    refuse_unsafe(change({}, cluster_inputs(paused=True)), None)
    assert planned_inputs({}, cluster_inputs(paused=True), None)["layout"] == THREE


def test_unknown_shard_count_leaves_layout_unknown() -> None:
    assert "layout" not in planned_inputs({}, inputs(shards=rpc.UNKNOWN), None)  # type: ignore[arg-type]


def test_explicit_slots_override_current_layout() -> None:
    before = planned_inputs({}, inputs(), None)
    slots = {"0": "0-5461", "1": "5462-10921", "2": "10922-16383"}
    after = planned_inputs(before, inputs(slots=slots), None)
    assert after["layout"] == {f"s{shard}": text for shard, text in slots.items()}


def test_scale_in_without_old_inputs_is_planned_from_status() -> None:
    planned = planned_inputs({}, inputs(shards=2.0), FORMED)
    assert planned["layout"] == {"s0": "0-5460,10922-13652", "s1": "5461-10921,13653-16383"}


def test_owners_include_former_stack_names() -> None:
    first = {"owner": "a"}
    assert owners({}, first) == ["a"]
    renamed = {"owner": "b", "former_owners": owners(first, {"owner": "b"})[1:]}
    assert owners({}, renamed) == ["b", "a"]
    again = owners(renamed, {"owner": "c"})
    assert again == ["c", "b", "a"]
    # After a rename back, the name is listed once, as the current owner.
    assert owners({"owner": "c", "former_owners": ["b", "a"]}, {"owner": "a"}) == ["a", "c", "b"]


@pytest.mark.parametrize(
    ("key", "message", "remedy"),
    [
        ("namespace", "from namespace former to other", 'namespace="former"'),
        ("instance", "rename the instance from former to other", 'name="former"'),
    ],
)
def test_namespace_or_instance_name_change_is_refused(key: str, message: str, remedy: str) -> None:
    with pytest.raises(ChangeRefusedError, match=message) as raised:
        refuse_move(change({key: "former"}, {key: "other"}))
    assert remedy in str(raised.value)
    for olds, news in (({}, {key: "other"}), ({key: "other"}, {key: "other"}), ({key: "former"}, {key: rpc.UNKNOWN})):
        refuse_move(change(olds, news))
