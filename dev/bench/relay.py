"""A TCP relay that adds a round trip, to run the deployer as if it were far from the cluster.

It delays data and the TCP handshake. It does not limit the bandwidth, and has neither packet loss nor slow start.
"""

import socket
import socketserver
import threading
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from queue import SimpleQueue
from typing import Any
from urllib.parse import urlsplit

import yaml

from valkeyctl.dataplane.connection.client import Credentials, Dialer
from valkeyctl.dataplane.connection.wire import ServerConnection, open_tcp
from valkeyctl.dataplane.model import Endpoint

LOOPBACK = "127.0.0.1"
CONNECT_TIMEOUT_S = 10.0
TUNNEL_HANDSHAKES = 2
"""The round trips that a port-forward needs after the TCP handshake: TLS, and the upgrade to a WebSocket."""
_SHUTDOWN_POLL_S = 0.1


class Relay(socketserver.ThreadingTCPServer):
    """A relay from `port` on the loopback address to `upstream`. It listens until the end of its `with` block.

    Attributes:
        round_trip_s: The seconds that the relay adds to each round trip. A change also applies to open connections.
        round_trips: How often a client has sent something at least `round_trip_s` after the last time that counted.
            Requests that are sent together count once. Background traffic counts too, so a command waits for at most
            this many round trips.
    """

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, upstream: tuple[str, int], round_trip_s: float) -> None:
        super().__init__((LOOPBACK, 0), socketserver.BaseRequestHandler)
        self.round_trip_s = round_trip_s
        self.round_trips = 0
        self._counted_at = float("-inf")
        self._lock = threading.Lock()
        self.port = self.server_address[1]
        self._upstream = upstream
        threading.Thread(target=self.serve_forever, args=(_SHUTDOWN_POLL_S,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def finish_request(self, request: Any, client_address: Any) -> None:  # noqa: ARG002 - the base class defines it
        """Relay one connection until both sides have closed it."""
        self._count()
        time.sleep(self.round_trip_s)  # The kernel has completed the handshake without a delay.
        with suppress(OSError), open_tcp(*self._upstream, CONNECT_TIMEOUT_S) as upstream:
            upstream.settimeout(None)
            request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            replies = threading.Thread(target=self._forward, args=(upstream, request), daemon=True)
            replies.start()
            self._forward(request, upstream, is_from_client=True)
            replies.join()

    def _count(self) -> None:
        with self._lock:
            now = time.monotonic()
            if now - self._counted_at >= self.round_trip_s:
                self._counted_at = now
                self.round_trips += 1

    def _forward(self, source: socket.socket, target: socket.socket, *, is_from_client: bool = False) -> None:
        """Copy one direction. Reading continues while earlier data is delayed, so the delays do not add up."""
        in_transit = SimpleQueue[tuple[float, bytes]]()

        def receive() -> None:
            with suppress(OSError):
                while data := source.recv(1 << 16):
                    if is_from_client:
                        self._count()
                    in_transit.put((time.monotonic(), data))
            in_transit.put((time.monotonic(), b""))

        threading.Thread(target=receive, daemon=True).start()
        with suppress(OSError):
            for received_at, data in iter(in_transit.get, None):
                time.sleep(max(0.0, received_at + self.round_trip_s / 2 - time.monotonic()))
                if not data:
                    target.shutdown(socket.SHUT_WR)
                    return
                target.sendall(data)


@contextmanager
def distant_api_server(kubeconfig: Path, copy: Path, round_trip_s: float) -> Generator[Relay]:
    """Relay the only cluster of `kubeconfig`, and write a kubeconfig that uses the relay to `copy`."""
    document = yaml.safe_load(kubeconfig.read_text())
    (entry,) = document["clusters"]
    server = urlsplit(str(entry["cluster"]["server"]))
    with Relay((server.hostname or "", server.port or 443), round_trip_s) as relay:
        entry["cluster"] |= {"server": f"https://{LOOPBACK}:{relay.port}", "tls-server-name": server.hostname}
        copy.touch(mode=0o600)
        copy.write_text(yaml.safe_dump(document))
        yield relay


class DistantDialer:
    """A dialer that reaches local servers with the delays of a port-forward. The caller must close it."""

    def __init__(self, direct: Dialer, round_trip_s: float) -> None:
        self._direct = direct
        self._round_trip_s = round_trip_s
        self._relays: dict[tuple[str, int], Relay] = {}
        self._cleanup = ExitStack()
        self._lock = threading.Lock()

    @property
    def credentials(self) -> Credentials:
        """Return the credentials of the direct dialer."""
        return self._direct.credentials

    def dial(self, endpoint: Endpoint, timeout_s: float) -> ServerConnection:
        """Connect through the server's relay. See `Dialer.dial`."""
        server = (endpoint.address, endpoint.port)
        with self._lock:
            if server not in self._relays:
                self._relays[server] = self._cleanup.enter_context(Relay(server, self._round_trip_s))
        time.sleep(TUNNEL_HANDSHAKES * self._round_trip_s)
        return self._direct.dial(replace(endpoint, address=LOOPBACK, port=self._relays[server].port), timeout_s)

    def close(self) -> None:
        """Stop the relays."""
        self._cleanup.close()
