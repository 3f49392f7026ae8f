"""Tests for the relay that adds a round trip."""

import socket
import time

from dev.bench.relay import LOOPBACK, Relay
from tests.support.timeouts import TIMEOUT_S

ROUND_TRIP_S = 0.1


def test_relay_delays_the_handshake_and_both_directions_and_passes_on_the_end() -> None:
    with socket.create_server((LOOPBACK, 0)) as listener, Relay(listener.getsockname(), ROUND_TRIP_S) as relay:
        listener.settimeout(TIMEOUT_S)
        started = time.monotonic()
        with socket.create_connection((LOOPBACK, relay.port), TIMEOUT_S) as client:
            client.sendall(b"ping")
            with listener.accept()[0] as server:
                server.sendall(server.recv(4).upper())
            assert client.recv(4) == b"PING"
            assert time.monotonic() - started >= 2 * ROUND_TRIP_S
            assert client.recv(1) == b""
        assert relay.round_trips == 2
