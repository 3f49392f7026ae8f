"""Tests of the wait for DNS caches before a switchover."""

import time
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import pytest

from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.model import DNS_CACHE_S, Member
from valkeyctl.kube.pods.state import PodState
from valkeyctl.operations.steps.pods.dns import DnsExpiry
from valkeyctl.operations.steps.rollout.canary import Canary
from valkeyctl.operations.steps.rollout.evict import PodReplacer


def pod(age_s: float) -> PodState:
    started_at = (datetime.now(UTC) - timedelta(seconds=age_s)).isoformat()
    return PodState(Member(0, 1), "cache-s0-1", "Running", uid="1", started_at=started_at)


def test_only_a_new_pod_is_awaited_and_the_wait_counts_as_progress() -> None:
    expiry = DnsExpiry(Deadline(0, 10))
    assert expiry.pending([pod(DNS_CACHE_S + 1)]) == ""
    assert "cache-s0-1" in expiry.pending([pod(5)])
    assert not expiry.deadline.has_passed


def test_the_wait_is_bounded_if_the_clock_of_the_node_is_ahead(monkeypatch: pytest.MonkeyPatch) -> None:
    expiry = DnsExpiry(Deadline(0, 10))
    assert expiry.pending([pod(-3600)])
    later = time.monotonic() + DNS_CACHE_S
    monkeypatch.setattr(time, "monotonic", lambda: later)
    assert expiry.pending([pod(-3600)]) == ""


@pytest.mark.parametrize("by_name", [True, False])
def test_a_switchover_waits_only_if_clients_use_the_name_of_its_target(*, by_name: bool) -> None:
    session = Mock(desired=Mock(announces_pod_names=by_name))
    replacer = PodReplacer(session, Mock(), Mock(deadline=Deadline(0, 10)), Mock(), Canary(Mock(), Deadline(0, 10)))
    replacer.pods = [pod(5)]
    assert bool(replacer.pending_dns([Member(0, 1)])) is by_name
    assert replacer.pending_dns([Member(0, 0)]) == ""
