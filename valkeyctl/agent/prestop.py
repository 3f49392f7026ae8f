"""The preStop hook: protects the last copy of the data, and switches a primary over before it shuts down.

`PreStop` is the flow for all topologies. A `ShutdownSwitchover` supplies the command that moves the primary role.
"""

from __future__ import annotations

import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from valkeyctl.agent.client import MalformedReplyError, RawErrorReply, ServerConnection, info_fields
from valkeyctl.agent.env import PRESTOP_SWITCHOVER_S, PRESTOP_WAIT_S, THROTTLE_PAUSE_MS, Environment, Log
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.monitor import ServerPhase, ServerPoller, ServerState
from valkeyctl.dataplane.cluster.parse import REQUEST_ACK
from valkeyctl.dataplane.errors import ReconcileInterruptedError, ValkeyctlError
from valkeyctl.dataplane.info import ListedReplica, redirect_count
from valkeyctl.dataplane.model import MAX_REPLICAS, Address, Member, pod_name
from valkeyctl.dataplane.ranking import Candidate, best_first
from valkeyctl.dataplane.reconcile.steps import retry_election
from valkeyctl.dataplane.replication.model import failover_to, switchover_result
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.labels import DATA_VOLUME, FAILOVER, STILL_SERVING_ANNOTATION
from valkeyctl.kube.records.desired_state import read_desired_state

if TYPE_CHECKING:
    from valkeyctl.kube.api.client import Api, Object

SOURCE = "prestop"

# ----------------------------------------------------------------------------------------------------------------------
# The hook. Its script in the server container sends a request over an `IpcChannel`, and returns on any answer.


