"""Background writers in the client Pod, which record acknowledged writes, write gaps and split brain during a test."""

import itertools
import json
import select
import shlex
import subprocess
import uuid
from collections.abc import Generator, Iterable
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from tests.e2e.harness.environment import environment

_STOP = "/tmp/stop-{writer}"  # noqa: S108 - private to the client Pod
END_S = 60
_MAX_FLOOD = 50_000_000
#: A writer without an acknowledged write for this long is considered hung. `dev/bench/` measures the real write gaps.
STALL_TIMEOUT_MS = 45_000
# Each writer gets its own range of key numbers, so that another writer's keys cannot mask a lost write.
_FIRST = itertools.count(100_000_000, 10_000_000)


@dataclass
class Record:
    """The results of a writer, filled in when it has stopped.

    Attributes:
        acknowledged: The numbers of the acknowledged writes, excluding those that `WAIT` did not confirm.
        gap_ms: The longest time without an acknowledged write.
        waited_ms: The longest gap, excluding the time in which the writer itself was not scheduled.
        gap_at_s: When the longest gap between two writes began, relative to the writer's start.
        errors: The number of failed attempts, by exception name.
    """

    acknowledged: tuple[int, ...] = ()
    gap_ms: float = 0.0
    waited_ms: float = 0.0
    gap_at_s: float = 0.0
    errors: dict[str, int] | None = None


@dataclass(frozen=True)
class AcceptedWrite:
    """An accepted write: its number, and when it was sent and acknowledged, in seconds on a shared monotonic clock."""

    number: int
    sent_s: float
    acknowledged_s: float


@dataclass
class DirectWrites:
    """The writes that each server accepted, by address and in time order. Filled in when the writers have stopped."""

    by_host: dict[str, list[AcceptedWrite]] = field(default_factory=dict[str, list[AcceptedWrite]])


@dataclass
class Flood:
    """The results of a client that wrote new keys of 1 kB, filled in when it has stopped.

    `gap_s` is the longest time between two acknowledged pipelines. `errors` counts failed ones by exception name.
    """

    written: int = 0
    seconds: float = 0.0
    gap_s: float = 0.0
    errors: dict[str, int] = field(default_factory=dict[str, int])


def find_split_brain(found: Iterable[DirectWrites]) -> list[str]:
    """Describe each server that accepted a write sent after its successor's first acknowledgment (split brain).

    Raises AssertionError if fewer than two servers accepted writes, which means that no failover happened.
    """
    accepted: dict[str, list[AcceptedWrite]] = {}
    for direct_writes in found:
        for host, writes in direct_writes.by_host.items():
            accepted.setdefault(host, []).extend(writes)
    first_ack_s = {host: min(write.acknowledged_s for write in writes) for host, writes in accepted.items() if writes}
    assert len(first_ack_s) > 1, f"no failover happened: {first_ack_s}"
    problems: list[str] = []
    for former, successor in pairwise(sorted(first_ack_s, key=first_ack_s.__getitem__)):
        late = [write for write in accepted[former] if write.sent_s > first_ack_s[successor]]
        if late:
            overlap_s = max(write.sent_s for write in late) - first_ack_s[successor]
            problems.append(
                f"{former} accepted {len(late)} writes up to {overlap_s:.2f} s after {successor} became primary"
            )
    return problems


@contextmanager
def writing(
    pod: tuple[str, str],
    host: str,
    *,
    every_ms: float = 20,
    wait: int = 0,
    detached: bool = False,
    must_recover: bool = False,
    strict: bool = False,
    max_gap_ms: float | None = STALL_TIMEOUT_MS,
) -> Generator[Record]:
    """Write one key every `every_ms` during the block. The record is complete when the block has ended.

    `pod` is the namespace and name of the client Pod.

    `wait` is the number of replicas that must confirm a write (WAIT) before it counts as acknowledged. With `detached`,
    the writer survives an outage of the API server. With `must_recover`, the writer ends only after one more
    acknowledged write, which proves that a long-lived client recovers from whatever happened in the block. With
    `strict`, `Record.errors` also counts the CLUSTERDOWN and connection errors that a cluster client would retry.

    Raises AssertionError if no write was acknowledged at all, or none for longer than `max_gap_ms` (None: no limit).
    """
    record, first = Record(), next(_FIRST)
    run = _run_detached if detached else _run_attached
    recovery_s = END_S if must_recover else 0
    command, options = ["record", host, str(first), str(every_ms)], [str(wait), str(recovery_s)]
    if strict:
        options.append("strict")
    with run(*pod, command, options, END_S + recovery_s) as result:
        yield record
    missing = frozenset(result["unconfirmed"])
    numbers = range(result["first"], result["first"] + result["acknowledged"])
    record.acknowledged = tuple(number for number in numbers if number not in missing)
    record.gap_ms, record.waited_ms = result["gap_ms"], result["waited_ms"]
    record.gap_at_s, record.errors = result["gap_at_s"], result["errors"]
    assert record.acknowledged, f"no write was acknowledged: {record}"
    assert result["recovered"] or not must_recover, f"the writer did not recover within {END_S} s: {record.errors}"
    hung = max_gap_ms is not None and record.gap_ms > max_gap_ms
    assert not hung, f"nothing was written for {record.gap_ms / 1000:.1f} s: {record.errors}"


