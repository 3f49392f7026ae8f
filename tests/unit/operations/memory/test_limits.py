"""Tests of reading the memory limits that Pods really have, and of the directives that follow from them."""

from __future__ import annotations

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import pod, store, with_memory_limit
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget, fit_to_limit
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.operations.memory.limits import PodLimits, limits_of, settings_by_shard

SETTINGS = MemoryBudget(256 * MIB).directives()


def test_status_has_the_limit_during_a_resize() -> None:
    manifest = with_memory_limit(pod(0), spec=None, actual="128Mi")
    assert limits_of(manifest) == PodLimits(None, 128 * MIB, "r1")
    manifest["status"]["containerStatuses"][0]["resources"] = {"limits": {"memory": "1Gi"}}
    assert limits_of(manifest).actual == 1024 * MIB


def test_agent_that_does_not_know_the_spec_limit_keeps_the_directives() -> None:
    manifest = with_memory_limit(pod(0), spec=None, actual="128Mi")
    manifest["spec"]["initContainers"][0]["env"] = []
    assert limits_of(manifest).fit(SETTINGS) == SETTINGS


def test_page_rounding_of_the_cgroup_changes_nothing() -> None:
    limit, in_cgroup = 200_000_000, 200_000_000 // 4096 * 4096
    assert fit_to_limit(SETTINGS, spec_limit=limit, actual_limit=in_cgroup) == SETTINGS
    assert fit_to_limit(SETTINGS, spec_limit=None, actual_limit=in_cgroup) == PodLimits(None, limit).fit(SETTINGS)


def test_shard_has_the_maxmemory_of_its_smallest_remaining_pod(fake: FakeApi) -> None:
    pods = ((pod(0), "128Mi"), (pod(0, 1), "192Mi"), (pod(1), "512Mi"), (pod(2, revision="old"), "64Mi"))
    store(fake, *(with_memory_limit(manifest, spec=256 * MIB, actual=actual) for manifest, actual in pods))
    discovery = MemberDiscovery(connect(fake.kubeconfig, None), "valkey", "sessions")
    settings = settings_by_shard(discovery, SETTINGS, 4, "r1")
    assert [int(settings[shard]["maxmemory"]) for shard in range(4)] == [
        MemoryBudget(limit * MIB).maxmemory for limit in (128, 256, 256, 256)
    ]
