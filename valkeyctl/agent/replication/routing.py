"""Routing of clients to the primary: EndpointSlices, role labels and `CLIENT KILL`."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress

from valkeyctl.agent.client import Link, MalformedReply
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.peers import Peers
from valkeyctl.agent.replication.desired_state import DesiredStateCache
from valkeyctl.agent.replication.member_status import DatasetState, ReplicationMemberStatus, of_dataset
from valkeyctl.agent.replication.prestop import in_sync
from valkeyctl.agent.runtime import Runtime
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, Member, pod_name
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.client import Api, path_of
from valkeyctl.kube.discovery import endpoint_of
from valkeyctl.kube.endpointslices import Slices, members_in, read_endpoints, slice_path, wanted, write_over
from valkeyctl.kube.errors import ApiConflict, ApiForbidden, ApiNotFound
from valkeyctl.kube.labels import ROLE_LABEL, primary_service_name
from valkeyctl.kube.status import write_empty

# ----------------------------------------------------------------------------------------------------------------------
# Hangs up on clients of a server that isn't the primary any more.
#
# A connection outlives the role: who keeps it is told READONLY for ever, or reads what is older and takes it for the
# newest. So it is ended, but only when the Service leads to another member: before that a client would just come back.

DISCONNECT_RETRY_S = 2.0
"""The nodes hear of changed endpoints within a second or so: who has come back here meanwhile is sent away as well."""
LOOK_S = 0.3
ROUNDS = 2
KINDS = ("normal", "pubsub")
"""Whoever has subscribed is of the second kind, also where its writes come over the same connection, as with RESP 3."""


class ClientDisconnector:
    """Notices that the own server has lost the role, and sends its clients away. `look` is for one thread."""

    def __init__(
        self,
        own_server: Callable[[], Link],
        led_here: Callable[[], bool],
        members: Callable[[], Collection[str]],
        log: Log,
    ) -> None:
        """`own_server` gives a signed-in connection, or raises OSError or MalformedReply. `led_here`: whether writers
        are led to this Pod; may raise what the API does. `members`: the addresses of the instance's Pods.
        """
        self._own_server, self._led_here, self._members, self._log = own_server, led_here, members, log
        self._was_primary = False
        self._rounds = 0
        self._next = float("-inf")

    def look(self, now: float, *, is_primary: bool) -> None:
        """Do what is due after one look at the own server. Errors: those of the API."""
        if is_primary:
            self._was_primary, self._rounds = True, 0
        elif self._was_primary:
            self._was_primary, self._rounds, self._next = False, ROUNDS, now
        if not self._rounds or now < self._next:
            return
        self._next = now + LOOK_S
        if self._led_here():
            return
        try:
            self._hang_up()
        except (OSError, MalformedReply):
            return  # the server ended, and its connections with it, or it is asked again
        self._rounds, self._next = self._rounds - 1, now + DISCONNECT_RETRY_S

    def _hang_up(self) -> None:
        with self._own_server() as link:
            told = link.ask(*(("CLIENT", "LIST", "TYPE", kind) for kind in KINDS))
            lists = [one.decode(errors="replace") for one in told if isinstance(one, bytes)]
            found = [client for one in lists for client in clients_in(one, self._members())]
            if found:
                link.ask(*(("CLIENT", "KILL", "ID", one) for one in found))
        if found:
            self._log.info("clients", f"{len(found)} connections ended: the primary is another one now")


def clients_in(told: str, members: Collection[str]) -> Iterator[str]:
    """The ids of those in an answer to CLIENT LIST that aren't the instance's own.

    Its own are other members, system users, and whoever comes from within the Pod: by its loopback device, as `up`
    does, or by its socket, whose path stands in the place of an address.
    """
    for line in told.splitlines():
        about = {name: value for name, _, value in (word.partition("=") for word in line.split(" "))}
        own = _host(about["addr"]) in members or about.get("user", "").startswith("_")
        here = _host(about["laddr"])
        if not own and here not in ("127.0.0.1", "::1") and not here.startswith("/"):
            yield about["id"]


def _host(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")


# ----------------------------------------------------------------------------------------------------------------------
# Says in the status whether the dataset holds keys, for whoever finds every disk empty some day.
#
# Only who saw keys come or go says so. A server that starts without any may have lost them.

KEYS_REPORT_RETRY_S = 15.0
"""At least so long between two writes: a cache may be emptied and filled all the time."""


class KeyPresenceReporter:
    """Looks at the own server while it is the primary. From one thread."""

    def __init__(self, environment: Environment, known: DesiredStateCache, api: Callable[[], Api]) -> None:
        self._environment = environment
        self._known = known
        self._api = api
        self._seen: tuple[str, bool] | None = None
        """The run of the server, and whether it held keys, at the last look."""
        self._changed = False
        self._next = float("-inf")

    def look(self, live: DatasetState, now: float) -> None:
        """Write it where it has changed, if only for a moment: an `up` may have seen that. Errors: those of the API;
        then it is tried again after AGAIN_S.
        """
        run_id, holds = seen = live.facts.get("run_id", ""), live.holds_keys
        if seen != self._seen:
            self._changed = holds or (self._seen is not None and self._seen[0] == run_id)
            self._seen = seen
        if not self._changed or now < self._next:
            return
        self._next = now + KEYS_REPORT_RETRY_S
        declared = self._known.declared
        if declared is None or not declared.persistent:
            return
        place = self._environment
        write_empty(self._api(), place.namespace, place.instance, empty=not holds)
        self._changed = False


# ----------------------------------------------------------------------------------------------------------------------
# The role labels of a dataset's Pods: for people, and for selectors of theirs. Nothing of ours relies on them.
#
# The agent to whose server clients are led labels all Pods, the others first, so that no two bear the primary's at a
# time: a former primary that is lost with its node can't do it. Besides, each looks after its own Pod's label.

LABEL_CHECK_S = 15.0
"""Between two looks whether the own Pod's label is still there."""
CALM_S = 20.0
"""So long a server has its role before the first of them: by then whoever leads has written it."""


