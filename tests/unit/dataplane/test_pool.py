"""Tests for `fan_out`, error translation, step summaries and progress events."""

import ssl
import threading
import time

import pytest

from tests.support.operation import ProgressLog
from tests.support.timeouts import LONG_WAIT_S, TIMEOUT_S, wait_until
from tests.unit.clock import Clock
from tests.unit.dataplane.cluster.views import S00, S01, S10, endpoint
from valkeyctl.dataplane import errors
from valkeyctl.dataplane.cluster import steps
from valkeyctl.dataplane.connection import pool
from valkeyctl.dataplane.connection.client import Credentials, DirectDialer, translate_error, translating_errors
from valkeyctl.dataplane.connection.pool import fan_out
from valkeyctl.dataplane.connection.tls import Certificates
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.progress import ProgressEmitter
from valkeyctl.dataplane.reconcile.steps import CompletedStep


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    fake = Clock()
    monkeypatch.setattr(pool, "time", fake)
    return fake


def test_fan_out_limits_concurrency() -> None:
    running, peak, lock = 0, 0, threading.Lock()

    def work(key: int) -> int:
        nonlocal running, peak
        with lock:
            running += 1
            peak = max(peak, running)
        wait_until(lambda: peak > 1)
        time.sleep(0.01)
        with lock:
            running -= 1
        return key * 2

    results = fan_out(range(30), work, max_parallel=4, timeout_s=TIMEOUT_S, on_timeout=lambda _: -1)
    assert results == {key: key * 2 for key in range(30)}
    assert list(results) == list(range(30))
    assert 1 < peak <= 4


def test_fan_out_abandons_slow_tasks_without_delaying_others(clock: Clock) -> None:
    release, timed_out = threading.Event(), list[int]()
    both_hang = threading.Barrier(2, action=lambda: clock.sleep(1))

    def work(key: int) -> str:
        if key < 2:
            both_hang.wait(TIMEOUT_S)
            release.wait(LONG_WAIT_S)
        return "done"

    def on_timeout(key: int) -> str:
        timed_out.append(key)
        return "late"

    started_at = time.monotonic()
    results = fan_out(range(8), work, max_parallel=2, timeout_s=0.2, on_timeout=on_timeout)
    assert time.monotonic() - started_at < TIMEOUT_S
    release.set()
    assert results == {key: "late" if key < 2 else "done" for key in range(8)}
    assert sorted(timed_out) == [0, 1]


def test_connecting_does_not_use_up_the_timeout_of_the_work(clock: Clock) -> None:
    def connect(_key: int) -> None:
        clock.sleep(0.02)
        time.sleep(0.1)  # Lets `fan_out` check the deadlines.

    results = fan_out([1], str, max_parallel=1, timeout_s=0.01, on_timeout=hex, connect=connect)
    assert results == {1: "1"}


def test_work_is_not_started_after_connecting_has_timed_out(clock: Clock) -> None:
    release, threads, started = threading.Event(), list[threading.Thread](), list[int]()

    def connect(_key: int) -> None:
        threads.append(threading.current_thread())
        clock.sleep(pool.CONNECT_TIMEOUT_S)
        release.wait(LONG_WAIT_S)

    results = fan_out([1], started.append, max_parallel=1, timeout_s=0.1, on_timeout=lambda _: "late", connect=connect)
    release.set()
    threads[0].join(TIMEOUT_S)
    assert (results, started) == ({1: "late"}, [])


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (TimeoutError("timed out"), errors.ReplyTimeoutError),
        (OSError(113, "No route to host"), errors.ConnectFailedError),
        (ConnectionResetError("reset"), errors.ConnectFailedError),
        (ConnectionRefusedError(111, "Connection refused"), errors.NotListeningError),
        (ssl.SSLCertVerificationError("self-signed certificate"), errors.ConnectFailedError),
        (MalformedReplyError("the reply is not valid RESP"), errors.InvalidReplyError),
        (ValueError("invalid literal"), errors.InvalidReplyError),
    ],
)
def test_client_errors_are_translated_and_keep_their_cause(error: Exception, kind: type[errors.ValkeyctlError]) -> None:
    with pytest.raises(kind) as caught, translating_errors(endpoint(S00, "10.0.0.1")):
        raise error
    assert caught.value.__cause__ is error
    assert "t-s0-0 (10.0.0.1:6379)" in str(caught.value)


def test_own_errors_pass_through_and_long_messages_are_truncated() -> None:
    own_error = errors.BlockedError("blocked", remedy="Fix it.")
    with pytest.raises(errors.BlockedError) as caught, translating_errors(endpoint(S00, "10.0.0.1")):
        raise own_error
    assert caught.value is own_error
    assert str(own_error) == "blocked. Fix it."
    assert len(str(translate_error(OSError("x" * 5000), endpoint(S00, "10.0.0.1")))) < 300


def test_credentials_never_show_password_or_key() -> None:
    credentials = Credentials("operator", "hunter2", Certificates("ca", "certificate", "hunter2"))
    assert "hunter2" not in f"{credentials!r} {credentials} {credentials.certificates!r} {DirectDialer(credentials)!r}"
    assert "operator" in repr(credentials)


def test_many_steps_of_one_type_are_summarized_in_one_line() -> None:
    few = [steps.Meet(S00, S01), steps.SetEpoch(S10, 3)]
    assert [step.message for step in steps.summarize_steps(few)] == [
        "s0-0: meet s0-1 (CLUSTER MEET)",
        "s1-0: set config epoch 3 (CLUSTER SET-CONFIG-EPOCH)",
    ]
    members = "s0-1, s1-1, s2-1, s3-1, s4-1, s5-1, s6-1, s7-1"
    many = [steps.ClusterReplicate(Member(shard, 1), Member(shard, 0), "") for shard in range(12)]
    assert tuple(step.message for step in steps.summarize_steps(many)) == (
        f"{many[0].describe()}; the first of 12 such steps on {members} and 4 more",
    )


def test_progress_is_emitted_only_on_change() -> None:
    log = ProgressLog()
    emitter, events = ProgressEmitter(log), log.lines
    first, second = (CompletedStep("s0-0: meet s0-1"),), (CompletedStep("s0-0: meet s1-0"),)
    for text, new in (("forming", first), ("forming", ()), ("waiting", ()), ("waiting", second)):
        emitter.emit(text, new=new)
    assert [(line.text, line.new) for line in events] == [("forming", first), ("waiting", ()), ("waiting", second)]
    assert events[-1].done == ("s0-0: meet s0-1", "s0-0: meet s1-0")
