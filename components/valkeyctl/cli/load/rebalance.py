"""`valkeyctl rebalance`: from samples of a cluster to a `slots` map, with its effects and its limits."""

import math
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from rich.console import Console
from rich.text import Text

from valkeyctl.cli.load.balance import MIN_GAIN, TOLERANCE, Usage, balance, totals
from valkeyctl.cli.load.sample import SLOT_STATS_SETTING, Sample, SlotSize, measure_sizes, take_sample
from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.dataplane.cluster.slots.layout import SLOTS, Layout, SlotSet, coverage_problem, moved, union
from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import Memory, server_version, supports_atomic_migration
from valkeyctl.dataplane.model import MIN_SHARDS, join_names, pluralize
from valkeyctl.dataplane.reconcile.progress import format_bytes

FULL = 0.9
"""The share of `maxmemory` up to which a plan fills a shard. The alert ValkeyMemoryNearMaxmemory starts there."""
_LARGE_KEY_SHARE, _LARGE_KEY_BYTES = 0.07, 125_000_000
"""The share of `maxmemory` and the size from which `pulumi up` may refuse to migrate a key (ADR 10)."""
_SIZES_TIMEOUT_S = 120.0
"""The time for measuring the keys of one primary, which takes over a hundred round trips."""
_UNEXPLAINED_BYTES = 10_000_000
_NAMES = {"memory": "memory", "cpu": "CPU time", "keys": "keys"}
_CAVEATS = {"memory": ", estimated from a sample of keys", "cpu": ", without scripts that lack `#!lua`", "keys": ""}
_TOO_LOW = {
    "memory": "There is too little data to compare the shards.",
    "cpu": "The commands use too little CPU time to compare the shards. Sample when the load is typical.",
    "keys": "There are too few keys to compare the shards.",
}
_NEGLIGIBLE = {"memory": 1e6, "cpu": 0.005, "keys": 100}
"""The load of the busiest shard below which differences are noise, in bytes, cores and keys."""


@dataclass(frozen=True)
class Measurement:
    """The state of a cluster. Lists are by slot, except `memory`, which is by shard.

    Attributes:
        cores: The CPU usage of the slot's commands, if it was measured.
        sizes: The sample of each slot that has keys.
        is_atomic: Whether the primaries migrate slots atomically, which can move a collection of any size.
    """

    layout: Layout
    memory: Sequence[Memory]
    keys: Sequence[int]
    cores: Sequence[float]
    sizes: Mapping[int, SlotSize]
    is_atomic: bool = False


@dataclass(frozen=True)
class Proposal:
    """The result of `rebalance`, as `--json` prints it.

    Attributes:
        is_idle: Whether the load is too low to compare. The shares are then those of the slots.
        before: Each shard's share of the load, from 0 to 1.
        after: The expected shares with `slots`.
        slots: The value for the spec key `slots`, or None if no change is proposed.
        moved_bytes: An estimate.
    """

    by: str
    is_idle: bool
    before: Sequence[float]
    after: Sequence[float]
    slots: Mapping[str, str] | None
    moved_slots: int
    moved_keys: int
    moved_bytes: int
    notes: Sequence[str]


def measure(pool: ConnectionPool, found: FoundInstance, cpu_s: float) -> Measurement:
    """Sample the primaries of a cluster, and their CPU time for `cpu_s` seconds if not 0.

    Read-only. Raises ValkeyctlError if a slot has no reachable primary or changes it, or if CPU time is not tracked.
    """
    instance = found.instance
    endpoints = found.discovery()
    first = last = take_sample(pool, endpoints)
    layout = _layout(first, found, found.desired.shards)
    primaries = {member: endpoints[member] for member, server in first.servers.items() if server.keys}
    if cpu_s:
        if not all(first.servers[member].cpu_s for member in primaries):
            raise ValkeyctlError(
                "the servers do not track the CPU time of slots",
                where=instance,
                remedy=f"Set {SLOT_STATS_SETTING}, and run `pulumi up`. That restarts no server.",
            )
        pool.close()  # Idle connections may time out. The next request reconnects.
        time.sleep(cpu_s)
        last = take_sample(pool, primaries)
        if _layout(last, found, len(layout)) != layout:
            raise ValkeyctlError("slots migrated during the sample", where=instance, remedy="Wait for `pulumi up`.")
    servers = {member: last.servers[member] for member in primaries}
    keys = [0] * SLOTS
    cores = [0.0] * SLOTS
    sizes = dict[int, SlotSize]()
    slow_pool = pool.slow_pool(_SIZES_TIMEOUT_S)
    results = slow_pool.each(primaries, lambda one: measure_sizes(one, servers[one.endpoint.member]))
    for member, server in servers.items():
        result = results[member]
        if isinstance(result, ValkeyctlError):
            raise result
        sizes |= result
        for slot, count in server.keys.items():
            keys[slot] = count
            cores[slot] = server.cores(first.servers[member], slot) or 0.0
    by_shard = {member.shard: server.memory for member, server in servers.items()}
    memory = [by_shard.get(shard) or _empty(list(by_shard.values())) for shard in range(len(layout))]
    is_atomic = all(supports_atomic_migration(server_version(server.info)) for server in servers.values())
    return Measurement(layout, memory, keys, cores, sizes, is_atomic)


