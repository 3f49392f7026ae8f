"""The writes of a busy cache in any topology: half new keys, and half overwrites of random existing ones."""

import os
import random
import socket
import threading
import time
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from io import BufferedRWPair
from pathlib import Path

from tests.e2e.harness import direct
from tests.e2e.harness.client_script import PASSWORD
from tests.e2e.harness.writer import Flood
from valkeyctl.dataplane.connection.wire import encode

VALUE_BYTES = 1000
BLOCK = 50
"""The number of consecutive keys that share a hash tag."""
TAGS = 256
REPLY_TIMEOUT_S = 30
MAX_LOAD_S = 1800
CATCH_UP_S = 0.2
"""The most seconds of missed writes that are sent afterward."""
_SET = b"*3\r\n$3\r\nSET\r\n$15\r\n{%03d}%010d\r\n$%d\r\n%b\r\n"


class CacheLoad:
    """A client in the network of the client Pod with process `pid`. valkey-py would use more CPU than the server."""

    def __init__(self, pid: int, service_address: str) -> None:
        self._pid = pid
        self._service = service_address
        self._password = Path(f"/proc/{pid}/root{PASSWORD}").read_bytes()
        self._connections: dict[str, BufferedRWPair] = {}
        self._owners: dict[int, str] = {}
        self._block = 0
        self._recent_rounds = 1

    def fill(self, size: int, rate: int) -> None:
        """Write new keys whose values total `size` bytes. Later overwrites go to the newest 80% of that many keys."""
        keys = size // VALUE_BYTES
        self._recent_rounds = int(0.8 * keys) // (BLOCK * TAGS)
        with self.writing(rate, overwrites=0) as flood:
            deadline = time.monotonic() + MAX_LOAD_S
            while flood.written < keys and time.monotonic() < deadline:
                time.sleep(0.1)

    @contextmanager
    def writing(self, rate: int, overwrites: int = BLOCK) -> Generator[Flood]:
        """Write `rate` values a second during the block, with `overwrites` for every `BLOCK` new keys."""
        flood = Flood()
        done = threading.Event()
        with ThreadPoolExecutor(1, initializer=direct.enter_network_of, initargs=(self._pid,)) as thread:
            writer = thread.submit(self._write, rate, overwrites, flood, done)
            try:
                yield flood
            finally:
                done.set()
            writer.result()

    def _write(self, rate: int, overwrites: int, flood: Flood, done: threading.Event) -> None:
        started = due = acknowledged_at = time.monotonic()
        while not done.wait(due - time.monotonic()) and flood.seconds < MAX_LOAD_S:
            try:
                written = self._send_block(overwrites)
            except OSError:
                self._connections.clear()
                self._owners.clear()
                written = 0
                time.sleep(0.05)
            now = time.monotonic()
            flood.written += written
            flood.seconds = now - started
            flood.gap_s = max(flood.gap_s, now - acknowledged_at)
            if written:
                acknowledged_at = now
            due = max(due + written / rate, now - CATCH_UP_S)

    def _send_block(self, overwrites: int) -> int:
        """Send one pipeline, and return its length, or 0 if it was redirected. Raises OSError if it failed."""
        tag = self._block % TAGS
        numbers = list(range(self._block * BLOCK, (self._block + 1) * BLOCK))
        for _ in range(overwrites):
            block = self._block - TAGS * random.randint(1, self._recent_rounds)  # noqa: S311 - no secret
            numbers.append(block * BLOCK + random.randrange(BLOCK))  # noqa: S311
        value = os.urandom(VALUE_BYTES)
        stream = self._connect(self._owners.get(tag, self._service))
        stream.write(b"".join(_SET % (tag, number, VALUE_BYTES, value) for number in numbers))
        stream.flush()
        errors = {stream.readline() for _ in numbers} - {b"+OK\r\n"}
        if not errors:
            self._block += 1
            return len(numbers)
        error = errors.pop().decode()
        if not error.startswith("-MOVED"):
            raise ConnectionError(error)
        self._owners[tag] = error.split()[2].rpartition(":")[0]
        return 0

    def _connect(self, address: str) -> BufferedRWPair:
        if address not in self._connections:
            with socket.create_connection((address, direct.SERVER.port), timeout=1) as link:
                link.settimeout(REPLY_TIMEOUT_S)
                link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                link.sendall(encode(("AUTH", self._password)))
                self._connections[address] = link.makefile("rwb")  # It keeps the socket open.
            self._connections[address].readline()
        return self._connections[address]
