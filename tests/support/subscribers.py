"""Many Sentinel clients that subscribe to `+switch-master`, and move to the next Sentinel when theirs is gone."""

import resource
import selectors
import socket
import time
from collections import Counter
from collections.abc import Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from threading import Event

from tests.e2e.harness.direct import enter_network_of

CHANNEL = b"+switch-master"
#: Long enough to repeat a SYN twice, which a full accept queue makes necessary.
CONNECT_TIMEOUT_S = 5.0
#: A client that has lost its connection waits for this long, without jitter.
RETRY_DELAY_S = 1.0
_TICK_S = 0.05


@dataclass
class _Client:
    """One client. `due_at` is the time of its next attempt, or at which the current attempt times out."""

    position: int = 0
    connection: socket.socket | None = None
    due_at: float = 0.0
    is_subscribed: bool = False
    is_notified: bool = False


class Subscribers:
    """`count` clients that all connect to the first of `sentinels` at once.

    A client stays with a Sentinel that disconnects it, and moves on only if it cannot connect. It pipelines `AUTH` and
    `SUBSCRIBE`, which takes twice the Sentinel's memory of sending them one by one.
    """

    def __init__(self, count: int, sentinels: Sequence[tuple[str, int]], password: str) -> None:
        self._sentinels = sentinels
        self._request = f"AUTH {password}\r\nSUBSCRIBE ".encode() + CHANNEL + b"\r\n"
        self._clients = [_Client() for _ in range(count)]
        self._selector = selectors.DefaultSelector()

    def subscribed(self) -> Counter[int]:
        """Return the number of current subscriptions, by the position of their Sentinel."""
        return Counter(client.position for client in self._clients if client.is_subscribed)

    def are_all_on(self, position: int) -> bool:
        """Return whether every client is subscribed on the Sentinel at that position."""
        return self.subscribed()[position] == len(self._clients)

    def are_all_notified(self) -> bool:
        """Return whether every client has received a message."""
        return all(client.is_notified for client in self._clients)

    @contextmanager
    def running(self, network_of: int | None = None) -> Generator[None]:
        """Run the clients during the block, optionally in the network namespace of a process."""
        _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
        done = Event()
        with self._selector, ThreadPoolExecutor(1) as thread:
            if network_of is not None:
                thread.submit(enter_network_of, network_of).result()
            clients = thread.submit(self._run_until, done)
            try:
                yield
            finally:
                done.set()
            clients.result()

    def _run_until(self, done: Event) -> None:
        while not done.wait(_TICK_S):
            for key, events in self._selector.select(0):
                if events & selectors.EVENT_WRITE:
                    self._subscribe(key.data)
                else:
                    self._receive(key.data)
            now = time.monotonic()
            for client in [one for one in self._clients if one.due_at <= now]:
                if client.connection is None:
                    self._connect(client)
                else:
                    self._move_on(client)
        for client in self._clients:
            self._disconnect(client)

    def _connect(self, client: _Client) -> None:
        address = self._sentinels[client.position]
        client.connection = socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET)
        client.connection.settimeout(0)
        client.connection.connect_ex(address)
        client.due_at = time.monotonic() + CONNECT_TIMEOUT_S
        self._selector.register(client.connection, selectors.EVENT_WRITE, client)

    def _subscribe(self, client: _Client) -> None:
        assert client.connection is not None
        try:
            client.connection.send(self._request)
        except OSError:
            self._move_on(client)
            return
        client.due_at = float("inf")
        self._selector.modify(client.connection, selectors.EVENT_READ, client)

    def _receive(self, client: _Client) -> None:
        assert client.connection is not None
        try:
            data = client.connection.recv(4096)
        except OSError:
            data = b""
        if not data:
            self._disconnect(client)
        elif b"message" in data:
            client.is_notified = True
        elif CHANNEL in data:
            client.is_subscribed = True

    def _move_on(self, client: _Client) -> None:
        self._disconnect(client)
        client.position = (client.position + 1) % len(self._sentinels)

    def _disconnect(self, client: _Client) -> None:
        if client.connection is not None:
            self._selector.unregister(client.connection)
            client.connection.close()
        client.connection = None
        client.is_subscribed = False
        client.due_at = time.monotonic() + RETRY_DELAY_S
