"""The agent's reconcile leader with real servers: self-healing under the Lease, status reporting and RBAC."""

import json
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from tests.dataplane.cluster_helpers import fail_over, observe_once, run
from tests.dataplane.servers import NODE_TIMEOUT_MS
from tests.integration.agent.leader_env import DESIRED_STATE, LEASE, OWNER, PASSWORD, STATUS, LeaderEnv, PodFleet
from tests.support.overrides import override, put_overrides
from tests.support.timeouts import TIMEOUT_S
from tests.unit.agent.fakes import eventually
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, pod
from valkey_components.manifests.rbac import rules
from valkeyctl.agent.reconcile import cluster
from valkeyctl.agent.reconcile.lock import Outcome, ReconcileLock, ReconcileResult
from valkeyctl.agent.reconcile.placement import PlacementCheck
from valkeyctl.agent.topology.cluster import ClusterReconcilePolicy
from valkeyctl.dataplane.auth.acl import OPERATOR
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.slots.layout import describe_layout, planned_layout
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.reconcile.plan import Done
from valkeyctl.kube.labels import ROLE_LABEL
from valkeyctl.kube.leases.holder import this_process
from valkeyctl.kube.leases.reconcile import RELEASE_REQUEST_ANNOTATION, LeaseRequest, LockTiming, acquire
from valkeyctl.kube.records.overrides import OverrideKind
from valkeyctl.kube.records.status import mark_destroying

SPEC = ClusterSpec("sessions", 3, 1, planned_layout(3), node_timeout_ms=NODE_TIMEOUT_MS)
FORMED = replace(SPEC, formed=True)
LOCAL, REPLICA = Member(0, 0), Member(1, 1)


@pytest.fixture
def env(fake: FakeApi) -> Iterator[LeaderEnv]:
    with PodFleet(SPEC, "9.1", {"user": f"{OPERATOR} on >{PASSWORD} ~* +@all"}, password=PASSWORD) as fleet:
        fleet.start()
        created = LeaderEnv(fake, fleet)
        created.publish_pods()
        created.prepare()
        yield created
        created.close()


@pytest.fixture
def formed(env: LeaderEnv) -> LeaderEnv:
    """Form the cluster and publish its desired state, as `pulumi up` does."""
    run(env.fleet)
    env.publish_state(FORMED)
    return env


def ready(env: LeaderEnv, spec: ClusterSpec = FORMED) -> bool:
    return plan(spec, observe_once(env.fleet, spec)) == Done()


def writes(env: LeaderEnv) -> list[tuple[str, str]]:
    return [(method, path) for method, path in env.fake.seen if method != "GET"]


