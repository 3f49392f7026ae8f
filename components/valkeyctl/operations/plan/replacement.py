"""The rule of `valkeyctl replace`: when a member may be discarded with its data. Pure."""

from valkeyctl.dataplane.model import Member, pluralize
from valkeyctl.dataplane.view import NodeView
from valkeyctl.operations.plan.rollout_model import ObservedInstance, Pods, copy_flaw


def replacement_obstacle(instance: ObservedInstance, pods: Pods, member: Member, *, min_replicas: int = 0) -> str:
    """Return why discarding the data of `member` could lose data or stop writes, or "" if it is safe.

    A primary counts as safe if a replica is a good copy. The caller must then switch over first, and check again.

    Args:
        min_replicas: The servers' `min-replicas-to-write`.
    """
    shard = instance.shards[member.shard]
    if shard.primary is None:
        return f"its shard does not have exactly one primary that responds, so {member} may have the newest data"
    flaws = {one: _flaw(instance, pods, one) for one in pods if one.shard == member.shard and one != member}
    good = [one for one, flaw in flaws.items() if not flaw]
    if not good:
        others = "; ".join(f"{one} {flaw}" for one, flaw in flaws.items()) or "its shard has no other member"
        return f"{member} may have the last good copy: {others}"
    primary = shard.servers[shard.primary]
    if isinstance(primary, NodeView) and not primary.state_ok:
        return f"{shard.primary} reports that the cluster is down, so {member} may have the newest data"
    is_good = copy_flaw(instance, pods, member) is None
    server = shard.servers.get(member)
    may_have_keys = server.keys > 0 if server is not None else pods[member].has_claim
    if not primary.keys and not is_good and may_have_keys:
        return f"the primary {shard.primary} has no keys and may have lost them, so {member} may have the last copy"
    remaining_replicas = len(good) - 1
    if is_good and remaining_replicas < min_replicas:
        return f"writes would stop: `minReplicasToWrite` requires {pluralize(min_replicas, 'replica')} in sync"
    return ""


def _flaw(instance: ObservedInstance, pods: Pods, member: Member) -> str:
    """Return why another member cannot be relied on, or "". One that cannot write to its volume has no durable copy."""
    server = instance.shards[member.shard].servers.get(member)
    if server is None:
        return "does not respond"
    if flaw := copy_flaw(instance, pods, member):
        return flaw
    return f"cannot write to its volume ({server.disk_problem})" if server.disk_problem else ""
