"""The data of an instance's ConfigMap: `valkey.conf` and the settings that the agents apply."""

import json
import math
from collections.abc import Iterator, Mapping, Sequence
from hashlib import sha256
from itertools import chain
from pathlib import PurePosixPath

from valkeyctl.agent.env import PRESTOP_SWITCHOVER_S, PRESTOP_WAIT_S
from valkeyctl.agent.files import BASE, DEFAULTS, LIVE, MEMORY, NEWER, VOLUME
from valkeyctl.dataplane.directives.catalog import Catalog
from valkeyctl.dataplane.directives.reserved import (
    CLUSTER_MODE,
    PROCESS,
    REPLICATION,
    SHUTDOWN_TIMEOUT_S,
    reserved_reason,
)
from valkeyctl.dataplane.directives.values import ALIASES, canonical, memory_bytes, value_problem
from valkeyctl.dataplane.memory_budget import (
    MAXMEMORY,
    MIB,
    OUTPUT_BUFFER_LIMIT,
    MemoryBudget,
    limit_for,
)
from valkeyctl.dataplane.model import CLIENT_PORT
from valkeyctl.dataplane.settings import HOT_KEYS_DIRECTIVE, directive, loadmodule_directive, paused_directives
from valkeyctl.operations.inputs.instance import StartInputs

from ..args.cluster import ClusterSettings
from ..args.modules import is_module_setting
from ..args.replication import ReplicationSettings
from ..args.search import COORDINATOR_SETTING, module_arguments
from ..args.validation import size_bytes
from ..manifests.network import tls
from .forkless import default_budget, forkless_defaults, never_forks, raised_percent
from .validate import is_applied
from .versions import catalog_of, image_of, is_at_least, is_supported_release, older_minor_versions

#: Default `min-replicas-max-lag`, the same as Valkey's.
MAX_LAG_S = 10
#: Seconds of the default termination grace period for flushing the AOF or writing the RDB file.
FLUSH_S = 60
#: Seconds that a full sync is assumed to take per GiB of the memory limit, which is about 50 MB of data per second.
SYNC_S_PER_GIB = 15
#: The most seconds that a large memory limit adds to the grace period. The cluster autoscaler waits 600 s in total.
MAX_SYNC_S = 540
#: Default `cluster-node-timeout`. Valkey's default of 15 s leaves a shard without a primary for about 20 s. A much
#: lower value would mark busy nodes as failed.
NODE_TIMEOUT_MS = 5000
#: Valkey's own default of `save`. It applies to a volume without an AOF, which would otherwise store nothing.
SAVE_POINTS = "3600 1 300 100 60 10000"
#: A directive that was added in Valkey 9.1.
SAVE_BEHAVIOR = "cluster-config-save-behavior"


Settings = ClusterSettings | ReplicationSettings


def config_data(args: Settings) -> dict[str, str]:
    """Return the data of the instance's ConfigMap, as a map from file name to contents."""
    data = {
        BASE: base_file(args),
        LIVE: live_file(args),
        DEFAULTS: json.dumps(_server_defaults(args), sort_keys=True),
        NEWER: json.dumps(_unsupported_by_older_versions(args), sort_keys=True),
        MEMORY: str(memory_limit(args) or ""),
    }
    if args.persistence:
        data[VOLUME] = "yes"
    return data


def memory_limit(args: Settings) -> int | None:
    """Return the memory limit of the server container in bytes, or None if it has none."""
    limit = args.resources.limits.memory
    return size_bytes(limit) if limit else None


def start_hash(data: Mapping[str, str]) -> str:
    """Return a hash of the settings in `data` that take effect only when a server restarts."""
    return sha256(data[BASE].encode()).hexdigest()[:16]


def base_file(args: Settings) -> str:
    """Render the settings that require a restart. Reserved directives come last, so that they take precedence."""
    return _render_file(
        _settings_by_reload(args, live=False),
        _reserved_restart_only(args),
        "A change to this file replaces the Pods in a rolling update.",
        modules=modules_input(args),
    )


