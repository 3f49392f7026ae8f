"""Injection and repair of node and network faults in the local cluster."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.platform.platform import TIMED_OUT, Namespace, local, node_is_ready

pytestmark = pytest.mark.usefixtures("repaired")


def _start_servers(namespace: Namespace) -> dict[int, str]:
    """Start a server on each node, and return the addresses by node number."""
    for number in (1, 2, 3):
        namespace.server(f"on{number}", nodeName=f"node{number}")
    return {number: namespace.address(f"on{number}") for number in (1, 2, 3)}


def test_killed_node_is_unreachable_until_restarted(kube: Kube, namespace: Namespace) -> None:
    addresses = _start_servers(namespace)
    killed = local("node", "kill", "2")
    assert killed.code == 0, killed.err
    assert namespace.reply("on1", addresses[2]) == TIMED_OUT  # a timeout, not a refused connection
    namespace.wait_for_reply("PONG", "on1", addresses[3])
    assert local("status").code == 1
    eventually("node2 is NotReady", lambda: not node_is_ready(kube, "node2"), timeout_s=60)

    started = local("node", "start", "2")
    assert started.code == 0, started.err
    assert node_is_ready(kube, "node2")
    assert local("status").code == 0
    # The same Pod comes back with a restarted container.
    eventually(
        "Pod on2 replies to PING again",
        lambda: namespace.reply("on1", namespace.address("on2")) == "PONG",
        timeout_s=60,
    )
    pod = kube.get("pods", namespace.name, "on2")
    assert pod is not None
    assert pod["status"]["containerStatuses"][0]["restartCount"] >= 1


def test_stopped_kubelet_leaves_containers_running(kube: Kube, namespace: Namespace) -> None:
    addresses = _start_servers(namespace)
    assert local("node", "stop", "3").code == 0
    eventually("node3 is NotReady", lambda: not node_is_ready(kube, "node3"), timeout_s=60)
    namespace.wait_for_reply("PONG", "on1", addresses[3])
    started = local("node", "start", "3")
    assert started.code == 0, started.err
    pod = namespace.ready("on3")
    assert pod["status"]["containerStatuses"][0]["restartCount"] == 0


def test_frozen_node_resumes_with_its_data(namespace: Namespace) -> None:
    addresses = _start_servers(namespace)
    namespace.reply("on2", "127.0.0.1", "SET", "key", "value")
    assert local("node", "freeze", "2").code == 0
    assert namespace.reply("on1", addresses[2]) == TIMED_OUT
    started = local("node", "start", "2")
    assert started.code == 0, started.err
    namespace.wait_for_reply("value", "on1", addresses[2], "GET", "key")


def test_cut_between_two_nodes_does_not_affect_the_third(namespace: Namespace) -> None:
    addresses = _start_servers(namespace)
    assert local("cut", "1", "2").code == 0
    assert namespace.reply("on1", addresses[2]) == TIMED_OUT
    assert namespace.reply("on2", addresses[1]) == TIMED_OUT
    namespace.wait_for_reply("PONG", "on1", addresses[3])
    namespace.wait_for_reply("PONG", "on3", addresses[2])
    status = local("status")
    assert "dropping all packets from node1 to node2" in status.out
    assert local("heal", "2", "1").code == 0
    namespace.wait_for_reply("PONG", "on1", addresses[2])


def test_cut_blocks_established_connections(kube: Kube, namespace: Namespace) -> None:
    addresses = _start_servers(namespace)
    ping_twice = ["sh", "-c", f"(echo PING; sleep 12; echo PING; sleep 2) | timeout 16 valkey-cli -h {addresses[2]}"]
    with ThreadPoolExecutor(1) as pool:
        pings = pool.submit(kube.execute, namespace.name, "on1", ping_twice)
        received_ping = lambda: "cmd=ping" in namespace.reply("on2", "127.0.0.1", "CLIENT", "LIST")  # noqa: E731
        eventually("the server has received the first PING", received_ping, timeout_s=8)
        assert local("cut", "1", "2").code == 0
        assert pings.result().out.split() == ["PONG"]


def test_one_way_cut_drops_only_one_direction(namespace: Namespace) -> None:
    addresses = _start_servers(namespace)
    assert local("cut", "1", "2", "--one-way").code == 0
    # Dropping replies would also block connections in the other direction, so check the direction in `status`.
    assert namespace.reply("on1", addresses[2]) == TIMED_OUT
    assert "all packets from node2" not in local("status").out
    assert local("heal").code == 0
    namespace.wait_for_reply("PONG", "on1", addresses[2])


def test_partial_packet_loss_lets_some_traffic_through(namespace: Namespace) -> None:
    addresses = _start_servers(namespace)
    assert local("cut", "1", "3", "--loss", "20").code == 0
    assert "20% of packets" in local("status").out
    eventually("a PING succeeds", lambda: namespace.reply("on1", addresses[3]) == "PONG", timeout_s=30)


def test_node_cut_from_api_server_still_serves_traffic(kube: Kube, namespace: Namespace) -> None:
    addresses = _start_servers(namespace)
    assert local("cut", "2", "api").code == 0
    eventually("node2 is NotReady", lambda: not node_is_ready(kube, "node2"), timeout_s=60)
    namespace.wait_for_reply("PONG", "on1", addresses[2])
    assert local("heal", "2", "api").code == 0
    eventually("node2 is Ready again", lambda: node_is_ready(kube, "node2"), timeout_s=60)


def test_network_cut_survives_node_restart(kube: Kube, namespace: Namespace) -> None:
    addresses = _start_servers(namespace)
    assert local("cut", "3", "others").code == 0
    assert local("node", "kill", "3").code == 0
    started = local("node", "start", "3")
    assert started.code == 0, started.err
    eventually(
        "Pod on3 is running again", lambda: kube.execute(namespace.name, "on3", ["true"]).code == 0, timeout_s=60
    )
    assert namespace.reply("on3", addresses[1]) == TIMED_OUT


def test_up_repairs_every_fault(namespace: Namespace) -> None:
    _start_servers(namespace)
    for command in (("node", "kill", "1"), ("node", "stop", "2"), ("cut", "2", "3"), ("node", "freeze", "3")):
        result = local(*command)
        assert result.code == 0, result.err
    repaired = local("up")
    assert repaired.code == 0, repaired.err
    assert "recreating" not in repaired.err
    for pod in ("on1", "on2", "on3"):
        # The node is up, but the container may still be starting.
        eventually(f"{pod} replies to PING", lambda name=pod: _replies_to_ping(namespace, name), timeout_s=60)
    namespace.wait_for_reply("PONG", "on2", namespace.address("on3"))


def _replies_to_ping(namespace: Namespace, pod: str) -> bool:
    return namespace.reply(pod, "127.0.0.1") == "PONG"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("node", "kill", "4"), "there is no node 4"),
        (("cut", "1", "node9"), "unknown machine 'node9'"),
        (("cut", "1", "1"), "the same machine"),
        (("heal", "1"), "heal takes two machines"),
    ],
)
def test_invalid_arguments_are_rejected_without_traceback(arguments: tuple[str, ...], message: str) -> None:
    result = local(*arguments)
    assert result.code in (1, 2)
    assert message in result.err
    assert "Traceback" not in result.err
