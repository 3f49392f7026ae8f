"""Tests of the JSON encoding of `MemberStatus` in a replication group."""

from __future__ import annotations

import pytest

from tests.unit.agent.replication_statuses import AOF, ME, SECOND, down, primary, replica
from valkeyctl.agent.member_status import MemberStatus


@pytest.mark.parametrize("status", [down(), down(data=AOF), replica(SECOND, linked=True), primary(ME)])
def test_status_round_trips(status: MemberStatus) -> None:
    assert MemberStatus.decode(status.encode()) == status


@pytest.mark.parametrize(
    "text",
    [
        b"nonsense",
        b"[]",
        b"{}",
        b'{"member": "s0-1", "held": 1}',
        b'{"member": "s0-1", "upstream": "x"}',
        b'{"member": "s0-1", "data": {"offset": "1"}}',
        b'{"member": "s0-1", "role": "king"}',
    ],
)
def test_malformed_status_is_rejected(text: bytes) -> None:
    with pytest.raises(ValueError, match=r".+"):
        MemberStatus.decode(text)
