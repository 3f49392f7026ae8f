"""Tests of the EndpointSlice updates by a primary's agent, whose role may be stale."""

import time
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, cast
from unittest.mock import MagicMock, Mock, patch

import pytest

from tests.unit.agent.fakes import fake_local
from tests.unit.agent.replication_statuses import primary, replica
from tests.unit.agent.sentinel_replies import quorum_from, reply
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.agent.env import Environment
from valkeyctl.agent.failover.base import FailoverMode
from valkeyctl.agent.failover.manual import ManualMode
from valkeyctl.agent.failover.sentinel import client as sentinel_client
from valkeyctl.agent.failover.sentinel.client import SentinelQuorum
from valkeyctl.agent.failover.sentinel.mode import SentinelMode
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.reconcile.routing import ENDPOINTS_CHECK_S, MAX_REPLICA_LAG_S, ClientRouter
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.dataplane.model import Endpoint, Member, pod_name
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.endpointslices import desired_endpoints, ensure_endpoints, slice_path, write_endpoints

ME, OTHER = Member(0, 0), Member(0, 1)
ENV = Environment("t-s0-0", "n", "t", "10.0.0.1", "t-s0-0.t-headless.n.svc", ME, architecture="failover")
PODS = "/api/v1/namespaces/n/pods/"


def endpoint(member: Member) -> Endpoint:
    return Endpoint(member, pod_name("t", member), ENV.host_of(member), f"10.0.0.{member.ordinal + 1}")


def polled(role: str, *replicas: Member, lag_s: int = 0) -> ServerState:
    """Return a fresh poll result of the local server."""
    fields = {
        "role": role,
        "loading": "0",
        "run_id": "1",
        "valkey_version": "9.1.0",
        "master_replid": "a",
        "master_replid2": "0",
        "master_repl_offset": "9",
        "second_repl_offset": "-1",
        **({"master_host": ENV.host_of(OTHER), "master_port": "6379"} if role == "slave" else {}),
        **{
            f"slave{n}": f"ip={endpoint(m).host},port=6379,state=online,offset=9,lag={lag_s}"
            for n, m in enumerate(replicas)
        },
    }
    info = "".join(f"{name}:{value}\r\n" for name, value in fields.items()).encode()
    return ServerState(1, ServerPhase.SERVING, time.monotonic(), 0.0, info=info)


@dataclass
class Harness:
    """The fake dependencies of one member's `ClientRouter`.

    `role` is the server's current role, and `last_poll` the latest poll result, which may be stale.
    """

    fake: FakeApi
    last_poll: ServerState
    role: str = "master"
    elected: Member = ME
    epoch: int = 1
    sentinel_queries: int = 0
    statuses: Mapping[Member, MemberStatus] = field(default_factory=dict[Member, MemberStatus])

    @property
    def api(self) -> Api:
        return connect(self.fake.kubeconfig, None)

    @property
    def state(self) -> ServerState:
        return self.last_poll

    def refresh(self, _timeout_s: float) -> ServerState:
        self.last_poll = polled(self.role, *([OTHER] if self.role == "master" else []))
        return self.last_poll

    def query(self, members: Collection[Member], _timeout_s: float) -> Mapping[Member, MemberStatus]:
        return {member: status for member, status in self.statuses.items() if member in members}

    def addresses(self) -> Mapping[Member, str]:
        return {}

    def update_addresses(self, _addresses: Mapping[Member, str]) -> None:
        pass

    def query_sentinels(self, *_: object, **_more: object) -> SentinelQuorum:
        """Return the Sentinels' current replies."""
        self.sentinel_queries += 1
        return quorum_from(*[reply(endpoint(self.elected).host, self.epoch)] * 3)

    def router(self, mode: FailoverMode) -> ClientRouter:
        """Return a real `ClientRouter` that uses this harness."""
        return ClientRouter(self.local, ReplicationGroup(self.local, self), mode)

    @property
    def local(self) -> Any:
        return fake_local(environment=ENV, monitor=self, api=lambda: self.api)

    def sentinel_mode(self) -> SentinelMode:
        mode = SentinelMode(self.local, Mock(), ReplicationGroup(self.local, self))
        mode.sentinels.query()
        return mode

    def route_to(self, member: Member) -> None:
        """Point the EndpointSlices to `member`, as another writer would."""
        write_endpoints(self.api, "n", "t", desired_endpoints(endpoint(member), []))

    def rw(self) -> tuple[str, ...]:
        return self.fake.endpoint_pods("t-rw")

    def ro(self) -> tuple[str, ...]:
        return self.fake.endpoint_pods("t-ro")


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> Iterator[Harness]:
    """Yield a harness whose Services point to `ME`."""
    fake = FakeApi()
    owners = [{"kind": "StatefulSet", "name": "t-s0", "controller": True}]
    for member in (ME, OTHER):
        metadata = {"labels": {}, "ownerReferences": owners}
        fake.put(f"{PODS}{endpoint(member).pod}", {"metadata": metadata, "status": {"podIP": endpoint(member).address}})
    made = Harness(fake, polled("master", OTHER))
    monkeypatch.setattr(sentinel_client, "query_all", made.query_sentinels)
    ensure_endpoints(made.api, "n", "t", "acme", architecture="failover", family="IPv4")
    made.route_to(ME)
    yield made
    fake.close()


