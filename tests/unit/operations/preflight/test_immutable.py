"""What `check` decides: the planned layout, and which changes are refused before anything is written."""

from collections.abc import Callable
from typing import Any

import pytest
from pulumi.runtime import rpc

from valkeyctl.dataplane.errors import InvalidSlotsError
from valkeyctl.kube.desired_state import DesiredState
from valkeyctl.kube.status import InstanceStatus
from valkeyctl.operations.preflight.immutable import (
    ChangeRefusedError,
    owners,
    planned_inputs,
    refuse_move,
    refuse_storage_change,
    refuse_unsafe,
)

THREE = {"s0": "0-5460", "s1": "5461-10921", "s2": "10922-16383"}
FORMED = InstanceStatus("Ready", layout=THREE, formed=True)


def inputs(shards: float = 3.0, replicas: float = 1.0, **more: Any) -> dict[str, Any]:
    return {"shards": shards, "replicas": replicas, "owner": "o", "namespace": "n", "instance": "i", **more}


def test_a_new_cluster_gets_equal_ranges_and_nothing_else_changes() -> None:
    checked = planned_inputs({}, inputs(), None)
    assert checked == {**inputs(), "layout": THREE}


def test_the_same_declaration_gives_the_same_layout() -> None:
    first = planned_inputs({}, inputs(), None)
    assert planned_inputs(first, inputs(), None) == first


def test_an_explicit_layout_is_kept_whatever_names_its_shards_have() -> None:
    slots = {"0": "0-99", "1": "100-16382", "2": "16383"}
    assert planned_inputs({}, inputs(slots=slots), None)["layout"] == {"s0": "0-99", "s1": "100-16382", "s2": "16383"}


def test_a_layout_once_declared_stays_when_it_is_left_out_again_within_one_of_equal() -> None:
    turned = {"0": "10923-16383", "1": "0-5461", "2": "5462-10922"}
    first = planned_inputs({}, inputs(slots=turned), None)
    assert planned_inputs(first, inputs(), None)["layout"] == first["layout"]


def test_without_old_inputs_the_status_tells_what_there_is() -> None:
    turned = {"s0": "10923-16383", "s1": "0-5461", "s2": "5462-10922"}
    live = InstanceStatus("Ready", layout=turned, formed=True)
    assert planned_inputs({}, inputs(), live)["layout"] == turned


@pytest.mark.parametrize(
    "live",
    [
        InstanceStatus("Initializing", layout={}),
        InstanceStatus("Failed", layout={"s0": "0-16383"}),
        InstanceStatus("Ready", layout=THREE, formed=True, destroying=True),
        InstanceStatus("Degraded", layout={**THREE, "s2": "10922-16000"}, formed=True),
    ],
    ids=["never formed", "half made", "being destroyed", "slots missing"],
)
def test_a_status_that_cannot_be_relied_on_binds_nobody(live: InstanceStatus) -> None:
    assert len(planned_inputs({}, inputs(shards=4.0), live)["layout"]) == 4


@pytest.mark.parametrize("replicas", [0.0, 2.0])
def test_more_and_fewer_replicas_are_fine(replicas: float) -> None:
    before = planned_inputs({}, inputs(), None)
    assert planned_inputs(before, inputs(replicas=replicas), None)["layout"] == THREE


def test_replacing_the_only_copies_in_memory_takes_consent() -> None:
    alone = inputs(replicas=0.0, workload_revision="a")
    refuse_unsafe(alone, alone, None)
    with pytest.raises(ChangeRefusedError, match="would lose all data") as raised:
        refuse_unsafe(alone, {**alone, "workload_revision": "b"}, None)
    # Its namespace was deleted by hand: nobody holds anything.
    refuse_unsafe(alone, {**alone, "workload_revision": "b"}, None, runs=False)
    assert "allowDataLoss: true" in str(raised.value)
    with pytest.raises(ChangeRefusedError):
        refuse_unsafe(alone, {**alone, "workload_revision": "b"}, FORMED)
    # Not to correct a first `up` that failed, say over its image.
    refuse_unsafe(alone, {**alone, "workload_revision": "b"}, InstanceStatus("Failed"))


@pytest.mark.parametrize("more", [{"replicas": 1.0}, {"persistent": True}, {"allow_data_loss": True}])
def test_replacing_pods_whose_data_stays_is_fine(more: dict[str, Any]) -> None:
    alone = inputs(replicas=0.0, workload_revision="a")
    refuse_unsafe(alone, {**alone, "workload_revision": "b", **more}, None)
    assert alone["replicas"] == 0.0