def _layout(sample: Sample, found: FoundInstance, shards: int) -> Layout:
    owned = [(member.shard, SlotSet.of(server.keys)) for member, server in sample.servers.items() if server.keys]
    count = max([shards, *(shard + 1 for shard, _ in owned)])
    layout = tuple(union(slots for owner, slots in owned if owner == shard) for shard in range(count))
    if problem := coverage_problem(layout):
        failed = [f"{member}: {error.problem}" for member, error in sample.errors.items()]
        raise ValkeyctlError(
            "not every slot has one reachable primary",
            where=found.instance,
            cause=join_names(failed, 3) if failed else problem,
            remedy=f"Run `{found.command('status')}`, and try again when the instance is Ready.",
        )
    return layout


def _empty(others: Sequence[Memory]) -> Memory:
    """Return the expected memory of a shard that has no slots yet."""
    overhead = max(memory.used - memory.data for memory in others)
    return Memory(min(memory.limit for memory in others), others[0].policy, used=overhead)


def propose(measured: Measurement, namespace: str, instance: str, by: str, shards: int) -> Proposal:
    """Plan a layout for `shards` shards that evens out `by`. Pure. Raises ValkeyctlError if the data does not fit."""
    before = measured.layout
    new_shards = [_empty(measured.memory)] * (shards - len(before))
    memory = [*measured.memory, *new_shards]
    sizes, by_count = _sizes(measured)
    load: Sequence[float] = {"memory": sizes, "cpu": measured.cores, "keys": measured.keys}[by]
    large = {
        slot: measured.sizes[slot].largest
        for shard, slots in enumerate(before)
        for slot in slots
        if slot in measured.sizes
        and measured.sizes[slot].largest > min(_LARGE_KEY_BYTES, _LARGE_KEY_SHARE * memory[shard].limit or math.inf)
    }
    pinned = {} if measured.is_atomic else large
    is_idle = max(totals(before, load)) < _NEGLIGIBLE[by]
    if is_idle:
        load = [1.0] * SLOTS
    usage = Usage(before, load, (sizes, by_count), [_room(one) for one in memory], SlotSet.of(pinned))
    after = before if is_idle and shards == len(before) else balance(usage, shards)
    if after is None:
        raise ValkeyctlError(
            f"the data does not fit into {pluralize(shards, 'shard')}",
            where=instance,
            cause=f"it takes {format_bytes(sum(sizes))}, and a plan fills at most {FULL:.0%} of each `maxmemory`",
            remedy="Keep more shards, or first raise `resources.limits.memory` with `pulumi up`.",
        )
    connect = f"valkeyctl connect {instance} -n {namespace}"
    notes = [_TOO_LOW[by]] if is_idle else list(_limits(usage, after, pinned, connect, by))
    notes += _memory_notes(measured, memory, sizes, after, connect)
    slots = moved(before, after)
    if risky := [f"{slot} ({format_bytes(size)})" for slot, size in large.items() if slot in slots]:
        notes.append(f"`pulumi up` may refuse to migrate a large key in these slots: {join_names(risky, 3)}.")
    if shards < MIN_SHARDS <= len(before):
        notes.append(f"Fewer than {MIN_SHARDS} shards cannot fail over, and need `allowFewShards: true`.")
    return Proposal(
        by,
        is_idle,
        *([total / sum(load) for total in totals(layout, load)] for layout in (before, after)),
        slots=None if after == before else {str(shard): str(owned) for shard, owned in enumerate(after)},
        moved_slots=len(slots),
        moved_keys=sum(measured.keys[slot] for slot in slots),
        moved_bytes=round(sum(sizes[slot] for slot in slots)),
        notes=notes,
    )


def _sizes(measured: Measurement) -> tuple[list[float], list[float]]:
    """Return two estimates of each slot's bytes: from the sample, and from its key count, as `pulumi up` checks it.

    Each adds up to the data that a server reports, which includes hash tables and whatever the sample has missed.
    """
    sizes = [0.0] * SLOTS
    by_count = [0.0] * SLOTS
    for slots, memory in zip(measured.layout, measured.memory, strict=True):
        keys = sum(measured.keys[slot] for slot in slots) or 1
        sampled = {slot: measured.sizes[slot].total for slot in slots if slot in measured.sizes}
        rest = memory.data - sum(sampled.values())
        scale = memory.data / sum(sampled.values()) if rest < 0 else 1.0
        for slot in slots:
            by_count[slot] = memory.data * measured.keys[slot] / keys
            sizes[slot] = scale * sampled.get(slot, 0.0) + max(0.0, rest) * measured.keys[slot] / keys
    return sizes, by_count


def _room(memory: Memory) -> float:
    """Return the bytes by which a shard may grow. A cache is full by design, and makes room by evicting."""
    is_bounded = memory.limit and not memory.policy.startswith("allkeys-")
    return FULL * memory.limit - memory.used if is_bounded else math.inf


