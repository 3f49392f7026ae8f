"""Who deploys needs no more than the how-to's Role."""

from pathlib import Path

import yaml

from tests.e2e.harness.dataset import small as dataset
from tests.e2e.harness.environment import CHECKOUT
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny

HOW_TO = CHECKOUT / "docs" / "how-to.md"
RBAC = "/apis/rbac.authorization.k8s.io/v1"
DEPLOYER = "deployer"


def role() -> dict[str, object]:
    """The Role as it stands there, to be copied."""
    chapter = HOW_TO.read_text().partition("## Give the deployer its rights")[2]
    return yaml.safe_load(chapter.partition("```yaml\n")[2].partition("```")[0])


def sign_in(kube: Kube, namespace: str, file: Path) -> None:
    """Writes a kubeconfig with that Role's rights alone."""
    account = {"kind": "ServiceAccount", "name": DEPLOYER, "namespace": namespace}
    kube.request("POST", f"/api/v1/namespaces/{namespace}/serviceaccounts", {"metadata": {"name": DEPLOYER}})
    granted = {**role(), "metadata": {"name": DEPLOYER}}
    kube.request("POST", f"{RBAC}/namespaces/{namespace}/roles", granted)
    bound = {
        "metadata": {"name": DEPLOYER},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": DEPLOYER},
        "subjects": [account],
    }
    kube.request("POST", f"{RBAC}/namespaces/{namespace}/rolebindings", bound)
    asked = {"spec": {"expirationSeconds": 3600}}
    told = kube.request("POST", f"/api/v1/namespaces/{namespace}/serviceaccounts/{DEPLOYER}/token", asked)
    known = yaml.safe_load(Path(kube.kubeconfig).read_text())
    for user in known["users"]:
        user["user"] = {"token": told["status"]["token"]}
    file.write_text(yaml.safe_dump(known))


def test_the_role_of_the_how_to_is_enough(sandbox: Sandbox, kube: Kube, tmp_path: Path) -> None:
    """For all architectures and what is done to them, from the first `up` to the end."""
    kube.create_namespace(sandbox.namespace)
    sign_in(kube, sandbox.namespace, tmp_path / "kubeconfig")
    stack = sandbox.stack(config=tiny())
    stack.env["KUBECONFIG"] = str(tmp_path / "kubeconfig")
    datasets = {"cache": dataset("replica", replicas=1), "orders": dataset("failover", replicas=1)}
    stack.configure({INSTANCE: tiny(), **datasets})
    stack.run("preview")
    stack.up()
    stack.up("--expect-no-changes")
    # A roll with a handover, and a setting that is tried before.
    stack.configure({INSTANCE: tiny(restart="again", config={"hz": "20"}), **datasets})
    stack.up()
    assert INSTANCE in stack.valkeyctl("status", "--namespace", sandbox.namespace)
    stack.destroy()
    assert stack.resources() == []
    eventually("its servers go", lambda: not kube.items("statefulsets", sandbox.namespace), timeout_s=60)
