"""The backoff between the full syncs of a replica that keeps failing (ADR 30). Pure.

A replica retries at once, and every attempt costs its primary a fork. The primary therefore postpones that fork with
`repl-diskless-sync-delay`, which works for any kind of replica, and blocks none for good if the agent fails.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from valkeyctl.agent.memory.reading import Reading, Replica
from valkeyctl.dataplane.auth.acl import REPLICATION
from valkeyctl.dataplane.info import is_replica_entry, parse_subfields
from valkeyctl.dataplane.memory_budget import SYNC_BACKOFF_S

FORGET_S = 30.0
"""Seconds without a connection after which a replica's failures are forgotten."""
FORGET_USER_S = 600.0
"""The same for `Backoff.failing_users`. It must outlast the minute that a standby lets pass between its attempts."""
MEMBER_DELAY_S = 15
"""The longest delay for a member, whose shard lacks a copy meanwhile. It is one of `SYNC_BACKOFF_S`."""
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
        failing_users: The users of outside replicas whose last sync failed, with the time of their last attempt. The
            address would not identify a standby, because another of its members can take over the link.
    """

    attempts: Mapping[Peer, Attempts] = field(default_factory=dict[Peer, Attempts])
    delay_s: int = 0
    deferred: tuple[Replica, ...] = ()
    failed: tuple[Peer, ...] = ()
    failing_users: Mapping[str, float] = field(default_factory=dict[str, float])


def plan_backoff(reading: Reading, previous: Backoff) -> Backoff:
    """Return the state after `reading`."""
    return replace(_plan_next_fork(reading, previous), failing_users=_track_failing_users(reading, previous))


def _track_failing_users(reading: Reading, previous: Backoff) -> dict[str, float]:
    """Add the users of outside replicas whose sync has just failed, and remove those whose sync has succeeded."""
    users = {user: at for user, at in previous.failing_users.items() if reading.at - at < FORGET_USER_S}
    connected = {replica.client_id: replica for replica in reading.replicas}
    for (user, _host), known in previous.attempts.items():
        if user == REPLICATION or known.client_id is None:
            continue
        replica = connected.get(known.client_id)
        if replica is not None and replica.is_in_sync:
            users.pop(user, None)
        elif replica is None or user in users:
            users[user] = reading.at
    return users


def _plan_next_fork(reading: Reading, previous: Backoff) -> Backoff:
    """Count the failed syncs, and return the delay of the next fork. The replica with the fewest goes first."""
    syncing = [replica for replica in reading.replicas if replica.is_syncing]
    attempts = _count_attempts(reading, previous.attempts)
    failing = {peer: one.failures for peer, one in attempts.items() if one.failures > FREE_FAILURES}
    if not failing:
        return Backoff(attempts)
    failed = tuple(peer for peer, failures in failing.items() if failures > previous.attempts[peer].failures)
    if not syncing:
        return Backoff(attempts, _delay_s(min(failing.values())), failed=failed)

    first, *others = sorted(syncing, key=lambda replica: (failing.get(_peer(replica), 0), replica.client_id))
    delay_s = _delay_s(failing.get(_peer(first), 0))
    if first.is_member:
        delay_s = min(delay_s, MEMBER_DELAY_S)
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
