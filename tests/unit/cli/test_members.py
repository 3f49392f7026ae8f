"""What is told of primaries whose memory is used up."""

from __future__ import annotations

import pytest

from tests.unit.dataplane.cluster.views import S00, S01, S10, absent, change, formed
from valkeyctl.cli.members import memory_conditions
from valkeyctl.dataplane.info import Memory
from valkeyctl.dataplane.view import Status, View

MB = 1_000_000


def with_memory(view: View, policy: str, used: int, *, expiring: int = 0) -> View:
    """The same view in which the first shard's primary and its replica use so many of 100 MB."""
    memory = Memory(100 * MB, policy, expiring=expiring, counted=used * MB)
    return change(change(view, S00, memory=memory), S01, memory=memory)


def test_a_primary_that_has_no_memory_left_is_told_with_what_to_do() -> None:
    seen = with_memory(absent(formed().view(), S10), "noeviction", 100)
    (told,) = memory_conditions(seen.outcomes.values())
    assert (told.type, told.status) == ("MemoryAvailable", Status.FALSE)
    assert told.message.startswith("s0-0 uses about 100 of 100 MB of its `maxmemory`, and `noeviction` ")
    assert "s0-1" not in told.message, "nobody writes to a replica"
    assert "`config.maxmemory`" in told.message


@pytest.mark.parametrize(
    ("policy", "used", "expiring", "refuses"),
    [
        ("noeviction", 98, 0, False),
        ("volatile-lru", 100, 0, True),
        ("volatile-lru", 100, 9, False),
        ("allkeys-lru", 100, 0, False),
    ],
)
def test_whether_writes_are_refused_is_the_policy_s_matter(
    policy: str,
    used: int,
    expiring: int,
    refuses: bool,  # noqa: FBT001
) -> None:
    seen = with_memory(formed().view(), policy, used, expiring=expiring)
    assert bool(memory_conditions(seen.outcomes.values())) is refuses


def test_one_without_a_limit_has_memory_left() -> None:
    seen = change(formed().view(), S00, memory=Memory(0, "noeviction", counted=MB))
    assert memory_conditions(seen.outcomes.values()) == ()
