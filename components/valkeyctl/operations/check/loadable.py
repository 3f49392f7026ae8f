"""The refusal of fewer databases or modules than the existing data uses (ADR 19).

A server that replays an AOF ignores a failed `SELECT`, and applies the commands after it to the wrong database. It
exits if an RDB file has such a database, or if either file has a key of an unknown type.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import PurePosixPath

from valkeyctl.dataplane.connection.client import Client
from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.errors import ChangeRefusedError, NoPermissionError, ReplyError
from valkeyctl.dataplane.model import Member, join_names, pluralize
from valkeyctl.kube.api.objects import terminating
from valkeyctl.kube.pods.workloads import revision_of
from valkeyctl.kube.records.load_requirements import LoadRequirements, databases_directive
from valkeyctl.operations.inputs.change import Change, PreflightInputs, last_status
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.session import dialer_of
from valkeyctl.operations.observe.contents import ServerContents, read_contents, scan_module_types

#: The library of each type in the `valkey-bundle` image. No command reports which module owns a type.
_LIBRARY_OF_TYPE = {"ReJSON-RL": "libjson.so", "bloomfltr": "libvalkey_bloom.so"}


@dataclass(frozen=True)
class Reduction:
    """A change to servers that lack databases or modules which the data may use. `directive` sets the databases."""

    before: LoadRequirements
    after: LoadRequirements
    directive: str

    @property
    def lowers_databases(self) -> bool:
        """Whether the new servers have fewer databases."""
        return self.after.databases < self.before.databases

    @property
    def removed_modules(self) -> list[str]:
        """The paths of the modules that the new servers do not load."""
        return [path for path in self.before.modules if path not in self.after.modules]

    @property
    def where(self) -> str:
        """The spec key to name in an error."""
        return f"config.{self.directive}" if self.lowers_databases else "modules"

    def __str__(self) -> str:
        if self.lowers_databases:
            return f"lower `{self.directive}` from {self.before.databases} to {self.after.databases}"
        return f"remove module {join_names(self.removed_modules)}"

    def removes_type(self, name: str) -> bool:
        """Return whether the new servers certainly lack a module type. An added path may be the same module."""
        if not self.after.modules:
            return True
        adds_module = not set(self.after.modules) <= set(self.before.modules)
        removed = [PurePosixPath(path).name for path in self.removed_modules]
        return not adds_module and _LIBRARY_OF_TYPE.get(name) in removed


def requirements_of(inputs: PreflightInputs) -> LoadRequirements:
    """Return what the servers of these inputs provide. Pure."""
    settings = inputs.start.settings if inputs.start else {}
    return LoadRequirements.of(
        {**settings, **inputs.live_settings}, inputs.modules, cluster=not inputs.is_replication_group
    )


def find_reduction(change: Change) -> Reduction | None:
    """Return the databases and modules that the update takes from existing data, if any. Raises KubeError.

    The previous inputs do not suffice: they are missing for retained PVCs, and Pulumi saves them before the rollout.
    """
    new = change.new
    status = last_status(new)
    before = status.load_requirements or LoadRequirements()
    if not change.is_new:
        before = before.union(requirements_of(change.old))
    reduction = Reduction(before, requirements_of(new), databases_directive(cluster=not new.is_replication_group))
    if not status.formed or not (reduction.lowers_databases or reduction.removed_modules):
        return None
    pods = [] if status.destroying else new.discovery.pods()
    if pods and all(revision_of(pod) == new.workload_revision for pod in pods):
        return None  # No server has to load the data.
    has_volumes = any(claim in change.found and not terminating(change.found[claim]) for claim in new.claims)
    return reduction if has_volumes or (pods and change.running) else None


def refuse_unloadable_data(change: Change) -> None:
    """Refuse to remove databases or modules that are in use, or whose use cannot be observed. Read-only.

    Raises ChangeRefusedError, or the error of a request that fails.
    """
    reduction = find_reduction(change)
    if reduction is None:
        return
    new = change.as_pause
    if all(map(terminating, new.discovery.pods())):
        raise ChangeRefusedError(
            f"cannot {reduction} while the data is only on volumes",
            where=reduction.where,
            cause="only a running server can show whether the data would still load",
            remedy="Start the instance with the previous value, and change it in a later `pulumi up`.",
        )
    with ConnectionPool(dialer_of(new, new.api), timeout_s=STATUS_TIMEOUT_S) as pool:
        servers = read_contents(pool, new.discovery())
    if reduction.lowers_databases:
        refuse_used_databases(reduction, servers)
        _require_every_shard(change, reduction, servers.keys())
    if reduction.removed_modules:
        _refuse_used_types(change, reduction, servers)


def refuse_used_databases(reduction: Reduction, servers: Mapping[Member, ServerContents]) -> None:
    """Raise ChangeRefusedError if a database that the new servers lack has keys or clients. Pure.

    A client counts because its database, such as that of a job queue, may be empty only for the moment.
    """
    keys = sum((Counter(servers[member].keys) for member in _one_per_shard(servers)), Counter[int]())
    clients = sum((Counter(server.clients) for server in servers.values()), Counter[int]())
    used = sorted(database for database in {*keys, *clients} if database >= reduction.after.databases)
    if not used:
        return

    def describe(database: int) -> str:
        usage = pluralize(keys[database], "key") if keys[database] else pluralize(clients[database], "client")
        return f"database {database} has {usage}"

    raise ChangeRefusedError(
        f"cannot {reduction}; nothing was changed",
        where=reduction.where,
        cause=join_names([describe(database) for database in used]),
        remedy=f"Set `{reduction.directive}` to at least {used[-1] + 1}. Or point the clients to a lower database, "
        "and move (MOVE) or delete (FLUSHDB) the keys first.",
    )


def _one_per_shard(servers: Mapping[Member, ServerContents]) -> list[Member]:
    """Return the primary of each shard, or a replica if it has none."""
    by_role = sorted(servers, key=lambda member: servers[member].is_primary)
    return sorted({member.shard: member for member in by_role}.values())


def _require_every_shard(change: Change, reduction: Reduction, observed: Collection[Member]) -> None:
    """Refuse unless each shard with data was observed. Its other members will synchronize with that server."""
    shards = [shard for shard, slots in last_status(change.new).layout.items() if slots] or ["s0"]
    silent = [shard for shard in shards if shard not in {f"s{member.shard}" for member in observed}]
    if not silent:
        return
    cause = f"no server of {join_names(silent)} responds with current data"
    consent = change.consent_to(Loss.UNCHECKED_DATABASES, str(reduction.after.databases))
    if not consent.is_given:
        raise ChangeRefusedError(
            f"cannot {reduction} without checking that the higher databases are empty",
            where=reduction.where,
            cause=cause,
            remedy="Restore the previous value, and lower it once the instance is Ready. If those databases were "
            f"never used, you can set {consent.line} instead.",
        )
    if change.is_planning:
        line = f"accept DATA LOSS because `allowDataLoss` is set: {reduction}, although {cause}"
        change.engine.log_planned(line, warn=True)


def _refuse_used_types(change: Change, reduction: Reduction, servers: Mapping[Member, ServerContents]) -> None:
    """Refuse if a key has a type that the new servers lack.

    A shard that cannot be scanned is skipped, because the update may correct the path of a module that keeps its
    servers from starting. A missing module stops the first new server, and changes no data.
    """
    if not any(map(reduction.removes_type, _LIBRARY_OF_TYPE)):
        return
    for member in _one_per_shard(servers):
        for database, name in _module_types(change, member, servers[member]):
            if reduction.removes_type(name):
                raise ChangeRefusedError(
                    f"cannot remove module {join_names(reduction.removed_modules)}; nothing was changed",
                    where="modules",
                    cause=f"database {database} of {member} has keys of the module type {name}",
                    remedy=f"Keep the module, or delete those keys first. `SCAN 0 TYPE {name}` finds them.",
                )


def _module_types(change: Change, member: Member, server: ServerContents) -> Iterator[tuple[int, str]]:
    """Yield the database and name of the module types on a server, unless its ACL rules forbid the scan."""
    new = change.as_pause
    endpoint = new.discovery().get(member)
    if endpoint is None:
        return
    client = Client(endpoint, dialer_of(new, new.api), STATUS_TIMEOUT_S)
    with closing(client), suppress(NoPermissionError, ReplyError):
        for database in server.keys:
            for types in scan_module_types(client, database):
                change.engine.keep_waiting(f"the scan of {member} for keys of modules")
                yield from ((database, name) for name in types)
