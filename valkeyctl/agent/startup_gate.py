"""The startup gate of a cluster member: holds the server's start until starting is safe."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from enum import Enum
from pathlib import Path

from valkeyctl.agent.config import render
from valkeyctl.agent.config.files import replace_file
from valkeyctl.agent.datadir import NODE_TABLE, Unreadable, ceded, read_text
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.failover.cluster_startup import Hold, Rules, Start, Told, decide, follows
from valkeyctl.agent.failover.cluster_takeover import Upstream
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.member_status import MemberStatus, Server
from valkeyctl.agent.monitor import Phase, ServerState, Watch
from valkeyctl.agent.peers import Peers, RecentStatusCache, loads
from valkeyctl.agent.self_report import StatusReporter
from valkeyctl.dataplane.candidates import Data, Kind
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.slots import SlotSet, union
from valkeyctl.dataplane.view import Role

# ----------------------------------------------------------------------------------------------------------------------
# The failsafe: a guarantee to replicas that the local server is down and will not start for `PROMISE_S`.
#
# A replica may take over on the strength of that guarantee even if this agent crashes. So the guarantee is written to
# the shared volume before it is sent, and a restarted agent honors it.

PROMISE_S = 1.0
"""Seconds for which a guarantee blocks a start. It must exceed `cluster_takeover.ACT_S`, the time to act on it."""


class Failsafe:
    """Mutual exclusion between a start of the local server and a takeover by a replica. Thread-safe.

    No start is permitted while a peer may still act on a status with `held` set.
    """

    def __init__(self, file: Path, *, permitted: bool, now: Callable[[], float] = time.monotonic) -> None:
        """Restore the time of the last guarantee.

        Args:
            file: Where that time is stored, on a volume that outlives the agent's process.
            permitted: Whether a previous agent process had permitted a start.
            now: A clock in seconds that all processes of the machine share. It resets on reboot.
        """
        self._file, self._now = file, now
        self._lock = threading.Lock()
        self._permitted, self._starting = permitted, False
        self._given_at = self._read_given_at()

    @property
    def held(self) -> bool:
        """Return whether no start is permitted or about to be permitted."""
        return not self._permitted and not self._starting

    def give(self) -> bool:
        """Guarantee that no server starts for `PROMISE_S`. Return False if a start is already permitted or intended.

        Raises OSError if the guarantee cannot be stored, in which case none is given.
        """
        with self._lock:
            if not self.held:
                return False
            now = self._now()
            replace_file(self._file, f"{now!r}\n".encode())
            self._given_at = now
            return True

    def intend(self, *, start: bool) -> bool:
        """Record whether the gate intends to start the server, and return whether it may do so now.

        While a start is intended, no new guarantee is given. The result is False until earlier ones have expired.
        """
        with self._lock:
            self._starting = start
            return start and self._now() - self._given_at > PROMISE_S

    def permit(self) -> None:
        """Record that a start is permitted. Call it only after `intend` returned True."""
        with self._lock:
            self._permitted, self._starting = True, False

    def withdraw(self) -> None:
        """Revoke the permission, because the server exited or a new start was requested. Idempotent."""
        with self._lock:
            self._permitted = False

    def _read_given_at(self) -> float:
        now = self._now()
        try:
            given_at = float(self._file.read_text())
        except FileNotFoundError:
            return float("-inf")
        except (OSError, ValueError):
            return now
        # A future time was written before a reboot. Its age is unknown, so treat it as new.
        return given_at if given_at <= now else now


# ----------------------------------------------------------------------------------------------------------------------
# Detection of data that cannot be loaded: the server repeatedly exits before it serves.
#
# A corrupt AOF or a dataset that exceeds the memory limit makes every start fail. So does an invalid directive, but
# then the server exits before it writes its PID file, and the attempt is not counted.

ENOUGH = 4
"""Consecutive failed starts after which the data counts as unloadable.

