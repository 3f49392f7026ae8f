"""Writers in the cluster that go on while things happen: what was acknowledged, by whom, and the longest gap."""

import itertools
import json
import shlex
import subprocess
import uuid
from collections.abc import Generator, Iterable
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from tests.e2e.harness.environment import environment

_STOP = "/tmp/stop-{writer}"  # noqa: S108 - in the client's own Pod
END_S = 60
#: A writer without an acknowledged write for this long is considered hung. `bench/` measures the real write gaps.
STALL_TIMEOUT_MS = 45_000
#: Each writer has numbers of its own: what another one wrote can't stand in for a loss.
_FIRST = itertools.count(100_000_000, 10_000_000)


@dataclass
class Record:
    """Filled in when the writer has ended. `gap_ms`: the longest time between two acknowledged writes.

    `waited_ms`: the same without the time in which the machine didn't run the writer itself.
    """

    acknowledged: tuple[int, ...] = ()
    gap_ms: float = 0.0
    waited_ms: float = 0.0
    gap_at_s: float = 0.0
    errors: dict[str, int] | None = None


@dataclass(frozen=True)
class Taken:
    """A write that a server took: its number, and when it was sent and acknowledged, in seconds of one clock."""

    number: int
    sent_s: float
    acknowledged_s: float


@dataclass
class Rivals:
    """Filled in when the writer has ended: what each server took, at its own address, in the order of time."""

    taken: dict[str, list[Taken]] = field(default_factory=dict[str, list[Taken]])


def side_by_side(found: Iterable[Rivals]) -> list[str]:
    """Which server took a write that was sent when its successor had acknowledged one already, in words."""
    taken: dict[str, list[Taken]] = {}
    for rivals in found:
        for host, writes in rivals.taken.items():
            taken.setdefault(host, []).extend(writes)
    began = {host: min(each.acknowledged_s for each in writes) for host, writes in taken.items() if writes}
    assert len(began) > 1, f"nobody took over: {began}"
    wrong: list[str] = []
    for former, successor in pairwise(sorted(began, key=began.__getitem__)):
        late = [each for each in taken[former] if each.sent_s > began[successor]]
        if late:
            spent = max(each.sent_s for each in late) - began[successor]
            wrong.append(f"{former} took {len(late)} writes in the {spent:.2f} s after {successor} had taken over")
    return wrong


@contextmanager
def writing(
    namespace: str,
    pod: str,
    host: str,
    *,
    every_ms: float = 20,
    wait: int = 0,
    alone: bool = False,
    must_recover: bool = False,
    most_gap_ms: float | None = STALL_TIMEOUT_MS,
) -> Generator[Record]:
    """Write one key every `every_ms` during the block. The record is complete when the block has ended.

    `wait` is the number of replicas that must confirm a write (WAIT) before it counts as acknowledged. With `alone`,
    the writer survives an outage of the API server. With `must_recover`, the writer ends only after one more
    acknowledged write, which proves that a long-lived client recovers from whatever happened in the block.

    Raises AssertionError if no write was acknowledged at all, or none for longer than `most_gap_ms` (None: no limit).
    """
    record, first = Record(), next(_FIRST)
    run = _left_alone if alone else _running
    recovery_s = END_S if must_recover else 0
    command, options = ["record", host, str(first), str(every_ms)], [str(wait), str(recovery_s)]
    with run(namespace, pod, command, options, END_S + recovery_s) as told:
        yield record
    missing = frozenset(told["unconfirmed"])
    numbers = range(told["first"], told["first"] + told["acknowledged"])
    record.acknowledged = tuple(number for number in numbers if number not in missing)
    record.gap_ms, record.waited_ms = told["gap_ms"], told["waited_ms"]
    record.gap_at_s, record.errors = told["gap_at_s"], told["errors"]
    assert record.acknowledged, f"no write was acknowledged: {record}"
    assert told["recovered"] or not must_recover, f"the writer did not recover within {END_S} s: {record.errors}"
    hung = most_gap_ms is not None and record.gap_ms > most_gap_ms
    assert not hung, f"nothing was written for {record.gap_ms / 1000:.1f} s: {record.errors}"


