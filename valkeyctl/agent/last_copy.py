"""A Pod is to go whose server is a primary without a replica in sync: its data would go with it.

The server goes on serving until its container's preStop hook has ended. That time is used to wait for a replica that is
on its way, as while Pods are replaced. Nobody waits where none will come: at the end of an instance, in a pause, or
where one member is all there is.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from valkeyctl.agent import http
from valkeyctl.agent.environment import Environment
from valkeyctl.agent.handover import copies
from valkeyctl.agent.logs import Log
from valkeyctl.agent.state import Phase, ServerState, is_numbered
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member, pod_name
from valkeyctl.kube.errors import ApiForbidden
from valkeyctl.kube.labels import SERVES_ON_ANNOTATION, workload_name

if TYPE_CHECKING:
    from valkeyctl.kube.access import Api, Object

MOST_S = 40.0
RESERVE_S = 20.0
"""What is left of a Pod's grace period for the handover itself, and for the server to end."""
LOOK_S = 0.25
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
            time.sleep(LOOK_S)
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
        from valkeyctl.kube.access import path_of  # noqa: PLC0415 - as below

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
        from valkeyctl.kube.access import path_of, terminating  # noqa: PLC0415 - heavy, and seldom needed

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
