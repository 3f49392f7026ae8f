"""An incident on one instance of each topology, handled with nothing but the documented Role for on-call."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.harness import probe, replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import eventually
from tests.e2e.harness.program import PulumiError
from tests.e2e.harness.rbac import ON_CALL, write_deployer_kubeconfig
from tests.e2e.harness.sandbox import tiny
from valkeyctl.agent.config.sync import CHECK_S
from valkeyctl.dataplane.memory_budget import MIB
from valkeyctl.kube.labels import OVERRIDES_KEY

pytestmark = pytest.mark.xdist_group("on-call")

CLUSTER, FAILOVER, REPLICA = INSTANCES = ("cluster", "failover", "replica")
CACHE = {"maxmemory-policy": "allkeys-lru", "maxmemory": "8mb"}
RAISED = str(30 * MIB)
TIMEOUT_S = 90
DRIFT_CHECK = ("refresh", "--preview-only", "--expect-no-changes")


@pytest.fixture(scope="module")
def stack(module_sandbox):
    stack = module_sandbox.stack()
    backup = {"schedule": "never", "destination": {"pvc": {"size": "1Gi"}}}
    specs = {
        CLUSTER: tiny(config=CACHE),
        FAILOVER: replication.small(FAILOVER, replicas=1, config=CACHE),
        REPLICA: replication.small(REPLICA, replicas=1, config=CACHE, backup=backup),
    }
    stack.configure(specs)
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    return stack


@pytest.fixture(scope="module")
def on_call(stack, kube):
    """Return a function that runs `valkeyctl` with the Role. Its argument is split at spaces."""
    kubeconfig = stack.project.with_name("on-call")
    write_deployer_kubeconfig(kube, stack.namespace, kubeconfig, role_name=ON_CALL, account=ON_CALL)

    def run(command, *more):
        return stack.valkeyctl(*command.split(), "-n", stack.namespace, "--kubeconfig", str(kubeconfig), *more)

    return run


def each(function):
    with ThreadPoolExecutor() as pool:
        return list(pool.map(function, INSTANCES))


def values(stack, kube, instance, name):
    replies = (probe.command(kube, stack.namespace, f"{instance}-s0-{one}", f"CONFIG GET {name}") for one in (0, 1))
    return {reply.split()[1] for reply in replies}


def overrides(on_call):
    statuses = json.loads(on_call("status --json"))
    assert [status["problem"] for status in statuses] == [""] * len(INSTANCES)
    return {status["instance"]: [one["subject"] or one["kind"] for one in status["overrides"]] for status in statuses}


def test_neither_an_agent_nor_a_job_may_write_the_record(stack, kube, on_call):
    def allowed(account, verb):
        request = {"verb": verb, "resource": "configmaps", "name": f"{REPLICA}-declared", "namespace": stack.namespace}
        spec = {"user": f"system:serviceaccount:{stack.namespace}:{account}", "resourceAttributes": request}
        review = kube.request("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": spec})
        return review["status"]["allowed"]

    assert allowed(ON_CALL, "patch")
    for account in (f"{REPLICA}-agent", f"{REPLICA}-backup"):
        assert [verb for verb in ("get", "create", "patch", "update", "delete") if allowed(account, verb)] == ["get"]


def test_setting_reaches_all_members_and_a_new_pod(stack, kube, on_call):
    with pytest.raises(PulumiError, match="rejected the config"):
        on_call(f"config set {CLUSTER} locale-collate nowhere --for 1h --yes")
    each(lambda name: on_call(f"config set {name} maxmemory 30mb --for 12h --reason import --yes"))
    assert [values(stack, kube, name, "maxmemory") for name in INSTANCES] == [{RAISED}] * len(INSTANCES)

    pod = f"{REPLICA}-s0-1"
    uid = kube.get("pods", stack.namespace, pod)["metadata"]["uid"]
    kube.delete("pods", stack.namespace, pod)

    def is_replaced():
        found = kube.get("pods", stack.namespace, pod)
        statuses = found["status"].get("containerStatuses", []) if found and found["metadata"]["uid"] != uid else []
        return any(status["ready"] for status in statuses)

    eventually("the new Pod is Ready", is_replaced, timeout_s=TIMEOUT_S)
    assert values(stack, kube, REPLICA, "maxmemory") == {RAISED}
    assert "applied: maxmemory" not in kube.kubectl(stack.namespace, "logs", pod, "-c", "agent"), "it started with it"


def test_expiry_that_would_evict_keys_waits(stack, kube, on_call):
    script = "for i = 1, 24 do server.call('SETRANGE', 'key' .. i, 500000, 'x') end return server.call('DBSIZE')"
    assert on_call(f"connect {FAILOVER}", "--", "EVAL", script, "0").strip() == "24"
    on_call(f"config set {FAILOVER} maxmemory 30mb --for 1s --yes")
    eventually(
        "an agent reports the wait",
        lambda: any(event["reason"] == "OverrideExpiryWaiting" for event in kube.items("events", stack.namespace)),
        timeout_s=TIMEOUT_S,
    )
    with pytest.raises(PulumiError, match="--allow-data-loss"):
        on_call(f"override end {FAILOVER} maxmemory --yes")
    assert values(stack, kube, FAILOVER, "maxmemory") == {RAISED}


def test_hold_keeps_manual_changes_and_refuses_an_update(stack, kube, on_call):
    each(lambda name: on_call(f"hold {name} --for 1h --reason slots --yes"))
    for name in INSTANCES:
        probe.command(kube, stack.namespace, f"{name}-s0-1", "CONFIG SET rdbcompression yes")
    changed_at = time.monotonic()
    assert overrides(on_call) == {name: ["maxmemory", "hold"] for name in INSTANCES}
    stack.merge(CLUSTER, config={**CACHE, "hz": 20})
    output = stack.run("preview", "--refresh=false", expect=-1).output
    assert "cannot update an instance that is on hold" in output
    assert f"by system:serviceaccount:{stack.namespace}:{ON_CALL}: import" in output

    def compression():
        return [values(stack, kube, name, "rdbcompression") for name in INSTANCES]

    time.sleep(max(0, changed_at + 3 * CHECK_S - time.monotonic()))  # A revert takes two checks.
    assert compression() == [{"yes", "no"}] * len(INSTANCES)
    each(lambda name: on_call(f"override end {name} hold --yes"))
    eventually("the agents revert", lambda: compression() == [{"no"}] * len(INSTANCES), timeout_s=TIMEOUT_S)


def test_drift_check_fails_and_up_keeps_or_adopts_a_setting(stack, kube, on_call):
    output = stack.run(*DRIFT_CHECK, expect=-1).output
    assert "no changes were expected" in output
    assert "override: maxmemory '30mb'" in output
    stack.merge(FAILOVER, config={**CACHE, "maxmemory": "10mb"})
    assert "conflicts with an override" in stack.run("preview", "--refresh=false", expect=-1).output
    stack.merge(FAILOVER, config={**CACHE, "maxmemory": "30mb"})
    stack.up("--refresh=false")
    assert overrides(on_call) == {CLUSTER: ["maxmemory"], FAILOVER: [], REPLICA: ["maxmemory"]}
    assert OVERRIDES_KEY not in kube.get("configmaps", stack.namespace, f"{FAILOVER}-declared")["data"]
    assert [values(stack, kube, name, "maxmemory") for name in INSTANCES] == [{RAISED}] * len(INSTANCES)
    assert values(stack, kube, CLUSTER, "hz") == {"20"}
    assert probe.command(kube, stack.namespace, f"{FAILOVER}-s0-0", "DBSIZE").strip() == "24"

    for name in (CLUSTER, REPLICA):
        on_call(f"override end {name} maxmemory --yes")
    eventually(
        "the spec applies", lambda: values(stack, kube, CLUSTER, "maxmemory") == {str(8 * MIB)}, timeout_s=TIMEOUT_S
    )
    stack.run(*DRIFT_CHECK)


def test_role_covers_the_other_commands(on_call):
    """`test_roles.py` runs `switchover` and `replace` with the Role."""
    assert f"{CLUSTER}-s0-0" in on_call(f"top {CLUSTER} --once")
    assert f"{FAILOVER}-s0-0/agent" in on_call(f"logs {FAILOVER} --tail 1")
    assert "hold on repairs" in on_call(f"history {CLUSTER}")
    on_call(f"connect {REPLICA}", "--", "SET", "shop:1", "kept")
    on_call(f"backup create {REPLICA}")
    on_call(f"connect {REPLICA}", "--", "DEL", "shop:1")
    on_call(f"backup restore-keys {REPLICA} --match shop:* --yes")
    assert on_call(f"connect {REPLICA}", "--", "GET", "shop:1").strip() == "kept"
