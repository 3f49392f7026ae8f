"""Passwords of two instances that share Sentinels: expiry after a rotation, a lost Secret, anonymous discovery."""

import pytest

from tests.e2e.harness import direct
from tests.e2e.harness.group_pair import GroupPair
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.leaks import secret_of
from tests.e2e.harness.replication import FAILOVER, REPLICA, sentinel_section, small, wrap_deployed
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.harness.scraping import EXPORTER_PORT, Scraper
from tests.e2e.journeys import steps

pytestmark = pytest.mark.xdist_group("system-users")

#: The grace period of a previous password, plus a margin for a busy machine, in seconds.
EXPIRY_S = 200


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox) -> GroupPair:
    """`orders`, which owns the Sentinels, and `carts`, which uses them. Only `orders` is also written through them."""
    stack = module_sandbox.stack()
    shared = {"reference": {"name": "orders"}}
    carts = small(FAILOVER, replicas=1, sentinel=shared, exporter={})
    stack.configure({"orders": small(FAILOVER, replicas=1), "carts": carts})
    stack.up()
    clients = {"orders": FAILOVER, "carts": REPLICA}
    return GroupPair(
        stack, tuple(wrap_deployed(module_sandbox, stack, kind, 1, name=name) for name, kind in clients.items())
    )


def sentinels_accepting(kube: Kube, namespace: str, password: str) -> int:
    """Return how many Sentinels answer a query from a client with `password`, or without one if it is ""."""
    count = 0
    for pod in kube.items("pods", namespace, "app.kubernetes.io/name=valkey-sentinel"):
        try:
            with direct.connect(pod, direct.SENTINEL, password=password) as sentinel:
                count += "carts-s0-" in sentinel.execute("SENTINEL", "GET-MASTER-ADDR-BY-NAME", f"{namespace}.carts")
        except direct.UnreachableError:
            continue
    return count


def password_counts(deployment: GroupPair) -> set[int]:
    """Return the distinct numbers of passwords that the users on the servers have."""
    listed = steps.on_every_server(deployment, "ACL LIST").values()
    return {user.count(" #") for users in listed for user in users.splitlines()}


def test_previous_passwords_expire_and_failover_works_with_the_new_ones(deployment: GroupPair, kube: Kube) -> None:
    stack, namespace = deployment.stack, deployment.stack.namespace
    old = secret_of(kube, namespace, "orders-sentinel", "password")
    deployment.change(auth={"rotate": "first"})
    assert "rotate the Sentinels' passwords of default, _operator, _sentinel" in stack.run("preview").output
    with deployment.writing(must_recover=True) as records:
        deployment.apply()
        new = secret_of(kube, namespace, "orders-sentinel", "password")
        assert [sentinels_accepting(kube, namespace, password) for password in (old, new, "")] == [3, 3, 0]
        assert password_counts(deployment) == {2}
        eventually(
            "the previous passwords expire",
            lambda: password_counts(deployment) == {1} and sentinels_accepting(kube, namespace, old) == 0,
            timeout_s=EXPIRY_S,
            pause_s=5,
        )
    assert not any(record.errors for record in records), records
    # Make the Sentinels, the replicas and the exporters authenticate again, and then depend on them.
    for user in ("_sentinel", "_replication", "_exporter"):
        steps.on_every_server(deployment, f"CLIENT KILL USER {user}")
    carts = deployment.instances[1]
    scraper = Scraper(kube, namespace, carts.client.name)
    assert {scraper.scrape(pod, EXPORTER_PORT).value("redis_up") for pod in carts.pods().values()} == {1}
    assert "rotated" not in deployment.apply(switchover={"to": "any", "token": "first"}).output
    deployment.assert_nothing_lost()
    steps.assert_system_users_were_never_denied(deployment)


def test_sentinels_restart_with_a_regenerated_secret_and_anonymous_discovery(deployment: GroupPair, kube: Kube) -> None:
    stack, namespace = deployment.stack, deployment.stack.namespace
    kube.delete("secrets", namespace, "orders-sentinel-system")
    stack.merge("orders", sentinel=sentinel_section(anonymousDiscovery=True))
    stack.up()
    assert sentinels_accepting(kube, namespace, "") == 3
    pod = kube.get("pods", namespace, "orders-sentinel-0")
    assert pod is not None
    with (
        direct.connect(pod, direct.SENTINEL, password="") as sentinel,
        pytest.raises(direct.CommandRejectedError, match="permissions"),
    ):
        sentinel.execute("SENTINEL", "FAILOVER", f"{namespace}.carts")
    deployment.assert_nothing_lost()
    stack.run("preview", "--expect-no-changes")
