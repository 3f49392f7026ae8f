"""The check of the offsets after the fence, which real servers on one machine pass too quickly to show."""

from unittest.mock import Mock

import pytest

from valkeyctl.dataplane.connection.client import Command
from valkeyctl.dataplane.errors import ReplyError
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.replication.switchover import SwitchoverDriver

OLD, TARGET = Member(0, 0), Member(0, 1)
INFO = b"role:%b\nmaster_replid:a\nmaster_repl_offset:%d\nslave_repl_offset:%d\nconnected_slaves:0\n"


def test_target_is_not_promoted_without_a_write_that_followed_the_expiry_of_the_pause() -> None:
    sent: list[Command] = []

    def primary(*commands: Command) -> list[object]:
        sent.extend(commands)
        is_fenced = any("TO" in command for command in sent)
        info = INFO % (b"master", 7 + is_fenced, 0) + (b"master_failover_state:waiting-for-sync" * is_fenced)
        replies = [{"INFO": info, "CONFIG": [b"", b"0"]}.get(str(command[0]), b"OK") for command in commands]
        return [replies[1:-1]] if commands[0] == ("MULTI",) else [*replies]

    target = Mock(call=Mock(return_value=[INFO % (b"slave", 7, 7)]))
    with pytest.raises(ReplyError, match="too slow"):
        SwitchoverDriver(OLD, TARGET, Address("target", 6379), {OLD: Mock(call=primary), TARGET: target}).run()
    assert ("FAILOVER", "ABORT") in sent
    assert {call.args[0][0] for call in target.call.call_args_list} == {"INFO"}