@contextmanager
def rivalling(
    namespace: str, pod: str, hosts: Iterable[str], *, every_ms: float = 20, end_s: float = END_S
) -> Generator[Rivals]:
    """Writes to each of these servers at its own address, for as long as the block runs; complete after it."""
    found, first = Rivals(), next(_FIRST)
    with _left_alone(namespace, pod, ["rivals", ",".join(hosts), str(first), str(every_ms)], [], end_s) as told:
        yield found
    found.taken = {host: [Taken(*each) for each in writes] for host, writes in told.items()}


def _shell(namespace: str, pod: str, script: str) -> str:
    done = subprocess.run(
        ["kubectl", "exec", "-n", namespace, pod, "-c", "client", "--", "sh", "-c", script],
        env=environment(),
        capture_output=True,
        text=True,
        check=False,
        timeout=2 * END_S,
    )
    assert done.returncode == 0, f"{script}: {done.stdout[:500]}{done.stderr}"
    return done.stdout


def _told(namespace: str, pod: str, script: str) -> Any:
    """The JSON that a script prints; it may run twice, as `Kube.execute_again` says."""
    return json.loads(_shell(namespace, pod, script) or _shell(namespace, pod, script))


@contextmanager
def _left_alone(
    namespace: str, pod: str, command: list[str], more: list[str], end_s: float
) -> Generator[dict[str, Any]]:
    """As `_running`; it goes on, and what it has found stays, while its node or the API server can't be reached."""
    stop = _STOP.format(writer=uuid.uuid4().hex)
    writer = shlex.join(["python", "/client/client.py", *command, stop, *more])
    begun = f"n=0; until grep -qs started {stop}.err; do n=$((n+1)); [ $n -le {END_S} ] || exit 1; sleep 0.5; done"
    _shell(namespace, pod, f"{writer} >{stop}.out 2>{stop}.err </dev/null & {begun}")
    told: dict[str, Any] = {}
    yield told
    # It prints all at once, at its end.
    waiting = f"n=0; while [ ! -s {stop}.out ] && [ $n -lt {end_s:.0f} ]; do n=$((n+1)); sleep 1; done"
    told.update(_told(namespace, pod, f"touch {stop}; {waiting}; sleep 1; cat {stop}.out"))


@contextmanager
def _running(namespace: str, pod: str, command: list[str], more: list[str], end_s: float) -> Generator[dict[str, Any]]:
    """A command of the client's script for as long as the block runs; what it printed is complete after it."""
    stop = _STOP.format(writer=uuid.uuid4().hex)
    # Into a file, which can be read again: a writer can't be run again where kubectl loses what it said.
    inside = ["sh", "-c", f'exec "$@" >{stop}.out', "sh", "python", "/client/client.py", *command, stop, *more]
    process = subprocess.Popen(
        ["kubectl", "exec", "-n", namespace, pod, "-c", "client", "--", *inside],
        env=environment(),
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert process.stderr is not None
    said = process.stderr.readline()
    assert said == "started\n", f"the writer didn't start: {said}{process.communicate()[1]}"
    told: dict[str, Any] = {}
    try:
        yield told
        told.update(_end(process, namespace, pod, stop, end_s))
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        process.wait()


def _end(process: subprocess.Popen[str], namespace: str, pod: str, stop: str, end_s: float) -> dict[str, Any]:
    subprocess.run(
        ["kubectl", "exec", "-n", namespace, pod, "-c", "client", "--", "touch", stop],
        env=environment(),
        check=True,
        timeout=END_S,
    )
    _, err = process.communicate(timeout=end_s)
    assert process.returncode == 0, f"the writer failed: {err}"
    return _told(namespace, pod, f"cat {stop}.out")
