"""The preflight check of less memory, or of a policy that evicts more, against the data that the servers hold."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field

from valkeyctl.dataplane.cluster.slots.capacity import (
    OverfullShard,
    capacity_warning,
    describe_overfull,
    stays_cache,
)
from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.directives.eviction import DEFAULT_POLICY, MAXMEMORY_POLICY, tightens
from valkeyctl.dataplane.errors import ChangeRefusedError, ValkeyctlError
from valkeyctl.dataplane.info import Memory
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget, limit_for
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.operations.inputs.change import Change, PreflightInputs, last_status
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.observe.limits import PodLimits, format_limit, is_lower, limits_of, maxmemory_of, read_limits
from valkeyctl.operations.observe.live_instance import find_instance
from valkeyctl.operations.observe.servers import read_servers

_NOT_CHECKED = "lower the memory without checking that the data fits: "
#: The part of `maxmemory` from which a server counts as full. Its buffers count against that limit too.
_FULL_RATIO = 0.95


@dataclass(frozen=True)
class _Refusal:
    """Why an eviction needs consent, and how to avoid it."""

    reason: str
    alternative: str


_NO_CACHE = _Refusal(
    "the instance has not been a cache (`allkeys-*`)", "Keep the previous memory and `maxmemory-policy`"
)
_FOR_FORKS = _Refusal(
    "an AOF, a module or another new setting makes the servers fork, which lowers the default `maxmemory`",
    "Revert the change, or raise `resources.limits.memory` with it",
)


@dataclass(frozen=True)
class MemorySpec:
    """The desired memory of each server. Sizes are in bytes, and None for no limit.

    Attributes:
        eviction_blocker: Why no key can be evicted in this update whatever the policy, or "".
    """

    limit: int | None
    maxmemory: int | None
    policy: str = DEFAULT_POLICY
    eviction_blocker: str = ""

    @property
    def budget(self) -> MemoryBudget:
        """The division of the limit. Without a limit or `maxmemory`, it is none of the defaults."""
        return MemoryBudget(self.limit or 0, self.maxmemory or -1)


@dataclass(frozen=True)
class Measurement:
    """The memory of a running instance.

    Attributes:
        servers: One member of each shard that responds.
        problem: Why some shard was not measured, or "".
    """

    shards: int = 0
    servers: Mapping[Member, Memory] = field(default_factory=dict[Member, Memory])
    limits: Mapping[Member, PodLimits] = field(default_factory=dict[Member, PodLimits])
    problem: str = ""


def check_lower_memory(change: Change) -> None:
    """Check the data against a lower limit or `maxmemory`, or a policy that evicts more. Read-only.

    Warns if keys will be evicted or the data cannot be measured. Raises ChangeRefusedError if the data does not fit, or
    if keys may be evicted without consent: from an instance that is no cache, or because the servers begin to fork.
    """
    if change.is_new and not change.running:
        _check_retained_data(change)
        return
    old = _memory_spec(change.old)
    new = _memory_spec(change.as_pause)
    lowers_memory = is_lower(new.limit, old.limit) or is_lower(new.maxmemory, old.maxmemory)
    if not lowers_memory and not _evicts_more(old.policy, new.policy):
        return
    measured = _measure(change)
    adds_shards = change.new.shards > measured.shards
    line = evaluate(new, measured.servers, measured.limits, adds_shards=adds_shards)
    if eviction := describe_unwanted_eviction(old, new, measured):
        _require_consent(change, eviction)
    elif eviction := describe_eviction_for_forks(old, new, measured):
        _require_consent(change, eviction, _FOR_FORKS)
    elif line:
        change.engine.log_planned(line, warn=True)
    elif lowers_memory and measured.problem and not change.is_new:
        change.engine.log_planned(_NOT_CHECKED + measured.problem, warn=True)


def _check_retained_data(change: Change) -> None:
    """Require consent if a new instance may evict keys that it loads from the volumes of a destroyed one."""
    if not any(claim in change.found for claim in change.new.claims):
        return
    recorded = last_status(change.new).load_requirements
    if recorded is None or not recorded.policy:
        return
    old = MemorySpec(limit=None, maxmemory=recorded.maxmemory or None, policy=recorded.policy)
    measured = Measurement(problem="the data is only on retained volumes, where it cannot be measured")
    if eviction := describe_unwanted_eviction(old, _memory_spec(change.new), measured):
        _require_consent(change, eviction)


def _require_consent(change: Change, eviction: str, refusal: _Refusal = _NO_CACHE) -> None:
    consent = change.consent_to(Loss.EVICTION, change.new.eviction_subject)
    if not consent.is_given:
        raise ChangeRefusedError(
            f"cannot evict keys without consent, because {refusal.reason}",
            cause=eviction,
            remedy=f"{refusal.alternative}. To evict the keys, set {consent.line}.",
        )
    change.engine.log_planned(f"accept DATA LOSS because `allowDataLoss` is set: {eviction}", warn=True)


def _evicts_more(policy_before: str, policy_after: str) -> bool:
    """Return whether `policy_after` can evict keys that `policy_before` keeps."""
    return tightens(MAXMEMORY_POLICY, policy_before, policy_after)


def describe_unwanted_eviction(old: MemorySpec, new: MemorySpec, measured: Measurement) -> str:
    """Return why the change would evict keys of an instance that is no cache, or "". Pure."""
    if not new.maxmemory or new.policy == DEFAULT_POLICY:
        return ""
    evicting = [shard for shard in _overfull(new, measured.servers) if shard.needs_consent]
    if evicting:
        return capacity_warning(evicting)
    for member, memory in sorted(measured.servers.items()):
        is_full = memory.used >= _FULL_RATIO * new.maxmemory
        if is_full and _evicts_more(memory.policy, new.policy) and memory.can_evict(new.policy):
            return f"shard {member.shard} is full, and `{new.policy}` would evict keys that `{memory.policy}` keeps"
    if measured.problem and is_lower(new.maxmemory, old.maxmemory) and not stays_cache(old.policy, new.policy):
        return f"`{new.policy}` may evict keys under the lower `maxmemory`, and {measured.problem}"
    return ""


def describe_eviction_for_forks(old: MemorySpec, new: MemorySpec, measured: Measurement) -> str:
    """Return the eviction that follows from losing a forkless share, as with a new AOF or module, or "". Pure.

    It needs consent even for a cache, because such a change of the spec does not show that it takes memory away.
    """
    loses_share = new.budget.is_default and new.budget.raised_percent < old.budget.raised_percent
    if not loses_share or not is_lower(new.maxmemory, old.maxmemory) or new.policy == DEFAULT_POLICY:
        return ""
    limit = limit_for(old.maxmemory or 0, raised_percent=new.budget.raised_percent)
    enough = f"a limit of {format_limit(limit)} keeps the current `maxmemory`"
    if overfull := _overfull(new, measured.servers):
        return f"{capacity_warning(overfull)}; {enough}"
    return f"{measured.problem}; {enough}" if measured.problem else ""


def _overfull(spec: MemorySpec, servers: Mapping[Member, Memory]) -> list[OverfullShard]:
    """Return the shards that exceed a `maxmemory` which is lower than their current one."""
    policy = DEFAULT_POLICY if spec.eviction_blocker else spec.policy
    return [
        OverfullShard.of(
            member.shard, memory.used, memory.expiring_data, spec.maxmemory, policy, previous_policy=memory.policy
        )
        for member, memory in sorted(servers.items())
        if spec.maxmemory and is_lower(spec.maxmemory, memory.limit) and memory.used > spec.maxmemory
    ]


def _measure(change: Change) -> Measurement:
    if change.old.paused:
        return Measurement(problem="the instance is paused. A server cannot start with more data than its limit")
    try:
        live = find_instance(change.as_pause)
        if live is None:
            return Measurement()
        limits = read_limits(live.discovery)
        with ConnectionPool(live.dialer, timeout_s=STATUS_TIMEOUT_S) as pool:
            servers = read_servers(pool, live.discovery())
    except ValkeyctlError as error:
        return Measurement(problem=error.problem)
    # A replica stands in for a primary that does not respond.
    by_role = sorted(servers.items(), key=lambda item: item[1].is_primary)
    measured = {member.shard: (member, server.memory) for member, server in by_role}
    silent = [f"s{shard}" for shard in range(live.spec.shards) if shard not in measured]
    problem = f"no server of {', '.join(silent)} responds" if silent else ""
    return Measurement(live.spec.shards, dict(measured.values()), limits, problem)


def _memory_spec(inputs: PreflightInputs) -> MemorySpec:
    blocker = "an instance that replicates a source evicts no keys" if inputs.source else ""
    return MemorySpec(
        limits_of(dict(inputs.pod_templates[0].template)).actual if inputs.pod_templates else None,
        maxmemory_of(inputs.live_settings),
        inputs.live_settings.get(MAXMEMORY_POLICY) or DEFAULT_POLICY,
        "an update that pauses the instance evicts no keys" if inputs.paused else blocker,
    )


def evaluate(
    spec: MemorySpec,
    servers: Mapping[Member, Memory],
    limits: Mapping[Member, PodLimits],
    *,
    adds_shards: bool = False,
) -> str:
    """Return the preview line about evictions, or "". Raises ChangeRefusedError if the data does not fit. Pure.

    `servers` has one member of each shard. Only a bound below the server's current one counts, so that a full instance
    can be changed in other ways, and an unfinished increase can be reverted.
    """
    policy = DEFAULT_POLICY if spec.eviction_blocker else spec.policy
    hint = " Or add the shards first, and lower the memory in a later update." if adds_shards else ""
    overfull = _overfull(spec, servers)
    if stuck := [shard for shard in overfull if shard.unevictable > shard.limit]:
        reason = "too few keys have a TTL for `{}`" if policy.startswith("volatile-") else "`{}` would reject writes"
        raise ChangeRefusedError(
            "the data does not fit into the lower `maxmemory`; nothing was changed",
            cause=f"{describe_overfull(stuck)}, and {spec.eviction_blocker or reason.format(policy)}",
            remedy=_remedy(spec, max(shard.needed for shard in stuck)) + hint,
        )
    for member, memory in sorted(servers.items()):
        # This matters only if `config.maxmemory` is 0 or close to the limit.
        remaining = min(memory.used, spec.maxmemory or memory.used)
        shrinks = is_lower(spec.limit, limits.get(member, PodLimits()).actual)
        if spec.limit and shrinks and remaining > MemoryBudget(spec.limit).throttle_at:
            raise ChangeRefusedError(
                f"the data does not fit into a memory limit of {format_limit(spec.limit)}; nothing was changed",
                cause=f"shard {member.shard} would need {format_bytes(remaining)}, which leaves no "
                "room for buffers and forks",
                remedy=f"Set `resources.limits.memory` to at least {format_limit(limit_for(remaining))}, or lower "
                f"`config.maxmemory`.{hint}",
            )
    return f"lower `maxmemory`: {capacity_warning(overfull)}" if overfull else ""


def _remedy(spec: MemorySpec, needed: float) -> str:
    limit = limit_for(math.ceil(needed), raised_percent=spec.budget.raised_percent)
    changes: list[str] = []
    if is_lower(spec.limit, limit):
        changes.append(f"`resources.limits.memory` to at least {format_limit(limit)}")
    if not spec.budget.is_default:
        changes.append(f"`config.maxmemory` to at least {math.ceil(needed / MIB)}mb")
    return f"Set {' and '.join(changes)}, or delete keys first."
