"""Text charts of where the time of a pulumi command goes: its resources, its messages and the states of the Pods."""

import subprocess
import threading
import time
from collections.abc import Generator, Iterable, Sequence
from contextlib import contextmanager

from tests.e2e.harness.environment import environment
from tests.e2e.harness.events import Mark
from tests.e2e.harness.program import Result

BAR_WIDTH = 60
MESSAGE_WIDTH = 200


def chart(title: str, result: Result, pod_marks: Iterable[Mark] = ()) -> str:
    """Return a Markdown section with one bar per resource, followed by the messages and the changes of the Pods.

    `pod_marks` come from `watching_pods`.
    """
    lines = _bars(result.log.marks, result.seconds)
    messages = [mark for mark in result.log.marks if mark.text.startswith("say ") and not mark.text.endswith(": ")]
    changes = [Mark(mark.text, mark.seconds - result.log.opened) for mark in pod_marks]
    for mark in sorted([*messages, *changes], key=lambda mark: mark.seconds):
        if 0 <= mark.seconds <= result.seconds:
            lines.append(f"  {mark.seconds:6.2f}  {mark.text.splitlines()[0][:MESSAGE_WIDTH]}")
    return "\n".join([f"## {title}", "", "```", *lines, "```"])


@contextmanager
def watching_pods(namespace: str) -> Generator[list[Mark]]:
    """Provide a list that receives a mark for each change of a Pod's state, with the time of `time.monotonic`."""
    marks: list[Mark] = []
    command = ["kubectl", "get", "pods", "--namespace", namespace, "--watch", "--output-watch-events", "--no-headers"]
    with subprocess.Popen(command, env=environment(), stdout=subprocess.PIPE, text=True) as kubectl:
        reader = threading.Thread(target=_record_changes, args=(kubectl.stdout, marks))
        reader.start()
        try:
            yield marks
        finally:
            kubectl.terminate()
            reader.join()


def _record_changes(lines: Iterable[str], marks: list[Mark]) -> None:
    states: dict[str, str] = {}
    for line in lines:
        event, pod, ready, status = line.split()[:4]
        state = "gone" if event == "DELETED" else f"{status} {ready}"
        if states.get(pod) != state:
            states[pod] = state
            marks.append(Mark(f"Pod {pod}: {state}", time.monotonic()))


def _bars(marks: Sequence[Mark], total_s: float) -> list[str]:
    lines = [f"{'resource':<44} {'start':>6} {'end':>6} {'took':>6}"]
    for name, start, end in _spans(marks):
        indent = round(start / total_s * BAR_WIDTH)
        bar = " " * indent + "█" * max(1, round((end - start) / total_s * BAR_WIDTH))
        lines.append(f"{name:<44} {start:6.2f} {end:6.2f} {end - start:6.2f} |{bar:<{BAR_WIDTH}}|")
    lines.append(f"{'whole command':<44} {0:6.2f} {total_s:6.2f} {total_s:6.2f}")
    return lines


def _spans(marks: Sequence[Mark]) -> list[tuple[str, float, float]]:
    """Return (resource, start, end) for each resource whose operation is not `same`, ordered by start.

    Times are in seconds since the command started.
    """
    started: dict[str, float] = {}
    finished: dict[str, tuple[float, float]] = {}
    for mark in marks:
        event, _, rest = mark.text.partition(" ")
        operation, _, resource = rest.partition(" ")
        if event == "start":
            started[resource] = mark.seconds
        elif event in ("end", "failed") and operation != "same":
            finished[resource] = (started.pop(resource, mark.seconds), mark.seconds)
    return sorted(((name, start, end) for name, (start, end) in finished.items()), key=lambda span: span[1])
