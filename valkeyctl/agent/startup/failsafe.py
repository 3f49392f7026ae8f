"""A guarantee to a cluster's replicas that the local server will not start for `GUARANTEE_S`.

A replica may take over on the strength of that guarantee even if this agent crashes. So the guarantee is written to
the shared volume before it is sent, and a restarted agent honors it.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from pathlib import Path

from valkeyctl.agent.config.files import replace_file

GUARANTEE_FILE = "failsafe-granted"
"""The file that preserves the time of the last failsafe guarantee across agent restarts."""
GUARANTEE_S = 1.0
"""Seconds for which a guarantee blocks a start. It must exceed the time that a replica has to act on it."""


class Failsafe:
    """Mutual exclusion between a start of the local server and a takeover by a replica. Thread-safe.

    No start is permitted while a peer may still act on a status with `held` set.
    """

    def __init__(self, file: Path, *, permitted: bool, now: Callable[[], float] = time.monotonic) -> None:
        """Restore the time of the last guarantee.

        Args:
            file: Where that time is stored, on a volume that outlives the agent's process.
            permitted: Whether a previous agent process had permitted a start.
            now: A clock in seconds that all processes of the machine share. It resets on reboot.
        """
        self._file, self._now = file, now
        self._lock = threading.Lock()
        self._permitted, self._starting = permitted, False
        self._granted_at = self._read_granted_at()

    @property
    def held(self) -> bool:
        """Return whether no start is permitted or about to be permitted."""
        return not self._permitted and not self._starting

    def guarantee(self) -> bool:
        """Guarantee that no server starts for `GUARANTEE_S`. Return False if a start is already permitted or intended.

        Raises OSError if the guarantee cannot be stored, in which case none is given.
        """
        with self._lock:
            if not self.held:
                return False
            now = self._now()
            replace_file(self._file, f"{now!r}\n".encode())
            self._granted_at = now
            return True

    def intend(self, *, start: bool) -> bool:
        """Record whether the gate intends to start the server, and return whether it may do so now.

        While a start is intended, no new guarantee is given. The result is False until earlier ones have expired.
        """
        with self._lock:
            self._starting = start
            return start and self._now() - self._granted_at > GUARANTEE_S

    def permit(self) -> None:
        """Record that a start is permitted. Call it only after `intend` returned True."""
        with self._lock:
            self._permitted, self._starting = True, False

    def revoke(self) -> None:
        """Revoke the permission, because the server exited or a new start was requested. Idempotent."""
        with self._lock:
            self._permitted = False

    def _read_granted_at(self) -> float:
        now = self._now()
        try:
            granted_at = float(self._file.read_text())
        except FileNotFoundError:
            return float("-inf")
        except (OSError, ValueError):
            return now
        # A future time was written before a reboot. Its age is unknown, so treat it as new.
        return granted_at if granted_at <= now else now
