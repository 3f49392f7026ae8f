"""Descriptions and example values of the Valkey settings that a stack config may set.

Editors show them for the keys under `config`, through the JSON schema. A test fails if a setting has no description.
"""

from collections.abc import Mapping
from typing import Any

#: Legacy name → current name. The server accepts both.
_ALIASES: Mapping[str, str] = {
    "aof_rewrite_cpulist": "aof-rewrite-cpulist",
    "bgsave_cpulist": "bgsave-cpulist",
    "bio_cpulist": "bio-cpulist",
    "hash-max-ziplist-entries": "hash-max-listpack-entries",
    "hash-max-ziplist-value": "hash-max-listpack-value",
    "list-max-ziplist-size": "list-max-listpack-size",
    "lua-time-limit": "busy-reply-threshold",
    "server_cpulist": "server-cpulist",
    "slowlog-log-slower-than": "commandlog-execution-slower-than",
    "slowlog-max-len": "commandlog-slow-execution-max-len",
    "zset-max-ziplist-entries": "zset-max-listpack-entries",
    "zset-max-ziplist-value": "zset-max-listpack-value",
}

_MEANINGS: Mapping[str, str] = {
    "acl-pubsub-default": "Default Pub/Sub channel permissions of new ACL users: all channels or none",
    "acllog-max-len": (
        "Maximum number of entries in `ACL LOG`, which records denied commands and failed authentications"
    ),
    "active-defrag-cycle-max": "Maximum CPU share of active defragmentation, in percent",
    "active-defrag-cycle-min": "Minimum CPU share of active defragmentation while it runs, in percent",
    "active-defrag-cycle-us": "Duration of one defragmentation cycle, during which commands wait, in microseconds",
    "active-defrag-ignore-bytes": "Fragmented memory below which defragmentation does not start, in bytes",
    "active-defrag-max-scan-fields": "Maximum number of elements of a key that is defragmented in a single step",
    "active-defrag-threshold-lower": "Fragmentation at which defragmentation starts, in percent",
    "active-defrag-threshold-upper": (
        "Fragmentation at which defragmentation uses `active-defrag-cycle-max`, in percent"
    ),
    "active-expire-effort": (
        "Effort spent on removing expired keys, 1 to 10. Higher values free memory sooner and use more CPU"
    ),
    "activedefrag": "Whether the server defragments memory while it runs",
    "activerehashing": (
        "Whether resized key tables are also rehashed in the background, rather than only during commands"
    ),
    "always-show-logo": "Whether the startup log includes the logo when the output is not a terminal",
    "aof-load-truncated": "Whether the server loads a truncated AOF, discarding the incomplete command at its end",
    "aof-rewrite-cpulist": "CPUs for the AOF rewrite process; empty for any",
    "aof-rewrite-incremental-fsync": "Whether an AOF rewrite calls fsync every 4 MiB instead of once at the end",
    "aof-timestamp-enabled": "Whether the AOF records timestamps, for point-in-time recovery",
    "aof-use-rdb-preamble": "Whether a rewritten AOF starts with an RDB snapshot, which loads faster",
    "appendfsync": "When the AOF is synced to disk: after every write, every second, or when the kernel decides",
    "appendonly": (
        "Whether writes are logged to the AOF, from which a restarted server loads its data. Enabled by default with "
        "`persistence`"
    ),
    "auto-aof-rewrite-min-size": "Minimum AOF size for an automatic rewrite, in bytes",
    "auto-aof-rewrite-percentage": "AOF growth that triggers an automatic rewrite, in percent; 0 disables it",
    "bgsave-cpulist": "CPUs for the process that writes RDB snapshots; empty for any",
    "bio-cpulist": "CPUs for the background I/O threads; empty for any",
    "busy-reply-threshold": (
        "Script run time after which other clients receive `BUSY`, in milliseconds; 0 makes them wait"
    ),
    "client-output-buffer-limit": (
        "Output buffer size at which a client is disconnected. For each client class: a hard limit, a soft limit, and "
        "the seconds for which the soft limit may be exceeded; 0 for no limit. The defaults are shares of the "
        "memory limit"
    ),
    "client-query-buffer-limit": "Size of unprocessed input at which a client is disconnected, in bytes",
    "cluster-allow-pubsubshard-when-down": "Whether sharded Pub/Sub continues while the cluster is down",
    "cluster-allow-reads-when-down": "Whether a node serves reads of its own slots while the cluster is down",
    "cluster-databases": "Number of databases in cluster mode; clients choose one with `SELECT`",
    "cluster-link-sendbuf-limit": "Send buffer size at which a cluster bus link is closed, in bytes; 0 for no limit",
    "cluster-manual-failover-timeout": (
        "Time limit of a manual failover, during which writes are paused, in milliseconds"
    ),
    "cluster-node-timeout": "Time after which an unreachable node is considered failed, in milliseconds",
    "cluster-replica-priority": "Rank of a replica in a failover. It has no effect, because all members share it",
    "cluster-replica-validity-factor": (
        "Maximum disconnection time of a replica that can still be promoted, as a multiple of `cluster-node-timeout`; "
        "0 for no limit"
    ),
    "cluster-require-full-coverage": "Whether all shards reject requests when any slot is not served",
    "cluster-slot-migration-log-max-len": "Number of completed migrations that `CLUSTER GETSLOTMIGRATIONS` retains",
    "cluster-slot-stats-enabled": "Whether CPU time and traffic are tracked per slot, for `CLUSTER SLOT-STATS`",
    "commandlog-execution-slower-than": (
        "Execution time above which a command is logged as slow, in microseconds; 0 logs all commands, -1 none"
    ),
    "commandlog-large-reply-max-len": "Maximum number of large replies in the command log",
    "commandlog-large-request-max-len": "Maximum number of large requests in the command log",
    "commandlog-reply-larger-than": (
        "Size above which a reply is logged as large, in bytes; 0 logs all replies, -1 none"
    ),
    "commandlog-request-larger-than": (
        "Size above which a request is logged as large, in bytes; 0 logs all requests, -1 none"
    ),
    "commandlog-slow-execution-max-len": "Maximum number of slow commands in the command log",
    "crash-log-enabled": "Whether the server logs a crash report",
    "crash-memcheck-enabled": "Whether the crash report includes a memory test",
    "databases": "Number of databases outside cluster mode; clients choose one with `SELECT`",
    "disable-thp": "Whether the server disables transparent huge pages, which increase latency",
    "dual-channel-replication-enabled": (
        "Whether a full sync sends the RDB and new writes over separate connections, so that the replica buffers those "
        "writes instead of the primary"
    ),
    "extended-redis-compatibility": "Whether the server identifies itself as Redis, for clients that require it",
    "forkless-infrastructure-enabled": "Whether each key has the metadata that forkless saves need",
    "forkless-policy": "Whether saves and full syncs run in a thread where they can, or always fork",
    "hash-max-listpack-entries": "Maximum number of fields of a hash in the compact listpack encoding",
    "hash-max-listpack-value": "Maximum field or value length of a hash in the compact listpack encoding, in bytes",
    "hash-seed": "String that keeps the `SCAN` order stable across restarts and failovers; empty for a random seed",
    "hide-user-data-from-log": "Whether keys, values and user names are omitted from the log",
    "hll-sparse-max-bytes": (
        "Maximum size of a HyperLogLog in the sparse encoding, which trades CPU for memory, in bytes"
    ),
    "hotkeys-sampling-percentage": "Share of the accesses that `HOTKEYS` counts, in percent",
    "hotkeys-top-k": "Number of keys that `HOTKEYS` tracks. 0 turns the tracking off",
    "hotkeys-window-seconds": "Period over which `HOTKEYS` counts accesses, in seconds",
    "hz": "Frequency of background tasks such as key expiration, 1 to 500 times per second",
    "ignore-warnings": "Space-separated names of warnings that do not prevent the server from starting",
    "io-threads": "Number of threads that read requests and write replies; 1 uses only the main thread",
    "jemalloc-bg-thread": "Whether a jemalloc background thread returns freed memory to the operating system",
    "latency-monitor-threshold": (
        "Minimum duration of the events that `LATENCY` records, in milliseconds; 0 disables it"
    ),
    "latency-tracking": "Whether latency is tracked per command, for `LATENCY HISTOGRAM`",
    "latency-tracking-info-percentiles": "Latency percentiles that `INFO latencystats` reports for each command",
    "lazyfree-lazy-eviction": "Whether the memory of evicted keys is freed in the background",
    "lazyfree-lazy-expire": "Whether the memory of expired keys is freed in the background",
    "lazyfree-lazy-server-del": "Whether the memory of values that a command replaces is freed in the background",
    "lazyfree-lazy-user-del": "Whether `DEL` frees memory in the background, like `UNLINK`",
    "lazyfree-lazy-user-flush": "Whether `FLUSHALL` and `FLUSHDB` default to `ASYNC`",
    "lfu-decay-time": "Minutes after which a key's LFU counter is decremented; 0 disables decay",
    "lfu-log-factor": "Growth factor of the LFU counter. Higher values distinguish frequently accessed keys better",
    "list-compress-depth": "Number of uncompressed nodes at each end of a list; 0 disables compression",
    "list-max-listpack-size": (
        "Maximum number of elements per list node; -1 to -5 set a size of 4, 8, 16, 32 or 64 KiB instead"
    ),
    "locale-collate": "Locale for sorting and comparing strings; empty for the container's locale",
    "log-format": "Format of log lines. Valkey 8.1 does not support `json`",
    "log-timestamp-format": "Format of log timestamps",
    "loglevel": "Log verbosity, from `debug` to `nothing`",
    "max-new-connections-per-cycle": "Maximum number of connections accepted per event loop cycle",
    "max-new-tls-connections-per-cycle": "Maximum number of TLS connections accepted per event loop cycle",
    "maxclients": "Maximum number of connected clients",
    "maxclients-reserved": "Number of `maxclients` connections that only clients from `priority-subnets` may use",
    "maxmemory": (
        "Memory use at which `maxmemory-policy` applies, in bytes; 0 for no limit. Defaults to a share of the memory "
        "limit"
    ),
    "maxmemory-clients": (
        "Total client memory at which the largest clients are disconnected, in bytes or as a percentage of "
        "`maxmemory`; 0 for no limit"
    ),
    "maxmemory-eviction-tenacity": "How long eviction may delay commands, from 0 (minimal delay) to 100 (no limit)",
    "maxmemory-policy": (
        "Keys to evict at `maxmemory`: any (`allkeys-*`), those with an expiration time (`volatile-*`), or none, which "
        "makes writes fail"
    ),
    "maxmemory-samples": "Number of keys sampled per eviction. Higher values are more accurate and use more CPU",
    "maxmemory-scripts": "Memory for cached `EVAL` scripts, above which the least recently used are removed",
    "min-replicas-max-lag": "Maximum lag of a replica that counts toward `min-replicas-to-write`, in seconds",
    "min-replicas-to-write": (
        "Number of connected replicas that a primary requires to accept writes; 0 disables the check"
    ),
    "mptcp": "Whether the server accepts Multipath TCP connections",
    "no-appendfsync-on-rewrite": (
        "Whether AOF fsync is skipped during an RDB save or AOF rewrite. This reduces latency, but a crash loses more "
        "writes"
    ),
    "notify-keyspace-events": (
        "Keyspace notifications to publish: one letter per event class, plus `K` for keyspace or `E` for keyevent "
        "channels; empty for none"
    ),
    "prefetch-batch-max-size": "Maximum number of commands whose keys are prefetched into the CPU cache; 0 disables it",
    "priority-preemptive-poll-interval-us": (
        "Interval at which a busy server polls its priority connections, in microseconds"
    ),
    "priority-subnets": "Address ranges, in CIDR notation, whose clients have priority",
    "proc-title-template": "Template of the process title that `ps` shows",
    "propagation-error-behavior": "Whether the server continues or exits when a command from its primary or AOF fails",
    "proto-max-bulk-len": "Maximum size of a single key or value in a request, in bytes",
    "rdb-save-incremental-fsync": "Whether an RDB save calls fsync every 4 MiB instead of once at the end",
    "rdb-version-check": "Whether RDB data from newer server versions is rejected or loaded on a best-effort basis",
    "rdbchecksum": "Whether RDB files include a checksum, which detects corruption at some CPU cost",
    "rdbcompression": "Whether strings in RDB files are compressed",
    "repl-backlog-size": (
        "Size of the replication backlog, which lets a reconnecting replica avoid a full sync, in bytes"
    ),
    "repl-compression": "Compression of the replication stream. With it, a full sync forks",
    "repl-disable-tcp-nodelay": "Whether replication uses fewer, larger packets at the cost of latency",
    "repl-diskless-sync-max-replicas": (
        "Number of waiting replicas that ends the delay before a diskless sync. It has no effect here, because the "
        "delay is 0"
    ),
    "repl-mptcp": "Whether replicas use Multipath TCP to connect to a primary that has `mptcp` enabled",
    "repl-ping-replica-period": "Interval at which a primary pings its replicas, in seconds",
    "repl-throttling-enabled": "Whether a primary slows all writes down for a replica that falls behind",
    "repl-timeout": "Time after which an unresponsive replication link is closed, in seconds",
    "replica-announced": "Whether Sentinel reports the replica to clients",
    "replica-ignore-maxmemory": "Whether replicas leave eviction to their primary",
    "replica-lazy-flush": "Whether a replica frees its old data in the background during a full sync",
    "replica-priority": (
        "Promotion priority for Sentinel: the lowest value wins, and 0 is never promoted. Ignored in cluster mode"
    ),
    "replica-serve-stale-data": "Whether a replica that is disconnected from its primary serves possibly stale data",
    "save": "RDB snapshot schedule, as pairs of seconds and minimum number of changes; empty disables snapshots",
    "server-cpulist": "CPUs for the main thread and the I/O threads; empty for any",
    "set-max-intset-entries": "Maximum number of elements of an integer set in the compact intset encoding",
    "set-max-listpack-entries": "Maximum number of elements of a set in the compact listpack encoding",
    "set-max-listpack-value": "Maximum element length of a set in the compact listpack encoding, in bytes",
    "set-proc-title": "Whether the server sets its process title from `proc-title-template`",
    "slot-migration-max-failover-repl-bytes": (
        "Maximum unsent data of a slot migration at which writes are paused to transfer ownership, in bytes"
    ),
    "socket-mark-id": "Mark on the server's sockets, for kernel routing and filtering; 0 for none",
    "stop-writes-on-bgsave-error": "Whether writes are rejected after a failed RDB save, until a save succeeds",
    "stream-node-max-bytes": "Maximum size of a stream node, in bytes; 0 for no limit",
    "stream-node-max-entries": "Maximum number of entries per stream node; 0 for no limit",
    "tcp-backlog": "Maximum number of connections waiting to be accepted, capped by the kernel's `somaxconn`",
    "tcp-keepalive": "Idle time after which TCP keepalive probes are sent, in seconds; 0 disables them",
    "timeout": "Idle time after which a client is disconnected, in seconds; 0 disables it",
    "tls-ciphers": "Ciphers for TLS 1.2 and earlier, in OpenSSL format",
    "tls-ciphersuites": "Cipher suites for TLS 1.3, in OpenSSL format",
    "tls-groups": "Enabled groups for the TLS key exchange",
    "tls-prefer-server-ciphers": "Whether the server's cipher order takes precedence over the client's",
    "tls-protocols": "Enabled TLS versions",
    "tls-session-cache-size": "Maximum number of cached TLS sessions; 0 for no limit",
    "tls-session-cache-timeout": "Lifetime of a cached TLS session, in seconds",
    "tls-session-caching": "Whether clients can resume TLS sessions, which makes reconnecting cheaper",
    "tracking-table-max-keys": (
        "Maximum number of keys tracked for client-side caching (`CLIENT TRACKING`); 0 for no limit"
    ),
    "zset-max-listpack-entries": "Maximum number of elements of a sorted set in the compact listpack encoding",
    "zset-max-listpack-value": "Maximum element length of a sorted set in the compact listpack encoding, in bytes",
}

