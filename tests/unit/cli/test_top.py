"""Whose slow commands `valkeyctl top` shows, how it names clients, and its estimates by key prefix."""

import pytest

from tests.unit.kube.fake_api import FakeApi
from valkeyctl.cli.load.clients import Connection, PodNames, largest_groups
from valkeyctl.cli.load.key_scan import Key, KeySample
from valkeyctl.cli.load.keys import by_prefix
from valkeyctl.cli.load.slow_log import Activity, Entry, application_entries
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import timestamp

SERVER = Endpoint(Member(0, 1), "cache-s0-1", "cache-s0-1.cache", "10.0.0.2")
OPEN = (
    Connection("127.0.0.1:1000", "_operator", age_seconds=100, is_system=True),
    Connection("127.0.0.1:1001", "default", age_seconds=100),
    Connection("10.0.0.7:1002", "_sentinel", age_seconds=5, is_system=True),
)


@pytest.mark.parametrize(
    ("command", "peer", "is_shown"),
    [
        ("EVAL_RO script", "127.0.0.1:1000", False),
        ("INFO", "127.0.0.1:1001", True),  # An application behind a proxy.
        ("CONFIG GET *", "127.0.0.1:2000", False),
        ("KEYS *", "127.0.0.1:2000", True),  # A person, with `valkeyctl connect`.
        ("INFO", "10.0.0.7:2000", False),
        ("KEYS *", "10.0.0.7:1002", True),  # An earlier Pod had this address and port.
        ("INFO", "10.0.0.9:2000", True),
        ("FLUSHALL", "[fd00::9]:2000", True),
        ("SYNC", "10.0.0.9:2000", False),  # A backup Job.
        ("DEL large", "10.0.0.1:6379", False),  # Replicated from a former primary.
    ],
)
def test_only_slow_commands_of_applications_are_shown(command: str, peer: str, *, is_shown: bool) -> None:
    recent, old = (Entry(SERVER.pod, 0.5, age, command.encode().split(), peer) for age in (60, 4000))
    assert list(application_entries([Activity(SERVER, [recent, old], OPEN)])) == ([recent] if is_shown else [])


def test_clients_are_named_as_far_as_rbac_allows(fake: FakeApi, api: Api) -> None:
    metadata = {"name": "web", "namespace": "valkey", "creationTimestamp": timestamp()}
    pod = {"metadata": metadata, "spec": {}, "status": {"phase": "Running", "podIP": "fd00::1"}}
    fake.put("/api/v1/namespaces/valkey/pods/web", pod)
    fake.fault = lambda _method, path: 403 if path.startswith("/api/v1/pods") else None
    pods = PodNames(api, "valkey")
    many = [Connection(f"10.0.0.{host}:{port}", "app", buffer_bytes=1000) for host in range(9) for port in range(3)]
    stuck = Connection("[fd00::1]:5", "app", buffer_bytes=10**8)
    groups = largest_groups([*many, stuck], pods)
    assert [(one.client, one.connections) for one in (groups[0], groups[-1])] == [("10.0.0.0", 3), ("valkey/web", 1)]
    assert pods.name("fd00::1", seconds_ago=600) == "fd00::1", "another Pod had the address then"


def test_pool_with_a_name_for_each_connection_stays_one_group(api: Api) -> None:
    pool = [Connection(f"10.0.0.1:{port}", "app", buffer_bytes=1000, name=f"worker-{port}") for port in range(100)]
    stuck = Connection("10.0.0.1:100", "app", buffer_bytes=10**8, name="export")
    groups = largest_groups([*pool, stuck], PodNames(api, "valkey"))
    assert [(one.name, one.connections) for one in groups[:2]] == [("95 other names", 95), ("export", 1)]


def test_prefixes_are_extrapolated_but_a_huge_key_is_not() -> None:
    carts = [Key(b"user:%d:cart" % number, b"hash", 100, 5000 if number % 4 else -1, -1) for number in range(1000)]
    huge = Key(b"log:all", b"list", 10**9, -1, -1)
    prefixes = by_prefix([KeySample("cache-s0-1", 0, 100_001, [*carts, huge])])
    assert [(one.prefix, one.keys, one.size_bytes, one.without_ttl) for one in prefixes] == [
        ("log:", 1, 10**9, 1),
        ("user:", 100_000, 10**7, 0.25),
    ]


def test_keys_of_a_module_are_extrapolated_without_a_size() -> None:
    documents = [Key(b"order:%d" % number, b"ReJSON-RL", -1, -1, -1) for number in range(100)]
    (prefix,) = by_prefix([KeySample("cache-s0-1", 0, 50_000, documents)])
    assert (prefix.prefix, prefix.keys, prefix.size_bytes) == ("order:", 50_000, 0)


def test_slot_with_only_huge_keys_is_extrapolated() -> None:
    small = KeySample("cache-s0-1", 0, 100_000, [Key(b"session:%d" % n, b"string", 100, -1, -1) for n in range(1000)])
    large = KeySample("cache-s0-1", 0, 500, [Key(b"video:%d" % n, b"string", 10**6, -1, -1) for n in range(10)])
    assert [(one.prefix, one.keys) for one in by_prefix([small, large])] == [("video:", 500), ("session:", 100_000)]
