"""`make up CONTEXT=…` without root, with the local cluster as the user's own."""

import os
import shutil
import subprocess
from pathlib import Path

import yaml

from dev.local import paths
from tests.e2e.harness.environment import CHECKOUT, environment
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny

COMMAND_TIMEOUT_S = 600
#: A user without any capability. It still owns root's files, so that it can use this checkout's Python and tools.
UNPRIVILEGED = ("unshare", "--user", "--map-user=65534", "--map-group=65534")


def copy_checkout(target: Path, namespace: str) -> Path:
    """Copy what `make up` needs, and give the stack `local` a small instance in `namespace`."""
    for folder in ("dev/local", "stacks"):
        shutil.copytree(CHECKOUT / folder, target / folder)
    for name in ("Makefile", "Pulumi.yaml", "__main__.py", "constraints.txt", "dev/__init__.py"):
        shutil.copy(CHECKOUT / name, target / name)
    for name in (".venv", "tests"):
        (target / name).symlink_to(CHECKOUT / name)
    (target / "dev/local/venv.sh").write_text("#!/bin/sh\n")  # The environment belongs to the running tests.
    file = target / "stacks/Pulumi.local.yaml"
    document = yaml.safe_load(file.read_text())
    document["config"]["valkey:kubernetes"]["namespace"] = namespace
    document["config"]["valkey:instances"] = {INSTANCE: tiny()}
    file.write_text(yaml.safe_dump(document))
    return target


def test_user_deploys_writes_a_key_and_removes_the_stack(sandbox: Sandbox, kube: Kube, tmp_path: Path) -> None:
    checkout = copy_checkout(tmp_path / "checkout", sandbox.namespace)
    kubeconfig = yaml.safe_load(paths.kubeconfig().read_text())
    kubeconfig["contexts"][0]["name"] = "me@my/cluster"
    kubeconfig["clusters"][0]["cluster"]["api-version"] = "v1"
    del kubeconfig["current-context"]
    (tmp_path / "kubeconfig").write_text(yaml.safe_dump(kubeconfig))
    env = {name: value for name, value in os.environ.items() if not name.startswith("MAKE")}
    env |= {"KUBECONFIG": str(tmp_path / "kubeconfig"), "XDG_STATE_HOME": str(tmp_path / "state")}
    env["PATH"] = environment()["PATH"]  # For kubectl.

    def run(script: str) -> str:
        command = [*UNPRIVILEGED, "bash", "-ec", script]
        result = subprocess.run(
            command, cwd=checkout, env=env, capture_output=True, text=True, check=False, timeout=COMMAND_TIMEOUT_S
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    assert "CONTEXT=<name>" in run("! make up 2>&1")

    output = run("make up CONTEXT=me@my/cluster")
    assert output.count("Ready: 1 shard") == 1
    assert "creating" not in output
    printed_commands = output.partition("Write a key:\n")[2].partition("\n\n")[0]
    assert run(f"{printed_commands}\npulumi preview --expect-no-changes").startswith("OK")

    run("make down CONTEXT=me@my/cluster")
    assert kube.items("statefulsets", sandbox.namespace) == []
