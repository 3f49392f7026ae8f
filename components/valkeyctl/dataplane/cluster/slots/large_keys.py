"""The check that keeps a slot migration within the memory limits and the directives of its servers (ADR 10).

A key in transit exists in several buffers at once, so it can get a server OOM-killed although the data fits. Every
migration step therefore passes through `LargeKeyCheck`, which measures its slots before they are opened. Small keys
migrate in bounded batches. A slot with a large key migrates alone, and only if every server has the memory for it.
"""

import re
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import cast

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.cluster.plan import ClusterPlan
from valkeyctl.dataplane.cluster.replicas import in_sync
from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet
from valkeyctl.dataplane.cluster.slots.migrate import (
    SEND_TIMEOUT_S,
    SLOW_COMMAND_TIMEOUT_S,
    LargeKey,
    Move,
    find_large_keys,
)
from valkeyctl.dataplane.cluster.steps import Action, MigrateKeys, MigrateSlots
from valkeyctl.dataplane.connection.client import Client, Command, raise_errors
from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.info import keys_by_database, parse_info
from valkeyctl.dataplane.memory_budget import (
    DIRECTIVES,
    MAX_BULK_LENGTH,
    MAXMEMORY,
    MAXMEMORY_CLIENTS,
    MIB,
    OUTPUT_BUFFER_LIMIT,
    QUERY_BUFFER_LIMIT,
    MemoryBudget,
    buffer_limits,
    without_loan,
)
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.reconcile.plan import Blocked, PlanBuilder, Steps
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.dataplane.settings import parse_config_get
from valkeyctl.dataplane.view import ClusterView, NodeView

SOURCE_COPIES = 2
"""The copies of a key that `MIGRATE` makes on the source: the serialized value, and the command that contains it."""
TARGET_COPIES = 2
"""The copies of a command on a target or its replica, besides the stored value."""
AOF_COPIES = 2
"""The copies that an AOF adds."""
RETAINED_COPIES = 8
"""The further copies of a command that stay resident as its buffers grow, if `Server.retains_buffers` is true."""
BYTES_PER_S = 25_000_000
"""A conservative `MIGRATE` throughput. Hashes and sorted sets, the slowest types, reached 64 MB/s on two busy cores."""
MIN_SMALL_BYTES, MAX_SMALL_BYTES = 256 << 10, 32 * MIB
"""The bounds on `Server.small_bytes`. The lower one lets a server without free memory give its slots away."""
NODE_TIMEOUT = "cluster-node-timeout"
_LIMIT_STEP = 64 * MIB


