"""The backoff between the full syncs of a replica that keeps failing (ADR 0030). Pure.

A replica retries at once, and every attempt costs its primary a fork. The primary therefore postpones that fork with
`repl-diskless-sync-delay`, which works for any kind of replica, and blocks none for good if the agent fails.

A member's sync also waits while the shard's allowance for pauses is used up, as by the previous sync of a rollout.
Otherwise each attempt would spend what has been regained, and none would have enough to finish.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from valkeyctl.agent.memory.reading import Reading, Replica
from valkeyctl.agent.memory.rules import ALLOWANCE_S
from valkeyctl.agent.memory.state import State
from valkeyctl.dataplane.info import is_replica_entry, parse_subfields
from valkeyctl.dataplane.memory_budget import SYNC_BACKOFF_S

FORGET_S = 30.0
"""Seconds without a connection after which a replica's failures are forgotten."""
SOLE_REPLICA_DELAY_S = 15
"""The longest delay for a member while the shard has no other good copy. It is one of `SYNC_BACKOFF_S`."""
FREE_FAILURES = 1
"""The failures that cause no delay, because a restart or a switchover also interrupts a sync."""

Peer = tuple[str, str]
"""The user and the address of a replica."""


@dataclass(frozen=True)
class Attempts:
    """The syncs of one replica since it was last in sync. `client_id` is the connection of the running one."""

    seen_at: float
    failures: int = 0
    client_id: int | None = None


@dataclass(frozen=True)
class Backoff:
    """The state after a reading, and what follows from it.

    Attributes:
        delay_s: The value for `repl-diskless-sync-delay`.
        deferred: The waiting replicas to disconnect, because a shared fork is as slow as its slowest receiver.
        failed: The replicas whose repeated failure this reading has shown.
        awaits_allowance: Memory ran short with most of the allowance used, and not all of it has been regained.
        held: The members whose sync waits for that.
        skips_compression: The next fork is to send an uncompressed RDB.
    """

    attempts: Mapping[Peer, Attempts] = field(default_factory=dict[Peer, Attempts])
    delay_s: int = 0
    deferred: tuple[Replica, ...] = ()
    failed: tuple[Peer, ...] = ()
    awaits_allowance: bool = False
    held: tuple[Peer, ...] = ()
    skips_compression: bool = False


def plan_backoff(reading: Reading, state: State, previous: Backoff) -> Backoff:
    """Count the failed syncs, and return the delay of the next fork."""
    awaits_allowance = _awaits_allowance(reading, state, previous)
    syncing = [replica for replica in reading.replicas if replica.is_syncing]
    members = tuple(_peer(replica) for replica in syncing if replica.is_member)
    # The delay must be set before a member connects, because the server would fork at once.
    is_member_next = bool(members) or not syncing
    holds_syncs = awaits_allowance and is_member_next and reading.is_primary and reading.has_other_good_copy
    backoff = _space_retries(reading, syncing, previous, min_delay_s=SYNC_BACKOFF_S[-1] if holds_syncs else 0)
    held = members if holds_syncs and _are_all_waiting(syncing, reading) else ()
    failures = [backoff.attempts[peer].failures for peer in members if peer in backoff.attempts]
    skips_compression = _skips_compression(failures, was_held=bool(held) or previous.skips_compression)
    return replace(backoff, awaits_allowance=awaits_allowance, held=held, skips_compression=skips_compression)


def _skips_compression(failures: list[int], *, was_held: bool) -> bool:
    """Return whether to skip compression, given the `failures` of each syncing member.

    Compression takes up to three quarters of the child's CPU time, but helps on a slow link. Retries try both in turn.
    """
    if not failures:
        return False
    if min(failures) == 0:
        return was_held
    return min(failures) % 2 == 1


def _awaits_allowance(reading: Reading, state: State, previous: Backoff) -> bool:
    is_unknown = state.may_lack_pauses(reading.at)
    if previous.awaits_allowance:
        return is_unknown or bool(state.pauses)
    # The pauses of a switchover alone do not show that a sync needs any.
    is_memory_short = state.is_pausing or reading.is_near_limit
    return is_memory_short and (is_unknown or state.paused_s > ALLOWANCE_S / 2)


def _space_retries(reading: Reading, syncing: list[Replica], previous: Backoff, *, min_delay_s: int) -> Backoff:
    """Return the backoff that follows from the failures. The replica with the fewest goes first."""
    attempts = _count_attempts(reading, previous.attempts)
    failing = {peer: one.failures for peer, one in attempts.items() if one.failures > FREE_FAILURES}
    if not failing:
        return Backoff(attempts, min_delay_s)
    failed = tuple(peer for peer, failures in failing.items() if failures > previous.attempts[peer].failures)
    if not syncing:
        return Backoff(attempts, max(min_delay_s, _delay_s(min(failing.values()))), failed=failed)

    first, *others = sorted(syncing, key=lambda replica: (failing.get(_peer(replica), 0), replica.client_id))
    delay_s = max(min_delay_s, _delay_s(failing.get(_peer(first), 0)))
    if first.is_member and not reading.has_other_good_copy:
        delay_s = min(delay_s, SOLE_REPLICA_DELAY_S)
    is_fork_due = any(replica.age_s + 1 >= delay_s for replica in syncing)
    if not is_fork_due or not _are_all_waiting(syncing, reading):
        return Backoff(attempts, delay_s, failed=failed)

    deferred = tuple(replica for replica in others if _peer(replica) in failing)
    for replica in deferred:  # This is no failure of theirs.
        attempts[_peer(replica)] = Attempts(reading.at, failing[_peer(replica)])
    return Backoff(attempts, delay_s, deferred, failed)


def _count_attempts(reading: Reading, previous: Mapping[Peer, Attempts]) -> dict[Peer, Attempts]:
    """Count a failure for each connection that has closed before its replica was in sync."""
    connected = {replica.client_id: replica for replica in reading.replicas}
    attempts: dict[Peer, Attempts] = {}
    for peer, known in previous.items():
        if known.client_id is None:
            if reading.at - known.seen_at < FORGET_S:
                attempts[peer] = known
        elif known.client_id not in connected:
            attempts[peer] = Attempts(reading.at, known.failures + 1)
        elif not connected[known.client_id].is_in_sync:
            attempts[peer] = known
    for replica in reading.replicas:
        known = attempts.get(_peer(replica), Attempts(reading.at))
        # A backup sends `SYNC`, and closes its connection after a success too.
        if replica.command == "psync" and known.client_id is None:
            attempts[_peer(replica)] = replace(known, client_id=replica.client_id)
    return attempts


def _are_all_waiting(syncing: list[Replica], reading: Reading) -> bool:
    """Return whether none of the replicas is receiving or loading an RDB."""
    states = [parse_subfields(value).get("state") for name, value in reading.info.items() if is_replica_entry(name)]
    return not reading["rdb_bgsave_in_progress"] and states.count("wait_bgsave") == len(syncing)


def _delay_s(failures: int) -> int:
    """Return the delay. It is never 0, with which a deferred replica would start a shared fork by reconnecting."""
    step = max(0, failures - FREE_FAILURES)
    return SYNC_BACKOFF_S[min(step, len(SYNC_BACKOFF_S) - 1)]


def _peer(replica: Replica) -> Peer:
    return replica.user, replica.host
