"""Protection of the last copy: deleting a primary's Pod before a replica is a good copy could lose data.

The server keeps running until its preStop hook returns. The hook uses that time to wait for a replica that is starting,
and pauses writes for one that is behind. It does not wait if no replica will come: when the instance is being deleted
or paused, or has a single member per shard.

Pods that are deleted "at once" are deleted one after the other. A primary that comes first sees a surviving replica,
and switches over to it. A terminating replica therefore waits for that switchover, and then acts as the primary.
"""

import math
import time
from collections.abc import Iterator

from valkeyctl.agent.data_loss import report_lost_writes
from valkeyctl.agent.env import PRESTOP_SWITCHOVER_S, PRESTOP_WAIT_S
from valkeyctl.agent.failover.switchover import SOURCE
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.local_member import LocalMember, PodEvents
from valkeyctl.agent.peers.shard import avoided_hosts, other_members, surviving_hosts
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.shutdown.redirects import close_minimal_clients, count_redirects
from valkeyctl.agent.shutdown.rules import (
    EXIT_S,
    RESERVE_S,
    SAVE_S,
    Progress,
    ShardPods,
    Step,
    decide,
    known_loss,
    unfit_targets,
)
from valkeyctl.agent.shutdown.write_hold import WriteHold
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Address, pluralize
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.client import SHORT_WRITE_TIMEOUT_S
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import path_of, terminating
from valkeyctl.kube.labels import CLUSTER, STILL_SERVING_ANNOTATION
from valkeyctl.kube.records.storage import has_claim

QUERY_S = 1.0
"""Seconds between queries to the API server, and the timeout of each."""
LAST_COPY_POLL_S = 0.25
UNRESPONSIVE_S = 5.0
"""Seconds to wait initially for an unresponsive server. After that, its last response stands for its state."""
QUIET_S = 1.0
"""Seconds without a redirection after which the clients are assumed to know the new primary."""
MIN_REDIRECT_S = 3.0
MAX_REDIRECT_S = 30.0
"""The range of the time limit for that, by the Pod's grace period. go-redis can take 25 s to reload its slot map."""


NO_REPLICA_EXPECTED = ShardPods(wait_s=0.0, catch_up_s=0.0, replica_expected=False, surviving=frozenset())
UNKNOWN = ShardPods(wait_s=5.0, catch_up_s=PRESTOP_WAIT_S, replica_expected=True, surviving=None)
"""The assumption until the API server has responded."""