def live_file(args: Settings) -> str:
    """Render the settings that the agents apply to running servers, without replacing a Pod."""
    return _render_file(
        _settings_by_reload(args, live=True),
        _reserved_live(args),
        "The agents apply changes to this file with CONFIG SET, without a restart.",
    )


def settings_input(args: Settings) -> dict[str, dict[str, str]]:
    """Return the settings for a preview: `live` ones are applied at run time, and `restart` ones replace Pods.

    Values are normalized as by `CONFIG GET`. None is secret, because validation rejects passwords in `config`.
    """
    return {
        "live": {**_settings_by_reload(args, live=True), **_reserved_live(args)},
        "restart": _settings_by_reload(args, live=False),
    }


def modules_input(args: Settings) -> list[list[str]]:
    """Return the arguments of each `loadmodule` directive: the module's path, followed by its own arguments."""
    return [[module.path, *module_arguments(module, args.config)] for module in args.modules or ()]


def start_input(args: Settings) -> StartInputs | None:
    """Return the `start` input of `Preflight`, or None for a supported image with the defaults, which need no dry run.

    The dry-run Pod lacks the added volumes. If a module, or a file in its arguments or settings, is on one, the modules
    and their settings are not tested. Neither are the users, whose rules may name the modules' commands.
    """
    if is_supported_release(args.server_image) and not (args.config or args.modules or args.users):
        return None
    settings = settings_input(args)["restart"]
    modules = modules_input(args)
    values = [*chain.from_iterable(modules), *(value for name, value in settings.items() if is_module_setting(name))]
    mounts = [str(mount.get("mountPath")) for mount in args.added_server_mounts] if values else []
    if any(PurePosixPath(value).is_relative_to(mount) for value in values for mount in mounts):
        settings = {name: value for name, value in settings.items() if not is_module_setting(name)}
        return StartInputs(args.server_image, settings, lacks_modules=True)
    return StartInputs(args.server_image, settings, modules)


def _render_file(
    settings: Mapping[str, str], reserved: Mapping[str, str], header: str, *, modules: Sequence[Sequence[str]] = ()
) -> str:
    lines = [
        "# Generated by Pulumi from the stack config. Manual changes are overwritten.",
        f"# {header}",
        *map(loadmodule_directive, modules),
        *(directive(name, value) for name, value in settings.items()),
        "",
        "# Reserved directives, which the topology, the probes and the Pod depend on.",
        *(directive(name, value) for name, value in reserved.items()),
        "",
    ]
    return "\n".join(lines)


def _settings_by_reload(args: Settings, *, live: bool) -> dict[str, str]:
    """Return the normalized settings that `CONFIG SET` accepts if `live` is true, and otherwise the others.

    Settings that the catalog lacks, those of a module or of a newer version, count as requiring a restart. That needs
    neither their default nor their normal form, and keeps them from the older servers during a rollout.
    """
    catalog = catalog_of(args.server_image)
    return {
        name: canonical(name, value, kind=catalog.kinds.get(name, "text"), defaults=catalog.defaults)
        for name, value in sorted(_effective_settings(args).items())
        if (name in catalog.kinds and name not in catalog.start_only) is live
    }


def _server_defaults(args: Settings) -> dict[str, str]:
    """Return Valkey's defaults, to which an agent resets a setting that was removed from `config`.

    For an image of an unknown version, the defaults of all known versions are merged. That is safe because defaults
    rarely differ between versions, and an agent only resets settings that its server has accepted.
    """
    catalog = catalog_of(args.server_image)

    def is_resettable(name: str) -> bool:
        # Reserved directives are always set, except this one: it is omitted if the image has no version tag.
        return (name == SAVE_BEHAVIOR and args.cluster_mode) or not reserved_reason(name, cluster=args.cluster_mode)

    return {
        name: value
        for name, value in catalog.defaults.items()
        if is_resettable(name) and name not in ALIASES and name not in catalog.start_only
    }