@pytest.mark.parametrize("case", ["frozen", "partitioned from the Sentinels", "demoted since the last poll"])
def test_former_primary_does_not_route_clients_back(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, case: str
) -> None:
    """The last poll still shows the primary role, and lists the successor as a replica."""
    router = harness.router(harness.sentinel_mode())
    router.update(harness.last_poll, 0.0)
    assert harness.rw() == (endpoint(ME).pod,)
    if case == "demoted since the last poll":
        harness.role = "slave"  # The Sentinels notice a switchover about a second late.
    else:
        harness.elected, harness.epoch, harness.statuses = OTHER, 2, {OTHER: primary(OTHER)}
    if case == "partitioned from the Sentinels":
        monkeypatch.setattr(sentinel_client, "query_all", lambda *_, **__: quorum_from())
    harness.route_to(OTHER)
    for now in (ENDPOINTS_CHECK_S, ENDPOINTS_CHECK_S + 1):
        router.update(harness.last_poll, now)
        assert harness.rw() == (endpoint(OTHER).pod,)


@dataclass
class FakeLeaseMode:
    """A failover mode that holds the primary Lease while `holds` is true."""

    holds: bool = True
    is_automatic = True

    @property
    def primary(self) -> Member | None:
        return ME if self.holds else None

    def confirm_primary(self, _since: float) -> bool:
        return self.holds


def test_primary_that_loses_lease_mid_update_does_not_route_clients_back(harness: Harness) -> None:
    mode = FakeLeaseMode()
    router = harness.router(cast("FailoverMode", mode))

    def lose_lease(method: str, path: str) -> None:
        if method == "GET" and "/endpointslices" in path and mode.holds:
            mode.holds = False
            harness.route_to(OTHER)

    harness.fake.fault = lose_lease
    router.update(harness.last_poll, 0.0)
    assert not mode.holds
    assert harness.rw() == (endpoint(OTHER).pod,)


def test_new_primary_routes_clients_without_another_sentinel_query(harness: Harness) -> None:
    """A Sentinel may be lost with the old primary, and then each query takes a second."""
    harness.route_to(OTHER)
    harness.elected = OTHER
    mode = harness.sentinel_mode()
    router = harness.router(mode)
    harness.last_poll = polled("master")
    router.update(harness.last_poll, 0.0)
    assert harness.rw() == (endpoint(OTHER).pod,)
    harness.elected, harness.epoch = ME, 2
    mode.sentinels.query()
    sentinel_queries = harness.sentinel_queries
    router.update(harness.last_poll, 0.1)
    assert harness.rw() == (endpoint(ME).pod,)
    assert harness.sentinel_queries == sentinel_queries


@pytest.mark.parametrize("follows", [True, False])
def test_switchover_target_routes_clients_once_old_primary_replicates_it(harness: Harness, *, follows: bool) -> None:
    """The Sentinels still report the old primary."""
    harness.route_to(OTHER)
    harness.elected = OTHER
    harness.statuses = {OTHER: replica(OTHER, upstream=ME, linked=follows)}
    mode = harness.sentinel_mode()
    harness.router(mode).update(harness.last_poll, 0.0)
    assert harness.rw() == (endpoint(ME if follows else OTHER).pod,)


def test_switchover_waits_until_a_connection_without_a_password_reaches_the_successor(harness: Harness) -> None:
    local, service = harness.local, MagicMock()
    local.connect = MagicMock()
    # The first `RESET` arrives here, the second times out, and the third arrives elsewhere.
    local.connect().__enter__().execute.side_effect = [[b"cmdstat_reset:calls=%d" % n] for n in (0, 1, 1, 1, 1)]
    sent = service.return_value.__enter__().execute
    sent.side_effect = [[b"RESET"], TimeoutError, [b"RESET"]]
    router = ClientRouter(local, ReplicationGroup(local, harness), cast("FailoverMode", FakeLeaseMode()))
    with (
        patch("valkeyctl.agent.reconcile.routing.ServerConnection", service),
        patch("valkeyctl.agent.reconcile.routing.socket") as resolver,
    ):
        router.route_to(OTHER, 60)
    assert harness.rw() == (endpoint(OTHER).pod,)
    resolver.getaddrinfo.assert_called_once_with("t-rw.n.svc", None)
    assert [call.args for call in sent.call_args_list] == [(("RESET",),)] * 3