def test_a_volume_that_is_written_to_only_from_now_on_protects_nothing_yet() -> None:
    alone = inputs(replicas=0.0, workload_revision="a", persistent=False)
    with pytest.raises(ChangeRefusedError, match="without replicas or persistence"):
        refuse_unsafe(alone, {**alone, "workload_revision": "b", "persistent": True}, None)
    refuse_unsafe(alone, {**alone, "persistent": True}, None)


def test_the_layout_that_it_has_may_be_declared() -> None:
    before = planned_inputs({}, inputs(), None)
    slots = {str(shard): slots for shard, slots in enumerate(THREE.values())}
    assert planned_inputs(before, inputs(slots=slots), None)["layout"] == THREE


@pytest.mark.parametrize(
    ("slots", "told"),
    [
        ({"0": "0-16383"}, "entries for 1 shards, but `shards` is 3"),
        ({"0": "0-1", "1": "2-3", "2": "5-16383"}, "slots 4 are not assigned"),
        ({"a": "0-16383"}, "must be shard numbers"),
    ],
)
def test_impossible_slots_are_refused(slots: dict[str, str], told: str) -> None:
    with pytest.raises(InvalidSlotsError, match=told):
        planned_inputs({}, inputs(slots=slots), None)


# --- beside a pause ---------------------------------------------------------------------------------------------------


def standing(*, paused: bool, architecture: str = "cluster", **more: Any) -> InstanceStatus:
    """What the status tells of an instance that was brought about."""
    shards = 3 if architecture == "cluster" else 1
    declared = DesiredState(shards=shards, replicas=1, paused=paused, architecture=architecture)
    layout = THREE if architecture == "cluster" else {}
    told: dict[str, Any] = {"layout": layout, "server_version": "8.1.8", "formed": True, "declared": declared, **more}
    return InstanceStatus("Paused" if paused else "Ready", **told)


def declared(*, paused: bool, **more: Any) -> dict[str, Any]:
    return inputs(paused=paused, storage={"size": "1Gi"}, **{"version": "8.1.8", **more})


def of_a_dataset(*, paused: bool, **more: Any) -> dict[str, Any]:
    return {**declared(paused=paused), "shards": None, "architecture": "failover", **more}


