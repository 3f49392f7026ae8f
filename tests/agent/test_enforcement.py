"""The agents' test of the NetworkPolicy, on a network that filters nothing."""

import json

from tests.agent import cluster
from tests.agent.pods import NODE_TIMEOUT_MS, Pods, eventually
from tests.dataplane.cluster_helpers import spec_of
from valkeyctl.agent.peers.enforcement import PATH, SETTLE_S, Enforcement
from valkeyctl.dataplane.model import Member


def test_open_network_is_reported_only_once_a_plugin_has_had_time() -> None:
    with Pods(spec_of(2, 0, node_timeout_ms=NODE_TIMEOUT_MS, formed=True), "9.1") as pods:
        cluster.form(pods)

        def result() -> str:
            return json.loads(pods.pods[Member(0, 0)].probe(PATH)[1])

        eventually(lambda: result() != Enforcement.UNKNOWN, pods)
        assert result() == Enforcement.PENDING
        eventually(lambda: result() != Enforcement.PENDING, pods, timeout_s=2 * SETTLE_S)
        assert result() == Enforcement.NOT_ENFORCED
