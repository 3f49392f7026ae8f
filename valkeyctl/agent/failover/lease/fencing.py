"""Fencing of the local server: the watchdog file, persistent state, promotion and demotion."""

from __future__ import annotations

import json
import math
import os
import threading
import time
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from valkeyctl.agent.client import Command, ErrorReply, Link, MalformedReply, fields_of
from valkeyctl.agent.config.files import replace_file
from valkeyctl.agent.failover.lease.state import ENOUGH_S, SOFT_S
from valkeyctl.dataplane.model import Address, Member

# ----------------------------------------------------------------------------------------------------------------------
# The dead man's switch: a file that says until when this Pod's server may take writes, watched by watchdog.sh.
#
# What holds at any moment, whatever is frozen or killed: a server takes writes only while the file says `primary` with
# a time that isn't over (or `alone`). So the file says it before the server is made a primary, and `replica` only after
# it is seen that the server is none and can't become one by what was sent to it before.

FENCE_FILE = "writable-until"
ALONE = math.inf
"""The end of a time that doesn't end: nobody may take over from this member."""
_REPLICA, _ALONE, _PRIMARY = "replica", "alone", "primary"


Clock = Callable[[], float]
"""Tells the time in seconds; `boot_time`, but in tests."""


def boot_time() -> float:
    """Seconds since the machine was started, asleep or not: what /proc/uptime counts, in any container alike."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Fence:
    """Writes the file. From any thread; `lock` is to be held over what has to agree with it."""

    def __init__(self, run: Path) -> None:
        """Go on with what an agent before this one has written. Raises OSError where that isn't possible."""
        self._path = run / FENCE_FILE
        self.lock = threading.RLock()
        text = self._path.read_text() if self._path.exists() else ""
        self._until = _until(text)
        if text.split() == [] or (self._until is None and text.split()[0] != _REPLICA):
            self._write(_REPLICA)

    @property
    def until(self) -> float | None:
        """Until when the server may take writes, as `boot_time` counts; None where it may not."""
        return self._until

    def arm(self, until: float) -> None:
        """The server may take writes until then (ALONE: without an end). Never moves the end to an earlier time."""
        with self.lock:
            if self._until is not None and until <= self._until < ALONE:
                return
            self._until = until
            self._write(_ALONE if until == ALONE else f"{_PRIMARY} {int(until * 100)}")

    def stand_down(self) -> None:
        """The server takes no writes, and isn't about to. Idempotent."""
        with self.lock:
            if self._until is not None:
                self._until = None
                self._write(_REPLICA)

    def _write(self, line: str) -> None:
        replace_file(self._path, f"{line}\n".encode())


def _until(text: str) -> float | None:
    match text.split():
        case ["primary", until] if until.isdigit():
            return int(until) / 100
        case ["alone"]:
            return ALONE
        case _:
            return None


# ----------------------------------------------------------------------------------------------------------------------
# What an agent must not forget as long as its Pod lives: its seat's token, whom it promised what, who may take over.
#
# It is on the memory volume that agent and server share. A Pod that is made anew has none of it: it has another seat,
# and so it waits for a whole Lease before it takes anything, which is longer than any promise of its forerunner; unless
# that was the only member and has given the Lease to it: then there was nobody to promise anything to.

STATE_FILE = "primacy.json"


class PersistentState:
    """Reads the file once, and writes it before what changes is acted on. For one thread, or under its user's lock."""

    def __init__(self, run: Path) -> None:
        """Raises OSError where the volume can't be used."""
        self._path = run / STATE_FILE
        told = _read(self._path)
        self.token = str(told.get("token") or "") or os.urandom(6).hex()
        self.promised_until = float(told.get("promised_until") or 0.0)
        self.candidates = frozenset(Member(0, int(one)) for one in told.get("candidates") or ())
        self.kept = str(told.get("kept") or "")
        self._write()

    def promise(self, until: float) -> None:
        """Note until when nothing is taken and nobody promoted here, as `boot_time` counts."""
        self.promised_until = max(self.promised_until, until)
        self._write()

    def note_candidates(self, candidates: Iterable[Member]) -> None:
        """Note who may take the Lease that is held here."""
        if self.candidates != frozenset(candidates):
            self.candidates = frozenset(candidates)
            self._write()

    def keep(self, run_id: str) -> None:
        """Note the server process whose data is known to be of this life: it was the primary, or followed one."""
        if self.kept != run_id:
            self.kept = run_id
            self._write()

    def _write(self) -> None:
        told: dict[str, object] = {
            "token": self.token,
            "promised_until": self.promised_until,
            "candidates": sorted(one.ordinal for one in self.candidates),
            "kept": self.kept,
        }
        replace_file(self._path, json.dumps(told).encode())


