"""Slot migration by `CLUSTER MIGRATESLOTS` or `MIGRATE`, and estimates of its size.

A key-by-key migration has three phases. Each runs on all members in parallel and may be interrupted at any point:

1. The target sets the slots to IMPORTING, then the source sets them to MIGRATING. From then on, the source redirects
   requests for keys that it does not have to the target. A new slot of which the target already holds keys is not
   opened.
2. The source sends its keys with MIGRATE, which deletes a key only after the target has it. REPLACE is needed because
   an interrupted attempt may have left a copy on the target. It is safe because the source serves a key for as long
   as it has it, so its copy is never the older one.
3. Slots that are empty on the source are assigned with SETSLOT NODE: first on the target, whose new epoch overrides
   the source's claim, then on the source. The target announces the change to the other nodes.
"""

import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import cast

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.cluster.slots.layout import SlotSet, union
from valkeyctl.dataplane.cluster.slots.sender import MEASURE_KEY, KeySender, SourceConnection
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.cluster.steps import MigrateKeys, MigrateSlots
from valkeyctl.dataplane.connection.client import Client, Command, Reply, raise_errors
from valkeyctl.dataplane.connection.pool import ConnectionPool, fan_out, parsing_replies
from valkeyctl.dataplane.model import Endpoint, Member, describe_endpoint, pluralize
from valkeyctl.dataplane.reconcile.progress import SlotSizes

Move = MigrateSlots | MigrateKeys
Failed = dict[Move, errors.ValkeyctlError]

SEND_TIMEOUT_S = 60.0
"""The timeout of a `MIGRATE` that sends a large key."""
SLOW_COMMAND_TIMEOUT_S = 2 * SEND_TIMEOUT_S
LANES = 8
"""The number of parallel connections per member for `CLUSTER SETSLOT`."""


