"""The built-in ACL users of servers and Sentinels: their names, their rules, and the ACL file format (ADR 20).

Every rule must be valid on every version that gets it, because a server does not start with an unknown command in its
ACL file.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from hashlib import sha256

Rules = tuple[str, ...]

# A system user's name is also the key of its password in the system Secret.
DEFAULT = "default"
"""The user of applications."""
OPERATOR = "_operator"
"""The user of `pulumi up`, `status`, the agents and the liveness probe."""
REPLICATION = "_replication"
"""The user with which a server authenticates to its primary, or to the target of an atomic slot migration."""
SENTINEL = "_sentinel"
"""The user with which a Sentinel authenticates to the servers and to other Sentinels."""
EXPORTER = "_exporter"
"""The user of the metrics exporter."""
BACKUP = "_backup"
"""The user of the backup Job. It exists even without `backup`, so that adding that key replaces no Pod."""
RESTORE = "_restore"
"""The user of the Jobs that restore data. It can write keys, but not read them."""
ADMIN = "_admin"
"""The unrestricted user of `cli.sh`. It is meant for people, and no program depends on it."""

COPIES_PREFIX = "_copies."
"""The prefix of one disabled user on a Sentinel for each monitored name. Its passwords record which ones of `DEFAULT`
are copies from that instance, because several instances can share a Sentinel."""

INSTANCE_USERS = (OPERATOR, REPLICATION, EXPORTER, BACKUP, RESTORE, ADMIN)
"""The users with a password in an instance's system Secret."""
SENTINEL_SET_USERS = (OPERATOR, SENTINEL)
"""The users whose passwords are rotated in a Sentinel set's system Secret. This `OPERATOR` is valid only on Sentinels.

The Secret also has the password of `EXPORTER`, which is not rotated: Sentinel Pods have no agent to pass on a new one.
"""


@dataclass(frozen=True)
class User:
    """One line of an ACL file.

    Attributes:
        hashes: The accepted passwords, each as returned by `password_hash`.
        rules: ACL rules, which the server applies from left to right to a user without permissions.
    """

    name: str
    hashes: tuple[str, ...] = field(repr=False)
    rules: Rules
    enabled: bool = True

    @property
    def arguments(self) -> Rules:
        """Return the arguments of `ACL SETUSER <name>` that create this user."""
        passwords = (f"#{digest}" for digest in dict.fromkeys(self.hashes))
        return ("on" if self.enabled else "off", "sanitize-payload", *passwords, *self.rules)


def password_hash(password: bytes) -> str:
    """Return the SHA-256 hash of a password in hexadecimal, as ACL rules and `ACL LIST` contain it."""
    return sha256(password).hexdigest()


def render_users(users: Iterable[User]) -> str:
    """Return the text of an ACL file. It contains only hashes of passwords."""
    return "".join(f"user {user.name} {' '.join(user.arguments)}\n" for user in users)


def listed_hashes(acl_list: object) -> frozenset[tuple[str, str]]:
    """Return the pairs of user name and password hash in a reply to `ACL LIST`, or none for an error reply.

    This shows whether a server accepts a password without an `AUTH` that could fail and appear in `ACL LOG`.
    """
    lines: list[object] = acl_list if isinstance(acl_list, list) else []  # pyright: ignore[reportUnknownVariableType]
    users = (line.decode(errors="replace").split() for line in lines if isinstance(line, bytes))
    return frozenset((words[1], word[1:]) for words in users for word in words[2:] if word.startswith("#"))


def copied_hashes(listed: Iterable[tuple[str, str]], *, besides: str = "") -> set[str]:
    """Return the hashes among a Sentinel's `listed_hashes` that instances have copied, omitting the user `besides`."""
    return {digest for user, digest in listed if user.startswith(COPIES_PREFIX) and user != besides}


def _allow(*commands: str) -> Rules:
    return tuple(f"+{command}" for command in dict.fromkeys(commands))


