"""What an update does about a replica whose full sync keeps failing."""

from collections.abc import Sequence
from dataclasses import replace
from unittest.mock import Mock, patch

import pytest

from tests.unit.operations.rollout_world import simulate_rollout, spec_of
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import DeadlineExceededError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.view import ReplicaLink
from valkeyctl.operations.apply.publication import report_failure
from valkeyctl.operations.inputs.props import AssignmentInputs, ExtraCopyMode
from valkeyctl.operations.plan.model import SpecOverrides
from valkeyctl.operations.plan.rollout_model import ObservedCluster
from valkeyctl.operations.steps.rollout.canary import Canary
from valkeyctl.operations.steps.rollout.replacer import PodReplacer
from valkeyctl.operations.steps.rollout.temporary_replicas import NoRoomError
from valkeyctl.operations.steps.rollout.volumes import VolumeReplacer

REPLICA, EXTRA = Member(0, 1), Member(0, 2)
DOWN = ReplicaLink(up=False, syncing=False, was_up=False)
UP = ReplicaLink(up=True, syncing=False, was_up=True)


def syncing(*sizes: int) -> list[ReplicaLink]:
    return [replace(DOWN, syncing=True, received_bytes=size) for size in sizes]


LOOP = [*syncing(5), DOWN] * 4


def after(links: Sequence[ReplicaLink], member: Member = EXTRA) -> Deadline:
    deadline = Deadline.after(600)
    deadline.observe_servers(Mock(endpoint=Mock(member=member, terminating=False), link=link) for link in links)
    return deadline


def watch_pods(deadline: Deadline, mode: ExtraCopyMode, terminating: Sequence[Member] = ()) -> None:
    rollout = simulate_rollout(spec_of(1, 2))
    desired = SpecOverrides(temporary_replicas=1).apply_to(AssignmentInputs(replicas=1, extra_copy=mode))
    pods = [replace(pod, outdated=False, terminating=member in terminating) for member, pod in rollout.pods.items()]
    discovery = Mock(pods=list, workloads=list, evicted_pods=list)
    session = Mock(desired=desired, discovery=discovery)
    replacer = PodReplacer(session, Mock(), Mock(deadline=deadline), Mock(), Canary(discovery, deadline))
    with patch.object(VolumeReplacer, "read_pods", return_value=pods):
        replacer.maintain()
    replacer.watch(ObservedCluster(rollout.spec, rollout.world.view(), desired.extra_members), members_missing=False)


@pytest.mark.parametrize("member", [REPLICA, EXTRA])
@pytest.mark.parametrize("links", [LOOP, syncing(1, 9) * 4, [UP, *syncing(5)] * 4])
def test_preferred_copy_gives_way_to_a_failing_sync(member: Member, links: list[ReplicaLink]) -> None:
    with pytest.raises(NoRoomError, match=f"{member} keeps failing"):
        watch_pods(after(links, member), ExtraCopyMode.PREFERRED)


@pytest.mark.parametrize("links", [syncing(0, 0, 0, 0, *range(20)), LOOP[:5], [*LOOP, UP, DOWN]])
def test_copy_stays_if_its_sync_advances_or_has_finished(links: list[ReplicaLink]) -> None:
    watch_pods(after(links), ExtraCopyMode.PREFERRED)


def test_required_or_last_good_copy_stays() -> None:
    watch_pods(after(LOOP), ExtraCopyMode.REQUIRED)
    watch_pods(after(LOOP, REPLICA), ExtraCopyMode.PREFERRED, terminating=[Member(0, 0), REPLICA])


def test_timeout_names_the_replica_and_the_remedy() -> None:
    error = DeadlineExceededError("timed out")
    report_failure(error, Mock(diagnose=Mock(return_value=(Mock(), ""))), Mock(deadline=after(LOOP)))
    assert "s0-2 keeps failing" in error.cause
    assert "`config.maxmemory`" in error.remedy