class LastCopyGuard:
    """A guard that delays the local server's shutdown while it holds the only copy, or still redirects clients."""

    def __init__(self, local: LocalMember, channel: IpcChannel, worker: Worker) -> None:
        """Create the guard for the preStop request that `worker` has received on `channel`."""
        self._local = local
        self._environment = local.environment
        self._log = local.log
        self._channel = channel
        self._worker = worker
        self._since = time.monotonic()
        self._hold = WriteHold(local)
        self._shard_pods = UNKNOWN
        self._queried_at = float("-inf")
        self._is_annotated = False
        self._has_given_up = False
        self._was_primary = False

    def before_switchover(self) -> None:
        """Block until a replica is a good copy, none can be in time, or the server is not a primary with keys.

        Writes that had to be paused stay paused until `after_switchover` returns. Never raises.
        """
        state = self._await_switchover(self._await_response())
        self._was_primary = state.is_primary
        self._await_copy(state, switchover_follows=True)

    def unfit_targets(self) -> frozenset[Address]:
        """Return the replicas that the switchover must not promote. Never raises."""
        state = self._local.monitor.last_response
        has_choice = state.is_primary and len(state.online_replicas) > 1
        return unfit_targets(state, self._shard()) if has_choice else frozenset()

    def after_switchover(self) -> None:
        """If the server is still the primary, pause writes and block until a replica has all of them. Never raises.

        The failover that follows the shutdown then loses nothing.
        """
        if not self._has_given_up:
            self._await_copy(self._await_response(), switchover_follows=False)
        self._hold.stop()

    @property
    def _elapsed_s(self) -> float:
        return time.monotonic() - self._since

    def _await_copy(self, first: ServerState, *, switchover_follows: bool) -> None:
        checkpoint: ServerState | None = None
        # The time limits are in `ShardPods`, and may change with each query.
        for state in self._states(first, Poll("a good copy", math.inf, LAST_COPY_POLL_S)):
            # A primary that is demoted without a successor, as by losing its Lease, still has the last copy.
            is_relieved = state.is_replica and (first.is_replica or state.link_up)
            if not state.serving or is_relieved or not state.has_keys:
                break
            shard = self._shard()
            if not shard.replica_expected:
                break
            progress = Progress(checkpoint or state, self._hold.is_active, switchover_follows)
            step = decide(state, shard, progress)
            if step is Step.PROCEED:
                break
            if self._elapsed_s >= shard.limit_s(step):
                if not (switchover_follows and self._can_report_after_switchover(shard)):
                    self._give_up(known_loss(state, shard, step))
                break
            checkpoint = None if step is Step.AWAIT_REPLICA else progress.checkpoint
            self._delay_shutdown(step)
        if self._is_annotated:
            self._annotate_pod(None)
            self._is_annotated = False

    def _delay_shutdown(self, step: Step) -> None:
        if step is Step.AWAIT_ACKNOWLEDGMENT:
            return
        if step is Step.PAUSE_WRITES:
            self._hold.start()
            self._log.info(SOURCE, "delaying shutdown, with writes paused: no replica has all of them yet")
        else:
            self._hold.stop()
            self._log.info(SOURCE, "delaying shutdown: no replica that outlives this Pod is in sync yet")
        if not self._is_annotated and self._shard_pods is not UNKNOWN:
            self._is_annotated = self._annotate_pod("until a replica is in sync")

    def _can_report_after_switchover(self, shard: ShardPods) -> bool:
        """Return whether a report can wait for the switchover, which may still save every write."""
        has_time = self._elapsed_s + PRESTOP_SWITCHOVER_S + EXIT_S <= shard.grace_s
        return has_time and self._local.monitor.state.is_primary

    def _give_up(self, loss: str) -> None:
        """Report the stop without a good copy through the API server, because the log ends with the Pod."""
        self._has_given_up = True
        line = f"stopping without an in-sync replica: none synced within {self._elapsed_s:.0f} s"
        PodEvents(self._local, SOURCE).warn("StoppedWithoutReplica", line)
        if loss:
            report_lost_writes(self._local, loss)

    def await_clients(self) -> bool:
        """Block while the local server is a replica that still replies `MOVED`. Never raises.

        The clients then have an outdated slot map, and a request to a deleted Pod's address ends only by a timeout.
        Clients that might never reload that map are disconnected, once. Returns whether the server has become a primary
        meanwhile.
        """
        first = self._local.monitor.refresh(QUERY_S)
        has_given_up_slots = self._environment.architecture == CLUSTER and self._was_primary and first.is_replica
        if has_given_up_slots and not count_redirects(self._local):
            time.sleep(QUIET_S)  # A switchover can take less time than a client leaves between two requests.
        if not (first.is_replica and count_redirects(self._local)):
            return False
        remaining_s = self._shard().wait_s - self._elapsed_s
        timeout_s = max(MIN_REDIRECT_S, min(remaining_s, MAX_REDIRECT_S))
        previous = 0
        has_closed_clients = False
        for state in self._states(first, Poll("the clients to follow the redirection", timeout_s, QUIET_S)):
            if not state.is_replica:
                return state.serving
            if (redirects := count_redirects(self._local)) <= previous:
                break
            if previous and not has_closed_clients:
                closed = pluralize(close_minimal_clients(self._local, self._elapsed_s), "connection")
                self._log.info(SOURCE, f"delaying shutdown: clients still get MOVED; closed {closed} without lib-name")
                has_closed_clients = True
                redirects = count_redirects(self._local)
            previous = redirects
        return False

    def _await_response(self) -> ServerState:
        """Return the server's state once it responds, or its last known one after `UNRESPONSIVE_S`."""
        first = self._local.monitor.refresh(QUERY_S)
        for state in self._states(first, Poll("a response from the server", UNRESPONSIVE_S, 0.0)):
            if state.phase is not ServerPhase.UNRESPONSIVE:
                return state
        return self._local.monitor.last_response

    def _await_switchover(self, first: ServerState) -> ServerState:
        """Block while a terminating primary may still promote the local replica. Return the server's latest state."""
        state = first
        for state in self._states(first, Poll("a switchover to this replica", PRESTOP_SWITCHOVER_S, LAST_COPY_POLL_S)):
            if not state.is_replica or not state.has_keys:
                break
            if not self._shard().switchover_possible:
                break
            self._log.info(SOURCE, "delaying shutdown: a terminating member may be switching over to this replica")
        return state

    def _states(self, state: ServerState, poll: Poll) -> Iterator[ServerState]:
        """Yield `state`, and then one per attempt. Repeat it while the server is unresponsive, as during a fork."""
        for attempt, _ in enumerate(poll):
            latest = self._local.monitor.refresh(QUERY_S) if attempt else state
            state = state if latest.phase is ServerPhase.UNRESPONSIVE else latest
            self._worker.beat()
            self._channel.wake_script()  # The hook's script waits only while it is woken.
            yield state

    def _annotate_pod(self, text: str | None) -> bool:
        """Annotate the Pod as still serving, or remove the annotation if `text` is None. Return whether that worked.

        Without the annotation, no replica would be attached to a terminating Pod of a StatefulSet.
        """
        env = self._environment
        if not env.may_patch_pods:
            return False
        try:
            path = path_of("v1", "pods", env.namespace, env.pod)
            self._local.api().with_timeout(SHORT_WRITE_TIMEOUT_S).merge(
                path, {"metadata": {"annotations": {STILL_SERVING_ANNOTATION: text}}}
            )
        except ValkeyctlError as error:
            self._log.warning(
                SOURCE, f"cannot update the annotation {STILL_SERVING_ANNOTATION} of this Pod: {error.problem}"
            )
            return False
        return True

    def _shard(self) -> ShardPods:
        """Return the state of the shard's Pods, which is read at most every `QUERY_S` seconds."""
        now = time.monotonic()
        if now - self._queried_at >= QUERY_S:
            self._shard_pods = self._query_shard(self._shard_pods)
            self._queried_at = now
        return self._shard_pods

    def _query_shard(self, known: ShardPods) -> ShardPods:
        """Query the API server for the state of the shard's Pods. Return `known` if the API server is unavailable."""
        if self._local.pod_deleted.is_set():
            return NO_REPLICA_EXPECTED
        env = self._environment
        try:
            api = self._local.api().with_timeout(QUERY_S)
            own_pod = api.find(path_of("v1", "pods", env.namespace, env.pod))
            if own_pod is None or not terminating(own_pod):
                # Only the container is being restarted, usually because the server hangs. Do not delay that.
                return NO_REPLICA_EXPECTED
            others = other_members(env, api)
            surviving = surviving_hosts(env, api, others)
        except ApiForbiddenError:
            # The RBAC rules are deleted with the instance or the shard.
            return NO_REPLICA_EXPECTED
        except ValkeyctlError as error:
            self._log.warning(SOURCE, f"cannot check whether a replica is starting: {error.problem}")
            return known
        grace_s = float(own_pod["metadata"].get("deletionGracePeriodSeconds", 0))
        avoided = avoided_hosts(env, api, others) if len(others) > 1 else frozenset[str]()
        if has_claim(own_pod):
            # The rest of the grace period is needed for saving the data.
            wait_s = min(PRESTOP_WAIT_S, grace_s - RESERVE_S)
            catch_up_s = max(wait_s, grace_s - EXIT_S - SAVE_S)
            return ShardPods(
                wait_s, catch_up_s, replica_expected=bool(others), surviving=surviving, grace_s=grace_s, avoided=avoided
            )
        leaving = [peer for peer in others.values() if peer is not None and terminating(peer)]
        # A primary with the annotation has found no surviving replica, so it does not switch over to this one.
        waits = any(STILL_SERVING_ANNOTATION in (peer["metadata"].get("annotations") or {}) for peer in leaving)
        return ShardPods(
            wait_s=grace_s - RESERVE_S,
            catch_up_s=grace_s - EXIT_S,
            replica_expected=bool(others),
            surviving=surviving,
            lacks_volume=True,
            switchover_possible=bool(leaving) and not waits,
            grace_s=grace_s,
            avoided=avoided,
        )