# The commands of `OPERATOR` on the servers. `tests/unit/dataplane/test_acl.py` compares them with the source code.
KEY_SIZE_COMMANDS = ("cluster|getkeysinslot", "hlen", "llen", "memory|usage", "scan", "scard", "type", "xlen", "zcard")
"""The commands of the scripts that measure keys before they migrate. None of them returns a value."""
CLUSTER_COMMANDS = (
    "cluster|nodes",
    "cluster|info",
    "cluster|countkeysinslot",
    "cluster|meet",
    "cluster|set-config-epoch",
    "cluster|addslotsrange",
    "cluster|delslotsrange",
    "cluster|bumpepoch",
    "cluster|replicate",
    "cluster|reset",
    "cluster|failover",
    "cluster|forget",
    "cluster|setslot",
    "cluster|slot-stats",
    "config|get",
    "config|set",
    "flushall",
    "function|list",
    "function|dump",
    "function|restore",
    "info",
    "migrate",
    "replconf",
    "restore-asking",
    "select",
    *KEY_SIZE_COMMANDS,
)
"""The commands that reconcile a cluster. They need all keys, because `MIGRATE` writes to its target as this user."""
GROUP_COMMANDS = (
    *("acl|list", "client|kill", "client|pause", "client|unpause", "config|get", "config|set"),
    *("exec", "failover", "info", "multi", "replicaof"),
)
"""The commands that reconcile and switch over a replication group, with or without Sentinels."""
ROLLOUT_COMMANDS = ("bgrewriteaof",)
"""The commands that prepare a rollout to a lower memory limit."""
TYPE_SCAN_COMMANDS = ("scan", "select", "type")
"""The commands of the script that finds the keys of a module before its removal. None of them returns a value."""
PAUSE_COMMANDS = ("client|pause", "client|unpause", "config|set", "info")
"""The commands that prepare a pause."""
TOP_COMMANDS = (
    *("client|list", "config|get", "info", "slowlog|get"),
    *("eval_ro", "memory|usage", "object|freq", "pttl", "readonly", "scan", "select", "type"),
)
"""The commands of `valkeyctl top` in every topology. Those that sample keys need all keys, but return no value."""
TOP_COMMANDS_SINCE_9_2 = ("hotkeys|get",)
"""The commands of `valkeyctl top` that only a server of a known version gets, because older ones reject them."""
NO_EVICT = ("CLIENT", "NO-EVICT", "ON")
"""The command that exempts a connection of a system user from `maxmemory-clients`."""
AGENT_COMMANDS = (
    "acl|deluser",
    "acl|getuser",
    "acl|list",
    "acl|load",
    "acl|setuser",
    "bgsave",
    "client|kill",
    "client|list",
    "client|no-evict",
    "cluster|myid",
    "eval_ro",
    "exec",
    "function|kill",
    "memory|purge",
    "module|list",
    "multi",
    "ping",
    "replconf",
    "script|kill",
    "shutdown",
)
"""The additional commands of the agents, the liveness probe, password rotation and the check of the modules."""

RESTORE_COMMANDS = (
    "client|no-evict",
    "cluster|nodes",
    "del",
    "eval",
    "exists",
    "flushall",
    "function|flush",
    "function|restore",
    "info",
    "persist",
    "pexpireat",
    "restore",
    "select",
    "wait",
)
"""The commands of the user `_restore`, besides those that build keys."""
STAGING_MARK = "valkeyctl-restoring:"
"""Follows the hash tag in the name under which `restore-keys` builds a large key."""
_KEY_BUILDING_RULES = (
    # `%W~*` does not match the key with the empty name.
    *("%W~*", "%W~"),
    *_allow("set", "setrange", "rpush", "sadd", "zadd", "xadd", "xsetid", "xtrim", "xgroup", "xclaim"),
    *_allow("strlen", "llen", "scard", "zcard", "xlen"),
    # It includes the commands for the TTLs of fields, whose names Valkey 8 would reject.
    "+@hash",
    # `RENAME` needs the permission to read its source.
    f"(%W~* %W~ ~{{*}}{STAGING_MARK}* +rename)",
)
"""The rules with which `_restore` writes strings, and large keys in pieces. `%W` denies `SET … GET` and `HGET`."""
SOURCE_COMMANDS = ("cluster|slots", "dump", "function|dump", "info", "pexpiretime", "pttl", "scan", "select")
"""The commands that a restore runs on a running source, as a user that the spec names. None of them writes."""
TRACKING_COMMANDS = ("client|id", "client|tracking", "cluster|nodes", "ping", "randomkey", "subscribe")
"""The additional commands with which a copy keeps up with a source that is being written."""
INVALIDATION_CHANNEL = "__redis__:invalidate"
"""The channel on which a source reports its changed keys."""

_CLUSTER_ADMIN_COMMANDS_IN_8 = tuple(
    f"cluster|{name}"
    for name in (
        *("addslots", "addslotsrange", "bumpepoch", "count-failure-reports", "delslots", "delslotsrange", "failover"),
        *("flushslots", "forget", "meet", "replicas", "replicate", "reset", "saveconfig", "set-config-epoch"),
        *("setslot", "slaves"),
    )
)


def _allow_cluster_commands_since_9(needed: Collection[str] = ()) -> Rules:
    """Return rules that allow the `CLUSTER` subcommands of Valkey 9 without naming them, which Valkey 8 would reject.

    The rules allow `CLUSTER` as a whole, and then deny the older administrative subcommands that are not `needed`.
    """
    return ("+cluster", *(f"-{command}" for command in _CLUSTER_ADMIN_COMMANDS_IN_8 if command not in needed))


