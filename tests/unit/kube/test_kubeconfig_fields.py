"""Each kubeconfig field is honored for API requests and port-forwards, or refused by name."""

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.test_portforward import echo, serving
from valkeyctl.kube.client import Api, connect
from valkeyctl.kube.errors import KubeconfigError
from valkeyctl.kube.portforward import TunnelError, open_tunnel

PODS = "/api/v1/namespaces/valkey/pods"


def api_for(server: str, cluster: dict[str, Any] | None = None, **user: Any) -> Api:
    kubeconfig = {
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "k", "user": "u"}}],
        "clusters": [{"name": "k", "cluster": {"server": server, **(cluster or {})}}],
        "users": [{"name": "u", "user": user}],
    }
    return connect(json.dumps(kubeconfig), None)


@pytest.fixture
def socks_proxy() -> Iterator[str]:
    """Run a SOCKS5 proxy (RFC 1928) that is the only way to resolve the host `api.invalid`, and yield its URL."""

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError), target:
            while data := source.recv(65536):
                target.sendall(data)

    def serve() -> None:
        with suppress(OSError):
            while True:
                client, _ = listener.accept()
                client.recv(256)
                client.sendall(b"\x05\x00")
                request = client.recv(256)
                assert request[5:-2] == b"api.invalid"
                server = socket.create_connection(("127.0.0.1", int.from_bytes(request[-2:])))
                client.sendall(b"\x05\x00\x00\x01" + bytes(6))
                for pair in ((client, server), (server, client)):
                    threading.Thread(target=copy, args=pair, daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield f"socks5://127.0.0.1:{listener.getsockname()[1]}"


def test_impersonation_applies_to_requests_and_port_forwards(fake: FakeApi) -> None:
    user = {"token": "T", "as": "ci", "as-uid": "7", "as-groups": ["deployers"], "as-user-extra": {"a.io/b": ["c"]}}
    expected = {
        "impersonate-user": "ci",
        "impersonate-uid": "7",
        "impersonate-group": "deployers",
        "impersonate-extra-a.io%2fb": "c",
    }
    api_for(fake.url, **user).items(PODS)
    assert fake.headers[0].items() >= expected.items()
    with serving(echo) as server:
        open_tunnel(api_for(server.url, **user), "valkey", "p", 6379, 5).close()
        assert server.sessions[0].headers.items() >= expected.items()


def test_socks_proxy_applies_to_requests_and_port_forwards(fake: FakeApi, socks_proxy: str) -> None:
    def behind_proxy(url: str) -> Api:
        return api_for(f"http://api.invalid:{urlsplit(url).port}", {"proxy-url": socks_proxy})

    assert behind_proxy(fake.url).items(PODS) == []
    with serving(echo) as server:
        tunnel = open_tunnel(behind_proxy(server.url), "valkey", "p", 6379, 5)
        tunnel.sendall(b"ping")
        assert tunnel.recv(4) == b"ping"
        tunnel.close()


@pytest.mark.parametrize(
    ("cluster", "user", "named"),
    [
        ({"proxy_url": "http://a"}, {}, "proxy_url"),
        ({"proxy-url": "ftp://a"}, {}, "'ftp'"),
        ({}, {"act-as": "ci"}, "act-as"),
        ({}, {"as-groups": ["a"]}, "as-groups"),
        ({}, {"exec": {"command": "login", "interactiveMode": "Always"}}, "interactiveMode"),
    ],
)
def test_unsupported_field_is_refused_by_name(cluster: dict[str, Any], user: dict[str, Any], named: str) -> None:
    with pytest.raises(KubeconfigError, match=named):
        api_for("http://127.0.0.1:1", cluster, **user).items(PODS)


def test_https_proxy_is_refused_for_port_forwards() -> None:
    with pytest.raises(TunnelError, match="proxy-url"):
        open_tunnel(api_for("http://127.0.0.1:1", {"proxy-url": "https://a"}), "valkey", "p", 6379, 5)
