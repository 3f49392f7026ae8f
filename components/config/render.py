"""The data of an instance's ConfigMap: `valkey.conf` and the shell scripts."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from hashlib import sha256
from pathlib import Path

from valkeyctl.agent.config.files import BASE, DEFAULTS, LIVE, MEMORY, NEWER
from valkeyctl.dataplane.info import BUFFERS, directive

from ..args.instance import ClusterSettings
from ..args.replication import ReplicaSettings, ReplicationSettings
from ..args.validation import memory_bytes, size_bytes
from ..manifests import tls
from .validate import WIRE_WORDS, canonical, default_maxmemory, owned_reason, replica_buffer, value_problem
from .versions import defaults_of, image_of, is_9_1_or_newer, is_9_or_newer, older_lines, settings_of, start_only_of

SCRIPTS = ("start.sh", "probe.sh", "cli.sh", "handover.sh")
#: Starts the server where agents fail over by themselves, and ends it when it may not take writes any more.
WATCHDOG = "watchdog.sh"
DATA_DIR = "/data"
CLIENT_PORT = 6379
#: For how long replicas may be silent that have to be in touch: the server's own.
MAX_LAG_S = 10
#: How long a stopping primary waits for its replicas to catch up, or for the one that takes over.
SHUTDOWN_TIMEOUT_S = 10
#: How long a node may be silent before its peers call it failed. The server's own 15 s leave a shard without a primary
#: for about 20 s; much below this, nodes that are merely busy are taken for dead.
NODE_TIMEOUT_MS = 5000
#: Came with 9.1.
SAVE_BEHAVIOR = "cluster-config-save-behavior"


Settings = ClusterSettings | ReplicationSettings


def config_data(args: Settings) -> dict[str, str]:
    """The ConfigMap's data: file name → text.

    A dataset has the scripts of all its architectures: while it changes, Pods of the former template start by theirs.
    """
    here = Path(__file__).parents[1] / "scripts"
    scripts = (*SCRIPTS, WATCHDOG) if isinstance(args, ReplicationSettings) else SCRIPTS
    limit = args.resources.limits.memory
    return {
        BASE: base_file(args),
        LIVE: live_file(args),
        DEFAULTS: json.dumps(_server_defaults(args), sort_keys=True),
        NEWER: json.dumps(_only_newer(args), sort_keys=True),
        MEMORY: str(size_bytes(limit)) if limit else "",
        **{name: (here / name).read_text() for name in scripts},
    }


def start_script(args: Settings) -> str:
    """The script that a server's container runs."""
    return WATCHDOG if isinstance(args, ReplicaSettings) else "start.sh"


def start_hash(data: Mapping[str, str]) -> str:
    """Changes when a server has to be started anew to have the files in effect.

    Settings that the agents apply to running servers aren't part of it, nor is the script of the probes, which is read
    on each run.
    """
    read_at_start = "\0".join(data[name] for name in (BASE, "start.sh", WATCHDOG) if name in data)
    return sha256(read_at_start.encode()).hexdigest()[:16]


def base_file(args: Settings) -> str:
    """What takes a start of the server. What the component owns comes last: of two lines the last one holds."""
    return _file(_of(args, live=False), _owned_at_start(args), "Pods are replaced when this changes.")


def live_file(args: Settings) -> str:
    """What a server takes while it runs: the agents apply it at once, and no Pod is replaced."""
    return _file(_of(args, live=True), _owned_live(args), "Running servers are told when this changes.")


def settings_input(args: Settings) -> dict[str, dict[str, str]]:
    """The settings as a preview shows them: `live` are applied to running servers, `restart` replace Pods.

    Values are as the server tells them. None is secret: passwords are refused in the stack config.
    """
    return {"live": {**_of(args, live=True), **_owned_live(args)}, "restart": _of(args, live=False)}


def _file(chosen: Mapping[str, str], owned: Mapping[str, str], how: str) -> str:
    lines = [
        "# Written by Pulumi from the stack config. Changes by hand are lost.",
        f"# {how}",
        *(directive(name, value) for name, value in chosen.items()),
        "",
        "# Owned: what the topology, the probes and the Pod rely on.",
        *(directive(name, value) for name, value in owned.items()),
        "",
    ]
    return "\n".join(lines)