HELLO_CHANNEL = "__sentinel__:hello"
"""The channel on which Sentinels announce themselves and the primary. A forged message redirects all Sentinels."""


def _patterns_except(name: str) -> Rules:
    """Return glob patterns that together match every string except `name`. ACL rules cannot deny a channel."""
    differing = (f"{name[:length]}[^{name[length]}]*" for length in range(len(name)))
    shorter = (name[:length] for length in range(len(name)))
    return (*differing, *shorter, f"{name}?*")


SENTINEL_CHANNEL_GUARD: Rules = (
    "-publish",
    # With `acl-pubsub-default allchannels`, a selector starts with all channels, and the server rejects any pattern.
    f"(+publish resetchannels {' '.join(f'&{pattern}' for pattern in _patterns_except(HELLO_CHANNEL))})",
)
"""Rules that allow `PUBLISH` on every channel except `HELLO_CHANNEL`.

Only `PUBLISH` moves into a selector. `PSUBSCRIBE` needs `&*`, because the server compares its patterns literally.
"""

DEFAULT_COMMAND_RULES: Rules = (
    "+@all",
    "-@admin",
    # It makes the server connect to any address.
    "-migrate",
    # Read-only commands of the admin category that client libraries and job queues use.
    *_allow("role", "lastsave", "client|list", "cluster|replicas", "cluster|slaves", "module|list"),
)
DEFAULT_RULES: Rules = ("~*", "&*", *DEFAULT_COMMAND_RULES, *SENTINEL_CHANNEL_GUARD)
"""The rules of `DEFAULT`: all data commands, and no administration."""

UNRESTRICTED: Rules = ("~*", "&*", "+@all")


def allows_all_writes(rules: Rules) -> bool:
    """Return whether `rules` are known to allow every write that `DEFAULT_RULES` allow."""
    words = set(" ".join(rules).lower().split())
    harmless = {*" ".join(DEFAULT_RULES).split(), "nopass", "-keys", "-config", "-debug", "-shutdown"}
    # The rules in a selector do not add up with the others.
    root = " ".join(rules).partition("(")[0].split()
    return {"~*", "+@all"} <= set(root) and all(word.startswith(("+", "&")) for word in words - harmless)


_REPLICA_RULES = _allow("ping", "replconf", "psync", "sync")
"""Source: https://valkey.io/topics/acl/, "ACL rules for Sentinel and Replicas". Dual-channel replication uses SYNC."""

_SLOT_IMPORT_RULES: Rules = (
    "~*",
    # Every built-in command is fast or slow, so this leaves the commands of modules that declare no category.
    *("+@all", "-@fast", "-@slow"),
    *("+@write", "-flushall", "-flushdb", "-swapdb", "-migrate", "-function"),
    # `PFCOUNT` is not in `@write`, but it is replicated when it updates the cached cardinality.
    *_allow("pfcount", "select", "multi", "exec"),
    *_allow_cluster_commands_since_9(),
)
"""The rules for atomic slot migration, whose source runs `CLUSTER SYNCSLOTS` and replays writes on the target."""

EXPORTER_RULES: Rules = _allow(
    "ping",
    "info",
    "client|setname",
    "cluster|info",
    "latency|latest",
    "latency|histogram",
    "slowlog|len",
    # The exporter skips this command only together with `SLOWLOG LEN`, and denying it would fill `ACL LOG`.
    "slowlog|get",
)
"""The rules of `EXPORTER`. They omit `CONFIG GET`, which returns the replication password."""

BACKUP_COMMANDS = (
    "client|no-evict",
    "client|no-touch",
    "dump",
    "function|dump",
    "info",
    "pexpiretime",
    "replconf",
    "scan",
    "select",
    "sync",
)
"""The commands of `BACKUP`. `SYNC` returns the whole dataset, but none of them changes it."""
BACKUP_COMMANDS_IN_CLUSTER = ("cluster|nodes", "client|list", "readonly")
"""The commands with which `BACKUP` reads a node's slots, detects slot migrations, and reads a replica's keys."""

SENTINEL_RULES_ON_SERVERS: Rules = (
    "resetchannels",
    f"&{HELLO_CHANNEL}",
    *_allow("ping", "info", "role", "publish", "subscribe", "multi", "exec", "replicaof", "slaveof"),
    *_allow("config|rewrite", "client|kill", "client|setname", "script|kill"),
    # Since 9.0, Sentinels use these commands for a coordinated failover, also on older servers, which support them.
    # Without the permissions, every such failover is aborted.
    *_allow("failover", "client|pause", "client|unpause"),
)
"""The rules of `SENTINEL` on the servers: these commands and one channel, but no keys.

Source: https://valkey.io/topics/sentinel/, "Sentinel and Valkey authentication", and `sentinel.conf`.
"""


