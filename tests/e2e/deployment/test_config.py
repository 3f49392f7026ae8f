"""An inline kubeconfig in the stack config."""

import base64
from pathlib import Path

import yaml

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.leaks import leaks
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny


def test_inline_kubeconfig_is_used_and_not_leaked(sandbox: Sandbox, kube: Kube) -> None:
    contents = Path(kube.kubeconfig).read_text()
    user = yaml.safe_load(contents)["users"][0]["user"]
    stack = sandbox.stack(config=tiny())
    stack.env["KUBECONFIG"] = "/nonexistent"
    stack.run("config", "set", "--secret", "--path", "valkey:kubernetes.kubeconfig", contents)
    stack.up()
    probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)
    assert stack.up("--expect-no-changes").changes() == {}
    stack.run("preview", "--diff")
    key = user["client-key-data"]
    assert leaks(kube, stack, sandbox.namespace, [key, base64.b64decode(key).decode()]) == []
    stack.destroy()
    assert stack.resources() == []
