"""A cluster client that writes to all shards all the time, and keeps what was acknowledged."""

from __future__ import annotations

import threading
import time
from typing import Self

import valkey
import valkey.exceptions

from tests.dataplane import scenes
from tests.dataplane.background import Background
from tests.dataplane.servers import Fleet

PAUSE_S, NOBODY_S = 0.002, 0.02
#: What a client hears of servers that are away. Where it finds none at all, that is no ValkeyError.
AWAY = (valkey.ValkeyError, valkey.exceptions.ValkeyClusterException)


class Writer(Background):
    """Writes as applications do, following the slots wherever they go. A context manager.

    `acknowledged` are the keys whose writes a primary answered for, with their values.
    """

    def __init__(self, fleet: Fleet) -> None:
        super().__init__()
        self._fleet = fleet
        self._written = threading.Event()
        self.acknowledged: dict[str, str] = {}

    def lost(self) -> list[str]:
        """The acknowledged writes that are there no more."""
        found = scenes.read(self._fleet, list(self.acknowledged))
        return [key for key, value in self.acknowledged.items() if found[key] != value]

    def await_a_write(self) -> None:
        """Returns when one more was acknowledged."""
        self._written.clear()
        assert self._written.wait(20), "no write is acknowledged"

    def __enter__(self) -> Self:
        super().__enter__()
        self.await_a_write()
        return self

    def _run(self) -> None:
        number = 0
        while not self._ending.is_set():
            client = self._connected()
            if client is None:
                time.sleep(NOBODY_S)
                continue
            try:
                while not self._ending.is_set():
                    number += 1
                    key, value = f"written:{number}", str(number)
                    client.set(key, value)
                    self.acknowledged[key] = value
                    self._written.set()
                    time.sleep(PAUSE_S)
            except AWAY:
                continue
            finally:
                client.close()

    def _connected(self) -> valkey.ValkeyCluster | None:
        for endpoint in list(self._fleet.directory().values()):
            try:
                return valkey.ValkeyCluster(
                    host=endpoint.address, port=endpoint.port, password=self._fleet.password, socket_timeout=2
                )
            except AWAY:
                continue
        return None
