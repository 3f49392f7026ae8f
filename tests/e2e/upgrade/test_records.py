"""The tokens that an earlier release has used, and the volumes that it has retained, keep their meaning."""

import pytest

from tests.e2e.harness import leaks, replication, replication_probe
from tests.e2e.harness.client import service
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.program import sources
from tests.e2e.harness.replication import REPLICA
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.journeys import backups, steps
from tests.releases import upgrade_origins
from tests.releases.checkout import checkout

KEYS = 100
WITH_TOKENS = replication.small(REPLICA, replicas=1, persistence={"size": "64Mi"}, backup=backups.SPEC)
RETAINED = replication.small(REPLICA, replicas=1, persistence=steps.RETAINED_VOLUMES)
USED_TOKENS = {
    "auth": {"rotate": "first"},
    "switchover": {"to": "any", "token": "first"},
    "bootstrap": {"backup": {"name": "latest"}, "inPlace": {"token": "first"}},
}


@pytest.mark.parametrize("version", upgrade_origins())
def test_used_tokens_repeat_nothing_and_retained_volumes_open(sandbox: Sandbox, version: str) -> None:
    kube, stack = sandbox.kube, sandbox.stack()

    def password_and_primary() -> tuple[str, str]:
        password = leaks.secret_of(kube, stack.namespace, "cache-auth", "password")
        return password, replication_probe.observe(kube, stack.namespace, "cache").primary.pod

    backups.create_volume(kube, stack.namespace)
    with checkout(version) as old:
        stack.switch_to(old)
        stack.configure({"cache": WITH_TOKENS, "orders": RETAINED})
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
        assert len(sandbox.client(stack, "orders", name="orders-writer").write(service("orders-rw"), KEYS)) == KEYS
        stack.valkeyctl("backup", "create", "cache", "-n", stack.namespace)
        stack.configure({"cache": {**WITH_TOKENS, **USED_TOKENS, "allowDataLoss": True}})
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    # The backup lacks these keys, so another restore would delete them.
    assert len(sandbox.client(stack, "cache", name="cache-writer").write(service("cache-rw"), KEYS)) == KEYS
    old_password, _ = password_and_primary()

    stack.switch_to(sources())
    stack.change("orders", RETAINED)
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    password, primary = password_and_primary()
    assert password == old_password

    stack.merge("cache", auth={"rotate": "second"}, switchover={"to": "any", "token": "second"}, bootstrap=None)
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    new_password, new_primary = password_and_primary()
    assert new_password != password
    assert new_primary != primary

    stack.merge("cache", **USED_TOKENS)
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    assert password_and_primary() == (new_password, new_primary)
    for name in ("cache", "orders"):
        assert sandbox.client(stack, name, name=f"{name}-reader").lost(service(f"{name}-rw"), range(KEYS)) == [], name
