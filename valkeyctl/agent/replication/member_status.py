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
from valkeyctl.agent.failover.candidates import ReplicaOffsets
from valkeyctl.agent.member_status import Data, Fields, Kind, Server, member_of_text, member_or_none
from valkeyctl.agent.member_status import text_of as text_field
from valkeyctl.agent.monitor import Phase, PollQuery, ServerState, Watch, text_of
from valkeyctl.dataplane.model import Address, Endpoint, Member
from valkeyctl.dataplane.replication import parse
from valkeyctl.dataplane.replication.model import History, ServerView
from valkeyctl.dataplane.sentinel.model import DEFAULT_PRIORITY
from valkeyctl.dataplane.view import Role

# ----------------------------------------------------------------------------------------------------------------------
# What a server that is no cluster's node told last, and what it is asked.

AT_REST_S = 0.5
"""Between two looks at a server that serves: half of what clients may have to wait after a planned switch."""


@dataclass(frozen=True)
class DatasetState(ServerState):
    """One look at a server that answered everything.

    `announces` is the name that it tells others ("" for none), `least_replicas` how many replicas a primary has to be
    in touch with to take writes.
    """

    announces: str = ""
    least_replicas: int = 0

    @cached_property
    def upstream(self) -> Address | None:
        """Whom a replica is told to follow; None for a primary."""
        host, port = self.facts.get("master_host", ""), self.facts.get("master_port", "")
        return Address(host, int(port)) if self.is_replica and host and port.isdigit() else None

    @property
    def is_primary(self) -> bool:
        """Whether it calls itself the primary."""
        return self.facts.get("role") == "master"

    @cached_property
    def holds_keys(self) -> bool:
        """Whether there is a key in any of its databases."""
        return any(parse.is_database(name) for name in self.facts)

    @property
    def linked(self) -> bool:
        """Whether it is a replica whose link is up, and that isn't copying everything."""
        return self.link_up and self.facts.get("master_sync_in_progress") == "0"

    @property
    def priority(self) -> int:
        """A replica's place among those that Sentinels may promote, the smallest first; 0: they mustn't."""
        return int(self.facts.get("slave_priority") or DEFAULT_PRIORITY)

    @property
    def is_candidate(self) -> bool:
        """Whether it is a replica that Sentinels may promote: none does so from its start on (`sentinel_rules`)."""
        return self.is_replica and self.priority != 0

    @property
    def not_ready(self) -> str:  # type: ignore[override] - computed anew: it is asked once a look
        """Why it doesn't serve as a member should; "" when it does: a primary, or a replica that is in sync."""
        if self.is_primary or self.linked:
            return ""
        return "is a replica that is not yet in sync" if self.link_up else "is a replica without its primary"

    def view(self, endpoint: Endpoint) -> ServerView:
        """The same as the data plane's record. Raises ValueError, KeyError or IndexError for nonsense."""
        return parse.server_view(endpoint, self.info, [b"replica-announce-ip", self.announces.encode()])


def _read(state: ServerState, replies: Sequence[Reply]) -> ServerState:
    info, *settings = replies
    announces, least = (_setting(one) for one in settings)
    if not least.isdigit():
        raise MalformedReply(f"{least!r} replicas to write")
    return DatasetState(
        state.number,
        state.phase,
        state.at,
        state.since,
        info=text_of(info),
        announces=announces,
        least_replicas=int(least),
    )


def _setting(reply: Reply) -> str:
    if not isinstance(reply, list) or len(reply) != 2:
        raise MalformedReply("a setting with another number of values than one")
    return text_of(reply[1]).decode(errors="replace")


DATASET_LOOK = PollQuery((*parse.OBSERVATION, parse.LEAST_REPLICAS), _read, AT_REST_S)


def of_dataset(state: ServerState) -> DatasetState | None:
    """The state of a server that serves; None where it doesn't."""
    return state if isinstance(state, DatasetState) else None


# ----------------------------------------------------------------------------------------------------------------------
# What one member of a dataset tells the others of itself, also while its server doesn't run; and how that travels.

NO_DATA = Data()


