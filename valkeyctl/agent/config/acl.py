"""ACL users of the local server: the ACL file, and the Sentinels' passwords."""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING, TypeVar

from valkeyctl.agent.config.files import AppliedConfig, read_shared, read_system_secret, replace_file
from valkeyctl.agent.config.users import with_application_users
from valkeyctl.agent.env import Environment
from valkeyctl.agent.server.client import MalformedReplyError, RawErrorReply
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.auth.acl import (
    SENTINEL,
    SENTINEL_RULES_ON_SERVERS,
    User,
    password_hash,
    render_users,
    server_rules,
)
from valkeyctl.kube.labels import CLUSTER, FAILOVER

if TYPE_CHECKING:
    from valkeyctl.agent.failover.sentinel.mode import SentinelMode
    from valkeyctl.agent.local_member import LocalMember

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


def render_acl_file(environment: Environment) -> str:
    """Return the ACL file with the built-in users and those of the spec. Raises OSError or ValueError."""
    return render_users(with_application_users(environment, server_users(environment)))


def write_acl_file(environment: Environment) -> str:
    """Write the ACL file, and return its text. Idempotent and thread-safe. Raises OSError or ValueError."""
    with _file_lock:
        text = render_acl_file(environment)
        replace_file(environment.run / ACL_FILE, text.encode())
    return text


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

    def __init__(self, local: LocalMember, sentinels: SentinelMode) -> None:
        self._local, self._environment, self._log = local, local.environment, local.log
        self._sentinels = sentinels

    def run(self, worker: Worker) -> None:
        """Call `sync` periodically until the agent stops."""
        while worker.keep_running(SENTINEL_USER_POLL_S):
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
        elif 0 < len(mounted) < len(applied) and self._sentinels.finish_rotation():
            # Record first, because the ACL file is rendered from the recorded hashes.
            record_sentinel_hashes(self._environment, mounted)
            if self._reload_acl():
                self._log.info("sentinels", "removed the previous Sentinel passwords: all Sentinels use the new one")
            else:
                record_sentinel_hashes(self._environment, applied)

    def _reload_acl(self) -> bool:
        """Render the ACL file, run `ACL LOAD`, and return whether both succeeded."""
        try:
            with self._local.connect() as link:
                write_acl_file(self._environment)
                reply = link.execute(("ACL", "LOAD"))[0]
        except (OSError, MalformedReplyError, ValueError):
            return False  # A server that is down gets the current passwords when it starts.
        if isinstance(reply, RawErrorReply):
            self._log.warning("sentinels", f"ACL LOAD failed: {reply.text}")
            return False
        return True
