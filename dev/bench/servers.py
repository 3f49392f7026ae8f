"""Local Valkey processes, valkey-cli and a health probe, for the benchmarks that run without Kubernetes."""

import os
import socket
import subprocess
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import valkey

from dev.local.toolchain.servers import cli
from tests.dataplane.servers import PORT, Fleet
from tests.e2e.harness import probe
from valkey_components.config.render import NODE_TIMEOUT_MS
from valkeyctl.dataplane.cluster.slots.layout import Layout, planned_layout
from valkeyctl.dataplane.model import ClusterSpec, Endpoint, Member

INSTANCE = "t"
#: A new cluster node rejects commands for 2 s. On Kubernetes that time passes before the Pod is reported as running.
WARM_UP_S = 2.5
HEALTHY_TIMEOUT_S = 180.0
CLI_TIMEOUT_S = 300.0
_FILL_BATCH = 500
_OK = b"+OK\r\n"


def cluster_cli(*arguments: str) -> None:
    """Run `valkey-cli --cluster ARGUMENTS`. Raises RuntimeError with its output if it fails."""
    done = subprocess.run(
        [str(cli()), "--cluster", *arguments], capture_output=True, text=True, check=False, timeout=CLI_TIMEOUT_S
    )
    if done.returncode or "[ERR]" in done.stdout:
        raise RuntimeError(f"valkey-cli --cluster {' '.join(arguments)} failed: {done.stdout}{done.stderr}")


def cluster_spec(shards: int, replicas: int, layout: Layout | None = None, *, formed: bool) -> ClusterSpec:
    """Return the desired state that `pulumi up` would use for a cluster of this shape."""
    slots = layout or planned_layout(shards)
    return ClusterSpec(INSTANCE, shards, replicas, slots, formed=formed, node_timeout_ms=NODE_TIMEOUT_MS)


def new_fleet(spec: ClusterSpec, version: str) -> Fleet:
    """Return servers of a minor version, not yet started, with the product's default `cluster-node-timeout`."""
    return Fleet(spec, version, {"cluster-node-timeout": str(NODE_TIMEOUT_MS)})


def start(fleet: Fleet, *members: Member) -> None:
    """Start the given members, or all members if none is given, and wait for WARM_UP_S."""
    fleet.start(*members)
    time.sleep(WARM_UP_S)


def address(fleet: Fleet, member: Member) -> str:
    """Return a member's address as `ip:port`."""
    return f"{fleet.servers[member].address}:{PORT}"


class _Replies(NamedTuple):
    """One server's unparsed replies to `_COMMANDS`."""

    node_id: str
    cluster_info: str
    cluster_nodes: str
    replication_info: str


_COMMANDS = (("CLUSTER", "MYID"), ("CLUSTER", "INFO"), ("CLUSTER", "NODES"), ("INFO", "replication"))