SHAPES: dict[str, tuple[dict[str, Any], str, str]] = {
    "more shards": ({"shards": 4.0}, "shards", "`shards` from 3 to 4"),
    "fewer replicas": ({"replicas": 0.0}, "replicas", "`replicas` from 1 to 0"),
    "other slots": (
        {"slots": {"0": "0-5461", "1": "5462-10921", "2": "10922-16383"}},
        "slots",
        "the slot layout",
    ),
    "another version": ({"version": "9.1.2"}, "version", "the version from 8.1.8 to 9.1.2"),
}
OF_A_DATASET: dict[str, tuple[dict[str, Any], str, str]] = {
    "more replicas": ({"replicas": 3.0}, "replicas", "`replicas` from 1 to 3"),
    "another architecture": (
        {"architecture": "replica"},
        "architecture",
        "`architecture` from failover to replica",
    ),
}
WHEN = pytest.mark.parametrize(
    ("before", "after", "when", "way"),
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


@pytest.mark.parametrize("change", [*SHAPES, *OF_A_DATASET])
@WHEN
def test_what_takes_running_servers_is_refused_beside_a_pause(
    change: str,
    before: bool,  # noqa: FBT001
    after: bool,  # noqa: FBT001
    when: str,
    way: str,
) -> None:
    more, where, told = {**SHAPES, **OF_A_DATASET}[change]
    made, architecture = (of_a_dataset, "failover") if change in OF_A_DATASET else (declared, "cluster")
    with pytest.raises(ChangeRefusedError) as raised:
        refuse_unsafe(
            made(paused=before), made(paused=after, **more), standing(paused=before, architecture=architecture)
        )
    assert raised.value.where == where
    assert f"{told} {when}" in raised.value.problem
    assert way in raised.value.remedy


def test_an_up_that_did_not_come_to_its_end_hides_no_pause() -> None:
    """The old inputs are those of the last `up` that began, and the status of the last that brought something about."""
    resumed, other = of_a_dataset(paused=False), of_a_dataset(paused=False, replicas=2.0)
    with pytest.raises(ChangeRefusedError, match="resumes the instance"):
        refuse_unsafe(resumed, other, standing(paused=True, architecture="failover"))
    with pytest.raises(ChangeRefusedError, match="resumes the instance"):
        refuse_unsafe(of_a_dataset(paused=True), other, standing(paused=False, architecture="failover"))
    # Its servers run, though it isn't right yet: it may be corrected.
    refuse_unsafe(resumed, other, standing(paused=False, architecture="failover"))


@pytest.mark.parametrize("after", [False, True], ids=["as the pause ends", "in the pause"])
def test_what_a_paused_instance_has_in_its_logs_is_not_given_up_unasked(*, after: bool) -> None:
    """With neither a log nor snapshots declared, servers begin empty beside an old log."""
    log, nothing = {"settings": {"appendonly": "yes"}}, {"settings": {"appendonly": "no"}, "persistent": False}
    olds, news = declared(paused=True, persistent=True, **log), declared(paused=after, **nothing)
    with pytest.raises(ChangeRefusedError, match="all data is in the AOFs"):
        refuse_unsafe(olds, news, standing(paused=True))
    refuse_unsafe(olds, {**news, "allow_data_loss": True}, standing(paused=True))
    # Snapshots are read, whatever is declared; and servers that run have all of it in memory.
    refuse_unsafe({**olds, **nothing, "persistent": True}, news, standing(paused=True))
    refuse_unsafe({**olds, "paused": False}, news, standing(paused=False))


def test_without_a_status_the_old_inputs_tell() -> None:
    for live in (None, InstanceStatus(""), standing(paused=True, destroying=True)):
        with pytest.raises(ChangeRefusedError, match="`replicas` from 1 to 2"):
            refuse_unsafe(declared(paused=True), declared(paused=False, replicas=2.0), live)


@pytest.mark.parametrize("before", [False, True])
@pytest.mark.parametrize("after", [False, True])
def test_what_can_wait_for_the_pods_is_let_through_beside_a_pause(before: bool, after: bool) -> None:  # noqa: FBT001
    slots = {str(shard): text for shard, text in enumerate(THREE.values())}
    news = declared(paused=after, workload_revision="b", slots=slots, version="8.1.9")
    refuse_unsafe(declared(paused=before, workload_revision="a"), news, standing(paused=before))
    assert planned_inputs({}, news, standing(paused=before))["layout"] == THREE
    if before or after:  # the only copies, with volumes that nothing else is written to: they are saved for the pause
        alone = {"replicas": 0.0, "persistent": False}
        refuse_unsafe(declared(paused=before, workload_revision="a", **alone), {**news, **alone}, None)


@pytest.mark.parametrize("made", [declared, of_a_dataset], ids=["cluster", "dataset"])
def test_a_log_is_not_begun_with_the_pause(made: Callable[..., dict[str, Any]]) -> None:
    """Servers that have none would stop as if they had, and save nothing."""
    without, with_log = ({"settings": {"appendonly": word}} for word in ("no", "yes"))
    with pytest.raises(ChangeRefusedError, match="cannot enable `appendonly` in the update that pauses") as raised:
        refuse_unsafe(made(paused=False, **without), made(paused=True, **with_log), None)
    assert raised.value.where == "config.appendonly"
    # Stopped, they have saved a snapshot, and load that; a log that is given up has been written until then.
    refuse_unsafe(made(paused=True, **without), made(paused=True, **with_log), None)
    refuse_unsafe(made(paused=True, **without), made(paused=False, **with_log), None)
    refuse_unsafe(made(paused=False, **with_log), made(paused=True, **without), None)
    refuse_unsafe(made(paused=False, **without), made(paused=False, **with_log), None)


def test_one_that_is_made_paused_has_nothing_to_be_compared_with() -> None:
    refuse_unsafe({}, declared(paused=True), None)
    assert planned_inputs({}, declared(paused=True), None)["layout"] == THREE


def test_what_is_unknown_at_preview_leaves_the_layout_unknown() -> None:
    assert "layout" not in planned_inputs({}, inputs(shards=rpc.UNKNOWN), None)  # type: ignore[arg-type]


def test_another_number_of_shards_moves_the_fewest_slots() -> None:
    before = planned_inputs({}, inputs(), None)
    more = planned_inputs(before, inputs(shards=4.0), None)
    assert more["layout"] == {
        "s0": "0-4095",
        "s1": "5461-9556",
        "s2": "10922-15017",
        "s3": "4096-5460,9557-10921,15018-16383",
    }
    fewer = planned_inputs(more, inputs(shards=3.0), None)
    assert sorted(fewer["layout"]) == ["s0", "s1", "s2"]
    # What is taken back before an `up` has come to its end is planned from what stood before.
    assert planned_inputs(before, inputs(), None)["layout"] == before["layout"]


def test_an_explicit_layout_is_planned_whatever_it_moves() -> None:
    before = planned_inputs({}, inputs(), None)
    slots = {"0": "0-5461", "1": "5462-10921", "2": "10922-16383"}
    after = planned_inputs(before, inputs(slots=slots), None)
    assert after["layout"] == {f"s{shard}": text for shard, text in slots.items()}


def test_a_new_start_with_the_status_of_a_running_instance_is_planned_from_it() -> None:
    planned = planned_inputs({}, inputs(shards=2.0), FORMED)
    assert planned["layout"] == {"s0": "0-5460,10922-13652", "s1": "5461-10921,13653-16383"}


def test_owners_remember_what_a_renamed_stack_was_called() -> None:
    first = {"owner": "a"}
    assert owners({}, first) == ["a"]
    renamed = {"owner": "b", "former_owners": owners(first, {"owner": "b"})[1:]}
    assert owners({}, renamed) == ["b", "a"]
    again = owners(renamed, {"owner": "c"})
    assert again == ["c", "b", "a"]
    # Renamed back, the former name is no longer former.
    assert owners({"owner": "c", "former_owners": ["b", "a"]}, {"owner": "a"}) == ["a", "c", "b"]


def storage(size: str, size_bytes: float, storage_class: str | None = None) -> dict[str, Any]:
    return {"storage": {"size": size, "bytes": size_bytes, "storageClassName": storage_class}}


NONE: dict[str, Any] = {"storage": None}
ONE, TWO = storage("1Gi", 2.0**30), storage("2Gi", 2.0**31)


@pytest.mark.parametrize(
    ("olds", "news", "told"),
    [
        (ONE, NONE, "cannot remove persistence"),
        (NONE, ONE, "cannot add persistence for the servers"),
        ({"instance": "sessions"}, ONE, "cannot add persistence for the servers"),
        (TWO, ONE, "cannot shrink the volumes from 2Gi to 1Gi"),
        (
            ONE,
            storage("1Gi", 2.0**30, "fast"),
            "StorageClass from the default to fast",
        ),
        (
            storage("1Gi", 2.0**30, "slow"),
            TWO,
            "StorageClass from slow to the default",
        ),
    ],
    ids=["removed", "added", "added to what Pulumi keeps", "shrunk", "other class", "class left out"],
)
def test_storage_that_a_stateful_set_cannot_follow_is_refused(
    olds: dict[str, Any], news: dict[str, Any], told: str
) -> None:
    with pytest.raises(ChangeRefusedError, match=told) as raised:
        refuse_storage_change(olds, news)
    assert "persistence" in str(raised.value)


@pytest.mark.parametrize(
    ("olds", "news"), [({}, ONE), ({}, NONE), (NONE, NONE), (ONE, ONE), (ONE, TWO), ({"storage": rpc.UNKNOWN}, ONE)]
)
def test_new_unchanged_and_growing_storage_is_let_through(olds: dict[str, Any], news: dict[str, Any]) -> None:
    refuse_storage_change(olds, news)
    assert news in (NONE, ONE, TWO)


@pytest.mark.parametrize("change", [(ONE, NONE), (NONE, ONE), (TWO, ONE), (ONE, storage("1Gi", 2.0**30, "fast"))])
def test_the_same_holds_for_volumes_of_sentinels(change: tuple[dict[str, Any], dict[str, Any]]) -> None:
    before, after = ({"sentinel_storage": one["storage"] or False} for one in change)
    with pytest.raises(ChangeRefusedError) as raised:
        refuse_storage_change(before, after)
    assert "sentinel.persistence" in str(raised.value)
    # An instance that has no Sentinels of its own, or had none, has nothing to compare.
    refuse_storage_change(before, {"sentinel_storage": None})
    refuse_storage_change({"architecture": "replica"}, after)


@pytest.mark.parametrize(
    ("key", "told", "remedy"),
    [
        ("namespace", "from namespace former to other", "pulumi destroy"),
        ("instance", "rename the instance from former to other", "Rename the component back to former"),
    ],
)
def test_an_instance_is_not_replaced_by_an_empty_one_elsewhere(key: str, told: str, remedy: str) -> None:
    with pytest.raises(ChangeRefusedError, match=told) as raised:
        refuse_move({key: "former"}, {key: "other"})
    assert remedy in str(raised.value)
    for olds, news in (({}, {key: "other"}), ({key: "other"}, {key: "other"}), ({key: "former"}, {key: rpc.UNKNOWN})):
        refuse_move(olds, news)
