"""Replicas sign in to servers of their own instance alone: another one may have the same password."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.agent.dataset_pods import FIRST, INSTANCE, OWNER, SECOND, DatasetPods, eventually, pods_of
from tests.agent.pods import NAMESPACE, PASSWORD
from tests.dataplane.servers import Server, new_address
from valkeyctl.kube.desired_state import DeclaredDataset

USER = f"_replica.{INSTANCE}.{NAMESPACE}"


@pytest.fixture
def pods() -> Iterator[DatasetPods]:
    with pods_of("9.1", DeclaredDataset(OWNER, INSTANCE, "replica", 1)) as pods:
        pods.start()
        pods.up()
        eventually(lambda: pods.settled(FIRST), pods)
        yield pods


def test_a_replica_copies_no_server_of_another_instance(pods: DatasetPods) -> None:
    """That has its primary's former address, as when a node starts again and its Pods get each other's."""
    keys, hosts = pods.fill(), pods.root / "hosts"
    right, address, folder = hosts.read_text(), new_address(), pods.root / "stranger"
    folder.mkdir()
    stranger = Server("9.1", address, address, folder, {"requirepass": PASSWORD.decode()}, cluster_mode=False)
    stranger.start()
    try:
        stranger.await_answer()
        with stranger.client() as client:
            client.set("foreign", "key")
            hosts.write_text(right.replace(f"{pods.pods[FIRST].address} ", f"{address} "))
            pods.ask(FIRST, "CLIENT", "KILL", "TYPE", "replica")
            eventually(lambda: USER in [one["username"] for one in client.acl_log()], pods)
            assert pods.held_by(SECOND, keys)
        hosts.write_text(right)
        eventually(lambda: pods.settled(FIRST), pods)
        assert pods.held_by(SECOND, keys)
    finally:
        stranger.kill()


def test_a_primary_that_does_not_know_its_replicas_is_told(pods: DatasetPods) -> None:
    pods.ask(FIRST, "ACL", "DELUSER", USER)
    eventually(lambda: f"didn't know {USER}" in pods.pods[SECOND].log(), pods)
    eventually(lambda: pods.settled(FIRST), pods)
