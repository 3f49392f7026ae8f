"""The connection Secrets of a cluster and a `failover` instance, deployed with only the documented Roles."""

import base64
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.e2e.harness import direct, rbac, replication
from tests.e2e.harness.certificates import RENEWAL_TIMEOUT_S, SECRET, TlsSecret
from tests.e2e.harness.client import PYTHON
from tests.e2e.harness.kube import Kube, Object, eventually
from tests.e2e.harness.leaks import encodings, secret_of
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.support.certificates import Authority
from valkeyctl.dataplane.model import DNS_CACHE_S

FOLLOW_TIMEOUT_S = 90
UNRESOLVED = "Name or service not known"
RBAC = "rbac.authorization.k8s.io"
SENTINELS = "app.kubernetes.io/name=valkey-sentinel"
BY_HAND = "p@ss/wörd: %41#?"
COPIED = ("orders-connection", "orders-connection-checkout", "sessions-connection")


@dataclass(frozen=True)
class Shop:
    """The applications' namespace."""

    kube: Kube
    home: str
    namespace: str

    def secret(self, name: str) -> dict[str, str]:
        found = self.kube.get("secrets", self.namespace, name) or {}
        return {key: base64.b64decode(value).decode() for key, value in found["data"].items()}

    def await_value(self, name: str, key: str, value: str) -> None:
        eventually(f"{name} has the new {key}", lambda: self.secret(name)[key] == value, timeout_s=FOLLOW_TIMEOUT_S)

    def reply(self, uri: str, *command: str) -> str:
        """Send a command to a URI. The Pod has the CA, and any Pod could reach the address."""
        cli = ["valkey-cli", "--no-auth-warning", "--cacert", f"{direct.CERTIFICATES}/ca.crt", "-u", uri, *command]

        def attempt() -> str | None:
            result = self.kube.execute_with_retry(self.home, "orders-s0-0", cli)
            return None if UNRESOLVED in result.err else (result.out + result.err).strip()

        # The members look up a Sentinel before it exists, and CoreDNS caches that answer too.
        return eventually("the host name resolves", attempt, timeout_s=DNS_CACHE_S + 5)

    def assert_usable(self, *names: str) -> None:
        for secret in map(self.secret, names):
            assert self.reply(secret["uri"], "ACL", "WHOAMI") == secret["username"]
            for node in filter(None, secret.get("sentinel.nodes", "").split(",")):
                uri = f"rediss://{secret['sentinel.username']}:{secret['sentinel.password']}@{node}"
                assert "orders-s0-" in self.reply(uri, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", secret["sentinel.master"])

    def objects(self) -> set[str]:
        kinds = ("secrets", "roles", "rolebindings")
        selector = "app.kubernetes.io/name=valkey"
        return {item["metadata"]["name"] for kind in kinds for item in self.kube.items(kind, self.namespace, selector)}

    def deployer_binding(self, kind: str, metadata: Object) -> Object:
        return {
            "metadata": metadata,
            "roleRef": {"apiGroup": RBAC, "kind": kind, "name": metadata["name"]},
            "subjects": [{"kind": "ServiceAccount", "name": rbac.DEPLOYER, "namespace": self.home}],
        }


@pytest.fixture
def shop(sandbox: Sandbox, kube: Kube) -> Iterator[Shop]:
    """Create the namespace, and let the deployer manage admission policies for as long as the namespace exists."""
    shop = Shop(kube, sandbox.namespace, f"{sandbox.namespace}-shop")
    uid = kube.create_namespace(shop.namespace)["metadata"]["uid"]
    owner = {"apiVersion": "v1", "kind": "Namespace", "name": shop.namespace, "uid": uid}
    metadata = {"name": shop.namespace, "ownerReferences": [owner]}
    rule = {"apiGroups": ["admissionregistration.k8s.io"], "resources": ["*"], "verbs": ["*"]}
    kube.request("POST", f"/apis/{RBAC}/v1/clusterroles", {"metadata": metadata, "rules": [rule]})
    kube.request("POST", f"/apis/{RBAC}/v1/clusterrolebindings", shop.deployer_binding("ClusterRole", metadata))
    yield shop
    kube.delete_namespace(shop.namespace)


def deploy(sandbox: Sandbox, shop: Shop, folder: Path) -> Stack:
    kube, stack, copied = shop.kube, sandbox.stack(), {"namespaces": [shop.namespace]}
    TlsSecret(sandbox, kube, folder, instances=["orders"])
    kube.create("secrets", shop.home, {"metadata": {"name": "logins"}, "stringData": {"current": "first-login"}})
    rbac.write_deployer_kubeconfig(kube, shop.home, folder / "kubeconfig")
    stack.env["KUBECONFIG"] = str(folder / "kubeconfig")
    login = {"passwordSecret": {"name": "logins", "keys": ["current", "previous"]}, "permissions": "+acl|whoami"}
    orders = replication.small(
        replication.FAILOVER,
        replicas=1,
        agent={"image": PYTHON, "admissionPolicy": True},
        networking={"tls": {"certificate": {"secretName": SECRET}}},
        connectionSecret=copied,
        users=[
            {"name": "checkout", **login, "connectionSecret": copied},
            {"name": "batch", **login, "connectionSecret": {}},
        ],
    )
    stack.configure({"orders": orders, "sessions": tiny(connectionSecret=copied)})
    assert "grant-permissions.md#copies-of-connection-secrets" in stack.run("preview", expect=-1).output

    (rule,), metadata = rbac.documented_role("valkey-copies")["rules"], {"name": "valkey-copies"}
    kube.create("roles", shop.namespace, {"metadata": metadata, "rules": [{**rule, "resourceNames": COPIED}]})
    kube.create("rolebindings", shop.namespace, shop.deployer_binding("Role", metadata))
    assert f"write connection Secret {shop.namespace}/orders-connection" in stack.up().output
    return stack


def extend_ca_bundle(shop: Shop, folder: Path) -> None:
    """Add a CA without `pulumi up`, and wait for the Sentinels' restarts, at which they also read their passwords."""
    bundle = shop.secret("orders-connection")["ca.crt"] + Authority(folder).secret("x")["ca.crt"]
    shop.kube.patch("secrets", shop.home, SECRET, {"stringData": {"ca.crt": bundle}})
    shop.await_value("orders-connection", "ca.crt", bundle)

    def has_restarted(pod: Object) -> bool:
        log = shop.kube.kubectl(shop.home, "logs", pod["metadata"]["name"], "-c", "sentinel")
        return "+monitor" in log.partition("the certificate was renewed")[2]

    pods = shop.kube.items("pods", shop.home, SENTINELS)
    eventually("the Sentinels restart", lambda: all(map(has_restarted, pods)), timeout_s=RENEWAL_TIMEOUT_S, pause_s=2)


def edit_passwords(shop: Shop) -> None:
    """Change every password without `pulumi up`."""
    kube, before = shop.kube, shop.secret("orders-connection")
    for name, values in {
        "orders-sentinel": {"password": "edited-for-sentinels"},
        "orders-auth": {"password": BY_HAND},
        "sessions-auth": {"password": BY_HAND},
        "logins": {"current": BY_HAND, "previous": "first-login"},
    }.items():
        kube.patch("secrets", shop.home, name, {"stringData": values})
    for name in COPIED:
        shop.await_value(name, "password", BY_HAND)
        shop.assert_usable(name)
    assert shop.secret("orders-connection")["sentinel.password"] == before["sentinel.password"], "not accepted yet"
    for pod in kube.items("pods", shop.home, SENTINELS):
        with direct.connect(pod, direct.SENTINEL) as sentinel:
            sentinel.execute("ACL", "SETUSER", "default", ">edited-for-sentinels")
    shop.await_value("orders-connection", "sentinel.password", "edited-for-sentinels")


def assert_agent_is_limited(shop: Shop) -> None:
    agent = f"--as=system:serviceaccount:{shop.home}:orders-agent"
    denied: list[tuple[str, Object, str]] = [
        ("orders-connection", {"stringData": {"LD_PRELOAD": "x"}}, "only the keys"),
        ("orders-connection", {"metadata": {"labels": {"a": "b"}}}, "metadata of a Secret"),
        ("orders-connection", {"immutable": True}, "immutable"),
        ("sessions-connection", {"stringData": {"password": "x"}}, "forbidden"),
    ]
    for name, patch, message in denied:
        with pytest.raises(AssertionError, match=f"(?s)Error from server.*{message}"):
            shop.kube.kubectl(shop.namespace, "patch", "secret", name, "--type=merge", "-p", json.dumps(patch), agent)


def test_secrets_follow_every_change(sandbox: Sandbox, shop: Shop, kube: Kube, tmp_path: Path) -> None:
    stack = deploy(sandbox, shop, tmp_path)
    shop.assert_usable(*COPIED)
    names = stack.outputs()["orders"]["connectionSecrets"]
    assert secret_of(kube, shop.home, names["batch"], "username") == "batch"
    first = shop.secret(names["default"])

    extend_ca_bundle(shop, tmp_path / "next")
    edit_passwords(shop)
    assert_agent_is_limited(shop)
    stack.run("preview", "--expect-no-changes")

    stack.merge("orders", auth={"rotate": "first"})
    stack.merge("sessions", connectionSecret=None)
    kube.delete("secrets", shop.namespace, names["checkout"])
    stack.up()
    rotated = shop.secret(names["default"])
    assert rotated["password"] == secret_of(kube, shop.home, "orders-auth", "password") != BY_HAND
    assert rotated["sentinel.password"] == secret_of(kube, shop.home, "orders-sentinel", "password")
    assert shop.objects() == {names["default"], names["checkout"]}
    shop.assert_usable(*shop.objects())

    seen = [secret[key] for secret in (first, rotated) for key in ("password", "sentinel.password", "uri")]
    visible = json.dumps(stack.export()) + "".join(result.output for result in stack.results)
    assert not [text for secret in (*seen, BY_HAND) for text in encodings(secret) if text in visible]
    stack.destroy()
    assert shop.objects() == set()
    assert [one for one in kube.items("secrets", shop.home) if "connection" in one["metadata"]["name"]] == []
