"""The output of a Job: one JSON record per line of its log, and its exit code.

    {"type": "progress" | "warning", "time": ..., "message": ...}
    {"type": "ready" | "result", "time": ..., "result": {...}}
    {"type": "error", "time": ..., "what": ..., "where": ..., "cause": ..., "remedy": ...}

A result or an error is the last record. It is also the container's termination message, which outlives the log.
"""

import json
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import StrEnum
from pathlib import Path
from typing import Any, TextIO

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.operation import Operation

#: The exit code after an error that another attempt may not have.
EXIT_FAILED = 1
#: The exit code after a `PermanentError`. The Job's `podFailurePolicy` then starts no further Pod.
EXIT_PERMANENT = 2
#: The kubelet truncates a longer termination message, which would leave invalid JSON.
MAX_TERMINATION_BYTES = 4096
#: The minimum interval between the progress records of one activity.
PROGRESS_INTERVAL_S = 2.0
_ERROR_FIELDS = ("what", "where", "cause", "remedy")


class PermanentError(ValkeyctlError):
    """An error that a retry cannot fix, such as rejected credentials or a corrupt file."""


class RecordType(StrEnum):
    """The `type` of a record."""

    PROGRESS = "progress"
    WARNING = "warning"
    READY = "ready"
    RESULT = "result"
    ERROR = "error"


@dataclass(frozen=True)
class Record:
    """One parsed line.

    Attributes:
        message: The text of a progress or warning record.
        result: The value of a ready or result record.
        error: The error of an error record.
    """

    type: RecordType
    message: str
    result: dict[str, Any]
    error: ValkeyctlError


def parse_record(line: str | bytes) -> Record | None:
    """Parse a log line or a termination message. Returns None for anything else, such as a line of a traceback."""
    try:
        fields = json.loads(line)
        kind = RecordType(fields["type"])
        what, where, cause, remedy = (str(fields.get(name, "")) for name in _ERROR_FIELDS)
        error = ValkeyctlError(what, where=where, cause=cause, remedy=remedy)
        return Record(kind, str(fields.get("message", "")), dict(fields.get("result") or {}), error)
    except ValueError, KeyError, TypeError:
        return None


def timestamp(moment: datetime | None = None) -> str:
    """Return `moment`, by default now, in RFC 3339 format in UTC with milliseconds. These strings sort by time."""
    return (moment or datetime.now(UTC)).astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


class Throttle:
    """The rate limit for the progress of one activity."""

    def __init__(self, report: Operation) -> None:
        self._report = report
        self._due_at = time.monotonic() + PROGRESS_INTERVAL_S

    def progress(self, message: str) -> None:
        """Pass on at most one message per `PROGRESS_INTERVAL_S`."""
        if (now := time.monotonic()) >= self._due_at:
            self._due_at = now + PROGRESS_INTERVAL_S
            self._report.progress(message)


@dataclass
class Reporter(Operation):
    """The writer of a Job's records to the stream `to`, and of the last record also to `termination_log`."""

    to: TextIO = field(default_factory=lambda: sys.stdout)
    termination_log: Path | None = None

    def progress(self, message: str) -> None:
        """Report that work has advanced. Never repeat a record as a heartbeat, because that would hide a stall."""
        self._write(RecordType.PROGRESS, {"message": message})

    def warn(self, message: str) -> None:
        """Report a problem that does not fail the Job."""
        self._write(RecordType.WARNING, {"message": message})

    def ready(self, details: Mapping[str, object]) -> None:
        """Report that the Job now waits for a client, and what the client needs to know."""
        self._write(RecordType.READY, {"result": dict(details)})

    def result(self, result: Mapping[str, object]) -> None:
        """Report success."""
        self._finish(self._write(RecordType.RESULT, {"result": dict(result)}))

    def error(self, error: ValkeyctlError) -> None:
        """Report failure."""
        self._finish(self._write(RecordType.ERROR, {name: getattr(error, name) for name in _ERROR_FIELDS}))

    def _write(self, kind: RecordType, fields: Mapping[str, object]) -> str:
        line = json.dumps({"type": kind, "time": timestamp(), **fields})
        self.to.write(f"{line}\n")
        self.to.flush()
        return line

    def _finish(self, line: str) -> None:
        if self.termination_log is not None and len(line) <= MAX_TERMINATION_BYTES:
            with suppress(OSError):  # The log has the same record.
                self.termination_log.write_text(line)
