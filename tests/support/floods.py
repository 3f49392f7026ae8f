"""Bounded floods of oversized, slow, numerous and malformed requests, for the tests' own servers."""

import resource
import socket
import ssl
import struct
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass

SOCKET_TIMEOUT_S = 2.0
OPEN_TIMEOUT_S = 60.0
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)


@dataclass(frozen=True)
class Flood:
    """A number of connections, each of which sends `data` and never reads. With `tls`, a handshake comes first."""

    connections: int
    data: bytes
    tls: bool = False

    @contextmanager
    def held(self, address: tuple[str, int]) -> Generator[list[socket.socket]]:
        """Open the connections and keep them during the block. Fails unless most of them reach the port."""
        _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        deadline = time.monotonic() + OPEN_TIMEOUT_S
        opened: list[socket.socket] = []
        with ExitStack() as stack:
            for _ in range(self.connections):
                if time.monotonic() > deadline:
                    break
                with suppress(OSError):  # The server may close a connection at any point.
                    connection = stack.enter_context(socket.create_connection(address, SOCKET_TIMEOUT_S))
                    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
                    if self.tls:
                        connection = stack.enter_context(context.wrap_socket(connection))
                    opened.append(connection)
                    connection.sendall(self.data)
            assert len(opened) > self.connections // 2, f"only {len(opened)} connections reached {address}"
            yield opened

    def send(self, address: tuple[str, int], hold_s: int) -> None:
        """Open the connections, send one more byte per second on each for `hold_s` seconds, and close them."""
        with self.held(address) as connections:
            for _ in range(hold_s):
                time.sleep(1)
                for connection in connections:
                    with suppress(OSError):
                        connection.settimeout(0)
                        connection.send(b"x")


def _unfinished_client_hello() -> bytes:
    """Return most of a TLS ClientHello of about the largest size that OpenSSL accepts."""
    message = b"\x01" + (131_000).to_bytes(3) + b"\x03\x03" + b"x" * 130_000
    records = [message[start : start + 16384] for start in range(0, len(message), 16384)]
    return b"".join(b"\x16\x03\x01" + len(record).to_bytes(2) + record for record in records)


GARBAGE = bytes(range(255, -1, -1)) * 16
UNFINISHED_HANDSHAKE = _unfinished_client_hello()
#: Before AUTH, Valkey accepts ten arguments of 16 KiB. This command lacks its last one.
UNFINISHED_COMMAND = b"*10\r\n" + (b"$16384\r\n" + b"x" * 16384 + b"\r\n") * 9
#: 1 MB in 16 lines, which Python's parser would split into 330,000 headers.
BARE_CR_HEADERS = (b"a:\r" * 21_000 + b"\n") * 16

VALKEY_FLOODS = {
    "unfinished commands": Flood(800, UNFINISHED_COMMAND),
    "oversized": Flood(100, b"*1\r\n$500000000\r\n" + b"x" * (1 << 20)),
    "unread replies": Flood(100, b"PING\r\n" * 20_000),
    "slow": Flood(200, b"*1\r\n$1000\r\n"),
    "malformed": Flood(200, GARBAGE),
    "numerous": Flood(9000, b""),
}
#: Without `maxmemory-clients`, these commands would take more than the default memory limit of a Sentinel.
SENTINEL_FLOODS = VALKEY_FLOODS | {"unfinished commands": Flood(1600, UNFINISHED_COMMAND)}
#: Valkey does not count the memory of TLS. These floods stay below the numbers that `docs/security.md` gives.
VALKEY_TLS_FLOODS = {
    "unfinished commands": Flood(800, UNFINISHED_COMMAND, tls=True),
    "oversized": Flood(400, UNFINISHED_HANDSHAKE),
    "slow": Flood(200, UNFINISHED_HANDSHAKE[:20]),
    "malformed": Flood(200, GARBAGE),
    "numerous": Flood(2000, b""),
}


def http_floods(path: str) -> dict[str, Flood]:
    """Return the floods for an HTTP port that serves `path`."""
    start = f"GET {path} HTTP/1.1\r\nHost: x\r\n".encode()
    return {
        "bare CRs": Flood(120, start + BARE_CR_HEADERS + b"\r\n"),
        "oversized header": Flood(120, start + b"X: " + b"x" * 1_000_000),
        "large body": Flood(120, start + b"Content-Length: 999999\r\n\r\n" + b"ab " * 333_333),
        "slow": Flood(2000, start + b"X: "),
        "malformed": Flood(200, GARBAGE),
        "numerous": Flood(2000, start + b"\r\n"),
    }
