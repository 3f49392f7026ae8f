"""Stack-level edge cases: an unreachable API server, and an inline kubeconfig."""

import base64
from pathlib import Path

import yaml

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.leaks import leaks
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny


def test_unreachable_api_server_is_reported_and_state_is_kept(sandbox: Sandbox, tmp_path: Path) -> None:
    stack = sandbox.stack(config=tiny())
    stack.up()
    before = [(item["urn"], item.get("id")) for item in stack.resources()]
    kubeconfig = yaml.safe_load(Path(stack.env["KUBECONFIG"]).read_text())
    for cluster in kubeconfig["clusters"]:
        cluster["cluster"]["server"] = "https://127.0.0.1:9"
    unreachable = tmp_path / "kubeconfig"
    unreachable.write_text(yaml.safe_dump(kubeconfig))
    for command in (["preview"], ["up", "--yes", "--skip-preview"], ["refresh", "--yes", "--skip-preview"]):
        failed = stack.run(*command, expect=-1, KUBECONFIG=str(unreachable))
        assert "127.0.0.1:9" in failed.output, failed.output
        assert "Traceback" not in failed.output
        assert "delete" not in failed.changes().values()
        assert [(item["urn"], item.get("id")) for item in stack.resources()] == before
    # With the API server reachable again, there is nothing to change.
    stack.up("--expect-no-changes")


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
