"""Stacks of the bare Pulumi program, with the objects and the provider options that the product has for a config."""

import json
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml

from dev.bench.baseline.common import Manifests, export_manifests
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import Sandbox
from tests.golden.render import record_config
from tests.unit.components.recording import Program
from valkeyctl.operations.steps.namespaces import RESTRICTED

_PROGRAM = Path(__file__).with_name("pulumi_program.py")


def render(stack: Stack) -> Program:
    """Return the resources that the product registers for the stack's config."""
    config = yaml.safe_load(stack.config_file.read_text())["config"]
    return record_config(config, f"organization/valkey/{stack.name}")


def written_objects(sandbox: Sandbox) -> Manifests:
    """Return the generated Secrets and the agent's ConfigMap of the instance that runs in the sandbox."""
    manifests = export_manifests(sandbox.kube, sandbox.namespace)
    return [item for item in manifests if item["kind"] == "Secret" or item.get("immutable")]


def bare_stack(sandbox: Sandbox, product: Stack, written: Manifests) -> Stack:
    """Create a stack that declares the objects of `product` in the same namespace. It adopts those that exist.

    `written` is a result of `written_objects`, from any namespace.
    """
    program = render(product)
    namespace = product.namespace
    typed = [_item(one.type, one.inputs, *one.ignore_changes) for one in program if one.type.startswith("kubernetes:")]
    workloads = [item for item in typed if item["inputs"]["kind"] == "StatefulSet"]
    prerequisites = [item for item in typed if item["inputs"]["kind"] != "StatefulSet"]
    prerequisites += [
        _item(f"kubernetes:core/v1:{item['kind']}", {**item, "metadata": {**item["metadata"], "namespace": namespace}})
        for item in written
    ]
    first = _item("kubernetes:core/v1:Namespace", {"metadata": {"name": namespace, "labels": RESTRICTED}})
    document = {
        "provider": {key: _decoded(value) for key, value in program["Provider kubernetes"].inputs.items()},
        "stages": [[first], prerequisites, workloads],
    }
    stack = sandbox.stack(main=_PROGRAM.read_text())
    (stack.project / "objects.json").write_text(json.dumps(document))
    return stack


def _item(type_token: str, inputs: dict[str, Any], *ignore_changes: str) -> dict[str, Any]:
    return {"type": type_token, "inputs": inputs, "ignoreChanges": ignore_changes}


def _decoded(value: str) -> Any:
    """Decode an input of a provider. The SDK registers those that are not strings as JSON."""
    with suppress(ValueError):
        return json.loads(value)
    return value
