"""A pipeline that applies saved plans, impersonates the deployer, and reaches the API server only through a proxy.

The tests run in order on one stack.
"""

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import yaml

from tests.e2e.harness import probe, replication, replication_probe
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube, Object
from tests.e2e.harness.program import Result, Stack
from tests.e2e.harness.rbac import DEPLOYER, create_account, documented_role
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.journeys.steps import assert_refused
from tests.support.certificates import Authority
from tests.unit.kube.proxy_server import HOST, ProxyServer
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.api.portforward import open_tunnel

pytestmark = pytest.mark.xdist_group("plans-and-proxies")

SPECS = {
    "sessions": tiny(version="8.1", replicas=0),
    "cache": replication.small(replication.REPLICA, replicas=1),
    "orders": replication.small(replication.FAILOVER, replicas=1),
}


def proxy_to_api_server(kube: Kube, scheme: str, authority: Authority | None = None) -> ProxyServer:
    server = urlsplit(admin_kubeconfig(kube)["clusters"][0]["cluster"]["server"])
    tls = authority.server("127.0.0.1") if authority else None
    return ProxyServer(scheme, (server.hostname or "", server.port or 443), tls)


def admin_kubeconfig(kube: Kube) -> Object:
    return yaml.safe_load(Path(kube.kubeconfig).read_text())


def kubeconfig_behind(proxy: ProxyServer, kube: Kube) -> Object:
    """Return the administrator's kubeconfig with a server name that only `proxy` resolves."""
    kubeconfig = admin_kubeconfig(kube)
    cluster = kubeconfig["clusters"][0]["cluster"]
    name = urlsplit(cluster["server"]).hostname
    cluster.update({"server": f"https://{HOST}", "tls-server-name": name, "proxy-url": proxy.url})
    return kubeconfig


def save_plan(stack: Stack) -> Result:
    return stack.run("preview", "--save-plan", "plan.json")


def apply_plan(stack: Stack, *, expect: int | None = 0) -> Result:
    return stack.up("--plan", "plan.json", expect=expect, timeout_s=ROLLOUT_TIMEOUT_S)


def assert_ready(kube: Kube, namespace: str, *, shards: int) -> None:
    probe.assert_ready(kube, namespace, "sessions", shards=shards, replicas=0)
    replication_probe.assert_ready(kube, namespace, "cache", replicas=1)
    replication_probe.assert_ready(kube, namespace, "orders", replicas=1, sentinels=3)


def values_of(kube: Kube, namespace: str, setting: str) -> set[str]:
    """Return the distinct values of a setting on the first server of each instance."""
    return {probe.command(kube, namespace, f"{name}-s0-0", f"CONFIG GET {setting}").split()[-1] for name in SPECS}


@pytest.fixture(scope="module")
def created(module_sandbox: Sandbox) -> tuple[Stack, Result, Result]:
    """The stack, its first preview, and the update that applied that plan. The namespace did not exist before."""
    stack = module_sandbox.stack()
    stack.configure(SPECS)
    return stack, save_plan(stack), apply_plan(stack)


@pytest.fixture(scope="module")
def stack(created: tuple[Stack, Result, Result], module_sandbox: Sandbox, kube: Kube) -> Iterator[Stack]:
    """The stack with a kubeconfig that has a SOCKS proxy, and a user who may only impersonate the deployer."""
    stack = created[0]
    create_account(kube, stack.namespace, DEPLOYER, documented_role())
    rule = {"apiGroups": [""], "resources": ["serviceaccounts"], "verbs": ["impersonate"], "resourceNames": [DEPLOYER]}
    token = create_account(kube, stack.namespace, "login", {"rules": [rule]})
    with closing(proxy_to_api_server(kube, "socks5")) as proxy:
        kubeconfig, file = kubeconfig_behind(proxy, kube), module_sandbox.folder / "kubeconfig"
        kubeconfig["users"][0]["user"] = {"token": token, "as": f"system:serviceaccount:{stack.namespace}:{DEPLOYER}"}
        file.write_text(yaml.safe_dump(kubeconfig))
        stack.env["KUBECONFIG"] = str(file)
        yield stack


def test_saved_plan_creates_all_topologies(created: tuple[Stack, Result, Result], kube: Kube) -> None:
    stack, preview, update = created
    assert update.changes() == preview.changes()
    assert_ready(kube, stack.namespace, shards=1)
    assert "expected to have version" not in preview.output


def test_only_the_planned_change_is_applied(stack: Stack, kube: Kube) -> None:
    namespace = stack.namespace
    for name in SPECS:
        stack.merge(name, config={"hz": 20})
    stack.merge("sessions", shards=2)
    stack.merge("cache", restart="planned")
    reviewed, preview = stack.config_file.read_text(), save_plan(stack)

    for name in SPECS:
        stack.merge(name, config={"hz": 30})
    assert_refused(apply_plan(stack, expect=None), "violates plan")
    assert values_of(kube, namespace, "hz") == {"10"}

    stack.config_file.write_text(reviewed)
    pods = replication.uids(replication_probe.assert_ready(kube, namespace, "cache", replicas=1))
    assert apply_plan(stack).changes() == preview.changes()
    assert_ready(kube, namespace, shards=2)
    assert values_of(kube, namespace, "hz") == {"20"}
    assert pods.isdisjoint(replication.uids(replication_probe.assert_ready(kube, namespace, "cache", replicas=1)))


@pytest.mark.parametrize("scheme", ["socks5", "http", "https"])
def test_requests_and_port_forwards_use_each_kind_of_proxy(
    scheme: str, stack: Stack, kube: Kube, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = Authority(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.ca))
    groups = ["auditors", "system:masters"]
    with closing(proxy_to_api_server(kube, scheme, authority)) as proxy:
        kubeconfig = kubeconfig_behind(proxy, kube)
        kubeconfig["users"][0]["user"].update({"as": "someone", "as-groups": groups})
        api = connect(json.dumps(kubeconfig), None)
        user = api.create("/apis/authentication.k8s.io/v1/selfsubjectreviews", {})["status"]["userInfo"]
        assert (user["username"], user["groups"][:2]) == ("someone", groups)
        with closing(open_tunnel(api, stack.namespace, "cache-s0-0", 6379, 30)) as tunnel:
            tunnel.sendall(b"PING\r\n")
            assert tunnel.recv(64).startswith(b"-NOAUTH")