@dataclass(frozen=True)
class Server:
    """The `INFO` fields and the directives of a server that takes part in a migration."""

    member: Member
    info: Mapping[str, str]
    config: Mapping[str, str]

    @property
    def limit(self) -> int | None:
        """Return the container's memory limit in bytes, or None if the directives imply none.

        `MemoryBudget` derives each directive from the limit. `config` may override some, so two must agree.
        """
        output = {name: int(limits[0]) for name, limits in buffer_limits(self.config[OUTPUT_BUFFER_LIMIT]).items()}
        query_buffer = self.number(QUERY_BUFFER_LIMIT)
        implied = (
            8 * self.number(MAXMEMORY_CLIENTS),
            8 * output["normal"],
            4 * query_buffer if query_buffer < 1024 * MIB else 0,  # It stops at Valkey's default.
            self.number(MAXMEMORY) + 2 * output["replica"],
        )
        votes = Counter(round(limit / MIB) * MIB for limit in implied if limit)
        return min((limit for limit, count in votes.items() if count > 1), default=None)

    @property
    def resident(self) -> int:
        """Return the memory that counts toward the container's limit, in bytes."""
        return max(int(self.info["used_memory_rss"]), int(self.info["used_memory"]))

    @property
    def small_bytes(self) -> int:
        """Return the size of a key or a batch whose copies certainly fit into the server's free memory."""
        limit = self.limit
        share = MAX_SMALL_BYTES if limit is None else min(limit // 64, (limit - self.resident) // 16)
        needs = _directive_needs(MAX_SMALL_BYTES, by_keys=True, is_source=False, has_replicas=True)
        allowed = (self.number(name) * MAX_SMALL_BYTES // need for name, need in needs.items() if self.number(name))
        return max(MIN_SMALL_BYTES, min(MAX_SMALL_BYTES, share, *allowed))

    @property
    def retains_buffers(self) -> bool:
        """Return whether large freed buffers stay resident for seconds, as they do with jemalloc after 5.3.0."""
        name, _, version = self.info["mem_allocator"].partition("-")
        return name == "jemalloc" and [int(number) for number in re.findall(r"\d+", version)] > [5, 3, 0]

    @property
    def is_paused(self) -> bool:
        """Return whether writes are paused, as they are while the agent's memory guard delays them."""
        return self.info.get("paused_actions", "none") != "none"

    @property
    def has_child(self) -> bool:
        """Return whether a child process saves the data. Its copy-on-write is not part of `resident`."""
        return "1" in (self.info["rdb_bgsave_in_progress"], self.info["aof_rewrite_in_progress"])

    def number(self, name: str) -> int:
        """Return the value of a directive, where 0 is no limit. For output buffers, it is the replicas' hard limit."""
        return _number(self.config, name)


def _number(config: Mapping[str, str], name: str) -> int:
    value = config[name]
    if name == OUTPUT_BUFFER_LIMIT:
        return int(buffer_limits(value)["replica"][0])
    return int(config[MAXMEMORY]) * int(value[:-1]) // 100 if value.endswith("%") else int(value)


def _directive_needs(size: int, *, by_keys: bool, is_source: bool, has_replicas: bool) -> dict[str, int]:
    """Return the lowest value of each directive that lets a primary send or receive a command of `size` bytes."""
    # MIGRATE blocks both servers, which are failed over if that takes longer than the node timeout.
    needs = {NODE_TIMEOUT: size * 1000 // BYTES_PER_S + 1} if by_keys else {}
    buffer = size * 5 // 4  # The allocator rounds up by as much as a quarter.
    if by_keys and not is_source:
        # The source of a MIGRATE is an ordinary client of the target. That of an atomic migration is exempt.
        # After a large argument, the server allocates another query buffer of that size, and counts both.
        needs |= {MAX_BULK_LENGTH: size, QUERY_BUFFER_LIMIT: buffer, MAXMEMORY_CLIENTS: size + buffer}
    if has_replicas and not is_source:
        needs[OUTPUT_BUFFER_LIMIT] = buffer
    return needs


@dataclass(frozen=True)
class Need:
    """The peak memory of one server during a transfer in bytes, and the lowest values of its directives."""

    server: Server
    peak: int
    directives: Mapping[str, int]

    @property
    def lacks_memory(self) -> bool:
        """Return whether the peak would leave less than the reserve for concurrent writes."""
        return self.server.limit is not None and self.peak > MemoryBudget(self.server.limit).throttle_at

    @property
    def too_low(self) -> dict[str, int]:
        """Return the needed value of each directive that is too low."""
        return {name: need for name, need in self.directives.items() if 0 < self.server.number(name) < need}

    @property
    def to_configure(self) -> dict[str, int]:
        """Return the part of `too_low` that a higher memory limit does not raise."""
        limit = self.server.limit
        if limit is None:
            return self.too_low
        now, later = (MemoryBudget(size).directives() for size in (limit, self.needed_limit))
        # The replicas' buffer follows the limit even if `config` sets `maxmemory`.
        now[OUTPUT_BUFFER_LIMIT] = MemoryBudget(limit, self.server.number(MAXMEMORY)).directives()[OUTPUT_BUFFER_LIMIT]
        return {
            name: need
            for name, need in self.too_low.items()
            if name not in now or self.server.number(name) != _number(now, name) or _number(later, name) < need
        }

    @property
    def needed_limit(self) -> int:
        """Return the smallest multiple of 64 MiB whose budget allows the transfer, as far as a limit can."""
        highest = MemoryBudget(1 << 60).directives()
        wanted = {name: min(self.directives.get(name, 0), _number(highest, name)) for name in DIRECTIVES}

        def allows(budget: MemoryBudget) -> bool:
            values = budget.directives()
            return self.peak <= budget.throttle_at and all(_number(values, name) >= wanted[name] for name in wanted)

        return next(size for size in range(_LIMIT_STEP, 1 << 60, _LIMIT_STEP) if allows(MemoryBudget(size)))


def needs_of(key: LargeKey, source: Server, targets: Sequence[Server], *, by_keys: bool) -> list[Need]:
    """Return what the migration of the key's slot needs. `targets` are the target primary and then its replicas."""
    size = key.size if by_keys else key.command
    needs: list[Need] = []
    if by_keys:
        directives = _directive_needs(size, by_keys=True, is_source=True, has_replicas=False)
        needs.append(Need(source, source.resident + SOURCE_COPIES * size, directives))
    for target in targets:
        directives = {}
        if target is targets[0]:
            directives = _directive_needs(size, by_keys=by_keys, is_source=False, has_replicas=len(targets) > 1)
            evicts = target.info["maxmemory_policy"].startswith("allkeys-")
            directives[MAXMEMORY] = key.slot_size + (0 if evicts else int(target.info["used_memory"]))
        copies = TARGET_COPIES + AOF_COPIES * int(target.info["aof_enabled"])
        if target.retains_buffers and not by_keys:
            copies += RETAINED_COPIES
        needs.append(Need(target, target.resident + key.slot_size + copies * size, directives))
    return needs


def refusal_of(key: LargeKey, needs: Sequence[Need], leaving: Iterable[Member] = ()) -> Blocked | None:
    """Return `Blocked` with the limit and the directives that the key needs, or None if it can migrate."""
    short = [need for need in needs if need.lacks_memory or need.too_low]
    if not short:
        return None
    causes = [
        f"{need.server.member} would use {need.peak // MIB}Mi with a limit of {(need.server.limit or 0) // MIB}Mi"
        if need.lacks_memory
        else f"it exceeds {' and '.join(f'`{name}`' for name in need.too_low)} of {need.server.member}"
        for need in short
    ]
    settings = {name: value for need in short for name, value in need.to_configure.items()}
    changes = [
        f"`{name}: {f'replica {value} 0 0' if name == OUTPUT_BUFFER_LIMIT else value}` under `config`"
        for name, value in settings.items()
    ]
    if any(need.lacks_memory or need.too_low != need.to_configure for need in short):
        changes.insert(0, f"`resources.limits.memory` to at least {max(need.needed_limit for need in needs) // MIB}Mi")
    fix = f"Set {' and '.join(changes)}"
    if not {need.server.member for need in short}.isdisjoint(leaving):
        fix += " together with the previous `shards`, because a shard that is being removed is not updated,"
    return Blocked(
        f"{_describe(key)}, which is too large to migrate: {', '.join(causes)}",
        f"{fix} and run `pulumi up` again. Alternatively, split the key (`valkey-cli --memkeys` finds it), or revert "
        "the change to `shards` or the slot layout.",
        grace_s=REFUSAL_GRACE_S,
    )


def _describe(key: LargeKey) -> str:
    return f"slot {key.slot} has a key of {format_bytes(key.size)}"


REFUSAL_GRACE_S = 12.0
"""How long a refusal may be transient. The allocator returns the buffers of the previous key after up to 10 s."""
MEASUREMENT_MAX_AGE_S = 60.0
"""How long a slot without a large key is not measured again."""
_RESCAN_FACTOR = 10
"""A measurement is also valid for this multiple of its duration, which bounds the cost of a slot with many keys."""
_SPLIT_SLOT_REMEDY = (
    "Split or delete the key (`valkey-cli --memkeys` finds it), and run `pulumi up` again. Its slot is partially "
    "migrated, which prevents both a rollout and a revert."
)
_STATE: Command = ("INFO", "server", "clients", "memory", "persistence", "keyspace")
_CONFIG: Command = ("CONFIG", "GET", NODE_TIMEOUT, *DIRECTIVES)


@dataclass
class LargeKeyCheck:
    """The filter of the migration steps of one reconcile.

    Attributes:
        refused: Whether the last plan was blocked by this check.
    """

    spec: ClusterSpec
    pool: ConnectionPool
    refused: bool = False
    _valid_until: dict[int, float] = field(default_factory=dict[int, float])
    _large: dict[int, LargeKey] = field(default_factory=dict[int, LargeKey])
    #: The `run_id` of the source and the target when the migration of a slot with a large key was first allowed.
    _attempts: dict[int, tuple[str, str]] = field(default_factory=dict[int, tuple[str, str]])

    def filter_plan(self, view: ClusterView, planned: ClusterPlan) -> ClusterPlan:
        """Return the plan with only the migrations that are safe now, and with their batch limits. Read-only.

        After a refusal, no further slot is opened, but the open ones are finished.
        """
        self.refused = False
        if not isinstance(planned, Steps):
            return planned
        moves = [step for step in planned.actions if isinstance(step, Move) and _has_data(view.nodes[step.member])]
        if not moves:
            return planned
        builder = PlanBuilder[Action](
            [step for step in planned.actions if step not in moves],
            list(planned.waits),
            slots_to_migrate=planned.slots_to_migrate,
        )
        servers = self._measure(view, moves, builder)
        ready = [move for move in moves if servers.keys() >= set(_members_of(view, move))]
        alone: dict[Member, Move] = {}
        for move in ready:
            if (step := self._large_step(view, move, servers, builder)) is not None:
                alone.setdefault(move.to, step)
        self.refused = bool(builder.problems)
        for move in ready:
            step = self._next_step(view, move, servers, alone.get(move.to), builder)
            if step is not None:
                builder.add(step)
        # A target gets the functions only with its first slots, so a source that has to wait must still supply them.
        going = {(step.member, step.to) for step in builder.actions if isinstance(step, Move)}
        for move in moves:
            if move.first and (move.member, move.to) not in going and any(to == move.to for _, to in going):
                builder.add(_only(move, EMPTY))
        if planned.blocked:
            builder.problems.append(planned.blocked)
        return builder.plan()

    def forget(self, steps: Iterable[Action]) -> None:
        """Discard the measurements of failed steps, whose keys may have grown."""
        for step in steps:
            if isinstance(step, Move):
                self._valid_until.update(dict.fromkeys(step.slots, 0.0))

    def _next_step(
        self,
        view: ClusterView,
        move: Move,
        servers: Mapping[Member, Server],
        alone: Move | None,
        builder: PlanBuilder[Action],
    ) -> Move | None:
        """Return the part of `move` to apply now. `alone` is the step with a large key that its target could take."""
        source = servers[move.member]
        target = servers[move.to]
        importing = (job.slots for node in view.nodes.values() for job in node.running_jobs if node.member != move.to)
        busy = view.nodes[move.to].is_migrating_slots and any(s in slots for slots in importing for s in self._attempts)
        if target.is_paused or busy:
            # MIGRATE would block the source for as long as the target is paused.
            builder.wait(move.to, "it can receive more slots")
            return None
        large = SlotSet.of(slot for slot in self._large if slot in move.slots)
        if alone is not None and not (self.refused and not _begun(alone)):
            if alone.member != move.member:
                return None
            self._attempts.setdefault(min(alone.slots), (source.info["run_id"], target.info["run_id"]))
            step = alone
            key = self._large[min(alone.slots)]
        else:
            step = _only(move, _begun(move) - large if self.refused or large else move.slots)
            key = None
        if not step.slots:
            builder.symptom(move.member, "its large keys can migrate")
            return None
        if isinstance(step, MigrateSlots):
            return step
        small_bytes = _small_bytes(view, move, servers)
        if key is not None:
            # The key may grow a little before it is sent; the reserve covers that.
            return replace(step, batch_bytes=small_bytes, max_key_bytes=key.size * 33 // 32, timeout_s=SEND_TIMEOUT_S)
        # If the target stalls, the source must respond to its peers again before they mark it as failed.
        timeout_s = max(1.0, 0.6 * source.number(NODE_TIMEOUT) / 1000)
        return replace(step, batch_bytes=small_bytes, max_key_bytes=small_bytes, timeout_s=timeout_s)

    def _large_step(
        self, view: ClusterView, move: Move, servers: Mapping[Member, Server], builder: PlanBuilder[Action]
    ) -> Move | None:
        """Return `move` for only its first slot with a large key, if that can migrate now. Otherwise plan why not."""
        large = SlotSet.of(slot for slot in self._large if slot in move.slots)
        if not large or _begun(move) - large:
            return None
        key = self._large[min(_begun(move) or large)]
        source, *targets = (servers[member] for member in _members_of(view, move))
        needs = needs_of(key, source, targets, by_keys=isinstance(move, MigrateKeys))
        processes = (source.info["run_id"], targets[0].info["run_id"])
        ends = (view.nodes[move.member], view.nodes[move.to])
        last_copy = next((end for end in ends if self.spec.replicas and not _has_replica_in_sync(view, end)), None)
        forking = next((need.server for need in needs if need.server.has_child), None)
        if self._attempts.get(key.slot, processes) != processes:
            builder.block(
                f"{_describe(key)}, and a server of shard {move.member.shard} or {move.to.shard} stopped while it was "
                "migrating, so the migration was not repeated",
                "If `kubectl describe pod` shows OOMKilled, raise `resources.limits.memory` or split the key. Then run "
                "`pulumi up` again.",
            )
        elif refusal := refusal_of(key, needs, self.spec.leaving):
            is_split = ends[1].open_slot_keys.get(key.slot) and any(need.lacks_memory for need in needs)
            builder.problems.append(replace(refusal, remedy=_SPLIT_SLOT_REMEDY) if is_split else refusal)
        elif not self.spec.allow_migration:
            # An agent does not know whether an earlier attempt has killed a server, and would retry forever.
            builder.block(f"{_describe(key)}, and is partially migrated", "Run `pulumi up` to finish it.")
        elif last_copy is not None:
            builder.wait(last_copy.member, f"it has a replica in sync: {_describe(key)}", WaitReason.REPLICA_SYNC)
        elif forking is not None:
            builder.wait(forking.member, f"its child process ends: {_describe(key)}")
        elif ends[1].is_migrating_slots:
            builder.wait(move.to, f"its running migrations finish: {_describe(key)}")
        else:
            return _only(move, SlotSet.of([key.slot]))
        return None

    def _measure(
        self, view: ClusterView, moves: Sequence[Move], builder: PlanBuilder[Action]
    ) -> Mapping[Member, Server]:
        """Query the servers of `moves` and measure their slots. Return the servers for which that has succeeded."""
        endpoints = {member: view.endpoints[member] for move in moves for member in _members_of(view, move)}
        results = dict(self.pool.each(endpoints, _query_server))
        servers = {member: result for member, result in results.items() if isinstance(result, Server)}

        def scan(session: Client) -> Server:
            source = servers[session.endpoint.member]
            for move in moves:
                known = move.member == source.member and servers.keys() >= set(_members_of(view, move))
                if known and not _fits_unmeasured(view, move, moves, servers):
                    self._scan(session, source, move.slots, _small_bytes(view, move, servers))
            return source

        sources = {move.member: endpoints[move.member] for move in moves if move.member in servers}
        results |= self.pool.slow_pool(SLOW_COMMAND_TIMEOUT_S).each(sources, scan)
        for member, result in results.items():
            if isinstance(result, errors.UnreachableError | errors.LoadingError | errors.BusyError):
                builder.wait(member, f"it responds ({result.problem})")
            elif isinstance(result, errors.ValkeyctlError):
                remedy = "The server must allow `EVAL_RO` with Lua. Update its Pod before you change the slot layout."
                reason = f"cannot measure the keys to migrate on {member}: {result.problem}"
                builder.problems.append(Blocked(reason, remedy, grace_s=REFUSAL_GRACE_S))
        return {member: result for member, result in results.items() if isinstance(result, Server)}

    def _scan(self, session: Client, source: Server, slots: SlotSet, small_bytes: int) -> None:
        """Measure those of `slots` whose measurement has expired, and then each slot with a large key by itself."""
        now = time.monotonic()
        pending = [SlotSet.of(slot for slot in slots if self._valid_until.get(slot, 0.0) <= now)]
        while pending:
            part = pending.pop()
            started_at = time.monotonic()
            found = find_large_keys(session, keys_by_database(source.info), part, small_bytes)
            now = time.monotonic()
            until = now + _RESCAN_FACTOR * (now - started_at)
            for slot in part:
                if slot not in found:
                    self._valid_until[slot] = until + MEASUREMENT_MAX_AGE_S
                    self._large.pop(slot, None)
                elif len(part) == 1:
                    self._valid_until[slot] = until
                    self._large[slot] = found[slot]
                else:
                    pending.append(SlotSet.of([slot]))


def _query_server(session: Client) -> Server:
    info, config = raise_errors(session.execute([_STATE, _CONFIG]))
    settings = without_loan(parse_config_get(cast("list[object]", config)))  # The arriving data can end a loan.
    return Server(session.endpoint.member, parse_info(info), settings)


def _has_data(source: NodeView) -> bool:
    """Return whether the node may hold a large key."""
    return source.keys > 0 and source.dataset_bytes > MIN_SMALL_BYTES


def _fits_unmeasured(view: ClusterView, move: Move, moves: Sequence[Move], servers: Mapping[Member, Server]) -> bool:
    """Return whether the target of an atomic migration could take all data of its sources even as one command."""
    size = sum(view.nodes[other.member].dataset_bytes for other in moves if other.to == move.to)
    source, *targets = (servers[member] for member in _members_of(view, move))
    needs = needs_of(LargeKey(0, size, size, size), source, targets, by_keys=False)
    return isinstance(move, MigrateSlots) and not any(need.lacks_memory or need.too_low for need in needs)


def _replicas_of(view: ClusterView, primary: NodeView) -> Iterator[NodeView]:
    return (node for node in view.nodes.values() if node.primary_id == primary.node_id)


def _has_replica_in_sync(view: ClusterView, primary: NodeView) -> bool:
    return any(in_sync(replica, primary) for replica in _replicas_of(view, primary))


def _members_of(view: ClusterView, move: Move) -> list[Member]:
    """Return the source, the target and the target's replicas."""
    return [move.member, move.to, *(node.member for node in _replicas_of(view, view.nodes[move.to]))]


def _small_bytes(view: ClusterView, move: Move, servers: Mapping[Member, Server]) -> int:
    return min(servers[member].small_bytes for member in _members_of(view, move))


def _begun(move: Move) -> SlotSet:
    return move.begun if isinstance(move, MigrateKeys) else EMPTY


def _only(move: Move, slots: SlotSet) -> Move:
    """Return `move` for a subset of its slots."""
    if isinstance(move, MigrateKeys):
        return replace(move, slots=slots, begun=move.begun & slots)
    return replace(move, slots=slots)
