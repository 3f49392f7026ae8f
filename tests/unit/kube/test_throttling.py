"""Tests of requests that the API server rejects with `Retry-After`, and of responses that only a gateway sends."""

from collections.abc import Callable
from contextlib import closing
from unittest.mock import Mock

import pytest

from tests.support.timeouts import wait_until
from tests.unit.clock import Clock
from tests.unit.kube.fake_api import FakeApi, kubeconfig_for
from tests.unit.kube.pod_builders import PODS, pod
from tests.unit.kube.websocket_server import echo, read_exactly, serving
from valkeyctl.agent import local_member
from valkeyctl.dataplane import wait
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.api.errors import ApiBusyError, ApiThrottledError, ApiUnreachableError, KubeError
from valkeyctl.kube.api.portforward import TunnelError, open_tunnel
from valkeyctl.kube.api.snapshot import Snapshot
from valkeyctl.kube.api.throttling import THROTTLE_WAIT_S
from valkeyctl.kube.api.watch import ObjectWatch
from valkeyctl.kube.pods.eviction import evict
from valkeyctl.operations.check.checks import check_kubernetes_version

COLLECTION = "/api/v1/namespaces/valkey/configmaps"
PATH = f"{COLLECTION}/one"
POD = f"{PODS}/sessions-s0-1"
THROTTLED_HANDSHAKE = "429 Too Many Requests\r\nRetry-After: 1"


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """Replace the clock of all waits. It starts at 0."""
    clock = Clock()
    clock.now = 0.0
    monkeypatch.setattr(wait, "time", clock)
    return clock


def throttle_next(fake: FakeApi, *delays: str) -> None:
    remaining = iter(delays)
    fake.throttle = lambda _method, _path: next(remaining, None)


def read_log(api: Api) -> list[bytes]:
    with api.stream(f"{POD}/log", {"container": "server"}, read_timeout_s=5) as stream:
        return list(stream.lines())


REQUESTS: dict[str, Callable[[Api], object]] = {
    "get": lambda api: api.get(PATH),
    "get with a snapshot": lambda api: api.with_snapshot(Snapshot()).get(PATH),
    "list": lambda api: api.items(COLLECTION),
    "create": lambda api: api.create(COLLECTION, {"metadata": {"name": "two"}}),
    "replace": lambda api: api.replace(PATH, {"metadata": {"name": "one"}}),
    "merge": lambda api: api.merge(PATH, {"data": {"a": "b"}}),
    "patch of a Lease": lambda api: api.merge_lease(PATH, {"data": {"a": "b"}}),
    "delete": lambda api: api.delete(PATH),
    "access review": lambda api: api.is_allowed(verb="get"),
    "log": read_log,
}


@pytest.mark.parametrize("name", REQUESTS)
def test_request_is_repeated_after_each_requested_delay(api: Api, fake: FakeApi, clock: Clock, name: str) -> None:
    fake.put(PATH, {})
    fake.logs[POD] = "started\n"
    throttle_next(fake, "1", "8")
    assert REQUESTS[name](api)
    assert fake.seen == [fake.seen[0]] * 3
    assert 9 <= clock.now <= 9 * 1.5


@pytest.mark.parametrize("name", REQUESTS)
def test_request_to_a_stopping_api_server_is_repeated(api: Api, fake: FakeApi, name: str) -> None:
    fake.put(PATH, {})
    fake.logs[POD] = "started\n"
    rejections = iter([(503, {"Retry-After": "1"})])
    fake.gateway = lambda _method, _path: next(rejections, None)
    assert REQUESTS[name](api)
    assert fake.seen == [fake.seen[0]] * 2


@pytest.mark.parametrize("name", [*REQUESTS, "eviction"])
def test_redirect_is_an_error_that_names_the_location(api: Api, fake: FakeApi, name: str) -> None:
    fake.gateway = lambda _method, _path: (308, {"Location": f"{fake.url}/login?state=secret"})
    send = REQUESTS.get(name, lambda api: evict(api, "valkey", "sessions-s0-1", uid="1"))
    with pytest.raises(ApiUnreachableError, match=f"308.*{fake.url}/login") as raised:
        send(api)
    assert "secret" not in raised.value.render()
    assert len(fake.seen) == 1


@pytest.mark.parametrize("name", ["list", "delete"])
def test_empty_response_is_no_success(api: Api, fake: FakeApi, name: str) -> None:
    fake.gateway = lambda _method, _path: (200, {})
    with pytest.raises(ApiUnreachableError, match="not JSON"):
        REQUESTS[name](api)


def test_port_forward_does_not_take_the_token_to_a_redirect() -> None:
    with serving(echo) as other, serving(echo) as server:
        location = other.url.replace("http", "ws")
        server.rejections = [f"308 Permanent Redirect\r\nLocation: {location}"]
        with pytest.raises(TunnelError, match=f"308.*{location}"):
            open_tunnel(connect(kubeconfig_for(server.url), None), "valkey", "sessions-s0-0", 6379, 5)
        assert other.sessions == []


