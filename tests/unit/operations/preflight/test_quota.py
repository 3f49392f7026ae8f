"""Tests of the check that larger Pods fit into the ResourceQuotas."""

import json
from contextlib import nullcontext
from typing import Any

import pytest

from tests.unit.kube import pod_builders
from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.kube.ownership import owned
from tests.unit.operations.changes import change
from tests.unit.providers.instance import NAMESPACE, OWNER, STATUS, props
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.labels import instance_labels
from valkeyctl.operations.check import chain


def containers(memory_mib: int) -> Object:
    return {"containers": [{"name": "server", "resources": {"limits": {"memory": f"{memory_mib}Mi"}}}]}


@pytest.mark.parametrize(
    ("sizes", "hard", "more", "refusal"),
    [
        ((100, 200), 350, {"may_add_replica": True}, "needs 450Mi of memory"),
        ((100, 200), 450, {"may_add_replica": True}, ""),
        ((100, 200), 249, {"persistent": True}, "needs 250Mi of memory"),
        ((100, 200), 250, {"persistent": True}, ""),
        ((100, 200), 450, {"replicas": 1, "extra_copy": "Preferred"}, ""),
        ((100, 200), 649, {"replicas": 1, "extra_copy": "Required"}, "needs 650Mi of memory"),
        ((100, 100), 349, {"replicas": 2}, "needs 350Mi of memory"),
        ((100, 100), 249, {"shards": 2, "persistent": True}, "needs 250Mi of memory"),
        ((50, 100), 120, {"persistent": True}, ""),
        ((200, 200), 150, {"persistent": True}, ""),  # Admission has lowered the Pod's size.
    ],
)
def test_rollout_needs_room_for_its_last_pod(
    fake: FakeApi, sizes: tuple[int, int], hard: int, more: dict[str, Any], refusal: str
) -> None:
    """The only member has 100Mi, and other Pods have 50Mi. `sizes` are those of the old and new template."""
    pod, workload = pod_builders.pod(0), pod_builders.workload(0, replicas=1)
    pod["spec"] |= containers(100)
    pod_builders.store(fake, pod)
    fake.put("/apis/apps/v1/namespaces/valkey/statefulsets/sessions-s0", workload)
    fake.put(STATUS, owned(OWNER, data={"formed": "true"}))
    status = {"hard": {"memory": f"{hard}Mi", "pods": "1"}, "used": {"memory": "150Mi", "pods": "1"}}
    fake.put(f"{NAMESPACE}/resourcequotas/team", {"spec": {}, "status": status})
    fake.fault = lambda method, _: 503 if method == "POST" else None  # The dry run of the Pod is skipped.
    metadata = {"labels": instance_labels("sessions")}
    old, new = (json.dumps([["sessions-s0", "", {"metadata": metadata, "spec": containers(size)}]]) for size in sizes)
    news = props(fake, objects=[], workload_revision="r2", pod_templates=new, **more)
    with pytest.raises(ChangeRefusedError, match=refusal) if refusal else nullcontext():
        chain.check(change({**news, "workload_revision": "r1", "pod_templates": old}, news))