def _of(args: Settings, *, live: bool) -> dict[str, str]:
    """Our defaults, and over them what the stack config says: those that a running server takes, or the others."""
    kinds, start_only = settings_of(args.server_image), start_only_of(args.server_image)
    defaults = defaults_of(args.server_image)
    return {
        name: canonical(name, value, kind=kinds[name], defaults=defaults)
        for name, value in sorted(_chosen(args).items())
        if (name not in start_only) is live
    }


def _server_defaults(args: Settings) -> dict[str, str]:
    """What a setting goes back to that is taken out of the stack config.

    Where the image's version is not one that was asked, those of the known lines: the defaults of a setting that two
    lines have hardly ever differ, and an agent looks up only what its server was told, and so has.
    """
    start_only = start_only_of(args.server_image)

    def may_go(name: str) -> bool:
        # What is owned stays, but for what only some versions have: an image may not tell its own.
        return (name == SAVE_BEHAVIOR and args.cluster_mode) or not owned_reason(name, cluster=args.cluster_mode)

    return {
        name: value
        for name, value in defaults_of(args.server_image).items()
        if may_go(name) and name not in WIRE_WORDS and name not in start_only
    }


def keeps_data(args: Settings) -> bool:
    """Whether a server that is told to stop leaves its data on a volume: it writes a log, or snapshots now and then.

    A volume alone keeps nothing.
    """
    chosen = _chosen(args)
    return args.persistence is not None and (chosen["appendonly"] == "yes" or bool(chosen["save"].strip()))


def _only_newer(args: Settings) -> dict[str, str]:
    """Older version line → the live settings, as they are declared, that its running servers can't have.

    For the agents of Pods that an upgrade hasn't replaced yet: their servers take all the others. No lines where the
    image tells no version, since nobody knows which are older.
    """
    declared = sorted(settings_input(args)["live"].items())

    def lacking(older: str) -> Iterator[str]:
        kinds, start_only = settings_of(older), start_only_of(older)
        for name, value in declared:
            if name not in kinds or name in start_only or value_problem(name, kinds[name], value):
                yield name

    lines = {line: " ".join(lacking(image_of(line))) for line in older_lines(args.server_image)}
    # Of 9.0, which has no tables here, it is known of what nobody chose.
    return {**lines, "9.0": SAVE_BEHAVIOR} if SAVE_BEHAVIOR in dict(declared) else lines


def node_timeout_ms(args: ClusterSettings) -> int:
    """The `cluster-node-timeout` that the servers run with, in milliseconds."""
    return int(_chosen(args)["cluster-node-timeout"])


def _chosen(args: Settings) -> dict[str, str]:
    """Our defaults, and over them what the stack config says. Words are spelt as the server tells them."""
    kinds = settings_of(args.server_image)

    def spelt(name: str, value: str) -> str:
        kind = kinds.get(name, "")
        return canonical(name, value, kind=kind, defaults={}) if kind.split(" ")[0] in ("bool", "enum") else value

    chosen = {**_defaults(args), **{name: spelt(name, str(value)) for name, value in args.config.items()}}
    if args.resources.limits.memory:
        buffer = replica_buffer(size_bytes(args.resources.limits.memory), memory_bytes(chosen["maxmemory"]))
        # Of two entries for one kind of client the last one holds.
        chosen[BUFFERS] = f"replica {buffer} 0 0 {chosen.get(BUFFERS, '')}"
    return chosen


def _defaults(args: Settings) -> dict[str, str]:
    persistent = args.persistence is not None
    defaults = {
        **(CLUSTER_DEFAULTS if args.cluster_mode else {}),
        **(MOVING_DEFAULTS if args.cluster_mode and is_9_or_newer(args.server_image) else {}),
        # With a volume, the append-only file holds all but the last second; snapshots beside it would only cost forks.
        "appendonly": "yes" if persistent else "no",
        "save": "",
        # There is a password; applications that have certificates of their own are rare.
        **({"tls-auth-clients": "no"} if args.tls else {}),
    }
    if args.resources.limits.memory:
        limit = size_bytes(args.resources.limits.memory)
        defaults["maxmemory"] = str(default_maxmemory(limit, persistent=persistent))
    return defaults


CLUSTER_DEFAULTS = {
    # A shard that is lost takes its own slots away from clients, not those of the others too.
    "cluster-require-full-coverage": "no",
    "cluster-node-timeout": str(NODE_TIMEOUT_MS),
}


MOVING_DEFAULTS = {
    # Writes to slots that move are paused when no more than this waits to be sent. With the server's own 0 bytes that
    # moment hardly comes under heavy writes; so much is sent in less than a tenth of a second.
    "slot-migration-max-failover-repl-bytes": "8mb",
}


