"""The directives that the components manage, each with the reason why `config` cannot set it."""

from fnmatch import fnmatchcase
from functools import cache

from valkeyctl.dataplane.model import CLIENT_PORT

DATA_DIR = "/data"
#: How long a primary that shuts down waits for its replicas to catch up, or for its failover to complete.
SHUTDOWN_TIMEOUT_S = 10

#: Directives or glob patterns, separated by spaces, with the reason why they are reserved.
RESERVED: tuple[tuple[str, str], ...] = (
    # Networking.
    (
        "port bind bind-source-addr unixsocket unixsocketgroup unixsocketperm",
        "clients, peers and probes depend on the listening addresses",
    ),
    ("protected-mode", "other Pods must be able to connect, and a password is always required"),
    ("cluster-port", "each cluster has its own bus port, so that a reused Pod IP cannot connect two clusters"),
    (
        "tls-port tls-cluster tls-replication tls-*-file tls-*-file-pass tls-ca-cert-dir tls-auto-reload-interval",
        "use `networking.tls`",
    ),
    ("tls-auth-clients", "use `networking.tls.clientAuth`"),
    ("rdma-*", "only TCP is supported"),
    # Topology and replication.
    (
        "cluster-enabled cluster-config-file cluster-config-save-behavior",
        "cluster mode is determined by `architecture`",
    ),
    ("cluster-allow-replica-migration cluster-migration-barrier", "a replica must stay in its StatefulSet's shard"),
    ("cluster-replica-no-failover", "automatic failover must stay enabled"),
    ("cluster-blacklist-ttl", "`CLUSTER FORGET` must keep its default ban of 60 seconds"),
    ("replicaof", "replication is determined by `shards` and `replicas`"),
    (
        "cluster-announce-* replica-announce-ip replica-announce-port",
        "each Pod announces its own host name and address; see `networking.access`",
    ),
    ("cluster-preferred-endpoint-type", "use `networking.access.hostnames`"),
    ("availability-zone", "it is set from the zone of the Pod's Kubernetes node"),
    ("replica-read-only", "writes to a replica would be lost"),
    (
        "repl-diskless-sync repl-diskless-sync-delay repl-diskless-load",
        "a full sync is always diskless and starts immediately",
    ),
    ("replica-ignore-disk-write-errors", "a replica with a full disk must keep its in-memory copy"),
    ("rdb-del-sync-files", "a server without persistence must not load a stale RDB file from a full sync"),
    (
        "repl-backlog-ttl",
        "failover compares replication offsets, which an RDB file records only while the backlog exists",
    ),
    ("import-mode", "it is meant only for the duration of a data import"),
    # Authentication and ACL.
    ("requirepass primaryauth primaryuser", "passwords do not belong in the stack config; use `auth.passwordSecret`"),
    ("aclfile user", "the agents write the ACL file; use `users`"),
    ("tls-auth-clients-user", "use `networking.tls.clientAuth.certificateUser`"),
    ("rename-command", "probes and `pulumi up` use the standard command names; deny the command in `users` instead"),
    (
        "enable-debug-command enable-module-command enable-protected-configs",
        "it would let any authenticated client run code or write files in the container",
    ),
    # Files and the process.
    ("dir dbfilename appendfilename appenddirname", "the files are on the volume mounted at /data"),
    ("logfile syslog-*", "the server logs to standard output, for `kubectl logs`"),
    ("include", "all settings must be in `config`"),
    ("loadmodule", "use the instance key `modules`"),
    ("daemonize supervised pidfile", "the kubelet supervises the process"),
    ("oom-score-adj oom-score-adj-values", "Kubernetes sets it from the requests and limits"),
    (
        "shutdown-on-sigterm shutdown-on-sigint shutdown-timeout",
        "a primary must switch over to a replica before it stops",
    ),
)

