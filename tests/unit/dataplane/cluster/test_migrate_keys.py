"""Keys that go one by one: over a long way to the server, and where a few elements of a key are large."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import pytest

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.client import Command, Reply
from valkeyctl.dataplane.cluster.migrate import FAST_BATCH_S, SLOW_BATCH_S, _Sender, check_key_sizes
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.slots import SlotSet

GIVER = Endpoint(Member(0, 0), "t-s0-0", "t-s0-0.t", "10.0.0.1", 6379)
MB = 1_000_000


@dataclass
class Far:
    """A server at the end of a way that takes `way_s`, there and back."""

    answer: Callable[[Command], Reply]
    way_s: float = 0.0
    asked: list[Sequence[Command]] = field(default_factory=list[Sequence[Command]])
    endpoint: Endpoint = GIVER

    def execute(self, commands: Sequence[Command]) -> list[Reply]:
        self.asked.append(commands)
        time.sleep(self.way_s)
        return [self.answer(command) for command in commands]


def test_a_long_way_to_the_server_does_not_keep_batches_small() -> None:
    left = [b"%d" % number for number in range(500)]

    def answer(command: Command) -> Reply:
        if command[0] != "MIGRATE":
            return list(left)
        del left[: len(command) - command.index("KEYS") - 1]
        return b"OK"

    far: Any = Far(answer, way_s=(FAST_BATCH_S + SLOW_BATCH_S) / 2)
    assert _Sender(far, ("MIGRATE",), 1000).send(SlotSet.of([7]), time.monotonic() + 60) == SlotSet.of([7])
    assert len(far.asked) < 15


@pytest.mark.parametrize("surely", [1 * MB, 200 * MB])
def test_a_key_is_large_by_more_than_a_few_of_its_elements(surely: int) -> None:
    def answer(command: Command) -> Reply:
        match command:
            case ("INFO", *_):
                return b"used_memory_dataset:900000000\r\n"
            case ("CONFIG", *_):
                return [b"cluster-node-timeout", b"5000", b"proto-max-bulk-len", b"536870912"]
            case ("CLUSTER", _, slot, _):
                return [b"key of %d" % int(slot)]
            case ("MEMORY", _, b"key of 3"):
                return 250 * MB
            case ("MEMORY", _, _):
                return 100
            case _:
                return surely

    far: Any = Far(answer)
    if surely > 100 * MB:
        with pytest.raises(errors.ReplyError, match="slot 3 has a key of about 200 MB"):
            check_key_sizes(far, range(1000))
    else:
        check_key_sizes(far, range(1000))
    assert len(far.asked) == 4, "each question crosses the way to the server"
