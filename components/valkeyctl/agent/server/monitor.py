"""The poll loop of the local server. It keeps one connection open, so it notices the server's exit immediately."""

import os
import select
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from valkeyctl.agent.log import Log
from valkeyctl.agent.server.client import connect_authenticated, string_reply
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.command_counts import EXPIRY_SECTIONS, counts_expiry_as_change
from valkeyctl.dataplane.connection.wire import Command, MalformedReplyError, RawErrorReply, Reply, ServerConnection
from valkeyctl.dataplane.replication.model import GET_MIN_REPLICAS, OBSERVATION

IDLE_POLL_S = 1.0
"""Seconds between polls of a healthy server."""
REPLICATION_IDLE_POLL_S = 0.5
"""Seconds between polls outside cluster mode, where clients wait for the agent after a manual `FAILOVER`."""
FAST_POLL_S = 0.1
"""Seconds between polls or connection attempts while the server is starting or not ready."""
JOINING_POLL_S = 0.3
"""Seconds between polls while the server waits for `CLUSTER MEET` or a full sync. No failover waits for those."""
FAST_POLL_WINDOW_S = 30.0
"""Seconds after the last state change for which the fast poll interval applies."""
REPLY_TIMEOUT_S = 1.0
"""Seconds without a reply after which the server counts as unresponsive, until the reply arrives."""
LARGE_TABLE_BYTES = 64 << 10  # Bytes. Larger node tables are polled less often, to keep the cost constant.


@dataclass(frozen=True)
class PollQuery:
    """The commands of a poll, and the parser of their replies.

    Attributes:
        commands: The commands, sent as one pipeline.
        read: Adds the replies, none of which is an error, to a state. Raises MalformedReplyError.
        idle_interval_s: Seconds between polls of a healthy server.
    """

    commands: tuple[Command, ...]
    read: Callable[[ServerState, Sequence[Reply]], ServerState]
    idle_interval_s: float = IDLE_POLL_S

    def commands_after(self, state: ServerState) -> tuple[Command, ...]:
        """Return the commands of the next poll. Only a server that needs `EXPIRY_SECTIONS` pays for them."""
        if not counts_expiry_as_change(state.fields):
            return self.commands
        return tuple((*command, *EXPIRY_SECTIONS) if command[0] == "INFO" else command for command in self.commands)


def _read_cluster_replies(state: ServerState, replies: Sequence[Reply]) -> ServerState:
    nodes, cluster_info, info = (string_reply(reply) for reply in replies)
    return replace(state, nodes=nodes, cluster_info=cluster_info, info=info)


CLUSTER_POLL = PollQuery(tuple(parse.OBSERVATION), _read_cluster_replies)


def _read_replication_replies(state: ServerState, replies: Sequence[Reply]) -> ServerState:
    info, *settings = replies
    announces, min_replicas = (_setting(reply) for reply in settings)
    if not min_replicas.isdigit():
        raise MalformedReplyError(f"min-replicas-to-write is not a number: {min_replicas!r}")
    return replace(state, info=string_reply(info), announced_host=announces, min_replicas=int(min_replicas))


def _setting(reply: Reply) -> str:
    if not isinstance(reply, list) or len(reply) != 2:
        raise MalformedReplyError("expected one name and one value in the reply to CONFIG GET")
    return string_reply(reply[1]).decode(errors="replace")


REPLICATION_POLL = PollQuery((*OBSERVATION, GET_MIN_REPLICAS), _read_replication_replies, REPLICATION_IDLE_POLL_S)


def poll_interval_s(state: ServerState, query: PollQuery, *, unchanged_s: float) -> float:
    """Return the seconds until the next poll, `unchanged_s` seconds after the last change of the state. Pure."""
    if not state.not_ready_reason:
        return query.idle_interval_s * max(1.0, len(state.nodes) / LARGE_TABLE_BYTES)
    if unchanged_s >= FAST_POLL_WINDOW_S:
        return IDLE_POLL_S
    if state.awaits_cluster or state.in_full_sync:
        return JOINING_POLL_S
    return FAST_POLL_S


