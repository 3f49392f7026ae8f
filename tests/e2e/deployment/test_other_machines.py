"""One stack that passes from one user's machine to another's, and outlives its Kubernetes cluster."""

import json
import os
import re
import shutil
import sys
from pathlib import Path

from tests.e2e.harness.program import CONTEXT, Stack, sources
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from valkeyctl.providers.resources.base import DELETE_UNREACHABLE

KUBECONFIG = "~/.kube/team"


def machine_of(user: str, stack: Stack, folder: Path) -> Stack:
    """Return `stack` as `user` sees it, who has a home directory with a kubeconfig and a checkout of their own.

    pulumi-kubernetes takes `~` from the user database, so `pulumi` runs in a mount namespace with another /etc/passwd.
    """
    home = folder / user
    project = shutil.copytree(sources(), home / "checkout")
    shutil.copytree(stack.project / "stacks", project / "stacks")
    (home / ".kube").mkdir()
    (home / ".kube" / "team").write_text(Path(stack.env["KUBECONFIG"]).read_text())
    (home / "passwd").write_text(f"{user}:x:{os.getuid()}:0::{home}:/bin/sh\n")
    pulumi = shutil.which("pulumi", path=stack.env["PATH"])
    script = f'mount --bind {home}/passwd /etc/passwd && exec {pulumi} "$@"'
    (home / "pulumi").write_text(f"#!/bin/sh\nexec unshare --mount sh -c '{script}' pulumi \"$@\"\n")
    (home / "pulumi").chmod(0o755)
    other = Stack(project, stack.name, backend=home / "logs", namespace=stack.namespace)
    other.env |= stack.env
    other.env |= {"HOME": str(home), "USER": user, "PATH": f"{home}:{stack.env['PATH']}", "KUBECONFIG": "/nonexistent"}
    return other


def stored_values(stack: Stack) -> str:
    """Return the decrypted inputs and outputs of all resources."""
    resources = json.loads(stack.run("stack", "export", "--show-secrets").output)["deployment"]["resources"]
    return json.dumps([[item.get("inputs"), item.get("outputs")] for item in resources])


def test_stack_outlives_its_first_machine_and_its_cluster(sandbox: Sandbox) -> None:
    kube, folder = sandbox.kube, sandbox.folder
    kube.create_namespace(sandbox.namespace)
    kube.create("secrets", sandbox.namespace, {"metadata": {"name": "mine"}, "stringData": {"password": "echoed\n"}})
    stack = sandbox.stack(
        config=tiny(replicas=0, auth={"passwordSecret": {"name": "mine"}}),
        kubernetes={"context": CONTEXT, "namespace": sandbox.namespace, "kubeconfig": KUBECONFIG},
    )
    first, second = (machine_of(user, stack, folder) for user in ("first-user", "second-user"))
    sandbox.stacks += [first, second]

    first.env[DELETE_UNREACHABLE] = "true"  # It must not outlast this run.
    assert "ends in a newline" in first.up().output
    assert "ends in a newline" in stack.valkeyctl("status", INSTANCE, "-n", sandbox.namespace)
    stored = stored_values(first)
    assert KUBECONFIG in stored
    assert [value for value in ("first-user", str(folder), sys.prefix) if value in stored] == []

    shutil.rmtree(folder / "first-user")
    assert second.up("--expect-no-changes").changes() == {}

    kubeconfig, resources = folder / "second-user" / ".kube" / "team", len(second.resources())
    kubeconfig.write_text(re.sub(r"https://[\w.:\[\]]+", "https://127.0.0.1:9", kubeconfig.read_text()))
    for options in ((), ("--refresh=false",)):
        assert DELETE_UNREACHABLE in second.destroy(*options, expect=-1).output
        assert len(second.resources()) == resources
    second.env[DELETE_UNREACHABLE] = "true"
    second.destroy()
    assert second.resources() == []