@dataclass(frozen=True)
class ReplicationMemberStatus:
    """What one member tells of itself.

    `server`, `held`, `data` and `synced` as for a cluster's member (`agent.member_status.MemberStatus`). `role` is that
    of the running server, and a replica's where none runs: what a server was before it ended gives it no right to be
    the primary.

    `upstream` is whom a replica is told to follow, None where that is nobody of the instance; `linked` that its link
    stands and nothing is being copied. `second_id` and `second_end` complete the place of a live server in the streams
    (`History`). `established` is of a primary that somebody has followed since it started. `run_id` is new at each
    start of a server, `uptime_s` ago.

    `candidate`: it is a replica that Sentinels may promote.

    `primary` is who the primary is as far as this agent knows by those who decide it; None where it doesn't know.
    `wants_to_stop`: its server is about to be stopped, so that it must not be chosen for anything.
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
        """Whether a server process runs, loading or serving."""
        return self.server is not Server.DOWN

    @property
    def is_primary(self) -> bool:
        """Whether a running server calls itself the primary."""
        return self.server is Server.UP and self.role is Role.PRIMARY

    @property
    def history(self) -> History:
        """Its place in the streams of writes; offset 0 where it has none, or it isn't known (a log doesn't tell)."""
        return History(self.data.replication_id, self.data.offset or 0, self.second_id, self.second_end)

    def encode(self) -> bytes:
        """The tale as JSON; the same bytes for equal tales."""
        told: dict[str, object] = {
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
        return json.dumps(told, sort_keys=True, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, text: bytes) -> ReplicationMemberStatus:
        """Read a tale; keys that this version doesn't know are passed over, and missing ones have their defaults.

        Raises ValueError for anything that isn't a tale.
        """
        told = Fields(json.loads(text))
        data = told.inner("data")
        return cls(
            member=member_of_text(told.get("member", "")),
            server=Server(told.get("server", Server.DOWN.value)),
            held=told.get("held", False),
            role=Role(told.get("role", Role.REPLICA.value)),
            upstream=member_or_none(told.get("upstream", "")),
            linked=told.get("linked", False),
            synced=told.optional("synced", bool),
            data=Data(
                kind=Kind(data.get("kind", Kind.NOTHING.value)),
                replication_id=data.get("replication_id", ""),
                offset=data.optional("offset", int),
                written_at=data.optional("written_at", float),
            ),
            second_id=told.get("second_id", ""),
            second_end=told.get("second_end", 0),
            established=told.get("established", False),
            run_id=told.get("run_id", ""),
            uptime_s=told.get("uptime_s", 0),
            candidate=told.get("candidate", False),
            primary=member_or_none(told.get("primary", "")),
            wants_to_stop=told.get("wants_to_stop", False),
        )


# ----------------------------------------------------------------------------------------------------------------------
# What this member of a dataset tells the others: from its live server, else from what a stopped one left.

FROZEN_S = 2.0
"""A server that is silent for so long takes part in nothing until it comes back."""
DISK_S = 0.5
"""How long what was read from the disk counts as new."""


class ReplicationStatusReporter:
    """Makes this member's tale; from any thread."""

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
        """`disk` reads what a stopped server left; `held` tells whether no server runs, and none may start yet.

        `primary` is who the primary is as far as this agent knows, `member_at` whose host name or address something is.
        """
        place = environment
        self.endpoint = Endpoint(place.member, place.pod, place.host, place.address, place.client_port)
        self.wants_to_stop = False
        self._watch = watch
        self._disk = disk
        self._held = held
        self._primary = primary
        self._member_at = member_at
        self._lock = threading.Lock()
        self._read: tuple[float, Data] | None = None
        self._answered: DatasetState | None = None
        self._written = ReplicaOffsets()
        self._loaded: Data | None = None
        self._upstream: Address | None = None
        self._synced: bool | None = None
        self._followed = self._led = False

    def note(self, state: ServerState) -> None:
        """Remember of a look what the tale needs later; to be called with every one."""
        live = of_dataset(state)
        if live is not None or state.phase in (Phase.DOWN, Phase.LOADING):
            self._answered = live
        if live is not None:
            self._written.note(live)
        if state.phase is Phase.DOWN:
            self._loaded, self._followed, self._led = None, False, False
            return
        if self._loaded is None:
            # What the server that is now seen for the first time has loaded, or is loading.
            self._loaded = self._what_it_loads()
            # The one that was about to stop has stopped.
            self.wants_to_stop = False
        if state.phase is Phase.LOADING and self._followed:
            self._synced = False
        elif live is not None:
            self._note_link(live)

    @property
    def loaded(self) -> Data:
        """What the own server has loaded; nothing where it has followed somebody since, or led."""
        return Data() if self._loaded is None or self._followed else self._loaded

    def fresh(self, timeout_s: float = 0.2) -> ReplicationMemberStatus:
        """The tale after a new look at the server, or after the last one if that takes too long. Raises as `now`."""
        self._watch.look_again(timeout_s)
        return self.now()

    def now(self) -> ReplicationMemberStatus:
        """The tale after the last look. Raises OSError or `disk.Unreadable` when there is nothing to go by."""
        state = self._watch.state
        live = of_dataset(state)
        if live is not None:
            return self._live(live.view(self.endpoint), candidate=live.is_candidate)
        silent = state.phase is Phase.SILENT and time.monotonic() - state.since > FROZEN_S
        held = state.phase is Phase.DOWN and self._held()
        # An agent that has just come back hasn't looked yet, and a server runs that it had permitted, or is about to.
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
        """The tale, or one that tells nothing but who this is: for asking others."""
        try:
            return self.now()
        except (OSError, ValueError, KeyError, IndexError):  # a disk that fails, an answer that isn't understood
            return ReplicationMemberStatus(self.endpoint.member, Server.LOADING)

    def _in_memory(self) -> Data:
        """What a server that runs and doesn't answer has: more than its disk, and at least what it last told."""
        last = self._answered
        return Data(Kind.UNKNOWN) if last is None else self._live_data(last.view(self.endpoint))

    def _note_link(self, live: DatasetState) -> None:
        if live.is_primary:
            # What it has isn't what it loaded any more.
            self._upstream, self._synced, self._followed, self._led = None, None, True, True
            return
        if live.upstream != self._upstream:
            # Who was the primary itself until now lacks what its successor has taken.
            self._upstream, self._synced = live.upstream, False if self._led else None
        if live.facts.get("master_sync_in_progress") == "1":
            self._synced = False
        elif live.link_up:
            self._synced, self._followed, self._led = True, True, False

    def _what_it_loads(self) -> Data:
        try:
            return self._from_disk()
        except (OSError, Unreadable):
            return Data()

    def _from_disk(self) -> Data:
        with self._lock:
            now = time.monotonic()
            if self._read is None or now - self._read[0] > DISK_S:
                self._read = (now, self._disk())
            return self._written.placed(self._read[1])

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
        if node.role is Role.REPLICA and not node.was_linked and not self._followed:
            # It has followed nobody since it started, nor led: what it has is what it loaded.
            loaded = self.loaded
            if loaded.kind is Kind.SNAPSHOT and node.placed:
                return Data(loaded.kind, history.replication_id, history.offset, loaded.written_at)
            return loaded
        return Data(Kind.LIVE, history.replication_id, history.offset)
