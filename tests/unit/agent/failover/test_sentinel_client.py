"""What the Sentinels say together."""

from __future__ import annotations

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from valkeyctl.agent.failover import sentinel_client
from valkeyctl.agent.failover.sentinel_client import SentinelAddresses, SentinelQuorum, SentinelReply
from valkeyctl.dataplane.model import Address

OLD, NEW = Address("old"), Address("new")


def word(number: int, named: Address | None, epoch: int = 1, *, failing_over: bool = False) -> SentinelReply:
    return SentinelReply(Address(f"sentinel-{number}"), named, epoch, failing_over=failing_over, others=2)


def test_the_newest_configuration_counts() -> None:
    assert SentinelQuorum((word(0, OLD, 1), word(1, OLD, 1), word(2, NEW, 2)), 3).primary == NEW


def test_two_of_the_same_age_that_differ_name_nobody() -> None:
    assert SentinelQuorum((word(0, OLD), word(1, NEW)), 3).primary is None


def test_who_leads_a_failover_names_the_former_one_until_it_is_done() -> None:
    assert SentinelQuorum((word(0, OLD, 2, failing_over=True), word(1, NEW, 2)), 3).primary == NEW
    assert SentinelQuorum((word(0, OLD, 2, failing_over=True), word(1, OLD, 1)), 3).primary == OLD


def test_it_is_sure_when_so_many_know_the_name_that_no_other_majority_exists() -> None:
    assert SentinelQuorum((word(0, OLD), word(1, OLD)), 3).has_majority
    assert not SentinelQuorum((word(0, OLD), word(1, None)), 3).has_majority
    assert not SentinelQuorum((word(0, OLD), word(1, OLD)), 5).has_majority
    assert SentinelQuorum((word(0, OLD), word(1, OLD))).has_majority  # as many as they know of themselves
    assert not SentinelQuorum((word(0, OLD),)).has_majority
    assert not SentinelQuorum((), 3).has_majority


@pytest.mark.parametrize(
    ("state", "epoch", "named"), [("wait_promotion", 1, OLD), ("reconf_slaves", 2, NEW), ("update_config", 2, NEW)]
)
def test_who_leads_a_failover_names_the_new_one_as_soon_as_it_has_the_epoch(
    monkeypatch: pytest.MonkeyPatch, state: str, epoch: int, named: Address
) -> None:
    """The former primary's agent took the new epoch for the one that it leads by, and never gave way."""
    server = "port 6379 runid x last-ping-reply 10 last-ok-ping-reply 10 flags"
    told = f"ip old {server} master,failover_in_progress failover-state {state} config-epoch {epoch}"
    replies = [b"a" * 40, told.encode().split(), [f"ip new {server} slave,promoted".encode().split()], []]
    link = SimpleNamespace(execute=lambda *_commands: replies)
    monkeypatch.setattr(sentinel_client, "connect", lambda *_where: nullcontext(link))
    found = sentinel_client.query_all([Address("sentinel-0")], "any", [b"secret"], SentinelAddresses())
    assert (found.epoch, found.primary) == (epoch, named)
