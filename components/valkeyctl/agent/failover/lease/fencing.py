"""Fencing of the local server: deadlines, the watchdog file, persistent state, promotion and demotion (ADR 15)."""

import json
import math
import os
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from valkeyctl.agent.files import replace_file
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.client import ServerLink, info_fields, replication_info
from valkeyctl.dataplane.auth.acl import OPERATOR
from valkeyctl.dataplane.connection.wire import Command, MalformedReplyError, ServerConnection
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.replication.clients import demote
from valkeyctl.dataplane.replication.model import NO_PRIMARY
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.dataplane.wait import Clock
from valkeyctl.kube.leases.primary import HolderIdentity

FENCE_FILE = "writable-until"
NO_DEADLINE = math.inf
"""The deadline of a member that is the only candidate: it never expires, because no other member may take over."""
_REPLICA = "replica"
_ALONE = "alone"
_PRIMARY = "primary"


KILL_MARGIN_S = 0.5
"""Seconds before the end of the Lease duration at which watchdog.sh kills a server that may still accept writes."""
DEMOTE_MARGIN_S = 1.0
"""Seconds before the hard deadline at which the agent demotes its server, which keeps the data in memory."""
CLOCK_DRIFT_S = 0.5
"""Seconds that other members wait beyond the Lease duration, because clocks run at slightly different speeds."""
MIN_REMAINING_S = 0.75
"""Minimum seconds that must remain before the soft deadline for a server to be promoted."""
MIN_WRITE_TIMEOUT_S, MAX_WRITE_TIMEOUT_S = 2.0, 15.0
"""The range of `Timing.write_timeout_s`. A write must time out before the writing thread counts as stuck."""


@dataclass(frozen=True)
class Timing:
    """The intervals that follow from the Lease duration, in seconds.

    Deadlines count from just before the request that renewed the Lease was sent.
    """

    duration_s: int = 10

    @property
    def renew_s(self) -> float:
        """Return the interval between renewals."""
        return self.duration_s / 5

    @property
    def soft_s(self) -> float:
        """Return the soft deadline, at which the agent demotes its server."""
        return self.hard_s - DEMOTE_MARGIN_S

    @property
    def hard_s(self) -> float:
        """Return the hard deadline, at which watchdog.sh kills the server."""
        return self.duration_s - KILL_MARGIN_S

    @property
    def write_timeout_s(self) -> float:
        """Return the timeout of a write of the Lease. A renewal and the next one must end before the soft deadline."""
        return min(MAX_WRITE_TIMEOUT_S, max(MIN_WRITE_TIMEOUT_S, self.soft_s / 2))

    @property
    def failsafe_s(self) -> float:
        """Return how long a peer's promise not to take over lasts."""
        return float(self.duration_s)