def _limits(usage: Usage, after: Layout, large: Mapping[int, int], connect: str, by: str) -> Iterator[str]:
    """Yield why the busiest shard stays above the mean, if it does."""
    loads = totals(after, usage.load)
    mean = sum(usage.load) / len(after)
    if max(loads) * (1 - MIN_GAIN) <= (1 + TOLERANCE) * mean:
        return
    busiest = after[loads.index(max(loads))]
    slot = max(busiest, key=usage.load.__getitem__)
    if usage.load[slot] > mean:
        shard = next(shard for shard, slots in enumerate(usage.layout) if slot in slots)
        on_shard = f"{connect} --shard {shard} --"
        yield (
            f"Slot {slot} alone has {usage.load[slot] / sum(usage.load):.0%} of the {_NAMES[by]}. Neither moving "
            "it nor more shards can help: spread its keys over more hash tags, or split the largest. "
            f"`{on_shard} cluster getkeysinslot {slot} 20` lists its keys"
            + (f", and `{on_shard} --memkeys` finds the largest." if by == "memory" else ".")
        )
    elif staying := [f"{slot} ({format_bytes(size)})" for slot, size in large.items() if slot in busiest]:
        yield f"These slots stay, because a key may be too large to migrate: {join_names(staying, 3)}."
    else:
        yield (
            f"The busiest shard stays above the mean. Either its slots are too heavy to spread (slot {slot} has "
            f"{usage.load[slot] / sum(usage.load):.0%}), or the other shards would exceed {FULL:.0%} of `maxmemory`."
        )


def _memory_notes(
    measured: Measurement, memory: Sequence[Memory], sizes: Sequence[float], after: Layout, connect: str
) -> Iterator[str]:
    sampled = totals(measured.layout, [measured.sizes[s].total if s in measured.sizes else 0 for s in range(SLOTS)])
    for shard, (found, one) in enumerate(zip(sampled, measured.memory, strict=True)):
        if one.data - found > max(one.data / 2, _UNEXPLAINED_BYTES):
            yield (
                f"The sample explains only {found / one.data:.0%} of the data of shard {shard}, so its estimates are "
                f"unreliable. `{connect} --shard {shard} -- --memkeys` finds its largest keys."
            )
    growth = ((one, size - one.data) for one, size in zip(memory, totals(after, sizes), strict=False))
    evicted = sum(min(more, max(0, one.used + more - one.limit)) for one, more in growth if one.limit and more > 1)
    if evicted:
        yield f"`{memory[0].policy}` will evict {format_bytes(evicted)} of keys to make room."


def print_proposal(proposal: Proposal, instance: str) -> None:
    """Print the bars, the notes and the map to standard output. Lines are never wrapped, so that they can be copied."""
    console = Console(soft_wrap=True, highlight=False, markup=False)
    if not proposal.is_idle:
        _print_shares(console, proposal, instance)
    for note in proposal.notes:
        console.print(Text(note, "yellow"))
    if proposal.slots is None:
        reason = "" if proposal.notes else f": it would relieve the busiest shard by less than {MIN_GAIN:.0%}"
        console.print(f"No change is proposed{reason}.")
        return
    moving = f"{pluralize(proposal.moved_keys, 'key')}, {format_bytes(proposal.moved_bytes)}"
    console.print(f"{pluralize(proposal.moved_slots, 'slot')} would move ({moving}).")
    fewest, most = (pick(len(SlotSet.parse(slots)) for slots in proposal.slots.values()) for pick in (min, max))
    console.print(f"The shards would own {fewest:,} to {most:,} slots, and get new keys and hash tags in that ratio.\n")
    console.print(f"shards: {len(proposal.slots)}\nslots:")
    for shard, slots in proposal.slots.items():
        console.print(f'  "{shard}": "{slots}"')


def _print_shares(console: Console, proposal: Proposal, instance: str) -> None:
    columns = {"now": proposal.before, **({"after": proposal.after} if proposal.slots else {})}
    width = max(5, min(30, console.width // 2 - 14))
    highest = max(*proposal.before, *proposal.after)
    block = "#" if console.options.ascii_only else "█"
    console.print(f"{instance}: each shard's share of the {_NAMES[proposal.by]}{_CAVEATS[proposal.by]}", style="bold")
    console.print("shard" + "".join(f"  {name:>6} {'':{width}}" for name in columns).rstrip(), style="bold")
    for shard in range(max(map(len, columns.values()))):
        shares = (column[shard] if shard < len(column) else 0.0 for column in columns.values())
        bars = (f"  {share:6.1%} {block * round(width * share / highest):{width}}" for share in shares)
        console.print(f"{shard:5}{''.join(bars)}".rstrip())
    now, later = (max(shares) * len(shares) for shares in (proposal.before, proposal.after))
    outlook = f", and would have {later:.2f}" if proposal.slots else ""
    console.print(f"\nThe busiest shard has {now:.2f} times the mean{outlook}.")
