"""The agent's log, on the standard library's `logging`: one line per event, as text or as JSON."""

import json
import logging
import sys
import time
from typing import TextIO

REPEAT_INTERVAL_S = 60.0
"""Seconds for which a repeated message is suppressed. A failing operation is retried up to twice a second."""


class Log:
    """A logger whose records carry a source, such as `gate`, and structured fields. Thread-safe."""

    def __init__(self, *, as_json: bool = False, to: TextIO | None = None) -> None:
        """Write to the stream `to`, by default standard output."""
        handler = logging.StreamHandler(to or sys.stdout)
        handler.setFormatter(_JsonFormatter() if as_json else _TextFormatter())
        handler.addFilter(_RepeatFilter())
        # Not from getLogger: simulations run several agents in one process, each with its own stream.
        self._logger = logging.Logger("valkeyctl.agent")
        self._logger.addHandler(handler)

    def info(self, source: str, text: str, **fields: object) -> None:
        """Log a normal event."""
        self._logger.info(text, extra={"source": source, "fields": fields})

    def warning(self, source: str, text: str, **fields: object) -> None:
        """Log a fault, or an action taken because of one."""
        self._logger.warning(text, extra={"source": source, "fields": fields})

    def error(self, source: str, text: str, **fields: object) -> None:
        """Log a failure that keeps the agent from doing its work."""
        self._logger.error(text, extra={"source": source, "fields": fields})


class ChangeLog:
    """The log of a loop that reports its state on every pass. It omits a message that equals the previous one.

    Attributes:
        last: The previous message. Clear it to log a recurrence.
    """

    def __init__(self, log: Log, source: str) -> None:
        self._log = log
        self._source = source
        self.last = ""

    def write(self, text: str, *, warning: bool = False) -> None:
        """Log `text` unless it repeats `last`."""
        if text != self.last:
            self.last = text
            (self._log.warning if warning else self._log.info)(self._source, text)


class _RepeatFilter(logging.Filter):
    """A filter that drops a record if it equals the previous one of its source, for up to REPEAT_INTERVAL_S."""

    def __init__(self) -> None:
        super().__init__()
        self._previous: dict[str, tuple[str, float]] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        source, fields = _extras(record)
        content = f"{record.levelname} {record.getMessage()} {fields}"
        now = time.monotonic()
        previous, logged_at = self._previous.get(source, ("", 0.0))
        if content == previous and now - logged_at < REPEAT_INTERVAL_S:
            return False
        self._previous[source] = (content, now)
        return True


class _UtcFormatter(logging.Formatter):
    """A formatter with RFC 3339 timestamps in UTC."""

    converter = time.gmtime
    default_time_format = "%Y-%m-%dT%H:%M:%S"
    default_msec_format = "%s.%03dZ"


class _TextFormatter(_UtcFormatter):
    """The format `TIME [LEVEL] source: text [name=value ...]`. The level INFO is omitted."""

    def format(self, record: logging.LogRecord) -> str:
        source, fields = _extras(record)
        level = "" if record.levelno == logging.INFO else f"{record.levelname} "
        line = f"{self.formatTime(record)} {level}{source}: {record.getMessage()}"
        if fields:
            line += " [" + " ".join(f"{name}={value!s}" for name, value in fields.items()) + "]"
        # Escape control characters, so that text from a server or a peer cannot forge a log line.
        return "".join(char if char.isprintable() else repr(char)[1:-1] for char in line)


class _JsonFormatter(_UtcFormatter):
    """One JSON object per record. A field cannot override `time`, `level`, `source` or `text`."""

    def format(self, record: logging.LogRecord) -> str:
        source, fields = _extras(record)
        standard = {
            "time": self.formatTime(record),
            "level": record.levelname.lower(),
            "source": source,
            "text": record.getMessage(),
        }
        return json.dumps({**fields, **standard}, default=str, ensure_ascii=False)


def _extras(record: logging.LogRecord) -> tuple[str, dict[str, object]]:
    """Return the source and the fields that `Log` attached to a record."""
    return vars(record)["source"], vars(record)["fields"]
