"""Where a primary's agent leads clients, when its right to do so may have ended a while ago."""

from __future__ import annotations

import io
import threading
import time
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, cast

import pytest

from tests.unit.agent.replication_statuses import primary, replica
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.failover import sentinel_client
from valkeyctl.agent.failover.base import FailoverMode, ManualMode
from valkeyctl.agent.failover.sentinel import SentinelMode
from valkeyctl.agent.failover.sentinel_client import SentinelQuorum, SentinelReply
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.monitor import ReplicationServerState, ServerPhase
from valkeyctl.agent.reconcile.routing import ENDPOINTS_CHECK_S, MAX_REPLICA_LAG_S, ClientRouter
from valkeyctl.agent.runtime import DesiredStateCache
from valkeyctl.dataplane.model import Address, Endpoint, Member, pod_name
from valkeyctl.kube.client import Api, connect
from valkeyctl.kube.endpointslices import desired_endpoints, ensure_endpoints, pods_in, slice_path, write_endpoints

ME, OTHER = Member(0, 0), Member(0, 1)
PLACE = Environment("t-s0-0", "n", "t", "10.0.0.1", "t-s0-0.t-headless.n.svc", ME, architecture="failover")
RW, RO = slice_path("n", "t-rw"), slice_path("n", "t-ro")
PODS = "/api/v1/namespaces/n/pods/"


def at(member: Member) -> Endpoint:
    return Endpoint(member, pod_name("t", member), PLACE.host_of(member), f"10.0.0.{member.ordinal + 1}")


def looked(role: str, *followers: Member, lag_s: int = 0) -> ReplicationServerState:
    """What the own server says at this moment."""
    told = {
        "role": role,
        "loading": "0",
        "run_id": "1",
        "valkey_version": "9.1.0",
        "master_replid": "a",
        "master_replid2": "0",
        "master_repl_offset": "9",
        "second_repl_offset": "-1",
        **({"master_host": PLACE.host_of(OTHER), "master_port": "6379"} if role == "slave" else {}),
        **{
            f"slave{n}": f"ip={at(m).host},port=6379,state=online,offset=9,lag={lag_s}" for n, m in enumerate(followers)
        },
    }
    info = "".join(f"{name}:{value}\r\n" for name, value in told.items()).encode()
    return ReplicationServerState(1, ServerPhase.SERVING, time.monotonic(), 0.0, info=info)


@dataclass
class Scene:
    """One member's agent as far as it leads clients; what it would hear is what a test sets.

    `role` is what its server is by now, `seen` the last look at it.
    """

    fake: FakeApi
    seen: ReplicationServerState
    role: str = "master"
    named: Member = ME
    epoch: int = 1
    asked: int = 0
    told: Mapping[Member, MemberStatus] = field(default_factory=dict[Member, MemberStatus])

    @property
    def api(self) -> Api:
        return connect(self.fake.kubeconfig, None)

    @property
    def state(self) -> ReplicationServerState:
        return self.seen

    def refresh(self, _timeout_s: float) -> ReplicationServerState:
        self.seen = looked(self.role, *([OTHER] if self.role == "master" else []))
        return self.seen

    def query(self, members: Collection[Member], _timeout_s: float) -> Mapping[Member, MemberStatus]:
        return {member: tale for member, tale in self.told.items() if member in members}

    def addresses(self) -> Mapping[Member, str]:
        return {}

    def update_addresses(self, _addresses: Mapping[Member, str]) -> None:
        pass

    def council(self, *_: object, **_more: object) -> SentinelQuorum:
        """What the Sentinels say now."""
        self.asked += 1
        words = [SentinelReply(Address(f"s{n}"), Address(at(self.named).host), self.epoch, others=2) for n in range(3)]
        return SentinelQuorum(tuple(words), 3)

    def clients(self, decider: FailoverMode) -> ClientRouter:
        """The real ones."""
        log = Log(to=io.StringIO())
        runtime = SimpleNamespace(environment=PLACE, log=log, server=self, peers=self, stopping=threading.Event())
        stub = cast(Any, self)
        return ClientRouter(cast(Any, runtime), self.desired, stub, lambda: self.api, decider, connect=stub)

    @property
    def desired(self) -> DesiredStateCache:
        return DesiredStateCache(PLACE, self.addresses)

    def by_sentinels(self) -> SentinelMode:
        parts = SimpleNamespace(
            environment=PLACE, watch=self, peers=self, desired=self.desired, log=Log(to=io.StringIO())
        )
        return SentinelMode(cast("Any", parts), lambda _deadline: "")

    def route_to(self, member: Member) -> None:
        """Somebody else writes the endpoints."""
        write_endpoints(self.api, "n", "t", desired_endpoints(at(member), []))

    def rw(self) -> tuple[str, ...]:
        return pods_in(self.fake.objects[RW])

    def ro(self) -> tuple[str, ...]:
        return pods_in(self.fake.objects[RO])


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch) -> Iterator[Scene]:
    """ClientRouter are led to this member."""
    fake = FakeApi()
    owners = [{"kind": "StatefulSet", "name": "t-s0", "controller": True}]
    for member in (ME, OTHER):
        metadata = {"labels": {}, "ownerReferences": owners}
        fake.put(f"{PODS}{at(member).pod}", {"metadata": metadata, "status": {"podIP": at(member).address}})
    made = Scene(fake, looked("master", OTHER))
    monkeypatch.setattr(sentinel_client, "query", made.council)
    ensure_endpoints(made.api, "n", "t", "acme", architecture="failover", family="IPv4")
    made.route_to(ME)
    yield made
    fake.close()


