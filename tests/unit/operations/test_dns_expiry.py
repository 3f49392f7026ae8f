"""Tests of the wait for DNS caches before a switchover."""

import time
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.operations.templated_pods import Servers, rolled_out_to_replicas, template
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.model import DNS_CACHE_S, Member
from valkeyctl.kube.pods.state import PodState
from valkeyctl.operations.steps.pods.dns import DnsExpiry
from valkeyctl.operations.steps.rollout.replacer import PodReplacer


def pod(age_s: float) -> PodState:
    started_at = (datetime.now(UTC) - timedelta(seconds=age_s)).isoformat()
    return PodState(Member(0, 1), "cache-s0-1", "Running", uid="1", started_at=started_at)


def test_only_a_new_pod_is_awaited_and_the_wait_counts_as_progress() -> None:
    expiry = DnsExpiry(Deadline(0, 10))
    assert expiry.pending([pod(DNS_CACHE_S + 1)], datetime.now(tz=UTC)) == ""
    assert "cache-s0-1" in expiry.pending([pod(5)], datetime.now(tz=UTC))
    assert not expiry.deadline.has_passed


@pytest.mark.parametrize(("remaining_s", "interval_s"), [(20, 1), (0.4, 0.4), (0.01, 0.1)])
def test_rollout_plans_again_when_the_wait_ends(remaining_s: float, interval_s: float) -> None:
    new = pod(0)
    now = datetime.fromisoformat(new.started_at) + timedelta(seconds=DNS_CACHE_S - remaining_s)
    assert DnsExpiry(Deadline(0, 10)).holds([new], now)[new.member].interval_s == pytest.approx(interval_s)


def test_the_wait_is_bounded_if_the_clock_of_the_node_is_ahead(monkeypatch: pytest.MonkeyPatch) -> None:
    expiry = DnsExpiry(Deadline(0, 10))
    assert expiry.pending([pod(-3600)], datetime.now(tz=UTC))
    later = time.monotonic() + DNS_CACHE_S
    monkeypatch.setattr(time, "monotonic", lambda: later)
    assert expiry.pending([pod(-3600)], datetime.now(tz=UTC)) == ""


@pytest.mark.parametrize("by_name", [True, False])
def test_a_switchover_waits_only_if_clients_use_the_name_of_its_target(*, by_name: bool) -> None:
    shard = rolled_out_to_replicas(template(restart="now"))
    desired = Mock(announces_pod_names=by_name, volumes=None, has_extra_copy=False)
    session = Mock(desired=desired, discovery=shard, members=shard.members)
    replacer = PodReplacer(session, Mock(), Mock(deadline=Deadline(0, 10)), Mock(), shard.begin())
    replacer.maintain()
    servers: Any = Servers()
    assert replacer.waits(servers).dns.keys() == ({Member(0, 1), Member(0, 2)} if by_name else set())
