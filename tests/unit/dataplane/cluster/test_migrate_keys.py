"""Tests for key-by-key migration: batch sizes on slow connections, and the check for oversized keys."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pytest

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.client import Command, Reply
from valkeyctl.dataplane.cluster import migrate
from valkeyctl.dataplane.cluster.migrate import FAST_BATCH_S, SLOW_BATCH_S, _Sender, check_key_sizes
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.slots import SlotSet

SOURCE = Endpoint(Member(0, 0), "t-s0-0", "t-s0-0.t", "10.0.0.1", 6379)
MB = 1_000_000


@dataclass
class RemoteServer:
    """A fake session whose round trip advances the simulated clock `now` by `round_trip_s` seconds."""

    answer: Callable[[Command], Reply]
    round_trip_s: float = 0.0
    batches: list[Sequence[Command]] = field(default_factory=list[Sequence[Command]])
    endpoint: Endpoint = SOURCE
    now: float = 0.0

    def execute(self, commands: Sequence[Command]) -> list[Reply]:
        self.batches.append(commands)
        self.now += self.round_trip_s
        return [self.answer(command) for command in commands]


def test_high_latency_does_not_keep_batches_small(monkeypatch: pytest.MonkeyPatch) -> None:
    remaining = [b"%d" % number for number in range(500)]

    def answer(command: Command) -> Reply:
        if command[0] != "MIGRATE":
            return list(remaining)
        del remaining[: len(command) - command.index("KEYS") - 1]
        return b"OK"

    server: Any = RemoteServer(answer, round_trip_s=(FAST_BATCH_S + SLOW_BATCH_S) / 2)
    monkeypatch.setattr(migrate, "time", SimpleNamespace(monotonic=lambda: server.now))
    assert _Sender(server, ("MIGRATE",), 1000).send(SlotSet.of([7]), 60.0) == SlotSet.of([7])
    assert len(server.batches) < 15


@pytest.mark.parametrize("exact_size", [1 * MB, 200 * MB])
def test_sampled_key_size_is_confirmed_before_key_is_rejected(exact_size: int) -> None:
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
                return exact_size

    server: Any = RemoteServer(answer)
    if exact_size > 100 * MB:
        with pytest.raises(errors.ReplyError, match="slot 3 has a key of about 200 MB"):
            check_key_sizes(server, range(1000))
    else:
        check_key_sizes(server, range(1000))
    assert len(server.batches) == 4, "commands are pipelined to limit round trips"
