"""The check that a setting, or its end, evicts no key without consent."""

from collections.abc import Mapping

from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.dataplane.cluster.slots.capacity import OverfullShard, capacity_warning, describe_overfull
from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.directives.eviction import DEFAULT_POLICY, would_lose_data
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.info import Memory
from valkeyctl.dataplane.memory_budget import MAXMEMORY
from valkeyctl.dataplane.model import Member
from valkeyctl.operations.observe.servers import read_servers


def predict_loss(found: FoundInstance, pool: ConnectionPool, name: str, value: str) -> str:
    """Return the keys that a change that `tightens` would evict at once, or "". Read-only.

    Raises ChangeRefusedError if the policy could not make room, and KubeError.
    """
    servers = read_servers(pool, found.discovery())
    # A replica stands in for a primary that does not respond.
    by_role = sorted(servers.items(), key=lambda item: item[1].is_primary)
    shards = {member.shard: (member, server.memory) for member, server in by_role}
    full = {member: memory for member, memory in shards.values() if would_lose_data(memory, name, value)}
    if full and name == MAXMEMORY:
        return _describe_lower_limit(full, int(value), can_evict=found.desired.source is None)
    if full:
        return f"`{value}` will evict keys, because the memory of {', '.join(map(str, sorted(full)))} is full"
    silent = [f"s{shard}" for shard in range(found.desired.shards) if shard not in shards]
    return f"keys may be evicted, because no server of {', '.join(silent)} responds" if silent else ""


def require_consent(loss: str, *, allow_data_loss: bool) -> list[str]:
    """Return the line about `loss` for the confirmation, if any. Raises ChangeRefusedError without consent."""
    if loss and not allow_data_loss:
        raise ChangeRefusedError(
            "the change can lose data; nothing was changed",
            cause=loss,
            remedy="To accept that, pass `--allow-data-loss`.",
        )
    return [f"DATA LOSS: {loss}."] if loss else []


def _describe_lower_limit(full: Mapping[Member, Memory], limit: int, *, can_evict: bool) -> str:
    overfull = [
        OverfullShard.of(
            member.shard, memory.used, memory.expiring_data, limit, memory.policy if can_evict else DEFAULT_POLICY
        )
        for member, memory in sorted(full.items())
    ]
    if stuck := [shard for shard in overfull if shard.unevictable > shard.limit]:
        raise ChangeRefusedError(
            "the data does not fit into the lower `maxmemory`; nothing was changed",
            cause=f"{describe_overfull(stuck)}, and too few keys can be evicted, so writes would be rejected",
            remedy="Delete keys first, or raise `config.maxmemory` in the spec.",
        )
    return capacity_warning(overfull)
