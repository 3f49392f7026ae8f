"""`valkeyctl switchover`, `replace` and `history` in each topology, with only the documented Role for on-call."""

import json
import logging
import re
import time

import pytest

from dev.bench.relay import distant_api_server
from tests.e2e.harness import rbac, replication
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.program import PulumiError
from tests.e2e.harness.sandbox import INSTANCE, small
from valkeyctl.kube.labels import CLUSTER, FAILOVER, REPLICA

VOLUMES = {"size": "64Mi", "reclaimPolicy": "Delete"}
ROUND_TRIP_S = 0.2
MAX_ROUND_TRIPS = 30
log = logging.getLogger(__name__)


def deploy(sandbox, architecture):
    """Return an instance with one replica per shard, whose spec pins the primary of shard 0 to ordinal 0."""
    if architecture != CLUSTER:
        return replication.deploy_group(sandbox, architecture, replicas=1, persistence=VOLUMES, primary=0)
    stack = sandbox.stack(config=small(primaries={"0": 0}))
    stack.up()
    return Cluster(sandbox.kube, stack, sandbox.client(stack))


@pytest.mark.parametrize("architecture", [CLUSTER, FAILOVER, REPLICA])
def test_primary_leaves_a_suspect_node_and_its_member_is_replaced(sandbox, architecture, tmp_path):
    instance = deploy(sandbox, architecture)
    stack, suspect, successor = instance.stack, f"{INSTANCE}-s0-0", f"{INSTANCE}-s0-1"
    deployment = Deployment(stack, (instance,))
    kubeconfig = tmp_path / "on-call"
    rbac.write_deployer_kubeconfig(sandbox.kube, stack.namespace, kubeconfig, role_name=rbac.ON_CALL, account="on-call")

    def valkeyctl(*arguments, config=kubeconfig):
        return stack.valkeyctl(*arguments, "--namespace", stack.namespace, "--kubeconfig", str(config))

    node = instance.pods()[suspect]["spec"]["nodeName"]
    with pytest.raises(PulumiError, match=r"(?s)spec pins s0-0.*--yes"):
        valkeyctl("switchover", INSTANCE, "--off-node", node)

    deployment.write(100)
    with deployment.writing(must_recover=True):
        valkeyctl("switchover", INSTANCE, "--off-node", node, "--reason", "ECC errors", "--yes")
    (status,) = json.loads(valkeyctl("status", INSTANCE, "--json"))
    assert node not in {member["node"] for member in status["members"] if member["role"] == "primary"}
    with pytest.raises(PulumiError, match="override"):
        valkeyctl("switchover", INSTANCE, "--to", suspect, "--yes")

    valkeyctl("override", "end", INSTANCE, f"node/{node}", "--yes")
    with distant_api_server(kubeconfig, tmp_path / "distant", ROUND_TRIP_S) as relay:
        started = time.monotonic()
        valkeyctl("switchover", INSTANCE, "--to", suspect, "--yes", config=tmp_path / "distant")
        log.warning("%d round trips, %.1f s", relay.round_trips, time.monotonic() - started)

    before = deployment.pod_uids()[suspect]
    with deployment.writing(must_recover=True):
        valkeyctl("replace", INSTANCE, suspect, "--yes")
    assert deployment.pod_uids()[suspect] != before
    deployment.assert_nothing_lost()

    entries = json.loads(valkeyctl("history", INSTANCE, "--json"))
    assert {"Update", "Override", "SwitchoverRequested", "Replacement"} <= {entry["kind"] for entry in entries}
    promotions = [(entry["kind"], entry["newPrimary"]) for entry in entries if entry["shard"] == 0]
    assert promotions[-3:] == [("Switchover", pod) for pod in (successor, suspect, successor)]

    preview = stack.run("preview", "--refresh").output
    assert "switch over" in preview, "the pin moves the primary back"
    assert not re.search(r"PersistentVolumeClaim \S+ update", preview), "the new PVC matches the spec"
    assert relay.round_trips < MAX_ROUND_TRIPS
