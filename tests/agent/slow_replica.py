"""A real replica behind a relay that limits the rate at which it receives data."""

import select
import socket
import socketserver
import threading
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from tests.agent.pods import Pod
from tests.dataplane.servers import PORT, Server, new_address
from tests.support.passwords import SYSTEM_PASSWORDS
from valkeyctl.dataplane.auth.acl import REPLICATION

_CHUNK_BYTES = 1 << 16
_IDLE_TIMEOUT_S = 120


class Throttle(socketserver.ThreadingTCPServer):
    """A relay to a server. A change of `bytes_per_s` also applies to open connections; 0 is no limit.

    While `is_flowing` is cleared, it reads nothing, as a replica on a frozen machine does.
    """

    daemon_threads = True

    def __init__(self, address: str) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.bytes_per_s = 0
        self.is_flowing = threading.Event()
        self.is_flowing.set()
        self._address = address

    def finish_request(self, request: Any, client_address: Any) -> None:  # noqa: ARG002 - the base class defines it
        """Relay one connection until either side closes it."""
        with suppress(OSError), socket.create_connection((self._address, PORT)) as upstream:
            upstream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * _CHUNK_BYTES)
            targets = {request: upstream, upstream: request}
            while readable := select.select(list(targets), [], [], _IDLE_TIMEOUT_S)[0]:
                self.is_flowing.wait(_IDLE_TIMEOUT_S)
                for source in readable:
                    if not (data := source.recv(_CHUNK_BYTES)):
                        return
                    targets[source].sendall(data)
                    if rate := self.bytes_per_s:
                        time.sleep(len(data) / rate)


@contextmanager
def throttled_replica(
    primary: Pod, directory: Path, *, user: str = REPLICATION, bytes_per_s: int = 0
) -> Generator[tuple[Server, Throttle]]:
    """Run a server that replicates `primary`, by default as a member. It has no agent, which would bypass the relay."""
    with Throttle(primary.address) as throttle, ExitStack() as cleanup:
        throttle.bytes_per_s = bytes_per_s
        threading.Thread(target=throttle.serve_forever, daemon=True).start()
        cleanup.callback(throttle.shutdown)
        cleanup.callback(throttle.is_flowing.set)
        options = {"primaryuser": user, "primaryauth": SYSTEM_PASSWORDS[user]}
        server = Server(primary.line, "slow", new_address(), directory, options, cluster_mode=False)
        server.start()
        cleanup.callback(server.kill)
        server.await_ping()
        with server.client() as client:
            client.execute_command("REPLICAOF", *throttle.server_address)
        yield server, throttle
