"""The local server's state, and the status that a replication group's member reports to its peers."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property

from valkeyctl.agent.client import MalformedReply, Reply
from valkeyctl.agent.datadir import Unreadable
from valkeyctl.agent.env import Environment
from valkeyctl.agent.member_status import Fields, Server, member_of_text, member_or_none
from valkeyctl.agent.member_status import text_of as text_field
from valkeyctl.agent.monitor import Phase, PollQuery, ReplicaOffsets, ServerState, Watch, text_of
from valkeyctl.dataplane.candidates import Data, Kind
from valkeyctl.dataplane.model import Address, Endpoint, Member
from valkeyctl.dataplane.replication import parse
from valkeyctl.dataplane.replication.model import History, ServerView
from valkeyctl.dataplane.sentinel.model import DEFAULT_PRIORITY
from valkeyctl.dataplane.view import Role

# ----------------------------------------------------------------------------------------------------------------------
# The poll of a server that is not in cluster mode.

AT_REST_S = 0.5
"""Seconds between polls of a healthy server: half the time that clients may have to wait after a switchover."""


@dataclass(frozen=True)
class DatasetState(ServerState):
    """The result of one successful poll of a replication group's server.

    Attributes:
        announces: The value of `replica-announce-ip`, or "" if it is not set.
        least_replicas: The value of `min-replicas-to-write`.
    """

    announces: str = ""
    least_replicas: int = 0

    @cached_property
    def upstream(self) -> Address | None:
        """Return the address that a replica is configured to replicate, or None for a primary."""
        host, port = self.facts.get("master_host", ""), self.facts.get("master_port", "")
        return Address(host, int(port)) if self.is_replica and host and port.isdigit() else None

    @property
    def is_primary(self) -> bool:
        """Return whether the server reports the primary role."""
        return self.facts.get("role") == "master"

    @cached_property
    def holds_keys(self) -> bool:
        """Return whether any database has a key."""
        return any(parse.is_database(name) for name in self.facts)

    @property
    def linked(self) -> bool:
        """Return whether the server is a replica whose link is up, with no full sync in progress."""
        return self.link_up and self.facts.get("master_sync_in_progress") == "0"

    @property
    def priority(self) -> int:
        """Return `replica-priority`. Sentinels prefer lower values, and never promote a replica with 0."""
        return int(self.facts.get("slave_priority") or DEFAULT_PRIORITY)

    @property
    def is_candidate(self) -> bool:
        """Return whether Sentinels may promote this replica. Replicas start with priority 0 (`sentinel_rules`)."""
        return self.is_replica and self.priority != 0

    @property
    def not_ready(self) -> str:  # type: ignore[override] - not cached: read once per poll
        """Return why the server is not ready, or "" for a primary or an in-sync replica."""
        if self.is_primary or self.linked:
            return ""
        return "is a replica that is not yet in sync" if self.link_up else "is a replica without its primary"

    def view(self, endpoint: Endpoint) -> ServerView:
        """Convert the state to a `ServerView`. Raises ValueError, KeyError or IndexError for malformed `INFO`."""
        return parse.server_view(endpoint, self.info, [b"replica-announce-ip", self.announces.encode()])


def _read(state: ServerState, replies: Sequence[Reply]) -> ServerState:
    info, *settings = replies
    announces, min_replicas = (_setting(reply) for reply in settings)
    if not min_replicas.isdigit():
        raise MalformedReply(f"{min_replicas!r} replicas to write")
    return DatasetState(
        state.number,
        state.phase,
        state.at,
        state.since,
        info=text_of(info),
        announces=announces,
        least_replicas=int(min_replicas),
    )


def _setting(reply: Reply) -> str:
    if not isinstance(reply, list) or len(reply) != 2:
        raise MalformedReply("a setting with another number of values than one")
    return text_of(reply[1]).decode(errors="replace")


DATASET_LOOK = PollQuery((*parse.OBSERVATION, parse.LEAST_REPLICAS), _read, AT_REST_S)


def of_dataset(state: ServerState) -> DatasetState | None:
    """Return the state as a `DatasetState`, or None if the server is not serving."""
    return state if isinstance(state, DatasetState) else None


# ----------------------------------------------------------------------------------------------------------------------
# The status of a member, and its JSON encoding.

NO_DATA = Data()


@dataclass(frozen=True)
class ReplicationMemberStatus:
    """Role and replication offset that an agent reports to its peers, even while its server is down.

    `server`, `held`, `data` and `synced` are as in `agent.member_status.MemberStatus`.

    Attributes:
        role: The running server's role. Without a running server it is REPLICA, because a previous role gives no right
            to be the primary.
        upstream: The member that a replica is configured to replicate, or None if it is no member of the instance.
        linked: Whether the replication link is up, with no full sync in progress.
        second_id: The previous replication ID of a running server (see `History`).
        second_end: The offset up to which `second_id` is valid.
        established: Whether the server is a primary that has had a replica since it started.
        run_id: The ID of the server process, which changes with every start.
        uptime_s: Seconds since the server started.
        candidate: Whether the server is a replica that Sentinels may promote.
        primary: The primary according to this agent's failover mode, or None if unknown.
        wants_to_stop: Whether the server is about to stop, and so must not be promoted.
    """

    member: Member
    server: Server = Server.DOWN
    held: bool = False
    role: Role = Role.REPLICA
    upstream: Member | None = None
    linked: bool = False
    synced: bool | None = None
    data: Data = NO_DATA
    second_id: str = ""
    second_end: int = 0
    established: bool = False
    run_id: str = ""
    uptime_s: int = 0
    candidate: bool = False
    primary: Member | None = None
    wants_to_stop: bool = False

    @property
    def running(self) -> bool:
        """Return whether a server process is loading or serving."""
        return self.server is not Server.DOWN

    @property
    def is_primary(self) -> bool:
        """Return whether the server is serving and reports the primary role."""
        return self.server is Server.UP and self.role is Role.PRIMARY

    @property
    def history(self) -> History:
        """Return the replication IDs and offsets. The offset is 0 if there is none or it is unknown, as for an AOF."""
        return History(self.data.replication_id, self.data.offset or 0, self.second_id, self.second_end)

    def encode(self) -> bytes:
        """Serialize the status as JSON. Equal statuses give equal bytes."""
        fields: dict[str, object] = {
            "member": str(self.member),
            "server": self.server,
            "held": self.held,
            "role": self.role,
            "upstream": text_field(self.upstream),
            "linked": self.linked,
            "synced": self.synced,
            "data": {
                "kind": self.data.kind,
                "replication_id": self.data.replication_id,
                "offset": self.data.offset,
                "written_at": self.data.written_at,
            },
            "second_id": self.second_id,
            "second_end": self.second_end,
            "established": self.established,
            "run_id": self.run_id,
            "uptime_s": self.uptime_s,
            "candidate": self.candidate,
            "primary": text_field(self.primary),
            "wants_to_stop": self.wants_to_stop,
        }
        return json.dumps(fields, sort_keys=True, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, text: bytes) -> ReplicationMemberStatus:
        """Parse a status from JSON. Unknown keys are ignored, and missing keys get their defaults.

        Raises ValueError if the input is not a valid status.
        """
        fields = Fields(json.loads(text))
        data = fields.inner("data")
        return cls(
            member=member_of_text(fields.get("member", "")),
            server=Server(fields.get("server", Server.DOWN.value)),
            held=fields.get("held", False),
            role=Role(fields.get("role", Role.REPLICA.value)),
            upstream=member_or_none(fields.get("upstream", "")),
            linked=fields.get("linked", False),
            synced=fields.optional("synced", bool),
            data=Data(
                kind=Kind(data.get("kind", Kind.NOTHING.value)),
                replication_id=data.get("replication_id", ""),
                offset=data.optional("offset", int),
                written_at=data.optional("written_at", float),
            ),
            second_id=fields.get("second_id", ""),
            second_end=fields.get("second_end", 0),
            established=fields.get("established", False),
            run_id=fields.get("run_id", ""),
            uptime_s=fields.get("uptime_s", 0),
            candidate=fields.get("candidate", False),
            primary=member_or_none(fields.get("primary", "")),
            wants_to_stop=fields.get("wants_to_stop", False),
        )


# ----------------------------------------------------------------------------------------------------------------------
# The local status: from the running server if there is one, otherwise from disk.

FROZEN_S = 2.0
"""Seconds without a reply after which the server is reported as down."""
DISK_S = 0.5
"""Seconds for which the result of a disk read is cached."""


class ReplicationStatusReporter:
    """The builder of the local `ReplicationMemberStatus`. Thread-safe."""

    def __init__(
        self,
        environment: Environment,
        watch: Watch,
        disk: Callable[[], Data],
        *,
        held: Callable[[], bool],
        primary: Callable[[], Member | None],
        member_at: Callable[[str], Member | None],
    ) -> None:
        """Create the reporter.

        Args:
            disk: Reads the data that a stopped server left.
            held: Returns whether no server is running and none may start yet.
            primary: Returns the primary according to the failover mode.
            member_at: Maps a host name or IP address to its member.
        """
        env = environment
        self.endpoint = Endpoint(env.member, env.pod, env.host, env.address, env.client_port)
        self.wants_to_stop = False
        self._watch = watch
        self._disk = disk
        self._held = held
        self._primary = primary
        self._member_at = member_at
        self._lock = threading.Lock()
        self._read: tuple[float, Data] | None = None
        self._last_serving: DatasetState | None = None
        self._replica_offsets = ReplicaOffsets()
        self._loaded: Data | None = None
        self._upstream: Address | None = None
        self._synced: bool | None = None
        self._has_replicated = self._was_primary = False

    def note(self, state: ServerState) -> None:
        """Record the parts of a poll that later statuses depend on. Call it with every poll."""
        live = of_dataset(state)
        if live is not None or state.phase in (Phase.DOWN, Phase.LOADING):
            self._last_serving = live
        if live is not None:
            self._replica_offsets.note(live)
        if state.phase is Phase.DOWN:
            self._loaded, self._has_replicated, self._was_primary = None, False, False
            return
        if self._loaded is None:
            # First poll of this server process: record the data that it loads.
            self._loaded = self._data_on_disk()
            # The flag applied to the previous process.
            self.wants_to_stop = False
        if state.phase is Phase.LOADING and self._has_replicated:
            self._synced = False
        elif live is not None:
            self._note_link(live)

    @property
    def loaded(self) -> Data:
        """Return the data that the server loaded from disk, or no data once it has synced or been the primary."""
        return Data() if self._loaded is None or self._has_replicated else self._loaded

    def fresh(self, timeout_s: float = 0.2) -> ReplicationMemberStatus:
        """Poll the server and return the status, or use the latest poll after `timeout_s` seconds. Raises as `now`."""
        self._watch.look_again(timeout_s)
        return self.now()

    def now(self) -> ReplicationMemberStatus:
        """Return the status as of the latest poll. Raises OSError or `datadir.Unreadable` if the disk is unreadable."""
        state = self._watch.state
        live = of_dataset(state)
        if live is not None:
            return self._live(live.view(self.endpoint), candidate=live.is_candidate)
        silent = state.phase is Phase.SILENT and time.monotonic() - state.since > FROZEN_S
        held = state.phase is Phase.DOWN and self._held()
        # Until a restarted agent has polled, the phase is DOWN even if a previously permitted server is running.
        on_disk = state.phase in (Phase.DOWN, Phase.LOADING) and (state.number > 0 or held)
        return ReplicationMemberStatus(
            self.endpoint.member,
            Server.DOWN if held or silent else Server.LOADING,
            held=held,
            synced=self._synced,
            data=self._from_disk() if on_disk else self._in_memory(),
            primary=self._primary(),
            wants_to_stop=self.wants_to_stop,
        )

    def or_nothing(self) -> ReplicationMemberStatus:
        """Return the status, or a placeholder if it cannot be built. Used in requests to peers."""
        try:
            return self.now()
        except (OSError, ValueError, KeyError, IndexError):  # A disk error or a malformed reply.
            return ReplicationMemberStatus(self.endpoint.member, Server.LOADING)

    def _in_memory(self) -> Data:
        """Return the last reported data of an unresponsive server, whose memory is ahead of its disk."""
        last = self._last_serving
        return Data(Kind.UNKNOWN) if last is None else self._live_data(last.view(self.endpoint))

    def _note_link(self, live: DatasetState) -> None:
        if live.is_primary:
            # A primary accepts writes, so its data may differ from what it loaded.
            self._upstream, self._synced, self._has_replicated, self._was_primary = None, None, True, True
            return
        if live.upstream != self._upstream:
            # A demoted primary lacks the writes that its successor has accepted.
            self._upstream, self._synced = live.upstream, False if self._was_primary else None
        if live.facts.get("master_sync_in_progress") == "1":
            self._synced = False
        elif live.link_up:
            self._synced, self._has_replicated, self._was_primary = True, True, False

    def _data_on_disk(self) -> Data:
        try:
            return self._from_disk()
        except (OSError, Unreadable):
            return Data()

    def _from_disk(self) -> Data:
        with self._lock:
            now = time.monotonic()
            if self._read is None or now - self._read[0] > DISK_S:
                self._read = (now, self._disk())
            return self._replica_offsets.placed(self._read[1])

    def _live(self, node: ServerView, *, candidate: bool) -> ReplicationMemberStatus:
        replica = node.role is Role.REPLICA
        return ReplicationMemberStatus(
            member=node.member,
            server=Server.UP,
            role=node.role,
            upstream=None if node.upstream is None else self._member_at(node.upstream.host),
            linked=node.linked,
            synced=self._synced if replica else None,
            data=self._live_data(node),
            second_id=node.history.second_id,
            second_end=node.history.second_end,
            established=node.established,
            run_id=node.run_id,
            uptime_s=node.uptime_s,
            candidate=candidate,
            primary=self._primary(),
            wants_to_stop=self.wants_to_stop,
        )

    def _live_data(self, node: ServerView) -> Data:
        history = node.history
        if node.role is Role.REPLICA and not node.was_linked and not self._has_replicated:
            # The server has neither synced nor been the primary since it started, so it has only the data it loaded.
            loaded = self.loaded
            if loaded.kind is Kind.SNAPSHOT and node.placed:
                return Data(loaded.kind, history.replication_id, history.offset, loaded.written_at)
            return loaded
        return Data(Kind.LIVE, history.replication_id, history.offset)