class ServerPoller:
    """The monitor of one server. `run` polls in its own thread, and any thread may read `state`.

    The polling thread calls the `listeners` with each new state before it publishes the state, so they must be fast.
    """

    def __init__(
        self,
        address: str,
        port: int,
        passwords: Callable[[], tuple[bytes, ...]],
        log: Log,
        query: PollQuery = CLUSTER_POLL,
    ) -> None:
        """Create the monitor. `passwords` returns the passwords to try, in order, on each new connection."""
        self._query = query
        self._address = (address, port)
        self._passwords = passwords
        self._log = log
        now = time.monotonic()
        self._state = ServerState(0, ServerPhase.DOWN, now, now)
        self._last_response = self._state
        self._changed = threading.Condition()
        self._stopped = False
        self._changed_at = now
        self._last_logged = ""
        self._wakeup_read, self._wakeup_write = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self.listeners: list[Callable[[ServerState], None]] = []

    @property
    def state(self) -> ServerState:
        """Return the latest state."""
        return self._state

    @property
    def last_response(self) -> ServerState:
        """Return the latest state or, while the server is unresponsive, the one before that began."""
        return self._last_response

    def wait(self, after: int, timeout_s: float) -> ServerState:
        """Return the latest state once its number exceeds `after`, `timeout_s` seconds pass, or the monitor stops."""
        with self._changed:
            self._changed.wait_for(lambda: self._stopped or self._state.number > after, timeout_s)
            return self._state

    def request_poll(self) -> None:
        """Request an immediate poll, without waiting for it."""
        with suppress(BlockingIOError):  # The pipe is full, so a poll is already pending.
            os.write(self._wakeup_write, b".")

    def refresh(self, timeout_s: float) -> ServerState:
        """Return the state from a poll that begins after this call, or the latest state after `timeout_s` seconds."""
        called_at = time.monotonic()
        self.request_poll()
        with self._changed:
            self._changed.wait_for(lambda: self._state.at >= called_at, timeout_s)
            return self._state

    def run(self, worker: Worker) -> None:
        """Poll until the agent stops. Call `request_poll` after the request to stop, to return without delay."""
        try:
            self._run(worker)
        finally:
            with self._changed:
                self._stopped = True
                self._changed.notify_all()

    def _run(self, worker: Worker) -> None:
        while worker.keep_running():
            link = self._connect()
            if link is None:
                self._wait_for_next_poll(None)
                continue
            try:
                while worker.keep_running():
                    self._poll(link, worker)
                    if self._wait_for_next_poll(link):
                        break
            except (OSError, MalformedReplyError) as error:
                self._handle_error(error)
            finally:
                link.close()

    def _connect(self) -> ServerConnection | None:
        """Return an authenticated connection, or record the failure and return None."""
        try:
            return connect_authenticated(*self._address, self._passwords(), REPLY_TIMEOUT_S)
        except PermissionError as error:
            self._publish_phase(ServerPhase.REJECTING, detail=str(error))
        except (OSError, MalformedReplyError) as error:
            self._handle_error(error)
        return None

    def _handle_error(self, error: Exception) -> None:
        if isinstance(error, TimeoutError):
            self._publish_phase(ServerPhase.UNRESPONSIVE, detail=f"no reply within {REPLY_TIMEOUT_S:g} s")
        elif isinstance(error, ConnectionRefusedError):
            self._publish_phase(ServerPhase.DOWN)
        # Any other error ends only the connection. Reconnecting shows whether the server has exited.

    def _poll(self, link: ServerConnection, worker: Worker) -> None:
        began_at = time.monotonic()
        link.send(*self._query.commands_after(self._last_response))
        # A late reply counts. A server that is merely slow would time out every new connection too, and lose its Lease.
        while not select.select([link], [], [], REPLY_TIMEOUT_S)[0]:
            self._handle_error(TimeoutError())
            if not worker.keep_running():
                return
        replies = link.receive(len(self._query.commands))
        errors = [reply for reply in replies if isinstance(reply, RawErrorReply)]
        if errors:
            phases = {"LOADING": ServerPhase.LOADING, "BUSY": ServerPhase.UNRESPONSIVE}
            self._publish_phase(phases.get(errors[0].code, ServerPhase.REJECTING), detail=errors[0].text)
            return
        state = self._query.read(replace(self._next_state(ServerPhase.SERVING), at=began_at), replies)
        if state.fields.get("loading", "0") != "0" or state.fields.get("async_loading", "0") != "0":
            self._publish_phase(ServerPhase.LOADING)
        else:
            self._publish(state)

    def _wait_for_next_poll(self, link: ServerConnection | None) -> bool:
        """Wait until the next poll is due or requested, and return whether the server closed the connection."""
        now = time.monotonic()
        pause_s = poll_interval_s(self._state, self._query, unchanged_s=now - self._changed_at)
        readable = select.select([self._wakeup_read, *([link] if link else [])], [], [], pause_s)[0]
        if self._wakeup_read in readable:
            os.read(self._wakeup_read, 4096)
            if not self._state.serving:
                self._changed_at = now
        return link in readable

    def _publish_phase(self, phase: ServerPhase, *, detail: str = "") -> None:
        self._publish(replace(self._next_state(phase), detail=detail))

    def _next_state(self, phase: ServerPhase) -> ServerState:
        now = time.monotonic()
        last = self._state
        return ServerState(last.number + 1, phase, now, last.since if phase is last.phase else now)

    def _publish(self, state: ServerState) -> None:
        description = _description(state)
        if description != self._last_logged:
            self._last_logged = description
            self._changed_at = state.at
            self._log.info("monitor", description)
        for listener in self.listeners:
            listener(state)
        with self._changed:
            self._state = state
            if state.phase is not ServerPhase.UNRESPONSIVE:
                self._last_response = state
            self._changed.notify_all()


def _description(state: ServerState) -> str:
    """Describe the state for the log. The text changes only when the phase, role or readiness does."""
    if not state.serving:
        return state.not_ready_reason
    role = "a replica" if state.is_replica else "a primary"
    if state.not_ready_reason:
        return f"the server is {role} and not ready: it {state.not_ready_reason}"
    return f"the server is {role}, ready"