class RoleLabels:
    """See the module. From one thread. Errors of both methods: those of the API."""

    def __init__(self, environment: Environment, known: DesiredStateCache, api: Callable[[], Api], log: Log) -> None:
        self._environment = environment
        self._known = known
        self._api = api
        self._log = log
        self._role: Role | None = None
        self._next = float("-inf")

    def lead(self) -> None:
        """Label all Pods, where clients are led to the own server. Idempotent."""
        for member in self._known.others:
            # An `up` that takes members out takes the right to their Pods away before them.
            with suppress(ApiForbidden):
                self._label(pod_name(self._environment.instance, member), Role.REPLICA)
        self._label(self._environment.pod, Role.PRIMARY)

    def look(self, role: Role, now: float) -> None:
        """Put the own Pod's label right, now and then."""
        if role is not self._role:
            self._role, self._next = role, now + CALM_S
        if now < self._next:
            return
        self._next = now + LABEL_CHECK_S
        self._label(self._environment.pod, role)

    def _label(self, pod: str, role: Role) -> None:
        """Write it, unless the Pod bears it or is gone."""
        path = path_of("v1", "pods", self._environment.namespace, pod)
        found = self._api().find(path)
        if found is None or (found["metadata"].get("labels") or {}).get(ROLE_LABEL) == role:
            return
        self._api().merge(path, {"metadata": {"labels": {ROLE_LABEL: str(role)}}})
        self._log.info("clients", f"{pod} is labelled {role}")


# ----------------------------------------------------------------------------------------------------------------------
# The part of the agent that leads clients to the right members: the endpoints, while its server is the primary.
#
# It writes them as soon as it is confirmed that its server is the primary, whenever the replicas in sync change, and
# looks now and then whether they are still so. Where they name another member, it has its role confirmed after it has
# read that: who was frozen, or cut off, doesn't know yet that it was replaced (ADR 0014). The role labels of the Pods
# follow them. When its server has lost the role, it sends that one's clients away. An API server that doesn't answer
# keeps it from all that, and nothing else.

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
        known: DesiredStateCache,
        peers: Peers[ReplicationMemberStatus],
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
        or MalformedReply.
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
        self._holding = KeyPresenceReporter(runtime.environment, known, api)
        self._labels = RoleLabels(runtime.environment, known, api, runtime.log)
        place = runtime.environment
        self._dismissal = ClientDisconnector(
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
