"""The HA loop of Lease failover: observes, evaluates the rules and runs the resulting action."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Protocol

from valkeyctl.agent.client import Link, MalformedReply, fields_of
from valkeyctl.agent.env import Log
from valkeyctl.agent.failover.lease import rules
from valkeyctl.agent.failover.lease.fencing import ALONE, NOBODY, Clock, Fence, LocalServer, PersistentState
from valkeyctl.agent.failover.lease.lease_client import Job, LeaseClient
from valkeyctl.agent.failover.lease.state import (
    KILL_S,
    SOFT_S,
    Action,
    Ask,
    EndpointOf,
    Expect,
    Follow,
    Give,
    Hold,
    Idle,
    LeaseState,
    Promote,
    Report,
    SeekPromises,
    StopWrites,
    Switchover,
    Timing,
    facts_of,
    view_of,
)
from valkeyctl.agent.member_status import LeasePeerStatus
from valkeyctl.agent.monitor import Phase, ReplicaOffsets, ServerState, of_dataset
from valkeyctl.agent.peers import RecentStatusCache
from valkeyctl.dataplane.candidates import AOF_KINDS, Data, Kind
from valkeyctl.dataplane.cluster.parse import SAY_HOW_FAR
from valkeyctl.dataplane.info import ListedReplica
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.replication.election import MOST_LAG_BYTES
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.dataplane.replication.parse import INFO
from valkeyctl.kube.primary_lease import HolderIdentity, PrimaryLease, handed_to, reported

LOOK_S = 0.3
"""Seconds to wait for a fresh poll of the local server before falling back to the previous one."""
HANDOVER_S = 5.0
FRESH_S = 1.0
"""Seconds for which peer statuses collected before a write of the Lease are reused."""
HURRY_S, REST_S = 0.1, 0.5
"""Seconds between demotion attempts (`HURRY_S`), and at most between checks of the soft deadline (`REST_S`)."""
AGAIN_S = 15.0
"""Seconds before a failed switchover is retried."""
UNENDING_S = 1e9
SOURCE = "primacy"


class Server(Protocol):
    """The monitor of the local server, implemented by `monitor.Watch`."""

    @property
    def state(self) -> ServerState:
        """Return the result of the last poll."""
        ...

    def look_again(self, timeout_s: float) -> ServerState:
        """Return a poll that starts after this call, or the last poll after `timeout_s` seconds."""
        ...

    def poke(self) -> None:
        """Trigger a poll without waiting for it."""
        ...


class Others(Protocol):
    """The HA loops of the other members."""

    def ask(self, own: LeasePeerStatus, members: frozenset[Member]) -> Mapping[Member, LeasePeerStatus]:
        """Send the status `own` to `members` and return their statuses, omitting those that time out."""
        ...


class LeaseController:
    """The HA loop of one member.

    `turn` and `keep_in_time` each run on their own thread; `hear` may be called from any thread. No method waits for
    the API server, and requests to servers and peers time out after about a second.
    """

    def __init__(
        self,
        instance: str,
        me: HolderIdentity,
        timing: Timing,
        *,
        watch: Server,
        held: Callable[[], bool],
        connect: Callable[[Member], Link],
        endpoint_of: EndpointOf,
        declared: Callable[[], ReplicationSpec | None],
        stands_still: Callable[[], bool],
        disk_trouble: Callable[[ServerState], str],
        loaded: Callable[[], Data],
        fence: Fence,
        memory: PersistentState,
        clerk: LeaseClient,
        others: Others,
        clock: Clock,
        log: Log,
        wake: Callable[[], None],
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        """Store the dependencies.

        `connect` returns an authenticated connection to a member's server, and `wake` triggers the next pass.
        `runner.LeaseFailover` documents the other callbacks.
        """
        self.instance, self.me, self.timing, self.wake = instance, me, timing, wake
        self._watch, self._held, self._connect = watch, held, connect
        self._endpoint_of, self._declared, self._failover_disabled = endpoint_of, declared, stands_still
        self.fence, self._persisted, self.clerk = fence, memory, clerk
        self._disk_trouble, self._loaded = disk_trouble, loaded
        self._others, self._now, self._log = others, clock, log
        self._local = LocalServer(lambda: connect(me.member), fence, clock, sleep)
        self.in_sync: frozenset[Member] = frozenset()
        self.leave_until = self._failsafe_at = self._retry_switchover_at = float("-inf")
        self._asked_at = self._disk_switchover_at = float("-inf")
        self.rests = False
        """Whether the local server is about to stop. It is not promoted again until a new process has started."""
        self._peer_statuses: Mapping[Member, LeasePeerStatus] | None = None
        self._recent = RecentStatusCache[LeasePeerStatus](lambda status: status.phase == Phase.LOADING, clock)
        self._in_sync_at: float | None = None
        self._upstream_io_at = clock()
        self._acked_at: dict[Member, float] = {}
        self._offsets = ReplicaOffsets()
        self._last_message = ""

    def turn(self) -> bool:
        """Run one pass: observe, decide and act. Return whether an action or a switchover is in progress."""
        state = self._watch.state
        self._record_poll(state)
        lease_state = self._lease_state(state)
        if lease_state.now - self._asked_at > FRESH_S:
            self._peer_statuses = None
        action = rules.decide(replace(lease_state, words=self._peer_statuses))
        if not lease_state.busy:
            self._peer_statuses = None
        if isinstance(action, Ask):
            statuses = self._ask(lease_state)
            statuses = self._with_loading_peers({**statuses, **self._query_upstream(lease_state, statuses)})
            lease_state = replace(self._lease_state(self._watch.look_again(LOOK_S)), words=statuses)
            action = rules.decide(lease_state)
            if isinstance(action, Hold | Report) and not lease_state.own.is_primary:
                # Reuse these statuses after the write: querying dead peers again would cost another timeout.
                self._asked_at, self._peer_statuses = lease_state.now, statuses
        self._log_action(action)
        self._execute(action, lease_state)
        yielding = lease_state.lease is not None and lease_state.lease.yielding is not None
        return yielding or not isinstance(action, Idle)

    def rest(self) -> bool:
        """Demote the local server before it shuts down, and return whether that is confirmed.

        The server does not respond while it saves its data, and watchdog.sh would kill it mid-save if the fence stayed
        armed. Thread-safe; returns within about a second.
        """
        self.rests = True
        stopped = self._local.stop_writes(None)
        if stopped:
            self._log.info(SOURCE, "the own server takes no more writes: it is about to stop")
        return stopped

    @property
    def others(self) -> frozenset[Member]:
        """Return the other members in the spec and the other candidates."""
        spec = self._declared()
        declared = frozenset(spec.everybody) if spec is not None else frozenset[Member]()
        return (declared | self._persisted.candidates) - {self.me.member}

    def keep_in_time(self) -> float:
        """Demote the local server if the soft deadline has passed, and return the seconds until the next check.

        This runs on its own thread, so that a blocked HA loop cannot delay the demotion.
        """
        until = self.fence.until
        left_s = REST_S if until is None else until - SOFT_S - self._now()
        if left_s > 0:
            return min(REST_S, max(HURRY_S, left_s))
        if self._watch.state.phase is Phase.DOWN and self._held():
            self.fence.stand_down()
        else:
            was_primary = self._watch.state.serving and not self._watch.state.is_replica
            if self._local.stop_writes(None) and was_primary:
                self._log.warning(SOURCE, "the own server takes no more writes: the Lease isn't sure any more")
            self._watch.poke()
            self.wake()
        return HURRY_S

    # --- Observation -------------------------------------------------------------------------------------------------

    def _record_poll(self, state: ServerState) -> None:
        """Record the facts from a poll that the rules still need after the server stops responding."""
        if not state.serving:
            return
        if self._in_sync_at is None:
            # The agent has just started, so take the age of the data from the server's own link downtime.
            self._in_sync_at = self._now() - max(0.0, float(state.facts.get("master_link_down_since_seconds", "0")))
        is_primary = not state.is_replica and self.fence.until is not None
        self._offsets.note(state)
        if is_primary or self.rests:
            self.in_sync = frozenset(self._in_sync_replicas(state))
        if is_primary or (state.link_up and state.facts.get("master_sync_in_progress") == "0"):
            self._persisted.keep(state.facts.get("run_id", ""))
            self._in_sync_at = self._now()
        self._record_traffic(state, leads=is_primary)

    def _record_traffic(self, state: ServerState, *, leads: bool) -> None:
        """Record when replication traffic last arrived, because a dead link can be reported as up for a minute."""
        now, facts = self._now(), state.facts
        if leads:
            acked_at = {
                m: now - replica.lag_s for m, replica in self._replicas(state).items() if replica.lag_s is not None
            }
            self._acked_at = {**self._acked_at, **acked_at}
        if not state.is_replica or facts.get("master_sync_in_progress") == "1":
            self._upstream_io_at = now
        elif state.link_up:
            # This server now replicates from another, so acknowledgments from its time as the primary are obsolete.
            self._acked_at = {}
            heard_at = now - int(facts.get("master_last_io_seconds_ago", "0"))
            self._upstream_io_at = max(heard_at, self._upstream_io_at)

    def _in_sync_replicas(self, state: ServerState) -> dict[Member, Address]:
        """Return the in-sync replicas of the local server, with the addresses under which it lists them."""
        _, due = self._offsets.place
        return {m: replica.at for m, replica in self._replicas(state).items() if due - replica.offset <= MOST_LAG_BYTES}

    def _replicas(self, state: ServerState) -> dict[Member, ListedReplica]:
        """Return the members that the local server lists as online replicas."""
        spec, local = self._declared(), self._endpoint_of(self.me.member)
        view = view_of(self._status(state), local)
        if spec is None or view is None:
            return {}
        at = {replica.at: replica for replica in view.replicas if replica.online}
        found: dict[Member, ListedReplica] = {}
        for member in spec.everybody:
            endpoint = self._endpoint_of(member)
            for host in (endpoint.host, endpoint.address):
                if listed := at.get(Address(host, endpoint.port)):
                    found[member] = listed
        return found

    def _lease_state(self, state: ServerState) -> LeaseState:
        client, live = self.clerk, of_dataset(state)
        with self.fence.lock:
            return LeaseState(
                now=self._now(),
                me=self.me,
                timing=self.timing,
                endpoint_of=self._endpoint_of,
                spec=self._declared(),
                stands_still=self._failover_disabled(),
                own=self._status(state),
                seen=client.seen,
                anew=client.anew,
                until=self.fence.until,
                renewed_at=client.renewed_at,
                tried_at=client.tried_at,
                sought_at=self._failsafe_at,
                handed_since=client.handed_since,
                in_touch_since=client.in_touch_since,
                doubtful_until=client.doubtful_until,
                abreast_at=self._now() if self._in_sync_at is None else self._in_sync_at,
                above_heard_at=self._upstream_io_at,
                least_replicas=live.least_replicas if live is not None else 0,
                acked_at=self._acked_at,
                busy=client.busy,
                in_sync=self.in_sync,
                candidates=self._persisted.candidates,
                promised_until=self._persisted.promised_until,
                leave=self._now() < self.leave_until,
                rests=self.rests,
                not_again_before=self._retry_switchover_at,
                relieved_at=self._disk_switchover_at,
            )

    def _status(self, state: ServerState) -> LeasePeerStatus:
        until, now = self.fence.until, self._now()
        seen = self.clerk.seen
        holder = seen.lease.holder if seen is not None else None
        left_s = 0.0 if until is None else min(UNENDING_S, max(0.0, until - now))
        kept = bool(self._persisted.kept) and state.facts.get("run_id") == self._persisted.kept
        loaded = Data() if kept else self._loaded()
        stream, due = self._offsets.place
        return LeasePeerStatus(
            member=self.me.member,
            token=self.me.token,
            phase=str(state.phase),
            held=state.phase is Phase.DOWN and self._held(),
            kept=kept,
            info=facts_of(state.facts) if state.serving else None,
            writable_s=left_s,
            in_touch=self.clerk.in_touch,
            disk_works=state.serving and not self._disk_trouble(state),
            logged_at=(loaded.written_at or 0.0) if loaded.kind in AOF_KINDS else 0.0,
            full_log=loaded.kind is Kind.FULL_LOG,
            stream=stream,
            due=due,
            holder=holder.identity(self.instance) if holder is not None else "",
        )

    def _ask(self, situation: LeaseState, asks_s: float = 0.0) -> Mapping[Member, LeasePeerStatus]:
        return self._others.ask(replace(self._status(self._watch.state), asks=asks_s), situation.members)

    def _with_loading_peers(self, words: Mapping[Member, LeasePeerStatus]) -> Mapping[Member, LeasePeerStatus]:
        """Add the cached statuses of peers that were just loading and did not answer: they still have their data."""
        known = self._recent.added_to(words)
        return {m: status if m in words else replace(status, writable_s=0.0) for m, status in known.items()}

    def _query_upstream(
        self, situation: LeaseState, words: Mapping[Member, LeasePeerStatus]
    ) -> Mapping[Member, LeasePeerStatus]:
        """Query the upstream server directly with `INFO` if its agent did not answer.

        That agent may not use the Lease, as during a rolling update to or from another failover mode.
        """
        upstream = situation.upstream
        if upstream is None or upstream == self.me.member or upstream in words:
            return {}
        try:
            link = self._connect(upstream)
        except (OSError, MalformedReply):
            return {}
        try:
            info = fields_of(link.ask(INFO)[0])
        except (OSError, MalformedReply):
            return {}
        finally:
            link.close()
        return {upstream: LeasePeerStatus(upstream, "", phase=str(Phase.SERVING), info=facts_of(info))}

    def hear(self, theirs: LeasePeerStatus) -> LeasePeerStatus:
        """Answer a peer's request with the local status, and with a failsafe promise if one is requested and safe."""
        state = self._watch.look_again(LOOK_S)
        promised_s = self._promise(theirs, state) if theirs.asks > 0 else 0.0
        return replace(self._status(state), promises_s=promised_s)

    def _promise(self, asker: LeasePeerStatus, state: ServerState) -> float:
        """Promise not to take over, and return the promised seconds; 0 is a refusal.

        A promise and a promotion exclude each other under the fence's lock. A member with an armed fence may be
        promoted at any moment, so it refuses; a member that has promised is not promoted (`_may_promote`). The promise
        is persisted before it is sent, so that it survives a restart of the agent.
        """
        with self.fence.lock:
            seen = self.clerk.seen
            if self.fence.until is not None or (state.serving and not state.is_replica):
                return 0.0
            if seen is not None and seen.lease.holder != asker.seat:
                return 0.0
            promised_s = min(asker.asks, self.timing.promise_s)
            self._persisted.promise(self._now() + promised_s)
            return promised_s

    def _may_promote(self) -> bool:
        return self._now() >= self._persisted.promised_until

    # --- Actions -----------------------------------------------------------------------------------------------------

    def _execute(self, action: Action, situation: LeaseState) -> None:
        match action:
            case Idle() | Ask():
                return
            case Hold() | Give() | Report():
                self._write_lease(situation, action)
                return
            case SeekPromises():
                self._seek_promises(situation)
                return
            case Expect(until=until):
                self.fence.arm(until)
            case Promote():
                if self._local.promote(self._may_promote):
                    self._log.warning(SOURCE, "the own server is the primary now")
            case StopWrites(to=to):
                self._local.stop_writes(self._address_of(to))
            case Follow(to=to):
                self._local.follow(self._address_of(to) or NOBODY)
            case Switchover(to=to):
                self._switch_over(to)
        self._watch.look_again(LOOK_S)
        self.wake()

    def _write_lease(self, situation: LeaseState, action: Hold | Give | Report) -> None:
        match action:
            case Hold():
                self._hold(situation, action)
            case Give():
                self._transfer(situation, action)
            case Report():
                if situation.lease is not None:
                    self.clerk.submit(Job(reported(situation.lease, self.me), lambda _at, _written: None))

    def _hold(self, situation: LeaseState, action: Hold) -> None:
        """Write the Lease with this Pod as the holder, and arm the fence if the write succeeds."""
        lease, spec, after = situation.lease, situation.spec, action.after
        if situation.anew is not None and situation.own.is_primary and situation.left_s > 0:
            # Only a primary within its deadline recreates a deleted Lease, because no other server can be writable
            # then. The request could be applied after that deadline, when another primary exists. Naming this Pod as
            # the yielding holder makes it wait in that case, as a switchover target does.
            lease, after = situation.anew, self.me
        if lease is None:
            return
        alone = frozenset({self.me.member})
        candidates = frozenset(spec.members) if spec is not None else lease.candidates
        if situation.stands_still:
            # Other agents may not have read that automatic failover is disabled, so remove them as candidates.
            candidates = alone
        if self.fence.until == ALONE and candidates != alone:
            # This write lets other members take over, so the fence needs a finite deadline before it is sent.
            self.fence.arm(self._now() + self.timing.hard_s)
        self._persisted.note_candidates(candidates | lease.candidates)

        def held(sent_at: float, written: PrimaryLease) -> None:
            self.clerk.renewed_at = sent_at
            self._persisted.note_candidates(written.candidates)
            only = written.candidates == alone
            with self.fence.lock:
                if not self.rests:  # a stopping server is demoted; the watchdog must not kill it
                    self.fence.arm(ALONE if only else sent_at + self.timing.hard_s)

        # While the former holder may accept writes, keep its duration if that is the longer one.
        duration_s = max(self.timing.duration_s, lease.duration_s if after is not None else 0)
        serves = situation.own.is_primary
        body = handed_to(lease, self.me, candidates=candidates, yielding=after, duration_s=duration_s, serves=serves)
        self.clerk.submit(Job(body, held))

    def _transfer(self, situation: LeaseState, action: Give) -> None:
        """Transfer the Lease. Except in a switchover, first confirm that the local server is demoted or down."""
        lease, spec = situation.lease, situation.spec
        if lease is None or spec is None:
            return
        if not action.yielding:
            ended = situation.own.phase == Phase.DOWN and situation.own.held
            if ended:
                self.fence.stand_down()
            elif not self._local.stop_writes(None):
                return
        body = handed_to(
            lease,
            action.to,
            candidates=spec.members,
            yielding=self.me if action.yielding else None,
            duration_s=self.timing.duration_s,
        )
        self.clerk.submit(Job(body, lambda _at, _written: None))

    def _seek_promises(self, situation: LeaseState) -> None:
        """Extend the deadline without the API server if every other candidate promises not to take over.

        The new deadline counts from before the request and ends `KILL_S` before the shortest promise does.
        """
        asked_at = self._failsafe_at = self._now()
        others = situation.others
        statuses = self._ask(situation, self.timing.promise_s) if others else {}
        promised = [statuses[member].promises_s if member in statuses else 0.0 for member in others]
        shortest_s = min(promised, default=self.timing.promise_s)
        if shortest_s > KILL_S:
            self._extend(asked_at + shortest_s - KILL_S)
            return
        silent = ", ".join(
            str(peer) for peer in sorted(others) if peer not in statuses or statuses[peer].promises_s <= 0
        )
        self._log.warning(SOURCE, f"the Lease can't be renewed, and {silent} don't promise not to take over")

    def _extend(self, until: float) -> None:
        """Extend the deadline, unless the fence was disarmed in the meantime."""
        with self.fence.lock:
            if self.fence.until is not None:
                self.fence.arm(until)

    def _switch_over(self, to: Member) -> None:
        state = self._watch.look_again(LOOK_S)
        listed, until = self._in_sync_replicas(state).get(to), self.fence.until
        within_s = min(HANDOVER_S, 0.0 if until is None else until - SOFT_S - self._now() - 0.5)
        if listed is None or within_s < 1.0:
            self._retry_switchover_at = self._now() + AGAIN_S
            return
        try:
            target = self._connect(to)
        except (OSError, MalformedReply):
            target = None

        def hurry() -> None:
            """Make the target acknowledge its offset now instead of at its next one-second interval."""
            if target is not None:
                target.tell(SAY_HOW_FAR)

        switched = self._local.hand_over(listed, within_s, hurry)
        if target is not None:
            target.close()
        if not switched:
            self._log.warning(SOURCE, f"{to} didn't take the role over")
            self._retry_switchover_at = self._now() + AGAIN_S
        elif self._disk_trouble(state):
            self._disk_switchover_at = self._now()

    def _address_of(self, member: Member | None) -> Address | None:
        if member is None:
            return None
        endpoint = self._endpoint_of(member)
        return Address(endpoint.host, endpoint.port)

    def _log_action(self, action: Action) -> None:
        """Log an action or the reason for waiting, unless it repeats the previous message."""
        match action:
            case Idle(why=why) | Report(why=why):
                text = why
            case Hold(why="") | Ask() | SeekPromises():
                return
            case Hold(why=why):
                text = f"taking the Lease: {why}"
            case Give(to=to, why=why):
                text = f"giving the Lease to {to.member}: {why}"
            case Promote(why=why):
                text = f"becoming the primary: {why}"
            case StopWrites(to=to, why=why):
                text = f"taking no more writes, following {to or 'nobody'}: {why}"
            case Follow(to=to):
                text = f"following {to}"
            case Expect():
                text = "taking writes without the Lease, which nobody else may take now"
            case Switchover(to=to):
                text = f"{to} is ready for the role"
        if text != self._last_message:
            self._last_message = text
            if text:
                self._log.info(SOURCE, text)