With the kubelet's restart backoff that takes about a minute, as long as peers wait for newer data (`Rules.stuck_s`).
"""


class Attempts:
    """A counter of consecutive failed starts. It resets when the agent restarts."""

    def __init__(self, written: Path) -> None:
        """Create the counter. `written` is the path of the server's PID file."""
        self._pid_file = written
        self._in_progress = False
        self._failed = 0
        self._has_set_aside = False

    def permitted(self, verdict: Start) -> None:
        """Record that a server is about to start, and remove the old PID file. Raises OSError."""
        self._pid_file.unlink(missing_ok=True)
        self._in_progress = True
        self._has_set_aside |= verdict.without_data

    def served(self) -> None:
        """Reset the counter, because the server is serving."""
        self._in_progress, self._failed = False, 0

    def asked(self) -> None:
        """Record a new start request. The previous start failed if its server wrote the PID file but never served."""
        self._failed += self._in_progress and self._pid_file.exists()
        self._in_progress = False

    @property
    def in_vain(self) -> bool:
        """Return whether so many starts have failed that the data on disk counts as unloadable."""
        return self._failed >= ENOUGH

    def worth(self, me: MemberStatus) -> MemberStatus:
        """Return the status to rank this member by. A primary with unloadable data ranks below every replica."""
        return replace(me, data=Data()) if self.in_vain and me.role is Role.PRIMARY else me

    def as_copy(self, me: MemberStatus) -> MemberStatus:
        """Return the status to report to peers. A replica omits unloadable data, so that its primary does not wait."""
        return replace(me, data=Data()) if self.in_vain and me.role is Role.REPLICA else me

    def revised(self, verdict: Start, me: MemberStatus, told: Told) -> Start:
        """Amend the verdict to set unloadable data aside, provided that another node serves that data.

        The only copy is never moved. Data is set aside at most once per agent process: a further failure has another
        cause, and repeated copies would fill the volume.
        """
        if not self.in_vain or self._has_set_aside or not (verdict.cedes or _has_serving_primary(me, told)):
            return verdict
        why = f"{verdict.why}; it ended {self._failed} times before it served, so its data is set aside"
        return replace(verdict, why=why, warning=True, without_data=True)


def _has_serving_primary(me: MemberStatus, told: Told) -> bool:
    """Return whether this member is a replica with data whose primary is serving."""
    if me.role is not Role.REPLICA or me.data.kind is Kind.NOTHING:
        return False
    return any(peer.node_id == me.primary_id and peer.server is Server.UP and peer.entrusted for peer in told.values())


# ----------------------------------------------------------------------------------------------------------------------
# Detection of a former member's volume. These functions are pure.
#
# A member that is unreachable while its shard is removed keeps an outdated `nodes.conf`. If its PVC is retained and the
# shard is added again, the server would return as a stale node with stale data. So the files are set aside, and the
# member starts as a new node (ADR 0012).


class MembershipState(Enum):
    """Whether a stopped member still belongs to the cluster, according to its peers."""

    MEMBER = "it is one of them, or they all come back together"
    FORMER = "they serve all slots, its shard none of them, and nobody knows it"
    UNSURE = "not enough of them were heard"


def knows_other_shards(me: MemberStatus) -> bool:
    """Return whether the node table lists another shard, which could have continued without this member's shard."""
    return bool(me.node_id) and any(
        node.member is not None and node.member.shard != me.member.shard for node in me.owners
    )


def standing(me: MemberStatus, told: Told) -> MembershipState:
    """Classify the stopped member `me` by the peer statuses in `told`.

    Only running servers can show that the node was forgotten, since a node table on disk may be as stale as its own.
    One peer that knows the node proves membership, whereas a server that could not be polled proves nothing. If the
    member's shard serves any slot, the member has a primary to replicate and need not start as a new node.
    """
    if not knows_other_shards(me):
        return MembershipState.MEMBER
    running = [status for status in told.values() if status.server is Server.UP]
    if any(status.knows_asker for status in running):
        return MembershipState.MEMBER
    serving = [status for status in running if status.role is Role.PRIMARY and status.slots]
    if any(status.member.shard == me.member.shard for status in serving):
        return MembershipState.MEMBER
    forgotten = all(status.knows_asker is False for status in running)
    if forgotten and union(status.slots for status in serving) == SlotSet.all():
        return MembershipState.FORMER
    if not running and any(status.member.shard != me.member.shard for status in told.values()):
        return MembershipState.MEMBER
    return MembershipState.UNSURE


# ----------------------------------------------------------------------------------------------------------------------
# The gate.
#
# The server container requests each start over an `IpcChannel`. The gate checks that the volume belongs to a current
# member (`standing`), applies the startup rules (`cluster_startup.decide`), and renders the configuration just before
# it permits the start. The container moves any files aside, because only it can write to the data volume.

AT_REST_S = 1.0
ASK_AGAIN_S = 0.1
NOTICED_S = 0.02
"""Seconds between checks of whether the monitor has noticed the server's exit."""
ASK_S = 0.5
"""The timeout of requests to peers, in seconds."""
TOLD_S = 1.0
"""Seconds for which a peer's status, and a verdict based on it, stays valid."""
PROMISED = "promised"
"""The file that preserves the time of the last failsafe guarantee across agent restarts."""
SET_ASIDE = "set-aside"
"""The file that names the directory into which `start.sh` moves the data that the server must not load."""


