"""When the fault campaign on two nodes accepts that a partition loses writes that `WAIT 1` has confirmed."""

import pytest

from tests.e2e.chaos.two_nodes import outvotes_a_pair

SERVERS = [f"s{shard}-{ordinal}" for shard in range(3) for ordinal in range(3)]
PRIMARIES = ["s0-0", "s1-0", "s2-0"]


@pytest.mark.parametrize(
    ("residents", "expected"),
    [
        pytest.param(["s0-2", "s1-0", "s2-0"], True, id="the other primary has a replica beside it"),
        pytest.param(["s0-1", "s0-2", "s1-0", "s2-0"], False, id="the other primary is alone"),
        pytest.param(["s0-2", "s1-2", "s2-0"], False, id="the node has a minority of the primaries"),
    ],
)
def test_only_a_majority_outvotes_a_primary_and_its_replica(residents: list[str], *, expected: bool) -> None:
    assert outvotes_a_pair(residents, PRIMARIES, SERVERS) is expected
