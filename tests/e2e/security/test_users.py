"""ACL users of a cluster with one shard, from a refused first `pulumi up` to a disabled `default`."""

import pytest

from tests.e2e.harness import users
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.kube import Kube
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
