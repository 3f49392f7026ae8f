"""The API server's clock, which decides how long a Pod has run. The deployer's may be wrong by minutes."""

import time
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime

#: The header has whole seconds and takes time to arrive, so it may lag by this many seconds without a clock change.
_MAX_LAG_S = 2.0


class ServerClock:
    """The time in the `Date` headers of the responses, advanced by the monotonic clock. It is never ahead."""

    def __init__(self) -> None:
        self._offset_s: float | None = None

    def record(self, date: str | None) -> None:
        """Record the `Date` header of a response that has just arrived. Ignore a missing or invalid one."""
        try:
            offset_s = parsedate_to_datetime(date or "").timestamp() - time.monotonic()
        except ValueError:
            return
        known_s = self._offset_s
        if known_s is None or not known_s - _MAX_LAG_S < offset_s < known_s:
            self._offset_s = offset_s

    def now(self) -> datetime:
        """Return the API server's time, or the local time until a response has had the header."""
        seconds = time.time() if self._offset_s is None else time.monotonic() + self._offset_s
        return datetime.fromtimestamp(seconds, tz=UTC)
