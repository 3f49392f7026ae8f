"""Concurrent writers to every member, which record who accepted each write and when, to detect split brain."""

from __future__ import annotations

import itertools
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from types import TracebackType

import valkey

from tests.agent.arbiters import Arbiters
from valkeyctl.dataplane.model import Member

PAUSE_S = 0.01
PATIENCE_S = 60.0
"""The client timeout. It is long, because a frozen server may still accept a pending write when it resumes."""


@dataclass(frozen=True)
class Taken:
    """An acknowledged write: the member that accepted it, the key, and monotonic start and end times."""

    by: Member
    key: str
    began: float
    ended: float


class Everywhere:
    """A context manager that runs one writer thread per member. Every write uses a new key."""

    def __init__(self, arbiters: Arbiters) -> None:
        self._arbiters = arbiters
        self._ending = threading.Event()
        self._lock = threading.Lock()
        self._taken: list[Taken] = []
        self._threads = [threading.Thread(target=self._run, args=(member,), daemon=True) for member in arbiters.pods]

    def __enter__(self) -> Everywhere:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._ending.set()

    @property
    def taken(self) -> list[Taken]:
        """All acknowledged writes, in order of acknowledgment."""
        with self._lock:
            return sorted(self._taken, key=lambda write: write.ended)

    def turns(self) -> list[Member]:
        """Return the sequence of members that accepted writes. Two concurrent primaries would alternate many times."""
        return [by for by, _ in itertools.groupby(write.by for write in self.taken)]

    def gap_s(self, since: float) -> float:
        """Return the longest interval without an acknowledged write between `since` and now, in seconds."""
        ends = [since, *(write.ended for write in self.taken if write.ended >= since), time.monotonic()]
        return max(later - earlier for earlier, later in itertools.pairwise(ends))

    def after(self, since: float, *, but: Member | None = None) -> list[Taken]:
        """Return the acknowledged writes that started at or after `since`, except those accepted by `but`."""
        return [write for write in self.taken if write.began >= since and write.by != but]

    def lost(self, member: Member, *, before: float = float("inf")) -> list[str]:
        """Return the keys acknowledged before the time `before` that are missing on a member."""
        keys = [write.key for write in self.taken if write.ended < before]
        with self._arbiters.pods[member].client() as client:
            values = client.mget(keys) if keys else []
        return [key for key, value in zip(keys, values, strict=True) if value is None]

    def _run(self, member: Member) -> None:
        pod = self._arbiters.pods[member]
        for number in itertools.count():
            if self._ending.wait(PAUSE_S):
                return
            with suppress(OSError, valkey.ValkeyError), pod.client(PATIENCE_S) as client:
                self._write(client, member, f"{member}:{number}")

    def _write(self, client: valkey.Valkey, member: Member, first: str) -> None:
        """Write over one connection until a write fails or the writers are stopped."""
        for number in itertools.count():
            started, key = time.monotonic(), f"{first}:{number}"
            client.set(key, "x")
            with self._lock:
                self._taken.append(Taken(member, key, started, time.monotonic()))
            if self._ending.wait(PAUSE_S):
                return
