"""A deployer whose only permissions are those of the Role in the documentation."""

import re
from pathlib import Path

import yaml

from tests.e2e.harness.environment import CHECKOUT
from tests.e2e.harness.kube import Kube, Object

DEPLOYER = "valkey-deployer"
PREVIEWER = "valkey-previewer"
ON_CALL = "valkey-on-call"
CLUSTER_ROLES = "/apis/rbac.authorization.k8s.io/v1/clusterroles"


def documented_role(name: str = DEPLOYER) -> Object:
    """Return a Role of the deployer exactly as a user would copy it from the documentation."""
    pages = [page.read_text() for page in sorted((CHECKOUT / "docs").rglob("*.md"))]
    blocks = [block for page in pages for block in re.findall(r"```yaml\n(.*?)```", page, re.DOTALL)]
    (role,) = [block for block in blocks if "\nkind: Role\n" in block and name in block]
    return yaml.safe_load(role)


def create_account(kube: Kube, namespace: str, name: str, role: Object) -> str:
    """Create a ServiceAccount whose only permissions are those of `role`, and return a token for it."""
    metadata = {"name": name}
    kube.create("serviceaccounts", namespace, {"metadata": metadata})
    kube.create("roles", namespace, {**role, "metadata": metadata})
    binding = {
        "metadata": metadata,
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name},
        "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": namespace}],
    }
    kube.create("rolebindings", namespace, binding)
    path = f"{kube.path('serviceaccounts', namespace, name)}/token"
    return kube.request("POST", path, {"spec": {"expirationSeconds": 7200}})["status"]["token"]


def write_deployer_kubeconfig(
    kube: Kube, namespace: str, file: Path, *, without: str = "", role_name: str = DEPLOYER, account: str = DEPLOYER
) -> None:
    """Bind a documented Role to the new ServiceAccount `account` in `namespace`, and write a kubeconfig with its token.

    `without` is a resource whose rule is left out.
    """
    role = documented_role(role_name)
    role["rules"] = [rule for rule in role["rules"] if rule["resources"] != [without]]
    token = create_account(kube, namespace, account, role)
    kubeconfig = yaml.safe_load(Path(kube.kubeconfig).read_text())
    for user in kubeconfig["users"]:
        user["user"] = {"token": token}
    file.write_text(yaml.safe_dump(kubeconfig))
