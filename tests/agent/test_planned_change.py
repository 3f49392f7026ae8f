"""What clients that never retry a command see of a switchover, in each failover mode."""

import time
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from valkey import Valkey

from tests.agent import cluster
from tests.agent.group_pods import FIRST, INSTANCE, OWNER, SECOND, GroupPods, group_pods, run_prestop
from tests.agent.group_sentinels import NAME, SENTINEL_PORT, Sentinels, sentinel_group
from tests.agent.lease_group import form
from tests.agent.pods import NAMESPACE, Pods, eventually
from tests.agent.prestop_hook import run_prestop_hook
from tests.agent.reconnecting_client import Client, writer
from tests.agent.scraping import promotions
from tests.dataplane.servers import PORT
from tests.support.core import each_version
from tests.support.desired_states import group_state
from valkeyctl.dataplane.auth.acl import OPERATOR
from valkeyctl.dataplane.connection.wire import Command
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.leases.primary import request_switchover

MODES = ("lease", "manual", "sentinel")
SLOW_WRITE_S = 3.0
PROXY_LAG_S = 0.7
"""Seconds for which a slow kube-proxy still routes to the previous endpoint."""


@contextmanager
def running(mode: str, version: str) -> Generator[tuple[GroupPods, Sentinels | None]]:
    """Yield a group of three whose primary is `FIRST`. Like a deployed one, it needs a replica to accept writes."""
    if mode == "sentinel":
        with sentinel_group(version, down_after_ms=5000, min_replicas_to_write="1") as started:
            yield started
        return
    state = group_state(OWNER, INSTANCE, "replica", 2, port=PORT, automatic_failover_s=10 if mode == "lease" else None)
    with group_pods(version, state, min_replicas_to_write="1") as pods:
        if mode == "lease":
            form(pods)
        else:
            pods.start()
            pods.up()
            eventually(lambda: pods.settled(FIRST), pods)
        yield pods, None


def through_service(pods: GroupPods, lag_s: float) -> Callable[[], str]:
    """Return a function that gives the address behind `-rw`, but the first one until `lag_s` after a change is seen."""
    (first,), changed_at = pods.addresses_behind_rw(), list[float]()

    def find() -> str:
        (current,) = pods.addresses_behind_rw()
        if current != first:
            changed_at.append(time.monotonic())
        return current if changed_at and time.monotonic() >= changed_at[0] + lag_s else first

    return find


def through_sentinel(pods: GroupPods, sentinels: Sentinels) -> Callable[[], str]:
    """Return a function that gives the primary's address as valkey-py finds it: from the first Sentinel's list."""

    def find() -> str:
        with Valkey(sentinels.addresses[0], SENTINEL_PORT, username=OPERATOR, password=sentinels.key) as sentinel:
            host = sentinel.sentinel_masters()[NAME]["ip"]
        return next(pod.address for pod in pods.pods.values() if pod.host == host)

    return find


def assert_nothing_lost(pods: GroupPods, primary: Member, client: Client, name: str) -> None:
    assert pods.execute(primary, "EXISTS", *(f"{name}:{n}" for n in client.acknowledged)) == len(client.acknowledged)


@pytest.mark.core
@pytest.mark.parametrize("mode", ["lease", pytest.param("manual", marks=pytest.mark.slow), "sentinel"])
def test_clients_are_closed_once_and_get_no_error(mode: str, version: str) -> None:
    with running(mode, version) as (pods, sentinels), ExitStack() as stack:
        routes = {"service": through_service(pods, 0.0), "slow": through_service(pods, PROXY_LAG_S)}
        if sentinels is not None:
            routes["sentinel"] = through_sentinel(pods, sentinels)
        writers = {name: writer(find, name) for name, find in routes.items()}
        waiting: list[Command] = [
            ("BLPOP", "jobs", 1),
            ("XREAD", "BLOCK", 1000, "STREAMS", "log", "$"),
            ("SUBSCRIBE", "news"),
        ]
        readers = {
            (name, one[0]): Client(find, lambda _, one=one: one) for name, find in routes.items() for one in waiting
        }
        for client in (clients := {**writers, **readers}).values():
            stack.enter_context(client)
        eventually(lambda: all(client.acknowledged for client in clients.values()), pods)
        assert "switchover complete" in run_prestop(pods, FIRST), pods.logs()
        (primary,) = pods.primaries()
        ends = pods.pods[FIRST].address, pods.pods[primary].address
        eventually(lambda: pods.settled(primary) and all(c.addresses[-1] == ends[1] for c in clients.values()), pods)
        stack.close()
        print({name: (round(client.gap_s, 2), len(client.addresses)) for name, client in writers.items()})  # noqa: T201
        assert {name: client.errors for name, client in clients.items() if client.errors} == {}, pods.logs()
        for name, client in clients.items():
            assert "slow" in name or tuple(client.addresses) == ends, (name, pods.logs())
        for name, client in writers.items():
            assert_nothing_lost(pods, primary, client, name)
        assert promotions(pods) == (0, 1)
        assert "sync_full:0" in str(pods.execute(primary, "INFO", "stats"))
        assert pods.execute(FIRST, "CONFIG", "GET", "min-replicas-to-write") == ["min-replicas-to-write", "1"]