class PreStop:
    """The handler of preStop requests."""

    def __init__(
        self,
        channel: IpcChannel,
        switch_over: Callable[[float], str],
        log: Log,
        *,
        teardown: Callable[[], bool],
        wait: Callable[[Callable[[], None]], None],
        before: Callable[[], None] = lambda: None,
        after: Callable[[], None] = lambda: None,
    ) -> None:
        """Create the handler.

        Args:
            channel: The channel on which the hook sends its request.
            switch_over: Switches over and returns the outcome; see `ShutdownSwitchover.to_best_replica`.
            teardown: `TeardownShutdown.prepare`, which is called first. If it returns True, nothing else is called.
            wait: `LastCopyGuard.wait`, which is called next.
            before: Called before the switchover.
            after: Called after the switchover, whatever its outcome.
        """
        self._channel = channel
        self._switch_over = switch_over
        self._before = before
        self._after = after
        self._log = log
        self._teardown = teardown
        self._wait = wait

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Handle requests until `stopping` is set."""
        while not stopping.is_set():
            beat()
            token = self._channel.pending_token()
            if token and self._teardown():
                self._channel.answer(token, TEARDOWN_OUTCOME)
            elif token:
                self._wait(self._channel.keepalive(beat))
                self._before()
                outcome = self._switch_over(time.monotonic() + PRESTOP_SWITCHOVER_S)
                self._log.info(SOURCE, outcome)
                self._after()
                self._channel.answer(token, outcome)
            self._channel.wait(1.0)


def writes_paused(connect_local: Callable[[], ServerConnection]) -> bool:
    """Return whether `CLIENT PAUSE` is in effect, as before an instance is paused. False on a connection error.

    The shorter pause of the memory guard does not count.
    """
    try:
        with connect_local() as link:
            info = info_fields(link.execute(("INFO", "clients"))[0])
    except (OSError, MalformedReplyError):
        return False
    return info.get("paused_reason") == "client_pause" and int(info["paused_timeout_milliseconds"]) > THROTTLE_PAUSE_MS


def failover_disabled(link: ServerConnection) -> bool:
    """Return whether `cluster-replica-no-failover` is set, as while an instance is being paused.

    The setting only prevents automatic elections. The server still obeys `CLUSTER FAILOVER`, so callers must check it
    before they send that command.
    """
    reply = link.execute(("CONFIG", "GET", "cluster-replica-no-failover"))[0]
    return isinstance(reply, list) and reply[1:] == [b"yes"]


# ----------------------------------------------------------------------------------------------------------------------
# Deletion of the whole instance. No member remains, so a switchover or a wait for a replica would only delay it.

TEARDOWN_OUTCOME = "switchover skipped: the instance is being destroyed"


class TeardownShutdown:
    """The shutdown of a server whose instance is being destroyed."""

    def __init__(
        self, environment: Environment, api: Callable[[], Api], prepare_server: Callable[[], None], log: Log
    ) -> None:
        """Create the shutdown. `prepare_server` makes the local server stop without a switchover."""
        self._environment = environment
        self._api = api
        self._prepare_server = prepare_server
        self._log = log

    def prepare(self) -> bool:
        """Return whether this Pod stops as part of a destroy, and if so prepare the server. Never raises.

        A failed request counts as no destroy: a needless switchover is harmless, and a missing one is not.
        """
        try:
            if not self._is_destroyed():
                return False
        except ValkeyctlError:
            return False
        self._log.info(SOURCE, TEARDOWN_OUTCOME)
        try:
            self._prepare_server()
        except (OSError, MalformedReplyError) as error:
            self._log.warning(SOURCE, f"cannot prepare the server to stop without a switchover: {error}")
        return True

    def _is_destroyed(self) -> bool:
        """Return whether the status has the mark of a destroy, and this Pod's workload is deleted. Raises KubeError.

        The mark alone is not enough: an interrupted or targeted destroy leaves it on an instance that keeps serving.
        """
        from valkeyctl.kube.api.client import terminating  # noqa: PLC0415 - slow import
        from valkeyctl.kube.records.status import read_status  # noqa: PLC0415 - slow import

        env, api = self._environment, self._api().with_timeout(QUERY_S)
        status = read_status(api, env.namespace, env.instance)
        if status is None or not status.destroying:
            return False
        return all(terminating(workload) for workload in env.discovery(api, [env.member]).workloads())


def disable_failover_on_sigterm(connect_local: Callable[[], ServerConnection]) -> None:
    """Reset `shutdown-on-sigterm failover`. If the server keeps running, `ConfigSync` reverts that as drift.

    Raises OSError or MalformedReplyError.
    """
    with connect_local() as link:
        if link.execute(("CONFIG", "GET", "shutdown-on-sigterm"))[0] == [b"shutdown-on-sigterm", b"failover"]:
            link.execute(("CONFIG", "SET", "shutdown-on-sigterm", "default"))


# ----------------------------------------------------------------------------------------------------------------------
# The switchover.

POLL_TIMEOUT_S = 1.0
"""Seconds to wait for a new poll of the local server."""


class ShutdownSwitchover(ABC):
    """A switchover from the local server to the best replica that accepts it."""

    _MEMBERS_ONLY = True
    """Whether to skip replicas that are not members. Any server can attach itself with `REPLICAOF`."""
    _MIN_ATTEMPT_S = 0.0
    """Seconds that must remain until the deadline to start another attempt."""

    def __init__(
        self, monitor: ServerPoller, log: Log, member_at: Callable[[str], Member | None] = lambda _host: None
    ) -> None:
        """Create the switchover. `member_at` maps the address under which a replica is listed to its member."""
        self._monitor = monitor
        self._member_at = member_at
        self._log = log

    def to_best_replica(self, deadline: float) -> str:
        """Try the online replicas, best candidate first, until one is promoted. Return the outcome for the log.

        `deadline` is a monotonic time. Never raises.
        """
        tried: set[Address] = set()
        while (state := self._monitor.refresh(POLL_TIMEOUT_S)).serving:
            if state.is_replica:
                return (
                    "switchover complete: the server is a replica now"
                    if tried
                    else "no switchover needed: the server is a replica"
                )
            best = next((replica for replica in self.candidates(state) if replica.at not in tried), None)
            if best is None or time.monotonic() > deadline - self._MIN_ATTEMPT_S:
                return (
                    "switchover failed: no replica was promoted"
                    if tried
                    else "switchover skipped: no replica is in sync"
                )
            tried.add(best.at)
            self._switch_to(best, deadline)
        return f"switchover skipped: the server is {state.phase}"

    def candidates(self, state: ServerState) -> list[ListedReplica]:
        """Return the online replicas of the local server, best candidate first."""
        eligible = (
            replica for replica in state.online_replicas if not self._MEMBERS_ONLY or self._member_at(replica.at.host)
        )
        return best_first(eligible, lambda replica: Candidate(self._member_at(replica.at.host), replica.offset))

    @abstractmethod
    def _switch_to(self, replica: ListedReplica, deadline: float) -> None:
        """Start a switchover to one replica, and wait until it ends or `deadline` passes. Errors are logged."""


class ClusterShutdown(ShutdownSwitchover):
    """A switchover by `CLUSTER FAILOVER`, after which the server redirects its clients to the new primary.

    `shutdown-on-sigterm failover` in Valkey 9 is only the fallback. It pauses writes until the replica's next
    acknowledgment, which takes up to a second, and then closes the connections without a redirection.
    """

    _MEMBERS_ONLY = False  # A foreign replica rejects `CLUSTER FAILOVER`.
    _ATTEMPT_S = 5.5
    """Seconds allowed per replica. The server abandons a manual failover after five seconds."""
    _POLL_S = 0.05
    _QUIET_S = 0.5
    """Seconds without a redirection after which the clients are assumed to know the new primary."""
    _REDIRECT_S = 3.0
    """The time limit, in seconds, of the wait for clients."""

    def __init__(
        self,
        monitor: ServerPoller,
        connect_local: Callable[[], ServerConnection],
        connect: Callable[[str, int], ServerConnection],
        log: Log,
    ) -> None:
        """Create the switchover. `connect_local` and `connect` return authenticated connections, or raise OSError."""
        super().__init__(monitor, log)
        self._connect_local = connect_local
        self._connect = connect

    def _switch_to(self, replica: ListedReplica, deadline: float) -> None:
        host, command = replica.at.host, ("CLUSTER", "FAILOVER")
        attempt_deadline = min(deadline, time.monotonic() + self._ATTEMPT_S)
        try:
            with self._connect(host, replica.at.port) as link:
                if failover_disabled(link):
                    self._log.info(
                        SOURCE, f"skipping replica {host}: cluster-replica-no-failover is set, as for a pause"
                    )
                    return
                reply = link.execute(command)[0]
                if isinstance(reply, RawErrorReply):
                    self._log.warning(SOURCE, f"replica {host} rejected CLUSTER FAILOVER: {reply.text}")
                    return
                retry_election(self._is_over, lambda: link.execute(command))
        except (OSError, MalformedReplyError) as error:
            self._log.warning(SOURCE, f"cannot send CLUSTER FAILOVER to replica {host}: {error}")
            return
        while time.monotonic() < attempt_deadline and not self._is_over():
            time.sleep(self._POLL_S)
        if self._monitor.state.is_replica:
            self._await_clients(min(deadline, time.monotonic() + self._REDIRECT_S))

    def _await_clients(self, deadline: float) -> None:
        """Wait until the server stops sending `MOVED`. A request to a deleted Pod's address ends only by a timeout."""
        with suppress(OSError, MalformedReplyError), self._connect_local() as link:
            previous = None
            while time.monotonic() < deadline:
                redirects = redirect_count(info_fields(link.execute(("INFO", "errorstats"))[0]))
                if redirects == previous:
                    return
                previous = redirects
                time.sleep(self._QUIET_S)

    def _is_over(self) -> bool:
        state = self._monitor.refresh(POLL_TIMEOUT_S)
        return state.is_replica or not state.serving


