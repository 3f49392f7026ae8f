"""The state of replication from a source, which the agents report to `pulumi up` and `status`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from valkeyctl.dataplane.auth.signing import Signer
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import (
    FIRST_FOREIGN_REDIS,
    has_newer_rdb_format,
    keys_by_database,
    minor_version_tuple,
    parse_memory,
    server_version,
)
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.dataplane.replication.model import History
from valkeyctl.dataplane.server_info import ServerInfo

PATH = "/source"
"""The agent's HTTP route that returns a `SourceReport` as one line of JSON."""
_PURPOSE = b"valkeyctl source 1"


class Demand(StrEnum):
    """What an update asks of the agents with a request for their reports. It is signed with the `_operator` password.

    `OBSERVE` asks for a new observation. `AWAIT_FENCE` also shows the source that a promotion is waiting, and delays
    the observation briefly while the source is a primary.
    """

    OBSERVE = "observe"
    AWAIT_FENCE = "await-fence"

    def signed(self, password: bytes) -> str:
        """Return the body of the request."""
        return Signer(_PURPOSE, [password]).sign(self.encode())

    @staticmethod
    def verified(body: bytes, passwords: Sequence[bytes]) -> Demand | None:
        """Return the demand that `body` signs with one of `passwords`, or None."""
        signer = Signer(_PURPOSE, passwords)
        return next((demand for demand in Demand if signer.is_valid(demand.encode(), body)), None)


def waiting_client_name(run_id: str) -> str:
    """Return the name of the connection to the source while the standby's server with this `run_id` awaits a fence."""
    return f"valkeyctl-promotion-{run_id}"


@dataclass(frozen=True)
class SourceProblem:
    """The reason why the source cannot be replicated. The fields are those of `ValkeyctlError`."""

    what: str
    cause: str = ""
    remedy: str = ""

    def __str__(self) -> str:
        return self.as_error().message

    def as_error(self, key: str = "") -> ValkeyctlError:
        """Return the problem as an error for the user. `key` is the path of the source in the spec."""
        return ValkeyctlError(self.what, where=key, cause=self.cause, remedy=self.remedy)


def divergence_remedy(consent_line: str, *, standby: bool) -> str:
    """Return the choices for an instance that has data which its source lacks."""
    keep = "promote this standby" if standby else "remove `bootstrap`"
    return (
        f"To replace the data with that of the source, set {consent_line}. To make the instance writable with its "
        f"data, {keep}."
    )


@dataclass(frozen=True, kw_only=True)
class SourceReport:
    """One observation of the source and of the server that replicates it. It contains no secret.

    Attributes:
        observes: The member is the designated replica, or a primary that is being fenced. Others report nothing else.
        age_s: Seconds since the observation began.
        server: The source's product and version, such as "Redis 7.0.15", or "" if it could not be queried.
        keys: The number of keys in the source.
        dataset_bytes: The memory that those keys use in the source.
        linked: The full sync has finished, and the replication link is up.
        received_bytes: The bytes that were received since the link was last established.
        lag_bytes: The bytes of the source's replication stream that are not applied yet, or None if unknown.
        lag_s: Seconds since the last moment up to which the copy has all writes of the source, or None if unknown.
        comparable: The copy has a replication offset, by which the members' data can be ranked. A source that never
            had a replica provides one only with its first write or `PING`.
        idle_s: Seconds for which the source has accepted no write.
        history: The source's position, or None if it could not be queried.
        is_primary: The source is a primary.
        diverged: The source lacks data that the instance has, so only the user may allow a sync.
        continues: The source has the data of the instance and can serve it, so a server may sync.
        run_id: The `run_id` of the source's server.
        awaits_fence: The source can see that a promotion of this standby is waiting.
        is_committed: The source is fenced, and has committed to the promotion of this standby.
    """

    observes: bool = True
    age_s: float = 0.0
    server: str = ""
    keys: int = 0
    dataset_bytes: int = 0
    linked: bool = False
    received_bytes: int = 0
    lag_bytes: int | None = None
    lag_s: float | None = None
    comparable: bool = False
    idle_s: float = 0.0
    problem: SourceProblem | None = None
    history: History | None = None
    is_primary: bool = False
    diverged: bool = False
    continues: bool = False
    run_id: str = ""
    awaits_fence: bool = False
    is_committed: bool = False

    @property
    def contents(self) -> str:
        """The source's version and size, for display."""
        return f"{self.server}, {pluralize(self.keys, 'key')}, {format_bytes(self.dataset_bytes)}"


