"""The agent's process lifecycle: crashes, freezes, SIGTERM handling and idle wakeups."""

from __future__ import annotations

import ctypes
import re
import signal
import subprocess
import time
from pathlib import Path

import pytest

from tests.agent import cluster
from tests.agent.pods import CHECKOUT, Pods, eventually
from tests.dataplane.cluster_helpers import key_in
from valkeyctl.dataplane.model import Member

SPEC = cluster.SPEC
# An upper bound for an idle agent, whose threads each poll a few times per second.
MAX_WAKEUPS_PER_S = 25
PRIMARY, REPLICA = Member(0, 0), Member(0, 1)


def test_agent_restart_does_not_restart_server() -> None:
    with Pods(SPEC, "9.1") as pods:
        cluster.form(pods)
        pod = pods.pods[PRIMARY]
        before = pods.execute(PRIMARY, "INFO", "server")
        pod.kill_agent()
        pods.execute(PRIMARY, "SET", key_in(SPEC.layout[0], 1), "x")
        pod.start_agent()
        eventually(lambda: pod.probe("/ready")[0] == 200, pods)
        assert _run_id(pods.execute(PRIMARY, "INFO", "server")) == _run_id(before)


@pytest.mark.core
def test_server_does_not_restart_until_agent_is_back() -> None:
    """The server must not restart without an agent. Valkey's own election promotes its replica meanwhile."""
    with Pods(SPEC, "9.1") as pods:
        cluster.form(pods)
        keys = cluster.fill(pods, 0)
        pod = pods.pods[PRIMARY]
        pod.kill_agent()
        pod.kill_server()
        eventually(lambda: cluster.is_primary(pods, REPLICA), pods)
        time.sleep(1.0)
        assert not pod.is_listening()
        pod.start_agent()
        eventually(lambda: cluster.ready(pods) and not cluster.is_primary(pods, PRIMARY), pods)
        assert cluster.has_keys(pods, REPLICA, keys)


def test_server_does_not_restart_while_agent_is_frozen() -> None:
    with Pods(SPEC, "9.1") as pods:
        cluster.form(pods)
        keys = cluster.fill(pods, 0)
        pod = pods.pods[PRIMARY]
        assert pod.agent is not None
        pod.agent.send_signal(signal.SIGSTOP)
        pod.kill_server()
        eventually(lambda: cluster.is_primary(pods, REPLICA), pods)
        assert not pod.is_listening()
        pod.agent.send_signal(signal.SIGCONT)
        eventually(lambda: cluster.ready(pods) and not cluster.is_primary(pods, PRIMARY), pods)
        assert cluster.has_keys(pods, REPLICA, keys)


def test_agent_exits_on_sigterm_delivered_to_worker_thread() -> None:
    """The kernel may deliver a process's signal to any of its threads, although it usually picks the main one."""
    with Pods(SPEC, "9.1") as pods:
        cluster.form(pods)
        agent = pods.pods[PRIMARY].agent
        assert agent is not None
        threads = {int(item.name) for item in Path(f"/proc/{agent.pid}/task").iterdir()}
        assert ctypes.CDLL(None).tgkill(agent.pid, max(threads - {agent.pid}), signal.SIGTERM) == 0
        assert agent.wait(5) == 0


def test_start_script_exits_on_sigterm_while_waiting_for_agent() -> None:
    """The script is PID 1 in its container, where SIGTERM is ignored unless it has a handler."""
    with Pods(SPEC, "9.1") as pods:
        cluster.form(pods)
        pod = pods.pods[PRIMARY]
        pod.kill_agent()
        pod.stopped = True
        pod.kill_server()
        script = str(CHECKOUT / "valkey_components" / "scripts" / "start.sh")
        waiting = subprocess.Popen(["sh", script], env=pod.environment)
        time.sleep(0.5)
        assert waiting.poll() is None
        waiting.terminate()
        assert waiting.wait(5) == 143


def test_idle_agent_rarely_wakes_up() -> None:
    """Wakeups are independent of the machine's speed. `bench/` measures the CPU time."""
    with Pods(SPEC, "9.1") as pods:
        cluster.form(pods)
        time.sleep(3.0)
        before = {member: _wakeups(pod.agent) for member, pod in pods.pods.items()}
        time.sleep(10.0)
        per_second = {member: (_wakeups(pod.agent) - before[member]) / 10.0 for member, pod in pods.pods.items()}
        assert max(per_second.values()) < MAX_WAKEUPS_PER_S, per_second
        assert min(per_second.values()) > 0, "an agent is not polling its server"


def _run_id(info: object) -> str:
    return next(line for line in str(info).splitlines() if line.startswith("run_id:"))


def _wakeups(process: subprocess.Popen[bytes] | None) -> int:
    """Return the total voluntary context switches of the process's current threads."""
    assert process is not None
    statuses = Path(f"/proc/{process.pid}/task").glob("*/status")
    return sum(int(re.findall(r"^voluntary_ctxt_switches:\s+(\d+)$", item.read_text(), re.M)[0]) for item in statuses)
