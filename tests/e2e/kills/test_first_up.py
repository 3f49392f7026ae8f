"""SIGKILL of pulumi or of the dynamic provider process at each step of an update. The next update must finish."""

from typing import Any

from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny


def test_stale_field_manager_does_not_keep_removed_field(sandbox: Sandbox, kube: Kube) -> None:
    """Check that a StatefulSet missing from the state, as after a kill, keeps no fields of its old field manager."""

    def spec(**limits: str) -> dict[str, Any]:
        light = {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "64Mi", **limits}}
        return tiny(replicas=0, allowDataLoss=True, resources=light)

    stack = sandbox.stack(config=spec(cpu="2"))
    stack.up()
    urn = next(item["urn"] for item in stack.resources() if item["type"].endswith(":StatefulSet"))
    stack.run("state", "delete", urn, "--target-dependents", "--yes")
    stack.up()
    stack.configure({INSTANCE: spec()})
    stack.up()
    (workload,) = kube.items("statefulsets", sandbox.namespace)
    (server,) = workload["spec"]["template"]["spec"]["containers"]
    assert server["resources"]["limits"] == {"memory": "64Mi"}
    stack.up("--expect-no-changes")
