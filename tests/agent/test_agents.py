"""The agent's process lifecycle: crashes, freezes, SIGTERM handling and idle wakeups."""

from __future__ import annotations

import ctypes
import re
import signal
import subprocess
import time
from pathlib import Path

import pytest

from tests.agent import scenes
from tests.agent.pods import CHECKOUT, Pods, eventually
from tests.dataplane.cluster_helpers import key_in
from valkeyctl.dataplane.model import Member

SPEC = scenes.SPEC
# An upper bound for an idle agent, whose threads each poll a few times per second.
WAKES_IN_A_SECOND = 25
ONE, OTHER = Member(0, 0), Member(0, 1)


def test_an_agent_that_ends_leaves_its_server_alone() -> None:
    with Pods(SPEC, "9.1") as pods:
        scenes.formed(pods)
        pod = pods.pods[ONE]
        before = pods.ask(ONE, "INFO", "server")
        pod.kill_agent()
        pods.ask(ONE, "SET", key_in(SPEC.layout[0], 1), "x")
        pod.start_agent()
        eventually(lambda: pod.probe("/ready")[0] == 200, pods)
        assert _run_id(pods.ask(ONE, "INFO", "server")) == _run_id(before)


@pytest.mark.core
def test_a_server_that_died_beside_a_dead_agent_waits_for_the_next_agent() -> None:
    """The server must not restart without an agent. Valkey's own election promotes its replica meanwhile."""
    with Pods(SPEC, "9.1") as pods:
        scenes.formed(pods)
        keys = scenes.fill(pods, 0)
        pod = pods.pods[ONE]
        pod.kill_agent()
        pod.kill_server()
        eventually(lambda: scenes.is_primary(pods, OTHER), pods)
        time.sleep(1.0)
        assert not pod.listens()
        pod.start_agent()
        eventually(lambda: scenes.ready(pods) and not scenes.is_primary(pods, ONE), pods)
        assert scenes.held_by(pods, OTHER, keys)


def test_a_frozen_agent_holds_its_server_until_it_thaws() -> None:
    with Pods(SPEC, "9.1") as pods:
        scenes.formed(pods)
        keys = scenes.fill(pods, 0)
        pod = pods.pods[ONE]
        assert pod.agent is not None
        pod.agent.send_signal(signal.SIGSTOP)
        pod.kill_server()
        eventually(lambda: scenes.is_primary(pods, OTHER), pods)
        assert not pod.listens()
        pod.agent.send_signal(signal.SIGCONT)
        eventually(lambda: scenes.ready(pods) and not scenes.is_primary(pods, ONE), pods)
        assert scenes.held_by(pods, OTHER, keys)


def test_ends_at_once_when_it_is_asked_to() -> None:
    with Pods(SPEC, "9.1") as pods:
        scenes.formed(pods)
        pod = pods.pods[ONE]
        assert pod.agent is not None
        pod.agent.terminate()
        assert pod.agent.wait(5) == 0


def test_ends_whichever_thread_hears_of_it() -> None:
    """The kernel may deliver a process's signal to any of its threads, although it usually picks the main one."""
    with Pods(SPEC, "9.1") as pods:
        scenes.formed(pods)
        agent = pods.pods[ONE].agent
        assert agent is not None
        threads = {int(item.name) for item in Path(f"/proc/{agent.pid}/task").iterdir()}
        assert ctypes.CDLL(None).tgkill(agent.pid, max(threads - {agent.pid}), signal.SIGTERM) == 0
        assert agent.wait(5) == 0


def test_a_container_that_waits_ends_when_it_is_asked_to() -> None:
    """The script is PID 1 in its container, where SIGTERM is ignored unless it has a handler."""
    with Pods(SPEC, "9.1") as pods:
        scenes.formed(pods)
        pod = pods.pods[ONE]
        pod.kill_agent()
        pod.stopped = True
        pod.kill_server()
        script = str(CHECKOUT / "components" / "scripts" / "start.sh")
        waiting = subprocess.Popen(["sh", script], env=pod.environment)
        time.sleep(0.5)
        assert waiting.poll() is None
        waiting.terminate()
        assert waiting.wait(5) == 143


def test_hardly_wakes_at_rest() -> None:
    """Wakeups are independent of the machine's speed. `bench/` measures the CPU time."""
    with Pods(SPEC, "9.1") as pods:
        scenes.formed(pods)
        time.sleep(3.0)
        before = {member: _wakes(pod.agent) for member, pod in pods.pods.items()}
        time.sleep(10.0)
        per_second = {member: (_wakes(pod.agent) - before[member]) / 10.0 for member, pod in pods.pods.items()}
        assert max(per_second.values()) < WAKES_IN_A_SECOND, per_second
        assert min(per_second.values()) > 0, "nobody is watching"


def _run_id(info: object) -> str:
    return next(line for line in str(info).splitlines() if line.startswith("run_id:"))


def _wakes(process: subprocess.Popen[bytes] | None) -> int:
    """Return the total voluntary context switches of the process's current threads."""
    assert process is not None
    statuses = Path(f"/proc/{process.pid}/task").glob("*/status")
    return sum(int(re.findall(r"^voluntary_ctxt_switches:\s+(\d+)$", item.read_text(), re.M)[0]) for item in statuses)
