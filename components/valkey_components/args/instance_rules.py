"""The rules between the keys of an instance's spec that all topologies share, and the warnings about valid settings."""

from collections.abc import Iterator

from valkeyctl.dataplane.directives.values import MIN_BYTES, memory_bytes
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget
from valkeyctl.dataplane.settings import FORKLESS_INFRASTRUCTURE, FORKLESS_POLICY, OBSOLETE_DIRECTIVES, PREFER_FORKLESS
from valkeyctl.kube import labels

from ..config import validate
from ..config.versions import (
    catalog_of,
    has_reliable_forkless,
)
from ..names import cron_job_name_problem, user_connection_secret_name
from .instance import InstanceSettings
from .modules import module_setting_problems
from .networking import bus_problems
from .networking.tls import login_problems
from .search import search_problems
from .standby import standby_problems
from .users import UserPasswords
from .validation import (
    Path,
    Problem,
    SecretKey,
    size_bytes,
)

#: Allowed range of `cluster-node-timeout`. Below it, busy nodes are marked as failed. Above it, a failure goes
#: undetected for minutes.
NODE_TIMEOUT_MS = (1000, 120_000)


def common_problems(args: InstanceSettings, replicas: int) -> Iterator[Problem]:
    """Yield the cross-key problems that apply to every topology. `replicas` is the number per primary."""
    if args.workload_type == "Deployment" and not args.cluster_mode:
        reason = "Deployment requires architecture: cluster; omit the key to use a StatefulSet"
        yield Problem(("workloadType",), args.workload_type, reason)
    elif args.workload_type == "Deployment" and args.persistence is not None:
        reason = "persistence requires workloadType: StatefulSet; remove one of the two keys"
        yield Problem(("workloadType",), args.workload_type, reason)
    if args.paused and args.persistence is None:
        reason = "requires persistence, because stopping the Pods would lose their data; add it in an earlier update"
        yield Problem(("paused",), args.paused, reason)
    if args.standby is not None:
        yield from standby_problems(
            args.standby, is_cluster=args.cluster_mode, has_bootstrap=args.bootstrap is not None
        )
    if args.cluster_mode:
        yield from bus_problems(args.networking)
    yield from login_problems(args.tls, args.users, args.server_image)
    yield from _config_problems(args, replicas)
    yield from search_problems(args.modules, args.config, args.networking, cluster=args.cluster_mode)


def ordinal_problems(path: Path, ordinal: int, replicas: int) -> Iterator[Problem]:
    """Yield a problem at `path` unless a shard with `replicas` replicas has a member with the ordinal."""
    if ordinal > replicas:
        allowed = f"0 to {replicas}" if replicas else "0"
        yield Problem(path, ordinal, f"no such member; the ordinal must be {allowed}")


def config_warnings(args: InstanceSettings) -> Iterator[str]:
    """Yield a warning for each valid setting that is unsafe or has no effect, and if memory use is unbounded."""
    # Read the image first: while it is unknown, the values of `config` have not been validated.
    known = catalog_of(args.server_image).kinds
    limit = args.resources.limits.memory
    maxmemory = args.config.get("maxmemory")
    if not limit and not memory_bytes(str(maxmemory or 0)):
        yield (
            "the servers have neither a memory limit nor maxmemory, and can exhaust the memory of their Kubernetes "
            "node. Set resources.limits.memory, from which maxmemory is derived, or config.maxmemory"
        )
    elif limit and maxmemory is not None and not memory_bytes(str(maxmemory)):
        yield (
            f"config.maxmemory is 0, which means unlimited, so a server is OOM-killed when it reaches its memory limit "
            f"of {limit}. Omit maxmemory to derive it from the limit"
        )
    if args.standby is not None and args.standby.source.tls is None:
        yield "standby.source has no tls, so its password and all data cross the network unencrypted"
    for name in args.config:
        if name in OBSOLETE_DIRECTIVES and name not in known:
            yield f"config.{name} has no effect, because this version of Valkey ignores it. Delete it"
    if args.cluster_mode and "databases" in args.config:
        yield "config.databases has no effect in a cluster. Delete it, or set cluster-databases (Valkey 9.0+)"


def name_problems(instance: str, args: InstanceSettings) -> Iterator[Problem]:
    """Yield the problems that depend on the name of the instance."""
    yield from _secret_name_problems(instance, args)
    if args.backup is not None and (reason := cron_job_name_problem(labels.backup_name(instance))):
        yield Problem(("backup",), args.backup, reason)
    if args.bootstrap is not None and (reason := cron_job_name_problem(labels.bootstrap_name(instance))):
        yield Problem(("bootstrap",), args.bootstrap, reason)


