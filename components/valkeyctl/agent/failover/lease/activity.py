"""The commands that applications send to the local server, as its polls count them. Pure.

A primary gives way to replicas in one other zone only if it serves no client, and they have its last write (ADR 15).
The counts are those of `INFO commandstats`: https://valkey.io/commands/info/. They include the commands of a script or
a transaction, but neither expiry nor eviction. Rejected calls do not count, because their client was not served.
"""

import math
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.auth import acl
from valkeyctl.dataplane.info import parse_subfields
from valkeyctl.dataplane.server_info import ServerInfo

PING_BYTES = len(b"*1\r\n$4\r\nPING\r\n")
"""The size of a primary's ping in the replication stream. Every other command is longer."""
_STATS_PREFIX = "cmdstat_"

# In these sets, the name of a command includes its subcommands.
_SYSTEM_COMMANDS = frozenset(
    rule.removeprefix("+")
    for user in (acl.OPERATOR, acl.REPLICATION, acl.EXPORTER)
    for rule in acl.server_rules(cluster=False)[user]
)
_CONNECTION_COMMANDS = frozenset({"auth", "client", "command", "hello", "quit", "reset", "role", "select"})
IGNORED_COMMANDS = _SYSTEM_COMMANDS | _CONNECTION_COMMANDS
"""The commands that show no application: those of agents, probes, replicas and the exporter, and of a handshake."""

BLOCKING_POPS = frozenset(
    {"blmove", "blmpop", "blpop", "brpop", "brpoplpush", "bzmpop", "bzpopmax", "bzpopmin", "xreadgroup"}
)
"""The write commands that can block. They write nothing if they time out."""

NON_WRITING_COMMANDS = frozenset(
    {
        # The ACL category `@read`.
        *("bitcount", "bitfield_ro", "bitpos", "clusterscan", "dbsize", "dump", "exists", "expiretime", "geodist"),
        *("geohash", "geopos", "georadius_ro", "georadiusbymember_ro", "geosearch", "get", "getbit", "getrange"),
        *("hexists", "hexpiretime", "hget", "hgetall", "hkeys", "hlen", "hmget", "hpexpiretime", "hpttl"),
        *("hrandfield", "hscan", "hstrlen", "httl", "hvals", "keys", "lcs", "lindex", "llen", "lolwut", "lpos"),
        *("lrange", "memory", "mget", "object", "pexpiretime", "pfcount", "pttl", "randomkey", "scan", "scard"),
        *("sdiff", "sinter", "sintercard", "sismember", "smembers", "smismember", "sort_ro", "srandmember", "sscan"),
        *("strlen", "substr", "sunion", "touch", "ttl", "type", "xinfo", "xlen", "xpending", "xrange", "xread"),
        *("xrevrange", "zcard", "zcount", "zdiff", "zinter", "zintercard", "zlexcount", "zmscore", "zrandmember"),
        *("zrange", "zrangebylex", "zrangebyscore", "zrank", "zrevrange", "zrevrangebylex", "zrevrangebyscore"),
        *("zrevrank", "zscan", "zscore", "zunion"),
        # The commands that a script or a transaction runs have counts of their own.
        *("discard", "eval", "evalsha", "evalsha_ro", "fcall", "fcall_ro", "script", "unwatch", "watch"),
        # These change no key.
        *("echo", "psubscribe", "publish", "pubsub", "punsubscribe", "spublish", "ssubscribe", "subscribe"),
        *("sunsubscribe", "time", "unsubscribe", "wait", "waitaof"),
    }
)
"""The commands that are known to write nothing. Any other may, such as one of a module or of a later version."""


def is_among(command: str, commands: frozenset[str]) -> bool:
    """Return whether `commands` include `command`, which is a name such as `get` or `client|list`."""
    return command in commands or command.partition("|")[0] in commands


