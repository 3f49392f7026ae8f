"""Admission webhooks: one that patches new Pods, as registry mirrors do, and one that is down."""

import base64
import json
import socket
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import yaml

from tests.e2e.harness.kube import Kube, KubeError, Object, eventually
from tests.support.certificates import Authority

#: How long the API server waits for an unreachable webhook.
WEBHOOK_TIMEOUT_S = 3
UNREACHABLE_WEBHOOK = "unreachable.example.com"
_EFFECT_TIMEOUT_S = 120
_CLOSED_PORT = "127.0.0.1:1"
_VALIDATING_WEBHOOKS = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
_WEBHOOKS = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations"
_NEW_PODS = {"apiGroups": [""], "operations": ["CREATE"], "resources": ["pods"]}


@contextmanager
def patching_pods(
    kube: Kube,
    namespace: str,
    folder: Path,
    patch: Callable[[Object], list[Object]],
    rule: Object = _NEW_PODS,
    *,
    suffix: str = "",
) -> Generator[None]:
    """Apply the JSON patch that `patch` returns to each Pod that is created in `namespace` during the block.

    The webhook runs in this process, and keeps its certificates in `folder`. `rule` selects other requests. A second
    webhook in the same namespace needs a `suffix` for its name.
    """

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            body = json.dumps({**review, "request": None, "response": _response(review["request"], patch)}).encode()
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 - the base class's parameter name
            """Log nothing."""

    address, authority = _address_toward_api_server(kube), Authority(folder)
    with ThreadingHTTPServer((address, 0), Handler) as server:
        server.socket = authority.server(address).wrap_socket(server.socket, server_side=True)
        webhook = {
            "name": "pods.example.com",
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "timeoutSeconds": 30,
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
            "rules": [{"apiVersions": ["v1"], **rule}],
            "clientConfig": {
                "url": f"https://{address}:{server.server_port}/",
                "caBundle": base64.b64encode(authority.ca.read_bytes()).decode(),
            },
        }
        kube.request("POST", _WEBHOOKS, {"metadata": {"name": f"{namespace}{suffix}"}, "webhooks": [webhook]})
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
            kube.request("DELETE", f"{_WEBHOOKS}/{namespace}{suffix}")


@contextmanager
def unreachable_webhook(
    kube: Kube, namespace: str, address: str, resource: str, failure_policy: str
) -> Generator[None]:
    """Send each creation and update of `resource` in `namespace` to a webhook at `address` during the block."""
    rule = {"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"], "scope": "Namespaced"}
    webhook = {
        "name": UNREACHABLE_WEBHOOK,
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "timeoutSeconds": WEBHOOK_TIMEOUT_S,
        "failurePolicy": failure_policy,
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
        "rules": [{**rule, "resources": [resource]}],
        "clientConfig": {"url": f"https://{address}/"},
    }
    kube.request("POST", _VALIDATING_WEBHOOKS, {"metadata": {"name": namespace}, "webhooks": [webhook]})
    try:
        yield
    finally:
        kube.request("DELETE", f"{_VALIDATING_WEBHOOKS}/{namespace}")


@contextmanager
def rejecting_writes(kube: Kube, namespace: str, resource: str) -> Generator[None]:
    """Reject those requests with a fail-closed webhook that is down. `resource` must include EndpointSlices."""

    def is_rejected() -> bool:
        body = {"metadata": {"name": "dry-run"}, "addressType": "IPv4"}
        try:
            kube.request("POST", kube.path("endpointslices", namespace), body, dryRun="All")
        except KubeError as error:
            if UNREACHABLE_WEBHOOK not in str(error):
                raise
            return True
        return False

    with unreachable_webhook(kube, namespace, _CLOSED_PORT, resource, "Fail"):
        eventually("the API server rejects writes", is_rejected, timeout_s=_EFFECT_TIMEOUT_S)
        yield
    eventually("the API server accepts writes", lambda: not is_rejected(), timeout_s=_EFFECT_TIMEOUT_S)


def _response(request: Object, patch: Callable[[Object], list[Object]]) -> Object:
    encoded = base64.b64encode(json.dumps(patch(request["object"])).encode()).decode()
    return {"uid": request["uid"], "allowed": True, "patchType": "JSONPatch", "patch": encoded}


def _address_toward_api_server(kube: Kube) -> str:
    """Return this host's address on the route to the API server, which runs in another network namespace."""
    server = urlsplit(yaml.safe_load(Path(kube.kubeconfig).read_text())["clusters"][0]["cluster"]["server"])
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((server.hostname, server.port))
        return probe.getsockname()[0]