class ReplicationShutdown(ShutdownSwitchover):
    """A switchover by `FAILOVER TO`, in a replication group without Sentinels."""

    _CATCH_UP_MS = 4000
    """Milliseconds for a replica to catch up while writes are paused. After that, the primary keeps its role."""
    _POLL_S = 0.02
    _REQUEST_ACKS_S = 1.0

    def __init__(
        self,
        monitor: ServerPoller,
        connect_local: Callable[[], ServerConnection],
        server_of: Callable[[Member], ServerConnection],
        member_at: Callable[[str], Member | None],
        log: Log,
    ) -> None:
        """Create the switchover. `connect_local` and `server_of` return authenticated connections, or raise OSError."""
        super().__init__(monitor, log, member_at)
        self._connect_local = connect_local
        self._server_of = server_of

    def _switch_to(self, replica: ListedReplica, deadline: float) -> None:
        member = self._member_at(replica.at.host)
        if member is None:
            return
        try:
            with self._connect_local() as link:
                reply = link.execute(failover_to(replica.at, self._CATCH_UP_MS))[0]
        except (OSError, MalformedReplyError) as error:
            self._log.warning(SOURCE, f"cannot send FAILOVER TO {member} to the local server: {error}")
            return
        if isinstance(reply, RawErrorReply):
            self._log.warning(SOURCE, f"the local server rejected FAILOVER TO {member}: {reply.text}")
            return
        threading.Thread(target=self._request_acks, args=(member,), name="request-acks", daemon=True).start()
        deadline = min(deadline, time.monotonic() + self._CATCH_UP_MS / 1000 + 1.0)
        while time.monotonic() < deadline:
            state = self._monitor.refresh(POLL_TIMEOUT_S)
            if not state.serving or switchover_result(state.fields) is not None:
                return
            time.sleep(self._POLL_S)

    def _request_acks(self, member: Member) -> None:
        """Make the replica acknowledge its offset now. `FAILOVER` waits for that, and it happens only once a second.

        The replica sends the acknowledgment only to its primary, so no reply is read on this connection.
        """
        deadline = time.monotonic() + self._REQUEST_ACKS_S
        try:
            with self._server_of(member) as link:
                while time.monotonic() < deadline:
                    link.send(REQUEST_ACK)
                    time.sleep(self._POLL_S)
        except (OSError, MalformedReplyError):
            pass


