"""Tests of selecting the servers whose Sentinel password is checked before a Sentinel restarts."""

from __future__ import annotations

from typing import Any

import pytest

from tests.passwords import secret_object
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import pod
from valkeyctl.dataplane.connection.client import Dialer
from valkeyctl.dataplane.errors import ConnectFailedError
from valkeyctl.dataplane.model import Endpoint
from valkeyctl.kube.api.client import connect
from valkeyctl.operations.auth.pods import list_hashes, servers_using

MOUNTS: dict[str, Any] = {"volumes": [{"name": "sentinel", "secret": {"secretName": "shared-sentinel-system"}}]}


def test_monitored_servers_are_addressed_by_certificate_host_name(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise TLS verification fails, and Sentinels restart before the servers accept the new password."""
    monitored, other, not_running = pod(0), pod(0, 1), pod(0, 2, containerStatuses=[])
    for server in (monitored, not_running):
        server["spec"] |= MOUNTS
    for server in (monitored, other, not_running):
        fake.put(f"/api/v1/namespaces/valkey/pods/{server['metadata']['name']}", server)
    fake.put("/api/v1/namespaces/valkey/secrets/sessions-system", secret_object())
    dialed: list[tuple[str, str, str | None]] = []

    def refuse(endpoint: Endpoint, dialer: Dialer, _timeout_s: float) -> None:
        dialed.append((endpoint.host, endpoint.address, dialer.credentials.user))
        raise ConnectFailedError("refused")

    monkeypatch.setattr("valkeyctl.operations.auth.pods.Client", refuse)
    api = connect(fake.kubeconfig, None)
    assert list(list_hashes(api, "direct", servers_using(api, "valkey", "shared-sentinel"))) == ["sessions-s0-0"]
    assert dialed == [("sessions-s0-0.sessions-headless.valkey.svc", "10.0.0.1", "_operator")]
