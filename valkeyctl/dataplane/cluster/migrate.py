"""Slot migration by `CLUSTER MIGRATESLOTS` or `MIGRATE`, and estimates of its size."""

from __future__ import annotations

import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypeVar, cast

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.client import Client, Command, Reply
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.info import parse_config_get
from valkeyctl.dataplane.model import Endpoint, Member, describe_endpoint
from valkeyctl.dataplane.pool import ConnectionPool, fan_out
from valkeyctl.dataplane.progress import SlotSizes
from valkeyctl.dataplane.slots import SlotSet, union
from valkeyctl.dataplane.steps import MigrateKeys, MigrateSlots

# ----------------------------------------------------------------------------------------------------------------------
# The check for large keys before a key-by-key migration.
#
# MIGRATE blocks both servers while a key is transferred. For a hash of 3 million fields, that exceeds the node timeout
# of 5 s and triggers failovers, so the key would be lost or sent repeatedly. Atomic migration in Valkey 9 transfers
# keys incrementally.

BYTES_PER_S = 25_000_000
"""A conservative `MIGRATE` throughput. Hashes and sorted sets, the slowest types, reached 64 MB/s on two busy cores."""
_ALL_KEYS = 1 << 30
"""A count for `CLUSTER GETKEYSINSLOT` that exceeds the size of any slot."""
USAGE_BATCH_SIZE = 10_000
"""The number of `MEMORY USAGE` commands per pipeline."""
SAMPLES = 10_000
"""The number of elements to sample when measuring a suspiciously large key again."""
LIMITS: Command = ("CONFIG", "GET", "cluster-node-timeout", "proto-max-bulk-len")