def replaced(scene: Scene) -> None:
    """The other one was promoted, and its agent has led clients there."""
    scene.named, scene.epoch = OTHER, scene.epoch + 1
    scene.told = {OTHER: primary(OTHER)}
    scene.route_to(OTHER)


def test_who_was_replaced_while_it_was_frozen_does_not_lead_clients_back(scene: Scene) -> None:
    """Its server still says that it is the primary, and lists the other one as a replica."""
    decider = scene.by_sentinels()
    decider.query()
    clients = scene.clients(decider)
    clients.update(scene.seen, 0.0)
    assert scene.rw() == (at(ME).pod,)
    replaced(scene)
    clients.update(scene.seen, ENDPOINTS_CHECK_S)
    assert scene.rw() == (at(OTHER).pod,)
    clients.update(scene.seen, ENDPOINTS_CHECK_S + 1)
    assert scene.rw() == (at(OTHER).pod,)


def test_nor_does_who_cannot_ask_the_sentinels(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    """The network between Pods is cut, and the API server is reached."""
    decider = scene.by_sentinels()
    decider.query()
    clients = scene.clients(decider)
    clients.update(scene.seen, 0.0)
    replaced(scene)
    monkeypatch.setattr(sentinel_client, "query", lambda *_, **__: SentinelQuorum((), 3))
    clients.update(scene.seen, ENDPOINTS_CHECK_S)
    assert scene.rw() == (at(OTHER).pod,)


def test_nor_who_has_given_the_role_away_since_its_server_was_looked_at(scene: Scene) -> None:
    """The Sentinels notice a planned handover a second later."""
    decider = scene.by_sentinels()
    decider.query()
    clients = scene.clients(decider)
    clients.update(scene.seen, 0.0)
    scene.role = "slave"
    scene.route_to(OTHER)
    clients.update(scene.seen, ENDPOINTS_CHECK_S)
    assert scene.rw() == (at(OTHER).pod,)


@dataclass
class Holder:
    """Holds the Lease, for as long as a test says."""

    holds: bool = True

    @property
    def primary(self) -> Member | None:
        return ME if self.holds else None

    def confirm_primary(self, _since: float) -> bool:
        return self.holds


def test_nor_whose_lease_ran_out_while_it_asked_where_its_replicas_are(scene: Scene) -> None:
    decider = Holder()
    clients = scene.clients(cast("FailoverMode", decider))

    def is_late(method: str, path: str) -> None:
        if method == "GET" and path.startswith(PODS) and decider.holds:
            decider.holds = False
            scene.route_to(OTHER)

    scene.fake.fault = is_late
    clients.update(scene.seen, 0.0)
    assert not decider.holds
    assert scene.rw() == (at(OTHER).pod,)


def test_a_successor_is_led_to_without_another_question_to_the_sentinels(scene: Scene) -> None:
    """One of them may be lost with the former primary: then each question takes a second."""
    scene.route_to(OTHER)
    scene.named = OTHER
    decider = scene.by_sentinels()
    decider.query()
    clients = scene.clients(decider)
    scene.seen = looked("master")
    clients.update(scene.seen, 0.0)
    assert scene.rw() == (at(OTHER).pod,)
    scene.named, scene.epoch = ME, 2
    decider.query()
    asked = scene.asked
    clients.update(scene.seen, 0.1)
    assert scene.rw() == (at(ME).pod,)
    assert scene.asked == asked


@pytest.mark.parametrize("follows", [True, False])
def test_who_was_given_the_role_is_led_to_while_the_former_one_follows_it(scene: Scene, *, follows: bool) -> None:
    """The Sentinels still name that one."""
    replaced(scene)
    scene.told = {OTHER: replica(OTHER, upstream=ME, linked=follows)}
    decider = scene.by_sentinels()
    decider.query()
    scene.clients(decider).update(scene.seen, 0.0)
    assert scene.rw() == (at(ME if follows else OTHER).pod,)


def test_without_a_decider_only_who_is_led_to_already_writes(scene: Scene) -> None:
    clients = scene.clients(ManualMode(lambda: None, lambda: False, lambda _deadline: ""))
    clients.update(scene.seen, 0.0)
    assert clients.problems == ()
    scene.route_to(OTHER)
    clients.update(scene.seen, ENDPOINTS_CHECK_S)
    assert scene.rw() == (at(OTHER).pod,)
    assert clients.problems != ()


def test_readers_leave_a_replica_whose_machine_is_lost(scene: Scene) -> None:
    """Nothing ends its connection, so that the primary lists it as online for a minute more."""
    clients = scene.clients(cast("FailoverMode", Holder()))
    clients.update(looked("master", OTHER, lag_s=1), 0.0)
    assert scene.ro() == (at(OTHER).pod,)
    clients.update(looked("master", OTHER, lag_s=int(MAX_REPLICA_LAG_S)), 1.0)
    assert scene.ro() == (at(ME).pod,)
