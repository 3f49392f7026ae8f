"""Shutdown signals, supervised threads, and the context that the agent's parts share."""

from __future__ import annotations

import os
import select
import signal
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Protocol

from valkeyctl.agent.client import ServerConnection
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.monitor import ServerState
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.kube.records.desired_state import KEY, DesiredState, parse_desired_state

# ----------------------------------------------------------------------------------------------------------------------
# Shutdown signals.
#
# The kernel delivers a signal to any thread, but Python runs handlers only in the main thread, which would not wake up
# while blocked on a lock. So the main thread waits on the wakeup pipe, which Python writes from whichever thread was
# interrupted. It must not wait on the `stopping` event either: the handler sets that event, and could deadlock on the
# event's lock.


class ShutdownSignal:
    """A handler that sets `stopping` on SIGTERM and SIGINT. Create it once, in the main thread."""

    def __init__(self, stopping: threading.Event) -> None:
        self._stopping = stopping
        self._wakeup_fd, write_fd = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(write_fd, warn_on_full_buffer=False)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda _number, _frame: stopping.set())

    def wait(self, timeout_s: float) -> bool:
        """Wait up to `timeout_s` seconds for a signal, and return whether the agent should exit."""
        if not self._stopping.is_set() and select.select([self._wakeup_fd], [], [], timeout_s)[0]:
            os.read(self._wakeup_fd, 4096)
        return self._stopping.is_set()


# ----------------------------------------------------------------------------------------------------------------------
# Thread supervision. A failed thread ends the process, and a hung thread fails the liveness probe.

Beat = Callable[[], None]
Loop = Callable[[threading.Event, Beat], None]
"""A thread's body: runs until the event is set, and calls the second argument as its heartbeat."""


class Threads:
    """The agent's threads, with the time of each one's last heartbeat."""

    def __init__(self, log: Log) -> None:
        self.stopping = threading.Event()
        self.failed = False
        self._log = log
        self._threads: dict[str, threading.Thread] = {}
        self._heartbeat_timeouts: dict[str, float] = {}
        self._beats: dict[str, float] = {}

    def start(self, name: str, heartbeat_timeout_s: float, run: Callable[[Beat], None]) -> None:
        """Run `run(beat)` in a new thread, which must call `beat` at least every `heartbeat_timeout_s` seconds."""
        self._heartbeat_timeouts[name] = heartbeat_timeout_s
        self.beat(name)
        thread = threading.Thread(target=self._run, args=(name, run), name=name, daemon=True)
        self._threads[name] = thread
        thread.start()

    def start_loop(self, name: str, heartbeat_timeout_s: float, loop: Loop) -> None:
        """Run `loop(stopping, beat)` in a new thread. See `start`."""
        self.start(name, heartbeat_timeout_s, lambda beat: loop(self.stopping, beat))

    def beat(self, name: str) -> None:
        """Record a heartbeat of the named thread."""
        self._beats[name] = time.monotonic()

    def alive(self) -> tuple[bool, str]:
        """Return whether all heartbeats are on time, and a message that names the late threads."""
        now = time.monotonic()
        late = [name for name, timeout_s in self._heartbeat_timeouts.items() if now - self._beats[name] > timeout_s]
        return not late, f"no heartbeat from: {', '.join(late)}" if late else "all threads are running"

    def join(self, name: str, timeout_s: float) -> None:
        """Join a thread, if it was started, for at most `timeout_s` seconds. Set `stopping` first."""
        thread = self._threads.get(name)
        if thread is not None:
            thread.join(timeout_s)

    def _run(self, name: str, run: Callable[[Beat], None]) -> None:
        try:
            run(lambda: self.beat(name))
            if self.stopping.is_set():
                return
            self._log.error("agent", f"exiting: thread {name} ended unexpectedly")
        except BaseException as error:  # noqa: BLE001 - any failure ends the process, which is then restarted
            cause = f"{type(error).__name__}: {error}"
            self._log.error("agent", f"exiting: thread {name} failed: {cause}", at=_raise_location(error))
        self.failed = True
        self.stopping.set()


def _raise_location(error: BaseException) -> str:
    """Return the file, line and function that raised `error`, without importing `traceback`."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    if trace is None:
        return "?"
    code = trace.tb_frame.f_code
    return f"{code.co_filename.rpartition('/')[2]}:{trace.tb_lineno} {code.co_name}"


# ----------------------------------------------------------------------------------------------------------------------
# The context that is passed to the reconcile loop and the config sync.


class ServerMonitor(Protocol):
    """The monitor of the local server, implemented by `monitor.ServerPoller`."""

    @property
    def state(self) -> ServerState:
        """Return the latest state. While the server is serving, it is at most about one second old."""
        ...

    def wait(self, after: int, timeout_s: float) -> ServerState:
        """Return the latest state once its number exceeds `after`, or after `timeout_s` seconds."""
        ...

    def refresh(self, timeout_s: float) -> ServerState:
        """Poll now and return the result, or the latest state after `timeout_s` seconds."""
        ...

    def request_poll(self) -> None:
        """Request an immediate poll, without waiting for it."""
        ...


class PeerAddressBook(Protocol):
    """The addresses of the other members' agents, implemented by `peers.Peers`."""

    def addresses(self) -> Mapping[Member, str]:
        """Return the known IP addresses of the other members, from the API server or the local node table."""
        ...

    def update_addresses(self, addresses: Mapping[Member, str]) -> None:
        """Record addresses from the API server. Members that are not listed keep their known address."""
        ...

    @property
    def unresponsive(self) -> frozenset[Member]:
        """Return the members that did not answer a recent request. Their addresses may have changed."""
        ...