def _unsupported_by_older_versions(args: Settings) -> dict[str, str]:
    """Return, for each older minor version, the space-separated live settings that its servers cannot apply.

    During an upgrade, the agents of Pods that are not yet replaced skip these settings and apply the rest. The result
    is empty if the image tag has no version.
    """
    live = settings_input(args)["live"]
    desired = sorted(live.items())
    has_raised_share = MemoryBudget(memory_limit(args) or 0, int(live.get(MAXMEMORY, 0))).raised_percent > 0

    def unsupported(older: Catalog) -> Iterator[str]:
        for name, value in desired:
            if name not in older.kinds or name in older.start_only or value_problem(name, older.kinds[name], value):
                yield name
        # An older server forks, so it keeps its lower `maxmemory`.
        if has_raised_share:
            yield from (MAXMEMORY, OUTPUT_BUFFER_LIMIT)

    minors = older_minor_versions(args.server_image)
    return {minor: " ".join(unsupported(catalog_of(image_of(minor)))) for minor in minors}


def exceeds_forking_share(args: Settings) -> bool:
    """Return whether the servers never fork, and may hold more data than would leave room for a fork."""
    limit = memory_limit(args)
    settings = _effective_settings(args)
    if limit is None or not never_forks(args, settings):
        return False
    return memory_bytes(settings[MAXMEMORY]) > MemoryBudget(limit).maxmemory


def node_timeout_ms(args: ClusterSettings) -> int:
    """Return the effective `cluster-node-timeout`, in milliseconds."""
    return int(_effective_settings(args)["cluster-node-timeout"])


def min_grace_period_s(args: Settings) -> int:
    """Return the shortest termination grace period, in seconds, that covers a switchover and the shutdown after it."""
    failover_timeout_s = math.ceil(int(_effective_settings(args).get("cluster-manual-failover-timeout", 0)) / 1000)
    return max(math.ceil(PRESTOP_SWITCHOVER_S), failover_timeout_s) + SHUTDOWN_TIMEOUT_S


def grace_period_s(args: Settings) -> int:
    """Return the servers' termination grace period in seconds: the one in the spec, or else a safe default.

    The default also covers waiting for a syncing replica if none is in sync, and writing the data to a volume. Without
    a volume, only that replica can save the data, so the wait grows with the memory limit above 1 GiB. So does the time
    for a volume without an AOF, to which a stopping server writes all its data.
    """
    extra_gib = max(0.0, (memory_limit(args) or 0) / (1 << 30) - 1)
    uses_aof = _effective_settings(args)["appendonly"] == "yes"
    snapshot_s = 0 if uses_aof else min(MAX_SYNC_S, math.ceil(SYNC_S_PER_GIB * extra_gib))
    saving_s = max(FLUSH_S, snapshot_s) if args.persistence else snapshot_s
    default_s = math.ceil(PRESTOP_WAIT_S) + min_grace_period_s(args) + saving_s
    return args.termination_grace_period_s or default_s


def configuration_warnings(args: Settings) -> dict[str, str]:
    """Return the settings that are honored although they are unsafe, as a map from condition reason to message."""
    actual_s = grace_period_s(args)
    minimum_s = min_grace_period_s(args)
    if actual_s >= minimum_s:
        return {}
    return {
        "GracePeriodTooShort": f"terminationGracePeriodSeconds is {actual_s}, but a switchover and the shutdown can "
        f"take {minimum_s} s; a primary that is killed earlier can lose acknowledged writes"
    }


def headroom_warning(args: Settings) -> str:
    """Return a warning if `config.maxmemory` leaves a full server less headroom than the default, or ""."""
    limit = memory_limit(args)
    settings = _effective_settings(args)
    maxmemory = memory_bytes(settings.get(MAXMEMORY, "0"))
    if not limit or not maxmemory or maxmemory <= default_budget(args, settings, limit).maxmemory:
        return ""
    needed = limit_for(maxmemory, raised_percent=raised_percent(args, settings))
    return (
        f"config.maxmemory is {maxmemory / limit:.0%} of the memory limit, which suits a server that mostly reads. "
        "On a full server with many writes, a full sync or an AOF rewrite can pause them, or never finish. "
        "To avoid that, set resources.limits.memory to at least "
        f"{_rounded_up(needed)}, or omit config.maxmemory"
    )


