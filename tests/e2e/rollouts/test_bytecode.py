"""Pods on the default image start from the deployer's bytecode, and another deployer leaves it alone."""

import re

from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.releases import copy_sources, release
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.journeys import backups

#: With zstd's default level, the same modules give other bytes.
OTHER_MACHINE = ("from compression.zstd import compress", "valkeyctl/providers/bundle/bytecode.py")


def test_pods_start_from_bytecode_that_another_machine_keeps(sandbox: Sandbox) -> None:
    kube, namespace, stack = sandbox.kube, sandbox.namespace, sandbox.stack()
    copy_sources(stack)
    backups.create_volume(kube, namespace)
    stack.configure({INSTANCE: tiny(replicas=0, agent={}, backup=backups.SPEC)})
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    assert re.search(
        "agent: started .*bytecode=True", kube.kubectl(namespace, "logs", f"{INSTANCE}-s0-0", "-c", "agent")
    )

    kube.kubectl(namespace, "create", "job", "manual", f"--from=cronjob/{INSTANCE}-backup")
    kube.kubectl(namespace, "wait", "job/manual", "--for=condition=Complete", "--timeout=90s", timeout_s=100)

    with release(stack, *OTHER_MACHINE):
        stack.run("preview", "--refresh", "--expect-no-changes")
