"""The choice of the server that supplies each shard's snapshot, and the checks that no slot moves (ADR 26)."""

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import cached_property

from valkeyctl.dataplane.cluster.parse import CLUSTER_NODES, node_table
from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet, coverage_problem
from valkeyctl.dataplane.connection.client import Client, Command, Credentials, DirectDialer, translating_errors
from valkeyctl.dataplane.errors import LoadingError, ValkeyctlError
from valkeyctl.dataplane.info import is_loading, minor_version_tuple, parse_info, parse_subfields, server_version
from valkeyctl.dataplane.model import Endpoint, EndpointSource
from valkeyctl.dataplane.server_info import ServerInfo

REPLY_TIMEOUT_S = 10.0
_MAX_PARALLEL = 8
_INFO: Command = ("INFO", "server", "replication", "persistence", "memory", "keyspace", "cluster", "commandstats")
#: Lists the connections over which the server imports slots atomically. `CLUSTER GETSLOTMIGRATIONS` is no alternative:
#: an ACL rule that Valkey 8 accepts can allow it only together with the commands that start a migration.
_IMPORT_CLIENTS: Command = ("CLIENT", "LIST", "FLAGS", "i")
#: The statistics of the commands with which a key-by-key migration and an atomic import begin.
_MIGRATION_STATS = ("cmdstat_cluster|setslot", "cmdstat_cluster|syncslots")


class UnstableError(ValkeyctlError):
    """The instance cannot be backed up consistently now. The cause, such as a failover, may pass by itself."""


@dataclass(frozen=True)
class ServerState(ServerInfo):
    """One observation of a server.

    Attributes:
        info: The `INFO` fields.
        slots: The slots that the server owns. None outside a cluster.
        is_migrating: The server has an open slot, or is the target of an atomic migration. The source of an atomic
            migration keeps all keys for as long as it owns their slots.
    """

    endpoint: Endpoint
    info: Mapping[str, str] = field(hash=False, repr=False)
    slots: SlotSet | None = None
    is_migrating: bool = False

    @cached_property
    def fields(self) -> Mapping[str, str]:
        """The `INFO` fields."""
        return self.info

    @property
    def time(self) -> datetime:
        """The time of the observation, according to the server's clock."""
        return datetime.fromtimestamp(int(self.info["server_time_usec"]) / 1e6, UTC)

    @property
    def migration_commands(self) -> tuple[str, ...]:
        """A value that changes whenever a migration starts that could move keys without changing `slots`."""
        return tuple(parse_subfields(self.info.get(name, "")).get("calls", "0") for name in _MIGRATION_STATS)

    def follows(self, primary: ServerState) -> bool:
        """Return whether the server is a linked replica with the history of `primary`."""
        return self.link_up and self.info["master_replid"] == primary.info["master_replid"]


@dataclass(frozen=True)
class Servers:
    """Access to the servers of an instance. Both functions are called again for each use, to follow changes."""

    endpoints: EndpointSource
    credentials: Callable[[], Credentials]

    def observe(self, endpoint: Endpoint) -> ServerState:
        """Observe one server. Raises ValkeyctlError, also if it is loading."""
        client = Client(endpoint, DirectDialer(self.credentials()), REPLY_TIMEOUT_S)
        with closing(client), translating_errors(endpoint):
            info = parse_info(client.call(_INFO))
            if is_loading(info):
                raise LoadingError("the server is still loading its dataset", where=endpoint.pod)
            if info.get("cluster_enabled") != "1":
                return ServerState(endpoint, info)
            nodes = client.call(CLUSTER_NODES).decode()
            has_atomic_migration = (minor_version_tuple(server_version(info)) or (0, 0)) >= (9, 0)
            is_importing = has_atomic_migration and bool(client.call(_IMPORT_CLIENTS).strip())
            has_open_slot = "->-" in nodes or "-<-" in nodes
            return ServerState(endpoint, info, node_table(nodes).myself.slots, has_open_slot or is_importing)

    def observe_all(self) -> tuple[list[ServerState], list[ValkeyctlError]]:
        """Return the states of the reachable servers, and the errors of the others. Raises the errors of discovery."""

        def outcome(endpoint: Endpoint) -> ServerState | ValkeyctlError:
            try:
                return self.observe(endpoint)
            except ValkeyctlError as error:
                return error

        with ThreadPoolExecutor(max_workers=_MAX_PARALLEL) as pool:
            outcomes = list(pool.map(outcome, (endpoint for _, endpoint in sorted(self.endpoints().items()))))
        states = [one for one in outcomes if isinstance(one, ServerState)]
        return states, [one for one in outcomes if isinstance(one, ValkeyctlError)]


