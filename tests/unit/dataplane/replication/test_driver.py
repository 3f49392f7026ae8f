"""The races of a switchover, which real servers on one machine pass too quickly to show."""

from unittest.mock import Mock

import pytest

from valkeyctl.dataplane.connection.client import Command
from valkeyctl.dataplane.errors import ConnectFailedError, ReplyError
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.replication.switchover import SwitchoverDriver

OLD, TARGET = Member(0, 0), Member(0, 1)
INFO = b"role:%b\nmaster_replid:a\nmaster_repl_offset:%d\nslave_repl_offset:%d\nconnected_slaves:0\n"


class Primary:
    """A primary that accepts one more write just before its fence, and reconnects after a failure."""

    def __init__(self) -> None:
        self.sent, self.is_closed = list[Command](), False

    def call(self, *commands: Command) -> list[object]:
        if self.is_closed:
            self.is_closed = False
            raise ConnectFailedError("Connection closed by server")
        self.sent.extend(commands)
        is_fenced = any("TO" in command for command in self.sent)
        info = INFO % (b"master", 7 + is_fenced, 0) + (b"master_failover_state:waiting-for-sync" * is_fenced)
        replies = [{"INFO": info, "CONFIG": [b"", b"0"], "ACL": []}.get(str(command[0]), b"OK") for command in commands]
        return [replies[1:-1]] if commands[0] == ("MULTI",) else [*replies]


def test_target_is_not_promoted_without_a_write_that_followed_the_expiry_of_the_pause() -> None:
    old = Primary()
    target = Mock(call=Mock(return_value=[INFO % (b"slave", 7, 7)]))
    with pytest.raises(ReplyError, match="too slow"):
        SwitchoverDriver(OLD, TARGET, Address("target", 6379), {OLD: old, TARGET: target}).run()
    assert ("FAILOVER", "ABORT") in old.sent
    assert {call.args[0][0] for call in target.call.call_args_list} == {"INFO"}


def test_old_primary_is_demoted_although_a_sentinel_closed_the_connection() -> None:
    """A Sentinel sends `CLIENT KILL` to a former primary, and the driver notices that only at its next command."""
    old, routing = Primary(), Mock()
    routing.route_to.side_effect = lambda *_: setattr(old, "is_closed", True)
    # The target's backlog is nearly full, so the driver proceeds to the demotion without closing the clients first.
    target = Mock(call=Mock(return_value=[INFO % (b"slave", 99, 99) + b"repl_backlog_size:4"]))
    SwitchoverDriver(OLD, TARGET, Address("target", 6379), {OLD: old, TARGET: target}, routing).run()
    assert ("REPLICAOF", "target", 6379) in old.sent
