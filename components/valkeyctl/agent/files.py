"""Consistent reads of mounted files, and the files that record the server's current passwords and directives."""

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from valkeyctl.dataplane.auth.acl import DEFAULT, INSTANCE_USERS, REPLICATION
from valkeyctl.dataplane.auth.system_secret import SystemSecret
from valkeyctl.dataplane.memory_budget import MAXMEMORY, fit_to_limit
from valkeyctl.dataplane.settings import STALE_READS_DIRECTIVE
from valkeyctl.dataplane.wait import Poll

READ_TIMEOUT_S = 0.1
"""Seconds for which a read is retried. A swap takes a fraction of that."""
RETRY_S = 0.01


class MountChangedError(OSError):
    """An error raised when files change while they are being read."""


def read_consistent(paths: Iterable[Path], *, timeout_s: float = READ_TIMEOUT_S) -> dict[Path, bytes]:
    """Read the files as one consistent snapshot, retrying for up to `timeout_s` seconds.

    The kubelet updates a mount atomically by swapping a symbolic link. A process that reads the files one by one can
    still get a mix of old and new contents, or find a file missing.

    Raises MountChangedError if the files keep changing, and another OSError if one cannot be read.
    """
    all_paths = tuple(paths)
    changed = MountChangedError("the mounted files changed while they were being read")
    failure: OSError = changed
    for _ in Poll("a consistent read", timeout_s, RETRY_S):
        try:
            before = [_fingerprint(path) for path in all_paths]
            contents = {path: path.read_bytes() for path in all_paths}
            if [_fingerprint(path) for path in all_paths] == before:
                return contents
            failure = changed
        except OSError as error:
            failure = error
    raise failure


def read_system_secret(directory: Path) -> SystemSecret:
    """Read a mounted system Secret as one consistent snapshot. Raises OSError."""
    # The kubelet adds and removes the links of individual keys only after it has swapped this one.
    snapshot = directory / "..data"
    files = (snapshot.resolve() if snapshot.exists() else directory).iterdir()
    return SystemSecret({path.name: content for path, content in read_consistent(files).items()})


def _fingerprint(path: Path) -> tuple[int, ...]:
    """Return a value that changes when the file is replaced or modified."""
    stat = os.stat(path)  # noqa: PTH116 - one call returns all four fields
    return (stat.st_dev, stat.st_ino, stat.st_size, stat.st_mtime_ns)


BASE = "valkey.conf"
LIVE = "live.conf"
DEFAULTS = "defaults.json"
NEWER = "newer.json"
MEMORY = "memory-limit"
"""The keys of the ConfigMap.

Attributes:
    BASE: Directives that require a restart.
    LIVE: Directives that can be changed with `CONFIG SET`.
    DEFAULTS: The server's default values.
    NEWER: A map from minor version to the space-separated LIVE directives that the version does not support.
    MEMORY: The memory limit in bytes that the directives assume, or "" for no limit.
"""
VOLUME = "has-volume"
"""The key of the ConfigMap that exists if the directives assume a PVC."""
USERS = "users.json"
"""The key of the ConfigMap that lists the ACL users, as `UserSpec` records."""

_BASE = "base.conf"
_LIVE = LIVE
_ISOLATED = "isolated"
_LACKS_DATA = "lacks-data"
_ASSUMED_LIMIT = "assumed-memory-limit"
_ACTUAL_LIMIT = "memory-limit"
_MAXMEMORY_CAP = "maxmemory-cap"
SERVER_USERS = (DEFAULT, *INSTANCE_USERS)
"""The users whose passwords `AppliedConfig` stores. `DEFAULT` is first, so it is up to date once the others are."""
BLOCKED_USER = "replication-blocked"
"""A user that no server has. It names the cause in the `ACL LOG` of the primary that rejects an isolated replica."""


@dataclass(frozen=True)
class Passwords:
    """The passwords of one user on the local server, which are excluded from `repr`.

    Attributes:
        current: The password in the Secret.
        previous: Old passwords that are still accepted during a rotation.
        outgoing: The password with which this Pod authenticates to servers. It changes once all members accept it.
        staged: A password that is accepted without a time limit, as `SystemSecret.overlap` returns it, or b"".
    """

    current: bytes = field(repr=False)
    previous: tuple[bytes, ...] = field(default=(), repr=False)
    outgoing: bytes = field(default=b"", repr=False)
    staged: bytes = field(default=b"", repr=False)

    @property
    def accepted(self) -> tuple[bytes, ...]:
        """Return all passwords that the server accepts, in the order in which to try them."""
        return tuple(filter(None, dict.fromkeys((self.outgoing, self.current, *self.previous, self.staged))))


