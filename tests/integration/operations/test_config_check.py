"""What an `up` finds when it asks every member for its settings at the end, with real servers."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from tests.dataplane.servers import Fleet
from tests.timeouts import LONG_WAIT_S, TIMEOUT_S
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, workload
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.slots import planned_layout
from valkeyctl.kube.client import connect
from valkeyctl.kube.discovery import MemberDiscovery
from valkeyctl.operations import config_check
from valkeyctl.operations.config_check import ConfigMismatchError, verify_config
from valkeyctl.operations.props import AssignmentInputs
from valkeyctl.operations.session import Session

pytestmark = pytest.mark.core

SPEC = Spec("sessions", 1, 1, planned_layout(1))
FIRST, SECOND = Member(0, 0), Member(0, 1)
DECLARED = {"hz": "10", "maxmemory-policy": "noeviction", "notify-keyspace-events": "KEA"}
EVENTS = "/api/v1/namespaces/valkey/events"


class UpdateEnv:
    """Two servers and the session of an `up`."""

    def __init__(self, fake: FakeApi, fleet: Fleet) -> None:
        self.fake, self.fleet = fake, fleet
        api = connect(fake.kubeconfig, None)
        self.session = Session(
            desired=AssignmentInputs(namespace="valkey", instance="sessions", replicas=1, settings={"live": DECLARED}),
            api=api,
            dialer=fleet.dialer,
            directory=MemberDiscovery(api, "valkey", "sessions", next(iter(fleet.directory().values())).port),
            spec=SPEC,
        )
        made = workload(0)
        made["metadata"] |= {"uid": "uid-0", "namespace": "valkey"}
        fake.put(f"{SETS}/sessions-s0", made)
        for member, endpoint in fleet.directory().items():
            fake.put(f"{PODS}/{endpoint.pod}", pod(member.shard, member.ordinal, podIP=endpoint.address))
        for member in SPEC.members:
            self.tell(member, **{"notify-keyspace-events": "AKE"})

    def tell(self, member: Member, **settings: str) -> None:
        for name, value in settings.items():
            self.fleet.ask(member, "CONFIG", "SET", name, value)

    def check(self) -> list[str]:
        self.lines: list[str] = []
        return verify_config(
            self.session,
            deadline=time.monotonic() + 60,
            show_progress=self.lines.append,
            check_interrupted=lambda: None,
        )

    def outdate(self, member: Member) -> None:
        made = workload(0)
        made["metadata"] |= {"uid": "uid-0", "namespace": "valkey"}
        made["status"] = {**(made.get("status") or {}), "updateRevision": "newer"}
        self.fake.put(f"{SETS}/sessions-s0", made)
        for one in SPEC.members:
            known: dict[str, Any] = self.fake.objects[f"{PODS}/sessions-{one}"]
            labels = {**known["metadata"]["labels"], "controller-revision-hash": "older" if one == member else "newer"}
            self.fake.put(f"{PODS}/sessions-{one}", {**known, "metadata": {**known["metadata"], "labels": labels}})


@pytest.fixture(scope="module")
def fleet() -> Iterator[Fleet]:
    with Fleet(SPEC, "9.1") as running:
        running.start()
        yield running


@pytest.fixture
def env(fake: FakeApi, fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> Iterator[UpdateEnv]:
    monkeypatch.setattr(config_check, "VERIFY_TIMEOUT_S", 1.0)
    made = UpdateEnv(fake, fleet)
    yield made
    for member in SPEC.members:
        made.tell(member, hz="10", **{"maxmemory-policy": "noeviction"})


def test_members_that_have_them_are_not_waited_for(env: UpdateEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(config_check, "VERIFY_TIMEOUT_S", LONG_WAIT_S)
    before = time.monotonic()
    assert env.check() == []
    assert env.lines == []
    assert time.monotonic() - before < TIMEOUT_S


def test_an_agent_that_is_about_to_apply_them_is_waited_for(env: UpdateEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(config_check, "VERIFY_TIMEOUT_S", 20.0)
    env.tell(SECOND, hz="50")
    threading.Timer(0.5, lambda: env.tell(SECOND, hz="10")).start()
    assert env.check() == []
    assert "hz on s0-1 is '50', expected '10'" in env.lines[0]


def test_one_that_stays_different_is_named_with_the_servers_words(env: UpdateEnv) -> None:
    env.tell(SECOND, **{"maxmemory-policy": "allkeys-lru"})
    for number, (name, text) in enumerate(
        (("sessions-s0-1", "said before"), ("sessions-s0-1", "argument must be one of"), ("other-s0-1", "no concern"))
    ):
        about = {"kind": "Pod", "name": name, "namespace": "valkey"}
        body = {"reason": "ConfigRejected", "message": text, "involvedObject": about}
        env.fake.put(f"{EVENTS}/e{number}", {**body, "lastTimestamp": f"2026-01-01T00:00:0{number}Z"})
    with pytest.raises(ConfigMismatchError) as raised:
        env.check()
    told = str(raised.value)
    assert "maxmemory-policy on s0-1 is 'allkeys-lru', expected 'noeviction'" in told
    assert "argument must be one of" in told
    assert "s0-0" not in told
    assert "said before" not in told
    assert "no concern" not in told


def test_without_a_word_of_an_agent_its_log_is_pointed_to(env: UpdateEnv) -> None:
    env.tell(FIRST, hz="99")
    with pytest.raises(ConfigMismatchError, match="-c agent"):
        env.check()


def test_a_setting_that_the_server_does_not_have_differs(env: UpdateEnv) -> None:
    declaration = replace(env.session.desired, settings={"live": {**DECLARED, "new-thing": "1"}})
    env.session = replace(env.session, desired=declaration)
    with pytest.raises(ConfigMismatchError, match="new-thing on s0-0 is not reported"):
        env.check()


def test_a_pod_of_the_former_template_is_only_warned_of(env: UpdateEnv) -> None:
    env.tell(SECOND, hz="50")
    env.outdate(SECOND)
    (warning,) = env.check()
    assert "hz on s0-1 is '50'" in warning
    assert "replaced" in warning
    env.tell(FIRST, hz="50")
    with pytest.raises(ConfigMismatchError) as raised:
        env.check()
    assert "s0-1" not in str(raised.value)


def test_what_is_declared_by_nobody_is_not_asked(env: UpdateEnv) -> None:
    env.session = replace(env.session, desired=replace(env.session.desired, settings={"live": {}}))
    env.fake.close()
    assert env.check() == []
