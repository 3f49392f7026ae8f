"""Concurrent writers to every member that detect split brain by recording where and when each write succeeded."""

from __future__ import annotations

import itertools
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from types import TracebackType

import valkey

from tests.agent.lease_group import LeaseGroup
from valkeyctl.dataplane.model import Member

PAUSE_S = 0.01
CLIENT_TIMEOUT_S = 60.0
"""The client timeout. It is long, because a frozen server may still accept a pending write when it resumes."""


@dataclass(frozen=True)
class AckedWrite:
    """An acknowledged write: the member that accepted it, the key, and monotonic start and end times."""

    member: Member
    key: str
    started_at: float
    ended_at: float


class MemberWriters:
    """A context manager that runs one writer thread per member. Every write uses a new key."""

    def __init__(self, group: LeaseGroup) -> None:
        self._group = group
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._acked: list[AckedWrite] = []
        self._threads = [threading.Thread(target=self._run, args=(member,), daemon=True) for member in group.pods]

    def __enter__(self) -> MemberWriters:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stopping.set()

    @property
    def acked(self) -> list[AckedWrite]:
        """All acknowledged writes, in order of acknowledgment."""
        with self._lock:
            return sorted(self._acked, key=lambda write: write.ended_at)

    def primary_history(self) -> list[Member]:
        """Return the sequence of members that accepted writes. Two concurrent primaries would alternate many times."""
        return [member for member, _ in itertools.groupby(write.member for write in self.acked)]

    def gap_s(self, since: float) -> float:
        """Return the longest interval without an acknowledged write between `since` and now, in seconds."""
        ends = [since, *(write.ended_at for write in self.acked if write.ended_at >= since), time.monotonic()]
        return max(later - earlier for earlier, later in itertools.pairwise(ends))

    def after(self, since: float, *, but: Member | None = None) -> list[AckedWrite]:
        """Return the acknowledged writes that started at or after `since`, except those accepted by `but`."""
        return [write for write in self.acked if write.started_at >= since and write.member != but]

    def lost(self, member: Member, *, before: float = float("inf")) -> list[str]:
        """Return the keys acknowledged before the time `before` that are missing on a member."""
        keys = [write.key for write in self.acked if write.ended_at < before]
        with self._group.pods[member].client() as client:
            values = client.mget(keys) if keys else []
        return [key for key, value in zip(keys, values, strict=True) if value is None]

    def _run(self, member: Member) -> None:
        pod = self._group.pods[member]
        for number in itertools.count():
            if self._stopping.wait(PAUSE_S):
                return
            with suppress(OSError, valkey.ValkeyError), pod.client(CLIENT_TIMEOUT_S) as client:
                self._write(client, member, f"{member}:{number}")

    def _write(self, client: valkey.Valkey, member: Member, prefix: str) -> None:
        """Write over one connection until a write fails or the writers are stopped."""
        for number in itertools.count():
            started, key = time.monotonic(), f"{prefix}:{number}"
            client.set(key, "x")
            with self._lock:
                self._acked.append(AckedWrite(member, key, started, time.monotonic()))
            if self._stopping.wait(PAUSE_S):
                return