def test_idle_agent_only_labels_its_pod_and_writes_the_status_once(
    formed: LeaderEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("valkeyctl.agent.reconcile.role_labels.FIRST_LABEL_DELAY_S", 0.3)
    agent, path = formed.agent(), f"{PODS}/sessions-s0-0"
    eventually(lambda: not agent.health().problems)
    for _ in range(2):
        formed.fake.seen.clear()
        assert agent.reconcile_once().outcome is Outcome.UNCHANGED
        assert (formed.status["phase"], formed.status["observer"]) == ("Ready", "agent sessions-s0-0")
    assert {path for _, path in writes(formed)} == {LEASE}

    formed.fake.seen.clear()
    agent.start()
    time.sleep(2.5)
    assert formed.fake.seen == [("PATCH", path)]
    assert formed.fake.objects[path]["metadata"]["labels"][ROLE_LABEL] == "primary"
    fail_over(formed.fleet, Member(0, 1))
    eventually(lambda: formed.fake.objects[path]["metadata"]["labels"][ROLE_LABEL] == "replica")


@pytest.mark.core
def test_nothing_is_changed_unless_the_desired_state_allows_it(env: LeaderEnv) -> None:
    def reconcile() -> Outcome:
        env.fake.seen.clear()
        outcome = env.agent().reconcile_once().outcome
        assert (writes(env), outcome.settled) == ([], True)
        return outcome

    assert reconcile() is Outcome.NO_DESIRED_STATE
    env.publish_state(FORMED, paused=True)
    assert reconcile() is Outcome.PAUSED
    env.publish_state(FORMED, self_heal=False)
    assert reconcile() is Outcome.DISABLED
    assert "cluster_known_nodes:1" in str(env.fleet.execute(LOCAL, "CLUSTER", "INFO"))


def test_hold_postpones_a_repair_until_it_ends(formed: LeaderEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("valkeyctl.agent.reconcile.leader.HOLD_RETRY_S", 0.2)
    put_overrides(formed.fake, override(OverrideKind.HOLD))
    formed.fleet.execute(REPLICA, "CLUSTER", "RESET", "HARD")
    agent = formed.agent()
    lock = ReconcileLock(agent.local, agent.peers, ClusterReconcilePolicy(agent.environment))
    spreading = lock.try_reconcile(agent.worker, after_others=True, missing_since={}, placement=PlacementCheck())
    assert (spreading.outcome, spreading.outcome.settled) == (Outcome.ON_HOLD, False)
    formed.fake.seen.clear()
    agent.start()
    eventually(lambda: Outcome.ON_HOLD.value in agent.log, lambda: agent.log)
    assert LEASE not in {path for _, path in writes(formed)}
    assert not ready(formed)

    put_overrides(formed.fake, override(OverrideKind.HOLD, expired=True))
    eventually(lambda: ready(formed), lambda: agent.log)


def test_status_keeps_slots_of_shard_after_interrupted_scale_in(
    formed: LeaderEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster, "CLUSTER_TIMEOUT_S", 1.0)
    formed.agent().reconcile_once()
    formed.publish_state(replace(FORMED, shards=2, layout=planned_layout(2, SPEC.layout)))
    assert formed.agent().reconcile_once().outcome is Outcome.FAILED
    assert json.loads(formed.status["layout"]) == describe_layout(SPEC.layout)


@pytest.mark.core
def test_reset_node_is_healed_and_reported(formed: LeaderEnv) -> None:
    agents = [formed.agent(member) for member in (LOCAL, REPLICA)]
    agents[0].reconcile_once()
    formed.fleet.execute(REPLICA, "CLUSTER", "RESET", "HARD")
    for agent in agents:
        agent.start()
    eventually(lambda: ready(formed))
    eventually(lambda: formed.status["phase"] == "Ready" and not formed.fake.objects[LEASE]["spec"]["holderIdentity"])
    eventually(lambda: ready(formed))
    assert any("replicate" in line for line in json.loads(formed.status["done"]))
    kinds = {(kind, reason) for kind, reason, _ in formed.events()}
    assert {("Normal", "TopologyChanged"), ("Normal", "Ready"), ("Warning", "Degraded")} <= kinds
    assert PASSWORD not in json.dumps(list(formed.fake.objects.values())) + "".join(agent.log for agent in agents)


def test_loss_of_all_volumes_is_reported_and_not_healed(formed: LeaderEnv) -> None:
    persistent = replace(FORMED, persistent=True)
    formed.publish_state(persistent)
    formed.fleet.stop(*SPEC.members)
    formed.fleet.start()
    formed.publish_pods()
    result = formed.agent().reconcile_once()
    assert result.outcome is Outcome.FAILED
    assert "all its volumes are empty" in result.cause
    assert "allowDataLoss" in formed.status["failure"]
    conditions = {c["type"]: c for c in json.loads(formed.status["conditions"])}
    assert conditions["Ready"]["status"] == "False"
    assert any(kind == "Warning" and "all its volumes are empty" in text for kind, _, text in formed.events())
    assert all("cluster_slots_assigned:0" in str(formed.fleet.execute(m, "CLUSTER", "INFO")) for m in SPEC.members)


def test_takeover_delay_counts_from_when_primaries_went_missing(
    formed: LeaderEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster, "CLUSTER_TIMEOUT_S", 12.0)
    formed.publish_state(replace(FORMED, takeover_after_s=3.0))
    view = observe_once(formed.fleet)
    lost = [member for member, node in view.nodes.items() if node.slots][:2]
    successors = [Member(member.shard, 1 - member.ordinal) for member in lost]
    formed.fleet.stop(*lost)
    formed.publish_pods()
    agent = formed.agent(successors[0])
    long_ago = dict.fromkeys(lost, time.monotonic() - 60)
    result = agent.reconcile_once(missing_since=long_ago)
    assert result.outcome is Outcome.FAILED, "two Pods are still missing"
    assert sorted(m for m, node in observe_once(formed.fleet).nodes.items() if node.slots)[:2] != sorted(lost)
    assert all(observe_once(formed.fleet).nodes[successor].slots for successor in successors), agent.log
    assert "WARNING leader" in agent.log
    assert "CLUSTER FAILOVER TAKEOVER" in agent.log
    assert any("CLUSTER FAILOVER TAKEOVER" in text for _, _, text in formed.events())


def test_missing_pod_is_reported_and_retried_with_backoff(formed: LeaderEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster, "CLUSTER_TIMEOUT_S", 1.0)
    formed.fleet.stop(REPLICA)
    formed.publish_pods()
    agent = formed.agent()
    agent.start()
    eventually(lambda: "s1-1" in formed.status.get("failure", ""))
    assert formed.status["phase"] == "Degraded"
    assert formed.status["failureOf"].startswith("agent sessions-s")
    conditions = {c["type"]: c["status"] for c in json.loads(formed.status["conditions"])}
    assert (conditions["Ready"], conditions["PodsScheduled"]) == ("False", "False")

    def makes_no_requests() -> bool:
        formed.fake.seen.clear()
        time.sleep(4)
        return not formed.fake.seen

    # The backoff starts once the cluster view is stable, that is, after PFAIL has become FAIL.
    eventually(makes_no_requests, within_s=40)
    formed.fleet.resume(REPLICA)
    formed.publish_pods()
    eventually(lambda: formed.status["phase"] == "Ready")
    assert not {"failure", "failureOf"} & set(formed.status)


def test_instance_being_destroyed_is_not_healed(formed: LeaderEnv) -> None:
    mark_destroying(formed.api, "valkey", "sessions", OWNER)
    formed.fleet.execute(REPLICA, "CLUSTER", "RESET", "SOFT")
    assert formed.agent().reconcile_once().outcome is Outcome.NO_DESIRED_STATE
    formed.publish_state(replace(FORMED, formed=False))
    result = formed.agent().reconcile_once()
    assert result.outcome is Outcome.DESTROYING
    assert formed.status["destroying"] == "true"
    assert not ready(formed)
    # Any Pod can set the mark, so it does not stop the repairs of an instance that has its desired state.
    formed.publish_state(FORMED)
    assert formed.agent().reconcile_once().outcome is not Outcome.DESTROYING


def test_reconcile_stops_when_desired_state_is_deleted(formed: LeaderEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("valkeyctl.agent.reconcile.heal.DESIRED_STATE_CHECK_S", 0.2)
    formed.fleet.stop(REPLICA)
    formed.publish_pods()
    result = _during_reconcile(formed, lambda: formed.fake.objects.pop(DESIRED_STATE))
    assert (result.outcome, result.cause) == (Outcome.INTERRUPTED, "the desired state has changed")
    assert not formed.fake.objects[LEASE]["spec"]["holderIdentity"]


@pytest.mark.core
def test_pulumi_up_preempts_agent_reconcile(formed: LeaderEnv) -> None:
    formed.fleet.stop(REPLICA)
    formed.publish_pods()
    took = list[float]()

    def up() -> None:
        started = time.monotonic()
        request = LeaseRequest("valkey", "sessions", OWNER, this_process(f"up of {OWNER}"), LockTiming())
        lease = acquire(formed.api, request)
        took.append(time.monotonic() - started)
        lease.check()
        lease.release()

    result = _during_reconcile(formed, up)
    assert result.outcome is Outcome.INTERRUPTED
    assert "preempted by" in result.cause
    assert took[0] < TIMEOUT_S
    assert RELEASE_REQUEST_ANNOTATION not in formed.fake.objects[LEASE]["metadata"]["annotations"]


def test_agent_yields_to_other_lease_holder(formed: LeaderEnv) -> None:
    formed.fleet.stop(REPLICA)
    formed.publish_pods()
    foreign_spec = {"holderIdentity": "bob@desk", "leaseDurationSeconds": 60}
    result = _during_reconcile(formed, lambda: formed.fake.put(LEASE, {"spec": foreign_spec}))
    assert result.outcome is Outcome.INTERRUPTED
    assert "taken over by bob@desk" in result.cause
    assert formed.fake.objects[LEASE]["spec"]["holderIdentity"] == "bob@desk"
    before = dict(formed.status)
    assert formed.agent().reconcile_once().outcome is Outcome.LEASE_HELD
    assert formed.status == before


def _during_reconcile(env: LeaderEnv, action: Callable[[], object]) -> ReconcileResult:
    """Call `action` while a reconcile is waiting for a missing Pod, and return the result of the reconcile."""
    agent, result = env.agent(), list[ReconcileResult]()
    thread = threading.Thread(target=lambda: result.append(agent.reconcile_once()))
    thread.start()
    eventually(lambda: env.status.get("observer") == "agent sessions-s0-0")
    action()
    thread.join(timeout=20)
    assert result, "the reconcile did not stop"
    return result[0]


def test_api_errors_only_delay_healing(formed: LeaderEnv) -> None:
    formed.fake.fault = lambda _method, _path: 503
    formed.fleet.execute(REPLICA, "CLUSTER", "RESET", "SOFT")
    agent = formed.agent()
    agent.start()
    eventually(lambda: "cannot reconcile" in agent.log)
    assert formed.fleet.execute(LOCAL, "PING")
    formed.fake.fault = lambda _method, _path: None
    eventually(lambda: ready(formed))


def test_deleted_lease_and_failed_status_write_do_not_block_healing(formed: LeaderEnv) -> None:
    del formed.fake.objects[STATUS], formed.fake.objects[LEASE]
    formed.fake.fault = lambda method, path: 403 if method == "POST" and "leases" not in path else None
    formed.fleet.execute(REPLICA, "CLUSTER", "RESET", "SOFT")
    agent = formed.agent()
    assert agent.reconcile_once().outcome is Outcome.HEALED
    assert STATUS not in formed.fake.objects
    assert "cannot write the instance's status" in agent.log
    assert formed.fake.objects[LEASE]["metadata"]["annotations"]["valkeyctl/owner"] == OWNER


def rbac_enforcer(*, shards: int) -> tuple[list[tuple[str, str]], Callable[[str, str], int | None]]:
    """Return a list of denied requests, and a fault hook that enforces the agents' Role for this many shards."""
    granted = rules("sessions", shards=shards, replicas=1, secret="sessions-auth")  # noqa: S106
    verbs = {"GET": "get", "PUT": "update", "PATCH": "patch", "POST": "create", "DELETE": "delete"}
    denied = list[tuple[str, str]]()

    def fault(method: str, path: str) -> int | None:
        _, _, rest = path.partition("/namespaces/valkey/")
        resource, _, name = rest.partition("?")[0].partition("/")
        matching = [rule for rule in granted if resource in rule["resources"] and verbs[method] in rule["verbs"]]
        if any(name in rule.get("resourceNames", [name]) for rule in matching):
            return None
        denied.append((method, path))
        return 403

    return denied, fault


def test_remaining_shards_are_healed_after_interrupted_scale_in(
    formed: LeaderEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`pulumi up` narrowed the Role, then failed or was killed before it published the new desired state."""
    monkeypatch.setattr(cluster, "CLUSTER_TIMEOUT_S", 8.0)
    before = observe_once(formed.fleet)
    _, formed.fake.fault = rbac_enforcer(shards=2)
    formed.fleet.execute(REPLICA, "CLUSTER", "RESET", "SOFT")
    result = formed.agent().reconcile_once()
    assert result.outcome is Outcome.FAILED
    assert "s2-0, s2-1 may be healthy" in formed.status["failure"]
    after = observe_once(formed.fleet)
    assert after.nodes[REPLICA].primary_id == before.nodes[REPLICA].primary_id
    assert plan(FORMED, after) == Done()


@pytest.mark.core
def test_agent_requests_stay_within_its_rbac_role(formed: LeaderEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("valkeyctl.agent.reconcile.role_labels.FIRST_LABEL_DELAY_S", 0.1)
    denied, fault = rbac_enforcer(shards=3)
    formed.fleet.stop(Member(2, 1))
    formed.publish_pods()
    agent = formed.agent()
    agent.peers.unresponsive = frozenset({Member(2, 1)})
    formed.fake.fault = fault
    formed.fleet.execute(REPLICA, "CLUSTER", "RESET", "SOFT")
    agent.start()
    eventually(lambda: "s1-1: replicate" in agent.log)
    formed.fake.fault = lambda _method, _path: None
    formed.fleet.start(Member(2, 1))
    formed.publish_pods()
    formed.fake.fault = fault
    eventually(lambda: ready(formed))
    eventually(lambda: f"labeled Pod {agent.environment.pod} as primary" in agent.log)
    # Only Events show why a StatefulSet cannot create a Pod, and agents may not list them.
    assert {path.partition("?")[0] for _, path in denied} <= {"/api/v1/namespaces/valkey/events"}
    assert {method for method, _ in denied} <= {"GET"}
    assert any("replicate" in text for _, _, text in formed.events())


def test_addresses_of_unresponsive_peers_are_read_from_api_server(formed: LeaderEnv) -> None:
    agent = formed.agent()
    formed.fleet.stop(REPLICA)
    agent.peers.unresponsive = frozenset({REPLICA})
    formed.publish_pods()
    formed.fake.put(f"{PODS}/sessions-s1-1", pod(1, 1, podIP="10.9.9.9"))
    agent.start()
    eventually(lambda: agent.peers.known.get(REPLICA) == "10.9.9.9")


def test_reconcile_refreshes_peer_addresses_and_releases_the_lease_on_shutdown(formed: LeaderEnv) -> None:
    """The startup gate may hold the local server until peers at new addresses have reported their status."""
    formed.fleet.stop(REPLICA)
    formed.publish_pods()
    agent = formed.agent()
    agent.start()
    eventually(lambda: "reconciling:" in agent.log)
    formed.fake.put(f"{PODS}/sessions-s1-1", pod(1, 1, podIP="127.9.9.9"))
    eventually(lambda: agent.peers.known.get(REPLICA) == "127.9.9.9")
    agent.stop()
    assert not formed.fake.objects[LEASE]["spec"]["holderIdentity"]
