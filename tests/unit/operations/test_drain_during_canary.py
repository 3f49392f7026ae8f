"""Which Pods leave the PodDisruptionBudget to keep a drain from the last old Pod, and what `status` shows of it."""

from dataclasses import replace
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest

from tests.unit.kube.pod_builders import in_seconds, terminating
from tests.unit.operations.templated_pods import DAY_S, VARIABLE, Shard, restarted, rolled_out_to_replicas, template
from valkeyctl.agent.readiness.eviction import ShardCopies, must_spare_old_pods
from valkeyctl.cli.rollout import canary_conditions, with_volume_changes
from valkeyctl.kube.labels import EVICTABLE_LABEL, OUTDATED_ANNOTATION, PROVEN_ANNOTATION
from valkeyctl.kube.pods.diagnosis import pending_rollout
from valkeyctl.kube.pods.digests import containers_digest
from valkeyctl.kube.pods.proven import ProvenRecord, stored_record

REPLICA = Mock(serving=True, has_keys=True, is_replica=True, link_up=True)
PRIMARY = Mock(serving=True, has_keys=True, is_replica=False)


def copies(shard: Shard, ordinal: int) -> ShardCopies:
    pods = list(shard.manifests.values())
    return ShardCopies.of(f"sessions-s{shard.index}-{ordinal}", shard.statefulset, pods, datetime.now(tz=UTC))


def outside_budget(shard: Shard) -> list[int]:
    """Return the ordinals whose agents would label their Pods as replicas."""
    return [ordinal for ordinal in range(3) if must_spare_old_pods(copies(shard, ordinal), REPLICA)]


def with_canaries(age_s: int = 5, *, is_recorded: bool = True) -> Shard:
    shard = rolled_out_to_replicas(template(**VARIABLE), age_s, is_recorded=is_recorded)
    shard.begin()
    return shard


@pytest.mark.parametrize("is_recorded", [True, False], ids=["recorded", "before 0.9"])
def test_good_containers_hold_off_drains_only_for_the_wait_even_if_the_update_was_killed(*, is_recorded: bool) -> None:
    shard = with_canaries(is_recorded=is_recorded)
    assert outside_budget(shard) == [1, 2]
    assert [condition.reason for condition in canary_conditions(shard)] == ["Pending"]
    shard.create(2, 60)
    assert outside_budget(shard) == []
    assert list(canary_conditions(shard)) == []


def test_drain_before_the_rollout_has_begun_is_held_off_too() -> None:
    assert outside_budget(rolled_out_to_replicas(template(**VARIABLE))) == [1, 2]


def test_countdown_that_another_shard_has_passed_holds_off_no_drain() -> None:
    first = with_canaries(age_s=60)
    later = Shard(index=1)
    later.declare(template(**VARIABLE))
    first.others = [later]
    canary = first.begin()
    later.create(2, 1)
    assert outside_budget(later) == [2]
    canary.record_results(first.observe())
    assert outside_budget(later) == []


@pytest.mark.parametrize("min_ready_s", [0, 60])
def test_crashed_containers_hold_off_drains_until_the_revert_which_status_names(min_ready_s: int) -> None:
    shard = rolled_out_to_replicas(template(**VARIABLE), age_s=DAY_S)
    shard.begin(min_ready_s).record_results(shard.observe())
    shard.crash(2, restarted(ago_s=3600))
    assert outside_budget(shard) == [2]
    assert shard.manifests[2] not in copies(shard, 0).reliable, "an unready old Pod stays in the budget for it"
    (without_budget,) = canary_conditions(shard)
    assert "drain" not in without_budget.message
    shard.api.items = lambda *_: [{"spec": {"selector": {"matchExpressions": [{"key": EVICTABLE_LABEL}]}}}]
    (condition,) = canary_conditions(shard)
    assert not condition.is_healthy
    assert "sessions-s0-2 have crashed, so a drain cannot evict sessions-s0-0. Revert the change" in condition.message

    shard.declare(template())
    shard.create(2, 1)
    shard.create(1, 1)
    assert outside_budget(shard) == []
    assert not copies(shard, 2).is_canary