def volume_warning(args: Settings) -> str:
    """Return a warning if a volume cannot hold the files of a full server while it rewrites them, or "".

    Each copy counts as `maxmemory`, because the files are not compressed. The policy `volume-size` has the same sum.
    """
    if args.persistence is None:
        return ""
    settings = _effective_settings(args)
    data = memory_bytes(settings.get(MAXMEMORY, "0")) or memory_limit(args) or 0
    uses_aof = settings["appendonly"] == "yes"
    uses_rdb = bool(settings["save"].strip())
    # By default, an AOF grows to twice its base before it is rewritten. The new file is written next to the old ones.
    aof_copies = 2 if uses_aof else 0
    rdb_copies = 1 if uses_rdb else 0
    copies = aof_copies + rdb_copies + 1
    if size_bytes(args.persistence.size) >= copies * data:
        return ""
    operation = "an AOF rewrite" if uses_aof else "an RDB save"
    return (
        f"persistence.size is {args.persistence.size}, but {operation} can need "
        f"{copies} times the {data // MIB}Mi of data that a server may hold, and a server with a full volume rejects "
        f"writes. Set persistence.size to at least {_rounded_up(copies * data)}, or lower config.maxmemory"
    )


def _rounded_up(size: int) -> str:
    """Return a number of bytes as a Kubernetes quantity in whole Gi, or in whole Mi if it is smaller."""
    mebibytes = math.ceil(size / MIB)
    return f"{mebibytes}Mi" if mebibytes < 1024 else f"{math.ceil(mebibytes / 1024)}Gi"


def _effective_settings(args: Settings) -> dict[str, str]:
    """Return `config` merged over the component's defaults, with boolean and enum values normalized."""
    kinds = catalog_of(args.server_image).kinds

    def normalize(name: str, value: str) -> str:
        kind = kinds.get(name, "")
        return canonical(name, value, kind=kind, defaults={}) if kind.split(" ")[0] in ("bool", "enum") else value

    applied = {
        name: value
        for name, value in args.config.items()
        if is_module_setting(name) or is_applied(name, kinds, cluster=args.cluster_mode)
    }
    applied.pop(COORDINATOR_SETTING, None)  # It becomes an argument of the module.
    configured = {name: normalize(name, str(value)) for name, value in applied.items()}
    settings = {**_defaults(args), **forkless_defaults(args.server_image, configured), **configured}
    if args.persistence is not None and settings["appendonly"] == "no" and "save" not in applied:
        settings["save"] = SAVE_POINTS
    limit = memory_limit(args)
    if limit is None:
        return settings
    if MAXMEMORY in settings:
        budget = MemoryBudget(limit, memory_bytes(settings[MAXMEMORY])).directives()
    else:
        budget = default_budget(args, settings, limit).directives()
    # The last entry for a client class wins, so `config` overrides only the classes that it names.
    output_limits = f"{budget[OUTPUT_BUFFER_LIMIT]} {settings.get(OUTPUT_BUFFER_LIMIT, '')}"
    return {**budget, **settings, OUTPUT_BUFFER_LIMIT: output_limits}


def _defaults(args: Settings) -> dict[str, str]:
    persistent = args.persistence is not None
    defaults = {
        # The AOF holds all but the last second of writes, so additional RDB snapshots would only cost forks.
        "appendonly": "yes" if persistent else "no",
        "save": "",
        # With Valkey's 10, evicting small keys cannot keep up with writes of large ones. This allows 4 ms per command.
        "maxmemory-eviction-tenacity": "25",
        # In a full sync, a background thread can free the old data more slowly than the new data is loaded.
        "replica-lazy-flush": "no",
        # Compression takes two thirds of a child's CPU time, and copy-on-write grows for as long as the child runs.
        "rdbcompression": "no",
    }
    if args.cluster_mode:
        defaults.update(CLUSTER_DEFAULTS)
        if is_at_least(args.server_image, 9, 0):
            defaults.update(SLOT_MIGRATION_DEFAULTS)
    if is_at_least(args.server_image, 9, 2):
        defaults.update(DEFAULTS_SINCE_9_2)
    if args.tls:
        defaults.update(tls.client_auth_directive(args.tls.client_auth.mode))
    return defaults


