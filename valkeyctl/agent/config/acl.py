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
# The users of the server, in its own file of them. Only hashes of passwords stand in it.

ACL_FILE = "users.acl"
REPLICAS_AT_PRIMARIES = ("+ping", "+replconf", "+psync", "+sync")
"""What a replica does at its primary. Source: https://valkey.io/topics/acl/, "ACL rules for Sentinel and Replicas"."""


def replica_user(place: Environment) -> str:
    """As whom the servers of a dataset sign in to their primary: nobody else's server knows that user (ADR 0013)."""
    return f"_replica.{place.instance}.{place.namespace}"


def replica_rule(passwords: Passwords) -> tuple[str, ...]:
    """The words of the rule for that user."""
    return ("on", *_hashes(passwords), *REPLICAS_AT_PRIMARIES)


def users_file(passwords: Passwords, sentinels: Sequence[str] = (), *, replicas: str = "") -> str:
    """The text of the ACL file: the default user, who may do everything with any of the accepted passwords.

    With `sentinels`, the hashes of what those that watch this server sign in with: their user, who may do what a
    failover needs. With `replicas`, the user that replicas sign in as.
    """
    users = [f"user default on sanitize-payload {' '.join(_hashes(passwords))} ~* &* +@all"]
    if replicas:
        users.append(f"user {replicas} {' '.join(replica_rule(passwords))}")
    if sentinels:
        users.append(f"user {SENTINEL} on {' '.join(f'#{one}' for one in sentinels)} {' '.join(SENTINELS_AT_SERVERS)}")
    return "".join(f"{user}\n" for user in users)


def _hashes(passwords: Passwords) -> tuple[str, ...]:
    return tuple(f"#{sha256(password).hexdigest()}" for password in dict.fromkeys(passwords.accepted))


# ----------------------------------------------------------------------------------------------------------------------
# With which passwords the Sentinels that watch this Pod's server may sign in there, as hashes.
#
# A changed one is taken beside the former ones: Sentinels that run go on with theirs until `up` has started them anew.
# What the server was told is in a file on the memory volume, so that another agent process goes on from there.

SENTINEL_PASSWORDS_FILE = "sentinels.accepted"
MOST = 8
"""So many passwords are taken at a time, however often it changes between two runs of `up`."""

Password = TypeVar("Password", str, bytes)


def told(place: Environment) -> tuple[str, ...]:
    """The hashes that the server takes by now, the newest first. Raises OSError."""
    file = place.run / SENTINEL_PASSWORDS_FILE
    return tuple(read_shared(file).decode().split()) if file.exists() else ()


def wanted(place: Environment) -> tuple[str, ...]:
    """Those that it is to take: of the mounted password, and of those before it. None where no Sentinels watch it.

    Raises OSError.
    """
    if place.architecture != FAILOVER:
        return ()
    known, now = told(place), _mounted(place)
    return with_former(now, known) if now else known


def with_former(now: Password, known: tuple[Password, ...]) -> tuple[Password, ...]:
    """The password that is mounted now before those that were. Where they are too many the oldest stays: it is that of
    all Sentinels that haven't started since.
    """
    found = (now, *(one for one in known if one != now))
    return found if len(found) <= MOST else (*found[: MOST - 1], found[-1])


def note(place: Environment, hashes: tuple[str, ...]) -> None:
    """Note what the server was told. Raises OSError."""
    replace_file(place.run / SENTINEL_PASSWORDS_FILE, "\n".join(hashes).encode())


def _mounted(place: Environment) -> str:
    try:
        secret = place.sentinel_secret.read_bytes()
    except FileNotFoundError:
        return ""
    return sha256(secret).hexdigest() if secret else ""


# ----------------------------------------------------------------------------------------------------------------------
# A changed password without a window in which somebody is locked out.
#
# At first the server takes the new password beside the old one. When every member does so, this server signs in to its
# primary with the new one. The old one goes when every member takes the new one, and applications, which get a changed
# Secret a minute or so late, have had their time. What is open is in the kept files, so that another agent process goes
# on; all waits are bounded, since a password may be changed because the old one is known to others.

ASK_EVERY_S = 1.0
"""Between two questions to the members that don't take a new password yet."""


@dataclass(frozen=True)
class Pace:
    """How long the parts of a change take at most, in seconds.

    `old_s`: how long the old password is taken, once every member takes the new one. `move_s`: how long members that
    don't are waited for before this server signs in with the new one all the same. `give_up_s`: how long before the old
    password goes all the same.
    """

    old_s: float = 120.0
    move_s: float = 30.0
    give_up_s: float = 600.0


class Rotation:
    """One server's passwords on their way. `kept` is what the server was last told. Not for several threads."""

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
        """`tell` makes the server take these passwords, keeps them, and returns whether that worked. `missing` asks
        which members, by name, don't take a password (yet), or can't be asked. `note` takes lines for the log.
        """
        self._kept, self._tell, self._missing, self._note = kept, tell, missing, note
        self._pace, self._now = pace, now
        self._began_at = now()
        self._agreed_at: float | None = None
        self._lacking: Collection[str] = ()
        self._asked_at = float("-inf")

    @property
    def kept(self) -> Passwords:
        """What the server was last told."""
        return self._kept

    @property
    def open(self) -> bool:
        """Whether a change is under way."""
        return bool(self._kept.former) or self._kept.primary != self._kept.current

    def change(self, password: bytes) -> None:
        """The Secret says `password`. Does nothing where that is the current one."""
        kept = self._kept
        if password == kept.current:
            return
        former = tuple(one for one in (kept.current, *kept.former) if one != password)
        if self._take(Passwords(password, former, kept.primary)):
            self._began_at, self._agreed_at, self._asked_at = self._now(), None, float("-inf")
            self._note("the server takes the new password, and the former one for now")

    def go_on(self) -> None:
        """Takes the next step where it is due. To be called about once a second while `open`."""
        if not self.open:
            return
        kept, now = self._kept, self._now()
        waited_s = now - self._began_at
        lacking = self._ask(kept.current, now)
        if kept.primary != kept.current:
            if (not lacking or waited_s >= self._pace.move_s) and self._take(
                Passwords(kept.current, kept.former, kept.current)
            ):
                self._note("the server signs in to its primary with the new password")
            return
        agreed_s = None if self._agreed_at is None else now - self._agreed_at
        if (agreed_s is not None and agreed_s >= self._pace.old_s) or waited_s >= self._pace.give_up_s:
            late = f"; it was never seen that {', '.join(lacking)} took the new one" if lacking else ""
            if self._take(Passwords(kept.current, (), kept.current)):
                self._note(f"the server takes the former password no more{late}")

    def _ask(self, password: bytes, now: float) -> Collection[str]:
        """The members that don't take it yet; once all do, that is believed."""
        if self._agreed_at is None and now - self._asked_at >= ASK_EVERY_S:
            self._asked_at, self._lacking = now, self._missing(password)
            if not self._lacking:
                self._agreed_at = now
        return self._lacking

    def _take(self, passwords: Passwords) -> bool:
        if not self._tell(passwords):
            return False
        self._kept = passwords
        return True
