"""Tests of members that run as Deployments: identity, overlapping Pods, Pod state, and pausing."""

from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import DEPLOYMENTS, SETS, Object, deployment, deployment_pod, store, workload
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.events import EventRecorder
from valkeyctl.kube.labels import (
    EVICTABLE_VOLUMES_ANNOTATION,
    NO_DISRUPTION_ANNOTATION,
    ONLY_COPY_ANNOTATION,
    ORDINAL_LABEL,
    REVISION_ANNOTATION,
    WorkloadKind,
)
from valkeyctl.kube.pods.diagnosis import describe_pod_problems, suggest_fixes
from valkeyctl.kube.pods.discovery import MemberDiscovery, NamedMemberDiscovery
from valkeyctl.kube.pods.state import read_pod_states
from valkeyctl.kube.pods.workloads import is_outdated, sync_paused
from valkeyctl.operations.steps.pods.repair import update_autoscaler_annotations

FIRST, SECOND = Member(0, 0), Member(0, 1)
WITHIN_GRACE, PAST_GRACE = "2999-01-01T00:00:00Z", "2020-01-01T00:00:00Z"
EXITED: list[Object] = [{"name": "server", "state": {"terminated": {"exitCode": 0}}}]


@pytest.fixture(params=["pulumi up", "agent"])
def discovery(request: pytest.FixtureRequest, api: Api) -> MemberDiscovery:
    if request.param == "agent":
        return NamedMemberDiscovery(api, "valkey", "sessions", [FIRST, SECOND], kind=WorkloadKind.DEPLOYMENT)
    return MemberDiscovery(api, "valkey", "sessions")


def test_pod_is_identified_by_labels_and_has_its_members_host_name(discovery: MemberDiscovery, fake: FakeApi) -> None:
    store(fake, deployment(0), deployment(0, 1), deployment_pod(0, 1))
    ((member, endpoint),) = discovery().items()
    assert (member, endpoint.pod, endpoint.instance) == (SECOND, "sessions-s0-1-5d9c-x7k2p", "sessions")
    assert endpoint.host == "sessions-s0-1.sessions-headless.valkey.svc"
    assert discovery.existing_members() == (FIRST, SECOND)


def test_only_copy_is_protected_in_place(api: Api, fake: FakeApi) -> None:
    """After a scale-in, the Deployment of the removed replica still has the previous template."""
    pod, scaled = deployment_pod(0, 0), deployment(0, updatedReplicas=0)
    assert is_outdated(pod, scaled)
    protection = {EVICTABLE_VOLUMES_ANNOTATION: "kept", NO_DISRUPTION_ANNOTATION: "true"}
    annotations = scaled["spec"]["template"]["metadata"]["annotations"]
    annotations |= {**protection, ONLY_COPY_ANNOTATION: "true"}
    store(fake, scaled, deployment(0, 1), pod)
    update_autoscaler_annotations(discovery := MemberDiscovery(api, "valkey", "sessions"), only_copies=True)
    (pod,) = discovery.pods()
    assert protection.items() <= pod["metadata"]["annotations"].items()
    assert not is_outdated(pod, scaled)
    annotations[REVISION_ANNOTATION] = "another"
    assert is_outdated(pod, scaled)


@pytest.mark.parametrize(
    ("is_only_copy", "revision", "is_protected"),
    [
        pytest.param(True, "r2", [True, True], id="last replica is removed together with a rollout"),
        pytest.param(False, "r1", [True, False], id="first replica is added"),
        pytest.param(False, "r2", [True, True], id="outdated Pod may still lack the volume of its template"),
    ],
)
def test_protection_starts_before_the_reconcile_and_ends_after_it(
    api: Api, fake: FakeApi, *, is_only_copy: bool, revision: str, is_protected: list[bool]
) -> None:
    protected = {EVICTABLE_VOLUMES_ANNOTATION: "kept", NO_DISRUPTION_ANNOTATION: "true", ONLY_COPY_ANNOTATION: "true"}
    evictable = {EVICTABLE_VOLUMES_ANNOTATION: "kept,data"}
    pod, changed = deployment_pod(0, 0), deployment(0, revision=revision)
    pod["metadata"]["annotations"] |= evictable if is_only_copy else protected
    changed["spec"]["template"]["metadata"]["annotations"] |= protected if is_only_copy else evictable
    store(fake, changed, pod)
    discovery = MemberDiscovery(api, "valkey", "sessions")
    for only_copies, expected in zip((True, False), is_protected, strict=True):
        update_autoscaler_annotations(discovery, only_copies=only_copies)
        assert (NO_DISRUPTION_ANNOTATION in discovery.pods()[0]["metadata"]["annotations"]) == expected


def test_pod_that_its_members_deployment_does_not_control_is_ignored(discovery: MemberDiscovery, fake: FakeApi) -> None:
    foreign, released, relabeled = (deployment_pod(0, 0, suffix) for suffix in "abc")
    foreign["metadata"]["ownerReferences"][0]["name"] = "other-5d9c"
    released["metadata"]["ownerReferences"] = []
    relabeled["metadata"]["labels"][ORDINAL_LABEL] = "1"
    store(fake, foreign, released, relabeled)
    assert discovery.pods() == []