def _owned_at_start(args: Settings) -> dict[str, str]:
    return {
        **(tls.of_a_server(CLIENT_PORT, cluster=args.cluster_mode) if args.tls else {"port": str(CLIENT_PORT)}),
        "bind": "* -::*",
        "protected-mode": "no",
        "dir": DATA_DIR,
        "daemonize": "no",
        "supervised": "no",
        "logfile": "",
        "pidfile": "",
        **(
            {"cluster-enabled": "yes", "cluster-config-file": "nodes.conf"}
            if args.cluster_mode
            else {"cluster-enabled": "no"}
        ),
    }


def _owned_live(args: Settings) -> dict[str, str]:
    if isinstance(args, ClusterSettings):
        return _owned_by_cluster(args)
    owned = {
        **_OWNED_BY_ALL,
        **_enough_replicas(args),
        # Who takes over is decided elsewhere, and has been by the time that the server is told to stop. Without a log
        # nothing is on the disk of one that rests but what is saved at the end, whatever `save` says.
        "shutdown-on-sigterm": "save" if args.paused and _chosen(args)["appendonly"] == "no" else "default",
    }
    return dict(sorted(owned.items()))


def _enough_replicas(args: ReplicationSettings) -> dict[str, str]:
    """How many replicas a primary needs to take writes, and how lately they have to have answered.

    Where agents fail over, a primary that is cut off from all others refuses writes by itself, whatever becomes of the
    agent beside it. Not where the loss of one replica would stop writes.
    """
    lease_s = args.lease_duration_s
    fenced = lease_s is not None and args.replicas > 1
    wanted = args.min_replicas_to_write
    at_most = MAX_LAG_S if lease_s is None else max(1, min(MAX_LAG_S, lease_s // 2))
    lag_s = at_most if args.min_replicas_max_lag_s is None else args.min_replicas_max_lag_s
    return {
        "min-replicas-to-write": str(wanted if wanted is not None else int(fenced)),
        "min-replicas-max-lag": str(lag_s),
    }


_OWNED_BY_ALL = {
    "replica-read-only": "yes",
    # A full copy goes over the wire, and at once: with the server's delay of 5 s each takes that much longer.
    "repl-diskless-sync": "yes",
    "repl-diskless-sync-delay": "0",
    # Nor does the copy make a detour over the replica's disk where there is nothing to lose by it.
    "repl-diskless-load": "on-empty-db",
    # A full disk would end a replica again and again, and cost the copy in its memory. Its agent tells of the disk.
    "replica-ignore-disk-write-errors": "yes",
    # Else one that goes over the disk leaves a file there, from which a server that keeps nothing starts months later.
    "rdb-del-sync-files": "yes",
    # Snapshots name their place in the stream only while there is a backlog. Freed after an hour without replicas, it
    # would leave the newest data looking older than that of a replica that was away.
    "repl-backlog-ttl": "0",
    "shutdown-timeout": str(SHUTDOWN_TIMEOUT_S),
}


def _owned_by_cluster(args: ClusterSettings) -> dict[str, str]:
    owned = {
        # Else a drained primary turns into a replica of the node that took its last slot.
        "cluster-allow-replica-migration": "no",
        "cluster-replica-no-failover": "no",
        # Clients verify names.
        "cluster-preferred-endpoint-type": "hostname" if args.tls else "ip",
        **_OWNED_BY_ALL,
    }
    if is_9_1_or_newer(args.server_image):
        # On a full disk a server would end at the next change of the node table, and so a replica as it is elected.
        owned[SAVE_BEHAVIOR] = "best-effort"
    # A primary that is told to stop hands its shard over first. A server that doesn't know a word doesn't start.
    owned["shutdown-on-sigterm"] = "failover" if is_9_or_newer(args.server_image) else "default"
    return {**owned, **(_at_rest(args) if args.paused else {})}


def _at_rest(args: ClusterSettings) -> dict[str, str]:
    """For members that stop all at once and have the same data by then: nobody takes over from anybody.

    Running servers are told before their Pods stop; that the file says the same keeps agents from setting it back.
    """
    logs = _chosen(args)["appendonly"] == "yes"
    return {
        "cluster-replica-no-failover": "yes",
        # Without a log nothing is on the disk but what is saved at the end, whatever `save` says.
        "shutdown-on-sigterm": "default" if logs else "save",
    }
