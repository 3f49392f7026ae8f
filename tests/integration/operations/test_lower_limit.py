"""A rollout to a lower memory limit, with real servers that have an AOF, and a fake API server."""

import json
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest

from tests.dataplane.memory_fill import fill
from tests.integration.operations.rollout_env import RolloutEnv, rollout_envs
from tests.support.consent import printed_code
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, with_memory_limit
from tests.unit.operations.changes import change
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget
from valkeyctl.dataplane.model import Member
from valkeyctl.operations.check.memory import check_lower_memory
from valkeyctl.operations.steps.progress import UpdateFailedError

LIMIT = 32 * MIB
MAXMEMORY = str(MemoryBudget(LIMIT).maxmemory)


@pytest.fixture
def env(fake: FakeApi) -> Iterator[RolloutEnv]:
    """One shard with 30 MB of data, whose Pods have 256Mi and whose template has `LIMIT`."""
    for one in rollout_envs(fake, 1, 1, volumes=True):
        for member in one.fleet.spec.members:
            # The size of an uncompressed AOF shows how much memory loading it needs.
            one.fleet.execute(member, "CONFIG", "SET", "rdbcompression", "no")
        fill(one.fleet, 0, one.fleet.spec.layout[0], 3000)
        one.sets.declare("r2")
        with_memory_limit(fake.objects[f"{SETS}/sessions-s0"]["spec"]["template"], spec=LIMIT, actual="32Mi")
        for member in one.fleet.spec.members:
            with_memory_limit(fake.objects[f"{PODS}/sessions-{member}"], spec=256 * MIB, actual="256Mi")
        yield one


def apply_live(env: RolloutEnv, policy: str) -> dict[str, Any]:
    """Apply the lower `maxmemory` as the agents would, and return the inputs of the update."""
    settings = {"maxmemory-policy": policy, "maxmemory": MAXMEMORY}
    for member, server in env.fleet.servers.items():
        server.options = {**server.options, **settings}
        env.fleet.execute(member, "CONFIG", "SET", *(word for pair in settings.items() for word in pair))
    return {"workload_revision": "r2", "settings": {"live": settings}}


def test_new_pods_load_no_more_than_their_limit(env: RolloutEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    resume, aof_sizes = env.fleet.resume, list[int]()

    def measure_and_resume(member: Member) -> None:
        files = (env.fleet.servers[member].directory / "appendonlydir").iterdir()
        aof_sizes.append(sum(file.stat().st_size for file in files))
        resume(member)

    monkeypatch.setattr(env.fleet, "resume", measure_and_resume)
    assert env.update(**apply_live(env, "allkeys-lru"))["phase"] == "Ready"
    assert len(aof_sizes) == 2
    assert max(aof_sizes) < int(MAXMEMORY)
    assert int(str(env.fleet.execute(Member(0, 0), "DBSIZE"))) > 200


def test_data_that_cannot_shrink_is_refused_and_keeps_its_pods(env: RolloutEnv) -> None:
    olds = env.inputs()
    templates = json.dumps([("sessions-s0", "", with_memory_limit({}, spec=LIMIT, actual="32Mi"))])
    with pytest.raises(ChangeRefusedError, match=r"shard 0 would need about 4\d MB \(`maxmemory` is about 17 MB\)"):
        check_lower_memory(change(olds, {**olds, "pod_templates": templates, "settings": {"maxmemory": MAXMEMORY}}))
    # The data may also grow between the check and the rollout.
    with pytest.raises(UpdateFailedError, match="`volatile-lru` has no key to evict"):
        env.update(**apply_live(env, "volatile-lru"))
    assert env.sets.made == []
    assert env.fleet.execute(Member(0, 0), "DBSIZE") == 3000


def test_lower_maxmemory_evicts_a_cache_with_a_warning_and_a_store_with_consent(env: RolloutEnv) -> None:
    templates = json.dumps([("sessions-s0", "", with_memory_limit({}, spec=64 * MIB, actual="64Mi"))])
    former, default = MemoryBudget.crowded(64 * MIB).maxmemory, MemoryBudget(64 * MIB).maxmemory

    def inputs(maxmemory: int) -> dict[str, Any]:
        settings = {"maxmemory": str(maxmemory), "maxmemory-policy": "allkeys-lru"}
        return {**env.inputs(), "pod_templates": templates, "settings": settings}

    def preview(maxmemory: int, consent: str = "") -> str:
        update = change(inputs(former), {**inputs(maxmemory), "consent": consent}, engine := Mock())
        check_lower_memory(update)
        return str(engine.log_planned.call_args or "")

    assert preview(former) == ""
    with pytest.raises(ChangeRefusedError, match="will evict") as raised:
        preview(default)  # The servers still have `noeviction`.
    assert "accept DATA LOSS" in preview(default, printed_code(raised.value))
    with pytest.raises(ChangeRefusedError):
        preview(default - MIB, printed_code(raised.value))
    for member in env.fleet.servers:
        env.fleet.execute(member, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    assert "lower `maxmemory`: `allkeys-lru` will evict" in preview(default)


def test_limit_that_admission_lowered_in_the_template_is_prepared_only_once(env: RolloutEnv, fake: FakeApi) -> None:
    assert env.update(**(inputs := apply_live(env, "allkeys-lru")))["phase"] == "Ready"
    for member in env.fleet.spec.members:
        with_memory_limit(fake.objects[f"{PODS}/sessions-{member}"], spec=256 * MIB, actual="32Mi")
        for name, value in (MemoryBudget.crowded(LIMIT).directives() | {"maxmemory": MAXMEMORY}).items():
            env.fleet.execute(member, "CONFIG", "SET", name, value)
    assert env.update(**inputs)["phase"] == "Ready"
    for member in env.fleet.spec.members:
        assert "aof_rewrites:0" in str(env.fleet.execute(member, "INFO", "persistence"))