@dataclass(frozen=True)
class Runtime:
    """The context that an agent passes to its reconcile loop and config sync.

    If a part raises an exception, the process exits and the kubelet restarts it.

    Attributes:
        stopping: Set when the process should exit. A part must then return from `run` within two seconds.
        password: Returns the `_operator` password for the instance's servers. Never log it.
        connect: Returns an authenticated connection to the local server, even if that has reached `maxclients`.
        beat: Records a heartbeat by thread name. A part must call it at least every 60 seconds.
    """

    environment: Environment
    log: Log
    stopping: threading.Event
    server: ServerMonitor
    peers: PeerAddressBook
    password: Callable[[], bytes]
    connect: Callable[[], ServerConnection]
    beat: Callable[[str], None]


class Part(Protocol):
    """A component that runs in its own thread and is created from a `Runtime`, such as `Leader`."""

    def run(self) -> None:
        """Run until `stopping` is set."""
        ...


# ----------------------------------------------------------------------------------------------------------------------
# The desired state of a replication group, which the failover modes and client routing share.


def read_mounted_state(environment: Environment) -> DesiredState | None:
    """Return the mounted desired state, which may be a minute old, or None if it is missing or invalid."""
    try:
        return parse_desired_state({"data": {KEY: environment.desired_state_file.read_text()}}, environment.instance)
    except (OSError, ValkeyctlError):
        return None


class DesiredStateCache:
    """The latest known desired state of a replication group. Thread-safe.

    A copy from the API server takes precedence over the mounted file, which may be a minute old, until that file
    changes. The last state is kept if the file disappears, so that failover continues after an interrupted destroy.
    """

    def __init__(self, environment: Environment, addresses: Callable[[], Mapping[Member, str]]) -> None:
        """Create an empty cache. `addresses` returns the known addresses of the other members."""
        self._environment = environment
        self._addresses = addresses
        self._from_api: DesiredState | None = None
        self._mounted: DesiredState | None = None
        self._mounted_at_read: DesiredState | None = None
        self.empty = False
        """Whether the instance's status, when last read, reported a dataset without keys."""

    def store(self, state: DesiredState | None) -> None:
        """Store a desired state that was read from the API server. None and a cluster's state are ignored."""
        if state is not None and state.replication is not None:
            self._from_api, self._mounted_at_read = state, self._read_mounted()

    @property
    def current(self) -> DesiredState | None:
        """Return the latest known desired state, or None if there is none."""
        mounted = self._read_mounted()
        return mounted if self._from_api is None or mounted != self._mounted_at_read else self._from_api

    @property
    def members(self) -> tuple[Member, ...]:
        """Return the members in the spec, or none if the spec is unknown."""
        desired = self.current
        return desired.members if desired is not None else ()

    @property
    def has_source(self) -> bool:
        """Return whether the instance replicates a server outside it, as far as is known."""
        desired = self.current
        return desired is not None and desired.source is not None

    @property
    def others(self) -> tuple[Member, ...]:
        """Return the members in the spec other than this one."""
        return tuple(member for member in self.members if member != self._environment.member)

    @property
    def external(self) -> Mapping[Member, Address]:
        """Return the addresses that members announce for outside Sentinel clients. Each has a different host."""
        desired = self.current
        return desired.announced if desired is not None else {}

    def address_of(self, member: Member) -> Address:
        """Return the address that a member should announce, and under which replicas should follow it."""
        env = self._environment
        return self.external.get(member) or Address(env.host_of(member), env.client_port)

    def member_at(self, host: str | None) -> Member | None:
        """Return the member with this host name or IP address, or None if it is foreign or `host` is None."""
        if host is None:
            return None
        named = self._environment.member_of(host)
        if named is not None:
            return named
        if host == self._environment.address:
            return self._environment.member
        hosts = (*self._addresses().items(), *((member, address.host) for member, address in self.external.items()))
        return next((member for member, known in hosts if known == host), None)

    def _read_mounted(self) -> DesiredState | None:
        state = read_mounted_state(self._environment)
        if state is not None and state.replication is not None:
            self._mounted = state
        return self._mounted