class Probe:
    """The health check of the end-to-end tests, over persistent connections to local servers. A context manager."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._clients: dict[Endpoint, valkey.Valkey] = {}
        for member, endpoint in fleet.directory().items():
            client = fleet.client(member)
            client.response_callbacks.clear()
            self._clients[endpoint] = client

    def __enter__(self) -> "Probe":
        return self

    def __exit__(self, *_: object) -> None:
        for client in self._clients.values():
            client.close()

    def nodes(self) -> dict[str, probe.Node]:
        """Return the state of every node, by Pod name."""
        return {endpoint.pod: _parse(endpoint, replies) for endpoint, replies in self._query().items()}

    def faults(self, shards: int, replicas: int, *, any_shard: bool = False) -> list[str]:
        """Describe each deviation from a healthy cluster. With `any_shard`, a replica may follow any primary."""
        replies = self._query()
        # Parsing every CLUSTER NODES reply takes CPU from the servers, so run a cheap check first.
        pending = [endpoint.pod for endpoint, reply in replies.items() if not _has_joined(reply, len(self._clients))]
        if pending:
            return [f"{pod} does not know all nodes or does not serve all slots" for pod in pending]
        nodes = {endpoint.pod: _parse(endpoint, reply) for endpoint, reply in replies.items()}
        return probe.faults(nodes, INSTANCE, shards, replicas, any_shard=any_shard)

    def wait_until_healthy(self, shards: int, replicas: int, *, any_shard: bool = False) -> None:
        """Wait until `faults` is empty. Raises TimeoutError after HEALTHY_TIMEOUT_S."""
        deadline = time.monotonic() + HEALTHY_TIMEOUT_S
        while faults := self.faults(shards, replicas, any_shard=any_shard):
            if time.monotonic() > deadline:
                raise TimeoutError("\n".join([f"the cluster is unhealthy after {HEALTHY_TIMEOUT_S:g} s:", *faults]))
            time.sleep(0.02)

    def wait_until_known(self, node_id: str, *, not_joined: int) -> None:
        """Wait until all servers except `not_joined` of them list the node. Raises TimeoutError."""
        deadline = time.monotonic() + HEALTHY_TIMEOUT_S
        while sum(_lists(replies, node_id) for replies in self._query().values()) < len(self._clients) - not_joined:
            if time.monotonic() > deadline:
                raise TimeoutError(f"node {node_id} is not known to all nodes after {HEALTHY_TIMEOUT_S:g} s")
            time.sleep(0.05)

    def count_keys(self) -> int:
        """Return the total number of keys on the primaries."""
        nodes = {endpoint.member: _parse(endpoint, replies) for endpoint, replies in self._query().items()}
        return sum(int(str(self._fleet.execute(member, "DBSIZE"))) for member, node in nodes.items() if node.is_primary)

    def _query(self) -> dict[Endpoint, _Replies]:
        def query(client: valkey.Valkey) -> _Replies:
            with client.pipeline(transaction=False) as pipeline:
                for command in _COMMANDS:
                    pipeline.execute_command(*command)
                return _Replies(*pipeline.execute())

        with ThreadPoolExecutor(8) as pool:
            return dict(zip(self._clients, pool.map(query, self._clients.values()), strict=True))


def fill(fleet: Fleet, nodes: Mapping[str, probe.Node], keys: int, size: int) -> None:
    """Write `keys` keys with values of `size` bytes. The values are random, so they cannot be compressed in transit."""
    owners = {slot: node.ip for node in nodes.values() if node.is_primary for slot in node.slots}
    keys_by_host: dict[str, list[bytes]] = {}
    for number in range(keys):
        key = f"key:{number}"
        keys_by_host.setdefault(owners[fleet.slot(key)], []).append(key.encode())
    for host, host_keys in keys_by_host.items():
        with socket.create_connection((host, PORT), timeout=30) as connection:
            for offset in range(0, len(host_keys), _FILL_BATCH):
                batch = [_encode_set(key, size) for key in host_keys[offset : offset + _FILL_BATCH]]
                connection.sendall(b"".join(batch))
                _read_ok_replies(connection, len(batch))


def _encode_set(key: bytes, size: int) -> bytes:
    return b"*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n" % (len(key), key, size, os.urandom(size))


def _read_ok_replies(connection: socket.socket, count: int) -> None:
    received = b""
    while len(received) < count * len(_OK):
        chunk = connection.recv(1 << 16)
        if not chunk:
            raise ConnectionError("the server closed the connection")
        received += chunk
        if not (_OK * count).startswith(received):
            raise RuntimeError(f"the server rejected a SET: {received[-200:]!r}")


def _has_joined(replies: _Replies, node_count: int) -> bool:
    expected = ("cluster_state:ok", "cluster_slots_ok:16384", f"cluster_known_nodes:{node_count}\r")
    flagged = "handshake" in replies.cluster_nodes or "fail" in replies.cluster_nodes
    return all(field in replies.cluster_info for field in expected) and not flagged


def _lists(replies: _Replies, node_id: str) -> bool:
    return any(line.startswith(node_id) and "handshake" not in line for line in replies.cluster_nodes.splitlines())


def _parse(endpoint: Endpoint, replies: _Replies) -> probe.Node:
    return probe.Node(
        pod=endpoint.pod,
        member=endpoint.pod,
        ip=endpoint.address,
        shard=endpoint.member.shard,
        node_id=replies.node_id,
        cluster=probe.parse_info(replies.cluster_info),
        replication=probe.parse_info(replies.replication_info),
        server={},
        memory={},
        view={line.node_id: line for line in map(probe.parse_line, replies.cluster_nodes.splitlines())},
    )
