"""ACL users of a cluster with one shard, from a refused first `pulumi up` to a disabled `default`."""

import pytest

from tests.e2e.harness import direct, probe, replication, users
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.leaks import leaks, secret_of
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.journeys import steps
from valkeyctl.dataplane.auth.acl import password_hash

pytestmark = pytest.mark.xdist_group("users")

HASHED_PASSWORD = "stored-only-as-a-hash"  # noqa: S105 - test data
HASHED = {"name": "hashed", "passwordSecret": {"name": users.SECRET}, "permissions": "+ping"}
TYPO = {"name": "typo", "nopass": True, "commands": {"allow": ["get", "gte"]}}
USERS = [users.READER, HASHED, {"name": "default", "commands": {"deny": ["flushall"]}}]


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox, kube: Kube) -> Deployment[Cluster]:
    stack = module_sandbox.stack(config=tiny(users=[TYPO]))
    steps.assert_refused(stack.up(expect=None), "user typo", "'+gte'")
    assert steps.object_uids(kube, stack.namespace, "configmaps", "statefulsets") == {}

    values = {"blue": users.PASSWORD, "hashed": f"#{password_hash(HASHED_PASSWORD.encode())}"}
    kube.create("secrets", stack.namespace, {"metadata": {"name": users.SECRET}, "stringData": values})
    stack.merge(INSTANCE, users=USERS)
    stack.up()
    return Deployment(stack, (Cluster(kube, stack, module_sandbox.client(stack)),))


@pytest.fixture(scope="module")
def default_password(deployment: Deployment[Cluster], kube: Kube) -> str:
    return secret_of(kube, deployment.stack.namespace, f"{INSTANCE}-auth", "password")


def test_first_servers_have_the_users(deployment: Deployment[Cluster], default_password: str) -> None:
    assert users.accepted(deployment, "reader", users.PASSWORD) == {True}
    assert users.accepted(deployment, "hashed", HASHED_PASSWORD) == {True}
    assert users.permitted(deployment, "default", default_password, "DBSIZE") == {True}
    assert users.permitted(deployment, "default", default_password, "FLUSHALL") == {False}


def test_new_pod_has_the_users_when_its_server_first_responds(deployment: Deployment[Cluster], kube: Kube) -> None:
    steps.delete_pods(kube, deployment.stack.namespace, [f"{INSTANCE}-s0-1"])

    def answers() -> set[bool] | None:
        try:
            return users.accepted(deployment, "reader", users.PASSWORD)
        except direct.UnreachableError:
            return None

    assert eventually("the server responds", answers, timeout_s=steps.TIMEOUT_S, pause_s=0.05) == {True}


def test_rejected_rule_changes_nothing(deployment: Deployment[Cluster], kube: Kube) -> None:
    stack = deployment.stack
    before = kube.get("configmaps", stack.namespace, f"{INSTANCE}-config")
    deployment.change(users=[*USERS, TYPO])
    steps.assert_refused(stack.up(expect=None), "user typo", "'+gte'")
    assert kube.get("configmaps", stack.namespace, f"{INSTANCE}-config") == before


def test_manual_setting_is_reverted_with_an_event(deployment: Deployment[Cluster], kube: Kube) -> None:
    pod = f"{INSTANCE}-s0-0"
    probe.command(kube, deployment.stack.namespace, pod, "CONFIG SET cluster-require-full-coverage yes")
    eventually(
        "the agent reports the drift",
        lambda: users.pods_with_warning(deployment, "DriftReverted", "cluster-require-full-coverage") == {pod},
        timeout_s=steps.TIMEOUT_S,
    )
    assert steps.config_values(deployment, "cluster-require-full-coverage") == {"no"}


def test_users_are_removed_and_disabled(deployment: Deployment[Cluster], default_password: str, kube: Kube) -> None:
    stack, before = deployment.stack, steps.process_ids(deployment)
    kube.create("secrets", stack.namespace, {"metadata": {"name": "moved"}, "stringData": {"reader": "moved-password"}})
    moved = {**users.READER, "passwordSecret": {"name": "moved"}}
    deployment.apply(users=[moved, {"name": "default", "enabled": False}])
    assert users.accepted(deployment, "reader", "moved-password") == {True}
    assert users.accepted(deployment, "reader", users.PASSWORD) == {False}
    assert users.accepted(deployment, "hashed", HASHED_PASSWORD) == {False}
    assert users.accepted(deployment, "default", default_password) == {False}
    assert steps.process_ids(deployment) == before

    (role,) = kube.items("roles", stack.namespace)
    readable = {name for rule in role["rules"] if rule["resources"] == ["secrets"] for name in rule["resourceNames"]}
    assert "moved" in readable
    assert users.SECRET not in readable
    stack.run("preview", "--expect-no-changes")


def test_no_password_or_hash_leaks(deployment: Deployment[Cluster], kube: Kube) -> None:
    passwords = [users.PASSWORD, HASHED_PASSWORD, "moved-password"]
    hashes = [password_hash(password.encode()) for password in passwords]
    assert leaks(kube, deployment.stack, deployment.stack.namespace, [*passwords, *hashes]) == []


def test_restart_loads_a_transaction_that_default_may_not_run(sandbox: Sandbox, kube: Kube) -> None:
    stack, pod = sandbox.stack(), (kube, sandbox.namespace, "cache-s0-0")
    default = {"name": "default", "commands": {"deny": ["flushdb"]}, "keys": {"readWrite": ["app:*"]}}
    volume = {"size": "1Gi", "reclaimPolicy": "Delete"}
    spec = replication.small(replication.REPLICA, replicas=0, version="8.1", persistence=volume, users=[default])
    stack.configure({"cache": spec})
    stack.up()
    script = r"printf 'SET old 1\nMULTI\nFLUSHDB\nSET new 1\nEXEC\n' | sh /etc/valkey/cli.sh"
    kube.execute(sandbox.namespace, "cache-s0-0", ["sh", "-c", script], container="server")
    steps.delete_pods(kube, sandbox.namespace, ["cache-s0-0"])
    stack.up()
    assert [probe.command(*pod, f"EXISTS {key}").strip() for key in ("old", "new")] == ["0", "1"]
    assert "user default on" in probe.command(*pod, "ACL LIST")
