"""Polling of the local Valkey server, and the record of its last known state."""

from __future__ import annotations

import os
import select
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cached_property

from valkeyctl.agent.client import Command, ErrorReply, Link, MalformedReply, Reply, connected
from valkeyctl.agent.env import Log
from valkeyctl.dataplane.cluster import parse

# ----------------------------------------------------------------------------------------------------------------------
# What the own server told last: one frozen record a look.

FAILOVER_S = 60
"""How long a failover may take, also where the first try is in vain."""


class Phase(StrEnum):
    """How the server is, seen over a connection to it."""

    DOWN = "down"  # nobody listens: there is no process, or not yet
    SILENT = "silent"  # it listens and doesn't answer: frozen, or busy for long
    REFUSING = "refusing"  # it answers, but not to our password
    LOADING = "loading"  # it reads its dataset, from disk or from its primary
    SERVING = "serving"  # it answers everything


@dataclass(frozen=True)
class ServerState:
    """One look at the own server.

    `number` grows with every look, `at` and `since` are times of the monotonic clock: when this look began, and since
    when the phase holds. The answers are those to CLUSTER NODES, CLUSTER INFO and INFO
    (`dataplane.cluster.parse.OBSERVATION`), in the wire's words; they are empty unless the phase is SERVING. `detail`
    says in a person's words why it isn't.
    """

    number: int
    phase: Phase
    at: float
    since: float
    nodes: bytes = b""
    cluster_info: bytes = b""
    info: bytes = b""
    detail: str = ""

    @property
    def serving(self) -> bool:
        """Whether it answered everything."""
        return self.phase is Phase.SERVING

    @cached_property
    def facts(self) -> Mapping[str, str]:
        """The fields of INFO and CLUSTER INFO by their names on the wire; empty unless it is serving."""
        told = b"\n".join((self.info, self.cluster_info)).decode(errors="replace")
        pairs = (line.partition(":") for line in told.split("\n"))
        return {name: value.strip() for name, colon, value in pairs if colon}

    @property
    def is_replica(self) -> bool:
        """Whether it calls itself a replica."""
        return self.facts.get("role") == "slave"

    @cached_property
    def primary_id(self) -> str:
        """The node id of the primary that it follows; "" for a primary."""
        for line in self.nodes.decode(errors="replace").splitlines():
            words = line.split(" ", 4)
            if len(words) == 5 and "myself" in words[2]:
                return words[3].strip("-")
        return ""

    @property
    def link_up(self) -> bool:
        """Whether it is a replica whose link to its primary is up."""
        return self.is_replica and self.facts.get("master_link_status") == "up"

    @property
    def may_be_promoted(self) -> bool:
        """Whether it is a replica that lost its primary a moment ago, and copies nobody: maybe it is the last copy."""
        # -1: never in sync since this server started; the field is there only while the link is down.
        lost_s = int(self.facts.get("master_link_down_since_seconds", "-1"))
        return 0 <= lost_s < FAILOVER_S and self.facts.get("master_sync_in_progress") == "0"

    @cached_property
    def misses_primary(self) -> bool:
        """Whether it is a replica that doesn't hear its primary.

        Where a machine is lost with its primary, the link counts as up for a minute; the node table tells it before.
        """
        if not self.is_replica or not self.link_up:
            return self.is_replica
        lines = (line.split(" ", 3) for line in self.nodes.decode(errors="replace").splitlines())
        flags = next((words[2] for words in lines if words[0] == self.primary_id and len(words) == 4), "")
        return not {"fail?", "fail", "noaddr"}.isdisjoint(flags.split(","))

    @cached_property
    def not_ready(self) -> str:
        """Why it doesn't serve as a member should; "" when it does.

        That is a primary that serves in a cluster in which slots are served, and a replica whose link is up and which
        is in sync: so a disruption budget counts a shard's copies, not its processes. Its probe also calls a replica
        ready that `may_be_promoted`.
        """
        if not self.serving:
            return f"the server is {self.phase}{f': {self.detail}' if self.detail else ''}"
        if self.is_replica:
            if not self.link_up:
                return "is a replica without its primary"
            if self.facts.get("master_sync_in_progress") != "0":
                return "is a replica that is not yet in sync"
        if self.facts.get("cluster_size", "0") == "0":
            return "knows no cluster in which slots are served"
        return ""


