"""Rendering of the configuration files that the local server starts with."""

from __future__ import annotations

import threading

from valkeyctl.agent.config import acl
from valkeyctl.agent.config.files import AppliedConfig, read_shared, replace_file
from valkeyctl.agent.datadir import loads_log, persistence
from valkeyctl.agent.env import Environment
from valkeyctl.dataplane.model import Address
from valkeyctl.kube.labels import CLUSTER, FAILOVER

# The files that the server of this Pod starts with: the instance's settings, the users, and what only this Pod has.
#
# The password comes from a mounted Secret. It goes, as a hash or in a form in which no character has a meaning, into
# files on a memory volume that only this user can read; it is never an argument or an environment variable (ADR 0020).

SERVER_FILE = "valkey.conf"
FOLLOW_FILE = "follow"
"""Whom a dataset's server follows at its next start, as a line of its file; an empty one for a primary."""
PROCESS_FILE = "server.pid"
"""Into it a cluster's server writes its process id once it has understood its settings (`attempts`)."""
NOBODY = Address("127.0.0.1", 1)
"""Where nobody listens. A replica of it takes no writes, and no replica gets a copy from it."""

_lock = threading.Lock()


class NotRendered(Exception):  # noqa: N818  (what it is)
    """A file that the server would start with can't be made; the text tells a person why."""


def write(environment: Environment) -> None:
    """Write valkey.conf and the file of users out of what this Pod keeps (see `kept`), or takes from its mounts now.

    Idempotent, and safe from several threads. Raises NotRendered.
    """
    kept = AppliedConfig(environment.run)
    with _lock:
        try:
            kept.begin(environment.config, environment.secret)
            passwords = kept.passwords
            text = kept.base + kept.live + _own_lines(environment, kept.signs_in_with)
            text += _loading_line(environment, kept)
            replicas = "" if environment.architecture == CLUSTER else acl.replica_user(environment)
            users = acl.users_file(passwords, acl.wanted(environment), replicas=replicas)
            replace_file(environment.run / acl.ACL_FILE, users.encode())
            replace_file(environment.run / SERVER_FILE, text.encode())
        except FileNotFoundError as error:
            raise NotRendered(f"a file is missing: {error.filename}") from error
        except (OSError, ValueError) as error:
            raise NotRendered(str(error)) from error


def follow(environment: Environment, whom: Address | None, *, writable: bool = False) -> None:
    """Note whom a dataset's server is to follow when it starts the next time: None is nobody.

    `writable`: it is to be the primary. Idempotent. Raises NotRendered.
    """
    at = whom or NOBODY
    line = "" if writable else f'replicaof "{at.host}" {at.port}'
    try:
        replace_file(environment.run / FOLLOW_FILE, line.encode())
    except OSError as error:
        raise NotRendered(str(error)) from error


def _loading_line(environment: Environment, kept: AppliedConfig) -> str:
    """What has the server load the file with the newest data, where that isn't the one that its settings name."""
    declared, _ = persistence(kept.base, kept.live)
    log = loads_log(environment.data, kept.base, kept.live)
    if log is declared:
        return ""
    why = "# The newer data is there. It is told the declared value when it runs."
    return f"{why}\nappendonly {'yes' if log else 'no'}\n"


def _place_lines(environment: Environment) -> tuple[str, ...]:
    """Under what name others know this server, in a cluster how its agent sees how far it came, in a dataset whom it
    follows.
    """
    if environment.architecture == CLUSTER:
        return (
            f"cluster-port {environment.bus_port}",
            f'cluster-announce-ip "{environment.address}"',
            f'cluster-announce-hostname "{environment.host}"',
            f'cluster-announce-human-nodename "{environment.pod}"',
            f'pidfile "{environment.run / PROCESS_FILE}"',
        )
    try:
        whom = read_shared(environment.run / FOLLOW_FILE).decode()
    except FileNotFoundError:
        # Nothing was judged in this Pod so far: such a server mustn't take writes.
        whom = f'replicaof "{NOBODY.host}" {NOBODY.port}'
    # Sentinels would promote it with nothing, or with old data, were the primary lost before it has copied that.
    passed_over = ("replica-priority 0",) if whom and environment.architecture == FAILOVER else ()
    # Under its name, which stays when its Pod gets another address.
    announced = (f'replica-announce-ip "{environment.host}"', f"replica-announce-port {environment.client_port}")
    # Whoever has its primary's former address by now may have the same password, and a replica would copy that one.
    signing_in = f'primaryuser "{acl.replica_user(environment)}"'
    return (*announced, signing_in, whom, *passed_over)


def _own_lines(environment: Environment, primary_password: bytes) -> str:
    # Every byte as \xHH between double quotes: no character of a password has a meaning in the file.
    escaped = "".join(f"\\x{byte:02x}" for byte in primary_password)
    lines = (
        "",
        "# What this Pod alone has.",
        f'aclfile "{environment.run / acl.ACL_FILE}"',
        # Peers have the same password: this server signs in to the primary that it copies.
        f'primaryauth "{escaped}"',
        *_place_lines(environment),
        "",
    )
    return "\n".join(lines)