class StartupGate:
    """The gate that decides each start request. Call `listen` with every poll, and `run` in its own thread."""

    def __init__(
        self, environment: Environment, watch: Watch, rules: Callable[[], Rules], upstream: Upstream, log: Log
    ) -> None:
        """Create the IPC channel for the server container. `rules` is called for each decision."""
        self._upstream = upstream
        self._rules = rules
        self._environment = environment
        self._watch = watch
        self._log = log
        self._channel = IpcChannel(environment.run / "start")
        # After an agent restart, a previously permitted server may be running or about to start.
        self._failsafe = Failsafe(environment.run / PROMISED, permitted=bool(self._channel.answered()))
        self._attempts = Attempts(environment.run / render.PROCESS_FILE)
        self._server_seen = False
        self._died_at: int | None = None
        self._recent = RecentStatusCache[MemberStatus](loads)
        self._verdict = ""
        self.holding_since: float | None = None

    @property
    def held(self) -> bool:
        """Return whether no server is running and none can start until the gate permits it."""
        return self._failsafe.held

    @property
    def waits_for(self) -> str:
        """Return why the pending start is not permitted yet, or "" if no start is pending."""
        return self._verdict if self.holding_since is not None else ""

    def promise(self, me: MemberStatus, asker: MemberStatus) -> MemberStatus:
        """Return the local status `me` as it may be sent to the peer `asker`.

        A replica may take over when it sees `held`, so the guarantee is recorded first. If the guarantee cannot be
        given, the status reports a loading server instead.
        """
        # A peer without a node ID may be a replica whose agent cannot build its status yet.
        may_act = asker.running and (follows(asker, me.node_id) or not asker.node_id)
        if not me.held or not may_act:
            return self._attempts.as_copy(me)
        try:
            if self._failsafe.give():
                return self._attempts.worth(me)
        except OSError as error:
            self._log.error("gate", f"a promise can't be noted, and isn't given: {error}")
        return replace(me, held=False, server=Server.LOADING)

    def listen(self, state: ServerState) -> None:
        """Process a poll, and revoke the permission to start once the server has exited."""
        if state.serving:
            self._attempts.served()
        if state.phase is not Phase.DOWN:
            self._server_seen = True
        elif self._server_seen:
            self._server_seen = False
            self._failsafe.withdraw()
            self._channel.take_back()
            self._died_at = state.number
            self._channel.knock()

    def run(self, telling: StatusReporter, peers: Peers, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Handle start requests until `stopping` is set."""
        while not stopping.is_set():
            beat()
            self._notify_replicas(telling, peers)
            token = self._channel.asked()
            if token:
                self._handle_request(token, telling, peers, stopping, beat)
                continue
            if not self.held and self._watch.state.phase is Phase.DOWN:
                self._channel.ring()  # The previous agent may have exited before it woke the script.
            self._channel.wait(AT_REST_S)

    def _notify_replicas(self, telling: StatusReporter, peers: Peers) -> None:
        """Notify the replicas as soon as the local primary has exited, so that one of them can take over."""
        died_at, self._died_at = self._died_at, None
        if died_at is None:
            return
        self._watch.wait(died_at - 1, 1.0)  # Listeners run before the state is published, so wait for that.
        me = telling.or_nothing()
        if me.role is Role.PRIMARY and me.entrusted:
            peers.ask([node.member for node in me.followers if node.member], ASK_S)

    def _handle_request(
        self,
        token: str,
        telling: StatusReporter,
        peers: Peers,
        stopping: threading.Event,
        beat: Callable[[], None],
    ) -> None:
        """Evaluate one start request until it is answered or replaced by another."""
        self._failsafe.withdraw()
        self._attempts.asked()
        self._verdict = ""
        requested_at = self.holding_since = time.monotonic()
        cache: dict[Member, tuple[float, MemberStatus]] = {}
        while not stopping.is_set() and self._channel.asked() == token:
            beat()
            if self._watch.state.phase is not Phase.DOWN:
                # The requesting script is the container's only process, so the previous server has exited. Wait for the
                # monitor to notice, rather than decide on that server's stale state.
                self._watch.poke()
                self._channel.wait(NOTICED_S)
                continue
            self._notify_replicas(telling, peers)
            began_at = time.monotonic()
            verdict = self._evaluate(telling, peers, cache, began_at - requested_at)
            self._log_verdict(verdict)
            # Once a start is intended, peers no longer see `held`. Decide again if a peer may still act on an earlier
            # guarantee, or if this decision took so long that its inputs may be stale.
            may_start = self._failsafe.intend(start=isinstance(verdict, Start))
            if isinstance(verdict, Start) and may_start and time.monotonic() - began_at <= TOLD_S:
                self._permit(token, verdict)
            else:
                self._channel.wait(ASK_AGAIN_S)
        self._failsafe.intend(start=False)
        self.holding_since = None

    def _evaluate(
        self,
        telling: StatusReporter,
        peers: Peers,
        heard: dict[Member, tuple[float, MemberStatus]],
        waited_s: float,
    ) -> Start | Hold:
        rules = self._rules()
        try:
            me = self._attempts.worth(telling.now())
        except (OSError, Unreadable) as error:
            # An unreadable disk is not an empty one, and the next read may succeed.
            why = f"its disk tells nothing ({error})"
            if waited_s < rules.disk_s:
                return Hold(why, rules.disk_s)
            return Start(f"{why}, and its own server will say why")
        statuses = self._query_peers(me, peers, heard)
        with_cached = self._recent.added_to(statuses)
        membership = standing(me, statuses)
        if membership is MembershipState.FORMER:
            return Start("what is on its disk is a former member's and is set aside", warning=True, anew=True)
        verdict = decide(me, statuses, waited_s, rules=rules)
        if isinstance(verdict, Start) and not verdict.cedes and len(with_cached) > len(statuses):
            cached_verdict = decide(me, with_cached, waited_s, rules=rules)
            verdict = cached_verdict if isinstance(cached_verdict, Hold) else verdict
        if membership is MembershipState.UNSURE and isinstance(verdict, Start) and waited_s < rules.former_s:
            return Hold("nobody has told yet that it is one of the cluster", rules.former_s)
        return self._attempts.revised(verdict, me, statuses) if isinstance(verdict, Start) else verdict

    def _query_peers(
        self, me: MemberStatus, peers: Peers, heard: dict[Member, tuple[float, MemberStatus]]
    ) -> Mapping[Member, MemberStatus]:
        """Query the relevant peers, update the cache `heard`, and return the statuses that are still valid.

        Besides the shard's replicas, this queries the primaries of other shards, which know whether this node is still
        a member and whether its slots have newer owners. Those owners are queried too, even if the local `nodes.conf`
        does not list them.
        """
        has_no_claim = me.role is Role.REPLICA or not me.entrusted
        if has_no_claim and not knows_other_shards(me) and not self._attempts.in_vain:
            return {}
        requested_at = time.monotonic()
        replicas = {node.member for node in me.followers}
        claimants = {node.member for _, status in heard.values() for node in status.claims if node.slots & me.slots}
        others = {node.member for node in me.owners} | claimants - {me.member}
        stale = {node for node in others if node and requested_at - heard.get(node, (float("-inf"),))[0] > TOLD_S / 2}
        for member, status in peers.ask([member for member in replicas | stale if member], ASK_S).items():
            heard[member] = (requested_at, status)
        now = time.monotonic()
        return {member: status for member, (at, status) in heard.items() if now - at <= TOLD_S}

    def _permit(self, token: str, verdict: Start) -> None:
        try:
            self._request_set_aside(verdict)
            self._upstream.judge("" if verdict.anew else self._table(verdict))
            render.write(self._environment)
            self._attempts.permitted(verdict)
        except (render.NotRendered, OSError) as error:
            # The container exits with this message, which then appears in the Pod's status.
            self._log.error("gate", f"the server can't start: {error}")
            self._channel.answer(token, str(error))
        else:
            self._failsafe.permit()
            self._channel.answer(token)
            self._watch.poke()

    def _request_set_aside(self, verdict: Start) -> None:
        """Write or remove the request to set data aside. The directory has a timestamp, so nothing is overwritten."""
        file = self._environment.run / SET_ASIDE
        if not verdict.anew and not verdict.without_data:
            file.unlink(missing_ok=True)
            return
        folder = f"set-aside-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}"
        replace_file(file, f"{folder}\n".encode())
        reason = "of the former member" if verdict.anew else "that its server can't load"
        self._log.warning("gate", f"the node table and the data {reason} go to {folder} on its volume")

    def _table(self, verdict: Start) -> str:
        """Return the node table that the server will start with.

        If the node cedes its slots or its data is set aside, the table is also written for the container to install.
        """
        file = self._environment.run / NODE_TABLE
        data = self._environment.data
        table = ceded(data, verdict.heir_id) if verdict.cedes else read_text(data / NODE_TABLE)
        if verdict.cedes or verdict.without_data:
            replace_file(file, table.encode())
        else:
            file.unlink(missing_ok=True)
        return table

    def _log_verdict(self, verdict: Start | Hold) -> None:
        """Log the verdict if it has changed."""
        if str(verdict) != self._verdict:
            self._verdict = str(verdict)
            log = self._log.warning if isinstance(verdict, Start) and verdict.warning else self._log.info
            log("gate", self._verdict)
