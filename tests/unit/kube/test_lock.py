"""Tests of the reconcile lock: mutual exclusion, takeover of a stale Lease, loss detection and preemption of agents."""

import os
import tempfile
import threading
import time
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.operation import ProgressLog
from tests.support.timeouts import LONG_WAIT_S, wait_until
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.lock_holders import holder_process
from valkeyctl.dataplane.errors import ReconcileInterruptedError
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import LeaseHeldError
from valkeyctl.kube.leases.holder import Holder, this_process
from valkeyctl.kube.leases.reconcile import (
    AGENT_ANNOTATION,
    HOLDER_ANNOTATION,
    RELEASE_REQUEST_ANNOTATION,
    AgentLock,
    Lease,
    LeaseRequest,
    LockTiming,
    acquire,
    ensure_lease,
    hold,
)

PATH = "/apis/coordination.k8s.io/v1/namespaces/valkey/leases/sessions"
OWNER = "acme/valkey/prod/sessions"
FAST = LockTiming(duration_s=60, heartbeat_s=0.1, wait_s=0.3, poll_s=0.02)


def acquire_lease(
    api: Api, *, timing: LockTiming = FAST, holder: Holder | None = None, progress: list[str] | None = None
) -> Lease:
    request = LeaseRequest("valkey", "sessions", OWNER, holder or this_process("up of prod"), timing)
    lines = progress if progress is not None else []
    return acquire(api, request, operation=ProgressLog(messages=lines))


def spec(fake: FakeApi) -> dict[str, object]:
    return fake.objects[PATH]["spec"]


def put_foreign_lease(fake: FakeApi, *, holder: str = "ann@laptop pid 7, up [x]", duration_s: int = 1) -> None:
    body = {
        "spec": {"holderIdentity": holder, "leaseDurationSeconds": duration_s, "acquireTime": "2026-01-01T00:00:00Z"}
    }
    fake.put(PATH, body)


def assert_acquired_immediately(fake: FakeApi) -> None:
    """Assert that the Lease was written after a single read."""
    assert [method for method, _ in fake.seen[:2]] == ["GET", "PUT"]


def test_released_lease_is_free_and_counts_transitions(api: Api, fake: FakeApi) -> None:
    acquire_lease(api).release()
    assert not spec(fake)["holderIdentity"]
    assert fake.objects[PATH]["metadata"]["annotations"]["valkeyctl/owner"] == OWNER
    fake.seen.clear()
    lease = acquire_lease(api)
    assert_acquired_immediately(fake)
    assert spec(fake)["leaseTransitions"] == 1
    lease.release()


def test_one_hung_renewal_does_not_lose_lease(api: Api, fake: FakeApi) -> None:
    # A NAT or VPN dropped the connection: requests on it hang, but a new connection works.
    lease = acquire_lease(api, timing=replace(FAST, duration_s=5))
    unanswered = [30.0]
    fake.fault = lambda method, _path: unanswered.pop() if method == "PUT" and unanswered else None
    while unanswered:
        lease.check()
        time.sleep(0.02)
    before = spec(fake)["renewTime"]
    while spec(fake)["renewTime"] == before:
        lease.check()
        assert api.get(PATH), "other requests still succeed"
        time.sleep(0.02)
    lease.release()


def test_stale_lease_expires_by_local_clock(api: Api, fake: FakeApi) -> None:
    # Clock skew puts renewTime in the future. Only whether it changes matters.
    put_foreign_lease(fake)
    fake.objects[PATH]["spec"]["renewTime"] = "2099-01-01T00:00:00.000000Z"
    began = time.monotonic()
    lease = acquire_lease(api)
    assert time.monotonic() - began >= 1.0
    assert spec(fake)["holderIdentity"] == lease.holder.identity
    lease.release()


