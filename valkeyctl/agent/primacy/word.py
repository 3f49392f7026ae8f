"""What the arbiters of two members tell each other, and how that travels as JSON."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from functools import cached_property
from typing import Any, cast

from valkeyctl.agent.state import is_numbered
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.primary_lease import Seat

FACTS = frozenset(
    {
        "aof_enabled",
        "async_loading",
        "cluster_enabled",
        "loading",
        "master_failover_state",
        "master_host",
        "master_last_io_seconds_ago",
        "master_link_down_since_seconds",
        "master_link_status",
        "master_port",
        "master_repl_offset",
        "master_replid",
        "master_replid2",
        "master_sync_in_progress",
        "min_slaves_good_slaves",
        "redis_version",
        "repl_backlog_active",
        "role",
        "run_id",
        "second_repl_offset",
        "slave_repl_offset",
        "uptime_in_seconds",
        "valkey_version",
    }
)
"""The fields of INFO by which servers are compared (`dataplane.replication.wire.server_view`), but for lists."""

PING_S = 10
"""Every how many seconds a primary says something that has nothing to say (`repl-ping-replica-period`)."""


@dataclass(frozen=True)
class Word:
    """One member's word of itself.

    `info` are the fields of its server's INFO that tell its role and its data, empty while it doesn't serve; `phase` is
    how that server is, `held` that none runs and none may start. `kept` tells that its data is of this life: it has
    been the primary, or followed one, since its server started.

    `writable_s` is for how long its server may take writes from now on, 0 where it may not. `in_touch` says that it
    has heard of the API server lately, so that it could take the Lease. `disk_works` says that its server, as far as
    that knows, doesn't refuse writes because of its disk.

    `logged_at` is when the log was last written to that its server loaded, in seconds of the epoch by the clock of the
    member's machine; 0 where it loaded none, or its data is of this life.
    `full_log` says that this log has all that its server ever acknowledged.

    `stream` and `due` are how far replicas must have come that kept up with its server when that led last
    (`agent.written`); "" and 0 where that isn't known.

    A question with `asks` asks for a promise not to take over for so many seconds; `promises_s` answers that, with 0
    for a refusal. `holder` is whom the teller knows to hold the Lease.
    """

    member: Member
    token: str
    phase: str = ""
    held: bool = False
    kept: bool = False
    info: Mapping[str, str] | None = None
    writable_s: float = 0.0
    in_touch: bool = False
    disk_works: bool = False
    logged_at: float = 0.0
    full_log: bool = False
    stream: str = ""
    due: int = 0
    holder: str = ""
    asks: float = 0.0
    promises_s: float = 0.0

    @property
    def seat(self) -> Seat:
        """Whose word it is."""
        return Seat(self.member, self.token)

    @cached_property
    def facts(self) -> Mapping[str, str]:
        """The fields of INFO, none while the server doesn't serve."""
        return self.info or {}

    @property
    def is_primary(self) -> bool:
        """Whether its server calls itself a primary."""
        return self.facts.get("role") == "master"

    @property
    def is_settled_replica(self) -> bool:
        """Whether its server is a replica, and no handover is under way that could make it a primary again."""
        state = self.facts.get("master_failover_state", "no-failover")
        return self.facts.get("role") == "slave" and state == "no-failover"

    @property
    def hears_primary(self) -> bool:
        """Whether its server is a replica that has had something from above in this very moment, or the one before."""
        heard_s = self.facts.get("master_last_io_seconds_ago", "-1")
        return self.facts.get("master_link_status") == "up" and heard_s in ("0", "1")

    @property
    def is_cut_off(self) -> bool:
        """Whether its server is a replica that has had nothing from above for longer than a primary is ever silent."""
        facts = self.facts
        heard = facts.get("master_link_status") == "up" and int(facts.get("master_last_io_seconds_ago", "0")) <= PING_S
        return self.is_settled_replica and not heard and facts.get("master_sync_in_progress") == "0"

    def encode(self) -> bytes:
        """The word as JSON."""
        told = {**asdict(self), "member": self.member.ordinal}
        return json.dumps(told, sort_keys=True, separators=(",", ":")).encode()


def decode(text: bytes) -> Word:
    """Read a word; keys that this version doesn't know are passed over. Raises ValueError for anything else."""
    told: object = json.loads(text)
    if not isinstance(told, dict):
        raise ValueError("not a JSON object")  # noqa: TRY004  (nonsense from outside is a value)
    known = cast("dict[str, Any]", told)
    info = known.get("info")
    try:
        return Word(
            member=Member(0, int(known["member"])),
            token=str(known["token"]),
            phase=str(known.get("phase", "")),
            held=known.get("held") is True,
            kept=known.get("kept") is True,
            info=None if info is None else {str(name): str(value) for name, value in info.items()},
            writable_s=float(known.get("writable_s", 0.0)),
            in_touch=known.get("in_touch") is True,
            disk_works=known.get("disk_works") is True,
            logged_at=float(known.get("logged_at", 0.0)),
            full_log=known.get("full_log") is True,
            stream=str(known.get("stream", "")),
            due=int(known.get("due", 0)),
            holder=str(known.get("holder", "")),
            asks=float(known.get("asks", 0.0)),
            promises_s=float(known.get("promises_s", 0.0)),
        )
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"not the word of an arbiter: {error}") from error


def facts_of(info: Mapping[str, str]) -> Mapping[str, str]:
    """Of all that a server tells, what is told on."""
    return {
        name: value
        for name, value in info.items()
        if name in FACTS or is_numbered(name, "db") or is_numbered(name, "slave")
    }
