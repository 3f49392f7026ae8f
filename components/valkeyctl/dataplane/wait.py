"""The one way to wait: poll at an interval until a condition holds, a timeout passes or the caller is interrupted."""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.operation import SILENT, Operation

#: Seconds between the attempts of a wait, unless one of the next two applies.
POLL_S = 0.3
#: For a wait that holds up clients, or that normally ends within a second.
FAST_POLL_S = 0.1
#: For a wait that takes minutes, or whose attempts are expensive.
SLOW_POLL_S = 1.0


class Clock:
    """The time source of a wait, which a simulation can replace."""

    def now(self) -> float:
        """Return the monotonic time in seconds."""
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        """Block the calling thread."""
        time.sleep(seconds)


CLOCK = Clock()


@dataclass
class Poll:
    """A bounded wait. Iterate over it for one attempt per interval, or pass a condition to `until`.

    The first attempt is immediate, and the last one is made when the timeout has passed. So the `else` of a `for`
    loop means that the condition still failed at the timeout.

    Attributes:
        description: What is awaited, as it follows "waiting for". An attempt may update it.
        timeout: Seconds from the first attempt, or a `Deadline` that progress may extend.
        interval_s: Seconds between attempts. An attempt may update it, to back off.
        operation: Is consulted after each failed attempt. Without one, the wait is silent and cannot be interrupted.
    """

    description: str
    timeout: float | Deadline
    interval_s: float
    operation: Operation = SILENT
    clock: Clock = CLOCK

    def __iter__(self) -> Iterator[None]:
        started_at = self.clock.now()
        while True:
            yield
            self.operation.keep_waiting(self.description)
            ends_at = started_at + self.timeout if isinstance(self.timeout, int | float) else self.timeout.at
            remaining_s = ends_at - self.clock.now()
            if remaining_s <= 0:
                return
            self.clock.sleep(min(self.interval_s, remaining_s))

    def until[T](self, condition: Callable[[], T]) -> T | None:
        """Return the first true result of `condition`, or None at the timeout. Its errors propagate."""
        for _ in self:
            if result := condition():
                return result
        return None