#: The reserved directives that every server starts with.
PROCESS = {
    "bind": "* -::*",
    "protected-mode": "no",
    "dir": DATA_DIR,
    "daemonize": "no",
    "supervised": "no",
    "logfile": "",
    "pidfile": "",
}
CLUSTER_MODE = {"cluster-enabled": "yes", "cluster-config-file": "nodes.conf"}
#: The reserved directives that the agents apply to every server.
REPLICATION = {
    "replica-read-only": "yes",
    # Start a diskless full sync immediately. Valkey's default delay would add 5 s to each one.
    "repl-diskless-sync": "yes",
    "repl-diskless-sync-delay": "0",
    # Load the RDB directly from the socket if the replica has no data to lose.
    "repl-diskless-load": "on-empty-db",
    # Otherwise a full disk would crash a replica repeatedly and lose its in-memory copy. The agent reports the disk.
    "replica-ignore-disk-write-errors": "yes",
    # Otherwise a disk-based sync leaves an RDB file, which a server without persistence could load months later.
    "rdb-del-sync-files": "yes",
    # An RDB records the replication offset only while a backlog exists. If the backlog were freed after an hour without
    # replicas, the newest data would appear older than that of a replica that was offline.
    "repl-backlog-ttl": "0",
    "shutdown-timeout": str(SHUTDOWN_TIMEOUT_S),
}

#: The values that reserved directives have on every server. `config` may repeat them, so that an existing valkey.conf
#: needs few edits.
_FIXED_VALUES = {
    **PROCESS,
    **REPLICATION,
    "appenddirname": "appendonlydir",
    "appendfilename": "appendonly.aof",
    "dbfilename": "dump.rdb",
    "enable-debug-command": "no",
    "enable-module-command": "no",
    "enable-protected-configs": "no",
    "import-mode": "no",
    "oom-score-adj": "no",
    "oom-score-adj-values": "0 200 800",
    "shutdown-on-sigint": "default",
    "syslog-enabled": "no",
}
_FIXED_IN_CLUSTER = {
    **CLUSTER_MODE,
    "cluster-allow-replica-migration": "no",
    "cluster-blacklist-ttl": "60",
    "cluster-migration-barrier": "1",
    "cluster-replica-no-failover": "no",
}
_FIXED_IN_REPLICATION = {"cluster-enabled": "no", "replica-priority": "100"}


def fixed_values(*, cluster: bool, tls: bool) -> dict[str, str]:
    """Return the reserved directives that `config` may set, each with the only value that it may have."""
    transport = {
        "port": "0" if tls else str(CLIENT_PORT),
        "tls-port": str(CLIENT_PORT) if tls else "0",
        "tls-replication": "yes" if tls else "no",
        "tls-cluster": "yes" if tls and cluster else "no",
    }
    topology = _FIXED_IN_CLUSTER if cluster else _FIXED_IN_REPLICATION
    return {**_FIXED_VALUES, **transport, **topology}


#: Valid directives that `CONFIG GET` does not list. They are candidates for spelling suggestions.
UNLISTED_DIRECTIVES = ("include", "loadmodule", "rename-command", "user")


#: Directives that are also reserved in a replication group. These entries take precedence, because their reasons are
#: more specific.
RESERVED_FOR_REPLICATION: tuple[tuple[str, str], ...] = (
    ("cluster-*", "it applies only to `architecture: cluster`"),
    ("min-replicas-to-write", "use the instance key `minReplicasToWrite`"),
    ("min-replicas-max-lag", "use the instance key `minReplicasMaxLagSeconds`"),
    ("replica-priority", "the replica with the newest data is always promoted"),
)


@cache
def reserved_reason(name: str, *, cluster: bool = True) -> str:
    """Return why `config` cannot set `name`, or "" if it can. `cluster` is whether the servers run in cluster mode."""
    table = RESERVED if cluster else (*RESERVED_FOR_REPLICATION, *RESERVED)
    return next((reason for patterns, reason in table if any(fnmatchcase(name, p) for p in patterns.split())), "")