@dataclass(frozen=True)
class AppliedConfig:
    """The stored passwords and directives of the local server. `initialize` must have run once in this Pod.

    Passwords are stored on the shared memory volume, and directives on a volume that survives a restart of the
    Kubernetes node. Neither outlives the Pod. A new Pod copies both from the mounted ConfigMap and Secrets. After that,
    only what the running server has accepted is stored. A restart within the Pod therefore never uses a stale mount, a
    rejected directive, or a directive that is meant for a newer server version.

    `spec_memory_limit` is as in `Environment`. Only `fit` needs it.
    """

    run: Path
    spec_memory_limit: int | None = None

    def initialize(self, config: Path, secret: Path, system_secret: Path, overridden: str = "") -> None:
        """Initialize the files from the mounts: ConfigMap, password file and system Secret. Existing files are kept.

        `overridden` are lines that follow the ConfigMap's live directives.
        Raises OSError if a mount is missing, and ValueError if a password is missing or empty.
        """
        if missing := [user for user in SERVER_USERS if not self.password_file(user).exists()]:
            system = read_system_secret(system_secret)
            for user in missing:
                password = secret.read_bytes() if user == DEFAULT else system.current(user)
                if not password:
                    raise ValueError(f"the password is empty: {secret if user == DEFAULT else system_secret / user}")
                # A Pod that starts during a rotation must accept the same passwords as the others.
                previous = tuple({system.previous(user)} - {password, b""})
                self.write_passwords(user, Passwords(password, previous, password, system.overlap(user, password)))
        if not (self.kept / _BASE).exists():
            settings = read_consistent((config / LIVE, config / BASE))
            self.write_live(settings[config / LIVE].decode() + overridden)
            # Written last, because its existence marks both files as complete.
            replace_file(self.kept / _BASE, settings[config / BASE], durable=True)

    @property
    def kept(self) -> Path:
        """Return the directory of the directives and users. It survives a restart of the Kubernetes node."""
        return self.run.with_name(f"{self.run.name}-kept")

    @property
    def base(self) -> str:
        """Return the directives that require a restart, as they were when this Pod was created."""
        return read_shared(self.kept / _BASE).decode()

    @property
    def live(self) -> str:
        """Return the live directives that were last applied."""
        return read_shared(self.kept / _LIVE).decode()

    def write_live(self, text: str) -> None:
        """Durably store the live directives that the server has accepted."""
        replace_file(self.kept / _LIVE, text.encode(), durable=True)

    def fit(self, settings: Mapping[str, str], *, capped: bool = True) -> dict[str, str]:
        """Return the settings for the container's actual memory limit, and if `capped`, within `maxmemory_cap`.

        While the server `lacks_data`, the result omits the directive that `StaleReadSwitch` controls.
        """
        if self.lacks_data:
            settings = {name: value for name, value in settings.items() if name != STALE_READS_DIRECTIVE}
        fitted = fit_to_limit(settings, spec_limit=self.assumed_memory_limit, actual_limit=self.actual_memory_limit)
        cap = self.maxmemory_cap if capped else None
        return {**fitted, MAXMEMORY: str(cap)} if cap and cap < int(fitted.get(MAXMEMORY, "0")) else fitted

    @property
    def assumed_memory_limit(self) -> int | None:
        """Return the limit in bytes for which the stored directives are sized, or None. A resize changes it."""
        return _read_size(self.kept / _ASSUMED_LIMIT) or self.spec_memory_limit

    def write_assumed_memory_limit(self, limit: int) -> None:
        """Durably store `assumed_memory_limit`."""
        if limit != self.assumed_memory_limit:
            replace_file(self.kept / _ASSUMED_LIMIT, str(limit).encode(), durable=True)

    @property
    def actual_memory_limit(self) -> int | None:
        """Return the limit of the server container's cgroup in bytes, which `memory.sh` records, or None."""
        return _read_size(self.run / _ACTUAL_LIMIT)

    @property
    def maxmemory_cap(self) -> int | None:
        """Return the bytes to which the memory guard has lowered `maxmemory`, or None."""
        return _read_size(self.run / _MAXMEMORY_CAP)

    def write_maxmemory_cap(self, cap: int | None) -> None:
        """Store or clear `maxmemory_cap`."""
        replace_file(self.run / _MAXMEMORY_CAP, str(cap or 0).encode())

    def password_file(self, user: str) -> Path:
        """Return the file with the user's current password. `cli.sh` and `probe.sh` use the same name."""
        return self.run / f"{user}.password"

    def passwords(self, user: str) -> Passwords:
        """Return the user's passwords that were last applied to the server. Raises OSError."""
        current = read_shared(self.password_file(user))
        outgoing, staged, *previous = map(bytes.fromhex, read_shared(self._rotation_file(user)).decode().split("\n"))
        return Passwords(current, tuple(previous), outgoing, staged)

    def write_passwords(self, user: str, passwords: Passwords) -> None:
        """Store the user's passwords. The current one goes last, so a concurrent reader always finds a valid one."""
        others = (passwords.outgoing, passwords.staged, *passwords.previous)
        replace_file(self._rotation_file(user), "\n".join(password.hex() for password in others).encode())
        replace_file(self.password_file(user), passwords.current)

    def _rotation_file(self, user: str) -> Path:
        return self.run / f"{user}.rotation"

    @property
    def replication_auth(self) -> dict[str, bytes]:
        """Return the values of `primaryuser` and `primaryauth`. While `is_isolated`, no primary accepts them."""
        if self.is_isolated:
            return {"primaryuser": BLOCKED_USER.encode(), "primaryauth": b"none"}
        return {"primaryuser": REPLICATION.encode(), "primaryauth": self.passwords(REPLICATION).outgoing}

    @property
    def replication_auth_command(self) -> tuple[str | bytes, ...]:
        """Return the `CONFIG SET` command that applies `replication_auth`. It contains a password."""
        return ("CONFIG", "SET", *(word for pair in self.replication_auth.items() for word in pair))

    @property
    def is_isolated(self) -> bool:
        """Return whether the server is isolated, which means that it must not replicate any primary."""
        return (self.run / _ISOLATED).exists()

    def set_isolated(self, *, isolated: bool) -> None:
        """Store whether the server is isolated. See `is_isolated`."""
        _set_marker(self.run / _ISOLATED, exists=isolated)

    @property
    def lacks_data(self) -> bool:
        """Return whether the server is not known to have its shard's data, and so must reject reads as a replica."""
        return (self.run / _LACKS_DATA).exists()

    def set_lacks_data(self, *, lacks_data: bool) -> None:
        """Store `lacks_data`."""
        _set_marker(self.run / _LACKS_DATA, exists=lacks_data)


