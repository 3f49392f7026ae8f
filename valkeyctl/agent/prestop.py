"""The preStop hook: switches a primary over before shutdown, and protects the last copy of the data."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from valkeyctl.agent import http
from valkeyctl.agent.client import ErrorReply, Link, MalformedReply
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.monitor import Phase, ServerState, Watch, is_numbered
from valkeyctl.dataplane.candidates import Candidate, best_first
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member, pod_name
from valkeyctl.dataplane.steps import see_through
from valkeyctl.kube.errors import ApiForbidden
from valkeyctl.kube.labels import SERVES_ON_ANNOTATION, workload_name

if TYPE_CHECKING:
    from valkeyctl.kube.client import Api, Object

# ----------------------------------------------------------------------------------------------------------------------
# The no-failover setting, which is enabled on all members while an instance is being paused.
#
# `cluster-replica-no-failover` only prevents automatic elections. The server still obeys `CLUSTER FAILOVER`, so callers
# must check the setting before they send that command.

SETTING = "cluster-replica-no-failover"


def must_not_take_over(link: Link) -> bool:
    """Return whether the server has the setting enabled; False for an unexpected reply. Raises as `Link.ask`."""
    reply = link.ask(("CONFIG", "GET", SETTING))[0]
    return isinstance(reply, list) and reply[1:] == [b"yes"]


# ----------------------------------------------------------------------------------------------------------------------
# Switchover before shutdown, for servers before 9.0, which do not do it themselves on SIGTERM.
#
# The server container's preStop hook sends a request over an `IpcChannel`, and returns on any answer.

WITHIN_S = 10.0
"""Seconds allowed for the switchover. The server then stops anyway, and failover follows after the node timeout."""
TRY_S = 5.5
"""Seconds allowed per replica. The server abandons a manual failover after five seconds."""
SWITCHOVER_POLL_S = 0.05
_FAILOVER_COMMAND = ("CLUSTER", "FAILOVER")
_REPLICA = re.compile(r"slave\d+")


@dataclass(frozen=True)
class Copy:
    """A replica as listed by its primary. `offset` is its replication offset in bytes."""

    address: str
    port: int
    offset: int


def copies(state: ServerState) -> list[Copy]:
    """Return the online replicas of the local server, best candidate first."""
    return best_first(_online(state), lambda replica: Candidate(None, replica.offset))


def _online(state: ServerState) -> Iterator[Copy]:
    """Parse `INFO` lines such as `slave0:ip=10.1.2.3,port=6379,state=online,offset=14,lag=0`."""
    for name, value in state.facts.items():
        if _REPLICA.fullmatch(name):
            pairs = (part.partition("=") for part in value.split(","))
            fields = {key: field_value for key, _, field_value in pairs}
            if fields.get("state") == "online" and fields.get("ip"):
                yield Copy(fields["ip"], int(fields.get("port", "0")), int(fields.get("offset", "0")))


class Switchover:
    """The handler of preStop requests on a cluster member."""

    def __init__(
        self,
        door: IpcChannel,
        watch: Watch,
        connect: Callable[[str, int], Link],
        log: Log,
        wait: Callable[[Callable[[], None]], None],
    ) -> None:
        """Create the handler.

        Args:
            door: The channel on which the hook sends its request.
            connect: Returns an authenticated connection to an address and port, or raises OSError.
            wait: `LastCopy.wait`, which is called before the switchover.
        """
        self._channel = door
        self._watch = watch
        self._connect = connect
        self._log = log
        self._wait = wait

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Handle requests until `stopping` is set."""
        while not stopping.is_set():
            beat()
            token = self._channel.asked()
            if token:
                self._wait(self._channel.still(beat))
                outcome = self._switch_over()
                self._log.info("handover", outcome)
                self._channel.answer(token, outcome)
            self._channel.wait(1.0)

    def _switch_over(self) -> str:
        """Switch over to the best replica that accepts, and return a human-readable outcome."""
        deadline = time.monotonic() + WITHIN_S
        tried: set[tuple[str, int]] = set()
        while (state := self._watch.look_again(1.0)).serving:
            if state.is_replica:
                return "the server is a replica" if not tried else "handed over: the server is a replica now"
            best = next((copy for copy in copies(state) if (copy.address, copy.port) not in tried), None)
            if time.monotonic() > deadline or best is None:
                return "no replica took over" if tried else "there is no replica in sync to hand over to"
            tried.add((best.address, best.port))
            self._ask(best, min(deadline, time.monotonic() + TRY_S))
        return f"the server is {state.phase}"

    def _ask(self, replica: Copy, deadline: float) -> None:
        """Send `CLUSTER FAILOVER` to one replica, and wait until the switchover completes or `deadline` passes."""
        try:
            with self._connect(replica.address, replica.port) as link:
                if must_not_take_over(link):
                    self._log.info("handover", f"{replica.address} is told to take over from nobody, as for a pause")
                    return
                reply = link.ask(_FAILOVER_COMMAND)[0]
                if isinstance(reply, ErrorReply):
                    self._log.warning("handover", f"{replica.address} refuses: {reply.text}")
                    return
                see_through(self._is_over, lambda: link.ask(_FAILOVER_COMMAND))
        except (OSError, MalformedReply) as error:
            self._log.warning("handover", f"{replica.address} can't be asked: {error}")
            return
        while time.monotonic() < deadline and not self._is_over():
            time.sleep(SWITCHOVER_POLL_S)

    def _is_over(self) -> bool:
        state = self._watch.look_again(1.0)
        return state.is_replica or not state.serving


