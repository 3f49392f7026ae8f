"""A parser for Pulumi's event log (`--event-log`), which has one JSON object per line.

A *mark* is a string that identifies a point in an update and is the same in every run, so that a test can wait for
it. Examples: `start create StatefulSet sessions-s0`, `end create StatefulSet sessions-s0`, `failed ...`, and `say
SlotAssignment sessions: ...` for a diagnostic.
"""

import json
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

Event = dict[str, Any]

WORK_MESSAGE = r"say SlotAssignment [\w-]+: (?!to do:|drift:|stages?:)"
"""The pattern of a SlotAssignment message other than the plan, which is printed before any work starts."""


@dataclass(frozen=True)
class Mark:
    """A point in an update. `seconds` is when it was read, relative to the creation of the `EventLog`."""

    text: str
    seconds: float


@dataclass
class EventLog:
    """An incremental reader for an event log that Pulumi may still be writing."""

    path: Path
    opened: float = field(default_factory=time.monotonic)
    events: list[Event] = field(default_factory=list)
    marks: list[Mark] = field(default_factory=list)
    _position: int = 0
    _first_line: bytes = b""

    def read(self) -> list[Mark]:
        """Read the complete lines added since the last call, and return the new marks."""
        if not self.path.exists():
            return []
        with self.path.open("rb") as file:
            # After the preview of `pulumi up`, the update writes the file again from its start.
            if (first_line := file.readline()) != self._first_line:
                self._first_line, self._position = first_line, 0
            file.seek(self._position)
            data = file.read()
        complete = data.rfind(b"\n") + 1
        self._position += complete
        new: list[Mark] = []
        for line in data[:complete].splitlines():
            event: Event = json.loads(line)
            self.events.append(event)
            new += [Mark(text, time.monotonic() - self.opened) for text in marks_of(event)]
        self.marks += new
        return new

    def operations(self) -> dict[str, str]:
        """Return the performed or planned operation per resource, e.g. `{"StatefulSet sessions-s0": "create"}`."""
        by_resource: dict[str, str] = {}
        for event in self.events:
            metadata = event.get("resourcePreEvent", {}).get("metadata")
            if metadata and metadata["op"] not in ("refresh", "read"):
                by_resource[label(metadata["urn"])] = metadata["op"]
        return by_resource

    def refreshed(self) -> set[str]:
        """Return the resources that a refresh found changed or deleted."""
        ended = [event["resOutputsEvent"]["metadata"] for event in self.events if "resOutputsEvent" in event]
        return {label(metadata["urn"]) for metadata in ended if metadata["op"] in ("update", "delete")}

    def diagnostics(self) -> str:
        """Return all diagnostic messages as one string."""
        return "\n".join(event["diagnosticEvent"]["message"] for event in self.events if "diagnosticEvent" in event)


def marks_of(event: Event) -> Iterator[str]:
    """Yield the marks of one event, usually none or one."""
    for key, phase in (("resourcePreEvent", "start"), ("resOutputsEvent", "end"), ("resOpFailedEvent", "failed")):
        if key in event:
            metadata = event[key]["metadata"]
            yield f"{phase} {metadata['op']} {label(metadata['urn'])}"
    diagnostic = event.get("diagnosticEvent")
    if diagnostic and diagnostic.get("urn"):
        yield f"say {label(diagnostic['urn'])}: {diagnostic['message'].strip()}"


def label(urn: str) -> str:
    """Shorten a URN to its type and name, e.g. `StatefulSet sessions-s0`."""
    kind, name = urn.split("::")[-2:]
    return f"{kind.split('$')[-1].split(':')[-1]} {name}"
