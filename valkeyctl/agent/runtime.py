"""The context that is passed to the reconcile loop and the config sync."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Protocol

from valkeyctl.agent.env import Environment
from valkeyctl.agent.log import Log
from valkeyctl.agent.server.client import ServerConnection
from valkeyctl.agent.server.state import ServerState
from valkeyctl.dataplane.model import Member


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
