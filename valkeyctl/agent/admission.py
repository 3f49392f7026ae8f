"""With which passwords the Sentinels that watch this Pod's server may sign in there, as hashes.

A changed one is taken beside the former ones: Sentinels that run go on with theirs until `up` has started them anew.
What the server was told is in a file on the memory volume, so that another agent process goes on from there.
"""

from __future__ import annotations

from hashlib import sha256
from typing import TypeVar

from valkeyctl.agent.environment import Environment
from valkeyctl.agent.kept import read_shared, replace_file
from valkeyctl.kube.labels import FAILOVER

FILE = "sentinels.accepted"
MOST = 8
"""So many passwords are taken at a time, however often it changes between two runs of `up`."""

Password = TypeVar("Password", str, bytes)


def told(place: Environment) -> tuple[str, ...]:
    """The hashes that the server takes by now, the newest first. Raises OSError."""
    file = place.run / FILE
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
    replace_file(place.run / FILE, "\n".join(hashes).encode())


def _mounted(place: Environment) -> str:
    try:
        secret = place.sentinel_secret.read_bytes()
    except FileNotFoundError:
        return ""
    return sha256(secret).hexdigest() if secret else ""