@dataclass(frozen=True)
class CommandCounts:
    """The commands of applications that a server has finished, and the related figures of the same `INFO` reply.

    Attributes:
        reads: The calls of `NON_WRITING_COMMANDS`.
        pops: The calls of `BLOCKING_POPS`.
        writes: The calls of all other commands, except `IGNORED_COMMANDS`.
        blocked: The commands that are still blocked. Valkey counts each as a call only when it replies.
        polls: The calls of `INFO`. Every poll adds one, so they show a `CONFIG RESETSTAT`.
        offset: The replication offset.
        has_backlog: Whether the server has a replication backlog. Without one, a write does not advance the offset.
    """

    reads: int = 0
    pops: int = 0
    writes: int = 0
    blocked: int = 0
    polls: int = 0
    offset: int = 0
    has_backlog: bool = False

    @classmethod
    def of(cls, server: ServerInfo) -> CommandCounts:
        """Read the counts from the reply to `INFO_WITH_COMMANDS`. Raises ValueError for a malformed number."""
        calls = {
            name.removeprefix(_STATS_PREFIX): int(parse_subfields(value).get("calls", "0"))
            for name, value in server.fields.items()
            if name.startswith(_STATS_PREFIX)
        }
        counted = {command: count for command, count in calls.items() if not is_among(command, IGNORED_COMMANDS)}
        reads = sum(count for command, count in counted.items() if is_among(command, NON_WRITING_COMMANDS))
        pops = sum(count for command, count in counted.items() if command in BLOCKING_POPS)
        return cls(
            reads=reads,
            pops=pops,
            writes=sum(counted.values()) - reads - pops,
            blocked=int(server.fields.get("blocked_clients", "0")),
            polls=calls.get("info", 0),
            offset=int(server.fields.get("master_repl_offset", "0")),
            has_backlog=server.fields.get("repl_backlog_active") == "1",
        )

    @property
    def finished(self) -> int:
        """Return the number of all finished commands."""
        return self.reads + self.pops + self.writes

    def were_reset_since(self, earlier: CommandCounts) -> bool:
        """Return whether `CONFIG RESETSTAT` has run since an earlier poll. It hides the commands before it."""
        return self.polls <= earlier.polls

    def may_have_finished_any_since(self, earlier: CommandCounts) -> bool:
        """Return whether the server may have replied to a command of an application since an earlier poll."""
        return self.were_reset_since(earlier) or self.finished != earlier.finished

    def may_have_received_any_since(self, earlier: CommandCounts) -> bool:
        """Return whether an application may have sent a command since an earlier poll.

        A blocking command counts when it arrives. Its end counts again only if it may have written, because a timeout
        also passes if the client is unreachable.
        """
        # A blocked client that disconnects cancels out one command of another. That must not hide a write or a pop.
        has_written = self.writes > earlier.writes or self.may_have_written_since(earlier)
        has_received = self.finished + self.blocked > earlier.finished + earlier.blocked
        return self.were_reset_since(earlier) or has_written or has_received

    def may_have_written_since(self, earlier: CommandCounts) -> bool:
        """Return whether a write command may have run since an earlier poll, and may have changed data."""
        has_write_command = self.writes > earlier.writes or self.pops > earlier.pops
        has_replicated_nothing = self.has_backlog and self.offset - earlier.offset <= PING_BYTES
        return (has_write_command or self.were_reset_since(earlier)) and not has_replicated_nothing


@dataclass(frozen=True)
class ClientActivity:
    """What the polls so far show of the clients. Before the first poll, the server counts as busy.

    Times are `fencing.boot_time` values, in seconds.

    Attributes:
        since: When the server process was first polled, or last polled as a linked replica. A replica that has not
            acknowledged since then may have an offset of another replication stream.
        served_at: When a poll last showed a new command of an application.
        last_write_from: A replica with a lower replication offset lacks all writes between the last two polls that had
            any. A replica that has reached it can lack only those writes, as after any failover.
        run_id: The server process of the last poll.
        counts: The counts of the last poll.
    """

    since: float = math.inf
    served_at: float = math.inf
    last_write_from: float = math.inf
    run_id: str | None = None
    counts: CommandCounts = field(default_factory=CommandCounts)

    def after(self, poll: ServerInfo, now: float) -> ClientActivity:
        """Return the activity including `poll`, which must be that of a serving server. It may repeat the last one."""
        counts = CommandCounts.of(poll)
        if poll.link_up or poll.run_id != self.run_id:
            # It is unknown which part of the stream so far contains writes, so a successor needs all of it.
            return ClientActivity(now, served_at=now, last_write_from=counts.offset, run_id=poll.run_id, counts=counts)
        if counts == self.counts or not counts.may_have_received_any_since(self.counts):
            return replace(self, counts=counts)
        if not counts.may_have_written_since(self.counts):
            return replace(self, served_at=now, counts=counts)
        # A replica that has received only a ping since the last poll has none of these writes.
        beyond_a_ping = self.counts.offset + PING_BYTES + 1
        return replace(self, served_at=now, last_write_from=beyond_a_ping, counts=counts)

    def is_unchanged_in(self, demoted: ServerInfo) -> bool:
        """Return whether the server is known to have finished no command of an application since the last poll.

        The demotion has closed the blocked clients, so their number shows nothing.
        """
        return demoted.run_id == self.run_id and not CommandCounts.of(demoted).may_have_finished_any_since(self.counts)
