"""The wheel, in a new virtual environment outside the checkout, with the program in examples/application."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import yaml

from tests.e2e.harness.environment import CHECKOUT
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.leaks import secret_of
from tests.e2e.harness.program import CONTEXT, Stack
from tests.e2e.harness.sandbox import Sandbox
from tests.support.package import UV, build_wheel, create_venv

WRITE_TIMEOUT_S = 60
STORAGE_CLASS = "local-path"


def example_stack(sandbox: Sandbox, folder: Path, programs: Path) -> Stack:
    """Copy the example to `folder`, and create its stack. On PATH, `programs` replaces the tests' own environment."""
    namespace = sandbox.namespace
    project = shutil.copytree(CHECKOUT / "examples" / "application", folder)
    stack = Stack(project, "test", backend=sandbox.folder / "backend", namespace=namespace)
    others = [folder for folder in os.get_exec_path(stack.env) if Path(folder) != Path(sys.prefix, "bin")]
    stack.env["PATH"] = os.pathsep.join([str(programs), *others])
    sandbox.stacks.append(stack)
    stack.init()
    plain = (f"kubernetes:context={CONTEXT}", f"namespace={namespace}", f"storageClass={STORAGE_CLASS}")
    stack.run("config", "set-all", *(f"--plaintext={pair}" for pair in plain))
    return stack


def test_example_application_writes_to_its_valkey(sandbox: Sandbox, kube: Kube, tmp_path: Path) -> None:
    # The constraints select versions, but add no package. The wheel must bring the pip that Pulumi runs.
    python = create_venv(tmp_path / "venv", "--constraint", "constraints.txt", build_wheel(tmp_path))
    namespace = sandbox.namespace
    stack = example_stack(sandbox, sandbox.folder / "example", python.parent)

    previewed = stack.run("preview").changes()
    assert kube.namespace(namespace) is None
    assert previewed["StatefulSet carts-s0"] == "create"
    assert stack.up().changes() == previewed

    (worker,) = kube.items("pods", namespace, "app=worker")

    def has_written() -> bool:
        return "2" in sandbox.log_of(namespace, worker["metadata"]["name"], "worker").split()

    eventually("the worker has incremented its counter twice", has_written, timeout_s=WRITE_TIMEOUT_S)
    claims = kube.items("persistentvolumeclaims", namespace)
    assert [claim["spec"]["storageClassName"] for claim in claims] == [STORAGE_CLASS] * 2
    for pod in kube.items("pods", namespace, "app.kubernetes.io/instance=carts"):
        assert pod["spec"]["containers"][0]["image"] == "docker.io/valkey/valkey:9.1.5"
    assert secret_of(kube, namespace, "carts-connection", "password") not in json.dumps(stack.export())

    command = [python.with_name("valkeyctl"), "status", "--namespace", namespace]
    status = subprocess.run(
        command, cwd=stack.project, env=stack.env, capture_output=True, text=True, check=False, timeout=60
    )
    assert "carts-s0-1" in status.stdout, status.stderr

    stack.up("--expect-no-changes")
    stack.destroy()


def test_dynamic_providers_run_in_a_uv_workspace_with_the_documented_options(sandbox: Sandbox, tmp_path: Path) -> None:
    (tmp_path / "uv").symlink_to(UV)
    workspace = sandbox.folder / "workspace"
    stack = example_stack(sandbox, workspace / "shop", tmp_path)
    (workspace / "pyproject.toml").write_text('[tool.uv.workspace]\nmembers = ["shop"]\n')
    for arguments in (
        ["init", "--bare"],
        ["add", "--constraints", CHECKOUT / "constraints.txt", build_wheel(tmp_path)],
    ):
        subprocess.run([UV, *arguments, "--python", sys.executable], cwd=stack.project, check=True, timeout=300)
    guide = (CHECKOUT / "docs/how-to/use-components.md").read_text()
    documented = guide.partition("## Use uv")[2].partition("```yaml")[2].partition("```")[0]
    file = stack.project / "Pulumi.yaml"
    file.write_text(yaml.safe_dump(yaml.safe_load(file.read_text()) | yaml.safe_load(documented)))

    assert stack.run("preview").changes()["StatefulSet carts-s0"] == "create"