@pytest.mark.parametrize("mode", MODES)
def test_clients_get_no_error_while_writes_to_the_api_server_are_slow(mode: str) -> None:
    with running(mode, "9.1") as (pods, _):
        with writer(through_service(pods, 0.0), "service") as client:
            eventually(lambda: bool(client.acknowledged), pods)
            pods.fake.fault = lambda method, _path: None if method == "GET" else SLOW_WRITE_S
            time.sleep(SLOW_WRITE_S)  # Until a slow renewal is in flight.
            assert "switchover complete" in run_prestop(pods, FIRST), pods.logs()
            (primary,) = pods.primaries()
            before = len(client.acknowledged)
            eventually(lambda: len(client.acknowledged) > before, pods)
        print(mode, round(client.gap_s, 2))  # noqa: T201
        assert not client.errors, pods.logs()
        assert_nothing_lost(pods, primary, client, "service")


@pytest.mark.parametrize("mode", MODES)
def test_agent_that_is_killed_in_a_switchover_demotes_its_server_after_its_restart(mode: str) -> None:
    with running(mode, "9.1") as (pods, _), ExitStack() as stack:
        direct = {str(m): writer(lambda pod=pod: pod.address, str(m)) for m, pod in pods.pods.items()}
        for client in direct.values():
            stack.enter_context(client)
        if mode == "lease":
            request_switchover(pods.api, NAMESPACE, INSTANCE, SECOND)
        else:
            stack.enter_context(ThreadPoolExecutor(1)).submit(run_prestop, pods, FIRST)
        eventually(lambda: pods.info(FIRST)["master_failover_state"] == "waiting-for-sync", pods)
        pods.pods[FIRST].kill_agent()
        time.sleep(1.5)  # Longer than the CLIENT PAUSE.
        pods.pods[FIRST].start_agent()
        eventually(lambda: pods.settled() and pods.info(FIRST).get("master_failover_state") == "no-failover", pods, 60)
        (primary,) = pods.primaries()
        before = len(direct[str(primary)].acknowledged)
        eventually(lambda: len(direct[str(primary)].acknowledged) > before, pods)
        stack.close()
        for name, client in direct.items():
            if client.acknowledged:
                assert_nothing_lost(pods, primary, client, name)


@pytest.mark.parametrize("lost", ["server", "Pod"])
def test_data_survives_the_loss_of_the_target_that_a_sentinel_has_selected(lost: str) -> None:
    """The Sentinel would wait a minute for the target, and promote it even if it came back empty."""
    with (
        sentinel_group("9.1", replicas=1, failover_timeout_ms=60_000) as (pods, sentinels),
        ThreadPoolExecutor(1) as pool,
    ):
        keys = pods.fill()
        pool.submit(run_prestop, pods, FIRST)
        eventually(lambda: any("+selected-slave" in sentinels.log(ordinal) for ordinal in range(3)), pods)
        pods.pods[SECOND].kill_server() if lost == "server" else pods.kill_pod(SECOND)
        eventually(pods.settled, pods, 45)
        assert pods.has_keys(pods.primaries()[0], keys), pods.logs()


@pytest.mark.core
@each_version
@pytest.mark.slow
def test_blocked_cluster_clients_are_redirected(version: str) -> None:
    with Pods(cluster.SPEC, version) as pods, ExitStack() as stack:
        cluster.form(pods)
        (key,) = cluster.fill(pods, 0, 1)
        pods.execute(FIRST, "DEL", key)
        waiting: list[Command] = [("BLPOP", key, 1), ("XREAD", "BLOCK", 1000, "STREAMS", key, "$")]
        clients = [Client(lambda: pods.pods[FIRST].address, lambda _, one=one: one) for one in waiting]
        for client in clients:
            stack.enter_context(client)
        eventually(lambda: all(client.acknowledged for client in clients), pods)
        assert "switchover complete" in run_prestop_hook(pods.pods[FIRST], timeout_s=30)
        eventually(lambda: all(client.errors for client in clients), pods)  # The hook can end before the pause.
        stack.close()
        assert [{error.split()[0] for error in client.errors} for client in clients] == [{"MOVED"}, {"MOVED"}]
        assert all(len(client.addresses) <= 2 for client in clients)