@contextmanager
def flooding(namespace: str, pod: str, host: str, rate: float) -> Generator[Flood]:
    """Write `rate` new keys per second during the block, or as many as possible if it is 0."""
    flood, prefix = Flood(), str(next(_FIRST))
    with _run_attached(namespace, pod, ["flood", host, f"{prefix}:", str(rate)], [str(_MAX_FLOOD)], END_S) as result:
        yield flood
    vars(flood).update(result)


@contextmanager
def writing_directly(
    namespace: str, pod: str, hosts: Iterable[str], *, every_ms: float = 20
) -> Generator[DirectWrites]:
    """Write to each of these servers directly during the block. The result is complete when the block has ended."""
    found, first = DirectWrites(), next(_FIRST)
    with _run_detached(namespace, pod, ["direct", ",".join(hosts), str(first), str(every_ms)], [], END_S) as result:
        yield found
    found.by_host = {host: [AcceptedWrite(*write) for write in writes] for host, writes in result.items()}


def _shell(namespace: str, pod: str, script: str) -> str:
    completed = subprocess.run(
        ["kubectl", "exec", "-n", namespace, pod, "-c", "client", "--", "sh", "-c", script],
        env=environment(),
        capture_output=True,
        text=True,
        check=False,
        timeout=2 * END_S,
    )
    assert completed.returncode == 0, f"{script}: {completed.stdout[:500]}{completed.stderr}"
    return completed.stdout


def _read_json(namespace: str, pod: str, script: str) -> Any:
    """Run a script and parse its JSON output. Retries if kubectl loses the output (see `Kube.execute_with_retry`)."""
    return json.loads(_shell(namespace, pod, script) or _shell(namespace, pod, script))


@contextmanager
def _run_detached(
    namespace: str, pod: str, command: list[str], more: list[str], end_s: float
) -> Generator[dict[str, Any]]:
    """Run a command as `_run_attached` does, but detached, so that it survives a node partition or API outage."""
    stop = _STOP.format(writer=uuid.uuid4().hex)
    writer = shlex.join(["python", "/client/client.py", *command, stop, *more])
    await_start = (
        f"n=0; until grep -qs started {stop}.err; do n=$((n+1)); [ $n -le {END_S} ] || exit 1; sleep 0.5; done"
    )
    _shell(namespace, pod, f"{writer} >{stop}.out 2>{stop}.err </dev/null & {await_start}")
    result: dict[str, Any] = {}
    yield result
    # The writer prints its result all at once when it exits.
    waiting = f"n=0; while [ ! -s {stop}.out ] && [ $n -lt {end_s:.0f} ]; do n=$((n+1)); sleep 1; done"
    result.update(_read_json(namespace, pod, f"touch {stop}; {waiting}; sleep 1; cat {stop}.out"))


@contextmanager
def _run_attached(
    namespace: str, pod: str, command: list[str], more: list[str], end_s: float
) -> Generator[dict[str, Any]]:
    """Run a `client_script` command during the block. The yielded dict holds its result when the block has ended."""
    stop = _STOP.format(writer=uuid.uuid4().hex)
    # Write the result to a file, which can be read again if kubectl loses the output.
    in_pod = ["sh", "-c", f'exec "$@" >{stop}.out', "sh", "python", "/client/client.py", *command, stop, *more]
    process = subprocess.Popen(
        ["kubectl", "exec", "-n", namespace, pod, "-c", "client", "--", *in_pod],
        env=environment(),
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert process.stderr is not None
    result: dict[str, Any] = {}
    try:
        assert select.select([process.stderr], [], [], 2 * END_S)[0], f"no write succeeded within {2 * END_S} s"
        first_line = process.stderr.readline()
        assert first_line == "started\n", f"the writer didn't start: {first_line}{process.communicate()[1]}"
        yield result
        result.update(_stop_writer(process, namespace, pod, stop, end_s))
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        process.wait()


def _stop_writer(process: subprocess.Popen[str], namespace: str, pod: str, stop: str, end_s: float) -> dict[str, Any]:
    subprocess.run(
        ["kubectl", "exec", "-n", namespace, pod, "-c", "client", "--", "touch", stop],
        env=environment(),
        check=True,
        timeout=END_S,
    )
    _, err = process.communicate(timeout=end_s)
    assert process.returncode == 0, f"the writer failed: {err}"
    return _read_json(namespace, pod, f"cat {stop}.out")
