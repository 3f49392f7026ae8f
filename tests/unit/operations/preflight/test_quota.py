"""Tests of the check that the Pods and PVCs of an update fit into the ResourceQuotas."""

import json
from contextlib import nullcontext
from typing import Any

import pytest

from tests.unit.components.recording import declare_once
from tests.unit.kube import pod_builders
from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.kube.ownership import owned
from tests.unit.operations.changes import change
from tests.unit.providers.instance import NAMESPACE, OWNER, STATUS, props
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.labels import instance_labels
from valkeyctl.kube.records.storage import Storage
from valkeyctl.operations.check import chain
from valkeyctl.operations.check.quota import refuse_growth_beyond_quota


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
        ((50, 100), 150, {"persistent": True}, ""),  # An earlier update has resized the Pod.
        ((100, 100), 149, {"persistent": True}, "needs 150Mi of memory"),  # The quota was lowered below its usage.
        ((100, 80), 130, {"persistent": True}, ""),
        ((100, 50), 199, {"replicas": 1}, "needs 200Mi of memory"),  # The added Pod starts beside the old one.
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
    status = {"hard": {"memory": f"{hard}Mi"}, "used": {"memory": "150Mi"}}
    fake.put(f"{NAMESPACE}/resourcequotas/team", {"spec": {}, "status": status})
    fake.fault = lambda method, _: 503 if method == "POST" else None  # The dry run of the Pod is skipped.
    metadata = {"labels": instance_labels("sessions")}
    old = json.dumps([["sessions-s0", "", {"metadata": metadata, "spec": containers(sizes[0])}]])
    restarted = {**metadata, "annotations": {"restart": "now"}}
    new = json.dumps([["sessions-s0", "", {"metadata": restarted, "spec": containers(sizes[1])}]])
    news = props(fake, objects=[], workload_revision="r2", pod_templates=new, **more)
    with pytest.raises(ChangeRefusedError, match=refusal) if refusal else nullcontext():
        chain.check(change({**news, "workload_revision": "r1", "pod_templates": old}, news))


FAST = "fast.storageclass.storage.k8s.io"
STORAGE = {"size": "1Gi", "storageClassName": "fast"}
SENTINELS = {"name": "valkey.sessions", "set": "sessions-sentinel", "replicas": 3, "quorum": 2}


def templates(*workloads: str) -> str:
    return json.dumps([[name, "", {"metadata": {}, "spec": containers(100)}] for name in workloads])


def put_claim(fake: FakeApi, pod: str) -> None:
    fake.put(f"{NAMESPACE}/persistentvolumeclaims/data-{pod}", {"spec": Storage("1Gi", "fast").claim_spec()})


def put_pods(fake: FakeApi, workload: str, count: int, spec: Object | None = None) -> None:
    """Store a StatefulSet whose Pods have a PVC of 1Gi, and `spec` or else 100Mi of memory."""
    statefulset = pod_builders.with_metadata(pod_builders.workload(0, replicas=count), name=workload)
    labels = pod_builders.labels(0) if workload == "sessions-s0" else {"set": workload}
    statefulset["metadata"]["labels"] = labels
    statefulset["spec"]["selector"]["matchLabels"] = labels
    fake.put(f"{pod_builders.SETS}/{workload}", statefulset)
    for ordinal in range(count):
        pod = pod_builders.pod(0, ordinal)
        pod["metadata"] |= {"name": f"{workload}-{ordinal}", "generateName": f"{workload}-"}
        pod["metadata"]["labels"] = {**labels, "controller-revision-hash": "r1"}
        pod["metadata"]["ownerReferences"][0]["name"] = workload
        pod["spec"] |= (spec or containers(100)) | {"volumes": [{"name": "data", "persistentVolumeClaim": {}}]}
        pod_builders.store(fake, pod)
        put_claim(fake, pod["metadata"]["name"])


def put_quota(fake: FakeApi, key: str, *, used: object, hard: object) -> None:
    status = {"hard": {key: str(hard)}, "used": {key: str(used)}}
    fake.put(f"{NAMESPACE}/resourcequotas/team", {"spec": {}, "status": status})


@pytest.fixture
def deployed(fake: FakeApi) -> Object:
    """Store an instance with two servers and three Sentinels, and return the inputs of its `Preflight`."""
    put_pods(fake, "sessions-s0", 2)
    put_pods(fake, "sessions-sentinel", 3)
    fake.put(STATUS, owned(OWNER, data={"formed": "true"}))
    return props(
        fake,
        architecture="failover",
        replicas=1,
        persistent=True,
        workload_revision="r1",
        pod_templates=templates("sessions-s0", "sessions-sentinel"),
        storage=STORAGE,
        sentinels=SENTINELS,
        sentinel_storage=STORAGE,
    )