@pytest.mark.parametrize(("role", "selected"), [("slave", OTHER), ("master", ME)], ids=["demoted", "promoted again"])
def test_switchover_repeats_a_write_that_conflicted(harness: Harness, role: str, selected: Member) -> None:
    """In manual mode, the successor's agent does not move the Service."""

    def write_first(method: str, path: str) -> None:
        if method == "PUT":
            harness.fake.fault = lambda _method, _path: None
            rw = path.partition("?")[0]
            harness.fake.put(rw, harness.fake.objects[rw])

    local = harness.local
    local.connect = Mock(side_effect=OSError)
    harness.role = role
    harness.fake.fault = write_first
    ClientRouter(local, ReplicationGroup(local, harness), ManualMode(Mock(), Mock(), Mock())).route_to(OTHER, 60)
    assert harness.rw() == (endpoint(selected).pod,)


def test_manual_mode_writes_endpoints_only_if_already_routed_here(harness: Harness) -> None:
    router = harness.router(ManualMode(Mock(), Mock(), Mock()))
    router.update(harness.last_poll, 0.0)
    assert router.problems == ()
    harness.fake.remove(slice_path("n", "t-rw"))  # As when the Pod is replaced.
    router.update(harness.last_poll, ENDPOINTS_CHECK_S)
    assert (harness.rw(), router.problems) == ((endpoint(ME).pod,), ())
    harness.route_to(OTHER)
    router.update(harness.last_poll, 2 * ENDPOINTS_CHECK_S)
    assert harness.rw() == (endpoint(OTHER).pod,)
    assert router.problems != ()


def test_lagging_replica_is_removed_from_read_only_service(harness: Harness) -> None:
    """After a Kubernetes node is lost, the primary lists its replica as online for another minute."""
    router = harness.router(cast("FailoverMode", FakeLeaseMode()))
    router.update(polled("master", OTHER, lag_s=1), 0.0)
    assert harness.ro() == (endpoint(OTHER).pod,)
    router.update(polled("master", OTHER, lag_s=int(MAX_REPLICA_LAG_S)), 1.0)
    assert harness.ro() == (endpoint(ME).pod,)


@pytest.mark.parametrize("agent", ["running", "restarted", "just promoted"])
def test_reads_fall_back_to_a_primary_that_has_lost_most_sentinels(harness: Harness, agent: str) -> None:
    """On two Kubernetes nodes, the replica and two Sentinels are lost together."""
    if agent == "just promoted":
        harness.route_to(OTHER)
    mode = harness.sentinel_mode()
    router = harness.router(mode)
    router.update(polled("master", OTHER), 0.0)
    assert harness.ro() == (endpoint(OTHER).pod,)

    mode.sentinels.quorum = quorum_from(reply(ENV.host), size=3)
    if agent == "restarted":
        router = harness.router(mode)
    for now in (1.0, 2.0):
        router.update(polled("master", OTHER, lag_s=int(MAX_REPLICA_LAG_S)), now)
    assert harness.ro() == (endpoint(ME).pod,)


def test_primary_without_sentinels_leaves_the_services_to_its_successor(harness: Harness) -> None:
    mode = harness.sentinel_mode()
    router = harness.router(mode)
    router.update(polled("master", OTHER), 0.0)

    mode.sentinels.quorum = quorum_from(reply(ENV.host), size=3)
    harness.route_to(OTHER)
    for now in (1.0, 2.0, 2 * ENDPOINTS_CHECK_S):
        router.update(polled("master"), now)
    assert harness.rw() == harness.ro() == (endpoint(OTHER).pod,)


def test_standby_removes_a_silent_replica_from_read_only_service(harness: Harness) -> None:
    group = Mock(desired=Mock(has_source=True, member_at=ENV.member_of))
    router = ClientRouter(harness.local, group, cast("FailoverMode", FakeLeaseMode()))
    for lag_s, reader in ((1, OTHER), (int(MAX_REPLICA_LAG_S), ME)):
        state = polled("slave", OTHER, lag_s=lag_s)
        through_relay = replace(state, info=state.info + b"master_host:127.0.0.1\r\n")
        with patch("valkeyctl.agent.reconcile.routing.read_desired_state"):
            router.update(through_relay, lag_s)
        assert harness.ro() == (endpoint(reader).pod,)