def is_without_its_shard(nodes: bytes, pod: str) -> bool:
    """Whether a server is still to be made a replica: a primary without slots beside one of its shard that has them.

    `nodes`: its answer to CLUSTER NODES, "" where it is no part of a cluster. `pod`: its Pod's name.
    """
    lines = [line.split(" ", 8) for line in nodes.decode(errors="replace").splitlines()]
    own = next((words for words in lines if len(words) > 7 and "myself" in words[2]), None)
    if own is None or "master" not in own[2] or len(own) > 8:
        return False
    shard = f"{pod.rpartition('-')[0]}-"
    owners = (words for words in lines if len(words) > 8 and "master" in words[2])
    return any(words[1].partition(",")[2].startswith(shard) for words in owners)


def is_numbered(name: str, what: str) -> bool:
    """Whether a field of INFO is one of several of a kind: `db0` of `db`, `slave1` of `slave`."""
    return name.startswith(what) and name.removeprefix(what).isdigit()


# ----------------------------------------------------------------------------------------------------------------------
# The own server, watched over one connection: its end is noticed at once, its state is looked at every second.

AT_REST_S = 1.0
"""Between two looks at a server that serves as it should."""
IN_MOTION_S = 0.1
"""Between two looks at one that comes up, or isn't in sync; also between two tries to connect."""
MOTION_S = 30.0
"""How long that goes on after the last change; then nobody expects one within a second."""
ANSWER_S = 1.0
"""How long an answer may take before the server counts as silent."""
LARGE_TABLE = 64 << 10  # bytes; longer node tables are looked at more rarely, so that looking costs the same


@dataclass(frozen=True)
class PollQuery:
    """What a server is asked at each look, and what its answers, of which none is a refusal, make of the state.

    `read` raises MalformedReply for what it doesn't understand. `at_rest_s` is between two looks at one that serves.
    """

    questions: tuple[Command, ...]
    read: Callable[[ServerState, Sequence[Reply]], ServerState]
    at_rest_s: float = AT_REST_S


def _of_a_cluster(state: ServerState, replies: Sequence[Reply]) -> ServerState:
    nodes, cluster_info, info = (text_of(reply) for reply in replies)
    return replace(state, nodes=nodes, cluster_info=cluster_info, info=info)


CLUSTER_LOOK = PollQuery(tuple(parse.OBSERVATION), _of_a_cluster)


