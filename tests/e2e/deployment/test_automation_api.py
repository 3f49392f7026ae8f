"""The installed components in an inline program of the Automation API, which passes its own Kubernetes provider."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.e2e.harness import probe, replication, replication_probe
from tests.e2e.harness.environment import environment
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import Sandbox
from tests.support.package import isolated_python_path

#: Runs each operation in its arguments in one process, and prints their results and the final state as JSON.
SCRIPT = """
import json
import sys

import pulumi
import pulumi_kubernetes as kubernetes
from pulumi import automation
from valkey_components import ReplicaArgs, ValkeyReplica

spec, *operations = sys.argv[1:]

def program():
    provider = kubernetes.Provider("mine", context="valkey-local")
    cache = ValkeyReplica("cache", ReplicaArgs(**json.loads(spec)), pulumi.ResourceOptions(provider=provider))
    pulumi.export("cache", cache.summary)

stack = automation.create_or_select_stack("test", project_name="inline", program=program)
changes = []
for operation in operations:
    result = getattr(stack, operation)(refresh=True)
    counts = result.change_summary if operation == "preview" else result.summary.resource_changes
    changes.append(sorted(counts))
outputs = {name: output.value for name, output in stack.outputs().items()}
resources = stack.export_stack().deployment.get("resources", [])
print(json.dumps({"changes": changes, "outputs": outputs, "resources": resources}))
"""
TIMEOUT_S = 400
PERSISTENCE = {"size": "64Mi", "reclaimPolicy": "Retain"}


def test_inline_program_deploys_and_reuses_its_retained_volume(sandbox: Sandbox, kube: Kube, installed: Path) -> None:
    namespace = sandbox.namespace
    kube.create_namespace(namespace)
    spec = replication.small(replication.REPLICA, replicas=0, persistence=PERSISTENCE, namespace=namespace)
    del spec["architecture"]
    variables = {
        **environment(),
        "PYTHONPATH": isolated_python_path(installed),
        "PULUMI_BACKEND_URL": f"file://{sandbox.folder}",
        "PULUMI_CONFIG_PASSPHRASE": "a passphrase for tests",
    }

    def run(*operations: str) -> dict[str, Any]:
        command = [sys.executable, "-c", SCRIPT, json.dumps(spec), *operations]
        result = subprocess.run(
            command,
            cwd=sandbox.folder,
            env=variables,
            capture_output=True,
            text=True,
            check=False,
            timeout=TIMEOUT_S,
        )
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    deployed = run("preview", "up", "up")
    assert deployed["changes"] == [["create"], ["create"], ["same"]]
    assert deployed["outputs"]["cache"]["phase"] == "Ready"
    # From pulumi-kubernetes 4.29, the second deployment works only through a provider with this option.
    providers = {f"{one['urn']}::{one.get('id')}": one.get("inputs") for one in deployed["resources"]}
    objects = [one for one in deployed["resources"] if one["type"].startswith("kubernetes:")]
    assert {providers[one["provider"]].get("upsertExistingObjects") for one in objects} == {"true"}
    probe.command(kube, namespace, "cache-s0-0", "SET kept yes")

    assert run("destroy", "up")["changes"] == [["delete"], ["create"]]
    replication_probe.assert_ready(kube, namespace, "cache", replicas=0)
    assert probe.command(kube, namespace, "cache-s0-0", "GET kept").strip() == "yes"
