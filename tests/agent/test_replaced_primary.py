"""The startup gate for a primary that was replaced while it was down. It must not serve its stale data."""

from __future__ import annotations

import time

import pytest

from tests.agent import cluster
from tests.agent.pods import Pods, eventually
from tests.dataplane.cluster_helpers import key_in
from valkeyctl.dataplane.model import Member

SPEC = cluster.SPEC
FORMER, SUCCESSOR = Member(0, 0), Member(0, 1)
HOLD_S = 4.0
"""Longer than a server needs to start, contact its peers and accept writes."""


@pytest.mark.core
def test_former_primary_waits_for_its_successor_before_starting(version: str) -> None:
    """After a full outage, only the agent of the new primary is back to report the newer epoch."""
    with Pods(SPEC, version, {"save": "3600 1"}) as pods:
        cluster.form(pods)
        keys = cluster.fill(pods, 0)
        pods.execute(FORMER, "SAVE")
        pods.pods[FORMER].stop()
        eventually(lambda: cluster.is_primary(pods, SUCCESSOR), pods)
        newer = key_in(SPEC.layout[0], 1000)
        eventually(lambda: pods.execute(SUCCESSOR, "SET", newer, "after it was replaced"), pods)
        pods.execute(SUCCESSOR, "SAVE")
        for member in set(SPEC.members) - {FORMER}:
            pods.pods[member].stop()

        pods.pods[SUCCESSOR].start_agent()
        pods.pods[FORMER].start()
        eventually(lambda: "s0-1 owns some of its slots with a newer epoch" in pods.pods[FORMER].log(), pods)
        until = time.monotonic() + HOLD_S
        while time.monotonic() < until:
            assert not pods.pods[FORMER].is_listening(), pods.logs()
            time.sleep(0.1)

        pods.pods[SUCCESSOR].start_container()
        for member in set(SPEC.members) - {FORMER, SUCCESSOR}:
            pods.pods[member].start()
        eventually(lambda: cluster.ready(pods) and not cluster.is_primary(pods, FORMER), pods)
        assert cluster.has_keys(pods, SUCCESSOR, {**keys, newer: "after it was replaced"})
