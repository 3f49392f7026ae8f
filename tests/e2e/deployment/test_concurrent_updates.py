"""The reconcile lock: a concurrent `pulumi up` fails and names the holder."""

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.quota import allow_pods, remove_quota
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny


def test_concurrent_up_fails_and_names_lock_holder(sandbox: Sandbox, kube: Kube) -> None:
    # The quota blocks the last Pod, so the first update keeps reconciling and holds the lock.
    kube.create_namespace(sandbox.namespace)
    allow_pods(kube, sandbox.namespace, 1)
    first, second = (sandbox.stack("same", config=tiny()) for _ in range(2))
    working = first.start("up", "--yes", "--skip-preview")
    working.until(lambda mark: mark.startswith("start create SlotAssignment"))
    eventually("the Lease has a holder", lambda: _holder(kube, sandbox.namespace), timeout_s=20)
    holder = _holder(kube, sandbox.namespace)
    assert holder is not None

    refused = second.up(expect=-1)
    assert holder in refused.output
    assert "Traceback" not in refused.output
    assert _holder(kube, sandbox.namespace) == holder

    remove_quota(kube, sandbox.namespace)
    first.finish(working)
    probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)
    # The lock is free now, so the second stack succeeds.
    second.up()
    probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)


def _holder(kube: Kube, namespace: str) -> str | None:
    lease = kube.get("leases", namespace, INSTANCE)
    return (lease or {}).get("spec", {}).get("holderIdentity") or None
