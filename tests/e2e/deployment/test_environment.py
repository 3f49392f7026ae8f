"""`make env`, which sets up a shell so that plain pulumi and kubectl use the local stack and cluster."""

import json
import os
import subprocess

from tests.e2e.harness.environment import CHECKOUT


def _shell(script: str) -> str:
    # Start from a fresh shell, without Pulumi or Kubernetes variables.
    plain = {name: value for name, value in os.environ.items() if not name.startswith(("PULUMI", "KUBE"))}
    result = subprocess.run(
        ["bash", "-euc", f'eval "$(make -s env)"\n{script}'],
        cwd=CHECKOUT,
        env=plain,
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert result.returncode == 0, result.stderr
    return result.stdout


def test_kubectl_and_pulumi_work_in_the_checkout() -> None:
    assert len(json.loads(_shell("kubectl get nodes -o json"))["items"]) == 3
    about = json.loads(_shell("pulumi about --json"))
    assert about["backend"]["url"].startswith("file://")
    assert about["currentStack"] is None or "local" in about["currentStack"]["name"]
    json.loads(_shell("pulumi stack ls --json"))
