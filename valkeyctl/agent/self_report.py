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
from valkeyctl.agent.failover.candidates import ReplicaOffsets
from valkeyctl.agent.failover.cluster_startup import RULES, Rules
from valkeyctl.agent.member_status import Data, Kind, MemberStatus, Server
from valkeyctl.agent.monitor import Phase, ServerState, Watch
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.info import directive
from valkeyctl.dataplane.model import Endpoint
from valkeyctl.dataplane.slots import SlotSet
from valkeyctl.dataplane.view import NodeView, Role

# ----------------------------------------------------------------------------------------------------------------------
# What a stopped server of this Pod left, and what the next one will be started with: the agent's view of its files.


class StoppedServerFiles:
    """Reads the files anew on every call; from any thread."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._kept = AppliedConfig(environment.run)

    def tale(self) -> MemberStatus:
        """The tale of this member while its server is down. Raises `disk.Unreadable` and OSError."""
        place = self._environment
        log, always = self._loading()
        return read_disk(place.data, place.member, place.member_named, appendonly=log, always=always)

    def data(self) -> Data:
        """What the server of a dataset's member would load. Raises OSError."""
        log, always = self._loading()
        return read_data(self._environment.data, appendonly=log, always=always)

    def snapshots(self) -> bool:
        """Whether the server is told to take snapshots by itself, and so to refuse writes once one failed."""
        try:
            settings = self._settings()
        except OSError:
            return False
        goes_on = directive("stop-writes-on-bgsave-error", "no")
        return saves(*settings) and not any(goes_on in text.splitlines() for text in settings)

    def wants_other_file(self, *, log: bool) -> bool:
        """Whether a server that writes a log, or none, is told otherwise: it loaded the newer file (ADR 0012)."""
        try:
            return persistence(*self._settings())[0] is not log
        except OSError:
            return False

    def rules(self) -> Rules:
        """How long the guard waits, by the node timeout that the servers are started with."""
        try:
            said = "".join(f"{text}\n" for text in self._settings()).splitlines()
        except OSError:
            return RULES
        told = [line.split()[1].strip("\"'") for line in said if line.startswith("cluster-node-timeout ")]
        return Rules.for_node_timeout(int(told[-1]) / 1000) if told and told[-1].isdigit() else RULES

    def node_table(self) -> bytes:
        """The bytes of its node table; none for a new member."""
        try:
            return (self._environment.data / NODE_TABLE).read_bytes()
        except OSError:
            return b""

    def passwords(self) -> tuple[bytes, ...]:
        """All passwords that the instance has now, that of the own server first; none before the Secret is there.

        The Secret's comes last where the server hasn't been told it yet: one that is down can't be, and by the end of a
        change all others know no other.
        """
        try:
            mounted = (self._environment.secret.read_bytes(),)
        except OSError:
            mounted = ()
        try:
            accepted = self._kept.passwords.accepted
        except OSError:  # nothing was rendered in this Pod so far
            return mounted
        return tuple(dict.fromkeys((*accepted, *mounted)))

    def _loading(self) -> tuple[bool, bool]:
        """Whether the next server loads its log, and whether that has all that was ever acknowledged."""
        settings = self._settings()
        declared, always = persistence(*settings)
        return loads_log(self._environment.data, *settings), declared and always

    def _settings(self) -> Sequence[str]:
        """The texts of the server's file, without what this Pod alone has. Raises OSError where they can't be read:
        what a server would load isn't known then.
        """
        try:
            return (self._kept.base, self._kept.live)
        except OSError:  # nothing was rendered in this Pod so far
            pass
        found = read_together(self._environment.config / name for name in (BASE, LIVE))
        return tuple(text.decode() for text in found.values())


# ----------------------------------------------------------------------------------------------------------------------
# What this member tells the others of itself: from its live server, else from what a stopped one left on the disk.

FROZEN_S = 2.0
"""A server that is silent for so long takes part in nothing until it comes back."""
DISK_S = 0.5
"""How long what was read from the disk counts as new, unless its server has started or ended since."""


