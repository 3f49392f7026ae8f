"""Tests of selecting the servers whose Sentinel password is checked before a Sentinel restarts."""

from __future__ import annotations

from typing import Any

from tests.unit.kube.pod_builders import pod
from valkeyctl.operations.sentinel_rollout import monitored_servers

MOUNTS: dict[str, Any] = {"volumes": [{"name": "sentinel", "secret": {"secretName": "shared-sentinel"}}]}


def test_monitored_servers_are_addressed_by_certificate_host_name() -> None:
    """Otherwise TLS verification fails, and Sentinels restart before the servers accept the new password."""
    monitored, other, not_running = pod(0), pod(0, 1), pod(0, 2, containerStatuses=[])
    for server in (monitored, not_running):
        server["spec"] |= MOUNTS
    (found,) = monitored_servers("shared-sentinel", [monitored, other, not_running]).values()
    assert (found.host, found.address) == ("sessions-s0-0.sessions-headless.valkey.svc", "10.0.0.1")