_EXAMPLES: Mapping[str, Any] = {
    "acl-pubsub-default": "allchannels",
    "active-defrag-ignore-bytes": "200mb",
    "activedefrag": True,
    "aof-rewrite-cpulist": "2-3",
    "aof-timestamp-enabled": True,
    "appendfsync": "always",
    "appendonly": True,
    "auto-aof-rewrite-min-size": "256mb",
    "bgsave-cpulist": "2-3",
    "bio-cpulist": "2-3",
    "client-output-buffer-limit": "replica 512mb 128mb 60",
    "client-query-buffer-limit": "256mb",
    "cluster-allow-reads-when-down": True,
    "cluster-databases": 16,
    "cluster-link-sendbuf-limit": "1gb",
    "cluster-node-timeout": 10000,
    "cluster-slot-stats-enabled": True,
    "commandlog-execution-slower-than": 1000,
    "commandlog-reply-larger-than": 65536,
    "commandlog-request-larger-than": 65536,
    "dual-channel-replication-enabled": True,
    "extended-redis-compatibility": True,
    "hash-seed": "sessions",
    "ignore-warnings": "ARM64-COW-BUG",
    "io-threads": 4,
    "latency-monitor-threshold": 100,
    "list-compress-depth": 1,
    "list-max-listpack-size": -1,
    "locale-collate": "C.UTF-8",
    "log-format": "logfmt",
    "log-timestamp-format": "iso8601",
    "loglevel": "verbose",
    "maxmemory": "128mb",
    "maxmemory-clients": "5%",
    "maxmemory-policy": "allkeys-lru",
    "min-replicas-to-write": 1,
    "mptcp": True,
    "notify-keyspace-events": "Ex",
    "proto-max-bulk-len": "64mb",
    "repl-backlog-size": "64mb",
    "repl-diskless-sync-max-replicas": 2,
    "repl-mptcp": True,
    "save": ["3600 1", "60 10000"],
    "server-cpulist": "0-1",
    "slot-migration-max-failover-repl-bytes": "16mb",
    "socket-mark-id": 1,
    "timeout": 300,
    "tls-ciphers": "ECDHE-ECDSA-AES256-GCM-SHA384:ECDHE-RSA-AES256-GCM-SHA384",
    "tls-ciphersuites": "TLS_AES_256_GCM_SHA384",
    "tls-groups": "X25519",
    "tls-protocols": "TLSv1.3",
    "priority-subnets": "10.0.0.0/24",
}

#: Setting → description.
MEANINGS: Mapping[str, str] = {
    **_MEANINGS,
    **{alias: f"{_MEANINGS[name]}. Legacy alias of `{name}`" for alias, name in _ALIASES.items()},
}
#: Setting → a typical value, for settings whose default is not a useful example.
SETTING_EXAMPLES: Mapping[str, Any] = {
    **_EXAMPLES,
    **{alias: _EXAMPLES[name] for alias, name in _ALIASES.items() if name in _EXAMPLES},
}
