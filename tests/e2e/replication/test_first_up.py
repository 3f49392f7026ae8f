"""The first `pulumi up` of `replica` and `failover` instances: readiness, idempotence and status."""

import json
import re
import time
from datetime import datetime

import pytest

from tests.e2e.harness.group_pair import NAMES
from tests.e2e.harness.replication import ReplicationGroup, uids
from tests.e2e.harness.steady_state import wait_for_steady_state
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


def test_second_up_changes_nothing(group: ReplicationGroup) -> None:
    kube, namespace = group.kube, group.namespace
    group.healed()  # also waits for the role labels, which lag
    before = wait_for_steady_state(kube, namespace)
    assert group.stack.up("--expect-no-changes").changes() == {}
    after = kube.snapshot(namespace)
    # Lease renewals and status timestamps do not count as changes.
    volatile = {
        f"{kind}/{name}{end}"
        for name in NAMES.values()
        for kind, end in (("leases", ""), ("leases", "-primary"), ("configmaps", "-status"))
    }
    assert {name for name in before if before[name] != after.get(name)} <= volatile
    assert set(after) - set(before) <= volatile
    assert group.stack.run("preview", "--expect-no-changes").changes() == {}
    group.stack.run("refresh", "--yes", "--skip-preview", "--expect-no-changes")


def test_status_and_events_report_ready(group: ReplicationGroup) -> None:
    stack, namespace = group.stack, group.namespace
    line = next(line for line in stack.valkeyctl("status").splitlines() if f"{namespace}/{group.name}" in line)
    assert "Ready" in line
    statuses = json.loads(stack.valkeyctl("status", "--namespace", namespace, "--exit-code", "--json"))
    (item,) = [entry for entry in statuses if entry["instance"] == group.name]
    assert (item["phase"], item["problem"]) == ("Ready", "")
    assert sorted(member["pod"] for member in item["members"]) == [group.pod(ordinal) for ordinal in range(3)]
    status = group.kube.get("configmaps", namespace, f"{group.name}-status")
    assert status is not None
    assert status["data"]["phase"] == "Ready"
    # Expect one Event from the update. Agents emit their own, with a prefix, after a transient problem.
    ready = [event for event in group.kube.items("events", namespace) if event["reason"] == "Ready"]
    events = [event for event in ready if not event["message"].startswith("agent ")]
    about = [event["involvedObject"] for event in events if event["involvedObject"]["name"].startswith(group.name)]
    assert [entry["kind"] for entry in about] == ["StatefulSet"]


def test_every_object_has_owner_annotation(group: ReplicationGroup) -> None:
    expected = f"organization/valkey/{group.stack.name}/{group.name}"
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
    selector = f"app.kubernetes.io/managed-by=pulumi,app.kubernetes.io/instance={group.name}"
    found: dict[str, list[str]] = {}
    for kind in kinds:
        for item in group.kube.items(kind, group.namespace, selector):
            metadata = item["metadata"]
            assert metadata["annotations"]["valkeyctl/owner"] == expected, f"{kind} {metadata['name']}"
            found.setdefault(kind, []).append(metadata["name"])
    assert set(found) == set(kinds)
    assert {group.name, group.rw, group.ro, f"{group.name}-headless"} <= set(found["services"])
    for pod in group.kube.items("pods", group.namespace, f"app.kubernetes.io/instance={group.name}"):
        name, labels = pod["metadata"]["name"], pod["metadata"]["labels"]
        app_name = "valkey-sentinel" if "-sentinel-" in name else "valkey"
        assert labels["app.kubernetes.io/name"] == app_name, name
        assert re.fullmatch(r"[0-4]", labels["apps.kubernetes.io/pod-index"])


def test_graceful_deletion_of_all_pods_loses_no_data(group: ReplicationGroup) -> None:
    """Check that the primary delays its shutdown until a new replica has synced, even as the Sentinels restart."""
    before = group.healed()
    with group.writing() as records:
        time.sleep(1)
        group.delete([*before.servers, *before.sentinels])
    assert uids(group.healed()).isdisjoint(uids(before))
    assert group.missing(records) == []
