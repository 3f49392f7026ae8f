"""From nothing to Ready by one `up`, for both architectures of one dataset, and what must be true of what it made."""

import json
import re
import time
from datetime import datetime

import pytest

from tests.e2e.harness.both import NAMES
from tests.e2e.harness.client import service
from tests.e2e.harness.dataset import Dataset, uids
from tests.e2e.harness.kube import eventually
from tests.e2e.harness.leaks import leaks, secret_of
from tests.e2e.harness.rest import at_rest
from valkeyctl.dataplane.replication.model import PATIENCE_S

pytestmark = pytest.mark.xdist_group("dataset_first_up")


def test_up_returns_when_all_of_it_is_ready(dataset: Dataset) -> None:
    # What the probe says is what is so a second after `up` has returned.
    seen = dataset.ready()
    output = dataset.stack.outputs()[dataset.name]
    assert output["phase"] == "Ready"
    assert output["primary"] == seen.primary.pod
    if _ready_s(dataset, 0) < PATIENCE_S:
        # Later on `up` goes on with whoever answers first.
        assert seen.primary.pod == dataset.pod(0)
    assert output["serverVersion"] == seen.primary.version
    conditions = {condition["type"]: condition["status"] for condition in output["conditions"]}
    assert conditions["Ready"] == conditions["OnePrimary"] == conditions["ReplicasInSync"] == "True"
    assert output["endpoints"]["uri"] == f"valkey://{dataset.rw}.{dataset.namespace}.svc:6379"
    assert output["endpoints"]["replicas"] == f"valkey://{dataset.ro}.{dataset.namespace}.svc:6379"
    hosts = output["endpoints"].get("sentinels", [])
    assert len(hosts) == dataset.sentinels
    assert output["endpoints"].get("primaryName") == (f"{dataset.namespace}.{dataset.name}" if hosts else None)


def _ready_s(dataset: Dataset, ordinal: int) -> float:
    """How long a member's Pod took from its making until it was Ready."""
    pod = dataset.kube.get("pods", dataset.namespace, dataset.pod(ordinal))
    assert pod is not None
    ready = next(one["lastTransitionTime"] for one in pod["status"]["conditions"] if one["type"] == "Ready")
    return (
        datetime.fromisoformat(ready) - datetime.fromisoformat(pod["metadata"]["creationTimestamp"])
    ).total_seconds()


def test_clients_write_through_rw_and_read_through_ro(dataset: Dataset) -> None:
    client, behind = dataset.client, service(dataset.ro)
    for number, way in enumerate(dataset.endpoints):
        written = client.write(way, 500, first=1000 * number)
        assert len(written) == 500
        eventually(
            "the replicas have it", lambda numbers=written: not client.lost(service(dataset.ro), numbers), timeout_s=30
        )
    assert client.count(service(dataset.rw)) == 500 * len(dataset.endpoints)
    with pytest.raises(AssertionError, match="ReadOnly"):
        client.write(behind, 1, first=99_999)


def test_nothing_is_left_to_do(dataset: Dataset) -> None:
    kube, namespace = dataset.kube, dataset.namespace
    dataset.healed()  # with the labels, which follow
    before = at_rest(kube, namespace)
    assert dataset.stack.up("--expect-no-changes").changes() == {}
    after = kube.snapshot(namespace)
    # Heartbeats of the Leases and the times in the status are no change of the instance.
    volatile = {
        f"{kind}/{name}{end}"
        for name in NAMES.values()
        for kind, end in (("leases", ""), ("leases", "-primary"), ("configmaps", "-status"))
    }
    assert {name for name in before if before[name] != after.get(name)} <= volatile
    assert set(after) - set(before) <= volatile
    assert dataset.stack.run("preview", "--expect-no-changes").changes() == {}
    dataset.stack.run("refresh", "--yes", "--skip-preview", "--expect-no-changes")


def test_status_and_events_tell_what_is(dataset: Dataset) -> None:
    stack, namespace = dataset.stack, dataset.namespace
    line = next(line for line in stack.valkeyctl("status").splitlines() if f"{namespace}/{dataset.name}" in line)
    assert "Ready" in line
    told = json.loads(stack.valkeyctl("status", "--namespace", namespace, "--exit-code", "--json"))
    (one,) = [each for each in told if each["instance"] == dataset.name]
    assert (one["phase"], one["problem"]) == ("Ready", "")
    assert sorted(member["pod"] for member in one["members"]) == [dataset.pod(ordinal) for ordinal in range(3)]
    status = dataset.kube.get("configmaps", namespace, f"{dataset.name}-status")
    assert status is not None
    assert status["data"]["phase"] == "Ready"
    # One of `up`; an agent writes its own after a moment's trouble, and says who it is.
    ready = [event for event in dataset.kube.items("events", namespace) if event["reason"] == "Ready"]
    events = [event for event in ready if not event["message"].startswith("agent ")]
    about = [event["involvedObject"] for event in events if event["involvedObject"]["name"].startswith(dataset.name)]
    assert [each["kind"] for each in about] == ["StatefulSet"]


def test_every_object_says_whose_it_is(dataset: Dataset) -> None:
    expected = f"organization/valkey/{dataset.stack.name}/{dataset.name}"
    kinds = (
        "statefulsets",
        "services",
        "configmaps",
        "secrets",
        "poddisruptionbudgets",
        "networkpolicies",
        "serviceaccounts",
        "roles",
        "rolebindings",
        "leases",
    )
    selector = f"app.kubernetes.io/managed-by=pulumi,app.kubernetes.io/instance={dataset.name}"
    found: dict[str, list[str]] = {}
    for kind in kinds:
        for item in dataset.kube.items(kind, dataset.namespace, selector):
            metadata = item["metadata"]
            assert metadata["annotations"]["valkeyctl/owner"] == expected, f"{kind} {metadata['name']}"
            found.setdefault(kind, []).append(metadata["name"])
    assert set(found) == set(kinds)
    assert {dataset.name, dataset.rw, dataset.ro, f"{dataset.name}-headless"} <= set(found["services"])
    for pod in dataset.kube.items("pods", dataset.namespace, f"app.kubernetes.io/instance={dataset.name}"):
        name, labels = pod["metadata"]["name"], pod["metadata"]["labels"]
        whose = "valkey-sentinel" if "-sentinel-" in name else "valkey"
        assert labels["app.kubernetes.io/name"] == whose, name
        assert re.fullmatch(r"[0-4]", labels["apps.kubernetes.io/pod-index"])


def test_no_secret_is_readable_outside_its_secret(dataset: Dataset) -> None:
    stack, kube, namespace = dataset.stack, dataset.kube, dataset.namespace
    output = stack.outputs()[dataset.name]
    secrets = [secret_of(kube, namespace, output["secretName"], output["secretKey"])]
    if dataset.sentinels:
        secrets += [secret_of(kube, namespace, output["sentinelSecretName"], key) for key in ("password", "operator")]
    assert all(len(secret) >= 16 for secret in secrets)
    # The loudest log that pulumi has, with everything that passes between it and the providers.
    stack.run("preview", "-v=11", "--logtostderr")
    stack.run("preview", "--diff")
    assert leaks(kube, stack, namespace, secrets) == []


def test_all_pods_deleted_at_once_take_no_data_with_them(dataset: Dataset) -> None:
    """Also those of its Sentinels, and without volumes: the primary stays until a new replica has all it has."""
    was = dataset.healed()
    with dataset.writing() as records:
        time.sleep(1)
        dataset.delete([*was.servers, *was.sentinels])
    assert uids(dataset.healed()).isdisjoint(uids(was))
    assert dataset.missing(records) == []
