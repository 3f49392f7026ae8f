"""Construction of the local `MemberStatus` from the running server or from its data directory."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import replace

from valkeyctl.agent.config.files import BASE, LIVE, AppliedConfig, read_together
from valkeyctl.agent.datadir import (
    NODE_TABLE,
    Unreadable,
    followers,
    loads_log,
    owners,
    persistence,
    read_data,
    read_disk,
    saves,
)
from valkeyctl.agent.env import Environment
from valkeyctl.agent.failover.cluster_startup import RULES, Rules
from valkeyctl.agent.member_status import MemberStatus, Server
from valkeyctl.agent.monitor import Phase, ReplicaOffsets, ServerState, Watch
from valkeyctl.dataplane.candidates import Data, Kind
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.info import directive
from valkeyctl.dataplane.model import Endpoint
from valkeyctl.dataplane.slots import SlotSet
from valkeyctl.dataplane.view import NodeView, Role

# ----------------------------------------------------------------------------------------------------------------------
# The files that the last server left, and those that the next server will start with.


class StoppedServerFiles:
    """A reader of the server's data and configuration files. Thread-safe; every call reads the files again."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._applied = AppliedConfig(environment.run)

    def tale(self) -> MemberStatus:
        """Return this member's status from its data directory. Raises `datadir.Unreadable` or OSError."""
        env = self._environment
        aof, always = self._aof_mode()
        return read_disk(env.data, env.member, env.member_named, appendonly=aof, always=always)

    def data(self) -> Data:
        """Return the data that the server of a replication group would load. Raises OSError."""
        aof, always = self._aof_mode()
        return read_data(self._environment.data, appendonly=aof, always=always)

    def snapshots(self) -> bool:
        """Return whether the server saves RDB files automatically and refuses writes after a failed save."""
        try:
            settings = self._settings()
        except OSError:
            return False
        ignore_errors = directive("stop-writes-on-bgsave-error", "no")
        return saves(*settings) and not any(ignore_errors in text.splitlines() for text in settings)

    def wants_other_file(self, *, log: bool) -> bool:
        """Return whether the server's AOF state, `log`, differs from the configured `appendonly`.

        That happens when the server was started with the newer of the AOF and the RDB file (ADR 0012).
        """
        try:
            return persistence(*self._settings())[0] is not log
        except OSError:
            return False

    def rules(self) -> Rules:
        """Return the startup gate's timeouts, derived from the configured `cluster-node-timeout`."""
        try:
            lines = "".join(f"{text}\n" for text in self._settings()).splitlines()
        except OSError:
            return RULES
        timeouts = [line.split()[1].strip("\"'") for line in lines if line.startswith("cluster-node-timeout ")]
        return Rules.for_node_timeout(int(timeouts[-1]) / 1000) if timeouts and timeouts[-1].isdigit() else RULES

    def node_table(self) -> bytes:
        """Return the contents of `nodes.conf`, or nothing if the file is missing or unreadable."""
        try:
            return (self._environment.data / NODE_TABLE).read_bytes()
        except OSError:
            return b""

    def passwords(self) -> tuple[bytes, ...]:
        """Return all current passwords of the instance, the local server's first. Empty until the Secret is mounted.

        The Secret's password is appended if the server does not have it yet. A stopped server cannot be updated, and
        after a rotation the peers accept no other password.
        """
        try:
            mounted = (self._environment.secret.read_bytes(),)
        except OSError:
            mounted = ()
        try:
            accepted = self._applied.passwords.accepted
        except OSError:  # No configuration has been rendered in this Pod yet.
            return mounted
        return tuple(dict.fromkeys((*accepted, *mounted)))

    def _aof_mode(self) -> tuple[bool, bool]:
        """Return whether the next server loads the AOF, and whether the AOF has every acknowledged write."""
        settings = self._settings()
        appendonly, always = persistence(*settings)
        return loads_log(self._environment.data, *settings), appendonly and always

    def _settings(self) -> Sequence[str]:
        """Return the valkey.conf texts without the Pod-specific lines.

        Raises OSError if they cannot be read, in which case the data that the server would load is unknown.
        """
        try:
            return (self._applied.base, self._applied.live)
        except OSError:  # No configuration has been rendered in this Pod yet.
            pass
        contents = read_together(self._environment.config / name for name in (BASE, LIVE))
        return tuple(text.decode() for text in contents.values())


# ----------------------------------------------------------------------------------------------------------------------
# The local status: from the running server if there is one, otherwise from disk.

FROZEN_S = 2.0
"""Seconds without a reply after which the server is reported as down."""
DISK_S = 0.5
"""Seconds for which a status read from disk is cached, unless the server's phase changes."""


