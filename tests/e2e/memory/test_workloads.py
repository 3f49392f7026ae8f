"""The memory guard as a whole: ordinary workloads fare as well with the default limit as with ample memory."""

import re
import threading
import time
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass

import pytest

from tests.e2e.harness import direct, probe
from tests.e2e.harness.full_cache import AMPLE_MEMORY, MAXMEMORY, FullCache, deploy_full_cache
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.journeys.commands import status
from valkeyctl.dataplane.memory_budget import MIB

pytestmark = pytest.mark.xdist_group("workloads")

TIMEOUT_S = 120
#: What the guard may add to the longest write gap, and to the evicted keys. Eviction is approximate.
EXTRA_STALL_S, EXTRA_EVICTED = 2.0, 3000
BATCH = 2000
VALUE = "string.rep('x', 990) .. n"


@dataclass
class Clients:
    """The connections of a workload to a primary with `keys` values of 1 kB. `room` is what buffers may take."""

    sessions: list[direct.Session]
    keys: int = 0
    room: int = 0

    @property
    def one(self) -> direct.Session:
        return self.sessions[0]

    def info(self) -> dict[str, str]:
        return probe.parse_info(self.one.execute("INFO"))

    def for_keys(self, first: int, end: int, lua: str) -> None:
        """Run `lua` for each number `n`, no faster than the replica follows."""
        for start in range(first, end, BATCH):
            self.one.execute("EVAL", f"for n = {start}, {min(start + BATCH, end) - 1} do {lua} end", "0")
            self.one.execute("WAIT", "1", "3000")

    def fill(self, *, percent: int = 100, keys: int = 10**6) -> None:
        """Replace the data, up to a share of `maxmemory` or a number of keys."""
        self.one.execute("FLUSHALL", "SYNC")
        while self.keys < keys and int(self.info()["used_memory"]) < MAXMEMORY * percent // 100 - MIB:
            self.for_keys(self.keys, self.keys + BATCH, f"server.call('set', n, {VALUE})")
            self.keys += BATCH
        self.room = max((MAXMEMORY - int(self.info()["used_memory"])) // 2, 21 * MIB)
        time.sleep(2)  # The agent updates its loan once a second.

    def collect(self, count: int) -> None:
        script = f"local t = {{}} for n = 1, {count} do t[n] = server.call('get', n % {self.keys}) end"
        self.one.execute("EVAL_RO", script, "0")

    def pipeline(self, count: int) -> None:
        self.one.send(*(f"GET {number % self.keys}" for number in range(count)))
        time.sleep(1)
        for _ in range(count):
            self.one.receive()

    def read_at_once(self, size: int) -> None:
        self.one.execute("SET", "large", "x" * size)
        for session in self.sessions:
            session.send("GET large")
        time.sleep(0.5)
        for session in self.sessions:
            session.receive()


def scripts(clients: Clients) -> None:
    for _ in range(10):
        clients.collect(min(clients.room // 2000, clients.keys))


def changing_value_sizes(clients: Clients) -> None:
    for size in ("200", "math.random(100, 1900)"):
        clients.for_keys(0, clients.keys, f"if n % 3 == 0 then server.call('set', n, string.rep('y', {size})) end")


def expiry(clients: Clients) -> None:
    clients.for_keys(0, clients.keys, "if n % 2 == 0 then server.call('pexpire', n, math.random(2000)) end")
    time.sleep(3)
    clients.for_keys(clients.keys, clients.keys * 3 // 2, f"server.call('set', n, {VALUE})")


def publish_and_subscribe(clients: Clients) -> None:
    for subscriber in clients.sessions[1:]:
        subscriber.execute("SUBSCRIBE", "news")
    for _ in range(10):
        clients.for_keys(0, BATCH, f"server.call('publish', 'news', {VALUE})")
        for subscriber in clients.sessions[1:] * BATCH:
            subscriber.receive()


WORKLOADS: dict[str, Callable[[Clients], None]] = {
    "scripts": scripts,
    "pipelines": lambda clients: clients.pipeline(clients.room // 1000),
    "large-replies": lambda clients: clients.read_at_once(clients.room // 5),
    "value-sizes": changing_value_sizes,
    "expiry": expiry,
    "pub-sub": publish_and_subscribe,
}


@dataclass
class Outcome:
    """What a workload cost. `errors` counts the error replies and the disconnections.

    `fragmented` is the unused bytes of the allocator's pages, if those are near the default limit, and otherwise 0.
    """

    evicted: int = 0
    errors: int = 0
    stall_s: float = 0.0
    full_syncs: int = 0
    lowered: int = 0
    fragmented: int = 0


@contextmanager
def observed(cache: FullCache, **fill: int) -> Generator[tuple[Clients, Outcome]]:
    """Fill the cache, and measure the block while another client writes. The outcome is complete after the block."""
    pod, outcome, done = cache.instance.pods()[cache.roles()[0]], Outcome(), threading.Event()
    with ExitStack() as stack:
        writer, *sessions = (stack.enter_context(direct.connect(pod)) for _ in range(5))
        clients = Clients(sessions)
        clients.fill(**fill)

        def write() -> None:
            while not done.wait(0.01):
                started = time.monotonic()
                with suppress(direct.CommandRejectedError):
                    writer.execute("SET", "probe", "1")
                outcome.stall_s = max(outcome.stall_s, time.monotonic() - started)

        before, writing = clients.info(), stack.enter_context(ThreadPoolExecutor()).submit(write)
        try:
            yield clients, outcome
            time.sleep(2)  # An action of the guard may follow.
        finally:
            done.set()
        writing.result()
        after = probe.parse_info(writer.execute("INFO"))
    assert (after["run_id"], cache.restarts()) == (before["run_id"], 0)
    outcome.lowered, pages = MAXMEMORY - int(after["maxmemory"]), int(after["allocator_active"])
    outcome.fragmented = pages - int(after["allocator_allocated"]) if pages > 216 * MIB else 0
    growth = {
        name: int(value) - int(before[name]) for name, value in after.items() if value.isdigit() and name in before
    }
    outcome.evicted, outcome.full_syncs = growth["evicted_keys"], growth["sync_full"]
    closed = growth["client_output_buffer_limit_disconnections"] + growth["client_query_buffer_limit_disconnections"]
    outcome.errors = growth["total_error_replies"] + growth["evicted_clients"] + closed


@pytest.fixture(scope="module")
def guarded(module_sandbox: Sandbox) -> FullCache:
    return deploy_full_cache(module_sandbox, "replica")


@pytest.fixture(scope="module")
def ample(module_sandbox: Sandbox, kube: Kube) -> Iterator[FullCache]:
    sandbox = Sandbox(kube, module_sandbox.folder / "ample", "ample-memory")
    try:
        yield deploy_full_cache(sandbox, "replica", **AMPLE_MEMORY)
    finally:
        sandbox.close()


@pytest.mark.parametrize("percent", [50, 95])
@pytest.mark.parametrize("workload", WORKLOADS)
def test_guard_leaves_ordinary_work_alone(guarded: FullCache, ample: FullCache, workload: str, percent: int) -> None:
    with observed(ample, percent=percent) as (clients, plain):
        WORKLOADS[workload](clients)
    with observed(guarded, percent=percent) as (clients, ours):
        WORKLOADS[workload](clients)
    print(f"{workload} at {percent}%: {ours}, and with ample memory {plain}")  # noqa: T201 - `-rP` shows it
    assert (ours.errors, ours.full_syncs) == (plain.errors, plain.full_syncs) == (0, 0)
    assert ours.lowered <= plain.fragmented
    assert ours.evicted <= (plain.evicted and plain.evicted + EXTRA_EVICTED) + plain.fragmented // 1000
    assert ours.stall_s <= plain.stall_s + EXTRA_STALL_S


def test_buffers_use_the_free_memory_and_a_disconnection_is_reported(guarded: FullCache) -> None:
    stack = guarded.instance.stack
    with observed(guarded, keys=20_000) as (clients, outcome):
        clients.pipeline(45_000)
        clients.read_at_once(11_000_000)
        clients.one.execute("SET", "large", "x" * 40_000_000)
        assert stack.up("--expect-no-changes").changes() == {}, "the loan is no drift"
    assert (outcome.errors, outcome.evicted, outcome.full_syncs) == (0, 0, 0)

    with observed(guarded, keys=20_000) as (clients, outcome):
        clients.one.send(*["GET 1"] * 300_000)
    assert outcome.errors == 1
    with observed(guarded, keys=0) as (clients, outcome):  # Two replies that fit only one at a time.
        clients.for_keys(0, 22_000, "for _ = 1, 100 do server.call('rpush', 'list', string.rep('x', 20)) end")
        time.sleep(2)
        for session in clients.sessions[1:3]:
            session.send("LRANGE list 0 -1")
        time.sleep(3)
    assert outcome.errors > 0
    eventually(
        "the status has the cause",
        lambda: re.search("disconnected clients: .* exceeded", str(status(stack, guarded.instance.name)["conditions"])),
        timeout_s=TIMEOUT_S,
    )
    assert "DriftReverted" not in str(guarded.instance.kube.items("events", stack.namespace))


@pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction"])
def test_garbage_of_a_script_costs_no_key_and_no_write(guarded: FullCache, policy: str) -> None:
    guarded.instance.stack.merge(guarded.instance.name, config={"maxmemory-policy": policy})
    guarded.instance.stack.up()
    with observed(guarded, keys=100_000) as (clients, outcome):
        clients.collect(118_000)
        time.sleep(3)
        assert int(clients.info()["used_memory_vm_eval"]) < MIB
    assert (outcome.evicted, outcome.errors, outcome.lowered) == (0, 0, 0)
    assert outcome.stall_s < EXTRA_STALL_S
