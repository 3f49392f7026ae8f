"""The clients of a campaign, which append unique numbers to a few keys and read them back.

They are threads of this process with sockets in the network namespace of a Kubernetes node. So they use kube-proxy and
are subject to partitions, but their history survives a power loss. valkey-py's clients would retry, and might send
`WAIT` on another connection than the write.
"""

import itertools
import socket
import threading
import time
from collections.abc import Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any

from valkey.connection import Connection
from valkey.crc import key_slot
from valkey.exceptions import ReadOnlyError, ResponseError, ValkeyError

from dev.local.cluster.cluster import current
from dev.local.errors import LocalError
from tests.e2e.chaos.history import Client, History, Write
from tests.e2e.chaos.instances import NODES, Instances
from tests.e2e.chaos.plan import CLUSTER, FAILOVER, INSTANCES, REPLICA
from tests.e2e.harness import direct, probe

KEYS = [f"history:{number}" for number in range(48)]
INTERVAL_S = 0.1
CONNECT_TIMEOUT_S, REPLY_TIMEOUT_S, WAIT_TIMEOUT_MS = 0.5, 2, 200
MAX_REDIRECTIONS = 3
ERRORS = (ValkeyError, OSError, LocalError)


class _NodeConnection(Connection):
    def __init__(self, node: str, host: str, password: str) -> None:
        super().__init__(
            host=host,
            password=password,
            decode_responses=True,
            socket_timeout=REPLY_TIMEOUT_S,
            socket_connect_timeout=CONNECT_TIMEOUT_S,
            lib_name=None,
            lib_version=None,
        )
        self._machine = current().machine(node)

    def _connect(self) -> socket.socket:
        # `setns` changes the namespace of the calling thread, so use a throwaway thread.
        with ThreadPoolExecutor(1) as thread:
            thread.submit(direct.enter_network_of, self._machine.require_pid()).result()
            return thread.submit(super()._connect).result()

    def execute(self, *commands: Sequence[object]) -> Any:
        """Send the commands as a pipeline and return the last reply. Raises the first error, after all replies."""
        self.send_packed_command(self.pack_commands(commands))
        replies: list[Any] = []
        for _ in commands:
            try:
                replies.append(self.read_response())
            except ResponseError as error:
                replies.append(error)
        if errors := [reply for reply in replies if isinstance(reply, ResponseError)]:
            raise errors[0]
        return replies[-1]


class Session:
    """The connections of one client. It follows MOVED and ASK, and starts again at its endpoint after an error."""

    def __init__(self, instances: Instances, client: Client) -> None:
        self._instances, self._client = instances, client
        self._connections: dict[str, _NodeConnection] = {}
        self._routes: dict[str, str] = {}

    def execute(self, key: str, *commands: Sequence[object]) -> tuple[Any, _NodeConnection]:
        """Send commands to the server of `key`. Return the last reply and its connection. Raises one of `ERRORS`."""
        host, asking = self._routes.get(key, ""), []
        for _ in range(MAX_REDIRECTIONS):
            try:
                connection = self._connection(host)
                return connection.execute(*asking, *commands), connection
            except ERRORS as error:
                code, _, target = str(error).partition(" ")
                if code not in ("MOVED", "ASK"):
                    if self._client.node or not isinstance(error, ReadOnlyError):
                        self.close()
                    raise
                host, asking = target.split()[1].rpartition(":")[0], [["ASKING"]] if code == "ASK" else []
                if not asking:
                    self._routes[key] = host
        raise ResponseError("too many redirections")

    def close(self) -> None:
        """Close the connections and forget the slot map. The session remains usable."""
        self._routes.clear()
        while self._connections:
            self._connections.popitem()[1].disconnect()

    def _connection(self, host: str) -> _NodeConnection:
        if host not in self._connections:
            instance, node, name = self._client
            if node:
                address = host or self._instances.services[instance]
            else:
                time.sleep(CONNECT_TIMEOUT_S)  # Limits the API requests for a member that is down.
                node, address = self._instances.locate(name)
            self._connections[host] = _NodeConnection(node, address, self._instances.passwords[instance])
        return self._connections[host]


class Workload:
    """The writers of all instances, which append to `history`.

    Each Kubernetes node has a client of each `-rw` Service, and of each third of the cluster's slots. Each member of a
    replication group also has a client on its own node, which finds a primary that the Service no longer routes to.
    Every second write is followed by `WAIT`, which asks for `confirmations` replicas.
    """

    def __init__(self, instances: Instances, history: History, *, confirmations: int) -> None:
        self._instances, self._history = instances, history
        self._confirmations = confirmations
        self._numbers, self._stopped = itertools.count(), threading.Event()
        self._keys = {
            Client(CLUSTER, node, f"slots-{third}"): [
                k for k in KEYS if 3 * key_slot(k.encode()) // probe.SLOTS == third
            ]
            for node in NODES
            for third in range(3)
        }
        for instance in (FAILOVER, REPLICA):
            self._keys |= {Client(instance, node, "rw"): KEYS for node in NODES}
            self._keys |= {Client(instance, "", pod): KEYS for pod in instances.servers(instance)}
        history.clients += self._keys

    @contextmanager
    def running(self) -> Generator[None]:
        """Write during the block. Afterward, raise any unexpected error of a writer."""
        with ThreadPoolExecutor(len(self._keys)) as threads:
            writers = [threads.submit(self._write, client) for client in self._keys]
            try:
                yield
            finally:
                self._stopped.set()
        for writer in writers:
            writer.result()

    def read_back(self) -> bool:
        """Read every key through the Services, and record the lost writes. Return False if a read failed."""
        started_s, found = time.monotonic(), set[int]()
        try:
            for instance in INSTANCES:
                with closing(Session(self._instances, Client(instance, NODES[0], "reader"))) as session:
                    for key in KEYS:
                        # GETEX counts as a write, so a replica cannot return a stale value.
                        found.update(map(int, (session.execute(key, ["GETEX", key])[0] or "").split()))
        except ERRORS:
            return False
        self._history.record_read(found, started_s)
        return True

    def _write(self, client: Client) -> None:
        keys, count = self._keys[client], 0
        with closing(Session(self._instances, client)) as session:
            while not self._stopped.wait(INTERVAL_S):
                # The key changes only after a success, so that one unavailable shard shows as a write gap.
                key, number, sent_s = keys[count % len(keys)], next(self._numbers), time.monotonic()
                commands = [["APPEND", key, f"{number} "]]
                if fenced := client.instance == REPLICA:
                    commands = [["MULTI"], *commands, ["INFO", "replication"], ["EXEC"]]
                try:
                    reply, connection = session.execute(key, *commands)
                except ERRORS:
                    continue
                acknowledged_s, count = time.monotonic(), count + 1
                term = probe.parse_info(reply[1])["master_replid"] if fenced else ""
                confirmations = _wait_for_replicas(connection, self._confirmations) if count % 2 == 0 else 0
                self._history.writes.append(Write(number, client, sent_s, acknowledged_s, confirmations, term, key))


def keys_of(instances: Instances, primary: str) -> list[str]:
    """Return those of `KEYS` whose slots a primary of the cluster owns."""
    slots = probe.observe(instances.kube, instances.namespace, CLUSTER)[primary].slots
    return [key for key in KEYS if key_slot(key.encode()) in slots]


def _wait_for_replicas(connection: _NodeConnection, replicas: int) -> int:
    """Return how many replicas confirm the connection's writes in time, which can be fewer than `replicas`."""
    try:
        return connection.execute(["WAIT", replicas, WAIT_TIMEOUT_MS])
    except ERRORS:
        return 0