def check_key_sizes(session: Client, slots: Iterable[int]) -> None:
    """Check that every key in `slots` can migrate within the node timeout and `proto-max-bulk-len`. Read-only.

    Skips the per-key check if the whole dataset is below the limit. Raises `errors.ReplyError` for a key that is too
    large. Errors of the session propagate.
    """
    info, limits = session.execute([parse.DATASET, LIMITS])
    if not isinstance(info, bytes) or not isinstance(limits, list):
        return  # The queries were rejected, so the check is skipped.
    config = {name: int(value) for name, value in parse_config_get(limits).items()}
    max_bytes = min(config["cluster-node-timeout"] * BYTES_PER_S // 1000, config["proto-max-bulk-len"])
    if parse.dataset_bytes(info) <= max_bytes:
        return
    oversized = next(_keys_larger_than(session, list(slots), max_bytes), None)
    if oversized is None:
        return
    slot, size = oversized
    needed = {"cluster-node-timeout": size * 1000 // BYTES_PER_S, "proto-max-bulk-len": size}
    settings = " and ".join(f"`{name}: {value}`" for name, value in needed.items() if value > config[name])
    raise errors.ReplyError(
        f"slot {slot} has a key of about {size // 1_000_000} MB, which is too large to migrate",
        cause="before Valkey 9, MIGRATE blocks both nodes until the whole key is sent, which would trigger a failover",
        where=describe_endpoint(session.endpoint),
        remedy=f"Upgrade to 9.x first, split that key, or set {settings} under `config` for this `pulumi up`.",
    )


def _keys_larger_than(session: Client, slots: Sequence[int], limit: int) -> Iterator[tuple[int, int]]:
    """Yield the slot and the size in bytes of each key in `slots` that uses more than `limit` bytes.

    Uses large pipelines, because the latency to the server may be high.
    """
    replies = session.execute([("CLUSTER", "GETKEYSINSLOT", slot, _ALL_KEYS) for slot in slots])
    slot_keys = [(s, key) for s, keys in zip(slots, replies, strict=True) if isinstance(keys, list) for key in keys]
    for start in range(0, len(slot_keys), USAGE_BATCH_SIZE):
        batch = cast("list[tuple[int, bytes]]", slot_keys[start : start + USAGE_BATCH_SIZE])
        sizes = session.execute([("MEMORY", "USAGE", key) for _, key in batch])
        for (slot, key), size in zip(batch, sizes, strict=True):
            if isinstance(size, int) and size > limit:
                # By default MEMORY USAGE samples five elements, so one outlier can inflate the estimate.
                sampled_size = session.execute([("MEMORY", "USAGE", key, "SAMPLES", SAMPLES)])[0]
                if isinstance(sampled_size, int) and sampled_size > limit:
                    yield slot, sampled_size


# ----------------------------------------------------------------------------------------------------------------------
# Execution of slot migrations, either atomic or key by key.
#
# A key-by-key migration has three phases. Each runs on all members in parallel and may be interrupted at any point:
#
# 1. The target sets the slots to IMPORTING, then the source sets them to MIGRATING. From then on, the source redirects
#    requests for keys that it does not have to the target. A new slot of which the target already holds keys is not
#    opened.
# 2. The source sends its keys with MIGRATE, which deletes a key only after the target has it. REPLACE is needed because
#    an interrupted attempt may have left a copy on the target. It is safe because the source serves a key for as long
#    as it has it, so its copy is never the older one.
# 3. Slots that are empty on the source are assigned with SETSLOT NODE: first on the target, whose new epoch overrides
#    the source's claim, then on the source. The target announces the change to the other nodes.

Move = MigrateSlots | MigrateKeys
AnyMove = TypeVar("AnyMove", bound="MigrateSlots | MigrateKeys")
Failed = dict[Move, errors.ValkeyctlError]

SEND_DURATION_S = 1.0
"""How long keys are sent before the cluster is observed again."""
SEND_TIMEOUT_S = 60.0
"""The timeout of one `MIGRATE`, which must allow for a single large key."""
SLOW_COMMAND_TIMEOUT_S = 2 * SEND_TIMEOUT_S
FAST_BATCH_S, SLOW_BATCH_S = 0.05, 0.2
"""Batches double if `MIGRATE` blocks the server for less than `FAST_BATCH_S`, and halve above `SLOW_BATCH_S`."""
INITIAL_BATCH_SIZE = 1
"""The initial batch size. It is small because key sizes are unknown and a batch blocks the server until it is done."""
SLOTS_PER_QUERY = 64
LANES = 8
"""The number of parallel connections per member for `CLUSTER SETSLOT`."""


def apply_migrations(pool: ConnectionPool, moves: Sequence[Move], endpoints: Mapping[Member, Endpoint]) -> Failed:
    """Run the slot migrations on all members in parallel and return the failed ones with their errors."""
    work = _MigrationPass(pool.slow_pool(SLOW_COMMAND_TIMEOUT_S), endpoints, pool)
    work.copy_functions([move for move in moves if move.first])
    work.start([move for move in moves if isinstance(move, MigrateSlots)])
    by_keys = [move for move in moves if isinstance(move, MigrateKeys)]
    if by_keys:
        work.open(by_keys)
        work.send(by_keys)
        work.assign(by_keys)
    return work.failed


@dataclass
class _MigrationPass:
    """The slot migrations of one pass. A migration that fails in one phase is skipped in the later phases."""

    slow_pool: ConnectionPool
    endpoints: Mapping[Member, Endpoint]
    pool: ConnectionPool
    failed: Failed = field(default_factory=dict[Move, errors.ValkeyctlError])
    emptied: dict[MigrateKeys, SlotSet] = field(default_factory=dict[MigrateKeys, SlotSet])

    def copy_functions(self, moves: Sequence[Move]) -> None:
        """Copy function libraries from a source to each target that has none, since FCALL runs where its keys are.

        An `untouched` target's libraries are replaced. They may have been loaded from a PVC that predates a scale-in,
        and would run old code or conflict with the next `FUNCTION LOAD`.

        If the copy fails, all migrations to that target fail, because functions are not checked again once it owns
        slots.
        """
        libraries = self._execute(self.pool, {move.to: move for move in moves}, lambda _: [("FUNCTION", "LIST")])
        lacking = [move for move in moves if move.to in libraries and (move.untouched or libraries[move.to] == [[]])]
        dumps = self._execute(
            self.pool,
            {move.member: move for move in lacking},
            lambda _: [("FUNCTION", "LIST"), ("FUNCTION", "DUMP")],
        )
        source_errors = {move.member: self.failed[move] for move in lacking if move in self.failed}
        uncertain_targets = {move.to for move in lacking if move.member in source_errors}
        wanted: dict[Member, tuple[Move, bytes]] = {}
        # Prefer sources that have functions: restoring an empty dump clears the target.
        for move in sorted(lacking, key=lambda move: dumps.get(move.member, [[]])[0] == []):
            dump = dumps.get(move.member)
            if (
                dump
                and isinstance(dump[1], bytes)
                and (dump[0] or (libraries[move.to] != [[]] and move.to not in uncertain_targets))
            ):
                wanted.setdefault(move.to, (move, dump[1]))
        restored = self._execute(
            self.pool,
            {to: move for to, (move, _) in wanted.items()},
            lambda to: [("FUNCTION", "RESTORE", wanted[to][1], "FLUSH")],
        )
        target_errors = {move.to: error for move, error in self.failed.items() if move.to not in restored}
        for move in lacking:
            if move.to not in wanted and move.member in source_errors:
                target_errors.setdefault(move.to, source_errors[move.member])
        self.failed.update({move: target_errors[move.to] for move in moves if move.to in target_errors})

    def start(self, moves: Sequence[MigrateSlots]) -> None:
        """Start atomic migrations with `CLUSTER MIGRATESLOTS` on the sources."""
        self._each(
            self.pool,
            self._group_by(moves, lambda move: move.member),
            lambda move: [("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *move.slots.bounds, "NODE", move.to_id)],
        )

    def open(self, moves: Sequence[MigrateKeys]) -> None:
        """Set the slots to IMPORTING on the target, then to MIGRATING on the source.

        A migration fails if a slot that is not open yet has an oversized key or already has keys on the target.
        """
        self._check_key_sizes(moves)
        counts = self._each(
            self.pool,
            self._group_by(moves, lambda move: move.to),
            lambda move: [parse.count_keys(slot) for slot in move.slots - move.begun],
        )
        for move, slot_counts in counts.items():
            occupied = [slot for slot, count in zip(move.slots - move.begun, slot_counts, strict=True) if count]
            if occupied:
                self.failed[move] = errors.ReplyError(
                    f"the target holds keys of {len(occupied)} slots that it does not own, starting at {occupied[0]}",
                    where=describe_endpoint(self.endpoints[move.to]),
                    remedy="Back up the keys if you need them, and then delete them (CLUSTER GETKEYSINSLOT, DEL).",
                )
        self._set_slots(
            self._group_by(moves, lambda move: move.to),
            lambda move: move.slots,
            lambda move: ("IMPORTING", move.member_id),
        )
        self._set_slots(
            self._group_by(moves, lambda move: move.member),
            lambda move: move.slots,
            lambda move: ("MIGRATING", move.to_id),
        )

    def _check_key_sizes(self, moves: Sequence[MigrateKeys]) -> None:
        by_source = self._group_by([move for move in moves if move.slots != move.begun], lambda move: move.member)

        def query(session: Client) -> Failed:
            failed: Failed = {}
            for move in by_source[session.endpoint.member]:
                try:
                    check_key_sizes(session, move.slots - move.begun)
                except errors.ReplyError as error:
                    failed[move] = error
            return failed

        for member, result in self.slow_pool.each(
            {member: self.endpoints[member] for member in by_source}, query
        ).items():
            is_error = isinstance(result, errors.ValkeyctlError)
            self.failed.update(dict.fromkeys(by_source[member], result) if is_error else result)

    def send(self, moves: Sequence[MigrateKeys]) -> None:
        """Run `MIGRATE` on every source for about `SEND_DURATION_S` seconds, and record the slots that become empty."""
        credentials = self.slow_pool.credentials
        by_source = self._group_by(moves, lambda move: move.member)

        def query(session: Client) -> Mapping[MigrateKeys, SlotSet | errors.ValkeyctlError]:
            until = time.monotonic() + SEND_DURATION_S / len(by_source[session.endpoint.member])
            emptied: dict[MigrateKeys, SlotSet | errors.ValkeyctlError] = {}
            for move in by_source[session.endpoint.member]:
                to = self.endpoints[move.to]
                auth: tuple[str, ...] = ()
                if credentials.password is not None:
                    auth = ("AUTH", credentials.password)
                    if credentials.user is not None:
                        auth = ("AUTH2", credentials.user, credentials.password)
                head: Command = ("MIGRATE", to.address, to.port, "", 0, int(SEND_TIMEOUT_S * 1000), "REPLACE", *auth)
                try:
                    emptied[move] = _Sender(session, head, move.pipeline).send(move.slots, until)
                except errors.ReplyError as error:
                    emptied[move] = error
                until += SEND_DURATION_S / len(by_source[session.endpoint.member])
            return emptied

        endpoints = {member: self.endpoints[member] for member in by_source}
        for member, result in self.slow_pool.each(endpoints, query).items():
            for move in by_source[member]:
                outcome = result if isinstance(result, errors.ValkeyctlError) else result[move]
                if isinstance(outcome, errors.ValkeyctlError):
                    self.failed[move] = outcome
                else:
                    self.emptied[move] = outcome

    def assign(self, moves: Sequence[MigrateKeys]) -> None:
        """Assign the emptied slots to the target with `CLUSTER SETSLOT NODE`, on the target first."""
        emptied = [move for move in moves if self.emptied.get(move)]
        for by_member in (
            self._group_by(emptied, lambda move: move.to),
            self._group_by(emptied, lambda move: move.member),
        ):
            remaining = {
                member: [move for move in member_moves if move not in self.failed]
                for member, member_moves in by_member.items()
            }
            self._set_slots(remaining, lambda move: self.emptied[move], lambda move: ("NODE", move.to_id))

    def _set_slots(
        self,
        by_member: Mapping[Member, Sequence[MigrateKeys]],
        slots: Callable[[MigrateKeys], SlotSet],
        arguments: Callable[[MigrateKeys], Command],
    ) -> None:
        """Run `CLUSTER SETSLOT` over `LANES` connections per member.

        The server blocks a connection until its replicas have acknowledged each SETSLOT.
        """

        def one(lane: int) -> None:
            self._each(
                self.pool.slow_pool(SLOW_COMMAND_TIMEOUT_S, lane),
                by_member,
                lambda move: [
                    ("CLUSTER", "SETSLOT", slot, *arguments(move)) for slot in list(slots(move))[lane::LANES]
                ],
            )

        fan_out(range(LANES), one, max_parallel=LANES, timeout_s=SLOW_COMMAND_TIMEOUT_S, on_timeout=lambda _: None)

    def _group_by(self, moves: Iterable[AnyMove], member: Callable[[AnyMove], Member]) -> dict[Member, list[AnyMove]]:
        """Group the migrations that have not failed by the member that `member` selects."""
        grouped: dict[Member, list[AnyMove]] = defaultdict(list)
        for move in moves:
            if move not in self.failed:
                grouped[member(move)].append(move)
        return grouped

    def _each(
        self,
        pool: ConnectionPool,
        by_member: Mapping[Member, Sequence[AnyMove]],
        commands: Callable[[AnyMove], Sequence[Command]],
    ) -> dict[AnyMove, list[Reply]]:
        """Send each migration's commands, in one pipeline per member. Record failures and return the other replies."""

        def query(session: Client) -> dict[AnyMove, list[Reply]]:
            batches = [(move, list(commands(move))) for move in by_member[session.endpoint.member]]
            replies = iter(session.execute([command for _, batch in batches for command in batch]))
            return {move: [next(replies) for _ in batch] for move, batch in batches}

        done: dict[AnyMove, list[Reply]] = {}
        for member, result in pool.each({member: self.endpoints[member] for member in by_member}, query).items():
            for move in by_member[member]:
                replies: list[Reply] = [result] if isinstance(result, errors.ValkeyctlError) else result[move]
                error = next((reply for reply in replies if isinstance(reply, errors.ValkeyctlError)), None)
                if error is not None:
                    self.failed[move] = error
                else:
                    done[move] = replies
        return done

    def _execute(
        self,
        pool: ConnectionPool,
        members: Mapping[Member, Move],
        commands: Callable[[Member], Sequence[Command]],
    ) -> dict[Member, list[Reply]]:
        """Send commands to each member for one migration. Record failures and return the other replies by member."""
        by_member = {member: [move] for member, move in members.items() if move not in self.failed}
        member_of = {move: member for member, move in members.items()}
        results = self._each(pool, by_member, lambda move: commands(member_of[move]))
        return {member_of[move]: replies for move, replies in results.items()}


class _Sender:
    """A sender of `MIGRATE` commands for one source and target, which adapts the batch size to the time taken."""

    def __init__(self, session: Client, head: Command, limit: int) -> None:
        self._session = session
        self._command_prefix = head
        self._max_keys = limit
        self._batch_size = min(INITIAL_BATCH_SIZE, limit)
        self._round_trip_s = float("inf")

    def send(self, slots: SlotSet, until: float) -> SlotSet:
        """Migrate keys until none is left or the monotonic time `until` has passed. Return the emptied slots.

        Raises `errors.ReplyError` for an error reply and `errors.UnreachableError` if the connection fails.
        """
        empty: list[int] = []
        left = deque(slots)
        while left:
            chunk = [left.popleft() for _ in range(min(SLOTS_PER_QUERY, len(left)))]
            empty += self._send_some(chunk, until)
            if time.monotonic() >= until:
                break
        return SlotSet.of(empty)

    def _send_some(self, slots: Sequence[int], until: float) -> list[int]:
        pending = list(slots)
        while pending:
            key_lists = self._execute([("CLUSTER", "GETKEYSINSLOT", slot, self._max_keys) for slot in pending])
            batches = deque(
                batch
                for keys in cast("list[list[bytes]]", key_lists)
                for batch in (keys[start : start + self._batch_size] for start in range(0, len(keys), self._batch_size))
            )
            if not batches:
                return list(slots)
            self._send_batches(batches, until)
            if time.monotonic() >= until:
                counts = self._execute([parse.count_keys(slot) for slot in slots])
                return [slot for slot, count in zip(slots, counts, strict=True) if count == 0]
            pending = [slot for slot, keys in zip(pending, key_lists, strict=True) if keys]
        return list(slots)

    def _send_batches(self, batches: deque[list[bytes]], until: float) -> None:
        """Send single-slot batches, several per pipeline, and adapt the size to limit how long the server blocks."""
        while batches:
            pipeline = [batches.popleft()]
            while batches and sum(map(len, pipeline)) + len(batches[0]) <= self._batch_size:
                pipeline.append(batches.popleft())
            start = time.monotonic()
            self._execute([(*self._command_prefix, "KEYS", *batch) for batch in pipeline])
            took_s = time.monotonic() - start
            # Network latency does not block the server.
            busy_s = took_s - self._round_trip_s
            if busy_s > SLOW_BATCH_S:
                self._batch_size = max(1, self._batch_size // 2)
            elif busy_s < FAST_BATCH_S:
                self._batch_size = min(self._max_keys, self._batch_size * 2)
            if time.monotonic() >= until:
                return

    def _execute(self, commands: Sequence[Command]) -> list[Reply]:
        start = time.monotonic()
        replies = self._session.execute(commands)
        # The fastest pipeline approximates the network latency; the first one migrates no keys.
        self._round_trip_s = min(self._round_trip_s, time.monotonic() - start)
        for reply in replies:
            if isinstance(reply, errors.ValkeyctlError):
                raise reply
        return replies


# ----------------------------------------------------------------------------------------------------------------------
# Size estimates for the slots to migrate.
#
# A server counts keys per slot but reports memory only in total, so the estimate uses its average key size.


def outgoing_slots(state: ClusterState) -> Mapping[Member, SlotSet]:
    """Return the slots that each reachable primary must still migrate to other shards."""
    outgoing = {member: owned - state.target[member.shard] for member, owned in state.owned.items()}
    return {member: slots for member, slots in outgoing.items() if slots}


def measure_slots(
    pool: ConnectionPool, outgoing: Mapping[Member, SlotSet], endpoints: Mapping[Member, Endpoint]
) -> SlotSizes:
    """Measure the slots in `outgoing`, with one pipeline per member, in parallel. Read-only.

    Does not raise: the slots of a member that times out or rejects the commands are reported as unknown.
    """
    keys: dict[int, int] = {}
    sizes: dict[int, float] = {}

    def query(session: Client) -> tuple[list[int], float]:
        slots = list(outgoing[session.endpoint.member])
        result, *counts = session.execute([parse.DATASET, *(parse.count_keys(slot) for slot in slots)])
        for reply in (result, *counts):
            if isinstance(reply, errors.ValkeyctlError):
                raise reply
        try:
            return parse.numbers(counts), parse.bytes_per_key(result)
        except (ValueError, LookupError) as e:
            raise errors.InvalidReplyError(
                "cannot parse the key counts", where=describe_endpoint(session.endpoint)
            ) from e

    sources = {member: endpoints[member] for member in outgoing if member in endpoints}
    for member, result in pool.each(sources, query).items():
        if isinstance(result, errors.ValkeyctlError):
            continue
        counts, per_key = result
        keys.update(zip(outgoing[member], counts, strict=True))
        sizes.update((slot, count * per_key) for slot, count in zip(outgoing[member], counts, strict=True))
    return SlotSizes(keys, sizes, union(outgoing.values()) - SlotSet.of(sizes))
