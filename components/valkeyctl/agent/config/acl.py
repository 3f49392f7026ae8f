"""ACL users of the local server: the ACL file, which contains only hashes, and the Sentinels' passwords.

A new Sentinel password is accepted in addition to the old ones, because running Sentinels keep theirs until `pulumi up`
changes it. The applied hashes are stored on the memory volume, so they survive an agent restart.
"""

import threading
from dataclasses import replace

from valkeyctl.agent.config.users import AppliedUsers
from valkeyctl.agent.env import Environment
from valkeyctl.agent.files import AppliedConfig, read_system_secret, read_text, replace_file
from valkeyctl.agent.server.client import info_fields
from valkeyctl.dataplane.auth.acl import (
    DEFAULT,
    REPLICATION,
    SENTINEL,
    SENTINEL_RULES_ON_SERVERS,
    UNRESTRICTED,
    User,
    allows_all_writes,
    password_hash,
    render_users,
    server_rules,
)
from valkeyctl.dataplane.auth.users import SYSTEM_PREFIX
from valkeyctl.dataplane.connection.wire import RawErrorReply, ServerConnection
from valkeyctl.kube.labels import CLUSTER, FAILOVER

ACL_FILE = "users.acl"
_REPLAY_FILE = "replaying"
"""The file that exists from `begin_replay` to `end_replay`, also across a restart of the agent."""
_file_lock = threading.Lock()


def desired_users(environment: Environment) -> dict[str, User]:
    """Return the built-in users and those of the spec by name. Raises OSError or ValueError.

    `default` and the system users have the passwords of the `AppliedConfig`, also if the spec lists `default`.
    """
    applied = AppliedConfig(environment.run)
    stored = AppliedUsers(environment)
    users = {
        name: User(name, tuple(map(password_hash, applied.passwords(name).accepted)), rules)
        for name, rules in server_rules(
            cluster=environment.architecture == CLUSTER, version=environment.server_version
        ).items()
    }
    if sentinel_hashes := desired_sentinel_hashes(environment):
        users[SENTINEL] = User(SENTINEL, sentinel_hashes, SENTINEL_RULES_ON_SERVERS)
    hashes = {**stored.hashes, DEFAULT: users[DEFAULT].hashes}
    users |= {spec.name: spec.to_user(hashes.get(spec.name, ())) for spec in stored.specs}
    if refuses_replicas(environment):
        users[REPLICATION] = replace(users[REPLICATION], enabled=False)
    if stored.is_locked:
        users |= {name: replace(users[name], enabled=False) for name in users if not name.startswith(SYSTEM_PREFIX)}
    return users


def refuses_replicas(environment: Environment) -> bool:
    """Return whether the replication user is disabled, because the server would reply MASTERDOWN to `PSYNC`.

    A replica falls back to `SYNC` after that reply, and never acknowledges a write if that succeeds. Valkey 8 also
    repeats it without a pause. After a failed `AUTH`, it tries again in a second (ADR 12). A cluster's replicas follow
    only primaries, and an empty node needs the user to import slots.
    """
    return environment.architecture != CLUSTER and AppliedConfig(environment.run).lacks_data


def render_acl_file(environment: Environment) -> str:
    """Return the ACL file with the built-in users and those of the spec. Raises OSError or ValueError."""
    users = desired_users(environment)
    if is_replaying(environment):
        users[DEFAULT] = User(DEFAULT, (), UNRESTRICTED, enabled=False)
    return render_users(users.values())


def write_acl_file(environment: Environment) -> str:
    """Write the ACL file, and return its text. Idempotent and thread-safe. Raises OSError or ValueError."""
    with _file_lock:
        text = render_acl_file(environment)
        replace_file(environment.run / ACL_FILE, text.encode())
    return text


def begin_replay(environment: Environment) -> None:
    """Make a restricted `default` unrestricted but disabled in the ACL file, for a server that will load its AOF.

    Older servers silently skip the commands of a transaction or script in the AOF that `default` may not run, whichever
    user sent them (ADR 20). Call it before `write_acl_file`. Idempotent. Raises OSError or ValueError.
    """
    with _file_lock:
        if environment.aof_checks_acl and not allows_all_writes(desired_users(environment)[DEFAULT].rules):
            replace_file(environment.run / _REPLAY_FILE, b"")


def is_replaying(environment: Environment) -> bool:
    """Return whether `default` is disabled until `end_replay`."""
    return (environment.run / _REPLAY_FILE).exists()


def end_replay(environment: Environment, link: ServerConnection) -> None:
    """Give `default` its own passwords and rules in one step, unless the server is loading. Idempotent.

    Raises OSError, MalformedReplyError or ValueError.
    """
    # The lock keeps the next start from beginning between the query and the write.
    with _file_lock:
        if info_fields(link.execute(("INFO", "persistence"))[0]).get("loading") != "0":
            return
        replace_file(environment.run / ACL_FILE, render_users(desired_users(environment).values()).encode())
        load_acl_file(link)
        (environment.run / _REPLAY_FILE).unlink(missing_ok=True)


def load_acl_file(link: ServerConnection) -> None:
    """Run `ACL LOAD`. Idempotent. Raises OSError or MalformedReplyError."""
    reply = link.execute(("ACL", "LOAD"))[0]
    if isinstance(reply, RawErrorReply):
        raise PermissionError(f"ACL LOAD failed: {reply.text}")


SENTINEL_PASSWORDS_FILE = "sentinels.accepted"
MAX_SENTINEL_PASSWORDS = 8
"""The maximum number of Sentinel passwords accepted at once, however often the password changes."""


def applied_sentinel_hashes(environment: Environment) -> tuple[str, ...]:
    """Return the hashes that the server currently accepts, newest first. Raises OSError."""
    return tuple(read_text(environment.run / SENTINEL_PASSWORDS_FILE).split())


def desired_sentinel_hashes(environment: Environment) -> tuple[str, ...]:
    """Return the hashes that the server should accept: those of the mounted Secret, then the earlier ones.

    The result is empty in topologies without Sentinels. Raises OSError.
    """
    if environment.architecture != FAILOVER:
        return ()
    hashes = applied_sentinel_hashes(environment)
    for mounted in reversed(mounted_sentinel_hashes(environment)):
        hashes = with_previous_passwords(mounted, hashes)
    return hashes


def with_previous_passwords[Password: (str, bytes)](
    current: Password, known: tuple[Password, ...]
) -> tuple[Password, ...]:
    """Return the password `current` followed by the `known` ones, limited to `MAX_SENTINEL_PASSWORDS` entries.

    The oldest is always kept, because Sentinels that have not restarted still use it.
    """
    passwords = (current, *(password for password in known if password != current))
    if len(passwords) <= MAX_SENTINEL_PASSWORDS:
        return passwords
    return (*passwords[: MAX_SENTINEL_PASSWORDS - 1], passwords[-1])


def record_sentinel_hashes(environment: Environment, hashes: tuple[str, ...]) -> None:
    """Record the hashes that the server accepts. Raises OSError."""
    replace_file(environment.run / SENTINEL_PASSWORDS_FILE, "\n".join(hashes).encode())


def mounted_sentinel_hashes(environment: Environment) -> tuple[str, ...]:
    """Return the hashes of the Sentinel passwords in the mounted Secret. Raises OSError."""
    try:
        return tuple(map(password_hash, read_system_secret(environment.sentinel_secret).accepted(SENTINEL)))
    except FileNotFoundError:
        return ()