@pytest.mark.parametrize("changes", [{"replicas": 3}, {"sentinels": {**SENTINELS, "replicas": 5}}])
@pytest.mark.parametrize(
    ("key", "unit"),
    [
        ("pods", ""),
        ("count/pods", ""),
        ("limits.memory", "00Mi"),
        ("persistentvolumeclaims", ""),
        ("count/persistentvolumeclaims", ""),
        ("requests.storage", "Gi"),
        (f"{FAST}/persistentvolumeclaims", ""),
        (f"{FAST}/requests.storage", "Gi"),
    ],
)
def test_two_added_pods_need_room(fake: FakeApi, deployed: Object, changes: Object, key: str, unit: str) -> None:
    put_quota(fake, key, used=f"5{unit}", hard=f"7{unit}")
    refuse_growth_beyond_quota(change(deployed, deployed | changes))
    put_quota(fake, key, used=f"5{unit}", hard=f"6{unit}")
    with pytest.raises(ChangeRefusedError, match=f"{key}, and the quota allows 6"):
        refuse_growth_beyond_quota(change(deployed, deployed | changes))


def test_refusal_names_every_limit_that_is_too_low(fake: FakeApi, deployed: Object) -> None:
    full = {"pods": "5", "limits.memory": "500Mi"}
    fake.put(f"{NAMESPACE}/resourcequotas/team", {"spec": {}, "status": {"hard": full, "used": full}})
    with pytest.raises(ChangeRefusedError) as refusal:
        refuse_growth_beyond_quota(change(deployed, deployed | {"replicas": 3}))
    assert "7 pods" in refusal.value.cause
    assert "700Mi of limits.memory" in refusal.value.cause


def test_higher_limit_of_the_sentinels_needs_room(fake: FakeApi, deployed: Object) -> None:
    """Each Sentinel goes from 64Mi to the default limit. Its sidecar keeps 64Mi."""

    def inputs(**sentinel: Any) -> Object:
        template = declare_once("failover", sentinel=sentinel).template("sessions-sentinel")
        servers = json.loads(deployed["pod_templates"])[0]
        return deployed | {"pod_templates": json.dumps([servers, ["sessions-sentinel", "sentinel", template]])}

    olds = inputs(resources={"requests": {"cpu": "20m", "memory": "32Mi"}, "limits": {"memory": "64Mi"}})
    put_pods(fake, "sessions-sentinel", 3, json.loads(olds["pod_templates"])[1][2]["spec"])
    put_quota(fake, "limits.memory", used="1000Mi", hard="1576Mi")
    refuse_growth_beyond_quota(change(olds, inputs()))
    put_quota(fake, "limits.memory", used="1000Mi", hard="1575Mi")
    with pytest.raises(ChangeRefusedError, match="needs 1576Mi") as refusal:
        refuse_growth_beyond_quota(change(olds, inputs()))
    assert "`sentinel.resources`" in refusal.value.remedy


def test_standalone_sentinels_need_room(fake: FakeApi, deployed: Object) -> None:
    name = deployed["sentinels"]["set"]
    olds = props(fake, architecture="sentinel", instance=name, replicas=3, pod_templates=templates(name))
    put_quota(fake, "pods", used=5, hard=6)
    fake.fault = lambda method, _: 503 if method == "POST" else None
    with pytest.raises(ChangeRefusedError, match="needs 7 pods"):
        chain.check(change(olds, olds | {"replicas": 5}))


def test_expanded_and_added_claims_count_together(fake: FakeApi, deployed: Object) -> None:
    put_quota(fake, "requests.storage", used="5Gi", hard="8Gi")
    news = deployed | {"replicas": 2, "storage": {**STORAGE, "size": "2Gi"}}
    with pytest.raises(ChangeRefusedError, match="needs 9216Mi"):
        refuse_growth_beyond_quota(change(deployed, news))


def test_replaced_claims_count_toward_their_new_class(fake: FakeApi, deployed: Object) -> None:
    news = deployed | {"storage": {**STORAGE, "storageClassName": "slow"}}
    put_quota(fake, "requests.storage", used="5Gi", hard="5Gi")
    refuse_growth_beyond_quota(change(deployed, news))
    put_quota(fake, "slow.storageclass.storage.k8s.io/requests.storage", used=0, hard="1Gi")
    refuse_growth_beyond_quota(change(deployed, deployed | {"replicas": 3}))
    with pytest.raises(ChangeRefusedError, match="needs 2048Mi"):
        refuse_growth_beyond_quota(change(deployed, news))


@pytest.mark.parametrize(("key", "used"), [("pods", 6), ("persistentvolumeclaims", 7)])
def test_resumed_update_does_not_count_what_it_has_created(
    fake: FakeApi, deployed: Object, key: str, used: int
) -> None:
    put_pods(fake, "sessions-s0", 3)
    put_claim(fake, "sessions-s0-3")
    put_quota(fake, key, used=used, hard=7)
    refuse_growth_beyond_quota(change(deployed, deployed | {"replicas": 3}))


@pytest.mark.parametrize("changes", [{}, {"replicas": 0}, {"paused": True}])
def test_exceeded_quota_allows_an_update_that_creates_no_pod(fake: FakeApi, deployed: Object, changes: Object) -> None:
    put_quota(fake, "pods", used=5, hard=1)
    refuse_growth_beyond_quota(change(deployed, deployed | changes))