class SentinelShutdown(ShutdownSwitchover):
    """A switchover through the Sentinels, with the same planner that `pulumi up` uses."""

    _MIN_ATTEMPT_S = 1.0

    def __init__(
        self,
        monitor: ServerPoller,
        member_at: Callable[[str], Member | None],
        log: Log,
        *,
        reconcile: Callable[[Member, float, Callable[[], None]], None],
        reported_primary: Callable[[], Member | None],
    ) -> None:
        """Create the switchover.

        Args:
            reconcile: Reconciles the Sentinels with a member as the desired primary, within a timeout in seconds. It
                calls its third argument between steps, which raises ReconcileInterruptedError to end it.
            reported_primary: Queries the Sentinels for the primary.
        """
        super().__init__(monitor, log, member_at)
        self._reconcile = reconcile
        self._reported_primary = reported_primary

    def _switch_to(self, replica: ListedReplica, deadline: float) -> None:
        member = self._member_at(replica.at.host)
        if member is None:
            return
        try:
            self._reconcile(member, deadline - time.monotonic(), lambda: self._interrupt_when_done(member))
        except ReconcileInterruptedError:
            pass
        except (ValkeyctlError, OSError) as error:
            self._log.warning(SOURCE, f"switchover to {member} through the Sentinels failed: {_problem(error)}")

    def _interrupt_when_done(self, target: Member) -> None:
        state = self._monitor.refresh(0.2)
        if not state.serving or (state.is_replica and self._reported_primary() == target):
            raise ReconcileInterruptedError("the switchover is complete")


def _problem(error: Exception) -> str:
    return error.problem if isinstance(error, ValkeyctlError) else str(error)


# ----------------------------------------------------------------------------------------------------------------------
# Protection of the last copy: deleting a primary's Pod without an in-sync replica could lose its data.
#
# The server keeps serving until its preStop hook returns. The hook uses that time to wait for a replica that is
# starting, as in a rolling update. It does not wait if no replica will come: when the instance is being deleted or
# paused, or has a single member per shard.
#
# Pods that are deleted "at once" are deleted one after the other. A primary that comes first sees a surviving replica,
# and switches over to it. A terminating replica therefore waits for that switchover, and then acts as the primary.

RESERVE_S = 20.0
"""Seconds of the Pod's grace period that are reserved for the switchover and the server's shutdown."""
LAST_COPY_POLL_S = 0.25
QUERY_S = 1.0
"""Seconds between queries to the API server, and the timeout of each request."""
UNRESPONSIVE_S = 5.0
"""Seconds to wait initially for an unresponsive server, which may be a primary. A hung server must be let go."""


