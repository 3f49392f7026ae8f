"""Journey: an instance beside a Helm release, under the rules of Argo CD and Velero, which do not run themselves."""

import json

import pytest

from tests.e2e.harness import replication, replication_probe
from tests.e2e.harness.client import PYTHON
from tests.e2e.harness.kube import GROUPS, Kube, Object, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox
from tests.e2e.journeys.steps import assert_refused

pytestmark = pytest.mark.xdist_group(__name__)

TIMEOUT_S = 60
SPEC = replication.small(replication.REPLICA, replicas=0, persistence={"size": "256Mi", "reclaimPolicy": "Delete"})
RELEASE = f"{INSTANCE}-valkey"
LABELS = {"app.kubernetes.io/name": "valkey", "app.kubernetes.io/instance": INSTANCE}


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox) -> Stack:
    return module_sandbox.stack(config=SPEC)


def labeled_objects(kube: Kube, namespace: str) -> dict[str, Object]:
    """Return the objects with the instance's label, except those that Kubernetes derives from a Service's selector."""
    return {
        f"{kind}/{item['metadata']['name']}": item
        for kind in GROUPS.keys() - {"endpoints", "events"}
        for item in kube.items(kind, namespace, f"app.kubernetes.io/instance={INSTANCE}")
        if not any(owner["kind"] == "Service" for owner in item["metadata"].get("ownerReferences", ()))
    }


def without_status(item: Object) -> str:
    """Return an object as JSON, without the status, which Velero does not restore, and the field list that names it."""
    return json.dumps(item | {"status": None, "metadata": item["metadata"] | {"managedFields": None}})


def test_secret_config_value_is_refused(stack: Stack) -> None:
    stack.merge(INSTANCE, containers=[{"name": "server", "env": [{"name": "LICENSE"}]}])
    path = f"valkey:instances.{INSTANCE}.containers[0].env[0].value"
    stack.run("config", "set", "--secret", "--path", path, "hush-hush")
    result = stack.run("preview", "--diff", expect=None)
    stack.configure({INSTANCE: SPEC})
    assert_refused(result, "valkey:instances", "secretKeyRef")
    assert "hush-hush" not in result.output


def test_name_of_a_helm_release_is_refused(stack: Stack, kube: Kube) -> None:
    namespace = stack.namespace
    kube.create_namespace(namespace)
    eventually("a ServiceAccount", lambda: kube.get("serviceaccounts", namespace, "default"), timeout_s=TIMEOUT_S)
    pod = {"containers": [{"name": "valkey", "image": PYTHON}], "schedulingGates": [{"name": "example.com/never"}]}
    kube.create("pods", namespace, {"metadata": {"name": RELEASE, "labels": LABELS}, "spec": pod})
    service = {"selector": LABELS, "ports": [{"port": 6379}]}
    kube.create("services", namespace, {"metadata": {"name": RELEASE}, "spec": service})
    budget = {"selector": {"matchLabels": LABELS}, "minAvailable": 1}
    kube.create("poddisruptionbudgets", namespace, {"metadata": {"name": RELEASE}, "spec": budget})
    assert_refused(stack.up(expect=None), f"Service {RELEASE}", f"Pod {RELEASE}")
    assert labeled_objects(kube, namespace).keys() == {f"pods/{RELEASE}"}


def test_service_that_selects_only_the_instance_is_accepted(stack: Stack, kube: Kube) -> None:
    for kind in ("pods", "poddisruptionbudgets"):
        kube.delete(kind, stack.namespace, RELEASE)
    assert RELEASE not in stack.up().output
    replication_probe.assert_ready(kube, stack.namespace, INSTANCE, replicas=0)


def test_argo_cd_would_delete_nothing(stack: Stack, kube: Kube) -> None:
    objects = labeled_objects(kube, stack.namespace)
    assert {"statefulsets", "secrets", "leases", "pods"} < {name.partition("/")[0] for name in objects}
    for name, item in objects.items():
        options = item["metadata"].get("annotations", {}).get("argocd.argoproj.io/sync-options", "")
        assert {"Prune=false", "Delete=false"} <= set(options.split(",")), name


def test_velero_would_skip_exactly_the_objects_with_a_pod_address(stack: Stack, kube: Kube) -> None:
    objects = labeled_objects(kube, stack.namespace)
    address = objects[f"pods/{INSTANCE}-s0-0"]["status"]["podIP"]
    with_address = {name for name, item in objects.items() if address in without_status(item)}
    labels = {name: item["metadata"]["labels"] for name, item in objects.items()}
    assert f"endpointslices/{INSTANCE}-rw" in with_address
    assert {name for name in objects if labels[name].get("velero.io/exclude-from-backup") == "true"} == with_address


def test_nothing_drifts(stack: Stack) -> None:
    stack.run("preview", "--expect-no-changes")
