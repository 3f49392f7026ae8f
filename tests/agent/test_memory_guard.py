"""The memory guard with real agents, servers and Sentinels. The cgroup's files are simulated, in the format of v2.

`test_memory_under_load.py`, `tests/cgroup_v2` and `tests/e2e/memory` have the real cgroups.
"""

import re
import subprocess
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import pytest

from tests.agent.following import new_instance, source_input, source_server
from tests.agent.group_pods import FIRST, INSTANCE, SECOND, GroupPods, run_prestop
from tests.agent.pods import NAMESPACE, Pod, eventually
from tests.agent.topologies import LEASE, LEASE_DURATION_S, MANUAL, SENTINEL, formed_group
from tests.dataplane.servers import PORT
from tests.support.core import core_on_newest
from tests.support.passwords import SYSTEM_PASSWORDS
from valkeyctl.agent.env import THROTTLE_PAUSE_MS
from valkeyctl.agent.memory.state import PROGRESS_S
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.cli.memory import guard_conditions
from valkeyctl.dataplane.auth.acl import ADMIN, REPLICATION
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.model import ServerView
from valkeyctl.kube.labels import MEMORY_LIMIT_VARIABLE
from valkeyctl.kube.pods.discovery import MemberDiscovery

LIMIT, IDLE = 256 * MIB, 100 * MIB
THROTTLED, CRITICAL = MemoryBudget(LIMIT).critical_at - 1, MemoryBudget(LIMIT).critical_at


