"""The state of the local server: one immutable record per poll."""

import math
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cached_property

from valkeyctl.dataplane.info import ListedReplica, is_database, listed_replicas, parse_info
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import AOF_KINDS, DataState
from valkeyctl.dataplane.sentinel.model import DEFAULT_PRIORITY
from valkeyctl.dataplane.server_info import ServerInfo


class ServerPhase(StrEnum):
    """The state of the server as observed over a connection."""

    DOWN = "down"  # The connection is refused: no process is listening.
    UNRESPONSIVE = "unresponsive"  # The server listens but does not respond: frozen or busy.
    REJECTING = "rejecting commands"  # The server rejects the agent's password or commands.
    LOADING = "loading"  # The server is loading its dataset from disk or from its primary.
    SERVING = "serving"  # The server responds to all commands.


@dataclass(frozen=True)
class NodeLine:
    """The columns of a line of `CLUSTER NODES` that every poll needs. `parse.node_table` also parses the slots."""

    address: str = ""
    flags: Sequence[str] = ()
    primary_id: str = ""
    ping_sent_ms: int = 0
    has_slots: bool = False

    @classmethod
    def parse(cls, line: str) -> NodeLine:
        """Return the columns of `line`, or an empty record if it is malformed."""
        row = line.split(" ", 8)
        if len(row) < 8 or not row[4].isdecimal():
            return cls()
        return cls(row[1], row[2].split(","), row[3].strip("-"), int(row[4]), len(row) > 8)


@dataclass(frozen=True)
class ServerState(ServerInfo):
    """The result of one poll of the local server.

    The raw replies (see `dataplane.cluster.parse.OBSERVATION`) are empty unless the phase is SERVING.

    Attributes:
        number: A sequence number that increases with every poll.
        at: The monotonic time at which this poll began.
        since: The monotonic time at which the current phase began.
        nodes: The reply to `CLUSTER NODES`.
        cluster_info: The reply to `CLUSTER INFO`.
        info: The reply to `INFO`.
        detail: A human-readable reason why the server is not serving.
        announced_host: In a replication group, the value of `replica-announce-ip`, or "" if it is not set.
        min_replicas: In a replication group, the value of `min-replicas-to-write`.
    """

    number: int
    phase: ServerPhase
    at: float
    since: float
    nodes: bytes = b""
    cluster_info: bytes = b""
    info: bytes = b""
    detail: str = ""
    announced_host: str = ""
    min_replicas: int = 0

    @property
    def serving(self) -> bool:
        """Return whether the server answered all commands of the poll."""
        return self.phase is ServerPhase.SERVING

    @cached_property
    def fields(self) -> Mapping[str, str]:
        """Return the fields of `INFO` and `CLUSTER INFO` by name. Empty unless the server is serving."""
        return parse_info(b"\n".join((self.info, self.cluster_info)))

    @cached_property
    def has_keys(self) -> bool:
        """Return whether any database has a key."""
        return any(is_database(name) for name in self.fields)

    @cached_property
    def online_replicas(self) -> tuple[ListedReplica, ...]:
        """Return the replicas of this server that have received the RDB file of their full sync."""
        return tuple(replica for replica in listed_replicas(self.fields) if replica.online and replica.at.host)

    @cached_property
    def node_lines(self) -> Mapping[str, str]:
        """Return the lines of `CLUSTER NODES` by node ID, unparsed because a poll needs only two. Empty if none."""
        return {line.partition(" ")[0]: line for line in self.nodes.decode(errors="replace").splitlines()}

    @cached_property
    def own_line(self) -> NodeLine:
        """Return the line of this cluster node, or an empty one."""
        return NodeLine.parse(next((line for line in self.node_lines.values() if " myself" in line), ""))

    @property
    def primary_line(self) -> NodeLine:
        """Return the line of the primary that this cluster node replicates, or an empty one."""
        return NodeLine.parse(self.node_lines.get(self.own_line.primary_id, ""))

    def suspects(self, node_id: str) -> bool:
        """Return whether this cluster node flags another as failing (PFAIL) or failed (FAIL)."""
        return not {"fail?", "fail"}.isdisjoint(NodeLine.parse(self.node_lines.get(node_id, "")).flags)

    @property
    def shard_has_slots(self) -> bool:
        """Return whether this cluster node, or the primary that it replicates, owns a slot."""
        return self.own_line.has_slots or self.primary_line.has_slots

    def is_unattached_primary(self, member_name: str) -> bool:
        """Return whether this node has yet to become a replica: it has no slots, and another one of its shard does.

        `member_name` is the server's host name.
        """
        if "master" not in self.own_line.flags or self.own_line.has_slots:
            return False
        shard = f"{member_name.rpartition('-')[0]}-"
        lines = map(NodeLine.parse, self.node_lines.values())
        owners = (line for line in lines if line.has_slots and "master" in line.flags)
        return any(line.address.partition(",")[2].startswith(shard) for line in owners)

    @cached_property
    def primary_unreachable(self) -> bool:
        """Return whether the server is a replica that cannot reach its primary.

        When the primary's machine is lost, the link counts as up for a minute. The node flags show the failure sooner.
        """
        if not self.is_replica or not self.link_up:
            return self.is_replica
        return not {"fail?", "fail", "noaddr"}.isdisjoint(self.primary_line.flags)

    @cached_property
    def not_ready_reason(self) -> str:
        """Return why the server is not ready, or "" if it is.

        A cluster must serve slots, and a replica must be linked. The readiness probe also considers a replica's lag.
        """
        if not self.serving:
            return f"the server is {self.phase}{f': {self.detail}' if self.detail else ''}"
        if self.is_replica:
            if not self.link_up:
                return "is a replica whose link to its primary is down"
            if not self.outside_full_sync:
                return "is a replica that is not yet in sync"
        return "is not in a cluster that serves slots" if self.awaits_cluster else ""

    @property
    def awaits_cluster(self) -> bool:
        """Return whether the server is a cluster node that knows no owner of a slot, as before `CLUSTER MEET`."""
        return bool(self.nodes) and self.fields.get("cluster_size", "0") == "0"

    @property
    def priority(self) -> int:
        """Return `replica-priority`. Sentinels prefer lower values, and never promote a replica with 0."""
        return int(self.fields.get("slave_priority") or DEFAULT_PRIORITY)

    @property
    def is_candidate(self) -> bool:
        """Return whether Sentinels may promote this replica. Replicas start with priority 0 (`config.render`)."""
        return self.is_replica and self.priority != 0


