"""The upgrade of an instance that the previous release has made follow a source."""

from bench.checkout import checkout
from tests.e2e.backup.test_replicate import FOLLOW, KEYS, deploy_source, on_source
from tests.e2e.harness import replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.program import sources, use_checkout
from tests.e2e.harness.replication import RECOVERY_TIMEOUT_S, REPLICA
from tests.e2e.harness.sandbox import INSTANCE, Sandbox
from tests.e2e.journeys.commands import status
from tests.releases import commits


def test_copy_keeps_replicating_and_cuts_over(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=replication.small(REPLICA, replicas=1, bootstrap={"source": FOLLOW}))
    kube.create_namespace(stack.namespace)
    deploy_source(kube, stack.namespace, sandbox.folder / "source-ca")
    with checkout(commits().popitem()[1]) as old:
        use_checkout(stack.project, old)
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
        use_checkout(stack.project, sources())
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)

    def roles_and_keys() -> list[tuple[str, int]]:
        return sorted((member["role"], member["keys"]) for member in status(stack, INSTANCE)["members"])

    on_source(kube, stack.namespace, "SET", "after the upgrade", "value")
    eventually("the key arrives", lambda: roles_and_keys() == [("replica", KEYS + 1)] * 2, timeout_s=RECOVERY_TIMEOUT_S)
    stack.merge(INSTANCE, bootstrap=None)
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    assert roles_and_keys() == [("primary", KEYS + 1), ("replica", KEYS + 1)]