@pytest.mark.parametrize(
    ("deleted_at", "status", "expected"),
    [
        pytest.param(None, {}, "old", id="Deployment scaled to two Pods"),
        pytest.param(WITHIN_GRACE, {}, "old", id="old server still runs"),
        pytest.param(WITHIN_GRACE, {"containerStatuses": EXITED}, "new", id="old server has exited"),
        pytest.param(PAST_GRACE, {}, "new", id="old Pod is on a lost node"),
        pytest.param(None, {"phase": "Failed", "containerStatuses": EXITED}, "new", id="evicted by the kubelet"),
    ],
)
def test_new_pod_becomes_the_member_only_after_the_old_server_has_stopped(
    discovery: MemberDiscovery, fake: FakeApi, deleted_at: str | None, status: Object, expected: str
) -> None:
    old = deployment_pod(0, 0, "old", **status)
    old["metadata"]["deletionTimestamp"] = deleted_at
    store(fake, deployment(0), old, deployment_pod(0, 0, "new", minute=1, podIP="10.9.9.9"))
    endpoint, (state,) = discovery()[FIRST], read_pod_states(discovery, [FIRST])
    assert endpoint.pod == state.pod == f"sessions-s0-0-5d9c-{expected}"
    assert endpoint.terminating == (expected == "old" and deleted_at is not None)


def test_missing_pods_are_explained(api: Api, fake: FakeApi) -> None:
    failure = {"type": "ReplicaFailure", "status": "True", "message": "exceeded quota: q"}
    scaled_down = deployment(0, 1)
    scaled_down["spec"]["replicas"] = 0
    store(fake, deployment(0, conditions=[failure]), scaled_down)
    states = read_pod_states(MemberDiscovery(api, "valkey", "sessions"), [FIRST, SECOND, Member(1, 0)])
    assert describe_pod_problems(states) == [
        "sessions-s0-0: FailedCreate (exceeded quota: q)",
        "sessions-s0-1: ScaledDown (Deployment sessions-s0-1 is scaled to 0 Pods instead of 1)",
        "sessions-s1-0: NoDeployment (Deployment sessions-s1-0 does not exist)",
    ]
    assert "run `pulumi up --refresh` to restore the Deployment" in suggest_fixes(states)


@pytest.mark.parametrize(
    ("manifest", "expected"),
    [
        pytest.param(deployment(0), False, id="current"),
        pytest.param(deployment(0, revision="r2"), True, id="new revision"),
        pytest.param(deployment(0, updatedReplicas=0), True, id="template was edited by hand"),
        pytest.param(deployment(0, paused=False, updatedReplicas=0), False, id="status lags behind the new Pod"),
    ],
)
def test_outdated_pod(manifest: Object, *, expected: bool) -> None:
    assert is_outdated(deployment_pod(0), manifest) is expected


@pytest.mark.parametrize(
    ("before", "has_pod", "paused"),
    [
        pytest.param({"replicas": 0, "updatedReplicas": 0}, False, False, id="new Deployment is started"),
        pytest.param({"updatedReplicas": 0}, True, True, id="outdated Pod waits for its turn"),
        pytest.param({"paused": False, "updatedReplicas": 0}, True, False, id="replacement is not interrupted"),
        pytest.param({"paused": False}, True, True, id="paused again after the replacement"),
    ],
)
def test_sync_paused(api: Api, fake: FakeApi, before: dict[str, Any], *, has_pod: bool, paused: bool) -> None:
    manifest = deployment(0, **before)
    store(fake, manifest)
    resumed = sync_paused(api, "valkey", [manifest, workload(1)], () if has_pod else ("sessions-s0-0",))
    assert fake.objects[f"{DEPLOYMENTS}/sessions-s0-0"]["spec"]["paused"] is paused
    assert resumed == ([] if paused else ["sessions-s0-0"])


def test_statefulset_users_need_no_access_to_deployments(api: Api, fake: FakeApi) -> None:
    fake.fault = lambda _method, path: 403 if "/deployments" in path else None
    discovery = MemberDiscovery(api, "valkey", "sessions")
    assert discovery.workloads() == []
    fake.put(f"{SETS}/sessions-s0", workload(0))
    assert len(discovery.workloads()) == 1


def test_events_go_to_the_first_deployment_of_the_shard(api: Api, fake: FakeApi) -> None:
    store(fake, deployment(0), deployment(1), deployment(1, 1))
    EventRecorder(api, "valkey", "sessions", MemberDiscovery(api, "valkey", "sessions").workloads()).step("done", [1])
    (involved,) = (item["involvedObject"] for path, item in fake.objects.items() if "/events/" in path)
    assert (involved["kind"], involved["name"]) == ("Deployment", "sessions-s1-0")