# ----------------------------------------------------------------------------------------------------------------------
# Protection of the last copy: deleting a primary's Pod without an in-sync replica could lose its data.
#
# The server keeps serving until its preStop hook returns. The hook uses that time to wait for a replica that is
# starting, as in a rolling update. It does not wait if no replica will come: when the instance is being deleted or
# paused, or has a single member per shard.

MOST_S = 40.0
RESERVE_S = 20.0
"""Seconds of the Pod's grace period that are reserved for the switchover and the server's shutdown."""
LAST_COPY_POLL_S = 0.25
ASK_S = 1.0
"""Seconds between queries to the API server, and the timeout of each request."""
SILENT_S = 5.0
"""Seconds to wait initially for an unresponsive server, which may be a primary. A hung server must be let go."""
SOURCE = "handover"


@dataclass(frozen=True)
class Outlook:
    """The expected state of a shard in which one Pod is terminating.

    Attributes:
        wait_s: Seconds for which that Pod may wait.
        coming: Whether another member exists or will be created.
        staying: The addresses and host names of the members that exist and are not terminating, or None if unknown.
    """

    wait_s: float
    coming: bool
    staying: frozenset[str] | None

    def saves(self, state: ServerState) -> bool:
        """Return whether the primary described by `state` has an in-sync replica that will outlive it."""
        # A replica is listed as online once the RDB is sent, but reports an offset only after loading it.
        loaded = (copy for copy in copies(state) if copy.offset or state.facts.get("master_repl_offset") == "0")
        return any(self.staying is None or copy.address in self.staying for copy in loaded)


NOBODY = Outlook(0.0, coming=False, staying=frozenset())
UNKNOWN = Outlook(5.0, coming=True, staying=None)
"""The assumption until the API server has responded."""


def _has_keys(state: ServerState) -> bool:
    return any(is_numbered(name, "db") for name in state.facts)


