"""The local member: its server's monitor and files, the connections that the agent's parts use, and its Events."""

import math
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from valkeyctl.agent.env import Environment
from valkeyctl.agent.files import replace_file
from valkeyctl.agent.ipc import START_DIR, IpcChannel, KillSwitch
from valkeyctl.agent.log import Log
from valkeyctl.agent.server import client
from valkeyctl.agent.server.client import BorrowedConnection
from valkeyctl.agent.server.files import ServerFiles
from valkeyctl.agent.server.monitor import PollQuery, ServerPoller
from valkeyctl.agent.server.tls import tls_handshake
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.connection.wire import MalformedReplyError, ServerConnection
from valkeyctl.dataplane.info import disk_problem
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.events import WARNING, record_event
from valkeyctl.kube.api.objects import path_of

SERVER_TIMEOUT_S = 2.0


BORROW_TIMEOUT_S = 0.5
"""Seconds to wait while another thread uses the reserved connection."""
POLL_WAIT_S = 5.0
"""Seconds to wait for the next poll. It exceeds the poll interval, so that each poll wakes the thread only once."""

EVENT_INTERVAL_S = 60.0
"""Seconds before the same Event is recorded again, in case its cause keeps repeating."""


class ReservedConnection:
    """The source of connections to the local server, which keeps one open in reserve. Thread-safe.

    Valkey exempts no user or socket from `maxclients`. Without a connection that is already open, the agent could
    neither raise the limit nor change the server's role.
    """

    def __init__(self, monitor: ServerPoller, connect: Callable[[], ServerConnection]) -> None:
        """Store the dependencies. `connect` opens an authenticated connection, as `client.connect_authenticated`."""
        self._monitor = monitor
        self._connect = connect
        self._lock = threading.Lock()
        self._link: ServerConnection | None = None

    def connect(self) -> ServerConnection:
        """Return a new connection, or the reserved one if the server rejects that. The caller must close it soon.

        Raises OSError or MalformedReplyError.
        """
        try:
            return self._connect()
        # A full server writes an error and closes the connection, so the reset may arrive first.
        except PermissionError, ConnectionResetError:
            if not self._lock.acquire(timeout=BORROW_TIMEOUT_S):
                raise
            if self._link is None or self._link.is_closed():
                self._lock.release()
                raise
            return BorrowedConnection(self._link, self._lock.release)

    def run(self, worker: Worker) -> None:
        """Call `refresh` after each poll of a serving server, until the agent stops."""
        state = self._monitor.state
        while worker.keep_running():
            state = self._monitor.wait(after=state.number, timeout_s=POLL_WAIT_S)
            if state.serving:
                self.refresh()

    def refresh(self) -> None:
        """Open the reserved connection, or send `PING` so that the server's `timeout` does not close it."""
        with self._lock, suppress(OSError, MalformedReplyError):
            if self._link is not None and not self._link.is_closed():
                self._link.execute(("PING",))
                return
            if self._link is not None:
                self._link.close()
            self._link = self._connect()


GUARANTEE_FILE = "failsafe-granted"
"""The file that preserves the time of the last failsafe guarantee across agent restarts."""
GUARANTEE_S = 1.0
"""Seconds for which a guarantee blocks a start. It must exceed the time that a replica has to act on it."""


class Failsafe:
    """Mutual exclusion between a start of the local server and a takeover by a replica. Thread-safe.

    A replica may take over on the strength of that guarantee even if this agent crashes. So the guarantee is written to
    the shared volume before it is sent, and a restarted agent honors it.

    No start is permitted while a peer may still act on a status with `held` set.
    """

    def __init__(self, file: Path, *, permitted: bool, now: Callable[[], float] = time.monotonic) -> None:
        """Restore the time of the last guarantee.

        Args:
            file: Where that time is stored, on a volume that outlives the agent's process.
            permitted: Whether a previous agent process had permitted a start.
            now: A clock in seconds that all processes of the machine share. It resets on reboot.
        """
        self._file = file
        self._now = now
        self._lock = threading.Lock()
        self._permitted = permitted
        self._starting = False
        self._granted_at = self._read_granted_at()

    @property
    def held(self) -> bool:
        """Return whether no start is permitted or about to be permitted."""
        return not self._permitted and not self._starting

    def guarantee(self) -> bool:
        """Guarantee that no server starts for `GUARANTEE_S`. Return False if a start is already permitted or intended.

        Raises OSError if the guarantee cannot be stored, in which case none is given.
        """
        with self._lock:
            if not self.held:
                return False
            now = self._now()
            replace_file(self._file, f"{now!r}\n".encode())
            self._granted_at = now
            return True

    def intend(self, *, start: bool) -> bool:
        """Record whether the gate intends to start the server, and return whether it may do so now.

        While a start is intended, no new guarantee is given. The result is False until earlier ones have expired.
        """
        with self._lock:
            self._starting = start
            return start and self._now() - self._granted_at > GUARANTEE_S

    def permit(self) -> None:
        """Record that a start is permitted. Call it only after `intend` returned True."""
        with self._lock:
            self._permitted = True
            self._starting = False

    def revoke(self) -> None:
        """Revoke the permission, because the server exited or a new start was requested. Idempotent."""
        with self._lock:
            self._permitted = False

    def _read_granted_at(self) -> float:
        now = self._now()
        try:
            granted_at = float(self._file.read_text())
        except FileNotFoundError:
            return float("-inf")
        except OSError, ValueError:
            return now
        # A future time was written before a reboot. Its age is unknown, so treat it as new.
        return granted_at if granted_at <= now else now