@dataclass(frozen=True)
class Shard:
    """A part of the dataset, and the servers that have it. `replicas` are linked, and ordered by their offsets."""

    number: int
    primary: ServerState
    replicas: tuple[ServerState, ...]

    @property
    def slots(self) -> str:
        """The shard's slots as the manifest records them."""
        return str(self.primary.slots or "")

    def require_unchanged(self, now: ServerState, since: ServerState | None = None) -> None:
        """Raise UnstableError unless `now` shows the primary with the same role and slots, and no migration.

        With `since`, an earlier state of the primary, no migration may have started and ended in between either.
        """
        pod = now.endpoint.pod
        if now.is_primary != self.primary.is_primary or now.info["run_id"] != self.primary.info["run_id"]:
            raise UnstableError(f"{pod} has restarted or changed its role")
        has_migrated = since is not None and now.migration_commands != since.migration_commands
        if now.is_migrating or now.slots != self.primary.slots or has_migrated:
            raise _migration_error(pod)


def plan_shards(states: Sequence[ServerState], errors: Sequence[ValkeyctlError] = ()) -> list[Shard]:
    """Return the shards that together have every key exactly once, in ascending order.

    `errors` are those of the unreachable servers. Raises UnstableError if a primary is missing, two servers claim the
    same data, or a slot migration is in progress.
    """
    cause = "; ".join(f"{error.where}: {error.problem}" for error in errors[:3])
    if not states:
        raise UnstableError("no server is reachable", cause=cause or "the instance has no running Pod")
    primaries = [_group_primary(states, cause)] if states[0].slots is None else _cluster_primaries(states, cause)
    shards: list[Shard] = []
    for primary in primaries:
        replicas = (state for state in states if state is not primary and state.follows(primary))
        by_offset = sorted(replicas, key=lambda replica: -replica.offset)
        shards.append(Shard(primary.endpoint.member.shard, primary, tuple(by_offset)))
    return sorted(shards, key=lambda shard: shard.number)


def _group_primary(states: Sequence[ServerState], cause: str) -> ServerState:
    primaries = [state for state in states if state.is_primary]
    if len(primaries) > 1:
        raise UnstableError(f"{' and '.join(state.endpoint.pod for state in primaries)} are all primaries")
    # A group that replicates from a source outside the instance has no primary of its own.
    candidates = primaries or [state for state in states if state.link_up]
    if not candidates:
        raise UnstableError("the primary is not reachable", cause=cause)
    return max(candidates, key=lambda state: state.offset)


def _cluster_primaries(states: Sequence[ServerState], cause: str) -> list[ServerState]:
    for state in states:
        if state.is_primary and state.is_migrating:
            raise _migration_error(state.endpoint.pod)
    owners = [state for state in states if state.is_primary and state.slots]
    if problem := coverage_problem(tuple(owner.slots or EMPTY for owner in owners)):
        raise UnstableError(f"the reachable primaries do not own every slot once ({problem})", cause=cause)
    if len({owner.endpoint.member.shard for owner in owners}) < len(owners):
        raise UnstableError("two members of one shard own slots")
    return owners


def _migration_error(pod: str) -> UnstableError:
    return UnstableError(f"a slot migration is in progress on {pod}")
