"""`SentinelQuorum`: combining the replies of several Sentinels."""

from __future__ import annotations

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from valkeyctl.agent.failover.sentinel import client as sentinel_client
from valkeyctl.agent.failover.sentinel.client import SentinelAddresses, SentinelQuorum, SentinelReply
from valkeyctl.dataplane.model import Address

OLD, NEW = Address("old"), Address("new")


def reply(number: int, primary: Address | None, epoch: int = 1, *, failing_over: bool = False) -> SentinelReply:
    return SentinelReply(Address(f"sentinel-{number}"), primary, epoch, failing_over=failing_over, others=2)


def test_highest_config_epoch_wins() -> None:
    assert SentinelQuorum((reply(0, OLD, 1), reply(1, OLD, 1), reply(2, NEW, 2)), 3).primary == NEW


def test_conflict_at_same_epoch_yields_no_primary() -> None:
    assert SentinelQuorum((reply(0, OLD), reply(1, NEW)), 3).primary is None


def test_failover_leader_does_not_override_new_primary() -> None:
    assert SentinelQuorum((reply(0, OLD, 2, failing_over=True), reply(1, NEW, 2)), 3).primary == NEW
    assert SentinelQuorum((reply(0, OLD, 2, failing_over=True), reply(1, OLD, 1)), 3).primary == OLD


def test_majority_counts_only_sentinels_that_monitor_group() -> None:
    assert SentinelQuorum((reply(0, OLD), reply(1, OLD)), 3).has_majority
    assert not SentinelQuorum((reply(0, OLD), reply(1, None)), 3).has_majority
    assert not SentinelQuorum((reply(0, OLD), reply(1, OLD)), 5).has_majority
    assert SentinelQuorum((reply(0, OLD), reply(1, OLD))).has_majority  # the total comes from the replies
    assert not SentinelQuorum((reply(0, OLD),)).has_majority
    assert not SentinelQuorum((), 3).has_majority


@pytest.mark.parametrize(
    ("state", "epoch", "primary"), [("wait_promotion", 1, OLD), ("reconf_slaves", 2, NEW), ("update_config", 2, NEW)]
)
def test_failover_leader_reports_promoted_replica_with_new_epoch(
    monkeypatch: pytest.MonkeyPatch, state: str, epoch: int, primary: Address
) -> None:
    """Pairing the new epoch with the old address would keep the former primary from stepping down."""
    server = "port 6379 runid x last-ping-reply 10 last-ok-ping-reply 10 flags"
    master_fields = f"ip old {server} master,failover_in_progress failover-state {state} config-epoch {epoch}"
    replies = [b"a" * 40, master_fields.encode().split(), [f"ip new {server} slave,promoted".encode().split()], []]
    link = SimpleNamespace(execute=lambda *_commands: replies)
    monkeypatch.setattr(sentinel_client, "connect", lambda *_where: nullcontext(link))
    quorum = sentinel_client.query_all([Address("sentinel-0")], "any", [b"secret"], SentinelAddresses())
    assert (quorum.epoch, quorum.primary) == (epoch, primary)
