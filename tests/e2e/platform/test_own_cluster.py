"""Recovery of a separate local cluster from killed processes and from an interrupted `up` or `down`."""

import os
import signal
import subprocess
from collections.abc import Iterator

import pytest

from tests.e2e.harness.kube import eventually
from tests.e2e.platform.host import kill, processes_of, running
from tests.e2e.platform.own import MOMENTS_S, Own, interrupt, owned
from tests.e2e.platform.platform import process_one


@pytest.fixture(scope="module")
def standing(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Own]:
    """Provide a separate cluster that the tests of this module break and restart."""
    with owned(tmp_path_factory.mktemp("standing")) as cluster:
        yield cluster


def test_up_brings_back_what_was_killed_with_its_data(standing: Own) -> None:
    standing.up()
    standing.kubectl("create", "configmap", "kept", "--from-literal=key=value")
    kill(processes_of(standing.identity))
    again = standing.up()
    assert "recreating" not in again.err
    assert standing.kubectl("get", "configmap", "kept", "-o", "jsonpath={.data.key}") == "value"


@pytest.mark.parametrize("machine", ["control-plane", "node2"])
def test_up_brings_back_one_machine(standing: Own, machine: str) -> None:
    standing.up()
    others = {name: process_one(name, standing.state) for name in ("control-plane", "node1", "node2", "node3")}
    os.kill(others.pop(machine), signal.SIGKILL)
    assert "recreating" not in standing.up().err
    assert {name: process_one(name, standing.state) for name in others} == others


def test_a_service_that_ends_comes_back_by_itself(standing: Own) -> None:
    standing.up()
    for program in ("etcd", "kube-apiserver", "containerd", "kubelet", "kube-proxy", "coredns"):
        kill(running(standing.identity, program))
    eventually("all is in order again", lambda: standing.run("status").code == 0, timeout_s=90, pause_s=1)


def test_an_up_that_was_interrupted_again_and_again_is_finished_by_the_next(own: Own) -> None:
    for after_s in MOMENTS_S:
        interrupt(own.start("up"), after_s)
    own.up()


def test_an_interrupted_down_is_finished_by_the_next(own: Own) -> None:
    own.up()
    interrupt(own.start("down"), 0.5)
    own.down()
    assert own.remains() == []


def test_a_process_that_took_over_an_id_is_left_alone(own: Own) -> None:
    own.up()
    with subprocess.Popen(["sleep", "120"]) as bystander:
        file = own.folder / "machines" / "node3" / "pid"
        text = file.read_text()
        file.write_text(text.replace(str(process_one("node3", own.state)), str(bystander.pid)))
        own.down()
        assert bystander.poll() is None
        bystander.kill()
