"""The part of the agent that leads clients to the right members: the endpoints, while its server is the primary.

It writes them as soon as it is confirmed that its server is the primary, whenever the replicas in sync change, and
looks now and then whether they are still so. Where they name another member, it has its role confirmed after it has
read that: who was frozen, or cut off, doesn't know yet that it was replaced (ADR 131). The role labels of the Pods
follow them. When its server has lost the role, it sends that one's clients away. An API server that doesn't answer
keeps it from all that, and nothing else.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

from valkeyctl.agent.client import Link
from valkeyctl.agent.dataset.dismissal import Dismissal
from valkeyctl.agent.dataset.handover import in_sync
from valkeyctl.agent.dataset.holding import Holding
from valkeyctl.agent.dataset.known import Known
from valkeyctl.agent.dataset.labels import Labels
from valkeyctl.agent.dataset.state import DatasetState, of_dataset
from valkeyctl.agent.dataset.tale import DatasetTale
from valkeyctl.agent.peers import Peers
from valkeyctl.agent.runtime import Runtime
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, Member, pod_name
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.access import Api, path_of
from valkeyctl.kube.directory import endpoint_of
from valkeyctl.kube.endpoints import Slices, members_in, read_endpoints, slice_path, wanted, write_over
from valkeyctl.kube.errors import ApiConflict, ApiForbidden, ApiNotFound
from valkeyctl.kube.labels import primary_service_name

SOURCE = "clients"
CHECK_S = 15.0
"""Between two looks whether what was written is still there."""
FAILED_S = UNCONFIRMED_S = 1.0
ASK_S = 0.5
SILENT_S = 10.0
"""Readers aren't led to a replica that is silent for so long, which says once a second how far it is: where its machine
is lost, the primary goes on listing it for a minute."""


class Clients:
    """See the module. `run` is its thread, `look` one step of it."""

    def __init__(
        self,
        runtime: Runtime,
        known: Known,
        peers: Peers[DatasetTale],
        api: Callable[[], Api],
        primary: Callable[[], Member | None],
        *,
        confirms: Callable[[float], bool],
        own_server: Callable[[], Link],
        by_up: bool,
    ) -> None:
        """`primary` is who was decided to be the primary, as far as is known; `confirms` tells whether the own server
        is that by what was decided after a time of the monotonic clock. With `by_up` nobody keeps it: then a server is
        confirmed by whoever wrote it into the endpoints. `own_server` gives a signed-in connection, or raises OSError
        or Nonsense.
        """
        self._runtime = runtime
        self._known = known
        self._peers = peers
        self._api = api
        self._primary = primary
        self._confirms = confirms
        self._by_up = by_up
        self._written: tuple[Member, ...] | None = None
        """The replicas in sync, when clients were last led here; None where they aren't, or nobody confirms it."""
        self._seen: tuple[str, float] | None = None
        """The version of the endpoints, and since when they are known to be of it."""
        self._next = float("-inf")
        self._told = ""
        self._holding = Holding(runtime.environment, known, api)
        self._labels = Labels(runtime.environment, known, api, runtime.log)
        place = runtime.environment
        self._dismissal = Dismissal(
            own_server, self._is_led_here, lambda: (place.address, *peers.addresses().values()), runtime.log
        )
        self.troubles: tuple[str, ...] = ()
        """What only whoever leads can put right: a primary that nobody has confirmed, endpoints that were deleted."""

    def run(self) -> None:
        """Work until the agent is asked to end."""
        number = -1
        while not self._runtime.stopping.is_set():
            state = self._runtime.server.wait(after=number, timeout_s=0.5)
            number = state.number
            self._runtime.beat(SOURCE)
            live = of_dataset(state)
            if live is None:
                continue
            try:
                self.look(live, time.monotonic())
            except ApiConflict:
                self._next = float("-inf")
            except ValkeyctlError as error:
                self._next = time.monotonic() + FAILED_S
                self._say(f"clients can't be led: {error}")
            else:
                self._told = ""

    def look(self, live: DatasetState, now: float) -> None:
        """Do what is due after one look at the own server. Errors: those of the API."""
        self._dismissal.look(now, is_primary=live.is_primary)
        if not live.is_primary:
            self._written, self._seen, self._next, self.troubles = None, None, float("-inf"), ()
            self._labels.look(Role.REPLICA, now)
            return
        if not self._by_up and self._primary() != self._runtime.environment.member:
            if self._written is not None:
                self._written, self._next = None, float("-inf")
            if self._seen is None and now >= self._next:
                self._read()  # so that the very word that names it is newer, and nobody has to be asked again
            return
        replicas = tuple(sorted(in_sync(live, self._known.member_at, silent_s=SILENT_S)))
        if now >= self._next or (self._written not in (None, replicas) and not self._told):
            self._lead(replicas, now)
        if self._written is not None:
            self._holding.look(live, now)

    def _lead(self, replicas: tuple[Member, ...], now: float) -> None:
        """Have the endpoints be right, if the own server is the primary still."""
        place = self._runtime.environment
        me = Endpoint(place.member, place.pod, place.host, place.address, place.client_port)
        what = wanted(me, self._places(replicas))
        found, since = self._read()
        if not found.lead_to(place.pod) and (self._by_up or not self._confirms(since)):
            self._written, self._next = None, now + (UNCONFIRMED_S if self._by_up else 0.0)
            return
        for line in write_over(self._api(), found, what):
            self._runtime.log.info(SOURCE, f"clients go to {line}")
        if replicas != self._written:
            self._labels.lead()
        self._labels.look(Role.PRIMARY, now)
        self._written, self._next = replicas, now + CHECK_S

    def _read(self) -> tuple[Slices, float]:
        """The endpoints, and since when they are known to be as they are. Errors: those of the API."""
        place = self._runtime.environment
        try:
            found = read_endpoints(self._api(), place.namespace, place.instance)
        except ApiNotFound:
            self.troubles = ("the endpoints of its Services are missing",)
            raise
        astray = self._by_up and not found.lead_to(place.pod)
        self.troubles = ("it is a primary, and clients aren't led to it",) if astray else ()
        if self._seen is None or self._seen[0] != found.version:
            self._seen = (found.version, time.monotonic())
        return found, self._seen[1]

    def handed_over(self) -> None:
        """The own server has given its role away by itself: where nobody else confirms that, bring clients there."""
        live = of_dataset(self._runtime.server.state)
        if not self._by_up or live is None or live.upstream is None:
            return
        successor, place = self._known.member_at(live.upstream.host), self._runtime.environment
        try:
            found = read_endpoints(self._api(), place.namespace, place.instance)
            told = self._peers.ask(self._known.others, ASK_S)
            if successor is None or successor not in told or not told[successor].is_primary:
                return
            others = [m for m, tale in told.items() if tale.linked and tale.upstream == successor]
            write_over(self._api(), found, wanted(next(iter(self._places([successor])), None), self._places(others)))
        except ValkeyctlError as error:
            self._say(f"clients can't be led to {successor}: {error}")

    def _is_led_here(self) -> bool:
        """Whether writers are led to this Pod. Errors: those of the API."""
        place = self._runtime.environment
        known = self._api().find(slice_path(place.namespace, primary_service_name(place.instance)))
        return known is not None and members_in(known) == (place.pod,)

    def _places(self, members: Sequence[Member]) -> list[Endpoint]:
        """Where members are now, by the API server; not those that an `up` is taking out, with the right to ask."""
        place, found = self._runtime.environment, list[Endpoint]()
        for member in members:
            try:
                pod = self._api().find(path_of("v1", "pods", place.namespace, pod_name(place.instance, member)))
            except ApiForbidden:
                continue
            endpoint = None if pod is None else endpoint_of(pod, place.namespace, place.instance, place.client_port)
            if endpoint is not None:
                found.append(endpoint)
        self._runtime.peers.learn({endpoint.member: endpoint.address for endpoint in found})
        return found

    def _say(self, text: str) -> None:
        if text != self._told:
            self._told = text
            self._runtime.log.warning(SOURCE, text)
