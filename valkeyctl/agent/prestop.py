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
from valkeyctl.dataplane.cluster.election import see_through
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member, pod_name
from valkeyctl.kube.errors import ApiForbidden
from valkeyctl.kube.labels import SERVES_ON_ANNOTATION, workload_name

if TYPE_CHECKING:
    from valkeyctl.kube.client import Api, Object

# ----------------------------------------------------------------------------------------------------------------------
# Whether a server was told not to take over from its primary: so are all members of an instance that is being paused.
#
# `cluster-replica-no-failover` keeps a server from asking for an election by itself. It doesn't keep it from obeying
# CLUSTER FAILOVER, so whoever is about to send that asks here first.

SETTING = "cluster-replica-no-failover"


def must_not_take_over(link: Link) -> bool:
    """Whether the server at the other end is told so; an answer that isn't understood is no. Raises as `Link.ask`."""
    reply = link.ask(("CONFIG", "GET", SETTING))[0]
    return isinstance(reply, list) and reply[1:] == [b"yes"]


# ----------------------------------------------------------------------------------------------------------------------
# Handing the shard over before the server stops: for servers before 9.0, which don't do it themselves on SIGTERM.
#
# The server container's preStop hook asks through a `Door`, and goes on when it is answered, whatever became of it.

WITHIN_S = 10.0
"""Then the server stops as it is: its replicas elect one of themselves after the node timeout."""
TRY_S = 5.5
"""How long one replica has; the server gives up a failover that it was asked for after five seconds."""
SWITCHOVER_POLL_S = 0.05
_TAKE_OVER = ("CLUSTER", "FAILOVER")
_REPLICA = re.compile(r"slave\d+")


@dataclass(frozen=True)
class Copy:
    """A replica, as its primary sees it. `offset` in bytes of the replication stream."""

    address: str
    port: int
    offset: int


def copies(state: ServerState) -> list[Copy]:
    """The replicas that are in sync with the own server, the one that has most first."""
    return sorted(_online(state), key=lambda copy: copy.offset, reverse=True)


def _online(state: ServerState) -> Iterator[Copy]:
    """Read lines like `slave0:ip=10.1.2.3,port=6379,state=online,offset=14,lag=0`."""
    for name, value in state.facts.items():
        if _REPLICA.fullmatch(name):
            pairs = (part.partition("=") for part in value.split(","))
            told = {key: what for key, _, what in pairs}
            if told.get("state") == "online" and told.get("ip"):
                yield Copy(told["ip"], int(told.get("port", "0")), int(told.get("offset", "0")))


class Switchover:
    """The thread that answers the hook."""

    def __init__(
        self,
        door: IpcChannel,
        watch: Watch,
        connect: Callable[[str, int], Link],
        log: Log,
        wait: Callable[[Callable[[], None]], None],
    ) -> None:
        """`connect` gives a signed-in connection to a server by its address, or raises OSError. `wait` is that of
        `LastCopy`.
        """
        self._door = door
        self._watch = watch
        self._connect = connect
        self._log = log
        self._wait = wait

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Answer until `stopping` is set."""
        while not stopping.is_set():
            beat()
            token = self._door.asked()
            if token:
                self._wait(self._door.still(beat))
                became = self._hand_over()
                self._log.info("handover", became)
                self._door.answer(token, became)
            self._door.wait(1.0)

    def _hand_over(self) -> str:
        """Make a replica the primary; what became of it, for people."""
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
        """Ask one replica to take over, and wait until it has, or won't in time."""
        try:
            with self._connect(replica.address, replica.port) as link:
                if must_not_take_over(link):
                    self._log.info("handover", f"{replica.address} is told to take over from nobody, as for a pause")
                    return
                reply = link.ask(_TAKE_OVER)[0]
                if isinstance(reply, ErrorReply):
                    self._log.warning("handover", f"{replica.address} refuses: {reply.text}")
                    return
                see_through(self._is_over, lambda: link.ask(_TAKE_OVER))
        except (OSError, MalformedReply) as error:
            self._log.warning("handover", f"{replica.address} can't be asked: {error}")
            return
        while time.monotonic() < deadline and not self._is_over():
            time.sleep(SWITCHOVER_POLL_S)

    def _is_over(self) -> bool:
        state = self._watch.look_again(1.0)
        return state.is_replica or not state.serving


# ----------------------------------------------------------------------------------------------------------------------
# A Pod is to go whose server is a primary without a replica in sync: its data would go with it.
#
# The server goes on serving until its container's preStop hook has ended. That time is used to wait for a replica that
# is on its way, as while Pods are replaced. Nobody waits where none will come: at the end of an instance, in a pause,
# or where one member is all there is.

MOST_S = 40.0
RESERVE_S = 20.0
"""What is left of a Pod's grace period for the handover itself, and for the server to end."""
LAST_COPY_POLL_S = 0.25
ASK_S = 1.0
"""Between two questions to the API server, and how long it has for an answer."""
SILENT_S = 5.0
"""How long it may be silent at first and still be taken for a primary; one that hangs for good is to end."""
SOURCE = "handover"