DEFAULTS_SINCE_9_2 = {
    # For `valkeyctl top`. With Valkey's sample of 1%, this window resolves 20 accesses a second.
    HOT_KEYS_DIRECTIVE: "16",
    "hotkeys-window-seconds": "5",
    # Cached `EVAL` scripts evict keys, and their compiled form takes as much again outside `maxmemory`.
    "maxmemory-scripts": "3%",
}


CLUSTER_DEFAULTS = {
    # If a shard is lost, the slots of the other shards stay available.
    "cluster-require-full-coverage": "no",
    "cluster-node-timeout": str(NODE_TIMEOUT_MS),
}


SLOT_MIGRATION_DEFAULTS = {
    # Atomic slot migration pauses writes once at most this much remains to be sent. Under heavy writes, Valkey's
    # default of 0 bytes is rarely reached. Sending 8 MB takes less than 100 ms.
    "slot-migration-max-failover-repl-bytes": "8mb",
}


def _reserved_restart_only(args: Settings) -> dict[str, str]:
    transport = {"port": str(CLIENT_PORT)}
    if args.tls:
        transport = tls.server_directives(CLIENT_PORT, cluster=args.cluster_mode)
    mode = CLUSTER_MODE if args.cluster_mode else {"cluster-enabled": "no"}
    return {**transport, **PROCESS, **mode}


def _reserved_live(args: Settings) -> dict[str, str]:
    if isinstance(args, ClusterSettings):
        return _reserved_cluster(args)
    reserved = {
        **REPLICATION,
        **_min_replicas_settings(args),
        # The agent completes any switchover before the server receives SIGTERM.
        "shutdown-on-sigterm": "default",
        **_paused_settings(args),
    }
    return dict(sorted(reserved.items()))


def _min_replicas_settings(args: ReplicationSettings) -> dict[str, str]:
    """Return `min-replicas-to-write` and `min-replicas-max-lag`.

    With Lease failover, the default lag lets `minReplicasToWrite` stop an isolated primary before its Lease expires.
    """
    lease_s = args.lease_duration_s
    default_lag_s = MAX_LAG_S if lease_s is None else max(1, min(MAX_LAG_S, lease_s // 2))
    lag_s = default_lag_s if args.min_replicas_max_lag_s is None else args.min_replicas_max_lag_s
    return {
        "min-replicas-to-write": str(args.min_replicas_to_write or 0),
        "min-replicas-max-lag": str(lag_s),
    }


def _reserved_cluster(args: ClusterSettings) -> dict[str, str]:
    reserved = {
        # Otherwise a drained primary becomes a replica of the node that received its last slot.
        "cluster-allow-replica-migration": "no",
        "cluster-replica-no-failover": "no",
        # TLS clients verify host names.
        "cluster-preferred-endpoint-type": "hostname" if args.tls or args.networking.access.hostnames.enabled else "ip",
        **REPLICATION,
    }
    if is_at_least(args.server_image, 9, 1):
        # Otherwise a full disk crashes a server at the next write of nodes.conf, such as when a replica is elected.
        reserved[SAVE_BEHAVIOR] = "best-effort"
    # The fallback if the preStop hook has not switched over. Servers before 9.0 would refuse to start with this value.
    reserved["shutdown-on-sigterm"] = "failover" if is_at_least(args.server_image, 9, 0) else "default"
    return {**reserved, **_paused_settings(args)}


def _paused_settings(args: Settings) -> dict[str, str]:
    """Return the overrides of a paused instance, which `pulumi up` applies to the servers before the Pods stop."""
    if not args.paused:
        return {}
    return paused_directives(cluster=args.cluster_mode, uses_aof=_effective_settings(args)["appendonly"] == "yes")
