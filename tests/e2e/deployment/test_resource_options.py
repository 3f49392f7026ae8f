"""Resource options on a component, as docs/how-to/use-components.md describes them. The steps run in order."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.harness import direct, replication
from tests.e2e.harness.environment import CHECKOUT
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.leaks import secret_of
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import Sandbox

pytestmark = pytest.mark.xdist_group("resource-options")

PROGRAM = '''
"""An instance in the program's own namespace, with the options that the variable OPTIONS names."""

import os

import pulumi
import pulumi_kubernetes as kubernetes
from valkey_components import ValkeyReplica

selected = os.environ["OPTIONS"].split()
config = pulumi.Config("valkey")
target = config.require_object("kubernetes")
cluster = kubernetes.Provider("cluster", context=target["context"])
namespace = kubernetes.core.v1.Namespace(
    "data", metadata={"name": target["namespace"]}, opts=pulumi.ResourceOptions(provider=cluster)
)
options = pulumi.ResourceOptions(providers=[cluster], depends_on=[namespace], protect="protect" in selected)
if "dynamic" in selected:
    options.providers = [cluster, pulumi.ProviderResource("pulumi-python", "dynamic")]
if "deleted_with" in selected:
    options.deleted_with = namespace
ValkeyReplica("cache", {**config.require_object("instances")["cache"], "namespace": target["namespace"]}, options)
'''


@pytest.fixture(scope="module")
def shop(module_sandbox: Sandbox, kube: Kube) -> Iterator[str]:
    """The namespace of an application, which gets a copy of the connection Secret."""
    name = f"{module_sandbox.namespace}-shop"
    kube.create_namespace(name)
    yield name
    kube.delete_namespace(name)


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox, installed: Path, shop: str) -> Stack:
    stack = module_sandbox.stack(main=PROGRAM, site=installed)
    spec = replication.small(replication.REPLICA, replicas=1, rollout={"extraCopy": "Disabled"}, allowDowntime=True)
    del spec["architecture"]
    stack.configure({"cache": {**spec, "connectionSecret": {"namespaces": [shop]}}})
    stack.run("config", "set", "--path", "pulumi:disable-default-providers[0]", "kubernetes")
    stack.env["OPTIONS"] = "protect"
    stack.up()
    return stack


def test_guide_quotes_the_error_of_a_port_forward_to_the_service(stack: Stack, kube: Kube) -> None:
    with pytest.raises(AssertionError) as failure:
        kube.kubectl(stack.namespace, "port-forward", "svc/cache-rw", ":6379")
    _, _, message = str(failure.value).partition("error: ")
    assert f"error: {message.splitlines()[0]}\n" in (CHECKOUT / "docs/how-to/connect.md").read_text()


def test_no_destroy_deletes_the_password_of_a_protected_instance(stack: Stack, kube: Kube) -> None:
    assert "protected" in stack.destroy("--continue-on-error", expect=-1).output
    stack.destroy("--exclude-protected")
    assert kube.get("secrets", stack.namespace, "cache-auth") is not None


def test_protected_instance_switches_to_the_teams_secret(stack: Stack, kube: Kube, shop: str) -> None:
    kube.create("secrets", stack.namespace, {"metadata": {"name": "team"}, "stringData": {"password": "of-the-team"}})
    stack.merge("cache", auth={"passwordSecret": {"name": "team"}}, allowDowntime=None)
    stack.run("up", "--yes")
    assert kube.get("secrets", stack.namespace, "cache-auth") is None
    assert secret_of(kube, shop, "cache-connection", "password") == "of-the-team"
    with direct.connect(kube.get("pods", stack.namespace, "cache-s0-0") or {}) as session:
        assert session.execute("AUTH", "default", "of-the-team").strip() == "OK"
    assert [one["protect"] for one in stack.resources() if one["type"].endswith(":StatefulSet")] == [True]


def test_running_instance_moves_to_an_explicit_dynamic_provider(stack: Stack) -> None:
    stack.run("config", "set", "--path", "pulumi:disable-default-providers[0]", "*")
    assert "Default provider for 'pulumi-python' disabled" in stack.run("preview", expect=-1).output
    stack.env["OPTIONS"] = "dynamic deleted_with"
    assert [operation for operation in stack.up().changes().values() if "replace" in operation] == []


def test_deleted_with_the_namespace_leaves_the_copy(stack: Stack, kube: Kube, shop: str) -> None:
    stack.destroy()
    assert kube.namespace(stack.namespace) is None
    for kind in ("secrets", "roles", "rolebindings"):
        assert kube.get(kind, shop, "cache-connection") is not None
