"""A text chart of when each resource of a `pulumi up` started and finished, built from Pulumi's event log."""

from collections.abc import Sequence

from tests.e2e.harness.events import Mark


def spans(marks: Sequence[Mark]) -> list[tuple[str, float, float]]:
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


def chart(marks: Sequence[Mark], total_s: float, *, width: int = 60) -> str:
    """Draw one bar per resource, followed by the progress messages of the SlotAssignment resource."""
    lines = [f"{'resource':<44} {'start':>6} {'end':>6} {'took':>6}"]
    for name, start, end in spans(marks):
        indent = round(start / total_s * width)
        bar = " " * indent + "█" * max(1, round((end - start) / total_s * width))
        lines.append(f"{name:<44} {start:6.2f} {end:6.2f} {end - start:6.2f} |{bar:<{width}}|")
    lines.append(f"{'whole command':<44} {0:6.2f} {total_s:6.2f} {total_s:6.2f}")
    lines += [f"  {mark.seconds:6.2f}  {mark.text}" for mark in marks if mark.text.startswith("say SlotAssignment")]
    return "\n".join(lines)