class StatusReporter:
    """Makes this member's tale; from any thread."""

    def __init__(
        self, environment: Environment, watch: Watch, disk: Callable[[], MemberStatus], held: Callable[[], bool]
    ) -> None:
        """`disk` reads what a stopped server left; `held` tells whether no server runs, and none may start yet."""
        place = environment
        self._endpoint = Endpoint(place.member, place.pod, place.host, place.address, place.client_port, place.bus_port)
        self._member_named = place.member_named
        self._watch = watch
        self._disk = disk
        self._held = held
        self._lock = threading.Lock()
        self._read: tuple[float, int, MemberStatus] | None = None
        self._turns = 0
        self._phase: Phase | None = None
        self._answered: ServerState | None = None
        self._written = ReplicaOffsets()
        self._loaded: Data | None = None
        self._primary_id = ""
        self._synced: bool | None = None
        self._followed = False

    def note(self, state: ServerState) -> None:
        """Remember of a look what the tale needs later; to be called with every one."""
        if state.phase is not self._phase:
            self._phase, self._turns = state.phase, self._turns + 1
        if state.serving:
            self._written.note(state)
            self._answered = state
        elif state.phase in (Phase.DOWN, Phase.LOADING):
            self._answered = None
        if state.phase is Phase.DOWN:
            self._loaded, self._followed = None, False
            return
        if self._loaded is None:
            # What the server that is now seen for the first time has loaded, or is loading.
            self._loaded = self._what_it_loads()
        if state.phase is Phase.LOADING and self._followed:
            self._synced = False
        elif state.serving:
            self._note_link(state)

    def missed_some(self) -> None:
        """Remember that the primary goes on without this replica: its copy lacks something from now on."""
        self._synced = False

    def now(self) -> MemberStatus:
        """The tale after the last look. Raises OSError or `disk.Unreadable` when there is nothing to go by."""
        return self._after(self._watch.state)

    def fresh_for(self, asker: MemberStatus, timeout_s: float = 0.2) -> MemberStatus:
        """The tale after a new look at the server, or after the last one if that takes too long, for a member that
        asks: with it, whether the server knows that one. Raises as `now`.
        """
        asked_at = time.monotonic()
        state = self._watch.look_again(timeout_s)
        return replace(self._after(state), knows_asker=_knows(state, asker.node_id, asked_at))

    def or_nothing(self) -> MemberStatus:
        """The tale, or one that tells nothing but who this is: for asking others."""
        try:
            return self.now()
        except (OSError, ValueError, KeyError, IndexError):  # a disk that fails, a table that isn't understood
            return MemberStatus(self._endpoint.member, server=Server.LOADING, data=Data(Kind.UNKNOWN))

    def _after(self, state: ServerState) -> MemberStatus:
        if state.serving:
            return self._live(self._view(state))
        silent = state.phase is Phase.SILENT and time.monotonic() - state.since > FROZEN_S
        held = state.phase is Phase.DOWN and self._held()
        server = Server.DOWN if held or silent else Server.LOADING
        left = self._from_disk()
        # An agent that has just come back hasn't looked yet, and a server runs that it had permitted, or is about to.
        asked = state.number > 0 or held
        data = left.data if asked and state.phase in (Phase.DOWN, Phase.LOADING) else self._in_memory()
        synced = self._synced if left.role is Role.REPLICA else None
        return replace(left, server=server, held=held, data=self._written.placed(data), synced=synced)

    def _in_memory(self) -> Data:
        """What a server that runs and doesn't answer has: more than its disk, and at least what it last told."""
        last = self._answered
        return Data(Kind.UNKNOWN) if last is None else self._live_data(self._view(last))

    def _view(self, state: ServerState) -> NodeView:
        return parse.node_view(self._endpoint, (state.nodes, state.cluster_info, state.info))

    def _note_link(self, state: ServerState) -> None:
        if state.primary_id != self._primary_id:
            self._primary_id, self._synced = state.primary_id, None
        if state.facts.get("master_sync_in_progress") == "1":
            self._synced = False
        elif state.link_up:
            self._synced = self._followed = True

    def _what_it_loads(self) -> Data | None:
        """None where the disk can't be read just now: then it is tried again at the next look."""
        try:
            return self._from_disk().data
        except (OSError, Unreadable):
            return None

    def _from_disk(self) -> MemberStatus:
        with self._lock:
            now, turns = time.monotonic(), self._turns
            if self._read is None or now - self._read[0] > DISK_S or self._read[1] != turns:
                self._read = (now, turns, self._disk())
            return self._read[2]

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
        if node.link is not None and not node.link.was_up and not self._followed:
            # It has followed nobody since it started: what it has is what it loaded.
            return self._loaded or Data(Kind.UNKNOWN)
        return Data(Kind.LIVE, node.replication_id, node.offset)


def _knows(state: ServerState, node_id: str, asked_at: float) -> bool | None:
    """Whether the server has a node in its table; None where that can't be said: it doesn't serve, the question names
    no node, or the last look is older than the question, so that it may have come to know it since.
    """
    if not state.serving or not node_id:
        return None
    if any(line.startswith(f"{node_id} ".encode()) for line in state.nodes.splitlines()):
        return True
    return False if state.at >= asked_at else None
