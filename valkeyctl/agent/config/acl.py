"""ACL users of the local server: the ACL file, the Sentinel and replication users, and password rotation."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from typing import TypeVar

from valkeyctl.agent.client import MalformedReplyError, RawErrorReply, ServerConnection
from valkeyctl.agent.config.files import AppliedConfig, Passwords, read_shared, replace_file
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.monitor import ServerPoller, replication_state
from valkeyctl.dataplane.acl import SENTINEL, SENTINEL_RULES_ON_SERVERS
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.model import GET_ANNOUNCE_IP
from valkeyctl.kube.labels import CLUSTER, FAILOVER

# ----------------------------------------------------------------------------------------------------------------------
# The server's ACL file. It contains only hashes of passwords.

ACL_FILE = "users.acl"
_file_lock = threading.Lock()
REPLICATION_COMMANDS = ("+ping", "+replconf", "+psync", "+sync")
"""The commands that a replica needs on its primary.

Source: https://valkey.io/topics/acl/, "ACL rules for Sentinel and Replicas".
"""


def replica_user(environment: Environment) -> str:
    """Return the ACL user that replicas authenticate as. No other instance has a user of that name (ADR 0013)."""
    return f"_replica.{environment.instance}.{environment.namespace}"


def replica_rule(passwords: Passwords) -> tuple[str, ...]:
    """Return the ACL rules of the replication user."""
    return ("on", *_hashes(passwords), *REPLICATION_COMMANDS)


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
            f"user {SENTINEL} on {' '.join(f'#{digest}' for digest in sentinels)} {' '.join(SENTINEL_RULES_ON_SERVERS)}"
        )
    return "".join(f"{user}\n" for user in users)


def write_acl_file(environment: Environment) -> None:
    """Write the ACL file from the `AppliedConfig`. Idempotent and thread-safe. Raises OSError or ValueError."""
    replicas = "" if environment.architecture == CLUSTER else replica_user(environment)
    with _file_lock:
        users = users_file(
            AppliedConfig(environment.run).passwords, desired_sentinel_hashes(environment), replicas=replicas
        )
        replace_file(environment.run / ACL_FILE, users.encode())


def _hashes(passwords: Passwords) -> tuple[str, ...]:
    return tuple(f"#{sha256(password).hexdigest()}" for password in dict.fromkeys(passwords.accepted))


# ----------------------------------------------------------------------------------------------------------------------
# The hashes of the passwords that Sentinels may use on the local server.
#
# A new password is accepted in addition to the old ones, because running Sentinels keep theirs until `pulumi up`
# restarts them. The applied hashes are stored on the memory volume, so they survive an agent restart.

SENTINEL_PASSWORDS_FILE = "sentinels.accepted"
MAX_SENTINEL_PASSWORDS = 8
"""The maximum number of Sentinel passwords accepted at once, however often the password changes."""

Password = TypeVar("Password", str, bytes)


def applied_sentinel_hashes(environment: Environment) -> tuple[str, ...]:
    """Return the hashes that the server currently accepts, newest first. Raises OSError."""
    file = environment.run / SENTINEL_PASSWORDS_FILE
    return tuple(read_shared(file).decode().split()) if file.exists() else ()


def desired_sentinel_hashes(environment: Environment) -> tuple[str, ...]:
    """Return the hashes that the server should accept: the mounted password's, then the earlier ones.

    The result is empty in topologies without Sentinels. Raises OSError.
    """
    if environment.architecture != FAILOVER:
        return ()
    known, mounted = applied_sentinel_hashes(environment), _mounted_hash(environment)
    return with_previous_passwords(mounted, known) if mounted else known


def with_previous_passwords(current: Password, known: tuple[Password, ...]) -> tuple[Password, ...]:
    """Return the password `current` followed by the `known` ones, limited to `MAX_SENTINEL_PASSWORDS` entries.

    The oldest is always kept, because Sentinels that have not restarted still use it.
    """
    passwords = (current, *(password for password in known if password != current))
    return (
        passwords
        if len(passwords) <= MAX_SENTINEL_PASSWORDS
        else (*passwords[: MAX_SENTINEL_PASSWORDS - 1], passwords[-1])
    )


def record_sentinel_hashes(environment: Environment, hashes: tuple[str, ...]) -> None:
    """Record the hashes that the server accepts. Raises OSError."""
    replace_file(environment.run / SENTINEL_PASSWORDS_FILE, "\n".join(hashes).encode())


def _mounted_hash(environment: Environment) -> str:
    try:
        secret = environment.sentinel_secret.read_bytes()
    except FileNotFoundError:
        return ""
    return sha256(secret).hexdigest() if secret else ""


# ----------------------------------------------------------------------------------------------------------------------
# Rotation of the Sentinel user's password on the local server.

SENTINEL_USER_POLL_S = 5.0


class SentinelUserSync:
    """The loop that keeps the local server accessible to the Sentinels while their password changes."""

    def __init__(
        self,
        environment: Environment,
        connect_local: Callable[[], ServerConnection],
        all_sentinels_updated: Callable[[], bool],
        log: Log,
    ) -> None:
        """Create the loop.

        Args:
            connect_local: Returns an authenticated connection, or raises OSError or MalformedReplyError.
            all_sentinels_updated: Checks whether every Sentinel in the spec accepts the mounted password.
        """
        self._environment = environment
        self._connect_local = connect_local
        self._all_sentinels_updated = all_sentinels_updated
        self._log = log

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Call `sync` periodically until `stopping` is set."""
        while not stopping.wait(SENTINEL_USER_POLL_S):
            beat()
            with suppress(OSError):  # A transient volume error is retried on the next pass.
                self.sync()

    def sync(self) -> None:
        """Add a changed password to the accepted ones, and drop the old ones once no Sentinel needs them.

        Raises OSError.
        """
        applied, desired = applied_sentinel_hashes(self._environment), desired_sentinel_hashes(self._environment)
        if desired != applied:
            if self._reload_acl():
                record_sentinel_hashes(self._environment, desired)
                self._log.info(
                    "sentinels",
                    "added the new Sentinel password; the previous ones stay valid until all Sentinels use it",
                )
        elif len(applied) > 1 and self._all_sentinels_updated():
            # Record first, because the ACL file is rendered from the recorded hashes.
            record_sentinel_hashes(self._environment, applied[:1])
            if self._reload_acl():
                self._log.info("sentinels", "removed the previous Sentinel passwords: all Sentinels use the new one")
            else:
                record_sentinel_hashes(self._environment, applied)

    def _reload_acl(self) -> bool:
        """Render the ACL file, run `ACL LOAD`, and return whether both succeeded."""
        try:
            with self._connect_local() as link:
                write_acl_file(self._environment)
                reply = link.execute(("ACL", "LOAD"))[0]
        except (OSError, MalformedReplyError, ValueError):
            return False  # A server that is down gets the current passwords when it starts.
        if isinstance(reply, RawErrorReply):
            self._log.warning("sentinels", f"ACL LOAD failed: {reply.text}")
            return False
        return True


