"""Names and addresses of a cluster, and the component configuration derived from them."""

from itertools import combinations
from pathlib import Path

import pytest
import yaml

from dev.local.cluster import node
from dev.local.cluster.layout import HOST_LINKS, Layout
from dev.local.paths import state_dir

LAYOUT = Layout(Path("/somewhere/state"))


@pytest.mark.parametrize(("variable", "version"), [("", 4), ("1", 6)])
def test_subnets_and_addresses_do_not_overlap(monkeypatch: pytest.MonkeyPatch, variable: str, version: int) -> None:
    monkeypatch.setenv("LOCAL_IPV6", variable)
    layout = Layout(state_dir())
    subnets, pods = layout.subnets, [cluster_node.pods for cluster_node in layout.nodes]
    networks = [subnets.fabric, subnets.services, subnets.load_balancers, *pods]
    assert {(network.version, network.is_private) for network in networks} == {(version, True)}
    assert not [(a, b) for a, b in combinations([*networks, HOST_LINKS], 2) if a.overlaps(b)]
    assert all(network[-1] in subnets.pods for network in pods)
    addresses = {layout.control_plane_address, *(cluster_node.address for cluster_node in layout.nodes)}
    assert len(addresses) == 4
    assert all(address in subnets.fabric for address in addresses)


def test_two_clusters_use_different_host_resources() -> None:
    other = Layout(Path("/somewhere/else"))
    assert LAYOUT.id != other.id
    assert LAYOUT.host_device != other.host_device
    assert next(iter(LAYOUT.host_links())) != next(iter(other.host_links()))
    assert Layout(Path("/somewhere/state")).id == LAYOUT.id


def test_node_accepts_no_anonymous_request_and_changes_no_host_setting() -> None:
    files = node.files(LAYOUT, LAYOUT.node(3), "registry/pause:1", Path("/plugins"))
    etc = LAYOUT.machine_folder("node3") / "etc"
    assert yaml.safe_load(files[etc / "kubelet.yaml"])["authentication"]["anonymous"] == {"enabled": False}
    # Any other value would change the host's conntrack settings.
    assert yaml.safe_load(files[etc / "kube-proxy.yaml"])["conntrack"]["maxPerCore"] == 0
