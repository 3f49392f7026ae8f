"""The parser of a Sentinel's replies about one monitored name, for agents and planners. Pure.

Format: https://valkey.io/topics/sentinel/. A malformed reply raises ValueError or KeyError.
"""

from collections.abc import Sequence

from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.sentinel.model import (
    PROMOTED,
    SILENT_MS,
    KnownReplica,
    KnownSentinel,
    Monitored,
    Parameters,
    SentinelReply,
)
from valkeyctl.dataplane.settings import parse_config_get

UNKNOWN_NAME_ERROR = "No such master"
"""The text in the error reply of a Sentinel that does not monitor the given name."""


def reply_commands(name: str) -> list[tuple[str, ...]]:
    """Return the commands that query a Sentinel's ID and, for `sentinel_reply`, its view of the monitored `name`."""
    return [
        ("SENTINEL", "MYID"),
        ("SENTINEL", "MASTER", name),
        ("SENTINEL", "REPLICAS", name),
        ("SENTINEL", "SENTINELS", name),
    ]


def sentinel_reply(primary: object, replicas: object, others: object) -> SentinelReply:
    """Parse the replies to `SENTINEL MASTER`, `SENTINEL REPLICAS` and `SENTINEL SENTINELS`."""
    listed = _Entry(primary)
    known = _entries(replicas)
    return SentinelReply(
        monitored=_monitored(listed, known),
        replicas=tuple(map(_replica, known)),
        others=tuple(map(_other_sentinel, _entries(others))),
    )


class _Entry:
    """One server or Sentinel in a reply."""

    def __init__(self, reply: object) -> None:
        self.fields = parse_config_get(reply)
        self.flags = set(self.fields["flags"].split(","))
        self.down = not self.flags.isdisjoint(("s_down", "o_down"))
        self.linked = "disconnected" not in self.flags
        self.info_age_ms = int(self.fields.get("info-refresh", "0"))

    def number(self, name: str) -> int:
        return int(self.fields[name])

    @property
    def rejects(self) -> bool:
        fields = self.fields
        down = "s_down" in self.flags
        return down and int(fields["last-ping-reply"]) <= SILENT_MS < int(fields["last-ok-ping-reply"])


def _monitored(entry: _Entry, replicas: Sequence[_Entry]) -> Monitored:
    # The leader of a failover keeps listing the old primary, with the new epoch, until all replicas are reconfigured.
    # It already gives the promoted replica to clients and other Sentinels, and so does this function.
    state = entry.fields.get("failover-state", "")
    named = next((replica for replica in replicas if state in PROMOTED and "promoted" in replica.flags), entry)
    return Monitored(
        address=Address(named.fields["ip"], int(named.fields["port"])),
        quorum=entry.number("quorum"),
        config_epoch=int(entry.fields["config-epoch"]),
        parameters=Parameters(*map(entry.number, ("down-after-milliseconds", "failover-timeout", "parallel-syncs"))),
        down="s_down" in entry.flags,
        objectively_down="o_down" in entry.flags,
        linked=entry.linked,
        ping_age_ms=entry.number("last-ok-ping-reply"),
        unanswered_ms=entry.number("last-ping-sent"),
        failing_over="failover_in_progress" in entry.flags,
        failover_state=state,
        run_id=named.fields["runid"],
        info_age_ms=named.info_age_ms,
        other_sentinels=int(entry.fields.get("num-other-sentinels", "0")),
    )


def _replica(entry: _Entry) -> KnownReplica:
    return KnownReplica(
        address=Address(entry.fields["ip"], entry.number("port")),
        run_id=entry.fields["runid"],
        priority=entry.number("slave-priority"),
        offset=entry.number("slave-repl-offset"),
        down=entry.down,
        linked=entry.linked,
        rejects=entry.rejects,
        ping_age_ms=entry.number("last-ok-ping-reply"),
        info_age_ms=entry.number("info-refresh"),
        link_down_ms=entry.number("master-link-down-time"),
        promoted="promoted" in entry.flags,
        flagged=entry.flags != {"slave"},
    )


def _other_sentinel(entry: _Entry) -> KnownSentinel:
    return KnownSentinel(
        sentinel_id=entry.fields["runid"],
        address=Address(entry.fields["ip"], entry.number("port")),
        down=entry.down,
        linked=entry.linked,
        rejects=entry.rejects,
        hello_age_ms=entry.number("last-hello-message"),
    )


def _entries(reply: object) -> list[_Entry]:
    if not isinstance(reply, list):
        raise ValueError("unexpected reply type")  # noqa: TRY004  (malformed input is a ValueError)
    return [_Entry(entry) for entry in reply]