class LastCopy:
    """A guard that delays the local server's shutdown while it holds the only copy of the data. Thread-safe."""

    def __init__(
        self, environment: Environment, look: Callable[[float], ServerState], api: Callable[[], Api], log: Log
    ) -> None:
        """Create the guard. `look` is `Watch.look_again`; `api` returns the API client or raises KubeError."""
        self._environment = environment
        self._poll = look
        self._api = api
        self._log = log

    def wait(self, beat: Callable[[], None] = lambda: None) -> None:
        """Block until a surviving replica is in sync, none can be in time, or the server is not a primary with keys.

        Calls `beat` while it waits. Never raises.
        """
        since, outlook, queried_at, annotated = time.monotonic(), UNKNOWN, float("-inf"), False
        state = self._poll(ASK_S)
        while state.phase is Phase.SILENT and time.monotonic() - since < SILENT_S:
            beat()
            state = self._poll(ASK_S)
        while state.serving and not state.is_replica and _has_keys(state):
            beat()
            now = time.monotonic()
            if now - queried_at >= ASK_S:
                outlook, queried_at = self._ask(outlook), now
            if not outlook.coming or outlook.saves(state):
                break
            if now - since >= outlook.wait_s:
                self._log.warning(SOURCE, "there is no more time to wait for a replica")
                break
            self._log.info(SOURCE, "no replica that stays is in sync: the server goes on until one is")
            annotated = annotated or (outlook is not UNKNOWN and self._annotate_pod("until a replica has its data"))
            time.sleep(LAST_COPY_POLL_S)
            # A primary may be briefly unresponsive, as when it forks for a full sync. Keep its last state.
            latest = self._poll(ASK_S)
            state = state if latest.phase is Phase.SILENT else latest
        if annotated:
            self._annotate_pod(None)

    def answer(self, asked: http.Request) -> http.Response:
        """Run `wait` for the HTTP preStop hook, which the kubelet calls for servers that switch over on SIGTERM."""
        if asked.method != "GET":
            return http.Response(405, b"ask by GET\n", {"Allow": "GET"})
        self.wait()
        return http.Response(200, b"the server may end\n")

    def _annotate_pod(self, text: str | None) -> bool:
        """Annotate the Pod as still serving, or remove the annotation if `text` is None. Return whether that worked.

        Without the annotation, no replica would be attached to a terminating Pod.
        """
        from valkeyctl.kube.client import path_of  # noqa: PLC0415 - slow import

        env = self._environment
        try:
            path = path_of("v1", "pods", env.namespace, env.pod)
            self._api().hasty(ASK_S).merge(path, {"metadata": {"annotations": {SERVES_ON_ANNOTATION: text}}})
        except ValkeyctlError as error:
            self._log.warning(SOURCE, f"this Pod can't be marked: {error}")
            return False
        return True

    def _ask(self, known: Outlook) -> Outlook:
        """Query the API server for the shard's outlook. Return `known` if the API server is unavailable."""
        from valkeyctl.kube.client import path_of, terminating  # noqa: PLC0415 - slow import, rarely needed

        env = self._environment
        shard, namespace = env.member.shard, env.namespace

        def pod(member: Member) -> Object | None:
            return api.find(path_of("v1", "pods", namespace, pod_name(env.instance, member)))

        try:
            api = self._api().hasty(ASK_S)
            own_pod = pod(env.member)
            if own_pod is None or not terminating(own_pod):
                # Only the container is being restarted, usually because the server hangs. Do not delay that.
                return NOBODY
            workload = api.find(path_of("apps/v1", "statefulsets", namespace, workload_name(env.instance, shard)))
            if workload is None or terminating(workload):
                return NOBODY
            declared = (Member(shard, ordinal) for ordinal in range(int(workload["spec"].get("replicas", 0))))
            others: dict[Member, Object | None] = {}
            for member in declared:
                with suppress(ApiForbidden):  # A scale-in has already revoked access to this Pod.
                    if member != env.member:
                        others[member] = pod(member)
        except ApiForbidden:
            # The RBAC rules are deleted with the instance or the shard.
            return NOBODY
        except ValkeyctlError as error:
            self._log.warning(SOURCE, f"it isn't known whether a replica is on its way: {error}")
            return known
        grace_s = float(own_pod["metadata"].get("deletionGracePeriodSeconds", 0))
        staying = {member: peer for member, peer in others.items() if peer is not None and not terminating(peer)}
        names = {env.host_of(member) for member in staying} | {peer["status"].get("podIP") for peer in staying.values()}
        return Outlook(min(MOST_S, grace_s - RESERVE_S), bool(others), frozenset(names))