def _read(path: Path) -> dict[str, Any]:
    try:
        told = json.loads(path.read_text())
    except (FileNotFoundError, ValueError):
        return {}
    return told if isinstance(told, dict) else {}


# ----------------------------------------------------------------------------------------------------------------------
# What is done to the own server: made the primary, stopped from taking writes, told whom to follow, handed over.

NOBODY = Address("127.0.0.1", 1)
"""Where nobody listens: who follows it takes no writes, and keeps its data."""
ROLE: Command = ("INFO", "replication")
PROCESS: Command = ("INFO", "server")
HURRY_EVERY_S = 0.01


class LocalServer:
    """The own server, whose role agrees with the fence. From any thread."""

    def __init__(self, connect: Callable[[], Link], fence: Fence, clock: Clock, sleep: Callable[[float], None]) -> None:
        """`connect` gives a signed-in connection or raises OSError or MalformedReply."""
        self._connect = connect
        self._fence = fence
        self._now = clock
        self._sleep = sleep
        self._unsure_of = ""

    def promote(self, may: Callable[[], bool]) -> bool:
        """Make it the primary; whether it is. `may` is asked at the last moment, with the fence armed and locked.

        Over a connection that was there before the fence is looked at: what is sent over it reaches only the process
        that the fence will end, however late it arrives.
        """
        with self._talk() as link, self._fence.lock:
            until = self._fence.until
            if link is None or until is None or until - SOFT_S - self._now() < ENOUGH_S or not may():
                return False
            self._unsure_of = _run_id(link)
            told = link.ask(("REPLICAOF", "NO", "ONE"), ROLE)[1]
            self._unsure_of = ""
            return fields_of(told).get("role") == "master"
        return False

    def stop_writes(self, follow: Address | None) -> bool:
        """Have it take no more writes; whether that is sure, and the fence told so. Keeps its data.

        `follow` is whom it then follows. A replica is left as it is. While it hands its role over it refuses to be told
        anything: then it becomes a replica soon, or is ended in time. Giving up the handover would make it a primary.
        """
        with self._talk() as link, self._fence.lock:
            if link is None:
                return False
            process, told = _run_id(link), fields_of(link.ask(ROLE)[0])
            if told.get("role") == "master":
                link.ask(("REPLICAOF", (follow or NOBODY).host, (follow or NOBODY).port))
                told = fields_of(link.ask(ROLE)[0])
            if not _is_settled_replica(told) or process == self._unsure_of:
                return False
            self._fence.stand_down()
            return True
        return False

    def follow(self, to: Address) -> bool:
        """Have it, a replica, follow another one; whether it does."""
        with self._talk() as link, self._fence.lock:
            if link is None:
                return False
            if not _is_settled_replica(fields_of(link.ask(ROLE)[0])):
                return False
            reply = link.ask(("REPLICAOF", to.host, to.port))[0]
            return not isinstance(reply, ErrorReply)
        return False

    def hand_over(self, listed: Address, within_s: float, hurry: Callable[[], None]) -> bool:
        """Have it hand its role over to a replica, as it lists it; whether it has. It takes no writes meanwhile.

        Returns False only where it surely has not and won't. `hurry` is called again and again until the other is
        there.
        """
        with self._talk() as link:
            if link is None:
                return False
            timeout_ms = max(1, int(within_s * 1000))
            reply = link.ask(("FAILOVER", "TO", listed.host, listed.port, "TIMEOUT", timeout_ms))[0]
            if isinstance(reply, ErrorReply):
                return False
            deadline = self._now() + within_s + 1.0
            while self._now() < deadline:
                hurry()
                told = fields_of(link.ask(ROLE)[0])
                if told.get("master_failover_state") == "no-failover":
                    return told.get("role") == "slave"
                self._sleep(HURRY_EVERY_S)
        # Unsure: whatever becomes of it, the Lease names the other one, and the fence ends this one in time.
        return True

    @contextmanager
    def _talk(self) -> Generator[Link | None]:
        """A connection; None where there is none. One that breaks off ends the block; what watches the server tells."""
        try:
            link = self._connect()
        except (OSError, MalformedReply):
            yield None
            return
        try:
            with suppress(OSError, MalformedReply):
                yield link
        finally:
            link.close()


def _run_id(link: Link) -> str:
    return fields_of(link.ask(PROCESS)[0]).get("run_id", "")


def _is_settled_replica(told: dict[str, str]) -> bool:
    return told.get("role") == "slave" and told.get("master_failover_state", "no-failover") == "no-failover"
