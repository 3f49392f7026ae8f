"""Names and addresses of a cluster, and the component configuration derived from them."""

import json
from itertools import combinations
from pathlib import Path

import pytest
import yaml

from local.cluster import node
from local.cluster.layout import HOST_LINKS, Layout
from local.paths import state_dir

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


def test_node_config_has_the_node_name_and_addresses() -> None:
    cluster_node = LAYOUT.node(3)
    files = node.files(LAYOUT, cluster_node, "registry/pause:1", Path("/plugins"))
    etc = LAYOUT.machine_folder("node3") / "etc"
    kubelet = yaml.safe_load(files[etc / "kubelet.yaml"])
    assert kubelet["cgroupRoot"] == f"/{LAYOUT.id}/node3"
    assert kubelet["clusterDNS"] == ["10.96.0.10"]
    assert kubelet["maxPods"] == 240
    assert kubelet["authentication"]["anonymous"] == {"enabled": False}
    network = json.loads(files[etc / "cni" / "10-pods.conflist"])
    assert network["name"] == "pods-node3"
    assert network["plugins"][0]["ipam"]["ranges"] == [[{"subnet": "10.244.3.0/24"}]]
    proxy = yaml.safe_load(files[etc / "kube-proxy.yaml"])
    assert proxy["hostnameOverride"] == "node3"
    # Any other value would change the host's conntrack settings.
    assert proxy["conntrack"]["maxPerCore"] == 0
    assert 'sandbox_image = "registry/pause:1"' in files[etc / "containerd.toml"]
    assert 'bin_dir = "/plugins"' in files[etc / "containerd.toml"]
