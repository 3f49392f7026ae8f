"""The files that the last server left, and those that the next server will start with."""

from __future__ import annotations

from collections.abc import Sequence

from valkeyctl.agent.env import Environment
from valkeyctl.agent.files import BASE, LIVE, AppliedConfig, read_consistent
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.server.datadir import (
    NODE_TABLE,
    loads_aof,
    persistence,
    read_data,
    read_disk,
    saves_rdb,
)
from valkeyctl.agent.timeouts import DEFAULT_TIMEOUTS, Timeouts
from valkeyctl.dataplane.auth.acl import OPERATOR
from valkeyctl.dataplane.ranking import DataState
from valkeyctl.dataplane.settings import directive


class ServerFiles:
    """A reader of the server's data and configuration files. Thread-safe; every call reads the files again."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._applied = AppliedConfig(environment.run)

    def status_on_disk(self) -> MemberStatus:
        """Return this member's status from its data directory. Raises `datadir.NodeTableError` or OSError."""
        env = self._environment
        aof, always = self._aof_mode()
        return read_disk(env.data, env.member, env.member_of, appendonly=aof, always=always)

    def data(self) -> DataState:
        """Return the data that the server of a replication group would load. Raises OSError."""
        aof, always = self._aof_mode()
        return read_data(self._environment.data, appendonly=aof, always=always)

    def stops_writes_on_save_error(self) -> bool:
        """Return whether the server saves RDB files automatically and refuses writes after a failed save."""
        try:
            settings = self._settings()
        except OSError:
            return False
        ignore_errors = directive("stop-writes-on-bgsave-error", "no")
        return saves_rdb(*settings) and not any(ignore_errors in text.splitlines() for text in settings)

    def appendonly_differs(self, *, aof_enabled: bool) -> bool:
        """Return whether the server's AOF state, `aof_enabled`, differs from the configured `appendonly`.

        That happens when the server was started with the newer of the AOF and the RDB file (ADR 0012).
        """
        try:
            return persistence(*self._settings())[0] is not aof_enabled
        except OSError:
            return False

    def startup_rules(self) -> Timeouts:
        """Return the startup gate's timeouts, derived from the configured `cluster-node-timeout`."""
        try:
            lines = "".join(f"{text}\n" for text in self._settings()).splitlines()
        except OSError:
            return DEFAULT_TIMEOUTS
        timeouts = [line.split()[1].strip("\"'") for line in lines if line.startswith("cluster-node-timeout ")]
        return (
            Timeouts.for_node_timeout(int(timeouts[-1]) / 1000)
            if timeouts and timeouts[-1].isdigit()
            else DEFAULT_TIMEOUTS
        )

    def node_table(self) -> bytes:
        """Return the contents of `nodes.conf`, or nothing if the file is missing or unreadable."""
        try:
            return (self._environment.data / NODE_TABLE).read_bytes()
        except OSError:
            return b""

    def passwords(self) -> tuple[bytes, ...]:
        """Return the passwords of `OPERATOR`, in the order in which to try them. Empty until the Secret is mounted.

        The Secret's password is appended if the server does not have it yet. A stopped server cannot be updated, and
        after a rotation the peers accept no other password.
        """
        try:
            mounted = ((self._environment.system_secret / OPERATOR).read_bytes(),)
        except OSError:
            mounted = ()
        try:
            accepted = self._applied.passwords(OPERATOR).accepted
        except OSError:  # No configuration has been rendered in this Pod yet.
            return mounted
        return tuple(dict.fromkeys((*accepted, *mounted)))

    def _aof_mode(self) -> tuple[bool, bool]:
        """Return whether the next server loads the AOF, and whether the AOF has every acknowledged write."""
        settings = self._settings()
        appendonly, always = persistence(*settings)
        return loads_aof(self._environment.data, *settings), appendonly and always

    def _settings(self) -> Sequence[str]:
        """Return the valkey.conf texts without the Pod-specific lines.

        Raises OSError if they cannot be read, in which case the data that the server would load is unknown.
        """
        try:
            return (self._applied.base, self._applied.live)
        except OSError:  # No configuration has been rendered in this Pod yet.
            pass
        contents = read_consistent(self._environment.config / name for name in (BASE, LIVE))
        return tuple(text.decode() for text in contents.values())
