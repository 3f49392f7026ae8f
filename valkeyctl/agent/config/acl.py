"""The ACL file, the passwords of Sentinels, and password rotation."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import TypeVar

from valkeyctl.agent.config.files import Passwords, read_shared, replace_file
from valkeyctl.agent.env import Environment
from valkeyctl.dataplane.sentinel.model import SENTINEL, SENTINELS_AT_SERVERS
from valkeyctl.kube.labels import FAILOVER

# ----------------------------------------------------------------------------------------------------------------------
# The server's ACL file. It contains only hashes of passwords.

ACL_FILE = "users.acl"
REPLICAS_AT_PRIMARIES = ("+ping", "+replconf", "+psync", "+sync")
"""The commands that a replica needs on its primary.

Source: https://valkey.io/topics/acl/, "ACL rules for Sentinel and Replicas".
"""


def replica_user(place: Environment) -> str:
    """Return the ACL user that replicas authenticate as. No other instance has a user of that name (ADR 0013)."""
    return f"_replica.{place.instance}.{place.namespace}"


def replica_rule(passwords: Passwords) -> tuple[str, ...]:
    """Return the ACL rules of the replication user."""
    return ("on", *_hashes(passwords), *REPLICAS_AT_PRIMARIES)


def users_file(passwords: Passwords, sentinels: Sequence[str] = (), *, replicas: str = "") -> str:
    """Return the text of the ACL file.

    Args:
        passwords: The passwords of the `default` user, which has all permissions, and of the replication user.
        sentinels: The password hashes of the Sentinel user, which may run what a failover needs. Empty to omit it.
        replicas: The name of the replication user. Empty to omit it.
    """
    users = [f"user default on sanitize-payload {' '.join(_hashes(passwords))} ~* &* +@all"]
    if replicas:
        users.append(f"user {replicas} {' '.join(replica_rule(passwords))}")
    if sentinels:
        users.append(
            f"user {SENTINEL} on {' '.join(f'#{digest}' for digest in sentinels)} {' '.join(SENTINELS_AT_SERVERS)}"
        )
    return "".join(f"{user}\n" for user in users)


def _hashes(passwords: Passwords) -> tuple[str, ...]:
    return tuple(f"#{sha256(password).hexdigest()}" for password in dict.fromkeys(passwords.accepted))


# ----------------------------------------------------------------------------------------------------------------------
# The hashes of the passwords that Sentinels may use on the local server.
#
# A new password is accepted in addition to the old ones, because running Sentinels keep theirs until `pulumi up`
# restarts them. The applied hashes are stored on the memory volume, so they survive an agent restart.

SENTINEL_PASSWORDS_FILE = "sentinels.accepted"
MOST = 8
"""The maximum number of Sentinel passwords accepted at once, however often the password changes."""

Password = TypeVar("Password", str, bytes)


def told(place: Environment) -> tuple[str, ...]:
    """Return the hashes that the server currently accepts, newest first. Raises OSError."""
    file = place.run / SENTINEL_PASSWORDS_FILE
    return tuple(read_shared(file).decode().split()) if file.exists() else ()


def wanted(place: Environment) -> tuple[str, ...]:
    """Return the hashes that the server should accept: the mounted password's, then the earlier ones.

    The result is empty in topologies without Sentinels. Raises OSError.
    """
    if place.architecture != FAILOVER:
        return ()
    known, mounted = told(place), _mounted_hash(place)
    return with_former(mounted, known) if mounted else known


def with_former(now: Password, known: tuple[Password, ...]) -> tuple[Password, ...]:
    """Return the password `now` followed by the `known` ones, limited to `MOST` entries.

    The oldest is always kept, because Sentinels that have not restarted still use it.
    """
    passwords = (now, *(password for password in known if password != now))
    return passwords if len(passwords) <= MOST else (*passwords[: MOST - 1], passwords[-1])


def note(place: Environment, hashes: tuple[str, ...]) -> None:
    """Record the hashes that the server accepts. Raises OSError."""
    replace_file(place.run / SENTINEL_PASSWORDS_FILE, "\n".join(hashes).encode())


def _mounted_hash(place: Environment) -> str:
    try:
        secret = place.sentinel_secret.read_bytes()
    except FileNotFoundError:
        return ""
    return sha256(secret).hexdigest() if secret else ""


# ----------------------------------------------------------------------------------------------------------------------
# Password rotation without locking anyone out.
#
# First, the server accepts the new password in addition to the old one. Once all members do, it authenticates to its
# primary with the new one. It drops the old one after a grace period for applications, which see a changed Secret about
# a minute late. The state is kept in `AppliedConfig`, so a restarted agent resumes the rotation. Every wait is bounded,
# because the old password may have leaked.

ASK_EVERY_S = 1.0
"""Seconds between checks of the members that do not accept the new password yet."""


@dataclass(frozen=True)
class Pace:
    """The time limits of a password rotation, in seconds.

    Attributes:
        old_s: How long the old password stays valid after all members accept the new one.
        move_s: How long to wait for other members before using the new password for replication anyway.
        give_up_s: How long after the change the old password is dropped in any case.
    """

    old_s: float = 120.0
    move_s: float = 30.0
    give_up_s: float = 600.0


class Rotation:
    """The password rotation of one server. Not thread-safe."""

    def __init__(
        self,
        kept: Passwords,
        *,
        tell: Callable[[Passwords], bool],
        missing: Callable[[bytes], Collection[str]],
        note: Callable[[str], None],
        pace: Pace = Pace(),
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        """Resume from the passwords that were last applied.

        Args:
            kept: The passwords that were last applied to the server.
            tell: Applies and stores passwords, and returns whether that succeeded.
            missing: Returns the names of the members that reject a password or are unreachable.
            note: Logs a line.
            pace: The time limits.
            now: A monotonic clock in seconds.
        """
        self._applied, self._tell, self._missing, self._note = kept, tell, missing, note
        self._pace, self._now = pace, now
        self._began_at = now()
        self._agreed_at: float | None = None
        self._pending: Collection[str] = ()
        self._checked_at = float("-inf")

    @property
    def kept(self) -> Passwords:
        """Return the passwords that were last applied to the server."""
        return self._applied

    @property
    def open(self) -> bool:
        """Return whether a rotation is in progress."""
        return bool(self._applied.former) or self._applied.primary != self._applied.current

    def change(self, password: bytes) -> None:
        """Start a rotation to `password`, the value in the Secret. Does nothing if it is the current password."""
        applied = self._applied
        if password == applied.current:
            return
        former = tuple(old for old in (applied.current, *applied.former) if old != password)
        if self._apply(Passwords(password, former, applied.primary)):
            self._began_at, self._agreed_at, self._checked_at = self._now(), None, float("-inf")
            self._note("the server takes the new password, and the former one for now")

    def go_on(self) -> None:
        """Take the next step of the rotation if it is due. Call it about once a second while `open`."""
        if not self.open:
            return
        applied, now = self._applied, self._now()
        waited_s = now - self._began_at
        pending = self._ask(applied.current, now)
        if applied.primary != applied.current:
            if (not pending or waited_s >= self._pace.move_s) and self._apply(
                Passwords(applied.current, applied.former, applied.current)
            ):
                self._note("the server signs in to its primary with the new password")
            return
        agreed_s = None if self._agreed_at is None else now - self._agreed_at
        if (agreed_s is not None and agreed_s >= self._pace.old_s) or waited_s >= self._pace.give_up_s:
            late = f"; it was never seen that {', '.join(pending)} took the new one" if pending else ""
            if self._apply(Passwords(applied.current, (), applied.current)):
                self._note(f"the server takes the former password no more{late}")

    def _ask(self, password: bytes, now: float) -> Collection[str]:
        """Return the members that do not accept the password yet. Stops checking once all have accepted it."""
        if self._agreed_at is None and now - self._checked_at >= ASK_EVERY_S:
            self._checked_at, self._pending = now, self._missing(password)
            if not self._pending:
                self._agreed_at = now
        return self._pending

    def _apply(self, passwords: Passwords) -> bool:
        if not self._tell(passwords):
            return False
        self._applied = passwords
        return True