# ----------------------------------------------------------------------------------------------------------------------
# Repair of the replication user (ADR 0013) on the primary.
#
# After an `ACL DELUSER` on the primary, its replicas could never authenticate again, and a rolling update, which
# replaces the primary last, could not proceed.

REPLICATION_USER_POLL_S = 1.0


class ReplicationUserSync:
    """The loop in which a disconnected replica's agent recreates the replication user on the primary."""

    def __init__(
        self,
        environment: Environment,
        monitor: ServerPoller,
        member_at: Callable[[str], Member | None],
        server_at: Callable[[str, int], ServerConnection],
        log: Log,
    ) -> None:
        """Create the loop. `server_at` returns a connection as the `default` user, or raises OSError."""
        self._environment = environment
        self._monitor = monitor
        self._member_at = member_at
        self._server_at = server_at
        self._log = log

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Call `sync` periodically until `stopping` is set."""
        while not stopping.wait(REPLICATION_USER_POLL_S):
            beat()
            self.sync()

    def sync(self) -> None:
        """Create the user on the primary if the replication link is down and the user is missing.

        Connection errors are ignored.
        """
        live = replication_state(self._monitor.state)
        if live is None or live.upstream is None or live.link_up:
            return
        primary = self._member_at(live.upstream.host)
        if primary in (None, self._environment.member):
            return
        try:
            # Use the host name that the local server uses, since the agent may not know the address yet.
            with self._server_at(live.upstream.host, live.upstream.port) as link:
                self._ensure_user(primary, link)
        except (OSError, MalformedReplyError):
            pass  # The server is down or belongs to another instance. The next pass retries.

    def _ensure_user(self, primary: Member, link: ServerConnection) -> None:
        user = replica_user(self._environment)
        existing, announced = link.execute(("ACL", "GETUSER", user), GET_ANNOUNCE_IP)
        # Verify the announced name: another instance with the same password may have reused the address.
        if existing or not isinstance(announced, list) or self._environment.host_of(primary).encode() not in announced:
            return
        rule = replica_rule(AppliedConfig(self._environment.run).passwords)
        reply = link.execute(("ACL", "SETUSER", user, *rule))[0]
        if isinstance(reply, RawErrorReply):
            self._log.warning("replication", f"ACL SETUSER {user} failed on {primary}: {reply.text}")
        else:
            self._log.info("replication", f"recreated the replication user {user} on {primary}: it was missing")


# ----------------------------------------------------------------------------------------------------------------------
# Password rotation without locking anyone out.
#
# First, the server accepts the new password in addition to the old one. Once all members do, it authenticates to its
# primary with the new one. It drops the old one after a grace period for applications, which see a changed Secret about
# a minute late. The state is kept in `AppliedConfig`, so a restarted agent resumes the rotation. Every wait is bounded,
# because the old password may have leaked.

CHECK_INTERVAL_S = 1.0
"""Seconds between checks of the members that do not accept the new password yet."""


@dataclass(frozen=True)
class RotationTimeouts:
    """The time limits of a password rotation, in seconds.

    Attributes:
        grace_s: How long the old password stays valid after all members accept the new one.
        switch_s: How long to wait for other members before using the new password for replication anyway.
        deadline_s: How long after the change the old password is dropped in any case.
    """

    grace_s: float = 120.0
    switch_s: float = 30.0
    deadline_s: float = 600.0


class Rotation:
    """The password rotation of one server. Not thread-safe."""

    def __init__(
        self,
        applied: Passwords,
        *,
        apply: Callable[[Passwords], bool],
        members_without: Callable[[bytes], Collection[str]],
        log: Callable[[str], None],
        timeouts: RotationTimeouts = RotationTimeouts(),
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        """Resume from the passwords that were last applied.

        Args:
            applied: The passwords that were last applied to the server.
            apply: Applies and stores passwords, and returns whether that succeeded.
            members_without: Returns the names of the members that reject a password or are unreachable.
            log: Logs a line.
            timeouts: The time limits.
            now: A monotonic clock in seconds.
        """
        self._applied, self._apply_to_server, self._missing, self._log = applied, apply, members_without, log
        self._timeouts, self._now = timeouts, now
        self._began_at = now()
        self._agreed_at: float | None = None
        self._pending: Collection[str] = ()
        self._checked_at = float("-inf")

    @property
    def applied(self) -> Passwords:
        """Return the passwords that were last applied to the server."""
        return self._applied

    @property
    def in_progress(self) -> bool:
        """Return whether a rotation is in progress."""
        return bool(self._applied.previous) or self._applied.primary != self._applied.current

    def change(self, password: bytes) -> None:
        """Start a rotation to `password`, the value in the Secret. Does nothing if it is the current password."""
        applied = self._applied
        if password == applied.current:
            return
        previous = tuple(old for old in (applied.current, *applied.previous) if old != password)
        if self._apply(Passwords(password, previous, applied.primary)):
            self._began_at, self._agreed_at, self._checked_at = self._now(), None, float("-inf")
            self._log("password rotation started: the server accepts the new and the previous password")

    def advance(self) -> None:
        """Take the next step of the rotation if it is due. Call it about once a second while `in_progress`."""
        if not self.in_progress:
            return
        applied, now = self._applied, self._now()
        waited_s = now - self._began_at
        pending = self._pending_members(applied.current, now)
        if applied.primary != applied.current:
            if (not pending or waited_s >= self._timeouts.switch_s) and self._apply(
                Passwords(applied.current, applied.previous, applied.current)
            ):
                self._log("password rotation: set primaryauth to the new password")
            return
        agreed_s = None if self._agreed_at is None else now - self._agreed_at
        if (agreed_s is not None and agreed_s >= self._timeouts.grace_s) or waited_s >= self._timeouts.deadline_s:
            unconfirmed = f"; {', '.join(pending)} never confirmed the new one" if pending else ""
            if self._apply(Passwords(applied.current, (), applied.current)):
                self._log(f"password rotation finished: removed the previous password{unconfirmed}")

    def _pending_members(self, password: bytes, now: float) -> Collection[str]:
        """Return the members that do not accept the password yet. Stops checking once all have accepted it."""
        if self._agreed_at is None and now - self._checked_at >= CHECK_INTERVAL_S:
            self._checked_at, self._pending = now, self._missing(password)
            if not self._pending:
                self._agreed_at = now
        return self._pending

    def _apply(self, passwords: Passwords) -> bool:
        if not self._apply_to_server(passwords):
            return False
        self._applied = passwords
        return True