@dataclass
class StreamCredit:
    """The bytes that the relay may still read from the instance's source. The memory guard sets it with each check."""

    remaining: float = math.inf


class LocalMember:
    """The Pod in which the agent runs: its identity and log, its server, and its access to the API server."""

    def __init__(self, environment: Environment, log: Log, query: PollQuery) -> None:
        """Create the monitor, which polls the local server with `query`, without starting it. Raises OSError."""
        self.environment = environment
        self.log = log
        self.files = ServerFiles(environment)
        self.monitor = ServerPoller(*environment.local_server, self.files.passwords, log, query)
        self.reserve = ReservedConnection(self.monitor, self.open)
        self.start_channel = IpcChannel(environment.run / START_DIR)
        self.kill_switch = KillSwitch(environment.run)
        self.stream_credit = StreamCredit()
        self.in_prestop = threading.Event()
        """Set while the preStop hook runs."""
        self.pod_deleted = threading.Event()
        """Set once the Pod object is gone. While the agent runs, that takes a force-deletion."""
        # After an agent restart, a previously permitted server may be running or about to start.
        self.failsafe = Failsafe(environment.run / GUARANTEE_FILE, permitted=bool(self.start_channel.answered_token()))

    def password(self) -> bytes:
        """Return the password with which to authenticate to the servers as `_operator`."""
        return self.files.passwords()[0]

    def connect(self) -> client.ServerConnection:
        """Return an authenticated connection to the local server, even at `maxclients`. Raises OSError."""
        return self.reserve.connect()

    def open(self) -> client.ServerConnection:
        """Return a new authenticated connection to the local server, which the caller may keep. Raises OSError."""
        return client.connect_authenticated(*self.environment.local_server, self.files.passwords(), SERVER_TIMEOUT_S)

    def connect_to(self, address: str, port: int) -> client.ServerConnection:
        """Return an authenticated connection to another server of the instance. Raises OSError."""
        passwords = self.files.passwords()
        return client.connect_authenticated(
            address, port, passwords, SERVER_TIMEOUT_S, tls=tls_handshake(self.environment)
        )

    def disk_error(self, state: ServerInfo) -> str:
        """Return the disk error for which a server of this instance refuses writes in `state`, or ""."""
        # The RDB settings are in a file, so read them only if INFO reports an error.
        return disk_problem(state.fields) and disk_problem(
            state.fields, include_rdb=self.files.stops_writes_on_save_error()
        )

    def api(self) -> Api:
        """Return the Kubernetes API client, which is created on first use. Raises KubeError."""
        return self._api

    def with_own_api(self) -> LocalMember:
        """Return this member with a separate API client, whose failures cannot make a Lease renewal fail fast."""
        member = copy(self)
        vars(member).pop("_api", None)
        return member

    @cached_property
    def _api(self) -> Api:
        # The agent's loops have deadlines, such as those of fencing, and repeat a failed request themselves.
        return connect(None, None).without_throttle_wait()


class PodEvents:
    """The recorder of one part's Warning Events on the agent's own Pod. It logs a failure instead of raising."""

    def __init__(self, local: LocalMember, source: str) -> None:
        """Create the recorder. `source` labels log lines."""
        self._local = local
        self._environment = local.environment
        self._source = source
        self._recent: dict[str, float] = {}  # The time of each Event, by message.

    def warn(self, reason: str, line: str) -> None:
        """Log a warning, and record it as an Event unless the same one is less than `EVENT_INTERVAL_S` old.

        Does not wait for the API server, so that an outage of it cannot hold up the caller's repair.
        """
        self._local.log.warning(self._source, line)
        now = time.monotonic()
        recent = {text: at for text, at in self._recent.items() if now - at < EVENT_INTERVAL_S}
        self._recent = {line: now, **recent}
        if line not in recent:
            message = f"{self._environment.member}: {line}"
            threading.Thread(target=self.record, args=(reason, message), name="event", daemon=True).start()

    def record(self, reason: str, message: str) -> None:
        """Record an Event, and wait for the API server."""
        path = path_of("v1", "pods", self._environment.namespace, self._environment.pod)
        try:
            api = self._local.api()
            pod = {"apiVersion": "v1", "kind": "Pod", **api.get(path)}
            record_event(api, pod, kind=WARNING, reason=reason, message=message, create_only=True)
        except KubeError as error:
            self._local.log.warning(self._source, f"cannot record the Event: {error.problem}")