CAPACITY_SETTINGS = ("maxmemory", "databases")
"""The directives of the local server that limit what it can replicate."""


def describe_server(info: Mapping[str, str]) -> str:
    """Return the product and version of a server, such as "Redis 7.0.15". Raises KeyError."""
    return f"{'Valkey' if 'valkey_version' in info else 'Redis'} {server_version(info)}"


def incompatibility(source: Mapping[str, str], local_version: str) -> SourceProblem | None:
    """Return why a Valkey server of `local_version` cannot replicate the server with the `INFO` fields `source`.

    Raises KeyError if `source` has no version.
    """
    mode = source.get("server_mode") or source.get("redis_mode")
    if mode == "sentinel":
        return SourceProblem("the source is a Sentinel", remedy="Set `host` and `port` to those of a data server.")
    if mode == "cluster" or source.get("cluster_enabled") == "1":
        return SourceProblem(
            "the source runs in cluster mode",
            "an instance can replicate only one server, which has only a part of the keys",
            "Copy all shards once, with `bootstrap.source` and without `follow`.",
        )
    version = minor_version_tuple(server_version(source))
    local = minor_version_tuple(local_version)
    unreadable = f"Valkey {local_version} cannot read the RDB format of {describe_server(source)}"
    if "valkey_version" not in source and version and version >= FIRST_FOREIGN_REDIS:
        return SourceProblem(
            unreadable,
            "Valkey can replicate Redis only up to version 7.2",
            "Copy it once, with `bootstrap.source`, without `follow`, and with `config.rdb-version-check: relaxed`.",
        )
    newer_format = version and local and has_newer_rdb_format(version, local)
    if "valkey_version" in source and version and newer_format:
        remedy = f'Set `version: "{version[0]}.{version[1]}"` or later.'
        return SourceProblem(unreadable, "the source has a newer version", remedy)
    return None


def link_problem(source: Mapping[str, str], *, standby: bool = False) -> SourceProblem | None:
    """Return the problem if the source is a replica that cannot serve a sync, or None."""
    if ServerInfo(source).link_status != "down":
        return None
    if standby:
        remedy = (
            "If it is fenced, promote this standby with its token. Otherwise check `valkeyctl status` at that site."
        )
        return SourceProblem("the source accepts no writes", "it is fenced for a switchover, or has no primary", remedy)
    return SourceProblem(
        "the source is a replica whose link to its primary is down",
        "its data may be outdated",
        "Repair the source, or set `host` to its primary.",
    )


def capacity_problem(source: Mapping[str, str], settings: Mapping[str, str]) -> SourceProblem | None:
    """Return why the source's data does not fit a server with these `CAPACITY_SETTINGS`, or None.

    A replica does not evict keys, and it exits if an RDB has a database that it lacks. Raises KeyError or ValueError.
    """
    # `used_memory_dataset` omits the hash tables, which are half of the memory of small keys.
    memory = parse_memory(source)
    maxmemory = int(settings.get("maxmemory", "0"))
    used = max(int(source.get("used_memory_dataset", "0")), memory.data if memory else 0)
    if 0 < maxmemory < used:
        return SourceProblem(
            "the source's data does not fit into `maxmemory`",
            f"it uses {format_bytes(used)}, and `maxmemory` is {format_bytes(maxmemory)}",
            "Raise `resources.limits.memory`, or `config.maxmemory` if it is set.",
        )
    needed = 1 + max((int(name.removeprefix("db")) for name in keys_by_database(source)), default=0)
    if needed > int(settings.get("databases", needed)):
        return SourceProblem(
            f"the source has keys in database {needed - 1}",
            f"`databases` is {settings['databases']}",
            f"Set `config.databases` to at least {needed}.",
        )
    return None