class StatusReporter:
    """The builder of the local `MemberStatus`. Thread-safe."""

    def __init__(
        self, environment: Environment, watch: Watch, disk: Callable[[], MemberStatus], held: Callable[[], bool]
    ) -> None:
        """Create the reporter. `disk` reads the status from disk, and `held` returns `MemberStatus.held`."""
        env = environment
        self._endpoint = Endpoint(env.member, env.pod, env.host, env.address, env.client_port, env.bus_port)
        self._member_named = env.member_named
        self._watch = watch
        self._disk = disk
        self._held = held
        self._lock = threading.Lock()
        self._disk_cache: tuple[float, int, MemberStatus] | None = None
        self._phase_changes = 0
        self._phase: Phase | None = None
        self._last_serving: ServerState | None = None
        self._replica_offsets = ReplicaOffsets()
        self._loaded: Data | None = None
        self._primary_id = ""
        self._synced: bool | None = None
        self._has_replicated = False

    def note(self, state: ServerState) -> None:
        """Record the parts of a poll that later statuses depend on. Call it with every poll."""
        if state.phase is not self._phase:
            self._phase, self._phase_changes = state.phase, self._phase_changes + 1
        if state.serving:
            self._replica_offsets.note(state)
            self._last_serving = state
        elif state.phase in (Phase.DOWN, Phase.LOADING):
            self._last_serving = None
        if state.phase is Phase.DOWN:
            self._loaded, self._has_replicated = None, False
            return
        if self._loaded is None:
            # First poll of this server process: record the data that it loads.
            self._loaded = self._data_on_disk()
        if state.phase is Phase.LOADING and self._has_replicated:
            self._synced = False
        elif state.serving:
            self._note_link(state)

    def missed_some(self) -> None:
        """Mark this replica as out of sync, because its primary kept running without it."""
        self._synced = False

    def now(self) -> MemberStatus:
        """Return the status as of the latest poll. Raises OSError or `datadir.Unreadable` if the disk is unreadable."""
        return self._status_from(self._watch.state)

    def fresh_for(self, asker: MemberStatus, timeout_s: float = 0.2) -> MemberStatus:
        """Poll the server and return the status for the peer `asker`, with `knows_asker` set.

        Falls back to the latest poll after `timeout_s` seconds. Raises as `now`.
        """
        asked_at = time.monotonic()
        state = self._watch.look_again(timeout_s)
        return replace(self._status_from(state), knows_asker=_knows(state, asker.node_id, asked_at))

    def or_nothing(self) -> MemberStatus:
        """Return the status, or a placeholder with unknown data if it cannot be built. Used in requests to peers."""
        try:
            return self.now()
        except (OSError, ValueError, KeyError, IndexError):  # A disk error or a malformed node table.
            return MemberStatus(self._endpoint.member, server=Server.LOADING, data=Data(Kind.UNKNOWN))

    def _status_from(self, state: ServerState) -> MemberStatus:
        if state.serving:
            return self._live(self._view(state))
        silent = state.phase is Phase.SILENT and time.monotonic() - state.since > FROZEN_S
        held = state.phase is Phase.DOWN and self._held()
        server = Server.DOWN if held or silent else Server.LOADING
        on_disk = self._from_disk()
        # Until a restarted agent has polled, the phase is DOWN even if a previously permitted server is running.
        phase_known = state.number > 0 or held
        data = on_disk.data if phase_known and state.phase in (Phase.DOWN, Phase.LOADING) else self._in_memory()
        synced = self._synced if on_disk.role is Role.REPLICA else None
        return replace(on_disk, server=server, held=held, data=self._replica_offsets.placed(data), synced=synced)

    def _in_memory(self) -> Data:
        """Return the last reported data of an unresponsive server, whose memory is ahead of its disk."""
        last = self._last_serving
        return Data(Kind.UNKNOWN) if last is None else self._live_data(self._view(last))

    def _view(self, state: ServerState) -> NodeView:
        return parse.node_view(self._endpoint, (state.nodes, state.cluster_info, state.info))

    def _note_link(self, state: ServerState) -> None:
        if state.primary_id != self._primary_id:
            self._primary_id, self._synced = state.primary_id, None
        if state.facts.get("master_sync_in_progress") == "1":
            self._synced = False
        elif state.link_up:
            self._synced = self._has_replicated = True

    def _data_on_disk(self) -> Data | None:
        """Return the data on disk, or None on a read error, in which case the next poll retries."""
        try:
            return self._from_disk().data
        except (OSError, Unreadable):
            return None

    def _from_disk(self) -> MemberStatus:
        with self._lock:
            now, changes = time.monotonic(), self._phase_changes
            if self._disk_cache is None or now - self._disk_cache[0] > DISK_S or self._disk_cache[1] != changes:
                self._disk_cache = (now, changes, self._disk())
            return self._disk_cache[2]

    def _live(self, node: NodeView) -> MemberStatus:
        peers = [peer for peer in node.peers.values() if not peer.handshake]
        return MemberStatus(
            member=node.member,
            server=Server.UP,
            node_id=node.node_id,
            role=node.role,
            primary_id=node.primary_id,
            slots=node.slots,
            importing=SlotSet.of(node.importing),
            config_epoch=node.config_epoch,
            current_epoch=node.current_epoch,
            data=self._live_data(node),
            synced=self._synced if node.role is Role.REPLICA else None,
            owners=owners(node.primary_id, peers, self._member_named),
            followers=followers(node.primary_id or node.node_id, peers, self._member_named),
        )

    def _live_data(self, node: NodeView) -> Data:
        if node.link is not None and not node.link.was_up and not self._has_replicated:
            # The replica has not synced since it started, so it has only the data that it loaded.
            return self._loaded or Data(Kind.UNKNOWN)
        return Data(Kind.LIVE, node.replication_id, node.offset)


def _knows(state: ServerState, node_id: str, asked_at: float) -> bool | None:
    """Return whether the server has the node in its node table, or None if that is unknown.

    It is unknown if the server is not serving, `node_id` is empty, or the node is absent from a poll that is older than
    the request.
    """
    if not state.serving or not node_id:
        return None
    if any(line.startswith(f"{node_id} ".encode()) for line in state.nodes.splitlines()):
        return True
    return False if state.at >= asked_at else None
