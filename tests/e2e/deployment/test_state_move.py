"""The move of an instance that was given no provider to another stack, as in docs/how-to/use-components.md."""

from pathlib import Path

import yaml

from tests.e2e.harness import replication
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.leaks import secret_of
from tests.e2e.harness.program import CONTEXT, Stack, create_project
from tests.e2e.harness.sandbox import Sandbox
from valkeyctl.kube.labels import OWNER_ANNOTATION

PROGRAM = '''
"""A protected instance. The variable STAGE selects whether it has a provider, or is declared at all."""

import os

import pulumi
from valkey_components import Connection, ManagedProvider, ValkeyReplica

config = pulumi.Config("valkey")
target = config.require_object("kubernetes")
options = pulumi.ResourceOptions(protect=True)
if os.environ["STAGE"] == "provider":
    cluster = ManagedProvider("cluster", Connection(context=target["context"]))
    options = pulumi.ResourceOptions(providers=[cluster], protect=True)
if os.environ["STAGE"] != "absent":
    spec = {**config.require_object("instances")["cache"], "namespace": target["namespace"]}
    pulumi.export("cache", ValkeyReplica("cache", spec, options).summary)
'''
KEYS = 200
NEW_OWNER = "organization/data/prod/cache"


def stack_of_another_project(sandbox: Sandbox, old: Stack) -> Stack:
    """Create an empty stack of the project `data`, in the backend of `old`."""
    project = create_project(sandbox.folder / "data", PROGRAM)
    settings = project / "Pulumi.yaml"
    settings.write_text(yaml.safe_dump({**yaml.safe_load(settings.read_text()), "name": "data"}))
    new = Stack(project, "prod", backend=sandbox.folder / "data-logs", namespace=old.namespace)
    new.env |= old.env
    sandbox.stacks.append(new)
    new.init()
    new.configure({"cache": old.spec("cache")})
    return new


def urn_of(stack: Stack, suffix: str) -> str:
    (urn,) = [resource["urn"] for resource in stack.resources() if resource["urn"].endswith(suffix)]
    return urn


def object_uids(kube: Kube, namespace: str) -> dict[str, str]:
    return {name: item["metadata"]["uid"] for name, item in kube.snapshot(namespace).items()}


def owners(kube: Kube, namespace: str) -> dict[str, str]:
    """Return the owner annotation of each object that has one."""
    annotations = {name: item["metadata"].get("annotations", {}) for name, item in kube.snapshot(namespace).items()}
    return {name: found[OWNER_ANNOTATION] for name, found in annotations.items() if OWNER_ANNOTATION in found}


def test_instance_moves_with_its_pods_password_and_data(sandbox: Sandbox, kube: Kube, installed: Path) -> None:
    namespace = sandbox.namespace
    kube.create_namespace(namespace)
    spec = replication.small(replication.REPLICA, replicas=1, persistence={"size": "64Mi", "reclaimPolicy": "Delete"})
    del spec["architecture"]
    old = sandbox.stack(main=PROGRAM, site=installed)
    old.configure({"cache": spec})
    old.run("config", "set", "kubernetes:context", CONTEXT)
    old.env["STAGE"] = "no provider"
    old.up()
    group = replication.wrap_deployed(sandbox, old, replication.REPLICA, 1, name="cache")
    written = group.client.write(group.endpoints[0], KEYS)
    assert len(written) == KEYS
    before = object_uids(kube, namespace)
    password = secret_of(kube, namespace, "cache-auth", "password")

    new = stack_of_another_project(sandbox, old)
    stacks = ("--source", f"organization/other/{old.name}", "--dest", f"organization/data/{new.name}")
    move = ("state", "move", "--yes", *stacks, urn_of(old, "valkey:index:Replica::cache"))
    assert "integrity" in new.run(*move, stack=False, expect=-1).output

    old.run("state", "unprotect", "--yes", urn_of(old, "::cache-kubernetes"))
    old.env["STAGE"] = new.env["STAGE"] = "provider"
    old.up()
    new.run(*move, stack=False)
    assert "protect" in new.run("preview", "--refresh=false", expect=-1, STAGE="absent").output
    new.up()

    # A pipeline that still has the old program is refused, and the end of the old stack deletes nothing.
    assert f"owned by {NEW_OWNER}" in old.run("up", "--yes", expect=-1).output
    old.destroy()

    assert new.up("--expect-no-changes").changes() == {}
    assert before.items() <= object_uids(kube, namespace).items()
    assert secret_of(kube, namespace, "cache-auth", "password") == password
    group.ready()
    assert group.client.lost(group.endpoints[0], written) == []
    # The state records the former owner, whose annotation stays on what only the agents and Kubernetes write.
    former = {name for name, owner in owners(kube, namespace).items() if owner != NEW_OWNER}
    assert {name.partition("/")[0] for name in former} <= {"leases", "controllerrevisions"}
    new.run("state", "unprotect", "--all", "--yes")
    new.destroy()
    eventually(
        "the new stack has deleted every object",
        lambda: not owners(kube, namespace) and not kube.items("endpointslices", namespace),
        timeout_s=replication.RECOVERY_TIMEOUT_S,
    )