@dataclass(frozen=True)
class Outlook:
    """What Kubernetes is about to do with a shard, one Pod of which is to go.

    `wait_s`: how long that Pod may wait, in seconds. `coming`: whether another member is there, or will be. `staying`:
    the addresses and names of those that are there, and aren't to go too; None where that isn't known.
    """

    wait_s: float
    coming: bool
    staying: frozenset[str] | None

    def saves(self, state: ServerState) -> bool:
        """Whether a replica in sync with the server that told `state` outlives it."""
        # One that was just sent everything counts as online, and tells how far it is once it has read that.
        has_it = (copy for copy in copies(state) if copy.offset or state.facts.get("master_repl_offset") == "0")
        return any(self.staying is None or copy.address in self.staying for copy in has_it)


NOBODY = Outlook(0.0, coming=False, staying=frozenset())
UNKNOWN = Outlook(5.0, coming=True, staying=None)
"""Until the API server has told something."""


def _has_keys(state: ServerState) -> bool:
    return any(is_numbered(name, "db") for name in state.facts)


class LastCopy:
    """Has the own server's end wait, where that saves its data. From any thread."""

    def __init__(
        self, environment: Environment, look: Callable[[float], ServerState], api: Callable[[], Api], log: Log
    ) -> None:
        """`look` as `Watch.look_again`; `api` gives the connection to the API server, or raises KubeError."""
        self._environment = environment
        self._look = look
        self._api = api
        self._log = log

    def wait(self, beat: Callable[[], None] = lambda: None) -> None:
        """Return when a replica that stays is in sync, when none will be in time, or when the server is no primary.

        `beat` is called a few times a second. Never raises.
        """
        since, outlook, asked_at, marked = time.monotonic(), UNKNOWN, float("-inf"), False
        state = self._look(ASK_S)
        while state.phase is Phase.SILENT and time.monotonic() - since < SILENT_S:
            beat()
            state = self._look(ASK_S)
        while state.serving and not state.is_replica and _has_keys(state):
            beat()
            now = time.monotonic()
            if now - asked_at >= ASK_S:
                outlook, asked_at = self._ask(outlook), now
            if not outlook.coming or outlook.saves(state):
                break
            if now - since >= outlook.wait_s:
                self._log.warning(SOURCE, "there is no more time to wait for a replica")
                break
            self._log.info(SOURCE, "no replica that stays is in sync: the server goes on until one is")
            marked = marked or (outlook is not UNKNOWN and self._mark("until a replica has its data"))
            time.sleep(LAST_COPY_POLL_S)
            # Silent for a moment, as when it forks to copy everything to its replica, it is no less the primary.
            seen = self._look(ASK_S)
            state = state if seen.phase is Phase.SILENT else seen
        if marked:
            self._mark(None)

    def answer(self, asked: http.Request) -> http.Response:
        """The same, for the kubelet: it asks by GET before it ends a server that hands over by itself."""
        if asked.method != "GET":
            return http.Response(405, b"ask by GET\n", {"Allow": "GET"})
        self.wait()
        return http.Response(200, b"the server may end\n")

    def _mark(self, text: str | None) -> bool:
        """Say at the own Pod that its server serves on, or (None) no more: else no replica would be led there."""
        from valkeyctl.kube.client import path_of  # noqa: PLC0415 - as below

        place = self._environment
        try:
            path = path_of("v1", "pods", place.namespace, place.pod)
            self._api().hasty(ASK_S).merge(path, {"metadata": {"annotations": {SERVES_ON_ANNOTATION: text}}})
        except ValkeyctlError as error:
            self._log.warning(SOURCE, f"this Pod can't be marked: {error}")
            return False
        return True

    def _ask(self, known: Outlook) -> Outlook:
        """What the API server tells; what was known before where it tells nothing."""
        from valkeyctl.kube.client import path_of, terminating  # noqa: PLC0415 - heavy, and seldom needed

        place = self._environment
        shard, namespace = place.member.shard, place.namespace

        def pod(member: Member) -> Object | None:
            return api.find(path_of("v1", "pods", namespace, pod_name(place.instance, member)))

        try:
            api = self._api().hasty(ASK_S)
            own = pod(place.member)
            if own is None or not terminating(own):
                # A container that is started anew in its Pod has its reasons: a server that hangs, above all.
                return NOBODY
            workload = api.find(path_of("apps/v1", "statefulsets", namespace, workload_name(place.instance, shard)))
            if workload is None or terminating(workload):
                return NOBODY
            declared = (Member(shard, ordinal) for ordinal in range(int(workload["spec"].get("replicas", 0))))
            others: dict[Member, Object | None] = {}
            for member in declared:
                with suppress(ApiForbidden):  # an `up` is taking it out, with the right to read it
                    if member != place.member:
                        others[member] = pod(member)
        except ApiForbidden:
            # Its rights go with the instance, or with its shard.
            return NOBODY
        except ValkeyctlError as error:
            self._log.warning(SOURCE, f"it isn't known whether a replica is on its way: {error}")
            return known
        grace_s = float(own["metadata"].get("deletionGracePeriodSeconds", 0))
        staying = {member: one for member, one in others.items() if one is not None and not terminating(one)}
        names = {place.host_of(member) for member in staying} | {one["status"].get("podIP") for one in staying.values()}
        return Outlook(min(MOST_S, grace_s - RESERVE_S), bool(others), frozenset(names))
