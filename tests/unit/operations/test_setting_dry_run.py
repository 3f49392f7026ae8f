"""The choice of the server on which `valkeyctl config set` tests a setting."""

from unittest.mock import Mock

import pytest

from valkeyctl.dataplane.model import Member
from valkeyctl.operations.steps.config import dry_run

MEMBERS = [Member(shard, ordinal) for shard in range(15) for ordinal in range(2)]


@pytest.mark.parametrize(
    ("responding", "queried", "tested"),
    [
        pytest.param(MEMBERS, [4], [Member(0, 1)], id="healthy"),
        pytest.param(MEMBERS[-2:], [4, 26], [Member(14, 1)], id="only the last shard"),
        pytest.param([], [4, 26], [], id="none"),
    ],
)
def test_replica_is_found_with_few_connections_and_at_most_two_timeouts(
    monkeypatch: pytest.MonkeyPatch, responding: list[Member], queried: list[int], tested: list[Member]
) -> None:
    servers = {member: Mock(is_primary=member.ordinal == 0) for member in responding}
    read = Mock(side_effect=lambda _pool, endpoints: {one: servers[one] for one in endpoints if one in servers})
    monkeypatch.setattr(dry_run, "read_servers", read)
    pool = Mock(each=Mock(side_effect=lambda endpoints, _query: dict.fromkeys(endpoints)))
    assert dry_run.dry_run_setting(pool, {member: Mock() for member in MEMBERS}, "hz", "20") is bool(tested)
    assert [len(call.args[1]) for call in read.mock_calls] == queried
    assert [member for call in pool.each.mock_calls for member in call.args[0]] == tested
