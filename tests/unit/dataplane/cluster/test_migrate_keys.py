"""Tests for key-by-key migration: batch sizes on slow connections, and the bound on the size of a key."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

import pytest

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.cluster.slots import migrate
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.cluster.slots.migrate import FAST_BATCH_S, SLOW_BATCH_S, _Sender
from valkeyctl.dataplane.cluster.steps import MigrateKeys
from valkeyctl.dataplane.connection.client import Command, Reply
from valkeyctl.dataplane.model import Endpoint, Member

SOURCE = Endpoint(Member(0, 0), "t-s0-0", "t-s0-0.t", "10.0.0.1", 6379)
MOVE = MigrateKeys(SOURCE.member, "source", Member(1, 0), "target", SlotSet.of([7]))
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


@pytest.mark.parametrize("pipelined", [True, False])
def test_high_latency_does_not_keep_batches_small(monkeypatch: pytest.MonkeyPatch, *, pipelined: bool) -> None:
    remaining = [b"%d" % number for number in range(500)]

    def answer(command: Command) -> Reply:
        if command[0] != "MIGRATE":
            return [list(remaining), 100]
        del remaining[: len(command) - command.index("KEYS") - 1]
        return b"OK"

    server: Any = RemoteServer(answer, round_trip_s=(FAST_BATCH_S + SLOW_BATCH_S) / 2)
    monkeypatch.setattr(migrate, "time", SimpleNamespace(monotonic=lambda: server.now))
    assert _Sender(server, ("MIGRATE",), replace(MOVE, pipelined=pipelined)).send(60.0) == SlotSet.of([7])
    assert len(server.batches) < 15


def test_key_that_has_grown_since_its_measurement_is_not_sent() -> None:
    server: Any = RemoteServer(lambda _: [[b"small", b"grown"], 90 * MB])
    with pytest.raises(errors.ReplyError, match="90 MB"):
        _Sender(server, ("MIGRATE",), MOVE).send(float("inf"))
    assert not any(command[0] == "MIGRATE" for batch in server.batches for command in batch)
