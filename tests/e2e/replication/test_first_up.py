"""The first `pulumi up` of `replica` and `failover` instances: readiness, idempotence and status."""

import json
import time
from datetime import datetime

import pytest

from tests.e2e.harness.replication import ReplicationGroup, uids
from valkeyctl.dataplane.replication.model import MEMBER_TIMEOUT_S

pytestmark = pytest.mark.xdist_group("replication_first_up")


def test_up_returns_when_group_is_ready(group: ReplicationGroup) -> None:
    # No polling: the instance must be Ready as soon as `pulumi up` has returned.
    observed = group.ready()
    output = group.stack.outputs()[group.name]
    assert output["phase"] == "Ready"
    assert output["primary"] == observed.primary.pod
    if _ready_s(group, 0) < MEMBER_TIMEOUT_S:
        # If ordinal 0 takes longer, the update picks another member that responds.
        assert observed.primary.pod == group.pod(0)
    assert output["serverVersion"] == observed.primary.version
    assert output["conditions"] == []
    status = group.kube.get("configmaps", group.namespace, f"{group.name}-status")
    assert status is not None
    conditions = {condition["type"]: condition["status"] for condition in json.loads(status["data"]["conditions"])}
    assert conditions["Ready"] == conditions["OnePrimary"] == conditions["ReplicasInSync"] == "True"
    assert output["endpoints"]["uri"] == f"valkey://{group.rw}.{group.namespace}.svc:6379"
    assert output["endpoints"]["replicas"] == f"valkey://{group.ro}.{group.namespace}.svc:6379"
    hosts = output["endpoints"].get("sentinels", [])
    assert len(hosts) == group.sentinels
    assert output["endpoints"].get("primaryName") == (f"{group.namespace}.{group.name}" if hosts else None)


def _ready_s(group: ReplicationGroup, ordinal: int) -> float:
    """Return the seconds from the creation of a member's Pod until it became Ready."""
    pod = group.kube.get("pods", group.namespace, group.pod(ordinal))
    assert pod is not None
    ready = next(item["lastTransitionTime"] for item in pod["status"]["conditions"] if item["type"] == "Ready")
    return (
        datetime.fromisoformat(ready) - datetime.fromisoformat(pod["metadata"]["creationTimestamp"])
    ).total_seconds()


def test_graceful_deletion_of_all_pods_loses_no_data(group: ReplicationGroup) -> None:
    """Check that the primary delays its shutdown until a new replica has synced, even as the Sentinels restart."""
    before = group.healed()
    with group.writing() as records:
        time.sleep(1)
        group.delete([*before.servers, *before.sentinels])
    assert uids(group.healed()).isdisjoint(uids(before))
    assert group.missing(records) == []
