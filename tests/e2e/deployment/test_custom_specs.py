"""A cluster with a user-provided password and settings."""

import base64

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.leaks import leaks
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny


def test_custom_password_and_settings_reach_server(sandbox: Sandbox, kube: Kube) -> None:
    quoted = "with 'single' and \"double\" quotes, $HOME `id` \\ # and spaces"
    password = f"{quoted}; ünïcødé-Ω-密码; tab\tand%percent+plus/slash=="
    kube.create_namespace(sandbox.namespace)
    secret = {"metadata": {"name": "mine"}, "data": {"word": base64.b64encode(password.encode()).decode()}}
    kube.create("secrets", sandbox.namespace, secret)
    auth, settings = (
        {"passwordSecret": {"name": "mine", "key": "word"}},
        {"maxmemory-policy": "allkeys-lru", "hz": "25"},
    )
    stack = sandbox.stack(config=tiny(auth=auth, config=settings))
    stack.up()
    nodes = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)
    pod = f"{INSTANCE}-s0-0"
    assert "allkeys-lru" in probe.command(kube, sandbox.namespace, pod, "CONFIG GET maxmemory-policy")
    assert "25" in probe.command(kube, sandbox.namespace, pod, "CONFIG GET hz").split()
    limit = 64 * 1024 * 1024
    assert 0.4 * limit <= int(nodes[pod].memory["maxmemory"]) <= 0.9 * limit
    client = sandbox.client(stack)
    written = client.write(INSTANCE, 100)
    assert client.lost(INSTANCE, written) == []
    assert leaks(kube, stack, sandbox.namespace, [password]) == []
    stack.destroy()
    assert kube.get("secrets", sandbox.namespace, "mine") is not None