@pytest.fixture(autouse=True)
def cgroups(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give every Pod a cgroup directory."""
    configure, environment = Pod.configure, cast("Any", Pod).environment.fget

    def configure_with_cgroup(pod: Pod, settings: Any) -> None:
        configure(pod, settings)
        (pod.folder / "memory.max").write_text(f"{LIMIT}\n")
        (pod.folder / "memory.current").write_text(f"{LIMIT}\n")
        (pod.folder / "cgroup.procs").write_text("")
        report(pod, IDLE)

    monkeypatch.setattr(Pod, "configure", configure_with_cgroup)
    monkeypatch.setattr(Pod, "environment", property(lambda pod: environment(pod) | {"VALKEY_CGROUP": str(pod.folder)}))


def declare_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Put the limit into the Pod template, so that the agents derive no directives from it."""
    environment = cast("Any", Pod).environment.fget
    monkeypatch.setattr(
        Pod, "environment", property(lambda pod: environment(pod) | {MEMORY_LIMIT_VARIABLE: str(LIMIT)})
    )


def report(pod: Pod, used: int) -> None:
    """Report a cgroup that is at its limit, of which all but `used` bytes are clean page cache."""
    stat = {"anon": used - MIB, "file_dirty": MIB, "inactive_file": LIMIT - used, "active_file": MIB}
    _replace(pod.folder / "memory.stat", "".join(f"{name} {value}\n" for name, value in stat.items()))


def _replace(path: Path, text: str) -> None:
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


def info(pods: GroupPods, member: Member = FIRST) -> dict[str, Any]:
    with pods.client(member) as client:
        return cast("dict[str, Any]", client.info())


def client_limit(pods: GroupPods) -> int:
    return int(cast("list[str]", pods.execute(FIRST, "CONFIG", "GET", "maxmemory-clients"))[1])


def has_child(pods: GroupPods, member: Member = FIRST) -> bool:
    fields = info(pods, member)
    return bool(fields["rdb_bgsave_in_progress"] or fields["aof_rewrite_in_progress"])


def fork(pods: GroupPods, *command: str, member: Member = FIRST, key_delay_us: int = 10_000_000) -> ServerConnection:
    """Start a child that by default never ends, report a high usage, and return the connection of `command`."""
    pod = pods.pods[member]
    pods.execute(member, "CONFIG", "SET", "rdb-key-save-delay", key_delay_us)
    link = connect_authenticated(pod.address, PORT, [SYSTEM_PASSWORDS[ADMIN].encode()], 5, user=ADMIN)
    link.send(command)
    eventually(lambda: has_child(pods, member), pods)
    children = subprocess.check_output(["pgrep", "-P", str(info(pods, member)["process_id"])], text=True)
    _replace(pod.folder / "cgroup.procs", children)
    report(pod, THROTTLED)
    return link


def throttle(pods: GroupPods, member: Member = FIRST) -> None:
    """Start an AOF rewrite on a member that never ends, and wait until s0-0 is paused."""
    assert info(pods)["paused_actions"] == "none"
    fork(pods, "BGREWRITEAOF", member=member).close()
    eventually(lambda: info(pods)["paused_actions"] == "write", pods)


def start_slow_rewrite(pods: GroupPods) -> None:
    """Start a rewrite of about 6 s on s0-0."""
    pods.execute(FIRST, "EVAL", "for n = 1, 6000 do server.call('set', n, n) end", 0)
    fork(pods, "BGREWRITEAOF", key_delay_us=900).close()


def stalls(pods: GroupPods) -> list[float]:
    return [float(seconds) for seconds in re.findall(r"resuming writes after (\S+) s", pods.logs())]


def conditions(pods: GroupPods) -> dict[str, str]:
    """Return the messages of `valkeyctl status` about the guard, by reason."""
    discovery = MemberDiscovery(pods.api, NAMESPACE, INSTANCE, PORT)
    server = Mock(ServerView, endpoint=Mock(pod=pods.pods[FIRST].name), memory=None)
    return {one.reason: one.message for one in guard_conditions(discovery, Mock(), [server])}


@pytest.mark.parametrize("topology", [LEASE, SENTINEL])
def test_long_pause_causes_no_failover(version: str, topology: str) -> None:
    with formed_group(version, topology, replicas=1) as (pods, keys):
        start_slow_rewrite(pods)
        eventually(lambda: not has_child(pods) and info(pods)["paused_actions"] == "none", pods)
        eventually(lambda: max(stalls(pods), default=0) > LEASE_DURATION_S, pods, 5)
        assert (info(pods)["role"], info(pods)["aof_last_bgrewrite_status"]) == ("master", "ok")
        assert pods.settled(FIRST)
        assert pods.has_keys(SECOND, keys | pods.fill(60))


@core_on_newest
def test_guard_keeps_a_longer_pause_and_allows_a_switchover(version: str) -> None:
    with formed_group(version, LEASE, replicas=1) as (pods, keys):
        pod = pods.pods[FIRST]
        assert info(pods)["maxmemory"] == LIMIT * 70 // 100, "the Pod template has no limit"
        throttle(pods)
        pods.execute(FIRST, "CLIENT", "PAUSE", 600_000, "WRITE")
        report(pod, CRITICAL)
        eventually(lambda: not has_child(pods), pods)
        report(pod, IDLE)
        eventually(lambda: "resuming writes" in pod.log(), pods)
        assert info(pods)["paused_timeout_milliseconds"] > 300_000
        pods.execute(FIRST, "CLIENT", "UNPAUSE")

        pods.execute(FIRST, "CLIENT", "PAUSE", THROTTLE_PAUSE_MS, "WRITE")  # The longest that the guard sends.
        assert "CLIENT PAUSE" not in run_prestop(pods, FIRST)
        eventually(lambda: pods.settled(SECOND), pods)
        assert pods.has_keys(SECOND, keys)


def test_child_is_ended_without_the_agent(version: str) -> None:
    with formed_group(version, MANUAL, replicas=1) as (pods, _):
        throttle(pods)
        pods.pods[FIRST].kill_agent()
        report(pods.pods[FIRST], CRITICAL)
        eventually(lambda: not has_child(pods) and info(pods)["paused_actions"] == "none", pods)


def test_replica_pauses_its_primary_briefly_and_keeps_applying_the_stream(version: str) -> None:
    with formed_group(version, SENTINEL, replicas=1) as (pods, _):
        throttle(pods, SECOND)
        assert info(pods, SECOND)["paused_actions"] == "none"
        eventually(lambda: not has_child(pods, SECOND), pods)
        eventually(lambda: stalls(pods), pods)
        assert max(stalls(pods)) < PROGRESS_S + 1
        assert pods.settled(FIRST)


def test_client_that_keeps_sending_during_the_pause_is_disconnected(version: str) -> None:
    with formed_group(version, MANUAL, replicas=1) as (pods, _):
        start_slow_rewrite(pods)
        eventually(lambda: info(pods)["paused_timeout_milliseconds"] > 2000, pods)
        with pods.open_connection(FIRST) as patient, pods.open_connection(FIRST) as streaming:
            patient.send(("SET", "patient", "1"))
            with suppress(ConnectionResetError):
                for _ in range(16):
                    streaming.send(*[("SET", "streaming", b"x" * 1024)] * 1024)
            eventually(streaming.is_closed, pods)
            assert not patient.is_closed()
            assert info(pods)["evicted_clients"] == 1
            assert client_limit(pods) >= LIMIT // 8
            eventually(lambda: "queued in a pause" in conditions(pods).get("ClientsDisconnected", ""), pods)


def test_blocked_full_sync_is_ended_for_the_replica_buffer_but_not_for_a_full_backlog(
    version: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write(mib: int) -> None:
        for _ in range(mib):
            pods.execute(FIRST, "SET", "large", "x" * MIB)

    declare_limit(monkeypatch)
    with formed_group(version, MANUAL, replicas=1) as (pods, _), ExitStack() as connections:
        # The backlog alone exceeds 70% of the replicas' buffer limit.
        pods.execute(FIRST, "CONFIG", "SET", "client-output-buffer-limit", "replica 58mb 0 0")
        pods.execute(FIRST, "CONFIG", "SET", "repl-backlog-size", "42mb", "rdb-key-save-delay", 1_000_000)
        write(46)
        password = SYSTEM_PASSWORDS[REPLICATION].encode()
        replica = connections.enter_context(
            connect_authenticated(pods.pods[FIRST].address, PORT, [password], 5, user=REPLICATION)
        )
        replica.send(("PSYNC", "?", "-1"))
        eventually(lambda: has_child(pods), pods)
        time.sleep(3)
        assert "memory:" not in pods.pods[FIRST].log()
        write(32)
        pods.execute(FIRST, "SET", "large", "x" * 12 * MIB)
        eventually(lambda: "ended a fork or full sync" in pods.pods[FIRST].log(), pods)


@pytest.mark.parametrize("command", ["PSYNC ? -1", "SYNC", "BGSAVE"])
def test_guest_stalls_writes_briefly_and_fails_with_a_limit(version: str, command: str) -> None:
    with formed_group(version, MANUAL, replicas=1) as (pods, _):
        for _attempt in range(3):
            with fork(pods, *command.split()):
                eventually(lambda: not has_child(pods), pods)
            report(pods.pods[FIRST], IDLE)
            time.sleep(1)  # The agent must read the usage before the next fork.
        assert 1 < max(stalls(pods)) < PROGRESS_S + 1
        assert len(stalls(pods)) == 1, "the retries get no wait"
        eventually(lambda: "a memory limit of about" in conditions(pods).get("ChildProcessEnded", ""), pods)
        assert pods.has_keys(SECOND, pods.fill(60))


def test_client_buffers_borrow_the_memory_that_the_data_does_not_use(version: str) -> None:
    with formed_group(version, MANUAL, replicas=1) as (pods, _), ExitStack() as connections:
        eventually(lambda: client_limit(pods) > LIMIT // 4, pods)
        links = [connections.enter_context(pods.open_connection(FIRST)) for _ in range(4)]
        links[0].execute(("SET", "small", bytes(1000)), ("SET", "large", bytes(15_000_000)))
        assert links[0].execute(*[("GET", "small")] * 60_000) == [bytes(1000)] * 60_000
        for link in links[1:]:
            link.send(("GET", "large"))
        assert links[0].execute(("GET", "large")) == [bytes(15_000_000)]
        assert links[0].execute(("SET", "large", bytes(40_000_000)), ("WAIT", 1, 0)) == [b"OK", 1]
        fields = info(pods)
        assert (fields["evicted_clients"], fields["client_output_buffer_limit_disconnections"]) == (0, 0)

        for link in links[1:]:
            link.close()
        links[0].execute(*(("SETRANGE", f"filler{number}", 7 * MIB - 64, "x") for number in range(17)))
        eventually(lambda: client_limit(pods) == LIMIT // 8, pods)


def test_standby_stops_reading_from_its_source_while_a_member_forks(version: str, tmp_path: Path) -> None:
    with (
        source_server(tmp_path, version) as source,
        new_instance(version, 1, lease=True, **{"repl-timeout": "60"}) as pods,
        source.client() as client,
    ):
        client.mset({f"key{number}": "value" for number in range(8000)})
        pods.pulumi_up(source_input(source))
        assert info(pods)["master_host"] == "127.0.0.1"
        for member in (FIRST, SECOND):
            fork(pods, "BGREWRITEAOF", member=member, key_delay_us=900).close()
            eventually(lambda member=member: "delaying writes" in pods.pods[member].log(), pods)
            client.set("first", "value")
            time.sleep(2)  # A real cgroup would show the growth of a buffer sooner.
            for _ in range(30):
                client.set("large", bytes(MIB))
            client.set("last", str(member))
            time.sleep(1)
            assert not pods.has_keys(SECOND, {"last": str(member)})
            assert info(pods)["mem_clients_normal"] < 4 * MIB, "the stream waits in the source"
            report(pods.pods[member], CRITICAL)
            eventually(lambda member=member: pods.has_keys(SECOND, {"last": str(member)}), pods)
            report(pods.pods[member], IDLE)
        assert cast("dict[str, Any]", client.info())["sync_full"] == 1


def test_standby_stops_following_a_source_that_outgrows_it(
    version: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    declare_limit(monkeypatch)
    with (
        source_server(tmp_path, version) as source,
        new_instance(version, 1, maxmemory="20mb") as pods,
        source.client() as client,
    ):
        client.set("first", "value")
        pods.pulumi_up(source_input(source))
        # The hash tables take half of the memory of these keys.
        for first in range(0, 900_000, 10_000):
            client.eval(f"for n = {first}, {first + 9999} do server.call('set', n, n, 'ex', 9999) end", 0)
            time.sleep(0.05)
        eventually(lambda: "does not fit into `maxmemory`" in pods.pods[FIRST].log(), pods)
        for member in (FIRST, SECOND):
            assert pods.has_keys(member, {"first": "value"})
            assert info(pods, member)["used_memory"] < 45 * MIB
        client.flushall()
        client.set("again", "value")
        eventually(lambda: pods.has_keys(SECOND, {"again": "value"}), pods)