def _set_marker(path: Path, *, exists: bool) -> None:
    if exists:
        replace_file(path, b"")
    else:
        path.unlink(missing_ok=True)


def _read_size(path: Path) -> int | None:
    try:
        return int(read_shared(path)) or None
    except OSError, ValueError:
        return None


def read_shared(path: Path) -> bytes:
    """Read a file on a volume that the server container can write. Raises OSError, also for a symbolic link.

    Otherwise, an attacker in the server container could link to a file that only the agent has, such as its
    ServiceAccount token, and read the contents from the files that the agent renders.
    """
    with os.fdopen(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC), "rb") as file:
        return file.read()


def read_text(file: Path) -> str:
    """Return the text of a file, or "" if the file does not exist. Otherwise raises as `read_shared`."""
    try:
        return read_shared(file).decode("utf-8", "replace")
    except FileNotFoundError:
        return ""


def replace_file(path: Path, content: bytes, *, durable: bool = False) -> None:
    """Replace a file atomically, with mode 0640, so that the server container can read it through the Pod's fsGroup.

    `durable` calls fsync first, because a power loss could otherwise leave an empty file under the new name.
    """
    temporary = path.with_name(f".{path.name}.new")
    # The server container can write this volume. Always create a new file, so that a planted link is never followed.
    temporary.unlink(missing_ok=True)
    handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o640)
    with os.fdopen(handle, "wb") as file:
        file.write(content)
        if durable:
            file.flush()
            os.fsync(file.fileno())
    temporary.replace(path)