@pytest.fixture
def dead(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Holder:
    """Return a holder whose process was killed on this machine."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with holder_process(tmp_path) as holder:
        return holder


def test_hold_keeps_lock_file_for_holder(api: Api, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with hold(api, "valkey", "sessions", owner=OWNER, purpose="up") as lease:
        [file] = tmp_path.iterdir()
        assert lease.holder.token in file.name
        assert not lease.holder.is_dead()
    assert not file.exists()


def test_dead_local_holder_is_replaced_immediately(api: Api, fake: FakeApi, dead: Holder) -> None:
    put_foreign_lease(fake, holder=dead.identity, duration_s=60)
    fake.objects[PATH]["metadata"]["annotations"] = {HOLDER_ANNOTATION: dead.as_json()}
    fake.seen.clear()
    lease = acquire_lease(api)
    assert_acquired_immediately(fake)
    lease.release()


def test_dead_holder_annotation_of_another_identity_is_ignored(api: Api, fake: FakeApi, dead: Holder) -> None:
    put_foreign_lease(fake)
    fake.objects[PATH]["metadata"]["annotations"] = {HOLDER_ANNOTATION: dead.as_json()}
    began = time.monotonic()
    acquire_lease(api).release()
    assert time.monotonic() - began >= 1.0


def test_concurrent_contenders_hold_one_at_a_time(api: Api, fake: FakeApi) -> None:
    inside, max_inside, order = 0, 0, list[str]()
    lock = threading.Lock()
    timing = LockTiming(duration_s=60, heartbeat_s=0.2, wait_s=LONG_WAIT_S, poll_s=0.02)

    def work(number: int) -> None:
        nonlocal inside, max_inside
        with hold(api, "valkey", "sessions", owner=OWNER, purpose=f"up {number}", timing=timing) as lease:
            with lock:
                inside += 1
                max_inside = max(max_inside, inside)
            time.sleep(0.02)
            lease.check()
            with lock:
                inside -= 1
                order.append(lease.holder.token)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(LONG_WAIT_S)
    assert max_inside == 1
    assert len(set(order)) == 8
    assert spec(fake)["leaseTransitions"] == 7


def test_foreign_annotation_does_not_lose_lease(api: Api, fake: FakeApi) -> None:
    lease = acquire_lease(api)
    api.merge(PATH, {"metadata": {"annotations": {"note": "by hand"}}})
    before = spec(fake)["renewTime"]
    wait_until(lambda: spec(fake)["renewTime"] != before)
    lease.check()
    lease.release()
    assert fake.objects[PATH]["metadata"]["annotations"]["note"] == "by hand"


def test_takeover_interrupts_work_and_release_keeps_new_holder(api: Api, fake: FakeApi) -> None:
    lease = acquire_lease(api)
    put_foreign_lease(fake, holder="bob@desk")
    with pytest.raises(ReconcileInterruptedError, match="taken over by bob@desk"):
        wait_until(lease.check)
    lease.release()
    assert spec(fake)["holderIdentity"] == "bob@desk"


def test_deleted_lease_interrupts_work(api: Api, fake: FakeApi) -> None:
    lease = acquire_lease(api)
    del fake.objects[PATH]
    with pytest.raises(ReconcileInterruptedError, match="deleted"):
        wait_until(lease.check)
    lease.release()
    assert PATH not in fake.objects


def test_failed_renewals_interrupt_work_after_lease_duration(api: Api, fake: FakeApi) -> None:
    """The duration counts from before the last successful renewal request, however slow the machine is."""
    before, timing = time.monotonic(), replace(FAST, duration_s=1)
    lease = acquire_lease(api, timing=timing)
    fake.fault = lambda method, _path: 503 if method == "PUT" else None
    refused_since = time.monotonic()
    checked_at = list[float]()

    def check() -> None:
        checked_at.append(time.monotonic())
        lease.check()

    with pytest.raises(ReconcileInterruptedError, match="could not be renewed for 1 s"):
        wait_until(check)
    assert time.monotonic() >= before + timing.duration_s
    assert all(at < refused_since + timing.duration_s for at in checked_at[:-1]), (
        "no check passed after the Lease expired"
    )
    fake.fault = lambda _method, _path: None
    lease.release()


def test_interruption_ends_wait_for_lease(api: Api, fake: FakeApi) -> None:
    put_foreign_lease(fake, duration_s=60)

    def interrupt() -> None:
        raise ReconcileInterruptedError("nobody waits for this")

    with (
        pytest.raises(ReconcileInterruptedError, match="nobody"),
        hold(api, "valkey", "sessions", owner=OWNER, purpose="up", timing=FAST, operation=ProgressLog(interrupt)),
    ):
        pass


def agent_lock(api: Api, pod: str = "sessions-s0-0") -> AgentLock:
    return AgentLock(api, "valkey", "sessions", pod=pod, timing=FAST)


def test_agent_does_not_block_and_takes_over_expired_lease(api: Api, fake: FakeApi) -> None:
    put_foreign_lease(fake, duration_s=1)
    lock = agent_lock(api)
    began = time.monotonic()
    assert lock.try_acquire(after_others=True) is None
    lease = None
    while lease is None:
        lease = lock.try_acquire(after_others=True)
        time.sleep(0.02)
    assert time.monotonic() - began >= 1.0
    lease.release()


def test_agent_skips_if_another_held_lease_since_last_attempt(api: Api, fake: FakeApi) -> None:
    ensure_lease(api, "valkey", "sessions", OWNER)
    one, other = agent_lock(api), agent_lock(api, "sessions-s1-0")

    def acquires(agent: AgentLock) -> bool:
        lease = agent.try_acquire(after_others=False)
        if lease is not None:
            lease.release()
        return lease is not None

    assert acquires(other)
    assert acquires(one), "a first attempt has no earlier observation"
    assert not acquires(other), "another agent held the Lease in between"
    assert acquires(other), "no other agent has held it since"


def test_agent_is_preempted_by_up(api: Api, fake: FakeApi) -> None:
    ensure_lease(api, "valkey", "sessions", OWNER)
    agent = agent_lock(api).try_acquire(after_others=True)
    assert agent is not None
    progress, stopped = list[str](), list[str]()

    def work() -> None:
        while True:
            try:
                agent.check()
            except ReconcileInterruptedError as error:
                stopped.append(str(error))
                agent.release()
                return
            time.sleep(0.01)

    thread = threading.Thread(target=work)
    thread.start()
    lease = acquire_lease(api, progress=progress)
    thread.join()
    assert "preempted by" in stopped[0]
    assert "up of prod" in stopped[0]
    assert progress[0].endswith("requested its release")
    assert spec(fake)["holderIdentity"] == lease.holder.identity
    assert RELEASE_REQUEST_ANNOTATION not in fake.objects[PATH]["metadata"]["annotations"]
    lease.check()
    lease.release()


def test_agent_honors_release_request_until_it_expires(
    api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("valkeyctl.kube.leases.reconcile.RELEASE_REQUEST_TTL_S", 0.5)
    ensure_lease(api, "valkey", "sessions", OWNER)
    api.merge(PATH, {"metadata": {"annotations": {RELEASE_REQUEST_ANNOTATION: "ann@laptop"}}})
    lock = agent_lock(api)
    began = time.monotonic()
    assert lock.try_acquire(after_others=True) is None
    lease = None
    while lease is None:  # The requester has died.
        lease = lock.try_acquire(after_others=True)
        time.sleep(0.02)
    assert time.monotonic() - began >= 0.5
    lease.check()
    lease.release()


def test_up_times_out_on_live_agent_and_takes_over_from_dead_one(api: Api, fake: FakeApi) -> None:
    ensure_lease(api, "valkey", "sessions", OWNER)
    agent = agent_lock(api).try_acquire(after_others=True)
    assert agent is not None
    with pytest.raises(LeaseHeldError, match="agent sessions-s0-0"):
        acquire_lease(api, timing=replace(FAST, agent_wait_s=0.5))
    agent.release()
    # A dead agent's Lease expires, although our release request modifies it.
    ensure_lease(api, "valkey", "sessions", OWNER)
    dead = this_process("agent sessions-s1-1")
    fake.objects[PATH]["metadata"]["annotations"][HOLDER_ANNOTATION] = dead.as_json()
    fake.objects[PATH]["metadata"]["annotations"][AGENT_ANNOTATION] = dead.identity
    fake.objects[PATH]["spec"] = {"holderIdentity": dead.identity, "leaseDurationSeconds": 1}
    began = time.monotonic()
    lease = acquire_lease(api, timing=replace(FAST, agent_wait_s=0.2))
    assert time.monotonic() - began >= 1.0
    lease.release()


def test_live_holder_keeps_lease_is_named_and_gets_no_release_request(api: Api, fake: FakeApi) -> None:
    lease, progress = acquire_lease(api), list[str]()
    with pytest.raises(LeaseHeldError, match=rf"up of prod .*pid {os.getpid()}\)"):
        acquire_lease(api, holder=this_process("up of staging"), progress=progress)
    assert progress[0].startswith("waiting for Lease sessions, held by up of prod")
    assert spec(fake)["holderIdentity"] == lease.holder.identity
    assert RELEASE_REQUEST_ANNOTATION not in fake.objects[PATH]["metadata"]["annotations"]
    lease.check()
    lease.release()


def test_concurrent_release_request_does_not_prevent_release(api: Api, fake: FakeApi) -> None:
    ensure_lease(api, "valkey", "sessions", OWNER)
    lock = AgentLock(api, "valkey", "sessions", pod="sessions-s0-0", timing=replace(FAST, heartbeat_s=60))
    agent = lock.try_acquire(after_others=True)
    assert agent is not None
    api.merge(PATH, {"metadata": {"annotations": {RELEASE_REQUEST_ANNOTATION: "ann@laptop"}}})
    agent.release()
    assert not spec(fake)["holderIdentity"]
    assert fake.objects[PATH]["metadata"]["annotations"][RELEASE_REQUEST_ANNOTATION] == "ann@laptop"
