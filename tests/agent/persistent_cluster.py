"""A cluster of two shards that persists its data, for tests that restart its Pods."""

from pathlib import Path

import pytest

from tests.agent.group_pods import OWNER
from tests.agent.pods import NODE_TIMEOUT_MS, Pod, Pods
from tests.dataplane import cluster_helpers as dataplane
from tests.support.desired_states import cluster_state
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.records.desired_state import render_desired_state

SPEC = dataplane.spec_of(3, 1, node_timeout_ms=NODE_TIMEOUT_MS, formed=True, persistent=True)
AOF = {"appendonly": "yes", "appendfsync": "always"}
PRIMARY, REPLICA, OTHER, OTHER_REPLICA = Member(0, 0), Member(0, 1), Member(1, 0), Member(2, 1)


def mount_spec(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Give every Pod `SPEC` as its mounted desired state, from which its agent learns that it has a volume."""
    declared = folder / "declared.json"
    declared.write_text(render_desired_state(cluster_state(OWNER, SPEC)))
    original = Pod.environment.fget
    monkeypatch.setattr(Pod, "environment", property(lambda pod: original(pod) | {"VALKEY_DECLARED": str(declared)}))


def aof_rewrite_done(pods: Pods, member: Member) -> bool:
    """Return whether the server has no AOF rewrite running or scheduled."""
    info = str(pods.execute(member, "INFO", "persistence"))
    return "aof_rewrite_in_progress:0" in info and "aof_rewrite_scheduled:0" in info