def boot_time() -> float:
    """Return the seconds since boot, including suspend. This matches /proc/uptime in every container on the machine."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class BootClock(Clock):
    """The time source of the HA loop."""

    def now(self) -> float:
        """Return `boot_time`."""
        return boot_time()


class Fence:
    """A file with the deadline until which this Pod's server may accept writes. watchdog.sh enforces it.

    Invariant, whichever process is frozen or killed: the server accepts writes only while the file contains `alone`, or
    `primary` with a deadline in the future. Two ordering rules maintain it:

    1. Write `primary` or `alone` before the server is promoted.
    2. Write `replica` only after observing that the server is not a primary, and that no command sent earlier can still
       promote it.

    Thread-safe; hold `lock` across any operation that must stay consistent with the file.
    """

    def __init__(self, run: Path) -> None:
        """Resume from the file that a previous agent left in `run`, or write `replica`. May raise OSError."""
        self._path = run / FENCE_FILE
        self.lock = threading.RLock()
        self.sealed = False
        text = self._path.read_text() if self._path.exists() else ""
        self._until = _until(text)
        if text.split() == [] or (self._until is None and text.split()[0] != _REPLICA):
            self._write(_REPLICA)

    @property
    def until(self) -> float | None:
        """Return the hard deadline as a `boot_time` value; None if the server may not accept writes."""
        return self._until

    def arm(self, until: float) -> None:
        """Allow writes until `until`, a `boot_time` value or `NO_DEADLINE`.

        A finite deadline never moves earlier, but it does replace `NO_DEADLINE`.
        """
        with self.lock:
            if self.sealed or (self._until is not None and until <= self._until < NO_DEADLINE):
                return
            self._until = until
            self._write(_ALONE if until == NO_DEADLINE else f"{_PRIMARY} {int(until * 100)}")

    def extend(self, until: float) -> None:
        """Move the deadline as `arm` does, unless the fence has been disarmed."""
        with self.lock:
            if self._until is not None:
                self.arm(until)

    def disarm(self) -> None:
        """Disarm the fence. The caller must know that the server accepts no writes and is not about to. Idempotent."""
        with self.lock:
            if self._until is not None:
                self._until = None
                self._write(_REPLICA)

    def seal(self) -> None:
        """Disarm the fence as `disarm` does, and ignore every later `arm` of this process."""
        with self.lock:
            self.sealed = True
            self.disarm()

    def _write(self, line: str) -> None:
        replace_file(self._path, f"{line}\n".encode())


def _until(text: str) -> float | None:
    match text.split():
        case ["primary", until] if until.isdigit():
            return int(until) / 100
        case ["alone"]:
            return NO_DEADLINE
        case _:
            return None


STATE_FILE = "lease-state.json"


class PersistentState:
    """The state that must survive a restart of the agent. Not thread-safe: callers synchronize.

    The file is read once, and rewritten before any change is acted on. It is on the Pod's in-memory volume, so a
    replacement Pod starts without it.

    The new Pod therefore does not know the failsafe grants of the old one. That is safe, because it has a new token
    and must wait for the Lease to expire, which takes longer than any grant lasts. Only the replacement of a single
    member skips that wait, and a single member has no peer to which it could have given a grant.
    """

    def __init__(self, run: Path) -> None:
        """Load the state from `run`, generating a token if there is none. Raises OSError if the volume is unusable."""
        self._path = run / STATE_FILE
        saved = _read(self._path)
        self.token = str(saved.get("token") or "") or _new_token()
        self.failsafe_until = float(saved.get("failsafe_until") or 0.0)
        self._grants: dict[HolderIdentity | None, float] = {None: self.failsafe_until}
        self.candidates = frozenset(Member(0, int(ordinal)) for ordinal in saved.get("candidates") or ())
        self.synced_run_id = str(saved.get("synced_run_id") or "")
        self._write()

    def grant_failsafe(self, to: HolderIdentity, until: float) -> None:
        """Record a promise not to take the Lease or promote the server before `until`, a `boot_time` value."""
        self._grants[to] = max(self._grants.get(to, 0.0), until)
        self.failsafe_until = max(self._grants.values())
        self._write()

    def cancel_failsafe(self, to: HolderIdentity) -> None:
        """Cancel the promises that this process has given to a holder that has since retired."""
        self._grants.pop(to, None)
        self.failsafe_until = max(self._grants.values())
        self._write()

    def replace_token(self) -> None:
        """Give the next agent process of this Pod another holder identity."""
        self.token = _new_token()
        self._write()

    def record_candidates(self, candidates: Iterable[Member]) -> None:
        """Record the members that may take the Lease from this holder."""
        if self.candidates != frozenset(candidates):
            self.candidates = frozenset(candidates)
            self._write()

    def record_synced(self, run_id: str) -> None:
        """Record the run ID of a server process that has been the primary or in sync with one."""
        if self.synced_run_id != run_id:
            self.synced_run_id = run_id
            self._write()

    def _write(self) -> None:
        saved: dict[str, object] = {
            "token": self.token,
            "failsafe_until": self.failsafe_until,
            "candidates": sorted(member.ordinal for member in self.candidates),
            "synced_run_id": self.synced_run_id,
        }
        replace_file(self._path, json.dumps(saved).encode())


def _new_token() -> str:
    return os.urandom(6).hex()


def _read(path: Path) -> dict[str, Any]:
    try:
        saved = json.loads(path.read_text())
    except FileNotFoundError, ValueError:
        return {}
    return saved if isinstance(saved, dict) else {}


INFO_REPLICATION: Command = ("INFO", "replication")
INFO_SERVER: Command = ("INFO", "server")
_LINK_ERRORS = (OSError, MalformedReplyError, ValkeyctlError)
"""The errors that end a role change silently. The server monitor reports them."""


class FencedServer:
    """Role changes of the local server, kept consistent with the fence. Thread-safe."""

    def __init__(self, local: LocalMember, fence: Fence, clock: Clock) -> None:
        self._local = local
        self._fence = fence
        self._clock = clock
        self._unconfirmed_run_id = ""

    def promote(self, allowed: Callable[[], bool]) -> bool:
        """Run `REPLICAOF NO ONE` and return whether the server is now a primary.

        Nothing is sent unless the fence leaves `MIN_REMAINING_S` before the soft deadline and `allowed` returns true.
        `allowed` is called last, under the fence's lock.

        The connection is opened before the fence is checked. However late the command arrives, it can therefore reach
        only the process that this deadline covers, never a restarted one. If no reply arrives, the command may still
        run later, so the run ID is recorded and `demote` leaves the fence armed for that process.
        """
        with suppress(*_LINK_ERRORS), closing(self._local.connect()) as link, self._fence.lock:
            until = self._fence.until
            if until is None or until - DEMOTE_MARGIN_S - self._clock.now() < MIN_REMAINING_S or not allowed():
                return False
            self._unconfirmed_run_id = _run_id(link)
            info = link.execute(("REPLICAOF", "NO", "ONE"), INFO_REPLICATION)[1]
            self._unconfirmed_run_id = ""
            return ServerInfo(info_fields(info)).is_primary
        return False

    def demote(self, follow: Address | None) -> bool:
        """Demote the server and disarm the fence; return whether both succeeded. The server keeps its data.

        A primary becomes a replica of `follow`, or of `NO_PRIMARY` if that is None. A replica is left unchanged.

        A replica in the last phase of a user's `FAILOVER` may become a primary again. This then returns False with the
        fence still armed, and the server either settles soon or is killed at the deadline.
        """
        with suppress(*_LINK_ERRORS), closing(self._local.connect()) as link, self._fence.lock:
            if self._fence.until is not None:
                # A suspended agent may still send the `REPLICAOF NO ONE` of its switchover over an open connection.
                environment = self._local.environment
                listener = Address(environment.address, environment.client_port)
                link.execute(("CLIENT", "KILL", "USER", OPERATOR, "LADDR", str(listener)))
            run_id = _run_id(link)
            info = replication_info(link)
            if info.is_primary:
                demote(ServerLink(lambda: link), follow or NO_PRIMARY)
                info = replication_info(link)
            if not info.is_settled_replica or run_id == self._unconfirmed_run_id:
                return False
            self._fence.disarm()
            return True
        return False

    def follow(self, to: Address) -> None:
        """Point the local replica at `to`. Does nothing to a primary."""
        with suppress(*_LINK_ERRORS), closing(self._local.connect()) as link, self._fence.lock:
            if replication_info(link).is_settled_replica:
                link.execute(("REPLICAOF", to.host, to.port))


def _run_id(link: ServerConnection) -> str:
    return info_fields(link.execute(INFO_SERVER)[0]).get("run_id", "")
