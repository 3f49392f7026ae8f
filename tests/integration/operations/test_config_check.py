"""The final check of an update, which compares `CONFIG GET` on real servers with the desired config."""

import threading
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from tests.dataplane.servers import Fleet
from tests.support.example_module import compile_module
from tests.support.operation import ProgressLog
from tests.support.timeouts import wait_until
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, with_memory_limit, workload
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.inputs.session import Session
from valkeyctl.operations.steps.config import verify as config_verify
from valkeyctl.operations.steps.config.verify import ConfigMismatchError, verify_config, verify_modules

pytestmark = pytest.mark.core

SPEC = ClusterSpec("sessions", 1, 1, planned_layout(1))
FIRST, SECOND = Member(0, 0), Member(0, 1)
DESIRED_CONFIG = {"hz": "10", "maxmemory-policy": "noeviction", "notify-keyspace-events": "KEA"}
EVENTS = "/api/v1/namespaces/valkey/events"


class UpdateEnv:
    """Two servers and the session of an `up`."""

    def __init__(self, fake: FakeApi, fleet: Fleet) -> None:
        self.fake, self.fleet = fake, fleet
        api = connect(fake.kubeconfig, None)
        self.session = Session(
            desired=AssignmentInputs(
                namespace="valkey", instance="sessions", replicas=1, settings={"live": DESIRED_CONFIG}
            ),
            api=api,
            dialer=fleet.dialer,
            discovery=MemberDiscovery(api, "valkey", "sessions", next(iter(fleet.directory().values())).port),
            spec=SPEC,
        )
        created = workload(0)
        created["metadata"] |= {"uid": "uid-0", "namespace": "valkey"}
        fake.put(f"{SETS}/sessions-s0", created)
        for member, endpoint in fleet.directory().items():
            fake.put(f"{PODS}/{endpoint.pod}", pod(member.shard, member.ordinal, podIP=endpoint.address))
        for member in SPEC.members:
            self.config_set(member, **{"notify-keyspace-events": "AKE"})

    def config_set(self, member: Member, **settings: str) -> None:
        for name, value in settings.items():
            self.fleet.execute(member, "CONFIG", "SET", name, value)

    def check(self) -> list[str]:
        self.lines: list[str] = []
        return verify_config(self.session, Deadline(time.monotonic() + 60), ProgressLog(messages=self.lines))

    def outdate(self, member: Member) -> None:
        created = workload(0)
        created["metadata"] |= {"uid": "uid-0", "namespace": "valkey"}
        created["status"] = {**(created.get("status") or {}), "updateRevision": "newer"}
        self.fake.put(f"{SETS}/sessions-s0", created)
        for one in SPEC.members:
            manifest: dict[str, Any] = self.fake.objects[f"{PODS}/sessions-{one}"]
            labels = {
                **manifest["metadata"]["labels"],
                "controller-revision-hash": "older" if one == member else "newer",
            }
            self.fake.put(
                f"{PODS}/sessions-{one}", {**manifest, "metadata": {**manifest["metadata"], "labels": labels}}
            )


@pytest.fixture(scope="module")
def fleet() -> Iterator[Fleet]:
    with Fleet(SPEC, "9.1") as running:
        running.start()
        yield running


@pytest.fixture
def env(fake: FakeApi, fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> Iterator[UpdateEnv]:
    monkeypatch.setattr(config_verify, "VERIFY_TIMEOUT_S", 1.0)
    created = UpdateEnv(fake, fleet)
    yield created
    for member in SPEC.members:
        created.config_set(member, hz="10", **{"maxmemory-policy": "noeviction"})


def test_verification_waits_for_agent_to_apply_config(env: UpdateEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(config_verify, "VERIFY_TIMEOUT_S", 20.0)
    env.config_set(SECOND, hz="50")

    def apply_late() -> None:
        wait_until(lambda: getattr(env, "lines", None))
        env.config_set(SECOND, hz="10")

    threading.Thread(target=apply_late).start()
    assert env.check() == []
    assert "hz on s0-1 is '50', expected '10'" in env.lines[0]


def test_directive_that_a_patch_release_has_dropped_is_one_warning(
    env: UpdateEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(DESIRED_CONFIG, "dynamic-hz", "no")
    (warning,) = env.check()
    assert warning.startswith("dynamic-hz has no effect")
    assert not env.lines, "there is nothing to wait for"
    monkeypatch.setitem(DESIRED_CONFIG, "no-such-directive", "no")
    with pytest.raises(ConfigMismatchError, match="no-such-directive on s0-0 is not reported"):
        env.check()


def test_pod_with_less_memory_than_the_spec_needs_the_directives_for_its_own_limit(env: UpdateEnv) -> None:
    with_memory_limit(env.fake.objects[f"{PODS}/sessions-{SECOND}"], spec=None, actual="128Mi")
    directives = MemoryBudget.crowded(128 * MIB).directives()
    with pytest.raises(ConfigMismatchError, match="maxmemory on s0-1 is '0'"):
        env.check()
    env.config_set(SECOND, **directives)
    assert env.check() == []
    env.config_set(SECOND, maxmemory="80mb")
    (warning,) = env.check()
    assert "fragmentation" in warning


def test_mismatch_error_includes_latest_config_rejected_event(env: UpdateEnv) -> None:
    env.config_set(SECOND, **{"maxmemory-policy": "allkeys-lru"})
    for number, (name, text) in enumerate(
        (("sessions-s0-1", "said before"), ("sessions-s0-1", "argument must be one of"), ("other-s0-1", "no concern"))
    ):
        involved = {"kind": "Pod", "name": name, "namespace": "valkey"}
        body = {"reason": "ConfigRejected", "message": text, "involvedObject": involved}
        env.fake.put(f"{EVENTS}/e{number}", {**body, "lastTimestamp": f"2026-01-01T00:00:0{number}Z"})
    with pytest.raises(ConfigMismatchError) as raised:
        env.check()
    message = str(raised.value)
    assert "maxmemory-policy on s0-1 is 'allkeys-lru', expected 'noeviction'" in message
    assert "argument must be one of" in message
    assert "s0-0" not in message
    assert "said before" not in message
    assert "no concern" not in message


def test_directive_unknown_to_server_is_a_mismatch(env: UpdateEnv) -> None:
    desired = replace(env.session.desired, settings={"live": {**DESIRED_CONFIG, "new-thing": "1"}})
    env.session = replace(env.session, desired=desired)
    with pytest.raises(ConfigMismatchError, match="new-thing on s0-0 is not reported"):
        env.check()


def test_mismatch_on_outdated_pod_is_only_a_warning(env: UpdateEnv) -> None:
    env.config_set(SECOND, hz="50")
    env.outdate(SECOND)
    (warning,) = env.check()
    assert "hz on s0-1 is '50'" in warning
    assert "replaced" in warning
    env.config_set(FIRST, hz="50")
    with pytest.raises(ConfigMismatchError) as raised:
        env.check()
    assert "s0-1" not in str(raised.value)


def test_modules_are_verified_on_every_member(fake: FakeApi, tmp_path: Path) -> None:
    path = str(compile_module(tmp_path))
    with Fleet(SPEC, "9.1", {"enable-module-command": "yes"}) as fleet:
        fleet.start()
        session = UpdateEnv(fake, fleet).session
        fleet.execute(FIRST, "MODULE", "LOAD", path, "hello")
        with pytest.raises(ConfigMismatchError) as raised:
            verify_modules(session, [path])
        assert raised.value.cause == f"{SECOND} lacks {path}"
        fleet.execute(SECOND, "MODULE", "LOAD", path, "hello")
        verify_modules(session, [path])
