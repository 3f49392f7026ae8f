"""ACL users of the local server: the ACL file, the Sentinels' passwords, and the repair of the replication user."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from valkeyctl.agent.client import MalformedReplyError, RawErrorReply, ServerConnection
from valkeyctl.agent.config.files import AppliedConfig, read_shared, read_system_secret, replace_file
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.monitor import ServerPoller, replication_state
from valkeyctl.dataplane.acl import (
    REPLICATION,
    SENTINEL,
    SENTINEL_RULES_ON_SERVERS,
    User,
    password_hash,
    render_users,
    server_rules,
)
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.labels import CLUSTER, FAILOVER

# ----------------------------------------------------------------------------------------------------------------------
# The server's ACL file. It contains only hashes of passwords.

ACL_FILE = "users.acl"
_file_lock = threading.Lock()


def server_users(environment: Environment) -> dict[str, User]:
    """Return `default` and the system users by name, with the passwords of the `AppliedConfig`. Raises OSError."""
    applied = AppliedConfig(environment.run)
    users = {
        name: User(name, tuple(map(password_hash, applied.passwords(name).accepted)), rules)
        for name, rules in server_rules(cluster=environment.architecture == CLUSTER).items()
    }
    if hashes := desired_sentinel_hashes(environment):
        users[SENTINEL] = User(SENTINEL, hashes, SENTINEL_RULES_ON_SERVERS)
    return users


def write_acl_file(environment: Environment) -> None:
    """Write the ACL file from the `AppliedConfig`. Idempotent and thread-safe. Raises OSError or ValueError."""
    with _file_lock:
        replace_file(environment.run / ACL_FILE, render_users(server_users(environment).values()).encode())


# ----------------------------------------------------------------------------------------------------------------------
# The hashes of the passwords that Sentinels may use on the local server.
#
# A new password is accepted in addition to the old ones, because running Sentinels keep theirs until `pulumi up`
# changes it. The applied hashes are stored on the memory volume, so they survive an agent restart.

SENTINEL_PASSWORDS_FILE = "sentinels.accepted"
MAX_SENTINEL_PASSWORDS = 8
"""The maximum number of Sentinel passwords accepted at once, however often the password changes."""

Password = TypeVar("Password", str, bytes)


def applied_sentinel_hashes(environment: Environment) -> tuple[str, ...]:
    """Return the hashes that the server currently accepts, newest first. Raises OSError."""
    file = environment.run / SENTINEL_PASSWORDS_FILE
    return tuple(read_shared(file).decode().split()) if file.exists() else ()


def desired_sentinel_hashes(environment: Environment) -> tuple[str, ...]:
    """Return the hashes that the server should accept: those of the mounted Secret, then the earlier ones.

    The result is empty in topologies without Sentinels. Raises OSError.
    """
    if environment.architecture != FAILOVER:
        return ()
    hashes = applied_sentinel_hashes(environment)
    for mounted in reversed(_mounted_hashes(environment)):
        hashes = with_previous_passwords(mounted, hashes)
    return hashes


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


def _mounted_hashes(environment: Environment) -> tuple[str, ...]:
    try:
        return tuple(map(password_hash, read_system_secret(environment.sentinel_secret).accepted(SENTINEL)))
    except FileNotFoundError:
        return ()


# ----------------------------------------------------------------------------------------------------------------------
# Rotation of the Sentinel user's password on the local server.

SENTINEL_USER_POLL_S = 2.0


class SentinelUserSync:
    """The loop that keeps the local server accessible to the Sentinels while their password changes."""

    def __init__(
        self,
        environment: Environment,
        connect_local: Callable[[], ServerConnection],
        finish_on_sentinels: Callable[[], bool],
        log: Log,
    ) -> None:
        """Create the loop.

        Args:
            connect_local: Returns an authenticated connection, or raises OSError or MalformedReplyError.
            finish_on_sentinels: Removes the expired passwords from the Sentinels, and returns whether every Sentinel in
                the spec has the mounted password.
        """
        self._environment = environment
        self._connect_local = connect_local
        self._finish_on_sentinels = finish_on_sentinels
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
        mounted = _mounted_hashes(self._environment)
        if desired != applied:
            if self._reload_acl():
                record_sentinel_hashes(self._environment, desired)
                if set(desired) - set(applied):
                    self._log.info(
                        "sentinels",
                        "added the new Sentinel password; the previous ones stay valid until all Sentinels use it",
                    )
        elif 0 < len(mounted) < len(applied) and self._finish_on_sentinels():
            # Record first, because the ACL file is rendered from the recorded hashes.
            record_sentinel_hashes(self._environment, mounted)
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
        """Create the loop. `server_at` returns a connection as `OPERATOR`, or raises OSError."""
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
        user = REPLICATION
        if link.execute(("ACL", "GETUSER", user))[0]:
            return
        reply = link.execute(("ACL", "SETUSER", user, *server_users(self._environment)[user].arguments))[0]
        if isinstance(reply, RawErrorReply):
            self._log.warning("replication", f"ACL SETUSER {user} failed on {primary}: {reply.text}")
        else:
            self._log.info("replication", f"recreated the replication user {user} on {primary}: it was missing")
