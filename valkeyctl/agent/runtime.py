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

from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.monitor import ServerState
from valkeyctl.dataplane.model import Member

# ----------------------------------------------------------------------------------------------------------------------
# Waiting to be asked to end: for the agent's first thread, which alone runs what Python does at a signal.
#
# The kernel gives a process's signal to any of its threads. One that isn't the first only makes a note of it, which the
# first reads when it next does something: asleep on a lock it never would. So it sleeps on a pipe, into which Python
# writes whoever was interrupted. Nor may it sleep on the event that is set at a signal, whose lock it would then hold.


class ShutdownSignal:
    """Sets `stopping` at SIGTERM and SIGINT. To be made by the first thread, once."""

    def __init__(self, stopping: threading.Event) -> None:
        self._stopping = stopping
        self._bell, ring = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(ring, warn_on_full_buffer=False)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda _number, _frame: stopping.set())

    def wait(self, timeout_s: float) -> bool:
        """Whether the agent is to end; after `timeout_s` at the latest, and at once when a signal comes."""
        if not self._stopping.is_set() and select.select([self._bell], [], [], timeout_s)[0]:
            os.read(self._bell, 4096)
        return self._stopping.is_set()


# ----------------------------------------------------------------------------------------------------------------------
# The agent's threads: one that fails ends the process, one that hangs is found by the kubelet.

Beat = Callable[[], None]


class Threads:
    """Starts threads, and keeps when each was last heard of."""

    def __init__(self, log: Log) -> None:
        self.stopping = threading.Event()
        self.failed = False
        self._log = log
        self._threads: dict[str, threading.Thread] = {}
        self._limits: dict[str, float] = {}
        self._beats: dict[str, float] = {}

    def start(self, name: str, limit_s: float, run: Callable[[Beat], None]) -> None:
        """Run `run(beat)` in a thread; it has to call `beat` at least every `limit_s` seconds, from when it starts."""
        self._limits[name] = limit_s
        self.beat(name)
        thread = threading.Thread(target=self._run, args=(name, run), name=name, daemon=True)
        self._threads[name] = thread
        thread.start()

    def beat(self, name: str) -> None:
        """A thread tells that it goes on."""
        self._beats[name] = time.monotonic()

    def alive(self) -> tuple[bool, str]:
        """Whether all go on, and who doesn't."""
        now = time.monotonic()
        late = [name for name, limit_s in self._limits.items() if now - self._beats[name] > limit_s]
        return not late, f"no sign of life from: {', '.join(late)}" if late else "all parts go on"

    def end(self, name: str, within_s: float) -> None:
        """Wait for one to end, for `within_s` at most; `stopping` has to be set. Also right where it never began."""
        thread = self._threads.get(name)
        if thread is not None:
            thread.join(within_s)

    def _run(self, name: str, run: Callable[[Beat], None]) -> None:
        try:
            run(lambda: self.beat(name))
            if self.stopping.is_set():
                return
            self._log.error("agent", f"{name} ended by itself")
        except BaseException as error:  # noqa: BLE001 - whatever it was, the process ends and is started again
            self._log.error("agent", f"{name} failed: {type(error).__name__}: {error}", at=_place(error))
        self.failed = True
        self.stopping.set()


def _place(error: BaseException) -> str:
    """Where it was raised: file, line, function. The module `traceback` would be imported for this alone."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    if trace is None:
        return "?"
    code = trace.tb_frame.f_code
    return f"{code.co_filename.rpartition('/')[2]}:{trace.tb_lineno} {code.co_name}"


# ----------------------------------------------------------------------------------------------------------------------
# What the parts of the agent share: the leader and the settings are given one of these.


class Server(Protocol):
    """The own server, watched; `watch.Watch` is one."""

    @property
    def state(self) -> ServerState:
        """The last look. About one second old at most while the server serves."""
        ...

    def wait(self, after: int, timeout_s: float) -> ServerState:
        """The last look as soon as its number is above `after`, or whatever it is when the time is over."""
        ...

    def poke(self) -> None:
        """Have it looked at now. Returns at once."""
        ...


class Peers(Protocol):
    """The other members' agents; `peers.Peers` is one."""

    def addresses(self) -> Mapping[Member, str]:
        """Where the other members are, as far as is known: by the API server, else by the own server's node table."""
        ...

    def learn(self, addresses: Mapping[Member, str]) -> None:
        """Take over addresses that the API server told. A member that isn't among them keeps what is known of it."""
        ...

    @property
    def missing(self) -> frozenset[Member]:
        """The members that were asked just now and didn't answer: they may be at other addresses by now."""
        ...


@dataclass(frozen=True)
class Runtime:
    """One agent, as its leader and its settings see it.

    `password` reads what the server takes now (bytes, never to be logged). `stopping` is set when the process is asked
    to end: a part then returns from its `run` within two seconds. `beat(part)` is to be called at least every 60 s by a
    part's thread, so that a part that hangs is found. A part that raises ends the process, and the kubelet starts it
    again.
    """

    environment: Environment
    log: Log
    stopping: threading.Event
    server: Server
    peers: Peers
    password: Callable[[], bytes]
    beat: Callable[[str], None]


class Part(Protocol):
    """What main starts in a thread of its own once the server runs, made with a Runtime: Leader, ConfigSync."""

    def run(self) -> None:
        """Work until `stopping` is set."""
        ...
