"""Inputs for `Preflight`, and the refusals that its `check` returns."""

from typing import Any

from tests.unit.kube.fake_api import FakeApi
from tests.unit.providers.instance import props
from valkeyctl.providers.preflight import PreflightProvider

SENTINELS = "sessions-sentinel"


def inputs(fake: FakeApi, shards: int = 2, *, sentinels: int = 0, **more: Any) -> dict[str, Any]:
    names = [*(f"sessions-s{shard}" for shard in range(shards)), *([SENTINELS] if sentinels else [])]
    objects = [{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": name} for name in names]
    sentinel_inputs = (
        {"name": "valkey.sessions", "set": SENTINELS, "replicas": sentinels, "quorum": 2} if sentinels else None
    )
    topology = {"architecture": "failover", "sentinels": sentinel_inputs} if sentinels else {}
    return props(fake, **{"objects": objects, "replicas": 1.0, **topology, **more})


def refusals(olds: dict[str, Any], news: dict[str, Any]) -> str:
    return " ".join(failure.reason for failure in PreflightProvider().check(olds, news).failures)