def _secret_name_problems(instance: str, args: InstanceSettings) -> Iterator[Problem]:
    """Yield a problem if a Secret has the name of a generated one, because it would be overwritten or deleted."""
    generated = [
        name(instance) for name in (labels.secret_name, labels.system_secret_name, labels.connection_secret_name)
    ]
    for index, user in enumerate(args.users):
        if user.connection_secret is not None:
            if (name := user_connection_secret_name(instance, user.name)) in generated:
                yield Problem(("users", index, "name"), user.name, f"another user has the Secret {name}; rename one")
            generated.append(name)
    if not args.cluster_mode:
        sentinels = labels.sentinel_set_name(instance)
        generated += [sentinels, labels.system_secret_name(sentinels)]
    references: dict[Path, SecretKey | UserPasswords | None] = {("auth",): args.auth.password_secret}
    references |= {("users", index): user.password_secret for index, user in enumerate(args.users)}
    for path, own in references.items():
        if own is not None and own.name in generated:
            reason = f"{own.name} is reserved for a generated Secret; give your Secret another name"
            yield Problem((*path, "passwordSecret", "name"), own.name, reason)


def _config_problems(args: InstanceSettings, replicas: int) -> Iterator[Problem]:
    """Yield the conflicts between `config` and other keys. Directives that are invalid in themselves are skipped."""
    config = {name: str(value) for name, value in args.config.items()}
    invalid = {name for problem in args.directive_problems() for name in problem.path}
    known = catalog_of(args.server_image).kinds
    for problem in module_setting_problems(config, args.modules):
        invalid.update(problem.path)
        yield Problem(("config", *problem.path), problem.value, problem.reason)
    applied = (name for name in config if validate.is_applied(name, known, cluster=args.cluster_mode))
    for name, reason in _config_rules(args, replicas, {name: config[name] for name in applied if name not in invalid}):
        yield Problem(("config", name), config[name], reason)


_NOTHING_STORED = (
    "would leave the volumes empty, because appendonly is off too. Remove one of the two settings, or set "
    "persistence: false to keep the data only in memory"
)


def _config_rules(args: InstanceSettings, replicas: int, config: dict[str, str]) -> Iterator[tuple[str, str]]:
    if args.tls is None:
        needs_tls = "has no effect without TLS; set networking.tls"
        yield from ((name, needs_tls) for name in config if name.startswith("tls-"))
    if args.persistence is None:
        if config.get("appendonly", "no").lower() == "yes":
            yield "appendonly", "requires a volume for the AOF; set persistence"
        if config.get("save", ""):
            yield "save", "requires a volume for the RDB file; set persistence"
    elif config.get("appendonly", "").lower() == "no" and "save" in config and not config["save"].strip():
        yield "save", _NOTHING_STORED
    yield from _forkless_rules(args.server_image, config)
    if int(config.get("min-replicas-to-write", 0)) > replicas:
        yield "min-replicas-to-write", too_few_replicas_reason(replicas)
    if "cluster-node-timeout" in config:
        lowest, highest = NODE_TIMEOUT_MS
        if not lowest <= int(config["cluster-node-timeout"]) <= highest:
            yield "cluster-node-timeout", f"must be {lowest} to {highest} milliseconds"
    if "maxmemory" in config:
        reason = _maxmemory_problem(args, memory_bytes(config["maxmemory"]))
        if reason:
            yield "maxmemory", reason


def _forkless_rules(image: str, config: dict[str, str]) -> Iterator[tuple[str, str]]:
    infrastructure = config.get(FORKLESS_INFRASTRUCTURE, "yes" if has_reliable_forkless(image) else "no")
    if config.get(FORKLESS_POLICY, "").lower() == PREFER_FORKLESS and infrastructure.lower() == "no":
        yield FORKLESS_POLICY, f"requires {FORKLESS_INFRASTRUCTURE}: true, the default from Valkey 9.2.2 on"


def too_few_replicas_reason(replicas: int) -> str:
    """Return the error message for a `min-replicas-to-write` that exceeds the number of replicas."""
    copies = "1 replica" if replicas == 1 else f"{replicas} replicas"
    return f"would reject every write, because each primary has {copies}"


def _maxmemory_problem(args: InstanceSettings, value: int) -> str:
    if 0 < value < MIN_BYTES:
        return f"{value} bytes; did you mean {value}mb?"
    limit = args.resources.limits.memory
    if limit is None or value < size_bytes(limit):
        return ""
    default = f"omit maxmemory to use the default, {MemoryBudget(size_bytes(limit)).maxmemory // MIB}mb"
    more = " or more" if has_reliable_forkless(args.server_image) else ""
    return f"must be below the memory limit; the limit is {limit}; {default}{more}"