@dataclass(frozen=True)
class ShardPods:
    """The expected state of a shard in which one Pod is terminating.

    Attributes:
        wait_s: Seconds for which that Pod may wait.
        replica_expected: Whether another member exists or will be created.
        surviving: The addresses and host names of the members that exist and are not terminating, or None if unknown.
        switchover_possible: Whether a terminating peer may be switching over to that Pod, which has no volume.
    """

    wait_s: float
    replica_expected: bool
    surviving: frozenset[str] | None
    switchover_possible: bool = False

    def has_surviving_replica(self, state: ServerState) -> bool:
        """Return whether the primary described by `state` has an in-sync replica that will outlive it."""
        # A replica is listed as online once the RDB is sent, but reports an offset only after loading it.
        loaded = (one for one in state.online_replicas if one.offset or state.fields.get("master_repl_offset") == "0")
        return any(self.surviving is None or one.at.host in self.surviving for one in loaded)


NO_REPLICA_EXPECTED = ShardPods(0.0, replica_expected=False, surviving=frozenset())
UNKNOWN = ShardPods(5.0, replica_expected=True, surviving=None)
"""The assumption until the API server has responded."""


class LastCopyGuard:
    """A guard that delays the local server's shutdown while it holds the only copy of the data. Thread-safe."""

    def __init__(
        self, environment: Environment, poll: Callable[[float], ServerState], api: Callable[[], Api], log: Log
    ) -> None:
        """Create the guard. `poll` is `ServerPoller.refresh`; `api` returns the API client or raises KubeError."""
        self._environment = environment
        self._poll = poll
        self._api = api
        self._log = log

    def wait(self, beat: Callable[[], None] = lambda: None) -> None:
        """Block until a surviving replica is in sync, none can be in time, or the server is not a primary with keys.

        Calls `beat` while it waits. Never raises.
        """
        since, shard_pods, queried_at, annotated = time.monotonic(), UNKNOWN, float("-inf"), False
        state = self._poll(QUERY_S)
        while state.phase is ServerPhase.UNRESPONSIVE and time.monotonic() - since < UNRESPONSIVE_S:
            beat()
            state = self._poll(QUERY_S)
        state = self._await_switchover(state, beat)
        while state.serving and not state.is_replica and state.has_keys:
            beat()
            now = time.monotonic()
            if now - queried_at >= QUERY_S:
                shard_pods, queried_at = self._query_shard(shard_pods), now
            if not shard_pods.replica_expected or shard_pods.has_surviving_replica(state):
                break
            if now - since >= shard_pods.wait_s:
                self._log.warning(
                    SOURCE, f"stopping without an in-sync replica: none synced within {shard_pods.wait_s:g} s"
                )
                break
            self._log.info(SOURCE, "delaying shutdown: no replica that outlives this Pod is in sync yet")
            annotated = annotated or (shard_pods is not UNKNOWN and self._annotate_pod("until a replica is in sync"))
            state = self._next_poll(state)
        if annotated:
            self._annotate_pod(None)

    def _await_switchover(self, state: ServerState, beat: Callable[[], None]) -> ServerState:
        """Block while a terminating primary may still promote the local replica. Return the server's latest state."""
        since, shard_pods, queried_at = time.monotonic(), UNKNOWN, float("-inf")
        while state.is_replica and state.has_keys and (now := time.monotonic()) - since < PRESTOP_SWITCHOVER_S:
            beat()
            if now - queried_at >= QUERY_S:
                shard_pods, queried_at = self._query_shard(shard_pods), now
            if not shard_pods.switchover_possible:
                break
            self._log.info(SOURCE, "delaying shutdown: a terminating member may be switching over to this replica")
            state = self._next_poll(state)
        return state

    def _next_poll(self, state: ServerState) -> ServerState:
        """Pause and poll again. Keep `state` while the server is unresponsive, as when it forks for a full sync."""
        time.sleep(LAST_COPY_POLL_S)
        latest = self._poll(QUERY_S)
        return state if latest.phase is ServerPhase.UNRESPONSIVE else latest

    def _annotate_pod(self, text: str | None) -> bool:
        """Annotate the Pod as still serving, or remove the annotation if `text` is None. Return whether that worked.

        Without the annotation, no replica would be attached to a terminating Pod of a StatefulSet.
        """
        from valkeyctl.kube.api.client import path_of  # noqa: PLC0415 - slow import

        env = self._environment
        if not env.may_patch_pods:
            return False
        try:
            path = path_of("v1", "pods", env.namespace, env.pod)
            self._api().with_timeout(QUERY_S).merge(
                path, {"metadata": {"annotations": {STILL_SERVING_ANNOTATION: text}}}
            )
        except ValkeyctlError as error:
            self._log.warning(
                SOURCE, f"cannot update the annotation {STILL_SERVING_ANNOTATION} of this Pod: {error.problem}"
            )
            return False
        return True

    def _query_shard(self, known: ShardPods) -> ShardPods:
        """Query the API server for the state of the shard's Pods. Return `known` if the API server is unavailable."""
        from valkeyctl.kube.api.client import path_of, terminating  # noqa: PLC0415 - slow import, rarely needed

        env = self._environment
        try:
            api = self._api().with_timeout(QUERY_S)
            state = read_desired_state(api, env.namespace, env.instance) if env.architecture == FAILOVER else None
            own_pod = api.find(path_of("v1", "pods", env.namespace, env.pod))
            if own_pod is None or not terminating(own_pod):
                # Only the container is being restarted, usually because the server hangs. Do not delay that.
                return NO_REPLICA_EXPECTED
            others = self._other_members(api)
        except ApiForbiddenError:
            # The RBAC rules are deleted with the instance or the shard.
            return NO_REPLICA_EXPECTED
        except ValkeyctlError as error:
            self._log.warning(SOURCE, f"cannot check whether a replica is starting: {error.problem}")
            return known
        grace_s = float(own_pod["metadata"].get("deletionGracePeriodSeconds", 0))
        surviving = {member: peer for member, peer in others.items() if peer is not None and not terminating(peer)}
        names = {env.host_of(member) for member in surviving} | {
            peer["status"].get("podIP") for peer in surviving.values()
        }
        names |= {address.host for member, address in (state.announced if state else {}).items() if member in surviving}
        if _has_volume(own_pod):
            # The rest of the grace period is needed for saving the data.
            return ShardPods(min(PRESTOP_WAIT_S, grace_s - RESERVE_S), bool(others), frozenset(names))
        leaving = [peer for peer in others.values() if peer is not None and terminating(peer)]
        # A primary with the annotation has found no surviving replica, so it does not switch over to this one.
        waits = any(STILL_SERVING_ANNOTATION in (peer["metadata"].get("annotations") or {}) for peer in leaving)
        return ShardPods(grace_s - RESERVE_S, bool(others), frozenset(names), bool(leaving) and not waits)

    def _other_members(self, api: Api) -> dict[Member, Object | None]:
        """Return the other members that the shard's workloads request, each with its Pod if any. Raises KubeError."""
        from valkeyctl.kube.api.client import terminating  # noqa: PLC0415 - slow import
        from valkeyctl.kube.pods.workloads import requested_members  # noqa: PLC0415 - slow import

        env = self._environment
        possible = [Member(env.member.shard, ordinal) for ordinal in range(1 + MAX_REPLICAS)]
        workloads = env.discovery(api, possible, skip_forbidden=True).workloads()
        requested = {name for item in workloads if not terminating(item) for name in requested_members(item)}
        others: dict[Member, Object | None] = {}
        for member in possible:
            if member != env.member and pod_name(env.instance, member) in requested:
                with suppress(ApiForbiddenError):  # A scale-in has already revoked access to this Pod.
                    others[member] = next(iter(env.discovery(api, [member]).pods()), None)
        return others


def _has_volume(pod: Object) -> bool:
    """Return whether a Pod's data directory outlives it."""
    volumes: list[Object] = pod["spec"].get("volumes", [])
    return any(volume["name"] == DATA_VOLUME and "persistentVolumeClaim" in volume for volume in volumes)