@pytest.mark.parametrize("retry_after", ["0", "32", "86400"])
def test_wait_is_bounded_and_error_names_throttling(api: Api, fake: FakeApi, clock: Clock, retry_after: str) -> None:
    fake.throttle = lambda _method, _path: retry_after
    with pytest.raises(ApiThrottledError, match=r"PATCH .*/one .* the cluster throttles .*: Too many requests"):
        api.merge(PATH, {})
    assert clock.now == pytest.approx(THROTTLE_WAIT_S)
    assert len(fake.seen) <= THROTTLE_WAIT_S + 1


def test_waits_do_not_add_up_while_no_request_is_admitted(api: Api, fake: FakeApi, clock: Clock) -> None:
    fake.throttle = lambda _method, _path: "32"
    for _ in range(3):
        with pytest.raises(ApiThrottledError):
            api.find(PATH)
    assert clock.now == pytest.approx(THROTTLE_WAIT_S)
    throttle_next(fake)
    assert api.find(PATH) is None
    throttle_next(fake, "1")
    assert api.find(PATH) is None


def test_check_is_not_skipped_because_of_throttling(api: Api, fake: FakeApi) -> None:
    fake.throttle = lambda _method, _path: "32"
    with pytest.raises(ApiThrottledError):
        check_kubernetes_version(api)


def test_write_is_sent_once_after_a_429_without_retry_after(api: Api, fake: FakeApi) -> None:
    fake.fault = lambda _method, _path: 429
    with pytest.raises(ApiBusyError):
        api.merge(PATH, {})
    assert len(fake.seen) == 1


def test_request_with_a_deadline_does_not_wait(api: Api, fake: FakeApi, clock: Clock) -> None:
    """The renewal of a Lease is such a request. Its failure must not shorten the wait of other requests."""
    fake.put(PATH, {})
    throttle_next(fake, "1", "1", "1")
    with pytest.raises(ApiThrottledError):
        api.with_timeout(60).replace(PATH, {})
    with pytest.raises(ApiThrottledError):
        api.without_throttle_wait().merge_lease(PATH, {})
    assert clock.now == 0
    assert api.get(PATH)


def test_agent_does_not_wait(api: Api, fake: FakeApi, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_member, "connect", Mock(return_value=api))
    member = local_member.LocalMember.__new__(local_member.LocalMember)  # Its client needs no server and no files.
    throttle_next(fake, "1")
    with pytest.raises(ApiThrottledError):
        member.api().find(PATH)
    assert clock.now == 0


def test_refused_eviction_returns_at_once_despite_retry_after(api: Api, fake: FakeApi, clock: Clock) -> None:
    uid = fake.put(POD, pod(0, 1))["metadata"]["uid"]
    fake.budget = lambda _path: "The disruption budget sessions is still being processed by the server."
    reason = evict(api, "valkey", "sessions-s0-1", uid=uid)
    assert reason.startswith("Cannot evict pod")
    assert "disruption budget sessions" in reason
    assert (len(fake.seen), clock.now) == (1, 0)


def test_throttled_eviction_waits_and_leaves_the_decision_to_the_caller(api: Api, fake: FakeApi, clock: Clock) -> None:
    uid = fake.put(POD, pod(0, 1))["metadata"]["uid"]
    throttle_next(fake, "4")
    assert "throttles" in evict(api, "valkey", "sessions-s0-1", uid=uid)
    assert (fake.is_alive(POD), clock.now) == (True, 4)
    assert evict(api, "valkey", "sessions-s0-1", uid=uid) == ""


def test_watch_reports_throttling_and_reconnects(api: Api, fake: FakeApi) -> None:
    fake.put(PATH, {})
    throttle_next(fake, "1")
    states: list[object] = []
    errors: list[KubeError] = []
    watch = ObjectWatch(api, COLLECTION, "one", on_change=states.append, on_error=errors.append, backoff_s=(0.01, 0.05))
    watch.start()
    try:
        wait_until(lambda: bool(states))
    finally:
        watch.stop()
    assert [type(error) for error in errors] == [ApiThrottledError]


def test_port_forward_is_repeated() -> None:
    with serving(echo) as server:
        server.rejections = [THROTTLED_HANDSHAKE] * 2
        api = connect(kubeconfig_for(server.url), None)
        with closing(open_tunnel(api, "valkey", "sessions-s0-0", 6379, 5)) as tunnel:
            tunnel.sendall(b"PING")
            assert read_exactly(tunnel, 4) == b"PING"


def test_port_forward_waits_no_longer_than_its_timeout(clock: Clock) -> None:
    with serving(None, status=THROTTLED_HANDSHAKE) as server, pytest.raises(TunnelError, match="the cluster throttles"):
        open_tunnel(connect(kubeconfig_for(server.url), None), "valkey", "sessions-s0-0", 6379, 5)
    assert clock.now == pytest.approx(5)