def failed_by_a_crash() -> tuple[Shard, Shard]:
    """Return two shards after an update that a crash in the first has ended. The new replicas have run for long."""
    first = rolled_out_to_replicas(template(**VARIABLE), age_s=DAY_S)
    second = Shard(index=1)
    second.declare(template(**VARIABLE))
    second.create(2, DAY_S)
    first.others = [second]
    canary = first.begin()
    canary.record_results(first.observe())
    first.crash(2, restarted())
    canary.record_results(first.observe())
    return first, second


def test_crash_still_holds_off_drains_after_one_has_evicted_the_crashed_pod() -> None:
    shard, _ = failed_by_a_crash()
    shard.create(2, DAY_S)  # A server that crashes only as the primary keeps running as a replica.
    assert outside_budget(shard) == [1, 2]
    (condition,) = canary_conditions(shard)
    assert condition.reason == "Crashed"
    assert "Revert the change" in condition.message


def test_crash_holds_off_drains_in_each_shard_with_the_same_containers() -> None:
    _, other = failed_by_a_crash()
    assert outside_budget(other) == [2]


def test_repeated_update_admits_drains_again_after_its_wait() -> None:
    first, second = failed_by_a_crash()
    first.create(2, DAY_S)
    first.begin().record_results(first.observe())
    assert outside_budget(second) == [2]
    first.begin(min_ready_s=0).record_results(first.observe())
    assert outside_budget(first) == outside_budget(second) == []


def test_proven_containers_hold_off_no_drain_even_after_a_crash() -> None:
    shard = rolled_out_to_replicas(template(restart="now"))
    shard.begin()
    shard.crash(2, restarted())
    assert outside_budget(shard) == []


def test_nothing_is_held_off_without_an_old_pod() -> None:
    shard = with_canaries()
    shard.manifests[0] = terminating(shard.manifests[0], in_seconds(30))
    assert outside_budget(shard) == []
    shard.create(0, 0)
    assert outside_budget(shard) == []
    assert not copies(shard, 2).is_canary, "its agent stops reading the shard"


def test_primary_leaves_the_budget_only_if_no_replica_has_and_an_old_pod_is_a_good_copy() -> None:
    shard = with_canaries()
    assert must_spare_old_pods(copies(shard, 2), PRIMARY)
    shard.manifests[1]["metadata"]["labels"][EVICTABLE_LABEL] = "true"
    assert not must_spare_old_pods(copies(shard, 2), PRIMARY)

    shard = with_canaries()
    shard.manifests[0]["status"]["conditions"][0]["status"] = "False"
    assert not must_spare_old_pods(copies(shard, 2), PRIMARY)


def test_status_lists_the_pods_whose_volumes_an_unfinished_rollout_has_yet_to_replace() -> None:
    shard = Shard()
    marks = ({OUTDATED_ANNOTATION: "1Gi of StorageClass fast"}, {}, {})
    claims = [{"metadata": {"name": f"data-sessions-s0-{i}", "annotations": mark}} for i, mark in enumerate(marks)]
    shard.api.items = lambda *_: claims
    pods = with_volume_changes(shard, [replace(pod, has_claim=True) for pod in shard.states()])
    assert pending_rollout(pods) == ("move the data to new volumes: sessions-s0-0",)


@pytest.mark.parametrize("text", ["", "{", "[]", '{"containers": 1}'])
def test_invalid_record_counts_as_missing(text: str) -> None:
    shard = Shard()
    shard.statefulset["metadata"]["annotations"][PROVEN_ANNOTATION] = text
    assert not shard.observe().unproven.pods
    assert not shard.observe().unproven.templates


def test_record_of_release_0_9_stays_valid() -> None:
    text = '{"containers": ["074ce6fde1c091a5"], "min_ready_s": 60, "passed": "", "templates": ["a-s0-7c9f"]}'
    spec = {"containers": [{"name": "server", "image": "valkey:9.1"}], "volumes": [{"name": "run", "emptyDir": {}}]}
    expected = ProvenRecord((containers_digest({"spec": spec}),), ("a-s0-7c9f",), 60)
    assert stored_record({"metadata": {"annotations": {PROVEN_ANNOTATION: text}}}) == expected
