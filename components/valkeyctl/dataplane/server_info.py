"""`ServerInfo`: what the fields of `INFO` say about a server's role and its replication link. Pure.

Format: https://valkey.io/commands/info/.
"""

from collections.abc import Mapping
from functools import cached_property

from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.view import ReplicaLink, Role


class ServerInfo:
    """A server's role and replication link. A record that has `INFO` fields extends this class and overrides `fields`.

    A predicate is false without its field, as for a server that is not serving, so none is the negation of another.
    `role`, `offset` and `link` raise KeyError instead. A malformed number raises ValueError.
    """

    def __init__(self, fields: Mapping[str, str]) -> None:
        self._fields = fields

    @cached_property
    def fields(self) -> Mapping[str, str]:
        """The `INFO` fields by name."""
        return self._fields

    @property
    def run_id(self) -> str:
        """The ID of the server process, which changes at every start, or ""."""
        return self.fields.get("run_id", "")

    @property
    def is_primary(self) -> bool:
        """Whether the server reports the primary role."""
        return self.fields.get("role") == "master"

    @property
    def is_replica(self) -> bool:
        """Whether the server reports the replica role."""
        return self.fields.get("role") == "slave"

    @property
    def failing_over(self) -> bool:
        """Whether a `FAILOVER` away from this server is in progress."""
        return self.fields.get("master_failover_state", "no-failover") != "no-failover"

    @property
    def is_settled_replica(self) -> bool:
        """Whether the server is a replica with no `FAILOVER` in progress that could make it a primary again."""
        return self.is_replica and not self.failing_over

    @property
    def is_fenced(self) -> bool:
        """Whether the server is a primary in a `FAILOVER` that cannot complete, because it has no replica."""
        return self.is_primary and self.failing_over and self.fields.get("connected_slaves") == "0"

    @property
    def link_status(self) -> str | None:
        """The state of the replication link, "up" or "down". None for a primary."""
        return self.fields.get("master_link_status")

    @property
    def link_up(self) -> bool:
        """Whether the server is a replica whose replication link is up."""
        return self.is_replica and self.link_status == "up"

    @property
    def link_idle_s(self) -> int:
        """The seconds since a replica last received data. -1 while its link is down, and 0 for a primary."""
        return int(self.fields.get("master_last_io_seconds_ago", "0"))

    @property
    def link_down_s(self) -> int | None:
        """The seconds since a replica's link went down. None if it is up, or has not been up since the start."""
        seconds = int(self.fields.get("master_link_down_since_seconds", "-1"))
        return seconds if seconds >= 0 else None

    @property
    def in_full_sync(self) -> bool:
        """Whether the server is a replica that is receiving a full sync."""
        return self.fields.get("master_sync_in_progress") == "1"

    @property
    def outside_full_sync(self) -> bool:
        """Whether the server is a replica that is not receiving a full sync."""
        return self.fields.get("master_sync_in_progress") == "0"

    @property
    def linked(self) -> bool:
        """Whether the server is a replica whose link is up, with no full sync in progress."""
        return self.link_up and self.outside_full_sync

    @property
    def role(self) -> Role:
        """The server's role."""
        return Role.REPLICA if self.fields["role"] == "slave" else Role.PRIMARY

    @property
    def offset(self) -> int:
        """The position in the replication stream, in bytes."""
        return int(self.fields["slave_repl_offset" if self.role is Role.REPLICA else "master_repl_offset"])

    @property
    def upstream(self) -> Address | None:
        """The address that a replica is configured to replicate. None for any other server."""
        host = self.fields.get("master_host", "")
        port = self.fields.get("master_port", "")
        return Address(host, int(port)) if self.is_replica and host and port.isdigit() else None

    @property
    def link(self) -> ReplicaLink | None:
        """The state of a replica's link. None for a primary."""
        if self.role is Role.PRIMARY:
            return None
        up = self.fields["master_link_status"] == "up"
        down_s = self.link_down_s
        return ReplicaLink(
            up,
            self.fields["master_sync_in_progress"] == "1",
            was_up=up or down_s is not None,
            down_s=down_s or 0,
            received_bytes=int(self.fields.get("master_sync_read_bytes", "0")),
        )