def server_rules(*, cluster: bool, version: tuple[int, ...] = ()) -> Mapping[str, Rules]:
    """Return the rules of `DEFAULT` and the `INSTANCE_USERS` by name, for a cluster or for a replication group."""
    shared = (*ROLLOUT_COMMANDS, *TYPE_SCAN_COMMANDS, *PAUSE_COMMANDS, *TOP_COMMANDS, *AGENT_COMMANDS)
    if version >= (9, 2):
        shared += TOP_COMMANDS_SINCE_9_2
    # `BACKUP` also reads an instance that is the source of another one.
    backup = (*BACKUP_COMMANDS, *(BACKUP_COMMANDS_IN_CLUSTER if cluster else ()), *SOURCE_COMMANDS, *TRACKING_COMMANDS)
    if cluster:
        operator = ("~*", *_allow_cluster_commands_since_9(CLUSTER_COMMANDS), *_allow(*CLUSTER_COMMANDS, *shared))
    else:
        # `%R~*` does not match the key with the empty name.
        operator = ("%R~*", "%R~", *_allow(*GROUP_COMMANDS, *shared))
    return {
        DEFAULT: DEFAULT_RULES,
        OPERATOR: operator,
        REPLICATION: (*_SLOT_IMPORT_RULES, *_REPLICA_RULES) if cluster else _REPLICA_RULES,
        EXPORTER: EXPORTER_RULES,
        BACKUP: ("~*", "resetchannels", f"&{INVALIDATION_CHANNEL}", *_allow(*backup)),
        RESTORE: (*_KEY_BUILDING_RULES, *_allow(*RESTORE_COMMANDS)),
        ADMIN: UNRESTRICTED,
    }


# The rules on the Sentinels. They are tested with real failovers on every supported minor version.
SENTINEL_COMMANDS = (
    "client|no-evict",
    "info",
    "sentinel|ckquorum",
    "sentinel|debug",
    "sentinel|failover",
    "sentinel|flushconfig",
    "sentinel|master",
    "sentinel|monitor",
    "sentinel|myid",
    "sentinel|remove",
    "sentinel|replicas",
    "sentinel|reset",
    "sentinel|sentinels",
    "sentinel|set",
)
"""The commands with which `OPERATOR` reconciles the Sentinels."""
SENTINEL_ROTATION_COMMANDS = ("acl|list", "acl|setuser", "sentinel|config")
"""The commands with which `OPERATOR` checks and changes the passwords of a running Sentinel."""

SENTINEL_RULES_ON_SENTINELS: Rules = (
    "resetchannels",
    f"&{HELLO_CHANNEL}",
    *_allow("ping", "publish", "subscribe", "client|setname"),
    *_allow("sentinel|is-master-down-by-addr", "sentinel|is-primary-down-by-addr"),
)
"""The rules of `SENTINEL` on other Sentinels: `PING`, hello messages, down checks and votes."""

CLIENT_RULES_ON_SENTINELS: Rules = (
    "allchannels",
    *_allow("ping", "auth", "hello", "role", "info", "command"),
    *_allow("client|id", "client|setname", "client|setinfo", "client|getname"),
    # valkey-go and rueidis enable client-side caching on every connection, and close it if that is denied.
    "+client|tracking",
    *_allow("subscribe", "psubscribe", "unsubscribe", "punsubscribe"),
    *_allow("sentinel|get-master-addr-by-name", "sentinel|get-primary-addr-by-name"),
    *_allow("sentinel|master", "sentinel|masters", "sentinel|primary", "sentinel|primaries"),
    *_allow("sentinel|replicas", "sentinel|slaves", "sentinel|sentinels", "sentinel|ckquorum", "sentinel|myid"),
)
"""The rules of `DEFAULT` on the Sentinels: queries and event subscriptions, but no changes."""

RULES_ON_SENTINELS: Mapping[str, Rules] = {
    DEFAULT: CLIENT_RULES_ON_SENTINELS,
    OPERATOR: _allow(*SENTINEL_COMMANDS, *SENTINEL_ROTATION_COMMANDS, "acl|log"),
    SENTINEL: SENTINEL_RULES_ON_SENTINELS,
    EXPORTER: (
        *_allow("ping", "info", "client|setname"),
        *_allow("sentinel|masters", "sentinel|slaves", "sentinel|sentinels", "sentinel|ckquorum"),
    ),
}
"""The rules of each user on a Sentinel. Sentinels have no `ADMIN`, so `OPERATOR` may read `ACL LOG`."""