class Watch:
    """Looks at one server from one thread of its own (`run`); whoever wants to know reads `state` from any.

    `listeners` are called with every look, before anybody else sees it, by the watching thread; they must be quick.
    """

    def __init__(
        self,
        address: str,
        port: int,
        passwords: Callable[[], tuple[bytes, ...]],
        log: Log,
        look: PollQuery = CLUSTER_LOOK,
    ) -> None:
        """`passwords` are those that the server may take, tried in order on each connection."""
        self._what = look
        self._where = (address, port)
        self._passwords = passwords
        self._log = log
        now = time.monotonic()
        self._state = ServerState(0, Phase.DOWN, now, now)
        self._changed = threading.Condition()
        self._over = False
        self._moved_at = now
        self._told = ""
        self._bell, self._ring = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self.listeners: list[Callable[[ServerState], None]] = []

    @property
    def state(self) -> ServerState:
        """The last look."""
        return self._state

    def wait(self, after: int, timeout_s: float) -> ServerState:
        """The last look as soon as its number is above `after`, or what it is when the time or the watch is over."""
        with self._changed:
            self._changed.wait_for(lambda: self._over or self._state.number > after, timeout_s)
            return self._state

    def poke(self) -> None:
        """Have the server looked at now."""
        with suppress(BlockingIOError):  # it is about to look anyway
            os.write(self._ring, b".")

    def look_again(self, timeout_s: float) -> ServerState:
        """A look that begins after this call, or the last one when the time is over."""
        called_at = time.monotonic()
        self.poke()
        with self._changed:
            self._changed.wait_for(lambda: self._state.at >= called_at, timeout_s)
            return self._state

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Watch until `stopping` is set; `poke` has it noticed at once."""
        try:
            self._run(stopping, beat)
        finally:
            with self._changed:
                self._over = True
                self._changed.notify_all()

    def _run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        while not stopping.is_set():
            beat()
            link = self._connect()
            if link is None:
                self._rest(None)
                continue
            try:
                while not stopping.is_set():
                    beat()
                    self._look(link)
                    if self._rest(link):
                        break
            except (OSError, MalformedReply) as error:
                self._broken(error)
            finally:
                link.close()

    def _connect(self) -> Link | None:
        """A connection that is signed in; None, with the state told, when there is none."""
        try:
            return connected(*self._where, self._passwords(), ANSWER_S)
        except PermissionError as error:
            self._tell(Phase.REFUSING, detail=str(error))
        except (OSError, MalformedReply) as error:
            self._broken(error)
        return None

    def _broken(self, error: Exception) -> None:
        if isinstance(error, TimeoutError):
            self._tell(Phase.SILENT, detail="no answer")
        elif isinstance(error, ConnectionRefusedError):
            self._tell(Phase.DOWN)
        # Anything else is the end of a connection, which is not yet the end of a server: connecting anew will tell.

    def _look(self, link: Link) -> None:
        began_at = time.monotonic()
        replies = link.ask(*self._what.questions)
        errors = [reply for reply in replies if isinstance(reply, ErrorReply)]
        if errors:
            code = errors[0].code
            phase = Phase.LOADING if code == "LOADING" else Phase.SILENT if code == "BUSY" else Phase.REFUSING
            self._tell(phase, detail=errors[0].text)
            return
        told = self._what.read(replace(self._next(Phase.SERVING), at=began_at), replies)
        if told.facts.get("loading", "0") != "0" or told.facts.get("async_loading", "0") != "0":
            self._tell(Phase.LOADING)
        else:
            self._publish(told)

    def _rest(self, link: Link | None) -> bool:
        """Wait until the next look is due, or somebody asks for it; whether the server has hung up meanwhile."""
        now = time.monotonic()
        moving = now - self._moved_at < MOTION_S
        if self._state.serving and not self._state.not_ready:
            pause_s = self._what.at_rest_s * max(1.0, len(self._state.nodes) / LARGE_TABLE)
        else:
            pause_s = IN_MOTION_S if moving else AT_REST_S
        waited = select.select([self._bell, *([link] if link else [])], [], [], pause_s)[0]
        if self._bell in waited:
            os.read(self._bell, 4096)
            if not self._state.serving:
                self._moved_at = now
        return link in waited

    def _tell(self, phase: Phase, *, detail: str = "") -> None:
        self._publish(replace(self._next(phase), detail=detail))

    def _next(self, phase: Phase) -> ServerState:
        now, last = time.monotonic(), self._state
        return ServerState(last.number + 1, phase, now, last.since if phase is last.phase else now)

    def _publish(self, state: ServerState) -> None:
        told = _description(state)
        if told != self._told:
            self._told, self._moved_at = told, state.at
            self._log.info("watch", told)
        for listener in self.listeners:
            listener(state)
        with self._changed:
            self._state = state
            self._changed.notify_all()


def text_of(reply: Reply) -> bytes:
    """A reply that has to be a text. Raises MalformedReply."""
    if not isinstance(reply, bytes):
        raise MalformedReply("a reply of another kind than was asked for")
    return reply


def _description(state: ServerState) -> str:
    """How the server is, in words; equal as long as nothing has changed that a person cares for."""
    if not state.serving:
        return f"the server is {state.phase}{f': {state.detail}' if state.detail else ''}"
    role = "a replica" if state.is_replica else "a primary"
    return f"the server is {role}, {state.not_ready or 'ready'}"