def apply_migrations(pool: ConnectionPool, moves: Sequence[Move], endpoints: Mapping[Member, Endpoint]) -> Failed:
    """Run the slot migrations on all members in parallel and return the failed ones with their errors."""
    work = _MigrationPass(pool.slow_pool(SLOW_COMMAND_TIMEOUT_S), endpoints, pool)
    work.copy_functions([move for move in moves if move.first])
    moves = [move for move in moves if move.slots]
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
        libraries = self._execute({move.to: move for move in moves}, lambda _: [("FUNCTION", "LIST")])
        lacking = [move for move in moves if move.to in libraries and (move.untouched or libraries[move.to] == [[]])]
        dumps = self._execute(
            {move.member: move for move in lacking}, lambda _: [("FUNCTION", "LIST"), ("FUNCTION", "DUMP")]
        )
        source_errors = {move.member: self.failed[move] for move in lacking if move in self.failed}
        uncertain_targets = {move.to for move in lacking if move.member in source_errors}
        wanted: dict[Member, tuple[Move, bytes]] = {}
        # Prefer sources that have functions: restoring an empty dump clears the target.
        for move in sorted(lacking, key=lambda move: dumps.get(move.member, [[]])[0] == []):
            dump = dumps.get(move.member)
            if not dump:
                continue
            source_libraries, payload = dump
            must_clear_target = libraries[move.to] != [[]] and move.to not in uncertain_targets
            if isinstance(payload, bytes) and (source_libraries or must_clear_target):
                wanted.setdefault(move.to, (move, payload))
        restored = self._execute(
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
            self._group_by(moves, _source),
            lambda move: [("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *move.slots.bounds, "NODE", move.to_id)],
        )

    def open(self, moves: Sequence[MigrateKeys]) -> None:
        """Set the slots to IMPORTING on the target, then to MIGRATING on the source.

        A migration fails if a slot that is not open yet already has keys on the target.
        """
        counts = self._each(
            self.pool,
            self._group_by(moves, _target),
            lambda move: [parse.count_keys(slot) for slot in move.slots - move.begun],
        )
        for move, slot_counts in counts.items():
            occupied = [slot for slot, count in zip(move.slots - move.begun, slot_counts, strict=True) if count]
            if occupied:
                self.failed[move] = errors.ReplyError(
                    f"the target holds keys of {pluralize(len(occupied), 'slot')} that it does not own, starting at "
                    f"{occupied[0]}",
                    where=describe_endpoint(self.endpoints[move.to]),
                    remedy="Back up the keys if you need them, and then delete them (CLUSTER GETKEYSINSLOT, DEL).",
                )
        self._set_slots(moves, _target, lambda move: move.slots, lambda move: ("IMPORTING", move.member_id))
        self._set_slots(moves, _source, lambda move: move.slots, lambda move: ("MIGRATING", move.to_id))

    def send(self, moves: Sequence[MigrateKeys]) -> None:
        """Run `MIGRATE` on every source for a limited time, and record the slots that become empty."""
        credentials = self.slow_pool.credentials
        by_source = self._group_by(moves, _source)

        def query(session: Client) -> Mapping[MigrateKeys, SlotSet | errors.ValkeyctlError]:
            source = SourceConnection(session)
            share_s = source.send_duration_s / len(by_source[session.endpoint.member])
            until = time.monotonic() + share_s
            emptied: dict[MigrateKeys, SlotSet | errors.ValkeyctlError] = {}
            for move in by_source[session.endpoint.member]:
                to = self.endpoints[move.to]
                auth: tuple[str, ...] = ()
                if credentials.password is not None:
                    auth = ("AUTH", credentials.password)
                    if credentials.user is not None:
                        auth = ("AUTH2", credentials.user, credentials.password)
                head: Command = ("MIGRATE", to.address, to.port, "", 0, int(move.timeout_s * 1000), "REPLACE", *auth)
                try:
                    emptied[move] = KeySender(source, head, move).send(until)
                except errors.ReplyError as error:
                    emptied[move] = error
                until += share_s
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
        self._set_slots(emptied, _target, lambda move: self.emptied[move], lambda move: ("NODE", move.to_id))
        self._set_slots(emptied, _source, lambda move: self.emptied[move], lambda move: ("NODE", move.to_id))

    def _set_slots(
        self,
        moves: Sequence[MigrateKeys],
        end: Callable[[MigrateKeys], Member],
        slots: Callable[[MigrateKeys], SlotSet],
        arguments: Callable[[MigrateKeys], Command],
    ) -> None:
        """Run `CLUSTER SETSLOT` on one `end` of the migrations that have not failed, over `LANES` connections each.

        The server blocks a connection until its replicas have acknowledged each SETSLOT.
        """
        by_member = self._group_by(moves, end)

        def one(lane: int) -> None:
            self._each(
                self.pool.slow_pool(SLOW_COMMAND_TIMEOUT_S, lane),
                by_member,
                lambda move: [
                    ("CLUSTER", "SETSLOT", slot, *arguments(move)) for slot in list(slots(move))[lane::LANES]
                ],
            )

        fan_out(range(LANES), one, max_parallel=LANES, timeout_s=SLOW_COMMAND_TIMEOUT_S, on_timeout=lambda _: None)

    def _group_by[AnyMove: MigrateSlots | MigrateKeys](
        self, moves: Iterable[AnyMove], member: Callable[[AnyMove], Member]
    ) -> dict[Member, list[AnyMove]]:
        """Group the migrations that have not failed by the member that `member` selects."""
        grouped: dict[Member, list[AnyMove]] = defaultdict(list)
        for move in moves:
            if move not in self.failed:
                grouped[member(move)].append(move)
        return grouped

    def _each[AnyMove: MigrateSlots | MigrateKeys](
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
        self, members: Mapping[Member, Move], commands: Callable[[Member], Sequence[Command]]
    ) -> dict[Member, list[Reply]]:
        """Send commands to each member for one migration. Record failures and return the other replies by member."""
        by_member = {member: [move] for member, move in members.items() if move not in self.failed}
        member_of = {move: member for member, move in members.items()}
        results = self._each(self.pool, by_member, lambda move: commands(member_of[move]))
        return {member_of[move]: replies for move, replies in results.items()}


def _source(move: Move) -> Member:
    return move.member


def _target(move: Move) -> Member:
    return move.to


def outgoing_slots(state: ClusterState) -> Mapping[Member, SlotSet]:
    """Return the slots that each reachable primary must still migrate to other shards."""
    outgoing = {member: owned - state.target[member.shard] for member, owned in state.owned.items()}
    return {member: slots for member, slots in outgoing.items() if slots}


def measure_slots(
    pool: ConnectionPool, outgoing: Mapping[Member, SlotSet], endpoints: Mapping[Member, Endpoint]
) -> SlotSizes:
    """Measure the slots in `outgoing` in all databases, with one pipeline per member, in parallel. Read-only.

    Does not raise: the slots of a member that times out or rejects the commands are reported as unknown.

    A server counts keys per slot but reports memory only in total, so the estimate uses its average key size.
    """
    keys: dict[int, int] = {}
    sizes: dict[int, float] = {}

    def query(session: Client) -> tuple[dict[int, int], float]:
        slots = outgoing[session.endpoint.member]
        result, *replies = raise_errors(session.execute([parse.DATASET, *parse.slot_stats_commands(slots)]))
        with parsing_replies(session, "cannot parse the key counts"):
            counts = {slot: stats[b"key-count"] for slot, stats in parse.slot_stats(replies).items() if slot in slots}
            return counts, parse.bytes_per_key(result)

    sources = {member: endpoints[member] for member in outgoing if member in endpoints}
    for result in pool.each(sources, query).values():
        if isinstance(result, errors.ValkeyctlError):
            continue
        counts, per_key = result
        keys.update(counts)
        sizes.update((slot, count * per_key) for slot, count in counts.items())
    return SlotSizes(keys, sizes, union(outgoing.values()) - SlotSet.of(sizes))


_SCANS_PER_PIPELINE = 16
_SLOTS_PER_SCAN = 64
# A script, because a round trip through Python for each key would take longer than the migration.
# In a cluster, SCAN visits the slots in order, and the low 14 bits of its cursor are the slot.
_SCAN_SLOTS = (
    MEASURE_KEY
    + """
local cursor, first, last, small = ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4]), tonumber(ARGV[5])
local lengths = {list = 'LLEN', hash = 'HLEN', set = 'SCARD', zset = 'ZCARD', stream = 'XLEN'}
local total, large, seen, done = 0, {}, 0, false
server.call('SELECT', ARGV[1])
while not done and seen < 1000 do
  local page = server.call('SCAN', cursor, 'COUNT', 100)
  cursor, seen = page[1], seen + 100
  done = cursor == '0' or tonumber(cursor) % 16384 > last
  for _, key in ipairs(page[2]) do
    local size = measure(key)
    local slot = (done or size > small) and server.call('CLUSTER', 'KEYSLOT', key) or first
    if slot <= last then
      total = total + size
      if size > small then
        local length = lengths[server.call('TYPE', key).ok]
        large[#large + 1] = {slot, size, size / math.max(1, (length and server.call(length, key) or 1) / 64)}
      end
    end
  end
end
return {done and '' or cursor, total, large}
"""
)


@dataclass(frozen=True)
class LargeKey:
    """The large keys of one slot. Sizes are in bytes.

    Attributes:
        size: The memory usage of the largest key.
        command: The size of the largest command in an atomic migration, which sends 64 elements per command.
        slot_size: The memory usage of all keys in the slot.
    """

    slot: int
    size: int
    command: int
    slot_size: int


def find_large_keys(session: Client, databases: Iterable[str], slots: SlotSet, small_bytes: int) -> dict[int, LargeKey]:
    """Return each of `slots` that has a key above `small_bytes`. Read-only; raises the errors of the server.

    `databases` are names such as "db0". `slot_size` is the size of all of `slots`.
    """
    scans = deque(
        (database.removeprefix("db"), str(first), first, min(end, first + _SLOTS_PER_SCAN - 1))
        for database in databases
        for start, end in slots.ranges
        for first in range(start, end + 1, _SLOTS_PER_SCAN)
    )
    total = 0
    found = dict[int, tuple[int, int]]()
    while scans:
        batch = [scans.popleft() for _ in range(min(_SCANS_PER_PIPELINE, len(scans)))]
        replies = session.execute([("EVAL_RO", _SCAN_SLOTS, 0, *scan, small_bytes) for scan in batch])
        for (database, _, first, last), reply in zip(batch, raise_errors(replies), strict=True):
            cursor, scanned_bytes, large = cast("tuple[bytes, int, list[list[int]]]", reply)
            total += scanned_bytes
            for slot, size, command in large:
                known_size, known_command = found.get(slot, (0, 0))
                found[slot] = max(size, known_size), max(command, known_command)
            if cursor:
                scans.append((database, cursor.decode(), first, last))
    return {slot: LargeKey(slot, size, command, total) for slot, (size, command) in found.items()}
