"""The first `pulumi up` of `replica` and `failover` instances: readiness, Services, idempotence, status and secrets."""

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
from valkeyctl.dataplane.replication.model import MEMBER_TIMEOUT_S

pytestmark = pytest.mark.xdist_group("dataset_first_up")


def test_up_returns_when_all_of_it_is_ready(dataset: Dataset) -> None:
    # No polling: the instance must be Ready as soon as `pulumi up` has returned.
    observed = dataset.ready()
    output = dataset.stack.outputs()[dataset.name]
    assert output["phase"] == "Ready"
    assert output["primary"] == observed.primary.pod
    if _ready_s(dataset, 0) < MEMBER_TIMEOUT_S:
        # If ordinal 0 takes longer, the update picks another member that responds.
        assert observed.primary.pod == dataset.pod(0)
    assert output["serverVersion"] == observed.primary.version
    conditions = {condition["type"]: condition["status"] for condition in output["conditions"]}
    assert conditions["Ready"] == conditions["OnePrimary"] == conditions["ReplicasInSync"] == "True"
    assert output["endpoints"]["uri"] == f"valkey://{dataset.rw}.{dataset.namespace}.svc:6379"
    assert output["endpoints"]["replicas"] == f"valkey://{dataset.ro}.{dataset.namespace}.svc:6379"
    hosts = output["endpoints"].get("sentinels", [])
    assert len(hosts) == dataset.sentinels
    assert output["endpoints"].get("primaryName") == (f"{dataset.namespace}.{dataset.name}" if hosts else None)


def _ready_s(dataset: Dataset, ordinal: int) -> float:
    """Return the seconds from the creation of a member's Pod until it became Ready."""
    pod = dataset.kube.get("pods", dataset.namespace, dataset.pod(ordinal))
    assert pod is not None
    ready = next(item["lastTransitionTime"] for item in pod["status"]["conditions"] if item["type"] == "Ready")
    return (
        datetime.fromisoformat(ready) - datetime.fromisoformat(pod["metadata"]["creationTimestamp"])
    ).total_seconds()


def test_clients_write_through_rw_and_read_through_ro(dataset: Dataset) -> None:
    client, read_only = dataset.client, service(dataset.ro)
    for number, endpoint in enumerate(dataset.endpoints):
        written = client.write(endpoint, 500, first=1000 * number)
        assert len(written) == 500
        eventually(
            "the replicas have it", lambda numbers=written: not client.lost(service(dataset.ro), numbers), timeout_s=30
        )
    assert client.count(service(dataset.rw)) == 500 * len(dataset.endpoints)
    with pytest.raises(AssertionError, match="ReadOnly"):
        client.write(read_only, 1, first=99_999)


def test_nothing_is_left_to_do(dataset: Dataset) -> None:
    kube, namespace = dataset.kube, dataset.namespace
    dataset.healed()  # also waits for the role labels, which lag
    before = at_rest(kube, namespace)
    assert dataset.stack.up("--expect-no-changes").changes() == {}
    after = kube.snapshot(namespace)
    # Lease renewals and status timestamps do not count as changes.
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
    statuses = json.loads(stack.valkeyctl("status", "--namespace", namespace, "--exit-code", "--json"))
    (item,) = [each for each in statuses if each["instance"] == dataset.name]
    assert (item["phase"], item["problem"]) == ("Ready", "")
    assert sorted(member["pod"] for member in item["members"]) == [dataset.pod(ordinal) for ordinal in range(3)]
    status = dataset.kube.get("configmaps", namespace, f"{dataset.name}-status")
    assert status is not None
    assert status["data"]["phase"] == "Ready"
    # Expect one Event from the update. Agents emit their own, with a prefix, after a transient problem.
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
        app_name = "valkey-sentinel" if "-sentinel-" in name else "valkey"
        assert labels["app.kubernetes.io/name"] == app_name, name
        assert re.fullmatch(r"[0-4]", labels["apps.kubernetes.io/pod-index"])


def test_no_secret_is_readable_outside_its_secret(dataset: Dataset) -> None:
    stack, kube, namespace = dataset.stack, dataset.kube, dataset.namespace
    output = stack.outputs()[dataset.name]
    secrets = [secret_of(kube, namespace, output["secretName"], output["secretKey"])]
    if dataset.sentinels:
        secrets += [secret_of(kube, namespace, output["sentinelSecretName"], key) for key in ("password", "operator")]
    assert all(len(secret) >= 16 for secret in secrets)
    # The most verbose log level includes all traffic between the engine and the providers.
    stack.run("preview", "-v=11", "--logtostderr")
    stack.run("preview", "--diff")
    assert leaks(kube, stack, namespace, secrets) == []


def test_all_pods_deleted_at_once_take_no_data_with_them(dataset: Dataset) -> None:
    """Check that the primary delays its shutdown until a new replica has synced, even as the Sentinels restart."""
    before = dataset.healed()
    with dataset.writing() as records:
        time.sleep(1)
        dataset.delete([*before.servers, *before.sentinels])
    assert uids(dataset.healed()).isdisjoint(uids(before))
    assert dataset.missing(records) == []
