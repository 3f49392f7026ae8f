"""The commands that applications have sent to a server, and whether they have changed its data. Pure.

The counts are those of `INFO commandstats`: https://valkey.io/commands/info/. They include the commands of a script or
a transaction, but neither expiry nor eviction. Rejected calls do not count, because their client was not served.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from valkeyctl.dataplane.auth import acl
from valkeyctl.dataplane.info import minor_version_tuple, parse_subfields
from valkeyctl.dataplane.server_info import ServerInfo

CHANGES = "rdb_changes_since_last_save"
EXPIRY_SECTIONS = ("stats", "commandstats")
"""The `INFO` sections that tell a write from expiry, on a server that `counts_expiry_as_change`."""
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
        *("phget", "phgetall", "phmget", "phpathcount", "phpathexists", "phpathscan", "phprefixes", "phscan"),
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
        # Cluster clients, monitoring and a restore send these.
        *("acl", "asking", "commandlog", "config|get", "function|dump", "function|list", "function|stats", "hotkeys"),
        *("lastsave", "latency", "readonly", "readwrite", "slowlog", "cluster|count-failure-reports"),
        *("cluster|countkeysinslot", "cluster|getkeysinslot", "cluster|getslotmigrations", "cluster|info"),
        *("cluster|keyslot", "cluster|links", "cluster|myshardid", "cluster|nodes", "cluster|replicas"),
        *("cluster|shards", "cluster|slaves", "cluster|slot-stats", "cluster|slots"),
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


def counts_expiry_as_change(info: Mapping[str, str]) -> bool:
    """Return whether `CHANGES` includes the keys and hash fields that the server expires in the background."""
    return (minor_version_tuple(info.get("valkey_version", "")) or (0, 0)) >= (9, 2)


def has_saved(before: Mapping[str, str], after: Mapping[str, str]) -> bool:
    """Return whether an RDB save has ended between two observations of a server. It resets `CHANGES`."""
    return any(before.get(name) != after.get(name) for name in ("rdb_last_save_time", "rdb_saves"))


def has_changed_by_write(before: Mapping[str, str], after: Mapping[str, str]) -> bool:
    """Return whether `CHANGES` differs between two `INFO` replies of a server, unless only expiry can be the cause.

    The count of expired keys alone could hide a write, because a key that expires on access is in that count, but is
    no change. So no command that may write must have run either. Without `EXPIRY_SECTIONS`, every change is a write.
    """
    changes = _increase(CHANGES, before, after)
    if not counts_expiry_as_change(after):
        return changes != 0
    if changes == 0 and not has_saved(before, after):
        return False
    expired = _increase("expired_keys", before, after) + _increase("expired_fields", before, after)
    earlier = CommandCounts.of(ServerInfo(before))
    later = CommandCounts.of(ServerInfo(after))
    has_write_command = (later.writes, later.pops) != (earlier.writes, earlier.pops)
    return changes > expired or has_write_command or later.were_reset_since(earlier)


def _increase(name: str, before: Mapping[str, str], after: Mapping[str, str]) -> int:
    return int(after.get(name, 0)) - int(before.get(name, 0))
