"""Which servers are asked whether they let Sentinels in, before one of these starts with a changed password."""

from __future__ import annotations

from typing import Any

from tests.unit.kube.pod_builders import pod
from valkeyctl.operations.sentinel_rollout import monitored_servers

MOUNTS: dict[str, Any] = {"volumes": [{"name": "sentinel", "secret": {"secretName": "shared-sentinel"}}]}


def test_they_are_asked_by_the_name_that_their_certificates_have() -> None:
    """Else none is believed, and Sentinels start before any server lets them in."""
    watched, other, silent = pod(0), pod(0, 1), pod(0, 2, containerStatuses=[])
    for one in (watched, silent):
        one["spec"] |= MOUNTS
    (found,) = monitored_servers("shared-sentinel", [watched, other, silent]).values()
    assert (found.host, found.address) == ("sessions-s0-0.sessions-headless.valkey.svc", "10.0.0.1")
