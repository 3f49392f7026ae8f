"""Recovery of a separate local cluster from killed processes and from an interrupted `up` or `down`."""

import os
import signal
import subprocess
from collections.abc import Iterator

import pytest

from tests.e2e.harness.kube import eventually
from tests.e2e.platform.host import kill, processes_of, running
from tests.e2e.platform.isolated_cluster import INTERRUPT_DELAYS_S, IsolatedCluster, interrupt, isolated_cluster
from tests.e2e.platform.platform import init_pid


@pytest.fixture(scope="module")
def reused_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[IsolatedCluster]:
    """Provide a separate cluster that the tests of this module break and restart."""
    with isolated_cluster(tmp_path_factory.mktemp("reused")) as cluster:
        yield cluster


def test_up_restarts_killed_cluster_and_keeps_etcd_data(reused_cluster: IsolatedCluster) -> None:
    reused_cluster.up()
    reused_cluster.kubectl("create", "configmap", "kept", "--from-literal=key=value")
    kill(processes_of(reused_cluster.cluster_id))
    restarted = reused_cluster.up()
    assert "recreating" not in restarted.err
    assert reused_cluster.kubectl("get", "configmap", "kept", "-o", "jsonpath={.data.key}") == "value"


@pytest.mark.parametrize("machine", ["control-plane", "node2"])
def test_up_restarts_only_the_killed_machine(reused_cluster: IsolatedCluster, machine: str) -> None:
    reused_cluster.up()
    others = {name: init_pid(name, reused_cluster.state) for name in ("control-plane", "node1", "node2", "node3")}
    os.kill(others.pop(machine), signal.SIGKILL)
    assert "recreating" not in reused_cluster.up().err
    assert {name: init_pid(name, reused_cluster.state) for name in others} == others


def test_killed_services_are_restarted_automatically(reused_cluster: IsolatedCluster) -> None:
    reused_cluster.up()
    for program in ("etcd", "kube-apiserver", "containerd", "kubelet", "kube-proxy", "coredns"):
        kill(running(reused_cluster.cluster_id, program))
    eventually(
        "`local status` reports a healthy cluster",
        lambda: reused_cluster.run("status").code == 0,
        timeout_s=90,
        pause_s=1,
    )


def test_up_succeeds_after_repeated_interruptions(cluster: IsolatedCluster) -> None:
    for after_s in INTERRUPT_DELAYS_S:
        interrupt(cluster.start("up"), after_s)
    cluster.up()


def test_down_completes_an_interrupted_down(cluster: IsolatedCluster) -> None:
    cluster.up()
    interrupt(cluster.start("down"), 0.5)
    cluster.down()
    assert cluster.leftovers() == []


def test_down_does_not_kill_process_that_reused_a_pid(cluster: IsolatedCluster) -> None:
    cluster.up()
    with subprocess.Popen(["sleep", "120"]) as unrelated:
        file = cluster.folder / "machines" / "node3" / "pid"
        text = file.read_text()
        file.write_text(text.replace(str(init_pid("node3", cluster.state)), str(unrelated.pid)))
        cluster.down()
        assert unrelated.poll() is None
        unrelated.kill()
