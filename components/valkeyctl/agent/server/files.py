"""The files that the last server left, and those that the next server will start with."""

from collections.abc import Mapping
from contextlib import suppress

from valkeyctl.agent.env import Environment
from valkeyctl.agent.files import BASE, LIVE, AppliedConfig, read_consistent
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.server.datadir import NODE_TABLE, loads_aof, read_data, read_disk
from valkeyctl.agent.timeouts import DEFAULT_TIMEOUTS, Timeouts
from valkeyctl.dataplane.auth.acl import OPERATOR
from valkeyctl.dataplane.ranking import DataState
from valkeyctl.dataplane.settings import read_directives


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
        return bool(settings.get("save")) and settings.get("stop-writes-on-bgsave-error") != "no"

    def startup_rules(self) -> Timeouts:
        """Return the startup gate's timeouts, derived from the configured `cluster-node-timeout`."""
        with suppress(OSError, KeyError, ValueError):
            return Timeouts.for_node_timeout(int(self._settings()["cluster-node-timeout"]) / 1000)
        return DEFAULT_TIMEOUTS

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
        is_complete = (settings.get("appendonly"), settings.get("appendfsync")) == ("yes", "always")
        return loads_aof(self._environment.data, settings), is_complete

    def _settings(self) -> Mapping[str, str]:
        """Return the directives of valkey.conf without the Pod-specific ones.

        Raises OSError if they cannot be read, in which case the data that the server would load is unknown.
        """
        try:
            texts = [self._applied.base, self._applied.live]
        except OSError:  # No configuration has been rendered in this Pod yet.
            mounted = read_consistent(self._environment.config / name for name in (BASE, LIVE))
            texts = [text.decode() for text in mounted.values()]
        return read_directives("\n".join(texts))
