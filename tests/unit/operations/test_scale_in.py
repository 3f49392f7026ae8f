"""Tests of the deadline for switchovers before replicas are scaled in, and of their wait for DNS caches."""

from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest

from tests.unit.dataplane.cluster.views import formed
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.sentinel.model import SentinelView, sentinel
from valkeyctl.dataplane.view import Unreachable
from valkeyctl.operations.steps.pods.dns import DnsExpiry
from valkeyctl.operations.steps.primary.sentinel import SentinelStrategy
from valkeyctl.operations.steps.primary.switchover import GroupLoop
from valkeyctl.operations.steps.rollout.servers import EXTRA_SWITCHOVER_S
from valkeyctl.operations.steps.scale_in import replicas as scale_in

SHARDS = 3


@pytest.mark.parametrize(("leaving", "extra"), [(0, 0), (1, 0), (3, 2)])
def test_each_additional_switchover_extends_deadline(leaving: int, extra: int, monkeypatch: pytest.MonkeyPatch) -> None:
    wait = Mock()
    monkeypatch.setattr(DnsExpiry, "wait", wait)
    spec = ClusterSpec("t", SHARDS, 2, planned_layout(SHARDS), formed=True)
    view = formed(replace(spec, primaries=dict.fromkeys(range(leaving), 2))).view()
    found: Any = SimpleNamespace(
        api=None, discovery=Mock(return_value={}), dialer=None, spec=spec, observe=lambda: view
    )
    deadlines = list[float]()
    monkeypatch.setattr(scale_in, "find_instance", lambda *_a, **_k: found)
    monkeypatch.setattr(scale_in, "reconcile_cluster", lambda *_a, deadline_s, **_k: deadlines.append(deadline_s))
    monkeypatch.setattr(scale_in, "read_pod_states", Mock(return_value=[]))
    unused: Any = None
    monkeypatch.setattr(scale_in, "read_avoided_nodes", lambda *_: ())
    scale_in.move_primaries(unused, 1, unused, is_cluster=True)
    assert deadlines == [scale_in.SCALE_IN_TIMEOUT_S + extra * EXTRA_SWITCHOVER_S]
    assert wait.call_args.args[1] == [Member(shard, ordinal) for shard in range(leaving) for ordinal in (0, 1)]


def test_every_switchover_through_sentinels_first_waits_for_dns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DnsExpiry, "wait", Mock(side_effect=TimeoutError))
    group = Mock(spec=["spec", "discovery"])
    group.spec = Mock(formed=True, external={})
    with pytest.raises(TimeoutError):
        GroupLoop(group, SentinelStrategy(Mock()), Mock(), Mock()).switch_over(Member(0, 0), Member(0, 1))


@pytest.mark.parametrize(("state", "cause"), [("terminating", "is terminating"), ("volume_terminating", "has a PVC")])
@pytest.mark.parametrize("replicas", [0, 1])
def test_scale_in_must_leave_a_good_copy(
    replicas: int, state: str, cause: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = ClusterSpec("t", 1, 2, planned_layout(1), formed=True)
    pods = [Mock(member=member, terminating=False, volume_terminating=False) for member in spec.members[: 1 + replicas]]
    setattr(pods[0], state, True)
    move = Mock()
    monkeypatch.setattr(scale_in.LiveInstance, "observe", lambda _: formed(spec).view())
    monkeypatch.setattr(
        scale_in, "find_instance", Mock(return_value=scale_in.LiveInstance(Mock(), Mock(), Mock(), spec))
    )
    monkeypatch.setattr(scale_in, "read_pod_states", Mock(return_value=pods))
    monkeypatch.setattr(scale_in, "_move_cluster_primaries", move)
    with nullcontext() if replicas else pytest.raises(BlockedError, match=f"s0-0 {cause}"):
        scale_in.move_primaries(Mock(instance="t"), replicas, Mock(), is_cluster=True)
    assert move.called is bool(replicas)


@pytest.mark.parametrize(("responding", "is_direct"), [(0, False), (1, False), (2, True), (3, True)])
def test_switchover_bypasses_the_sentinels_only_if_a_majority_knows_no_server(
    monkeypatch: pytest.MonkeyPatch, responding: int, *, is_direct: bool
) -> None:
    members = [sentinel(ordinal) for ordinal in range(3)]
    outcomes = {member: Mock(Unreachable) for member in members}
    outcomes |= {member: Mock(SentinelView, knows_servers=False) for member in members[:responding]}
    monkeypatch.setattr(SentinelStrategy, "_query_sentinels", Mock(return_value=outcomes))
    monkeypatch.setattr(SentinelStrategy, "_run_until", Mock())
    loop = Mock()
    work = SimpleNamespace(spec=SimpleNamespace(sentinels=3))
    SentinelStrategy(cast("Any", work)).switch_over(Member(0, 0), Member(0, 1), loop)
    assert loop.reconcile.called is is_direct