MAX_REPLICA_LAG_S = 10.0
"""Seconds without an acknowledgment after which a replica gets no more read traffic.

Replicas acknowledge once a second, but a primary keeps listing a replica on a lost machine for a minute.
"""


def in_sync_replicas(
    state: ServerState, member_at: Callable[[str], Member | None], *, max_lag_s: float = math.inf
) -> dict[Member, ListedReplica]:
    """Return the online replicas of the local primary by member. Empty if the server is not a primary.

    Replicas that have not acknowledged an offset for `max_lag_s` seconds are omitted.
    """
    if state.is_replica:
        return {}
    responsive = (one for one in state.online_replicas if (one.lag_s or 0) < max_lag_s)
    return {member: one for one in responsive if (member := member_at(one.at.host)) is not None}


MAX_ACK_AGE_S = 1.5
"""Maximum age, in seconds, of a healthy replica's last acknowledgment. Replicas acknowledge once a second."""


class ReplicaOffsets:
    """The local primary's replication offset as of about `MAX_ACK_AGE_S` ago, which is the baseline for replica lag.

    The current offset would overstate the lag: under heavy load, megabytes are written between two acknowledgments. The
    primary's AOF reaches at least the baseline, so the baseline stays valid after the server exits, until a server in
    this Pod is a primary again or is linked to one.

    Attributes:
        baseline: The replication ID and the baseline offset; ("", 0) if there is none.
    """

    def __init__(self) -> None:
        self._samples: deque[tuple[float, int]] = deque()
        self.baseline = ("", 0)

    def record_poll(self, state: ServerState) -> None:
        """Update the baseline from a poll of the local server, which must be serving."""
        if state.is_replica:
            if state.link_up:
                self.baseline = ("", 0)
            return
        stream = state.fields.get("master_replid", "")
        if stream != self.baseline[0]:
            self._samples.clear()
        if not self._samples or state.at > self._samples[-1][0]:
            self._samples.append((state.at, int(state.fields.get("master_repl_offset", "0"))))
        while len(self._samples) > 1 and self._samples[1][0] <= state.at - MAX_ACK_AGE_S:
            self._samples.popleft()
        self.baseline = (stream, self._samples[0][1])

    def with_baseline(self, on_disk: DataState) -> DataState:
        """Add the baseline to `on_disk`, the data on disk, if that is an AOF without an offset of its own."""
        stream, due = self.baseline
        if on_disk.kind in AOF_KINDS and on_disk.offset is None and due:
            return replace(on_disk, replication_id=stream, offset=due)
        return on_disk
