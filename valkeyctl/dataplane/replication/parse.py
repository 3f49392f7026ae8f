"""Parsing of the `INFO` and `CONFIG GET` replies of a replication group's servers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, cast

from valkeyctl.dataplane.info import (
    StillLoading,
    disk_trouble,
    is_loading,
    key_count,
    listed_replicas,
    memory_of,
    parse_info,
    server_version,
    writes_log,
)
from valkeyctl.dataplane.model import Address, Endpoint
from valkeyctl.dataplane.replication.model import History, ServerView, SwitchoverState
from valkeyctl.dataplane.view import ReplicaLink, Role

if TYPE_CHECKING:
    from valkeyctl.dataplane.client import Command

# Format: https://valkey.io/commands/info/. Unknown fields are ignored, but replies are not trusted: a malformed one
# raises ValueError, KeyError or IndexError, which the caller turns into NotUnderstood.

INFO: Command = ("INFO", "server", "replication", "persistence", "keyspace", "cluster")
ANNOUNCED: Command = ("CONFIG", "GET", "replica-announce-ip")
LEAST_REPLICAS: Command = ("CONFIG", "GET", "min-replicas-to-write")
OBSERVATION: tuple[Command, ...] = (INFO, ANNOUNCED)
#: OBSERVATION plus the memory section, which agents omit because they poll so often.
WHOLE_OBSERVATION: tuple[Command, ...] = ((*INFO, "memory"), ANNOUNCED)

_SWITCHOVER_STATES = {
    "no-failover": SwitchoverState.NONE,
    "waiting-for-sync": SwitchoverState.WAITING,
    "failover-in-progress": SwitchoverState.RUNNING,
}
_NO_OFFSET = 1
"""The `slave_repl_offset` of a replica that has no replication offset. A real offset is higher."""


def server_view(endpoint: Endpoint, info: object, announced: object) -> ServerView:
    """Parse one server's replies to OBSERVATION or WHOLE_OBSERVATION.

    Raises StillLoading if the server is loading, and ValueError, KeyError or IndexError for a malformed reply.
    """
    if not isinstance(info, bytes) or not isinstance(announced, list):
        raise ValueError("an answer of another kind")  # noqa: TRY004  (bad input, not a programming error)
    fields = parse_info(info)
    if is_loading(fields):
        raise StillLoading
    replica = fields["role"] == "slave"
    return ServerView(
        endpoint=endpoint,
        role=Role.REPLICA if replica else Role.PRIMARY,
        run_id=fields["run_id"],
        version=server_version(fields),
        keys=key_count(fields),
        history=_history(fields, replica=replica),
        upstream=Address(fields["master_host"], int(fields["master_port"])) if replica else None,
        link=ReplicaLink.from_info(fields) if replica else None,
        replicas=listed_replicas(fields),
        handover=_SWITCHOVER_STATES[fields.get("master_failover_state", "no-failover")],
        announces=_text(cast("list[object]", announced)[1]),
        uptime_s=int(fields.get("uptime_in_seconds", "0")),
        cut_off_s=_cut_off_s(fields),
        established=not replica and fields.get("repl_backlog_active", "0") != "0",
        has_log=fields.get("aof_enabled", "0") != "0",
        cluster_mode=fields.get("cluster_enabled", "0") != "0",
        disk_trouble=disk_trouble(fields),
        writes_log=writes_log(fields),
        # The field is present only if `min-replicas-to-write` is set.
        in_touch=int(fields["min_slaves_good_slaves"]) if "min_slaves_good_slaves" in fields else None,
        memory=memory_of(fields),
    )


def _history(told: Mapping[str, str], *, replica: bool) -> History:
    offset = int(told["slave_repl_offset"] if replica else told["master_repl_offset"])
    second = told["master_replid2"]
    return History(
        replication_id=told["master_replid"],
        offset=0 if replica and offset <= _NO_OFFSET else max(0, offset),
        second_id=second if second.strip("0") else "",
        # `second_repl_offset` is the first byte that is no longer part of the previous stream.
        second_end=max(0, int(told["second_repl_offset"]) - 1),
    )


def _cut_off_s(told: Mapping[str, str]) -> int | None:
    # The field is present only while the link is down. -1 means that it has not been up since the server started.
    seconds = int(told.get("master_link_down_since_seconds", "-1"))
    return seconds if seconds >= 0 else None


def _text(value: object) -> str:
    if not isinstance(value, bytes):
        raise ValueError("a setting's value is a text")  # noqa: TRY004  (bad input, not a programming error)
    return value.decode()
